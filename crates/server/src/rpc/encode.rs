//! Encodes the responses of [direct](super::direct) calls.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use proto::etcdserverpb::{LeaseGrantResponse, LeaseKeepAliveResponse, LeaseRevokeResponse};
use proto::raw;

/// Length of the flag and the size in front of a message.
pub const PREFIX_BYTES: usize = 5;

/// Size of the parts of a large range. Memory of this size is used again, while the system would have to clear that for
/// the whole each time.
const PART_BYTES: usize = 64 << 10;

/// The number of field `kvs` in a `RangeResponse`.
const KVS: u32 = 2;

pub fn prefix(length: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = (length as u32).to_be_bytes();
    [0, a, b, c, d]
}

/// A buffer with the prefix of a message, and room for the message.
fn buffer_for(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.extend_from_slice(&prefix(length));
    bytes
}

/// The only message of a response. It is encoded with its prefix.
pub trait UnaryResponse: Message + Sized {
    fn encode_whole(self) -> Vec<u8> {
        let mut bytes = buffer_for(&self);
        self.encode_raw(&mut bytes);
        bytes
    }

    /// For large messages. Returns the first part and the others.
    fn encode_in_parts(self) -> (Vec<u8>, Vec<Bytes>) {
        (self.encode_whole(), Vec::new())
    }
}

impl UnaryResponse for raw::PutResponse {}
impl UnaryResponse for raw::DeleteRangeResponse {}
impl UnaryResponse for raw::TxnResponse {}
impl UnaryResponse for LeaseGrantResponse {}
impl UnaryResponse for LeaseRevokeResponse {}

/// Encoded messages of one type can be joined. So the header, the key-values and the rest are encoded one after the other.
impl UnaryResponse for raw::RangeResponse {
    fn encode_whole(mut self) -> Vec<u8> {
        let mut bytes = buffer_for(&self);
        take_header(&mut self).encode_raw(&mut bytes);
        encode_kvs(self.kvs.drain(..), &mut bytes);
        self.encode_raw(&mut bytes);
        bytes
    }

    fn encode_in_parts(mut self) -> (Vec<u8>, Vec<Bytes>) {
        let mut first = prefix(self.encoded_len()).to_vec();
        take_header(&mut self).encode_raw(&mut first);
        let mut kvs = std::mem::take(&mut self.kvs).into_iter();
        let mut parts = Vec::new();
        while kvs.len() > 0 {
            let (count, length) = next_part(kvs.as_slice());
            let mut part = Vec::with_capacity(length);
            encode_kvs(kvs.by_ref().take(count), &mut part);
            parts.push(part.into());
            // A thread that waits for a core need not wait for the whole range.
            std::thread::yield_now();
        }
        // The client's timeout ends with the last part, so that must not be empty.
        parts.extend((self.encoded_len() > 0).then(|| self.encode_to_vec().into()));
        (first, parts)
    }
}

fn take_header(range: &mut raw::RangeResponse) -> raw::RangeResponse {
    raw::RangeResponse {
        header: range.header.take(),
        ..Default::default()
    }
}

/// The number of key-values that fill a part, and their encoded length.
fn next_part(kvs: &[Bytes]) -> (usize, usize) {
    let (mut count, mut length) = (0, 0);
    while let Some(kv) = kvs.get(count).filter(|_| length < PART_BYTES) {
        count += 1;
        length += key_len(KVS) + encoded_len_varint(kv.len() as u64) + kv.len();
    }
    (count, length)
}

/// Prost would clone each one, which takes as long as copying it.
fn encode_kvs(kvs: impl Iterator<Item = Bytes>, out: &mut Vec<u8>) {
    for kv in kvs {
        encode_key(KVS, WireType::LengthDelimited, out);
        encode_varint(kv.len() as u64, out);
        out.extend_from_slice(&kv);
    }
}

/// One of the messages in a stream of responses.
pub trait StreamedResponse {
    /// The fields that have to be encoded, and those after them that are encoded once for all streams.
    fn parts(&self) -> (&impl Message, &Bytes);
}

impl StreamedResponse for watch::Frame {
    fn parts(&self) -> (&impl Message, &Bytes) {
        (self.head(), self.events())
    }
}

impl StreamedResponse for LeaseKeepAliveResponse {
    fn parts(&self) -> (&impl Message, &Bytes) {
        static NOTHING: Bytes = Bytes::new();
        (self, &NOTHING)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_encoded_as_by_prost_whole_and_in_parts() {
        for kvs in [0, 1, 3, 1000] {
            let range = raw::RangeResponse {
                header: Some(proto::etcdserverpb::ResponseHeader {
                    revision: 9,
                    ..Default::default()
                }),
                kvs: (0..kvs).map(|n| Bytes::from(vec![b'v'; 100 * n])).collect(),
                more: true,
                count: 7,
            };
            let (mut joined, parts) = range.clone().encode_in_parts();
            assert!(parts.iter().all(|part| part.len() < PART_BYTES + 100 * kvs + 100));
            parts.iter().for_each(|part| joined.extend_from_slice(part));
            let expected = [&prefix(range.encoded_len())[..], &range.encode_to_vec()].concat();
            assert!(joined == expected, "{kvs}");
            assert!(range.encode_whole() == expected, "{kvs}");
        }
    }
}
