//! Encodes and serves the requests with which a member refetches individual changes whose records on its disk
//! are damaged.

use std::collections::BTreeMap;

use bytes::Bytes;
use mvcc::{Values, Wait};
use prost::Message;
use store::{ChangeSize, Store};
use types::Revision;

use crate::format::{FormatError, TransferPosition, decode, encode};

/// One request names at most this many changes, so that it stays below the limit for small requests on the
/// peer port.
const CHANGES_MAX: usize = 1024;

/// A response ends after the first change that brings its size to this limit.
const RESPONSE_BYTES: usize = 4 << 20;

/// This message is both the request and, with the `KeyValue`s filled in, the response.
#[derive(Clone, PartialEq, Message)]
struct Records {
    #[prost(message, repeated, tag = "1")]
    records: Vec<Record>,
}

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(message, required, tag = "1")]
    position: TransferPosition,
    #[prost(bytes = "bytes", tag = "2")]
    kv: Bytes,
}

/// Returns the requests that fetch `changes`. Each request is small enough for one response to hold all its
/// changes.
pub fn record_requests(mut changes: &[ChangeSize]) -> Vec<Bytes> {
    let mut requests = vec![];
    while !changes.is_empty() {
        let (mut records, mut bytes) = (vec![], 0);
        while records.len() < CHANGES_MAX
            && bytes < RESPONSE_BYTES
            && let Some(change) = changes.split_off_first()
        {
            bytes += change.kv_len;
            records.push(Record { position: change.rev.into(), kv: Bytes::new() });
        }
        requests.push(encode(&Records { records }));
    }
    requests
}

/// Responds to a request from `record_requests`. Leaves out changes that the store does not have yet, has
/// dropped, or cannot read.
pub fn read_records(store: &Store, request: Bytes) -> Result<Bytes, FormatError> {
    let Records { records: wanted } = decode(request)?;
    let (mut records, mut bytes) = (vec![], 0);
    for Record { position, .. } in wanted.into_iter().take(CHANGES_MAX) {
        let (rev, mut found) = (position.revision(), vec![]);
        let exists = (Revision::FIRST..=store.appended().revision).contains(&rev.main);
        if exists
            && bytes < RESPONSE_BYTES
            && store.get_many(&[rev], Wait::Yes, &mut found).is_ok()
            && let Some(kv) = found.pop()
        {
            bytes += kv.len();
            records.push(Record { position, kv });
        }
    }
    Ok(encode(&Records { records }))
}

/// Decodes a response of `read_records` into encoded `KeyValue`s by revision.
pub fn decode_records(response: Bytes) -> Result<BTreeMap<Revision, Bytes>, FormatError> {
    let Records { records } = decode(response)?;
    Ok(records.into_iter().map(|it| (it.position.revision(), it.kv)).collect())
}
