//! Reads files with keys and certificates in PEM, and with revocation lists in PEM or DER.
//!
//! Crate `pem` decodes each block. This module hands it the blocks one at a time, so that they count as in
//! Go: a damaged block does not hide the next one, and a block that was commented out stays disabled. The
//! kind of a block follows from its bytes, because etcd ignores the labels in CA files and in JWT keys.
//!
//! **Errors never contain a file's content**, since it may be a key. The library's errors may quote it, so
//! they are dropped, and [`PemParts::explain`] gives the cause.

use std::path::Path;

use pem::PemError;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::asn1_rs::{Any, FromDer, Tag};

/// The type of one part of a file, that is, of a PEM block or a revocation list in DER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartKind {
    Certificate,
    /// A private key without a password: PKCS#8, PKCS#1 or SEC1.
    PrivateKey,
    /// A public key: SubjectPublicKeyInfo or PKCS#1.
    PublicKey,
    RevocationList,
    /// A private key that needs a password.
    EncryptedKey,
    /// A certificate with OpenSSL's settings, which may restrict what it is trusted for.
    TrustSettings,
    /// A block without its END line.
    CutOff,
    /// A block in which characters are missing or have changed.
    Damaged,
    /// A block of any other kind.
    Unknown,
}

/// The kinds of parts that may stand for a certificate or a revocation list, but can't be read.
const UNREADABLE: [PartKind; 3] = [PartKind::CutOff, PartKind::Damaged, PartKind::TrustSettings];

/// The parts of a file in the file's order, each with its DER bytes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PemParts {
    parts: Vec<(PartKind, Vec<u8>)>,
    /// Whether the file contains nothing but white space.
    is_empty: bool,
}

/// Splits a file's content into its parts.
pub fn read(mut content: &[u8]) -> PemParts {
    let mut parts = vec![];
    while let Some((list, rest)) = split_revocation_list(content) {
        parts.push((PartKind::RevocationList, list.to_vec()));
        content = rest.trim_ascii_start();
    }

    // As in Go, the text around the blocks need not be valid UTF-8.
    let text = types::text::decode_lossy(content);
    let part = |lines: &Vec<&str>| decode(lines).unwrap_or_else(|kind| (kind, vec![]));
    parts.extend(blocks(&text).iter().map(part));

    // Binary data beside other parts may be a revocation list, which must not be skipped silently.
    let is_binary = |letter: char| letter.is_control() && !letter.is_whitespace();
    if !parts.is_empty() && text.contains(is_binary) {
        parts.push((PartKind::Damaged, vec![]));
    }
    let is_empty = parts.is_empty() && text.trim().is_empty();
    PemParts { parts, is_empty }
}

impl PemParts {
    /// The DER of all parts of one kind.
    pub fn of(&self, kind: PartKind) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().filter(move |(other, _)| *other == kind).map(|(_, der)| der.as_slice())
    }

    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.of(PartKind::Certificate).map(|der| der.to_vec().into()).collect()
    }

    pub fn private_keys(&self) -> Vec<PrivateKeyDer<'static>> {
        self.of(PartKind::PrivateKey).filter_map(|der| PrivateKeyDer::try_from(der.to_vec()).ok()).collect()
    }

    /// Whether no part is unreadable.
    pub(crate) fn is_whole(&self) -> bool {
        self.is_as_whole_as(&PemParts::default())
    }

    /// Whether this file has at most as many unreadable parts of each kind as `other`.
    pub(crate) fn is_as_whole_as(&self, other: &PemParts) -> bool {
        UNREADABLE.into_iter().all(|kind| self.of(kind).count() <= other.of(kind).count())
    }

    /// Explains why the file has no part of the `wanted` kind, and how to fix that.
    pub fn explain(&self, wanted: PartKind, file: &Path) -> String {
        let has = |kind| self.of(kind).next().is_some();
        let wants_key = wanted == PartKind::PrivateKey;
        let tool = match wanted {
            PartKind::PrivateKey => "pkey",
            PartKind::PublicKey => "pkey -pubin",
            PartKind::RevocationList => "crl",
            _ => "x509",
        };
        let convert = format!("`openssl {tool} -in {} -out plain.pem`", quoted(file));

        if self.is_empty {
            "the file is empty".into()
        } else if wants_key && has(PartKind::EncryptedKey) {
            format!("the key is encrypted with a password, which is not supported; remove it with {convert}")
        } else if has(PartKind::CutOff) {
            "the file is incomplete: a BEGIN line has no END line".into()
        } else if has(PartKind::Damaged) {
            "the file is damaged: line breaks or characters are missing, or others were added; copy it again \
             from its source, as plain PEM"
                .into()
        } else if !wants_key && has(PartKind::TrustSettings) {
            format!(
                "a certificate has OpenSSL's trust settings, which are not supported; if it may be trusted \
                 for all purposes, remove them with {convert}"
            )
        } else if wants_key && has(PartKind::Certificate) {
            "it contains a certificate; was it given instead of the key?".into()
        } else if wants_key && has(PartKind::PublicKey) {
            "it contains a public key, but the private key is needed".into()
        } else if wanted == PartKind::Certificate && has(PartKind::PrivateKey) {
            "it contains a private key; was it given instead of the certificate?".into()
        } else if self.parts.is_empty() {
            format!("it is not PEM; save a text file as UTF-8, or convert DER or PKCS#12 with {convert}")
        } else {
            "it contains other types of data, which its BEGIN lines name; was the wrong file given?".into()
        }
    }
}

/// A path, quoted for a shell if necessary.
pub(crate) fn quoted(file: &Path) -> String {
    types::shell::quote(file.as_os_str().as_encoded_bytes())
}

/// Splits a revocation list in DER off the start of `content`. Returns the list and the remaining bytes.
fn split_revocation_list(content: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, _) = Any::from_der(content).ok()?;
    let der = &content[..content.len() - rest.len()];
    (classify(der) == PartKind::RevocationList).then_some((der, rest))
}

/// The lines from each BEGIN line to the next, without empty lines and surrounding spaces. A BEGIN line
/// counts even if it is malformed, so that its block is reported. Only a `#` before it disables it.
fn blocks(text: &str) -> Vec<Vec<&str>> {
    // Files that were joined may each have a byte-order mark.
    let is_blank = |letter: char| letter.is_whitespace() || letter == '\u{feff}';
    let lines = text.split(['\n', '\r']).map(|line| line.trim_matches(is_blank));

    let mut blocks: Vec<Vec<&str>> = vec![];
    for line in lines.filter(|line| !line.is_empty()) {
        if line.split_once("BEGIN ").is_some_and(|(before, _)| !before.contains('#')) {
            blocks.push(vec![line]);
        } else if let Some(block) = blocks.last_mut() {
            block.push(line);
        }
    }
    blocks
}

/// Decodes the block that begins at the first of `lines`. The error is the kind of a block that is unusable.
fn decode(lines: &[&str]) -> Result<(PartKind, Vec<u8>), PartKind> {
    // The library would find a block anywhere in a line, and ignore any further ones.
    let label = lines[0].strip_prefix("-----BEGIN ").and_then(|line| line.strip_suffix("-----"));
    let label = label.filter(|label| !label.contains("-----")).ok_or(PartKind::Damaged)?;

    // Lines with a colon are headers. The library requires an empty line after them, but Go does not.
    let (headers, lines): (Vec<&str>, Vec<&str>) = lines.iter().partition(|line| line.contains(':'));
    let der = match pem::parse(lines.join("\n")) {
        Ok(block) => block.into_contents(),
        Err(PemError::MalformedFraming) => return Err(PartKind::CutOff),
        Err(_) => return Err(PartKind::Damaged),
    };

    match Any::from_der(&der) {
        _ if headers.iter().any(|header| header.starts_with("DEK-Info:")) => Err(PartKind::EncryptedKey),
        Ok(([], _)) => Ok((classify(&der), der)),
        Ok(_) if label == "TRUSTED CERTIFICATE" => Err(PartKind::TrustSettings),
        _ if label == "OPENSSH PRIVATE KEY" => Err(PartKind::Unknown),
        _ => Err(PartKind::Damaged),
    }
}

/// The elements of a DER sequence.
fn children(der: &[u8]) -> Option<Vec<Any<'_>>> {
    let (_, sequence) = Any::from_der(der).ok()?;
    (sequence.tag() == Tag::Sequence).then(|| elements(sequence.data))?
}

/// Splits concatenated DER elements. Returns `None` if any is malformed.
pub(crate) fn elements(mut rest: &[u8]) -> Option<Vec<Any<'_>>> {
    let mut elements = vec![];
    while !rest.is_empty() {
        let (after, element) = Any::from_der(rest).ok()?;
        elements.push(element);
        rest = after;
    }
    Some(elements)
}

/// The tag byte of each element.
fn tags(elements: &[Any<'_>]) -> Vec<u8> {
    let tag = |element: &Any<'_>| {
        let header = &element.header;
        (header.class() as u8) << 6 | u8::from(header.is_constructed()) << 5 | header.tag().0 as u8
    };
    elements.iter().map(tag).collect()
}

/// Determines the kind of a DER structure from the tags of its first elements.
fn classify(der: &[u8]) -> PartKind {
    const INTEGER: u8 = 0x02;
    const BITS: u8 = 0x03;
    const BYTES: u8 = 0x04;
    const UTC_TIME: u8 = 0x17;
    const TIME: u8 = 0x18;
    const SEQUENCE: u8 = 0x30;
    const VERSION: u8 = 0xa0;

    let Some(outer) = children(der) else {
        return PartKind::Unknown;
    };
    let signed = outer.first().and_then(|child| elements(child.data)).unwrap_or_default();
    match *tags(&outer) {
        [SEQUENCE, SEQUENCE, BITS] => match *tags(&signed) {
            [VERSION, INTEGER, SEQUENCE, ..]
            | [INTEGER, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE, ..] => PartKind::Certificate,
            [INTEGER, SEQUENCE, SEQUENCE, UTC_TIME | TIME, ..]
            | [SEQUENCE, SEQUENCE, UTC_TIME | TIME, ..] => PartKind::RevocationList,
            _ => PartKind::Unknown,
        },
        [INTEGER, SEQUENCE, BYTES, ..]
        | [INTEGER, BYTES, ..]
        | [INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, ..] => PartKind::PrivateKey,
        [SEQUENCE, BITS] | [INTEGER, INTEGER] => PartKind::PublicKey,
        [SEQUENCE, BYTES] => PartKind::EncryptedKey,
        _ => PartKind::Unknown,
    }
}
