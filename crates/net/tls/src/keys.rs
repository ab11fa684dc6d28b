//! Loads private keys for handshakes, and names the kind of those that can't be used.

use std::sync::Arc;

use rsa::pkcs8::ObjectIdentifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;

use crate::asn1::{self, Element, elements, split_first};
use crate::small_rsa::SmallRsaKey;

/// Loads a key that signs handshakes. The error says what kind of key it is, if it is a known one.
pub fn signing_key(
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
const RSA: &str = "1.2.840.113549.1.1.1";

/// Kinds of keys that people create but that TLS doesn't support, or not in certificates.
const UNSUPPORTED: [(&str, &str); 12] = [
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

/// The kind of an RSA key, from the elements of its PKCS#1 form.
fn rsa_kind(parts: &[Element<'_>]) -> Option<String> {
    let modulus = parts.get(1)?.content;
    let bits = modulus.iter().skip_while(|byte| **byte == 0).count() * 8;
    Some(format!("RSA with {bits} bits"))
}

/// The kind of a key, if it is RSA or one of `UNSUPPORTED`.
fn kind(key: &PrivateKeyDer<'_>) -> Option<String> {
    let (whole, _) = split_first(key.secret_der())?;
    let parts = elements(whole.content)?;
    let names = match key {
        PrivateKeyDer::Pkcs8(_) => elements(parts.get(1)?.content)?,
        PrivateKeyDer::Sec1(_) => elements(parts.get(2)?.content)?,
        _ => return rsa_kind(&parts),
    };
    let is_named = |name: &Element<'_>, known: &str| {
        let known = ObjectIdentifier::new(known).ok();
        name.tag == asn1::OBJECT_IDENTIFIER && known.is_some_and(|known| known.as_bytes() == name.content)
    };
    if is_named(names.first()?, RSA) {
        let (inside, _) = split_first(parts.get(2)?.content)?;
        return rsa_kind(&elements(inside.content)?);
    }
    let known = |name: &Element<'_>| UNSUPPORTED.iter().find(|(known, _)| is_named(name, known));
    let (_, kind) = names.iter().rev().find_map(known)?;
    Some((*kind).to_owned())
}
