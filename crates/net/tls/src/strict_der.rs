//! Rejects the damaged certificates that x509-parser would accept.
//!
//! x509-parser is lenient: it ignores the class of a tag and accepts integers that are not minimally encoded.
//! It also ends a list at the first unreadable element, which could drop a common name or an excluded
//! subtree. Go rejects such certificates. This module only checks the structure of the DER elements, and
//! extracts no values.

use x509_parser::asn1_rs::{Any, FromDer, Oid};
use x509_parser::extensions::X509Extension;
use x509_parser::oid_registry as oid;

use Form::{End, Fields, List, NonEmptyList, Optional, Value};

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("x509: malformed certificate")]
pub struct Malformed;

/// The required structure of a DER element. Each `u8` is a tag byte.
enum Form {
    /// An element whose tag and content pass this test.
    Value(fn(u8, &[u8]) -> bool),
    /// An element whose content begins with these fields. Further fields are ignored, as in Go.
    Fields(u8, &'static [Form]),
    /// An element whose children all have this form.
    List(u8, &'static Form),
    NonEmptyList(u8, &'static Form),
    /// A field that is present if the next element has this tag.
    Optional(u8, &'static Form),
    /// No further field follows.
    End,
}

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;

const ANY: Form = Value(|_, _| true);
const BOOLEAN: Form = Value(|tag, content| tag == 0x01 && matches!(content, [0 | 0xff]));
const INTEGER: Form = Value(|tag, content| tag == 0x02 && is_integer(content));
const TAGGED_INTEGER: Form = Value(|_, content| is_integer(content));
const BITS: Form = Value(|tag, content| tag == 0x03 && are_bits(content));
const BYTES: Form = Value(|tag, _| tag == 0x04);
const OBJECT: Form = Value(|tag, content| tag == 0x06 && is_object(content) && has_small_numbers(content));
const LARGE_OBJECT: Form = Value(|tag, content| tag == 0x06 && is_object(content));
const UNCHECKED_OBJECT: Form = Value(|tag, _| tag == 0x06);
const TIME: Form = Value(|tag, content| matches!(tag, 0x17 | 0x18) && !content.contains(&b'.'));
/// A GeneralName, which must have a context-specific tag. An email, host, URI or address must not use the
/// constructed encoding, because Go would not recognize it as such a name.
const GENERAL_NAME: Form = Value(|tag, _| tag & 0xc0 == 0x80 && !matches!(tag, 0xa1 | 0xa2 | 0xa6 | 0xa7));

const ALGORITHM: Form = Fields(SEQUENCE, &[OBJECT]);
const NAME: Form = List(SEQUENCE, &NonEmptyList(SET, &Fields(SEQUENCE, &[OBJECT, ANY])));
const EXTENSION: Form = Fields(SEQUENCE, &[OBJECT, Optional(0x01, &BOOLEAN), BYTES]);
const SIGNED_PART: Form = Fields(
    SEQUENCE,
    &[
        Optional(0xa0, &Fields(0xa0, &[INTEGER])),
        INTEGER,
        ALGORITHM,
        NAME,
        Fields(SEQUENCE, &[TIME, TIME]),
        NAME,
        Fields(SEQUENCE, &[ALGORITHM, BITS]),
        Optional(0x81, &ANY),
        Optional(0x82, &ANY),
        Optional(0xa3, &Fields(0xa3, &[List(SEQUENCE, &EXTENSION)])),
    ],
);
const CERTIFICATE: Form = Fields(SEQUENCE, &[SIGNED_PART, ALGORITHM, BITS]);

const SUBTREE: Form = Fields(SEQUENCE, &[GENERAL_NAME]);
const NAME_CONSTRAINTS: Form =
    Fields(SEQUENCE, &[Optional(0xa0, &List(0xa0, &SUBTREE)), Optional(0xa1, &List(0xa1, &SUBTREE)), End]);
const BASIC_CONSTRAINTS: Form = Fields(SEQUENCE, &[Optional(0x01, &BOOLEAN), Optional(0x02, &INTEGER)]);
const POLICY_CONSTRAINTS: Form =
    Fields(SEQUENCE, &[Optional(0x80, &TAGGED_INTEGER), Optional(0x81, &TAGGED_INTEGER)]);

/// The required form of each extension whose value this crate uses.
static EXTENSIONS: [(Oid<'static>, Form); 11] = [
    (oid::OID_X509_EXT_BASIC_CONSTRAINTS, BASIC_CONSTRAINTS),
    (oid::OID_X509_EXT_KEY_USAGE, BITS),
    (oid::OID_X509_EXT_EXTENDED_KEY_USAGE, List(SEQUENCE, &OBJECT)),
    (oid::OID_X509_EXT_SUBJECT_ALT_NAME, List(SEQUENCE, &GENERAL_NAME)),
    (oid::OID_X509_EXT_NAME_CONSTRAINTS, NAME_CONSTRAINTS),
    (oid::OID_X509_EXT_CERTIFICATE_POLICIES, List(SEQUENCE, &Fields(SEQUENCE, &[LARGE_OBJECT]))),
    (
        oid::OID_X509_EXT_POLICY_MAPPINGS,
        List(SEQUENCE, &Fields(SEQUENCE, &[UNCHECKED_OBJECT, UNCHECKED_OBJECT])),
    ),
    (oid::OID_X509_EXT_POLICY_CONSTRAINTS, POLICY_CONSTRAINTS),
    (oid::OID_X509_EXT_INHIBIT_ANY_POLICY, INTEGER),
    (oid::OID_X509_EXT_SUBJECT_KEY_IDENTIFIER, BYTES),
    (oid::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, Fields(SEQUENCE, &[Optional(0x80, &ANY)])),
];

/// Whether a certificate is well formed. The values of extensions are checked separately, by `is_extension`.
pub(crate) fn is_certificate(der: &[u8]) -> bool {
    CERTIFICATE.skip(der).is_some()
}

/// Whether an extension's value is well formed. Extensions that are not in `EXTENSIONS` always pass.
pub(crate) fn is_extension(extension: &X509Extension<'_>) -> bool {
    EXTENSIONS.iter().all(|(name, form)| *name != extension.oid || form.skip(extension.value).is_some())
}

impl Form {
    /// If the first element of `der` has this form, returns the bytes that follow it.
    fn skip<'a>(&self, der: &'a [u8]) -> Option<&'a [u8]> {
        match self {
            Optional(tag, _) if der.first() != Some(tag) => return Some(der),
            End if der.is_empty() => return Some(der),
            _ => {}
        }
        let (tag, content, rest) = split_first(der)?;
        let is_valid = match *self {
            Value(test) => test(tag, content),
            Fields(wanted, fields) => {
                tag == wanted && fields.iter().try_fold(content, |rest, field| field.skip(rest)).is_some()
            }
            List(wanted, form) => tag == wanted && form.fits_all(content),
            NonEmptyList(wanted, form) => tag == wanted && !content.is_empty() && form.fits_all(content),
            Optional(_, form) => form.skip(der).is_some(),
            End => false,
        };
        is_valid.then_some(rest)
    }

    fn fits_all(&self, elements: &[u8]) -> bool {
        std::iter::successors(Some(elements), |rest| self.skip(rest)).any(<[u8]>::is_empty)
    }
}

/// Splits off the first element, and returns its tag, its content and the remaining bytes. Returns `None`
/// unless the tag is a single byte and the length is minimally encoded.
fn split_first(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (rest, element) = Any::from_der(der).ok()?;
    let length = element.data.len();
    let extra_length_bytes = if length < 0x80 { 0 } else { length.ilog(256) as usize + 1 };
    let is_shortest = der[0] & 0x1f != 0x1f && der.len() - rest.len() == 2 + extra_length_bytes + length;
    is_shortest.then_some((der[0], element.data, rest))
}

/// Whether an INTEGER is minimally encoded.
fn is_integer(content: &[u8]) -> bool {
    !matches!(content, [] | [0, 0..=0x7f, ..] | [0xff, 0x80..=0xff, ..])
}

/// Whether a BIT STRING is valid DER: the unused bits of its last byte must be zero.
fn are_bits(content: &[u8]) -> bool {
    match *content {
        [0, ..] => true,
        [unused @ 1..8, .., last] => last.trailing_zeros() >= unused.into(),
        _ => false,
    }
}

/// Splits an encoded object identifier into its components. Each ends with a byte below 128.
fn numbers(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    name.split_inclusive(|byte| *byte < 0x80)
}

/// Whether an object identifier is complete, and no component has leading zeros.
fn is_object(name: &[u8]) -> bool {
    name.last().is_some_and(|last| *last < 0x80) && numbers(name).all(|number| number[0] != 0x80)
}

/// Whether every component of an object identifier fits in 31 bits.
fn has_small_numbers(name: &[u8]) -> bool {
    numbers(name).all(|number| number.len() < 5 || number.len() == 5 && number[0] & 0x7f < 8)
}
