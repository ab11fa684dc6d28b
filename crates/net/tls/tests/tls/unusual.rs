//! Handshakes with certificates that TLS libraries for the web reject and etcd accepts.

use std::path::Path;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_RSA_SHA256, PublicKeyData, SignatureAlgorithm, SigningKey,
};
use rsa::pkcs1::EncodeRsaPublicKey;
use rsa::pkcs8::{EncodePrivateKey, LineEnding};
use tls::{Client, HTTP, HTTP2, Identity, Protocols, Server, Settings, Trust, Version};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use crate::der::{bits, integer, object, sequence, tagged, text, time};

type Issuer = CertifiedIssuer<'static, KeyPair>;

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn authority(name: &str) -> Issuer {
    let mut params = params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Issuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap()
}

/// A certificate and its key.
struct Pair {
    cert: String,
    key: String,
}

fn sign(authority: &Issuer, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Pair {
    let mut params = params(name);
    change(&mut params);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    Pair { cert: params.signed_by(&key, authority).unwrap().pem(), key: key.serialize_pem() }
}

/// An RSA key of 1024 bits, with its public key in the form that rcgen needs.
struct SmallRsaKey(rsa::PrivateKey, Vec<u8>);

impl SmallRsaKey {
    fn new() -> Self {
        let pem = include_str!("../saved/small.key");
        let key: rsa::PrivateKey = rsa::pkcs1::DecodeRsaPrivateKey::from_pkcs1_pem(pem).unwrap();
        let public = key.as_public_key().to_pkcs1_der().unwrap().as_bytes().to_vec();
        SmallRsaKey(key, public)
    }
}

impl PublicKeyData for SmallRsaKey {
    fn der_bytes(&self) -> &[u8] {
        &self.1
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_RSA_SHA256
    }
}

impl SigningKey for SmallRsaKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(self.0.pkcs1v15_sign::<rsa::sha2::Sha256>(message).unwrap())
    }
}

/// A certificate of X.509 version 1, as `openssl x509 -req` writes it without `-extfile`. It has no host
/// names and no other extensions.
fn of_version_1(authority: &Issuer) -> Pair {
    let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).unwrap();
    let name = |name: &str| {
        let attribute = sequence(&[object(&[0x55, 4, 3]), text(0x0c, name)]);
        sequence(&[tagged(0x31, &attribute)])
    };
    let method = sequence(&[object(&[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2])]);
    let kind = [&[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1][..], &[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7]];
    let issuer = tls::Certificate::read(authority.der()).unwrap().subject;
    let signed = sequence(&[
        integer(1),
        method.clone(),
        issuer,
        sequence(&[time(2020), time(2049)]),
        name("old"),
        sequence(&[sequence(&kind.map(object)), bits(0, key.public_key().as_ref())]),
    ]);
    let signature = authority.key().sign(&signed).unwrap();
    let der = sequence(&[signed, method, bits(0, &signature)]);
    let block = |label: &str, der: &[u8]| {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
    };
    Pair { cert: block("CERTIFICATE", &der), key: block("PRIVATE KEY", key.to_pkcs8v1().unwrap().as_ref()) }
}

fn write(dir: &Path, name: &str, pair: &Pair) -> Identity {
    let [cert, key] = [("pem", &pair.cert), ("key", &pair.key)].map(|(kind, content)| {
        let file = dir.join(format!("{name}.{kind}"));
        std::fs::write(&file, content).unwrap();
        file
    });
    Identity { cert, key }
}

/// Does a handshake. Returns the common name of the client as the server sees it, or why one end rejected the
/// other.
async fn handshake(
    server: &Identity,
    client: &Identity,
    trust: &Path,
    version: Version,
) -> Result<String, String> {
    let protocols = Protocols { min: version, max: version, suites: vec![] };
    let settings = Settings {
        identity: Some(client.clone()),
        trust: Trust::Authorities(trust.to_owned()),
        requires_certificate: true,
        protocols,
        ..Default::default()
    };
    let server = Server::new(&settings, server, HTTP).map_err(|error| error.to_string())?;
    let client = Client::new(&settings, HTTP2).map_err(|error| error.to_string())?;
    let (here, there) = duplex(1 << 16);
    let serving = async {
        let (mut stream, shown) = server.accept(here).await?;
        stream.write_u8(7).await?;
        let _ = stream.read_u8().await;
        Ok(shown)
    };
    let calling = async {
        let mut stream = client.connect("localhost", there).await?;
        stream.read_u8().await?;
        stream.shutdown().await
    };
    let (served, called): (std::io::Result<_>, std::io::Result<()>) = tokio::join!(serving, calling);
    let shown = served.map_err(|error| tls::describe(&error))?;
    called.map_err(|error| tls::describe(&error))?;
    Ok(shown.common_name().unwrap_or_default())
}

#[tokio::test]
async fn handshake_accepts_unusual_certificates_that_etcd_accepts() {
    let dir = tempfile::tempdir().unwrap();
    let ours = authority("ours");
    let trust = dir.path().join("ca.pem");
    std::fs::write(&trust, ours.pem()).unwrap();
    let small = SmallRsaKey::new();
    let pairs = [
        ("usual", sign(&ours, "usual", |_| ()), true),
        (
            "authority",
            sign(&ours, "authority", |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)),
            true,
        ),
        (
            "any purpose",
            sign(&ours, "any purpose", |params| {
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any]
            }),
            true,
        ),
        (
            "small",
            Pair {
                cert: params("small").signed_by(&small, &ours).unwrap().pem(),
                key: small.0.to_pkcs8_pem(LineEnding::LF).unwrap().to_string(),
            },
            true,
        ),
        // Clients reject it as a server's certificate, because it has no host names.
        ("old", of_version_1(&ours), false),
    ];
    let usual = write(dir.path(), "usual", &pairs[0].1);
    for (name, pair, serves) in &pairs {
        let identity = write(dir.path(), name, pair);
        for version in [Version::Tls12, Version::Tls13] {
            let outcome = handshake(&usual, &identity, &trust, version).await;
            assert_eq!(outcome.as_deref(), Ok(*name));
            if *serves {
                let outcome = handshake(&identity, &usual, &trust, version).await;
                assert_eq!(outcome.as_deref(), Ok("usual"), "served by {name}");
            }
        }
    }
}

#[tokio::test]
async fn certificate_chain_accepts_authorities_with_small_rsa_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut root = params("small root");
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root = CertifiedIssuer::self_signed(root, SmallRsaKey::new()).unwrap();
    let trust = dir.path().join("ca.pem");
    std::fs::write(&trust, root.pem()).unwrap();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let pair = Pair { cert: params("a").signed_by(&key, &root).unwrap().pem(), key: key.serialize_pem() };
    let identity = write(dir.path(), "a", &pair);
    let outcome = handshake(&identity, &identity, &trust, Version::Tls13).await;
    assert_eq!(outcome.as_deref(), Ok("a"));
}

/// Alice's own certificate is trusted. With its key she signs another certificate, for `root`.
#[tokio::test]
async fn certificate_chain_rejects_trusted_issuers_that_are_no_authority() {
    let dir = tempfile::tempdir().unwrap();
    let ours = authority("ours");
    let server = write(dir.path(), "server", &sign(&ours, "server", |_| ()));
    let trust = dir.path().join("ca.pem");
    for (usages, is_ca) in [
        (vec![], IsCa::ExplicitNoCa),
        (vec![], IsCa::NoCa),
        (vec![KeyUsagePurpose::DigitalSignature], IsCa::Ca(BasicConstraints::Unconstrained)),
    ] {
        let mut alice = params("alice");
        alice.is_ca = is_ca;
        alice.key_usages = usages;
        let alice =
            Issuer::self_signed(alice, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap();
        std::fs::write(&trust, ours.pem() + &alice.pem()).unwrap();
        let own = Pair { cert: alice.pem(), key: alice.key().serialize_pem() };
        let own = write(dir.path(), "alice", &own);
        assert_eq!(handshake(&server, &own, &trust, Version::Tls13).await.as_deref(), Ok("alice"));
        let root = write(dir.path(), "root", &sign(&alice, "root", |_| ()));
        let outcome = handshake(&server, &root, &trust, Version::Tls13).await.unwrap_err();
        assert_eq!(
            outcome,
            "x509: certificate signed by unknown authority (possibly because of \"x509: invalid signature: \
             parent certificate cannot sign this kind of certificate\" while trying to verify candidate \
             authority certificate \"alice\")"
        );
    }
}
