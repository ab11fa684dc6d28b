//! Targets for modules that their crates do not export. Their files are compiled here once more.

// Only the parsers of these files are called.
#![allow(dead_code)]

#[path = "../../../../crates/tools/etcd/src/flags/file.rs"]
mod file;
#[path = "../../../../crates/tools/etcd/src/flags/hints.rs"]
mod hints;
#[path = "../../../../crates/storage/store/src/lz4.rs"]
mod lz4;
#[path = "../../../../crates/net/dialer/src/dns/message.rs"]
mod message;

use dialer::Service;
use message::{Name, Query, RecordType};

/// The input is a response without its question: the header, and then the records.
pub fn dns_response(input: &[u8]) {
    const HEADER_BYTES: usize = 12;
    let Some((header, records)) = input.split_at_checked(HEADER_BYTES) else {
        return;
    };
    // The name has two bytes for each label and one for the root. Type and class follow it.
    let (name, question_bytes) = (Name::parse("a.b.").expect("a name"), 2 * 2 + 1 + 4);
    for record_type in [RecordType::A, RecordType::Aaaa, RecordType::Ptr, RecordType::Srv] {
        let query = Query::new(0, &name, record_type);
        query.read(&[header, &query.as_bytes()[HEADER_BYTES..][..question_bytes], records].concat());
        query.read(input);
    }
}

pub fn config_file(input: &[u8]) {
    let Ok(document) = file::read(&String::from_utf8_lossy(input)) else {
        return;
    };
    for entry in document.entries {
        match entry.flag() {
            Some(flag) => drop(entry.setting(flag.kind)),
            None => drop(entry.hint()),
        }
    }
}

/// The input is a dictionary and values, separated by the byte 0xff. Crate `lz4_flex` must get each value
/// back.
pub fn lz4_round_trip(input: &[u8]) {
    let mut parts = input.split(|byte| *byte == 0xff);
    let dictionary = parts.next().unwrap_or_default();
    let mut compressor = lz4::Compressor::new(dictionary);
    for value in parts {
        let block = compressor.compress(value);
        let decompressed = lz4_flex::block::decompress_with_dict(block, value.len(), dictionary);
        assert_eq!(decompressed.expect("a valid block"), value);
    }
}
