//! DNS messages (RFC 1035, section 4): writes a query, and selects the records of its response. Crate
//! `simple_dns` handles the wire format.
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

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};
use thiserror::Error;

use super::Service;

/// The maximum size of a UDP response, as in Go. Messages of this size are not fragmented. A name server
/// truncates a longer response, and the query is then repeated over TCP.
pub(crate) const UDP_BYTES_MAX: usize = 1232;

/// The header has two bytes each for the ID, the flags, and the numbers of questions, answers, authorities
/// and additional records. The question follows it.
const HEADER_BYTES: usize = 12;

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

/// A valid, fully qualified name.
#[derive(Clone, Debug)]
pub(crate) struct Name(simple_dns::Name<'static>);

#[derive(Clone, Debug)]
pub(crate) struct Query {
    id: u16,
    record_type: TYPE,
    message: Vec<u8>,
    /// The position in `message` at which the question ends.
    question_end: usize,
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
        let name = full.strip_suffix('.').filter(|name| name.split('.').map(str::as_bytes).all(is_label))?;
        Some(Name(simple_dns::Name::new(name).ok()?.into_owned()))
    }
}

impl Query {
    /// The ID must be random, or responses could be forged.
    pub(crate) fn new(id: u16, name: &Name, record_type: RecordType) -> Self {
        let record_type = TYPE::from(record_type as u16);
        let encode = |packet: &Packet<'_>| packet.build_bytes_vec().expect("the name is valid");

        let mut packet = Packet::new_query(id);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        packet.questions.push(Question::new(name.0.clone(), record_type.into(), CLASS::IN.into(), false));
        let question_end = encode(&packet).len();

        let udp_packet_size = UDP_BYTES_MAX as u16;
        *packet.opt_mut() = Some(OPT { udp_packet_size, opt_codes: vec![], version: 0, flags: 0 });
        Query { id, record_type, message: encode(&packet), question_end }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.message
    }

    /// Reads the response to this query. Returns `None` for any other message, which may be forged.
    pub(crate) fn read(&self, message: &[u8]) -> Option<Response> {
        // A truncated response may end within a record, so it must be recognized without parsing it. Names
        // are case-insensitive. Comparing the whole question that way is safe, because the bytes of its type
        // and class are never letters.
        let question = HEADER_BYTES..self.question_end;
        let has_flag = |flag| header_buffer::has_flags(message, flag).is_ok_and(|is_set| is_set);
        let is_response = has_flag(PacketFlag::RESPONSE)
            && header_buffer::id(message).ok()? == self.id
            && header_buffer::questions(message).ok()? == 1
            && message.get(question.clone())?.eq_ignore_ascii_case(&self.message[question]);
        if !is_response {
            return None;
        }

        let may_know = has_flag(PacketFlag::AUTHORITATIVE_ANSWER)
            || has_flag(PacketFlag::RECURSION_AVAILABLE)
            || header_buffer::answers(message).ok()? > 0
            || header_buffer::additional_records(message).ok()? > 0;
        let records = match header_buffer::rcode(message).ok()? {
            RCODE::NoError if !may_know => Err(ResponseError::LameReferral),
            RCODE::NoError => self.answers(message).ok_or(ResponseError::Malformed),
            RCODE::NameError => Ok(vec![]),
            code => Err(ResponseError::Code(code.into())),
        };
        Some(Response { is_truncated: has_flag(PacketFlag::TRUNCATION), records })
    }

    /// Returns the answers of the queried type, or `None` if the answers are malformed.
    fn answers(&self, response: &[u8]) -> Option<Vec<Record>> {
        // The library rejects a message with a reserved flag, or with damage after the answers, which Go's
        // resolver accepts. So the header that it gets has only the numbers of questions and answers.
        let message = [&[0; 4], &response[4..8], &[0; 4], &response[HEADER_BYTES..]].concat();
        let answers = Packet::parse(&message).ok()?.answers.into_iter();
        answers
            .filter(|answer| answer.class == CLASS::IN && answer.rdata.type_code() == self.record_type)
            .map(|answer| record(answer.rdata))
            .collect()
    }
}

/// Returns `None` if the data is empty or has an invalid name.
fn record(data: RData<'_>) -> Option<Record> {
    let text = |name: &simple_dns::Name<'_>| name.as_bytes().all(is_label).then(|| name.to_string());
    Some(match data {
        RData::A(data) => Record::Address(Ipv4Addr::from(data.address).into()),
        RData::AAAA(data) => Record::Address(Ipv6Addr::from(data.address).into()),
        RData::PTR(data) => Record::Name(text(&data.0)?),
        RData::SRV(data) => Record::Service(Service {
            priority: data.priority,
            host: text(&data.target)?,
            port: data.port,
            weight: data.weight,
        }),
        _ => return None,
    })
}

/// Checks the characters of a label. The library allows any, and checks only the lengths.
fn is_label(label: &[u8]) -> bool {
    !label.is_empty() && label.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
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
