//! The names for which a certificate is valid.

use std::net::IpAddr;

use x509_parser::extensions::GeneralName;

use crate::strict_der::Malformed;

/// The names in a certificate's subjectAltName extension.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// DNS names, which may begin with the wildcard `*.`.
    pub hosts: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub emails: Vec<String>,
    pub uris: Vec<String>,
    /// The encoded value of the extension; `None` if the certificate doesn't have the extension.
    pub raw: Option<Vec<u8>>,
}

impl Names {
    pub(crate) fn read(names: &[GeneralName<'_>], raw: &[u8]) -> Result<Self, Malformed> {
        let mut found = Names { raw: Some(raw.to_vec()), ..Names::default() };
        for name in names {
            match name {
                GeneralName::DNSName(name) => found.hosts.push(require_ascii(name)?),
                GeneralName::RFC822Name(name) => found.emails.push(require_ascii(name)?),
                GeneralName::URI(uri) => found.uris.push(require_ascii(uri)?),
                GeneralName::IPAddress(bytes) => found.addresses.push(parse_address(bytes).ok_or(Malformed)?),
                GeneralName::Invalid(tag, _) if matches!(tag.0, 1 | 2 | 6 | 7) => return Err(Malformed),
                _ => {}
            }
        }
        Ok(found)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.addresses.is_empty() && self.emails.is_empty() && self.uris.is_empty()
    }
}

/// Parses an address of four or sixteen bytes.
pub(crate) fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Rejects names with characters outside of ASCII.
pub(crate) fn require_ascii(text: &str) -> Result<String, Malformed> {
    text.is_ascii().then(|| text.to_owned()).ok_or(Malformed)
}
