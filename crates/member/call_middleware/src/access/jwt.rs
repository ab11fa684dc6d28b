//! JSON Web Tokens, the alternative to simple tokens.
//!
//! A token contains the user's name, the auth revision at login and an expiry time, and is signed. Members
//! store nothing, so tokens survive a restart. Single tokens can't be revoked; instead, any change of users
//! or roles invalidates all of them. All members need the same keys. A member with only the public key
//! verifies tokens but can't create any.
//!
//! Keelson adds the claim `login`, a digest of the user's salted password hash. etcd ignores that claim.
//!
//! The algorithm in a token's header must be the configured one. This rejects tokens with algorithm `none`,
//! and tokens that are signed with HMAC and an RSA or ECDSA public key as the secret.
//!
//! The signatures come from `aws-lc-rs`. (None of the JWT crates has all of etcd's algorithms: ES512 is
//! missing.)

use std::path::PathBuf;
use std::time::Duration;

use auth::Principal;
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, ParsedPublicKey, RsaEncoding,
    RsaKeyPair, VerificationAlgorithm,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rustls_pki_types::PrivateKeyDer;
use serde::{Deserialize, Serialize};
use settings::JwtOptions;
use thiserror::Error;
use tls::pem::{self, PartKind, PemParts};
use types::ErrorKind;

/// An error in the JWT options or their key files.
#[derive(Debug, Error)]
pub enum JwtError {
    #[error("auth: invalid auth signature method")]
    Method,
    #[error("auth: missing key data")]
    NoKey,
    #[error("auth: public and private keys don't match")]
    Mismatch,
    #[error("the key is for sign-method={0}")]
    OtherCurve(&'static str),
    #[error("cannot read {}: {error}", file.display())]
    Unreadable { file: PathBuf, error: std::io::Error },
    /// The file has no key for the algorithm.
    #[error("no key for {method} in {}: {cause}", file.display())]
    Unusable { file: PathBuf, method: String, cause: String },
}

pub struct Jwt {
    method: String,
    key: Key,
    ttl: Duration,
}

#[derive(Clone, Copy)]
enum Method {
    Hmac(hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm),
    Ecdsa(&'static EcdsaSigningAlgorithm, &'static dyn VerificationAlgorithm),
    Ed25519,
}

enum Key {
    Secret(Box<hmac::Key>),
    Pair { signer: Option<Signer>, verifier: ParsedPublicKey },
}

enum Signer {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

#[derive(Serialize, Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    typ: String,
}

/// A token's claims. Keelson writes numbers as integers, as etcd does. It reads them as floats, because JSON
/// written by JavaScript may contain fractions.
#[derive(Serialize, Deserialize)]
struct Claims<N> {
    #[serde(skip_serializing_if = "Option::is_none")]
    exp: Option<N>,
    #[serde(skip_serializing)]
    nbf: Option<N>,
    revision: N,
    username: String,
    login: Option<String>,
}

/// The content of a valid token.
#[derive(Debug, PartialEq, Eq)]
pub struct Verified {
    pub identity: Principal,
    /// `None` in a token from etcd.
    login: Option<String>,
}

impl Verified {
    /// Whether the token may have been issued for the password with this hash.
    pub(crate) fn fits_password(&self, password_hash: &[u8]) -> bool {
        self.login.as_ref().is_none_or(|login| *login == login_claim(password_hash))
    }
}

/// The hash contains a random salt, so the claim does not help to guess the password.
fn login_claim(password_hash: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(&digest(&SHA256, password_hash).as_ref()[..12])
}

impl Method {
    fn named(name: &str) -> Option<Self> {
        use Method::*;
        Some(match name {
            "HS256" => Hmac(hmac::HMAC_SHA256),
            "HS384" => Hmac(hmac::HMAC_SHA384),
            "HS512" => Hmac(hmac::HMAC_SHA512),
            "RS256" => Rsa(&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Rsa(&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Rsa(&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Rsa(&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => Rsa(&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => Rsa(&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => {
                Ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING, &signature::ECDSA_P256_SHA256_FIXED)
            }
            "ES384" => {
                Ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING, &signature::ECDSA_P384_SHA384_FIXED)
            }
            "ES512" => {
                Ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING, &signature::ECDSA_P521_SHA512_FIXED)
            }
            "EdDSA" => Ed25519,
            _ => return None,
        })
    }

    fn verification(self) -> &'static dyn VerificationAlgorithm {
        match self {
            Method::Rsa(_, verification) | Method::Ecdsa(_, verification) => verification,
            Method::Hmac(_) | Method::Ed25519 => &signature::ED25519,
        }
    }

    /// Reads the private key and derives its public key.
    fn signer(self, parts: &PemParts) -> Option<(Signer, Vec<u8>)> {
        let key = parts.private_keys().into_iter().next()?;
        let der = key.secret_der();
        Some(match self {
            Method::Rsa(encoding, _) => {
                let pair = match &key {
                    PrivateKeyDer::Pkcs1(_) => RsaKeyPair::from_der(der),
                    _ => RsaKeyPair::from_pkcs8(der),
                };
                let pair = pair.ok()?;
                let public = pair.public_key().as_ref().to_vec();
                (Signer::Rsa(pair, encoding), public)
            }
            Method::Ecdsa(algorithm, _) => {
                let pair = EcdsaKeyPair::from_private_key_der(algorithm, der).ok()?;
                let public = pair.public_key().as_ref().to_vec();
                (Signer::Ecdsa(pair), public)
            }
            Method::Ed25519 => {
                let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?;
                let public = pair.public_key().as_ref().to_vec();
                (Signer::Ed25519(pair), public)
            }
            Method::Hmac(_) => return None,
        })
    }
}

impl Signer {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Unspecified> {
        let random = SystemRandom::new();
        match self {
            Signer::Rsa(pair, encoding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &random, message, &mut signature)?;
                Ok(signature)
            }
            Signer::Ecdsa(pair) => Ok(pair.sign(&random, message)?.as_ref().to_vec()),
            Signer::Ed25519(pair) => Ok(pair.sign(message).as_ref().to_vec()),
        }
    }
}

impl Key {
    /// Reads the configured key files. If both are given, they have to be a pair.
    fn read(options: &JwtOptions, method: Method) -> Result<Self, JwtError> {
        let read = |file: &Option<PathBuf>| match file {
            None => Ok(None),
            Some(file) => match tls::read_pem_file(file) {
                Ok(bytes) => Ok(Some((file.clone(), bytes))),
                Err(error) => Err(JwtError::Unreadable { file: file.clone(), error }),
            },
        };
        let unusable = |wanted: PartKind, file: PathBuf, parts: &PemParts| JwtError::Unusable {
            method: options.method.clone(),
            cause: match parts.of(wanted).next() {
                Some(_) => "its key is for other methods, or an RSA key of less than 2048 bits".into(),
                None => parts.explain(wanted, &file),
            },
            file,
        };
        let (public, private) = (read(&options.public_key)?, read(&options.private_key)?);
        if let Method::Hmac(algorithm) = method {
            let (_, secret) = private.ok_or(JwtError::NoKey)?;
            return if secret.is_empty() {
                Err(JwtError::NoKey)
            } else {
                Ok(Key::Secret(Box::new(hmac::Key::new(algorithm, &secret))))
            };
        }
        let signer = private.map(|(file, content)| {
            let parts = pem::read(&content);
            method.signer(&parts).ok_or_else(|| unusable(PartKind::PrivateKey, file, &parts))
        });
        let signer = signer.transpose()?;
        let parse = |key: Vec<u8>| ParsedPublicKey::new(method.verification(), key).ok();
        let public = public.map(|(file, content)| {
            let parts = pem::read(&content);
            public_key(&parts).and_then(parse).ok_or_else(|| unusable(PartKind::PublicKey, file, &parts))
        });
        let public = public.transpose()?;
        let (signer, derived) = signer.unzip();
        let is_pair = signer.is_some() && public.is_some();
        let verifier = public.or(derived.and_then(parse)).ok_or(JwtError::NoKey)?;
        let key = Key::Pair { signer, verifier };
        if is_pair && !key.is_matching_pair() { Err(JwtError::Mismatch) } else { Ok(key) }
    }

    fn is_matching_pair(&self) -> bool {
        let message = b"a message to try the keys with";
        self.sign(message).is_some_and(|signature| self.verify(message, &signature))
    }

    /// Returns `None` if there is only a public key.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Key::Secret(secret) => Some(hmac::sign(secret, message).as_ref().to_vec()),
            Key::Pair { signer, .. } => signer.as_ref()?.sign(message).ok(),
        }
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Key::Secret(secret) => hmac::verify(secret, message, signature).is_ok(),
            Key::Pair { verifier, .. } => verifier.verify_sig(message, signature).is_ok(),
        }
    }
}

/// Returns the public key in a PEM file: a bare key, or else the key of a certificate.
fn public_key(parts: &PemParts) -> Option<Vec<u8>> {
    let bare = parts.of(PartKind::PublicKey).next();
    bare.map(<[u8]>::to_vec)
        .or_else(|| Some(tls::Certificate::read(parts.of(PartKind::Certificate).next()?).ok()?.key.info))
}

impl Jwt {
    pub fn new(options: &JwtOptions) -> Result<Self, JwtError> {
        let method = Method::named(&options.method).ok_or(JwtError::Method)?;
        let key = Key::read(options, method).map_err(|error| {
            match (
                method,
                ["ES256", "ES384", "ES512"]
                    .into_iter()
                    .find(|name| Method::named(name).is_some_and(|other| Key::read(options, other).is_ok())),
            ) {
                (Method::Ecdsa(..), Some(name)) => JwtError::OtherCurve(name),
                _ => error,
            }
        })?;
        Ok(Jwt { method: options.method.clone(), key, ttl: options.ttl })
    }

    /// Creates a token. `now` is the time since 1970.
    ///
    /// # Errors
    /// `VerifyOnly` if there is only a public key.
    pub(crate) fn sign(
        &self,
        identity: &Principal,
        password_hash: &[u8],
        now: Duration,
    ) -> Result<String, ErrorKind> {
        let header = Header { alg: self.method.clone(), typ: "JWT".into() };
        let claims = Claims {
            exp: Some((now + self.ttl).as_secs()),
            nbf: None,
            revision: identity.revision,
            username: String::from_utf8_lossy(&identity.user).into_owned(),
            login: Some(login_claim(password_hash)),
        };
        let mut token = format!("{}.{}", part(&header)?, part(&claims)?);
        let signature = self.key.sign(token.as_bytes()).ok_or(ErrorKind::VerifyOnly)?;
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Ok(token)
    }

    /// The content of a token, if the token is valid.
    pub fn verify(&self, token: &str, now: Duration) -> Option<Verified> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: Header = read_part(header)?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        if header.alg != self.method || !self.key.verify(signed.as_bytes(), &signature) {
            return None;
        }
        let claims: Claims<f64> = read_part(claims)?;
        let now = now.as_secs_f64();
        let is_good = claims.exp.is_none_or(|end| now < end) && claims.nbf.is_none_or(|start| start <= now);
        let identity = Principal { user: claims.username.into(), revision: claims.revision as u64 };
        is_good.then_some(Verified { identity, login: claims.login })
    }
}

fn part(value: &impl Serialize) -> Result<String, ErrorKind> {
    let json = serde_json::to_vec(value).map_err(|_| ErrorKind::AuthFailed)?;
    Ok(URL_SAFE_NO_PAD.encode(json))
}

fn read_part<T: for<'a> Deserialize<'a>>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512,
        PKCS_ED25519, PKCS_RSA_SHA256,
    };

    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn alice() -> Principal {
        Principal { user: "alice".into(), revision: 7 }
    }

    /// Options with key files in a temporary directory, which is deleted when its handle is dropped.
    fn options(method: &str, public: Option<&str>, private: Option<&str>) -> (JwtOptions, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let file = |name, content: Option<&str>| {
            content.map(|content| {
                let file = dir.path().join(name);
                std::fs::write(&file, content).unwrap();
                file
            })
        };
        let options = JwtOptions {
            method: method.into(),
            public_key: file("public", public),
            private_key: file("private", private),
            ttl: Duration::from_secs(300),
        };
        (options, dir)
    }

    fn jwt(method: &str, public: Option<&str>, private: Option<&str>) -> Result<Jwt, JwtError> {
        Jwt::new(&options(method, public, private).0)
    }

    const METHODS: [(&str, &rcgen::SignatureAlgorithm); 10] = [
        ("RS256", &PKCS_RSA_SHA256),
        ("RS384", &PKCS_RSA_SHA256),
        ("RS512", &PKCS_RSA_SHA256),
        ("PS256", &PKCS_RSA_SHA256),
        ("PS384", &PKCS_RSA_SHA256),
        ("PS512", &PKCS_RSA_SHA256),
        ("ES256", &PKCS_ECDSA_P256_SHA256),
        ("ES384", &PKCS_ECDSA_P384_SHA384),
        ("ES512", &PKCS_ECDSA_P521_SHA512),
        ("EdDSA", &PKCS_ED25519),
    ];

    /// Checks that the token is valid until it expires, and that changed copies of it are invalid.
    fn check_token_lifetime(jwt: &Jwt, token: &str) {
        let method = &jwt.method;
        assert_eq!(jwt.verify(token, NOW).map(|it| it.identity), Some(alice()), "{method}");
        let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap();
        assert_eq!(
            claims,
            br#"{"exp":1800000300,"revision":7,"username":"alice","login":"0EuY9I6Pi8wVxq5a"}"#
        );
        let last = NOW + Duration::from_secs(299);
        assert_eq!(jwt.verify(token, last).map(|it| it.identity), Some(alice()), "{method}");
        let end = NOW + Duration::from_secs(300);
        assert_eq!(jwt.verify(token, end), None, "{method}");
        let (signed, signature) = token.rsplit_once('.').unwrap();
        for bad in [
            format!("{signed}."),
            format!("{signed}.{}", &signature[4..]),
            format!("{signed}.{signature}AAAA"),
            format!("{signed}x.{signature}"),
            format!("x{token}"),
            format!("Bearer {token}"),
        ] {
            assert_eq!(jwt.verify(&bad, NOW), None, "{method}: {bad}");
        }
    }

    #[test]
    fn jwt_of_every_algorithm_is_valid_until_it_expires() {
        let rsa = KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap();
        for (method, algorithm) in METHODS {
            let own = KeyPair::generate_for(algorithm).unwrap();
            let pair = if method.contains('S') && !method.starts_with('E') { &rsa } else { &own };
            let (public, private) = (pair.public_key_pem(), pair.serialize_pem());
            let alone = jwt(method, None, Some(&private)).unwrap();
            let both = jwt(method, Some(&public), Some(&private)).unwrap();
            let checks = jwt(method, Some(&public), None).unwrap();
            let token = alone.sign(&alice(), b"hash", NOW).unwrap();
            for jwt in [&alone, &both, &checks] {
                check_token_lifetime(jwt, &token);
            }
            assert_eq!(checks.sign(&alice(), b"hash", NOW), Err(ErrorKind::VerifyOnly), "{method}");
        }
        for method in ["HS256", "HS384", "HS512"] {
            let jwt = jwt(method, None, Some("secret")).unwrap();
            check_token_lifetime(&jwt, &jwt.sign(&alice(), b"hash", NOW).unwrap());
        }
    }

    #[test]
    fn jwt_reads_a_public_key_from_a_certificate() {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = CertificateParams::default().self_signed(&pair).unwrap();
        let both = jwt("ES256", Some(&certificate.pem()), Some(&pair.serialize_pem())).unwrap();
        check_token_lifetime(&both, &both.sign(&alice(), b"hash", NOW).unwrap());
    }

    #[test]
    fn jwt_reads_a_public_key_in_pkcs1_format() {
        let pair = KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap();
        let der = base64::engine::general_purpose::STANDARD.encode(pair.public_key_raw());
        let public = format!("-----BEGIN RSA PUBLIC KEY-----\n{der}\n-----END RSA PUBLIC KEY-----\n");
        let both = jwt("RS256", Some(&public), Some(&pair.serialize_pem())).unwrap();
        check_token_lifetime(&both, &both.sign(&alice(), b"hash", NOW).unwrap());
    }

    #[test]
    fn jwt_keeps_damaged_keys_out_of_errors() {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
        for damaged in [pair.replace('\n', "\\n"), pair.replacen("MI", "M", 1)] {
            let error = jwt("ES256", None, Some(&damaged)).err().unwrap().to_string();
            assert!(error.contains("damaged") && !error.contains(&pair[40..48]), "{error}");
        }
    }

    #[test]
    fn jwt_accepts_tokens_of_go_members_and_rejects_bad_claims() {
        // The header and claims are those of a token made by a member in Go.
        let jwt = jwt("HS256", None, Some("secret")).unwrap();
        let own = jwt.sign(&alice(), b"hash", NOW).unwrap();
        let own = jwt.verify(&own, NOW).unwrap();
        assert_eq!(own.identity, alice());
        assert!(own.fits_password(b"hash") && !own.fits_password(b"another hash"));
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"secret");
        let sign = |header: &str, claims: &str| {
            let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
            let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes()));
            format!("{signed}.{signature}")
        };
        let header = r#"{"alg":"HS256","typ":"JWT"}"#;
        let good = r#"{"exp":1800000001,"revision":7,"username":"alice"}"#;
        let of_etcd = jwt.verify(&sign(header, good), NOW).unwrap();
        assert_eq!(of_etcd.identity, alice());
        assert!(of_etcd.fits_password(b"any hash"));
        for (header, claims) in [
            (header, r#"{"exp":1800000001,"revision":7}"#),
            (header, r#"{"exp":1800000001,"username":"alice"}"#),
            (header, r#"{"exp":1800000001,"revision":"7","username":"alice"}"#),
            (header, r#"{"exp":"never","revision":7,"username":"alice"}"#),
            (header, r#"{"exp":1800000000,"revision":7,"username":"alice"}"#),
            (header, r#"{"nbf":1800000001,"revision":7,"username":"alice"}"#),
            (header, "{"),
            (r#"{"alg":"none"}"#, good),
            (r#"{"alg":"HS512"}"#, good),
            ("{}", good),
        ] {
            assert_eq!(jwt.verify(&sign(header, claims), NOW), None, "{header} {claims}");
        }
        for token in ["", ".", "..", "a.b.c", &format!("{}.x", sign(header, good))] {
            assert_eq!(jwt.verify(token, NOW), None, "{token}");
        }
    }

    #[test]
    fn jwt_rejects_hmac_signed_with_the_public_key() {
        for (method, algorithm) in [("RS256", &PKCS_RSA_SHA256), ("ES256", &PKCS_ECDSA_P256_SHA256)] {
            let public = KeyPair::generate_for(algorithm).unwrap().public_key_pem();
            let checks = jwt(method, Some(&public), None).unwrap();
            let forger = jwt("HS256", None, Some(&public)).unwrap();
            assert_eq!(checks.verify(&forger.sign(&alice(), b"hash", NOW).unwrap(), NOW), None);
        }
    }

    #[test]
    fn jwt_rejects_tokens_of_a_megabyte() {
        let jwt = jwt("HS256", None, Some("secret")).unwrap();
        for piece in [".", "a", "a.", "Bearer "] {
            assert_eq!(jwt.verify(&piece.repeat((1 << 20) / piece.len()), NOW), None, "{piece}");
        }
    }

    #[test]
    fn jwt_rejects_missing_and_mismatched_keys() {
        let pair = || KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let (one, other) = (pair(), pair());
        let (public, private) = (one.public_key_pem(), other.serialize_pem());
        assert!(matches!(jwt("ES256", Some(&public), Some(&private)), Err(JwtError::Mismatch)));
        assert!(matches!(jwt("ES256", None, None), Err(JwtError::NoKey)));
        assert!(matches!(jwt("HS256", Some(&public), None), Err(JwtError::NoKey)));
        assert!(matches!(jwt("HS256", None, Some("")), Err(JwtError::NoKey)));
        assert!(matches!(jwt("none", None, Some(&private)), Err(JwtError::Method)));
        assert!(matches!(jwt("RS256", None, Some(&private)), Err(JwtError::Unusable { .. })));
        assert!(matches!(jwt("ES384", None, Some(&private)), Err(JwtError::OtherCurve("ES256"))));
        let missing =
            JwtOptions { private_key: Some("/nowhere/key".into()), ..options("ES256", None, None).0 };
        assert!(matches!(Jwt::new(&missing), Err(JwtError::Unreadable { .. })));
    }
}
