//! RSA keys of 1024 to 2047 bits.
//!
//! These keys are weak, and aws-lc-rs supports them only for verifying legacy signatures. Keelson supports
//! them because etcd members and clients still use them, and Keelson members must be able to join a cluster
//! with its existing certificates. The crate `rsa` is used for these keys only.

use std::sync::Arc;

use rsa::pkcs1::{DecodeRsaPrivateKey, DecodeRsaPublicKey};
use rsa::pkcs8::{DecodePrivateKey, EncodePublicKey};
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::traits::PublicKeyParts;
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

/// The sizes of small RSA keys, in bits. Smaller keys are rejected, as in Go, and aws-lc-rs handles larger
/// ones.
const BITS: std::ops::Range<u32> = 1024..2048;

/// The supported signature schemes in order of preference: those of TLS 1.3 (PSS) come first. PSS with
/// SHA-512 needs a key of more than 1024 bits.
const SCHEMES: [SignatureScheme; 6] = [
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PSS_SHA512,
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
];

pub(crate) struct SmallRsa(rsa::PublicKey);

impl SmallRsa {
    /// Parses a PKCS#1 public key. Returns `None` if its size is outside `BITS`.
    pub(crate) fn read(der: &[u8]) -> Option<Self> {
        let key = rsa::PublicKey::from_pkcs1_der(der).ok()?;
        is_small(&key).then_some(SmallRsa(key))
    }

    /// Whether `signature` is this key's signature of `message`.
    pub(crate) fn has_signed(&self, scheme: SignatureScheme, message: &[u8], signature: &[u8]) -> bool {
        let key = &self.0;
        let verified = match scheme {
            SignatureScheme::RSA_PSS_SHA256 => key.pss_verify::<Sha256>(message, signature),
            SignatureScheme::RSA_PSS_SHA384 => key.pss_verify::<Sha384>(message, signature),
            SignatureScheme::RSA_PSS_SHA512 => key.pss_verify::<Sha512>(message, signature),
            SignatureScheme::RSA_PKCS1_SHA256 => key.pkcs1v15_verify::<Sha256>(message, signature),
            SignatureScheme::RSA_PKCS1_SHA384 => key.pkcs1v15_verify::<Sha384>(message, signature),
            SignatureScheme::RSA_PKCS1_SHA512 => key.pkcs1v15_verify::<Sha512>(message, signature),
            _ => return false,
        };
        verified.is_ok()
    }
}

fn is_small(key: &impl PublicKeyParts) -> bool {
    BITS.contains(&key.n().bit_width())
}

/// A private key that signs handshakes.
#[derive(Clone, Debug)]
pub(crate) struct SmallRsaKey {
    key: Arc<rsa::PrivateKey>,
    /// The public key, as a DER-encoded SubjectPublicKeyInfo.
    public: Arc<[u8]>,
}

impl SmallRsaKey {
    /// Parses a private key. Returns `None` unless it is an RSA key with a size in `BITS`.
    pub(crate) fn read(der: &PrivateKeyDer<'_>) -> Option<Self> {
        let key = match der {
            PrivateKeyDer::Pkcs1(key) => rsa::PrivateKey::from_pkcs1_der(key.secret_pkcs1_der()).ok()?,
            PrivateKeyDer::Pkcs8(key) => rsa::PrivateKey::from_pkcs8_der(key.secret_pkcs8_der()).ok()?,
            _ => return None,
        };
        let public = key.as_public_key().to_public_key_der().ok()?;
        is_small(&key).then(|| SmallRsaKey { key: Arc::new(key), public: public.as_bytes().into() })
    }
}

impl SigningKey for SmallRsaKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let scheme = SCHEMES.into_iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(SmallRsaSigner { key: self.key.clone(), scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(SubjectPublicKeyInfoDer::from(&self.public[..]))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct SmallRsaSigner {
    key: Arc<rsa::PrivateKey>,
    scheme: SignatureScheme,
}

impl Signer for SmallRsaSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let key = &self.key;
        let signed = match self.scheme {
            SignatureScheme::RSA_PSS_SHA256 => key.pss_sign::<Sha256>(message),
            SignatureScheme::RSA_PSS_SHA384 => key.pss_sign::<Sha384>(message),
            SignatureScheme::RSA_PSS_SHA512 => key.pss_sign::<Sha512>(message),
            SignatureScheme::RSA_PKCS1_SHA256 => key.pkcs1v15_sign::<Sha256>(message),
            SignatureScheme::RSA_PKCS1_SHA384 => key.pkcs1v15_sign::<Sha384>(message),
            _ => key.pkcs1v15_sign::<Sha512>(message),
        };
        signed.map_err(|error| Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
