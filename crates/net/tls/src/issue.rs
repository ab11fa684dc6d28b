//! Creates certificates with P-256 keys: for `--auto-tls`, and for the clusters of `etcd demo`.

use std::net::IpAddr;
use std::ops::Range;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::rand::{self, SystemRandom};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::alg_id;

use crate::asn1::{self, date_time, element, explicit, implicit};
use crate::certificate::{attribute, extension, key_usage, name_kind, purpose};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    #[error("the host name {0:?} has characters outside of ASCII; write it in its encoded form (xn--…)")]
    Host(String),
    #[error("the cryptographic library failed")]
    Cryptography,
}

impl From<Unspecified> for IssueError {
    fn from(_: Unspecified) -> Self {
        IssueError::Cryptography
    }
}

/// The content of a new certificate.
#[derive(Clone, Debug)]
pub struct NewCertificate<'a> {
    /// The kind of the only attribute of the subject, and its value.
    subject: (&'static [u8], &'a str),
    /// Host names and addresses; addresses may be in brackets.
    hosts: &'a [String],
    /// The seconds since 1970 at which it is valid.
    validity: Range<i64>,
    is_authority: bool,
    /// Flags from `key_usage`.
    usage: u8,
    /// The only purpose, if it is restricted.
    purpose: Option<&'static [u8]>,
}

impl<'a> NewCertificate<'a> {
    /// An authority, which signs other certificates.
    pub fn authority(name: &'a str, validity: Range<i64>) -> Self {
        NewCertificate {
            subject: (attribute::COMMON_NAME, name),
            hosts: &[],
            validity,
            is_authority: true,
            usage: key_usage::SIGN_CERTIFICATES | key_usage::SIGN_REVOCATION_LISTS,
            purpose: None,
        }
    }

    /// A certificate for servers that are also clients.
    pub fn member(name: &'a str, hosts: &'a [String], validity: Range<i64>) -> Self {
        NewCertificate {
            subject: (attribute::COMMON_NAME, name),
            hosts,
            validity,
            is_authority: false,
            usage: key_usage::SIGN_HANDSHAKES | key_usage::ENCRYPT_KEYS,
            purpose: None,
        }
    }

    /// The certificate that etcd creates for a server without one.
    pub(crate) fn self_signed(organization: &'a str, hosts: &'a [String], validity: Range<i64>) -> Self {
        NewCertificate {
            subject: (attribute::ORGANIZATION, organization),
            hosts,
            validity,
            is_authority: true,
            usage: key_usage::SIGN_HANDSHAKES | key_usage::ENCRYPT_KEYS | key_usage::SIGN_REVOCATION_LISTS,
            purpose: Some(purpose::SERVER),
        }
    }

    /// Creates a key, and signs the certificate with the issuer's key. Without an issuer it signs itself.
    pub fn issue(&self, issuer: Option<&IssuedCertificate>) -> Result<IssuedCertificate, IssueError> {
        let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING)?;
        let (kind, name) = self.subject;
        let name = element(asn1::UTF8_STRING, &[name.as_bytes()]);
        let name = element(asn1::SEQUENCE, &[&object(kind), &name]);
        let subject = element(asn1::SEQUENCE, &[&element(asn1::SET, &[&name])]);
        let (signing_key, issuer_name) = match issuer {
            Some(issuer) => (&issuer.key, &issuer.subject),
            None => (&key, &subject),
        };
        let algorithm = element(asn1::SEQUENCE, &[alg_id::ECDSA_SHA256.as_ref()]);
        let signed = element(
            asn1::SEQUENCE,
            &[
                &element(explicit(0), &[&element(asn1::INTEGER, &[&[VERSION_3]])]),
                &element(asn1::INTEGER, &[&random_serial()?]),
                &algorithm,
                issuer_name,
                &element(
                    asn1::SEQUENCE,
                    &[&time(self.validity.start), &time(self.validity.end)],
                ),
                &subject,
                &element(
                    asn1::SEQUENCE,
                    &[
                        &element(asn1::SEQUENCE, &[alg_id::ECDSA_P256.as_ref()]),
                        &bits(key.public_key().as_ref(), 0),
                    ],
                ),
                &element(explicit(3), &[&self.extensions(&key, signing_key)?]),
            ],
        );
        let signature = signing_key.sign(&SystemRandom::new(), &signed)?;
        Ok(IssuedCertificate {
            der: element(
                asn1::SEQUENCE,
                &[&signed, &algorithm, &bits(signature.as_ref(), 0)],
            ),
            private_key: key.to_pkcs8v1()?.as_ref().to_vec(),
            key,
            subject,
        })
    }

    fn extensions(&self, key: &EcdsaKeyPair, signing_key: &EcdsaKeyPair) -> Result<Vec<u8>, IssueError> {
        let own_key_id = element(asn1::OCTET_STRING, &[&key_id(key)]);
        let issuer_key_id = element(implicit(0), &[&key_id(signing_key)]);
        let usage = bits(&[self.usage], self.usage.trailing_zeros() as u8);
        let mut extensions = vec![
            extension(extension::KEY_ID, false, &own_key_id),
            extension(
                extension::ISSUER_KEY_ID,
                false,
                &element(asn1::SEQUENCE, &[&issuer_key_id]),
            ),
            extension(extension::KEY_USAGE, true, &usage),
        ];
        if self.is_authority {
            let is_authority = element(asn1::BOOLEAN, &[&[TRUE]]);
            let constraints = element(asn1::SEQUENCE, &[&is_authority]);
            extensions.push(extension(extension::BASIC_CONSTRAINTS, true, &constraints));
        }
        if let Some(purpose) = self.purpose {
            let purposes = element(asn1::SEQUENCE, &[&object(purpose)]);
            extensions.push(extension(extension::EXTENDED_KEY_USAGE, false, &purposes));
        }
        if !self.hosts.is_empty() {
            let names: Result<Vec<_>, _> = self.hosts.iter().map(|host| general_name(host)).collect();
            let names = element(asn1::SEQUENCE, &[&names?.concat()]);
            extensions.push(extension(extension::SUBJECT_ALT_NAME, false, &names));
        }
        Ok(element(asn1::SEQUENCE, &[&extensions.concat()]))
    }
}

/// A certificate with its private key.
#[derive(Debug)]
pub struct IssuedCertificate {
    key: EcdsaKeyPair,
    /// PKCS#8.
    private_key: Vec<u8>,
    /// The subject, as DER.
    subject: Vec<u8>,
    der: Vec<u8>,
}

impl IssuedCertificate {
    pub fn certificate_pem(&self) -> String {
        pem_block("CERTIFICATE", &self.der)
    }

    pub fn key_pem(&self) -> String {
        pem_block("PRIVATE KEY", &self.private_key)
    }
}

/// Versions are counted from zero.
const VERSION_3: u8 = 2;
const TRUE: u8 = 0xff;

fn object(name: &[u8]) -> Vec<u8> {
    element(asn1::OBJECT_IDENTIFIER, &[name])
}

fn bits(bytes: &[u8], unused: u8) -> Vec<u8> {
    element(asn1::BIT_STRING, &[&[unused], bytes])
}

fn extension(name: &[u8], is_critical: bool, value: &[u8]) -> Vec<u8> {
    let critical = element(asn1::BOOLEAN, &[&[TRUE]]);
    let critical = if is_critical { &critical[..] } else { &[] };
    let value = element(asn1::OCTET_STRING, &[value]);
    element(asn1::SEQUENCE, &[&object(name), critical, &value])
}

/// A positive number of sixteen bytes.
fn random_serial() -> Result<[u8; 16], Unspecified> {
    let mut serial = [0; 16];
    rand::fill(&mut serial)?;
    serial[0] = serial[0] & 0x7f | 0x40;
    Ok(serial)
}

/// Identifies a key. Twenty bytes are usual.
fn key_id(key: &EcdsaKeyPair) -> [u8; 20] {
    let hash = digest(&SHA256, key.public_key().as_ref());
    std::array::from_fn(|byte| hash.as_ref()[byte])
}

fn general_name(host: &str) -> Result<Vec<u8>, IssueError> {
    let host = host.trim_matches(['[', ']']);
    match host.parse::<IpAddr>() {
        Ok(IpAddr::V4(address)) => Ok(element(name_kind::ADDRESS, &[&address.octets()])),
        Ok(IpAddr::V6(address)) => Ok(element(name_kind::ADDRESS, &[&address.octets()])),
        Err(_) if host.is_ascii() => Ok(element(name_kind::HOST, &[host.as_bytes()])),
        Err(_) => Err(IssueError::Host(host.to_owned())),
    }
}

/// Years from 1950 to 2049 have two digits (RFC 5280).
fn time(seconds_since_1970: i64) -> Vec<u8> {
    let time = date_time(seconds_since_1970).unwrap_or_default();
    let (tag, format) = match time.year() {
        1950..2050 => (asn1::UTC_TIME, "%y%m%d%H%M%SZ"),
        _ => (asn1::GENERALIZED_TIME, "%Y%m%d%H%M%SZ"),
    };
    element(tag, &[time.strftime(format).to_string().as_bytes()])
}

/// The number of characters in a line of PEM.
const PEM_LINE: usize = 64;

fn pem_block(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines = text
        .as_bytes()
        .chunks(PEM_LINE)
        .map(|line| String::from_utf8_lossy(line) + "\n");
    let lines: String = lines.collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

#[cfg(test)]
mod tests {
    use rustls::crypto::aws_lc_rs::default_provider;

    use super::*;
    use crate::{Authorities, Certificate, Purpose, pem};

    fn read(issued: &IssuedCertificate) -> Certificate {
        let parts = pem::read(issued.certificate_pem().as_bytes());
        Certificate::read(&parts.certificates()[0]).unwrap()
    }

    #[test]
    fn issued_certificates_lead_to_their_authority() {
        let validity = 1_000..4_102_444_800;
        let authority = NewCertificate::authority("ca", validity.clone())
            .issue(None)
            .unwrap();
        let hosts = ["localhost", "127.0.0.1", "[::1]"].map(str::to_owned);
        let member = NewCertificate::member("m1", &hosts, validity.clone());
        let member = read(&member.issue(Some(&authority)).unwrap());
        assert_eq!(
            (member.not_before, member.not_after),
            (validity.start, validity.end)
        );
        assert_eq!(member.name(), "m1");
        let algorithms = default_provider().signature_verification_algorithms;
        let check = |authority: &IssuedCertificate, purpose, now| {
            Authorities::new(vec![read(authority)]).check(&member, &[], purpose, now, &algorithms)
        };
        for purpose in ["localhost", "127.0.0.1", "::1"].map(Purpose::Server) {
            assert_eq!(check(&authority, purpose, 2_000_000_000), Ok(()));
        }
        assert!(check(&authority, Purpose::Server("other"), 2_000_000_000).is_err());
        assert!(check(&authority, Purpose::Client, 999).is_err());
        let other = NewCertificate::authority("ca", validity).issue(None).unwrap();
        assert!(check(&other, Purpose::Client, 2_000_000_000).is_err());
    }

    #[test]
    fn host_names_of_new_certificates_are_ascii() {
        let hosts = ["münchen.example".to_owned()];
        let refused = NewCertificate::member("m1", &hosts, 0..1)
            .issue(None)
            .unwrap_err();
        assert_eq!(refused, IssueError::Host(hosts[0].clone()));
    }
}
