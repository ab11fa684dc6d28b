//! An X.509 certificate, with the fields that decide whether an authority may sign it.
//!
//! Certificates that Go's `crypto/x509` can't parse are rejected: members that run etcd can't read them.

use std::net::IpAddr;

use rustls::DistinguishedName;
use rustls::pki_types::CertificateDer;

use crate::asn1::{self, Element, Reader, explicit, implicit, integer};
use crate::hosts::Constraints;
use crate::policies::Policies;

/// The certificate can't be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("x509: malformed certificate")]
pub struct Malformed;

#[derive(Clone, Debug)]
pub struct Certificate {
    pub der: CertificateDer<'static>,
    /// 1 to 3. Only version 3 has extensions.
    pub version: u32,
    /// Identifies the certificate in revocation lists. Leading zeros are removed.
    pub serial: Vec<u8>,
    /// The owner's name, as DER.
    pub subject: Vec<u8>,
    /// The name of the authority that signed it, as DER.
    pub issuer: Vec<u8>,
    /// The last common name of the subject.
    pub common_name: Option<String>,
    /// The first second at which it is valid, counted from 1970.
    pub not_before: i64,
    /// The last second at which it is valid.
    pub not_after: i64,
    pub key: PublicKey,
    /// The part of the certificate that the signature covers.
    pub signed: Vec<u8>,
    /// The signature algorithm: the content of an AlgorithmIdentifier.
    pub algorithm: Vec<u8>,
    pub signature: Vec<u8>,
    pub names: Names,
    /// Whether it belongs to an authority; `None` if it doesn't say.
    pub is_authority: Option<bool>,
    /// The maximum number of authorities between this one and the end of the chain.
    pub path_length: Option<u32>,
    /// Whether its key may sign certificates.
    pub may_sign: bool,
    /// The permitted uses; `None` means everything.
    pub purposes: Option<Purposes>,
    /// The permitted names of the certificates below this authority.
    pub constraints: Option<Constraints>,
    pub policies: Policies,
    /// Identifies its key.
    pub key_id: Option<Vec<u8>>,
    /// Identifies the key that signed it.
    pub issuer_key_id: Option<Vec<u8>>,
    /// Whether it has a critical extension that is not supported.
    pub has_unhandled_extension: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    /// The whole SubjectPublicKeyInfo, as DER.
    pub info: Vec<u8>,
    /// The kind of key: the content of an AlgorithmIdentifier.
    pub algorithm: Vec<u8>,
    /// The key without its algorithm.
    pub bits: Vec<u8>,
}

/// The names in a certificate's subjectAltName extension.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// They may begin with `*.`.
    pub hosts: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub emails: Vec<String>,
    pub uris: Vec<String>,
    /// The extension as it is in the certificate; `None` if there is none.
    pub raw: Option<Vec<u8>>,
}

/// The permitted uses of a certificate, as far as TLS is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Purposes {
    /// A client may present it.
    pub client: bool,
    /// A server may present it.
    pub server: bool,
}

impl Certificate {
    /// Parses a DER-encoded certificate.
    pub fn read(der: &[u8]) -> Result<Self, Malformed> {
        let mut whole = Reader(der);
        let mut outer = Reader(whole.take(asn1::SEQUENCE)?.content);
        let signed = outer.take(asn1::SEQUENCE)?;
        let algorithm = outer.take(asn1::SEQUENCE)?.content;
        let signature = outer.take_bits()?;
        let mut fields = Reader(signed.content);
        let version = match fields.take_optional(explicit(0))? {
            Some(version) => integer(Reader(version.content).take(asn1::INTEGER)?.content)?,
            None => 0,
        };
        let serial = fields.take(asn1::INTEGER)?.content;
        let is_positive = asn1::is_integer(serial) && serial[0] < 0x80;
        let algorithms_match = fields.take(asn1::SEQUENCE)?.content == algorithm;
        if !whole.is_empty() || !(0..=2).contains(&version) || !is_positive || !algorithms_match {
            return Err(Malformed);
        }
        Reader(algorithm).take_object()?;
        let issuer = fields.take(asn1::SEQUENCE)?;
        let mut validity = Reader(fields.take(asn1::SEQUENCE)?.content);
        let subject = fields.take(asn1::SEQUENCE)?;
        attributes(issuer)?;
        let key = fields.take(asn1::SEQUENCE)?;
        let mut certificate = Certificate {
            der: der.to_vec().into(),
            version: version as u32 + 1,
            serial: serial_number(serial),
            subject: subject.whole.to_vec(),
            issuer: issuer.whole.to_vec(),
            common_name: common_name(subject)?,
            not_before: validity.take_time()?,
            not_after: validity.take_time()?,
            key: PublicKey::read(key)?,
            signed: signed.whole.to_vec(),
            algorithm: algorithm.to_vec(),
            signature: signature.to_vec(),
            names: Names::default(),
            is_authority: None,
            path_length: None,
            may_sign: true,
            purposes: None,
            constraints: None,
            policies: Policies::default(),
            key_id: None,
            issuer_key_id: None,
            has_unhandled_extension: false,
        };
        if certificate.version == 3 {
            certificate.read_extensions(fields)?;
        }
        Ok(certificate)
    }

    /// Reads the fields after the public key.
    fn read_extensions(&mut self, mut fields: Reader<'_>) -> Result<(), Malformed> {
        // `issuerUniqueID` and `subjectUniqueID`, which are obsolete.
        fields.take_optional(implicit(1))?;
        fields.take_optional(implicit(2))?;
        let Some(extensions) = fields.take_optional(explicit(3))? else {
            return Ok(());
        };
        let mut extensions = Reader::of_sequence(extensions.content)?;
        let mut names = vec![];
        while !extensions.is_empty() {
            let mut extension = Reader(extensions.take(asn1::SEQUENCE)?.content);
            let name = extension.take_object()?;
            let is_critical = extension.0.first() == Some(&asn1::BOOLEAN) && extension.take_flag()?;
            let value = extension.take(asn1::OCTET_STRING)?.content;
            if names.contains(&name) {
                return Err(Malformed);
            }
            names.push(name);
            let is_supported = self.read_extension(name, is_critical, value)?;
            self.has_unhandled_extension |= is_critical && !is_supported;
        }
        Ok(())
    }

    /// Returns whether the extension is supported.
    fn read_extension(&mut self, name: &[u8], is_critical: bool, value: &[u8]) -> Result<bool, Malformed> {
        match name {
            extension::BASIC_CONSTRAINTS => {
                let mut constraints = Reader::of_sequence(value)?;
                let says_more = constraints.0.first() == Some(&asn1::BOOLEAN);
                self.is_authority = Some(says_more && constraints.take_flag()?);
                self.path_length = match constraints.take_optional(asn1::INTEGER)? {
                    Some(length) => {
                        let length = u64::try_from(integer(length.content)?).map_err(|_| Malformed)?;
                        Some(length.try_into().unwrap_or(u32::MAX))
                    }
                    None => None,
                };
            }
            extension::KEY_USAGE => {
                // The ninth flag is the last that is defined.
                let usage = Reader(value).take_bits()?;
                let [first, second] = [0, 1].map(|byte| usage.get(byte).copied().unwrap_or_default());
                let is_restricted = first != 0 || second & 0x80 != 0;
                self.may_sign = !is_restricted || first & key_usage::SIGN_CERTIFICATES != 0;
            }
            extension::EXTENDED_KEY_USAGE => self.purposes = Purposes::read(value)?,
            extension::SUBJECT_ALT_NAME => {
                self.names = Names::read(value)?;
                return Ok(!self.names.is_empty());
            }
            extension::NAME_CONSTRAINTS => {
                let (constraints, is_whole) = Constraints::read(value)?;
                self.constraints = Some(constraints);
                return Ok(is_whole);
            }
            extension::POLICIES => self.policies.read_names(value)?,
            extension::POLICY_MAPPINGS => self.policies.read_mappings(value)?,
            extension::POLICY_CONSTRAINTS => self.policies.read_constraints(value)?,
            extension::INHIBIT_ANY_POLICY => self.policies.read_inhibit_any(value)?,
            // These extensions must not be critical (RFC 5280), and Go rejects certificates in which they
            // are.
            extension::KEY_ID | extension::ISSUER_KEY_ID | extension::AUTHORITY_INFO if is_critical => {
                return Err(Malformed);
            }
            extension::KEY_ID => self.key_id = Some(Reader(value).take(asn1::OCTET_STRING)?.content.to_vec()),
            extension::ISSUER_KEY_ID => {
                let id = Reader::of_sequence(value)?.take_optional(implicit(0))?;
                self.issuer_key_id = id.map(|id| id.content.to_vec());
            }
            // They say where more can be downloaded, which is not done.
            extension::AUTHORITY_INFO | extension::REVOCATION_LISTS => {}
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Whether it may sign other certificates, provided that it is trusted. Certificates before version 3
    /// can't say that they belong to an authority, so they count as such.
    pub fn can_sign_certificates(&self) -> bool {
        self.may_sign && self.is_authority.unwrap_or(self.version < 3)
    }

    /// The subject in the form in which servers list the authorities they accept.
    pub fn distinguished_name(&self) -> DistinguishedName {
        let names = Reader::of_sequence(&self.subject);
        DistinguishedName::in_sequence(names.map_or(&[], |names| names.0))
    }

    /// The common name. If there is none, the organization, and otherwise the serial number as `openssl x509
    /// -serial` prints it.
    pub fn name(&self) -> String {
        let of_subject = |kind: &[u8]| {
            let subject = Reader(&self.subject).take(asn1::SEQUENCE).ok()?;
            let attributes = attributes(subject).ok()?;
            let (_, value) = attributes.into_iter().find(|(name, _)| *name == kind)?;
            decode_text(value)
        };
        let common_name = self.common_name.clone().filter(|name| !name.is_empty());
        common_name
            .or_else(|| of_subject(attribute::ORGANIZATION))
            .unwrap_or_else(|| {
                let digits: String = self.serial.iter().map(|byte| format!("{byte:02X}")).collect();
                format!("serial={digits}")
            })
    }
}

/// Flags in the first byte of a key's usage.
pub mod key_usage {
    pub const SIGN_HANDSHAKES: u8 = 0b1000_0000;
    pub const ENCRYPT_KEYS: u8 = 0b0010_0000;
    pub const SIGN_CERTIFICATES: u8 = 0b0000_0100;
    pub const SIGN_REVOCATION_LISTS: u8 = 0b0000_0010;
}

/// Object identifiers of extensions: 2.5.29.14 and so on, and 1.3.6.1.5.5.7.1.1.
pub mod extension {
    pub const KEY_ID: &[u8] = &[0x55, 0x1d, 14];
    pub const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
    pub const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 17];
    pub const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
    pub const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
    pub const REVOCATION_LISTS: &[u8] = &[0x55, 0x1d, 31];
    pub const POLICIES: &[u8] = &[0x55, 0x1d, 32];
    pub const POLICY_MAPPINGS: &[u8] = &[0x55, 0x1d, 33];
    pub const ISSUER_KEY_ID: &[u8] = &[0x55, 0x1d, 35];
    pub const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 36];
    pub const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
    pub const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 54];
    pub const AUTHORITY_INFO: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
}

/// Object identifiers of attributes in names: 2.5.4.3 and 2.5.4.10.
pub mod attribute {
    pub const COMMON_NAME: &[u8] = &[0x55, 4, 3];
    pub const ORGANIZATION: &[u8] = &[0x55, 4, 10];
}

/// Object identifiers of purposes: 2.5.29.37.0, 1.3.6.1.5.5.7.3.1 and 1.3.6.1.5.5.7.3.2.
pub mod purpose {
    pub const ANY: &[u8] = &[0x55, 0x1d, 0x25, 0];
    pub const SERVER: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
    pub const CLIENT: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
}

impl PublicKey {
    fn read(info: Element<'_>) -> Result<Self, Malformed> {
        let mut fields = Reader(info.content);
        let algorithm = fields.take(asn1::SEQUENCE)?.content;
        Reader(algorithm).take_object()?;
        Ok(PublicKey {
            info: info.whole.to_vec(),
            algorithm: algorithm.to_vec(),
            bits: fields.take_bits()?.to_vec(),
        })
    }
}

impl Purposes {
    /// Returns `None` if the list is empty, which permits everything.
    fn read(value: &[u8]) -> Result<Option<Self>, Malformed> {
        let mut names = Reader::of_sequence(value)?;
        let mut purposes = None;
        while !names.is_empty() {
            let name = names.take_object()?;
            let purposes = purposes.get_or_insert(Purposes {
                client: false,
                server: false,
            });
            purposes.client |= name == purpose::CLIENT || name == purpose::ANY;
            purposes.server |= name == purpose::SERVER || name == purpose::ANY;
        }
        Ok(purposes)
    }
}

/// Numbers of the kinds of names in a subjectAltName and in constraints.
pub mod name_kind {
    use crate::asn1::implicit;

    pub const EMAIL: u8 = implicit(1);
    pub const HOST: u8 = implicit(2);
    pub const URI: u8 = implicit(6);
    pub const ADDRESS: u8 = implicit(7);
}

impl Names {
    fn read(value: &[u8]) -> Result<Self, Malformed> {
        let mut found = Names {
            raw: Some(value.to_vec()),
            ..Names::default()
        };
        let mut names = Reader::of_sequence(value)?;
        while !names.is_empty() {
            let name = names.take_any()?;
            match name.tag {
                name_kind::HOST => found.hosts.push(require_ascii(name.content)?),
                name_kind::EMAIL => found.emails.push(require_ascii(name.content)?),
                name_kind::URI => found.uris.push(require_ascii(name.content)?),
                name_kind::ADDRESS => found
                    .addresses
                    .push(parse_address(name.content).ok_or(Malformed)?),
                _ => {}
            }
        }
        Ok(found)
    }

    fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.addresses.is_empty() && self.emails.is_empty() && self.uris.is_empty()
    }
}

/// Parses an address of four or sixteen bytes.
pub fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Rejects names with characters outside of ASCII.
pub fn require_ascii(text: &[u8]) -> Result<String, Malformed> {
    let text = text.is_ascii().then(|| str::from_utf8(text).ok()).flatten();
    text.map(str::to_owned).ok_or(Malformed)
}

/// A serial number without leading zeros.
pub fn serial_number(raw: &[u8]) -> Vec<u8> {
    let zeros = raw.iter().take_while(|byte| **byte == 0).count();
    raw[zeros..].to_vec()
}

/// The attributes of an issuer or subject: object identifiers and values.
fn attributes(name: Element<'_>) -> Result<Vec<(&[u8], Element<'_>)>, Malformed> {
    let mut attributes = vec![];
    let mut sets = Reader(name.content);
    while !sets.is_empty() {
        let mut set = Reader(sets.take(asn1::SET)?.content);
        while !set.is_empty() {
            let mut attribute = Reader(set.take(asn1::SEQUENCE)?.content);
            attributes.push((attribute.take_object()?, attribute.take_any()?));
        }
    }
    Ok(attributes)
}

/// The last common name, if there are several. If it can't be decoded, the certificate is rejected, since the
/// name could be mistaken for another one.
fn common_name(subject: Element<'_>) -> Result<Option<String>, Malformed> {
    let attributes = attributes(subject)?;
    let mut names = attributes
        .iter()
        .filter(|(kind, _)| *kind == attribute::COMMON_NAME);
    let last = names.next_back();
    last.map(|(_, name)| decode_text(*name).ok_or(Malformed))
        .transpose()
}

/// Decodes a name in any of the string types that certificates use.
fn decode_text(value: Element<'_>) -> Option<String> {
    let bytes = value.content;
    match value.tag {
        asn1::UTF8_STRING | asn1::PRINTABLE_STRING | asn1::IA5_STRING | asn1::NUMERIC_STRING => {
            String::from_utf8(bytes.to_vec()).ok()
        }
        // In practice this type contains Latin-1.
        asn1::T61_STRING => Some(bytes.iter().map(|byte| char::from(*byte)).collect()),
        asn1::BMP_STRING => {
            let (pairs, []) = bytes.as_chunks() else {
                return None;
            };
            let units: Vec<_> = pairs.iter().map(|pair| u16::from_be_bytes(*pair)).collect();
            let units = units.strip_suffix(&[0]).unwrap_or(&units);
            String::from_utf16(units).ok()
        }
        _ => None,
    }
}
