//! Creates certificates with P-256 keys: for `--auto-tls`, for the TLS secret, and for `etcd demo`.

use std::net::IpAddr;
use std::ops::Range;

use KeyUsagePurpose::{CrlSign, DigitalSignature, KeyCertSign};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, SerialNumber,
};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;
use x509_parser::time::ASN1Time;

use crate::Certificate;

/// RFC 5280 allows 20 bytes, one of which the sign may take.
const SERIAL_BYTES: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    #[error("the host name {0:?} has characters outside of ASCII; write it in its encoded form (xn--…)")]
    Host(String),
    #[error("the time {0} can't be written into a certificate")]
    Time(i64),
    #[error("the cryptographic library failed")]
    Cryptography,
}

impl From<rcgen::Error> for IssueError {
    fn from(_: rcgen::Error) -> Self {
        IssueError::Cryptography
    }
}

#[derive(Clone, Debug)]
pub struct NewCertificate<'a> {
    /// The subject's only attribute, as its type and value.
    subject: (DnType, &'a str),
    /// Host names and addresses; addresses may be in brackets.
    hosts: &'a [String],
    /// The validity period, in seconds since 1970.
    validity: Range<i64>,
    is_authority: bool,
    usage: &'static [KeyUsagePurpose],
    /// The only extended key usage; `None` leaves the usage unrestricted.
    purpose: Option<ExtendedKeyUsagePurpose>,
}

impl<'a> NewCertificate<'a> {
    /// An authority, which signs other certificates.
    pub fn authority(name: &'a str, validity: Range<i64>) -> Self {
        NewCertificate {
            subject: (DnType::CommonName, name),
            hosts: &[],
            validity,
            is_authority: true,
            usage: &[KeyCertSign, CrlSign],
            purpose: None,
        }
    }

    /// A member's certificate, valid for both server and client authentication.
    pub fn member(name: &'a str, hosts: &'a [String], validity: Range<i64>) -> Self {
        NewCertificate {
            subject: (DnType::CommonName, name),
            hosts,
            validity,
            is_authority: false,
            // RFC 8813 forbids `keyEncipherment` for elliptic curves.
            usage: &[DigitalSignature],
            purpose: None,
        }
    }

    /// A certificate that is valid only for server authentication.
    pub(crate) fn server(name: &'a str, hosts: &'a [String], validity: Range<i64>) -> Self {
        let purpose = Some(ExtendedKeyUsagePurpose::ServerAuth);
        NewCertificate { purpose, ..Self::member(name, hosts, validity) }
    }

    /// A self-signed server certificate like the one that etcd creates for `--auto-tls`.
    pub(crate) fn self_signed(organization: &'a str, hosts: &'a [String], validity: Range<i64>) -> Self {
        NewCertificate {
            subject: (DnType::OrganizationName, organization),
            hosts,
            validity,
            is_authority: true,
            usage: &[DigitalSignature, CrlSign],
            purpose: Some(ExtendedKeyUsagePurpose::ServerAuth),
        }
    }

    /// Generates a key pair and a certificate for it, signed by `issuer`, or self-signed if `issuer` is
    /// `None`.
    pub fn issue(&self, issuer: Option<&IssuedCertificate>) -> Result<IssuedCertificate, IssueError> {
        // The curve is named, because rcgen's default is one that some clients do not offer.
        self.issue_for(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?, issuer)
    }

    /// Like [`Self::issue`], for an existing key.
    pub(crate) fn issue_for(
        &self,
        key: KeyPair,
        issuer: Option<&IssuedCertificate>,
    ) -> Result<IssuedCertificate, IssueError> {
        let params = self.params()?;
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, &Issuer::from_params(&issuer.params, &issuer.key))?,
            None => params.self_signed(&key)?,
        };
        Ok(IssuedCertificate { params, key, certificate })
    }

    fn params(&self) -> Result<CertificateParams, IssueError> {
        let time = |seconds| ASN1Time::from_timestamp(seconds).map_err(|_| IssueError::Time(seconds));
        let (kind, name) = self.subject.clone();
        let mut params = CertificateParams::default();
        params.serial_number = Some(random_serial()?);
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(kind, name);
        params.subject_alt_names =
            self.hosts.iter().map(|host| alternative_name(host)).collect::<Result<_, _>>()?;
        params.not_before = time(self.validity.start)?.to_datetime();
        params.not_after = time(self.validity.end)?.to_datetime();
        params.key_usages = self.usage.to_vec();
        params.extended_key_usages = self.purpose.iter().cloned().collect();
        // Strict clients, such as Python 3.13, require both the authority and the subject key ID.
        // `ExplicitNoCa` is used below because `NoCa` would omit the subject key ID.
        params.use_authority_key_identifier_extension = true;
        params.is_ca =
            if self.is_authority { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::ExplicitNoCa };
        Ok(params)
    }
}

#[derive(Debug)]
pub struct IssuedCertificate {
    params: CertificateParams,
    key: KeyPair,
    certificate: rcgen::Certificate,
}

impl IssuedCertificate {
    pub fn certificate_pem(&self) -> String {
        self.certificate.pem()
    }

    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    pub(crate) fn parsed(&self) -> Result<Certificate, IssueError> {
        Certificate::read(self.certificate.der()).map_err(|_| IssueError::Cryptography)
    }

    /// The certificate and its key, as rustls presents them.
    pub(crate) fn certified_key(&self) -> Result<CertifiedKey, IssueError> {
        let chain = vec![self.certificate.der().clone()];
        let key = PrivateKeyDer::Pkcs8(self.key.serialize_der().into());
        CertifiedKey::from_der(chain, key, &default_provider()).map_err(|_| IssueError::Cryptography)
    }
}

/// By default, the serial number comes from the key. Two certificates of one derived authority would then
/// have the same number and different signatures, which NSS refuses.
fn random_serial() -> Result<SerialNumber, IssueError> {
    let mut bytes = [0; SERIAL_BYTES];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| IssueError::Cryptography)?;
    Ok(SerialNumber::from_slice(&bytes))
}

fn alternative_name(host: &str) -> Result<SanType, IssueError> {
    let host = host.trim_matches(['[', ']']);
    match host.parse::<IpAddr>() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => host.try_into().map(SanType::DnsName).map_err(|_| IssueError::Host(host.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authorities, Purpose, pem};

    fn read(issued: &IssuedCertificate) -> Certificate {
        let parts = pem::read(issued.certificate_pem().as_bytes());
        Certificate::read(&parts.certificates()[0]).unwrap()
    }

    #[test]
    fn issued_certificates_lead_to_their_authority() {
        let validity = 1_000..4_102_444_800;
        let authority = NewCertificate::authority("ca", validity.clone()).issue(None).unwrap();
        let hosts = ["localhost", "127.0.0.1", "[::1]"].map(str::to_owned);
        let member = NewCertificate::member("m1", &hosts, validity.clone());
        let member = read(&member.issue(Some(&authority)).unwrap());
        assert_eq!((member.not_before, member.not_after), (validity.start, validity.end));
        assert_eq!(member.name(), "m1");
        assert!(member.key_id.is_some() && member.issuer_key_id.is_some());
        assert_eq!(member.issuer_key_id, read(&authority).key_id);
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
    fn issued_certificates_have_p256_keys() {
        let issued = NewCertificate::member("m1", &[], 0..1).issue(None).unwrap();
        assert_eq!(KeyPair::from_pem(&issued.key_pem()).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
    }

    #[test]
    fn issued_certificates_do_not_allow_key_encipherment() {
        for new in [NewCertificate::member("m1", &[], 0..1), NewCertificate::self_signed("etcd", &[], 0..1)] {
            let issued = new.issue(None).unwrap();
            let (_, parsed) = x509_parser::parse_x509_certificate(issued.certificate.der()).unwrap();
            let usage = parsed.key_usage().unwrap().unwrap().value;
            assert!(usage.digital_signature() && !usage.key_encipherment());
        }
    }

    #[test]
    fn host_names_of_new_certificates_are_ascii() {
        let hosts = ["münchen.example".to_owned()];
        let refused = NewCertificate::member("m1", &hosts, 0..1).issue(None).unwrap_err();
        assert_eq!(refused, IssueError::Host(hosts[0].clone()));
    }
}
