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
    assert_eq!(query(RecordType::Aaaa).as_bytes(), expected);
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

/// A response whose answers have the given types and data. Their name is a pointer to that of the question.
fn response(query: &Query, answers: &[(RecordType, &[u8])]) -> Vec<u8> {
    let header = [ID, 0x8180, 1, answers.len() as u16, 0, 0].map(u16::to_be_bytes);
    let mut message = [header.as_flattened(), &query.message[HEADER_BYTES..query.question_end]].concat();
    for (record_type, data) in answers {
        let fields = [0xc00c, *record_type as u16, 1, 0, 60, data.len() as u16].map(u16::to_be_bytes);
        message.extend([fields.as_flattened(), data].concat());
    }
    message
}

#[test]
fn response_has_the_records_of_the_queried_type() {
    let answers: [(_, &[u8]); 4] = [
        (RecordType::A, &[127, 0, 0, 1]),
        (RecordType::Aaaa, &Ipv6Addr::LOCALHOST.octets()),
        (RecordType::Ptr, b"\x03a_b\xc0\x0c"),
        (RecordType::Srv, b"\0\x01\0\x02\0\x03\xc0\x0c"),
    ];
    let expected = [
        Record::Address(Ipv4Addr::LOCALHOST.into()),
        Record::Address(Ipv6Addr::LOCALHOST.into()),
        Record::Name("a_b.m.example".into()),
        Record::Service(Service { priority: 1, weight: 2, port: 3, host: "m.example".into() }),
    ];
    for ((record_type, _), expected) in answers.into_iter().zip(expected) {
        let query = query(record_type);
        assert_eq!(query.read(&response(&query, &answers)).unwrap().records, Ok(vec![expected]));
    }
}

#[test]
fn answer_without_a_valid_name_is_malformed() {
    let query = query(RecordType::Ptr);
    for data in [&b""[..], b"\x03a.b\0", b"\x03a\nb\0"] {
        let read = query.read(&response(&query, &[(RecordType::Ptr, data)])).unwrap();
        assert_eq!(read.records, Err(ResponseError::Malformed), "{data:?}");
    }
}

#[test]
fn answers_are_used_despite_a_reserved_flag_or_missing_sections() {
    let query = query(RecordType::A);
    let [reserved_flag, one_authority, one_additional_record] = [(3, 0x40), (9, 1), (11, 1)];
    for (at, bits) in [reserved_flag, one_authority, one_additional_record] {
        let mut message = response(&query, &[(RecordType::A, &[127, 0, 0, 1])]);
        message[at] |= bits;
        let expected = vec![Record::Address(Ipv4Addr::LOCALHOST.into())];
        assert_eq!(query.read(&message).unwrap().records, Ok(expected), "byte {at}");
    }
}
