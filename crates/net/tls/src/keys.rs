//! Loads private keys for handshakes. If a key can't be used, the error names its type.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;
use x509_parser::asn1_rs::{Any, FromDer, Oid, oid};

use crate::pem::elements;
use crate::small_rsa::SmallRsaKey;

/// Loads a key that signs handshakes. If the key is unsupported, the error names its type where that is
/// known.
pub(crate) fn signing_key(
    der: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, String> {
    if let Some(key) = SmallRsaKey::read(&der) {
        return Ok(Arc::new(key));
    }
    let unusable = kind(&der);
    let key = provider.key_provider.load_private_key(der);
    key.map_err(|_| match unusable {
        Some(kind) => format!(
            "its key is of type {kind}, which is not supported; create one with `openssl ecparam -genkey \
             -name prime256v1 -noout -out new.key`, and a certificate for it"
        ),
        None => "its key is damaged, or of an unknown type".into(),
    })
}

/// rsaEncryption, the identifier of ordinary RSA keys.
const RSA: Oid<'static> = oid!(1.2.840.113549.1.1.1);

/// The OIDs and names of key types that users may create, but that TLS doesn't support at all or not in
/// certificates.
const UNSUPPORTED_KINDS: &[(&str, &str)] = &[
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
    ("1.2.840.113549.1.3.1", "Diffie-Hellman"),
    ("1.2.840.10040.4.1", "DSA"),
    ("1.3.101.110", "X25519"),
    ("1.3.101.111", "X448"),
    ("1.3.101.113", "Ed448"),
    ("1.2.840.10045.3.1.1", "ECDSA over P-192"),
    ("1.3.132.0.33", "ECDSA over P-224"),
    ("1.3.132.0.10", "ECDSA over secp256k1"),
    ("1.3.36.3.3.2.8.1.1.7", "ECDSA over brainpoolP256r1"),
    ("1.3.36.3.3.2.8.1.1.11", "ECDSA over brainpoolP384r1"),
    ("1.3.36.3.3.2.8.1.1.13", "ECDSA over brainpoolP512r1"),
];

/// Describes an RSA key by its size, given the elements of its PKCS#1 form.
fn rsa_kind(parts: &[Any<'_>]) -> Option<String> {
    let modulus = parts.get(1)?.data;
    let bits = modulus.iter().skip_while(|byte| **byte == 0).count() * 8;
    Some(format!("RSA with {bits} bits"))
}

/// Names the type of `key` for an error message. `None` unless the type is RSA or one of
/// [`UNSUPPORTED_KINDS`].
fn kind(key: &PrivateKeyDer<'_>) -> Option<String> {
    let (_, whole) = Any::from_der(key.secret_der()).ok()?;
    let parts = elements(whole.data)?;
    let names = match key {
        PrivateKeyDer::Pkcs8(_) => elements(parts.get(1)?.data)?,
        PrivateKeyDer::Sec1(_) => elements(parts.get(2)?.data)?,
        _ => return rsa_kind(&parts),
    };
    if names.first()?.clone().oid() == Ok(RSA) {
        let (_, inside) = Any::from_der(parts.get(2)?.data).ok()?;
        return rsa_kind(&elements(inside.data)?);
    }
    let mut names = names.into_iter().rev().filter_map(|name| name.oid().ok());
    let (_, kind) =
        names.find_map(|name| UNSUPPORTED_KINDS.iter().find(|(known, _)| *known == name.to_id_string()))?;
    Some(kind.to_string())
}
