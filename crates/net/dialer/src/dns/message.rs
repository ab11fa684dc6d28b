//! DNS messages (RFC 1035, section 4): writes a query, and reads the records in its response.
//!
//! ```text
//! query:     ID  flags  counts  question  OPT record
//! response:  ID  flags  counts  question  answers  (authorities, additional records)
//! question:  name  type  class
//! record:    name  type  class  time to live  length  data
//! ```
//!
//! A message is a response only if it has the ID and the question of the query. The OPT record says how long
//! a response by UDP may be (RFC 6891).
//!
//! All answers of the queried type are used, even if their name differs from the queried name. That is how
//! aliases resolve: a name server lists the CNAME records first, and then the records of their target. Go's
//! resolver reads responses in the same way.
//!
//! Names consist of ASCII letters, digits, `-` and `_`. Other names are neither sent nor accepted, and
//! internationalized names are not converted (IDNA).
//!
//! Deliberately missing: a follow-up query for an alias whose target is not in the response, and parsing of
//! the sections after the answers. Go reads those sections for extended response codes, which do not apply to
//! these queries.

#[cfg(test)]
mod tests;

use std::net::IpAddr;

use thiserror::Error;

use super::Service;

/// The maximum size of a UDP response, as in Go. Messages of this size are not fragmented. A name server
/// truncates a longer response, and the query is then repeated over TCP.
pub(crate) const UDP_BYTES_MAX: usize = 1232;

/// The limits of names in RFC 1035, section 2.3.4. A longer name is invalid.
const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 255;

/// The maximum number of labels and pointers in a compressed name: 127 labels plus some pointers. The limit
/// turns a pointer loop into an error.
const NAME_PARTS_MAX: usize = 140;

/// Masks for the flags field of the header. The field's lowest four bits are the response code.
const IS_RESPONSE: u16 = 0x8000;
const IS_AUTHORITATIVE: u16 = 0x0400;
const IS_TRUNCATED: u16 = 0x0200;
const RECURSION_DESIRED: u16 = 0x0100;
const RECURSION_AVAILABLE: u16 = 0x0080;
const RESPONSE_CODE: u16 = 0x000f;

/// The response codes that are not treated as failures: success, and "the name does not exist".
const NO_ERROR: u16 = 0;
const NX_DOMAIN: u16 = 3;

/// The DNS class of all queries and records: IN (Internet).
const CLASS: u16 = 1;

/// The type of the record with extensions (EDNS).
const OPT: u16 = 41;

/// The types of records that are looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordType {
    A = 1,
    Ptr = 12,
    Aaaa = 28,
    Srv = 33,
}

/// The data of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Address(IpAddr),
    /// The name in a PTR record, without the trailing dot.
    Name(String),
    Service(Service),
}

/// A name in wire format: each label prefixed with its length, and a final zero byte.
#[derive(Clone, Debug)]
pub(crate) struct Name(Vec<u8>);

#[derive(Clone, Debug)]
pub(crate) struct Query {
    id: u16,
    record_type: RecordType,
    question: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    /// Whether the name server truncated the response, so that records are missing.
    pub is_truncated: bool,
    /// The records of the queried type. There are none if the name does not exist.
    pub records: Result<Vec<Record>, ResponseError>,
}

/// Why a response has no records that can be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum ResponseError {
    #[error("the response is malformed")]
    Malformed,
    /// The server is not authoritative for the zone, and does not offer recursion.
    #[error("lame referral")]
    LameReferral,
    #[error("DNS error: error response: {}", code_text(*.0))]
    Code(u16),
}

impl Name {
    /// Parses a fully qualified name, which must end with a dot. Returns `None` if the name is invalid.
    pub(crate) fn parse(full: &str) -> Option<Self> {
        let mut bytes = Vec::new();
        for label in full.strip_suffix('.')?.split('.').map(str::as_bytes) {
            if !is_label(label) {
                return None;
            }
            bytes.push(label.len() as u8);
            bytes.extend(label);
        }
        bytes.push(0);
        (bytes.len() <= NAME_BYTES_MAX).then_some(Name(bytes))
    }
}

impl Query {
    /// The ID must be random, or responses could be forged.
    pub(crate) fn new(id: u16, name: &Name, record_type: RecordType) -> Self {
        let [type_bytes, class] = [record_type as u16, CLASS].map(u16::to_be_bytes);
        Query { id, record_type, question: [&name.0[..], &type_bytes, &class].concat() }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        // The counts: one question and one additional record.
        let header = [self.id, RECURSION_DESIRED, 1, 0, 0, 1].map(u16::to_be_bytes);
        // The OPT record has the empty name and no data. Its class field holds the maximum size of a UDP
        // response.
        let opt = [OPT, UDP_BYTES_MAX as u16, 0, 0, 0].map(u16::to_be_bytes);
        [header.as_flattened(), &self.question, &[0], opt.as_flattened()].concat()
    }

    /// Reads the response to this query. Returns `None` for any other message, which may be forged.
    pub(crate) fn read(&self, message: &[u8]) -> Option<Response> {
        let mut reader = Reader { message, at: 0 };
        let [id, flags, questions, answers, _, additional] = reader.numbers()?;
        let question = reader.bytes(self.question.len())?;
        // Names are case-insensitive. Comparing the whole question that way is safe, because the bytes of its
        // type and class are never letters.
        let is_same = id == self.id && questions == 1 && question.eq_ignore_ascii_case(&self.question);
        let may_know = flags & (IS_AUTHORITATIVE | RECURSION_AVAILABLE) != 0 || answers > 0 || additional > 0;
        (is_same && flags & IS_RESPONSE != 0).then(|| Response {
            is_truncated: flags & IS_TRUNCATED != 0,
            records: match flags & RESPONSE_CODE {
                NO_ERROR if !may_know => Err(ResponseError::LameReferral),
                NO_ERROR => reader.records(answers, self.record_type).ok_or(ResponseError::Malformed),
                NX_DOMAIN => Ok(vec![]),
                code => Err(ResponseError::Code(code)),
            },
        })
    }
}

/// Reads a message from front to back. Each method returns `None` if the message is malformed.
struct Reader<'a> {
    message: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let bytes = self.message.get(self.at..)?.get(..length)?;
        self.at += length;
        Some(bytes)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    fn numbers<const N: usize>(&mut self) -> Option<[u16; N]> {
        let bytes = self.bytes(2 * N)?;
        Some(std::array::from_fn(|i| u16::from_be_bytes([bytes[2 * i], bytes[2 * i + 1]])))
    }

    /// Reads `count` records, and returns those of type `wanted`.
    fn records(&mut self, count: u16, wanted: RecordType) -> Option<Vec<Record>> {
        let mut records = Vec::new();
        for _ in 0..count {
            self.labels()?;
            let [record_type, class, _, _, length] = self.numbers()?;
            let at = self.at;
            self.bytes(length.into())?;
            if (record_type, class) == (wanted as u16, CLASS) {
                // Give the nested reader the message from its start, because a compressed name in the
                // record's data may point to an earlier name.
                let message = &self.message[..self.at];
                records.push(Reader { message, at }.data(wanted)?);
            }
        }
        Some(records)
    }

    /// Reads the data of a record. The data must end exactly where `self.message` ends.
    fn data(&mut self, record_type: RecordType) -> Option<Record> {
        let record = match record_type {
            RecordType::A => Record::Address(self.array::<4>()?.into()),
            RecordType::Aaaa => Record::Address(self.array::<16>()?.into()),
            RecordType::Ptr => Record::Name(self.name()?),
            RecordType::Srv => {
                let [priority, weight, port] = self.numbers()?;
                let host = self.name()?;
                Record::Service(Service { priority, host, port, weight })
            }
        };
        (self.at == self.message.len()).then_some(record)
    }

    /// Reads a valid name, and returns it without the dot at its end.
    fn name(&mut self) -> Option<String> {
        let labels = self.labels()?;
        let are_valid = labels.iter().all(|label| is_label(label));
        let name = String::from_utf8(labels.join(&b'.')).ok()?;
        // In wire format, the name is two bytes longer: the length of the first label, and the final zero.
        (are_valid && name.len() + 2 <= NAME_BYTES_MAX).then_some(name)
    }

    /// Reads the labels of a name, following compression pointers to labels elsewhere in the message.
    fn labels(&mut self) -> Option<Vec<&'a [u8]>> {
        let mut labels = Vec::new();
        let mut end = None;
        for _ in 0..NAME_PARTS_MAX {
            let [length] = self.array()?;
            match length {
                0 => {
                    self.at = end.unwrap_or(self.at);
                    return Some(labels);
                }
                1..=0x3f => labels.push(self.bytes(length.into())?),
                0x40..=0xbf => return None,
                0xc0.. => {
                    let [low] = self.array()?;
                    end = end.or(Some(self.at));
                    self.at = u16::from_be_bytes([length & 0x3f, low]).into();
                }
            }
        }
        None
    }
}

fn is_label(label: &[u8]) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&label.len())
        && label.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
}

fn code_text(code: u16) -> String {
    match code {
        1 => "Form Error".into(),
        2 => "Server Failure".into(),
        4 => "Not Implemented".into(),
        5 => "Query Refused".into(),
        code => format!("response code {code}"),
    }
}
