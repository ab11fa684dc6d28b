use std::collections::HashMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use proptest::prelude::*;

use super::*;

const ID: u16 = 0x1234;

fn query(record_type: RecordType) -> Query {
    Query::new(ID, &Name::parse("m.example.").unwrap(), record_type)
}

/// The same bytes as from Go's resolver.
#[test]
fn query_requests_recursion_and_long_responses() {
    let expected =
        b"\x12\x34\x01\0\0\x01\0\0\0\0\0\x01\x01m\x07example\0\0\x1c\0\x01\0\0\x29\x04\xd0\0\0\0\0\0\0";
    assert_eq!(query(RecordType::Aaaa).to_bytes(), expected);
}

#[test]
fn name_has_valid_labels_and_at_most_255_bytes() {
    let label = "a".repeat(63);
    let longest = format!("{label}.{label}.{label}.{}.", "a".repeat(61));
    for valid in ["m.", "_etcd-client._tcp.example.com.", "1.0.0.127.in-addr.arpa.", &longest] {
        assert!(Name::parse(valid).is_some(), "{valid}");
    }
    let long_label = format!("a{label}.");
    let long = format!("a{longest}");
    for invalid in ["", ".", "m", "a..b.", ".m.", "ü.", "a b.", "a\\.b.", &long_label, &long] {
        assert!(Name::parse(invalid).is_none(), "{invalid}");
    }
}

/// Writes messages with compressed names.
struct Writer {
    message: Vec<u8>,
    /// Where each name begins.
    names: HashMap<String, u16>,
}

impl Writer {
    /// Writes a name such as `m.example.`, or a pointer to an earlier one at the first label that has one.
    fn name(&mut self, name: &str) {
        let at = self.message.len() as u16;
        match (self.names.get(name), name.split_once('.')) {
            (Some(earlier), _) => self.message.extend((0xc000 | earlier).to_be_bytes()),
            (None, None) => self.message.push(0),
            (None, Some((label, rest))) => {
                self.names.insert(name.to_owned(), at);
                self.message.push(label.len() as u8);
                self.message.extend(label.as_bytes());
                self.name(rest);
            }
        }
    }

    fn record(&mut self, owner: &str, record: &Record) {
        let (record_type, numbers, name) = match record {
            Record::Address(IpAddr::V4(v4)) => (1u16, v4.octets().to_vec(), None),
            Record::Address(IpAddr::V6(v6)) => (28, v6.octets().to_vec(), None),
            Record::Name(name) => (12, vec![], Some(name)),
            Record::Service(service) => {
                let numbers = [service.priority, service.weight, service.port].map(u16::to_be_bytes);
                (33, numbers.concat(), Some(&service.host))
            }
        };
        self.name(owner);
        self.message.extend(record_type.to_be_bytes());
        self.message.extend([0, 1, 0, 0, 0, 60, 0, 0]);
        let start = self.message.len();
        self.message.extend(numbers);
        if let Some(name) = name {
            self.name(&format!("{name}."));
        }
        let length = (self.message.len() - start) as u16;
        self.message[start - 2..start].copy_from_slice(&length.to_be_bytes());
    }
}

/// The response to a query for `m.example.`
fn response(record_type: RecordType, records: &[(String, Record)]) -> Vec<u8> {
    let counts = [1, records.len() as u16, 0, 0];
    let header = [&[ID, IS_RESPONSE | RECURSION_AVAILABLE], &counts[..]].concat();
    let mut writer =
        Writer { message: header.into_iter().flat_map(u16::to_be_bytes).collect(), names: HashMap::new() };
    writer.name("m.example.");
    writer.message.extend([0, record_type as u8, 0, 1]);
    for (owner, record) in records {
        writer.record(&format!("{owner}."), record);
    }
    writer.message
}

fn record_type(record: &Record) -> RecordType {
    match record {
        Record::Address(IpAddr::V4(_)) => RecordType::A,
        Record::Address(IpAddr::V6(_)) => RecordType::Aaaa,
        Record::Name(_) => RecordType::Ptr,
        Record::Service(_) => RecordType::Srv,
    }
}

fn any_record() -> impl Strategy<Value = (String, Record)> {
    // Few different labels, so that names have common ends.
    let name = || "[ab]{1,2}(\\.[ab]){0,3}";
    let service = |(priority, weight, port, host)| Service { priority, host, port, weight };
    let record = prop_oneof![
        any::<Ipv4Addr>().prop_map(|v4| Record::Address(v4.into())),
        any::<Ipv6Addr>().prop_map(|v6| Record::Address(v6.into())),
        name().prop_map(Record::Name),
        (any::<u16>(), any::<u16>(), any::<u16>(), name()).prop_map(move |it| Record::Service(service(it))),
    ];
    (name(), record)
}

fn any_type() -> impl Strategy<Value = RecordType> {
    use RecordType::{A, Aaaa, Ptr, Srv};
    prop_oneof![Just(A), Just(Ptr), Just(Aaaa), Just(Srv)]
}

proptest! {
    #[test]
    fn response_has_the_records_of_the_queried_type(
        records in prop::collection::vec(any_record(), 0..20),
        wanted in any_type(),
    ) {
        let message = response(wanted, &records);
        let of_type = records.into_iter().map(|(_, record)| record);
        let of_type: Vec<_> = of_type.filter(|record| record_type(record) == wanted).collect();
        let read = query(wanted).read(&message).unwrap();
        prop_assert_eq!(read, Response { is_truncated: false, records: Ok(of_type) });
    }

    #[test]
    fn response_without_its_end_is_malformed(
        records in prop::collection::vec(any_record(), 1..5),
        wanted in any_type(),
        cut in any::<prop::sample::Index>(),
    ) {
        let message = response(wanted, &records);
        let question_end = 12 + query(wanted).question.len();
        let length = question_end + cut.index(message.len() - question_end);
        let read = query(wanted).read(&message[..length]).unwrap();
        prop_assert_eq!(read.records, Err(ResponseError::Malformed));
    }

    /// Reading ends, and returns only valid names.
    #[test]
    fn response_with_any_bytes_can_be_read(
        records in prop::collection::vec(any_record(), 1..10),
        wanted in any_type(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..10),
    ) {
        let mut message = response(wanted, &records);
        let answers = 12 + query(wanted).question.len();
        for (at, byte) in changes {
            let at = answers + at.index(message.len() - answers);
            message[at] = byte;
        }
        for record in query(wanted).read(&message).unwrap().records.unwrap_or_default() {
            prop_assert_eq!(record_type(&record), wanted);
            if let Record::Name(name) | Record::Service(Service { host: name, .. }) = record {
                prop_assert!(name.is_empty() || Name::parse(&format!("{name}.")).is_some(), "{}", name);
            }
        }
    }
}

#[test]
fn response_with_a_loop_of_pointers_is_malformed() {
    // Each name would begin at byte 27: a pointer to itself, and a label before such a pointer.
    for name in [&b"\xc0\x1b"[..], b"\x01a\xc0\x1b", b"\xc0\x1d\xc0\x1b"] {
        let mut message = response(RecordType::A, &[("a".into(), Record::Address([0; 4].into()))]);
        assert_eq!(message[27..30], *b"\x01a\0");
        message.splice(27..30, name.iter().copied());
        let read = query(RecordType::A).read(&message).unwrap();
        assert_eq!(read.records, Err(ResponseError::Malformed), "{name:?}");
    }
}
