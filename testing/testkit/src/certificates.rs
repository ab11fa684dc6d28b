//! Certificate authorities, and the files that they sign.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SanType, SerialNumber, date_time_ymd,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

/// A certificate authority.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    /// The certificates between this authority and its root, beginning with its own. Empty for a root.
    chain: String,
}

/// The content of a certificate.
#[derive(Clone, Debug)]
pub struct Template {
    /// The common name. Empty for a certificate without one.
    pub name: String,
    /// Host names and IP addresses.
    pub hosts: Vec<String>,
    pub serial: u64,
    /// The certificate is valid from the first of January of the first year until that of the second.
    pub years: (i32, i32),
    /// Extended key usages. If there are none, the certificate is valid for every purpose.
    pub purposes: Vec<ExtendedKeyUsagePurpose>,
}

impl Template {
    /// A certificate for loopback that is valid for a century and for every purpose.
    pub fn new(name: &str, serial: u64) -> Self {
        Self {
            name: name.to_owned(),
            hosts: vec!["127.0.0.1".to_owned(), "localhost".to_owned()],
            serial,
            years: (2020, 2120),
            purposes: vec![],
        }
    }

    fn params(&self) -> Result<CertificateParams, String> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        if !self.name.is_empty() {
            params.distinguished_name.push(DnType::CommonName, &*self.name);
        }
        for host in &self.hosts {
            params.subject_alt_names.push(match host.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(host.as_str().try_into().map_err(text)?),
            });
        }
        params.serial_number = Some(SerialNumber::from(self.serial));
        params.not_before = date_time_ymd(self.years.0, 1, 1);
        params.not_after = date_time_ymd(self.years.1, 1, 1);
        params.extended_key_usages.clone_from(&self.purposes);
        Ok(params)
    }
}

/// A certificate and its private key, in PEM.
#[derive(Clone, Debug)]
pub struct Pair {
    /// The certificate, followed by those of the intermediate authorities.
    pub cert: String,
    pub key: String,
}

impl Pair {
    /// Writes `<name>.pem` and `<name>.key`.
    pub fn write(&self, directory: &Path, name: &str) -> Result<(), String> {
        write(&directory.join(format!("{name}.pem")), &self.cert)?;
        write(&directory.join(format!("{name}.key")), &self.key)
    }
}

impl Authority {
    /// Creates a root authority.
    pub fn new(name: &str) -> Result<Self, String> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(text)?;
        let issuer = CertifiedIssuer::self_signed(authority(name, 1), key).map_err(text)?;
        let chain = String::new();
        Ok(Self { issuer, chain })
    }

    /// Creates an intermediate authority, whose certificate this one signs.
    pub fn intermediate(&self, name: &str, serial: u64) -> Result<Self, String> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(text)?;
        let issuer = CertifiedIssuer::signed_by(authority(name, serial), key, &self.issuer).map_err(text)?;
        let chain = format!("{}{}", issuer.pem(), self.chain);
        Ok(Self { issuer, chain })
    }

    /// The authority's own certificate.
    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// Creates a key and signs a certificate for it.
    pub fn sign(&self, template: &Template) -> Result<Pair, String> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(text)?;
        let issuer: &Issuer<'static, KeyPair> = &self.issuer;
        let cert = template.params()?.signed_by(&key, issuer).map_err(text)?;
        Ok(Pair { cert: format!("{}{}", cert.pem(), self.chain), key: key.serialize_pem() })
    }

    /// A revocation list with these serial numbers, in DER, as etcd reads it.
    pub fn revocation_list(&self, serials: &[u64]) -> Result<Vec<u8>, String> {
        let day = date_time_ymd(2020, 1, 1);
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: day,
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: day,
            // This day has passed. Like etcd, we ignore it.
            next_update: date_time_ymd(2020, 1, 2),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(params.signed_by(&self.issuer).map_err(text)?.der().to_vec())
    }
}

fn authority(name: &str, serial: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(SerialNumber::from(serial));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Creates a self-signed certificate that is no authority.
pub fn self_signed(template: &Template) -> Result<Pair, String> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(text)?;
    let cert = template.params()?.self_signed(&key).map_err(text)?;
    Ok(Pair { cert: cert.pem(), key: key.serialize_pem() })
}

/// The first certificate of a PEM text, in DER. Empty if there is none.
pub fn first_der(pem: &str) -> Vec<u8> {
    let first = CertificateDer::from_pem_slice(pem.as_bytes());
    first.map(|first| first.to_vec()).unwrap_or_default()
}

pub fn write(file: &Path, content: impl AsRef<[u8]>) -> Result<(), String> {
    fs::write(file, content).map_err(|error| format!("{}: {error}", file.display()))
}

/// Replaces a file atomically.
pub fn replace(file: &Path, content: impl AsRef<[u8]>) -> Result<(), String> {
    let new = file.with_extension("new");
    write(&new, content)?;
    fs::rename(&new, file).map_err(|error| format!("{}: {error}", file.display()))
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
