//! `mvccpb.KeyValue` as bytes.
//!
//! A change is stored as the same bytes that Go etcd would store: fields 1 to 6 in order, without zero
//! fields. The bytes are encoded once, when a put is applied, and are then used unchanged in the store, in
//! responses and watch events, and in the hash that members compare. [`KvRef`] reads the fields without
//! copying them.
//!
//! ```
//! use mvcc::{KvFields, KvRef};
//!
//! let mut out = bytes::BytesMut::new();
//! let fields = KvFields { key: b"a", value: b"1", create_rev: 2, mod_rev: 5, version: 3, lease: 0 };
//! fields.encode(&mut out);
//! let stored = out.freeze();
//! let kv = KvRef::parse(&stored).unwrap();
//! assert_eq!((kv.key(), kv.value(), kv.mod_rev()), (&b"a"[..], &b"1"[..], 5));
//! ```

use bytes::{Bytes, BytesMut};

/// The fields of a `KeyValue`, borrowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KvFields<'a> {
    pub key: &'a [u8],
    /// Main revision of the put that created the key; 0 in a tombstone.
    pub create_rev: i64,
    /// Main revision of this change; 0 in a tombstone.
    pub mod_rev: i64,
    /// 1 for the put that created the key, one more with every put; 0 in a tombstone.
    pub version: i64,
    pub value: &'a [u8],
    /// The lease the key is attached to; 0 for none.
    pub lease: i64,
}

/// The field numbers of `mvccpb.KeyValue`.
mod field {
    pub(crate) const KEY: u64 = 1;
    pub(crate) const CREATE_REVISION: u64 = 2;
    pub(crate) const MOD_REVISION: u64 = 3;
    pub(crate) const VERSION: u64 = 4;
    pub(crate) const VALUE: u64 = 5;
    pub(crate) const LEASE: u64 = 6;
}

/// Protobuf wire types; 3 and 4 are groups, which proto3 does not have.
mod wire {
    pub(crate) const VARINT: u64 = 0;
    pub(crate) const FIXED64: u64 = 1;
    pub(crate) const BYTES: u64 = 2;
    pub(crate) const FIXED32: u64 = 5;
}

const VARINT_LEN_MAX: usize = 10;

impl<'a> KvFields<'a> {
    /// A tombstone, which has only a key.
    pub fn tombstone(key: &'a [u8]) -> Self {
        KvFields { key, ..Default::default() }
    }

    pub(crate) fn encoded_len(&self) -> usize {
        let bytes = |b: &[u8]| {
            if b.is_empty() { 0 } else { 1 + varint_len(b.len() as u64) + b.len() }
        };
        let int = |n: i64| if n == 0 { 0 } else { 1 + varint_len(n as u64) };
        bytes(self.key)
            + int(self.create_rev)
            + int(self.mod_rev)
            + int(self.version)
            + bytes(self.value)
            + int(self.lease)
    }

    /// Appends the encoded message.
    pub fn encode(&self, out: &mut BytesMut) {
        put_bytes(out, field::KEY, self.key);
        put_int(out, field::CREATE_REVISION, self.create_rev);
        put_int(out, field::MOD_REVISION, self.mod_rev);
        put_int(out, field::VERSION, self.version);
        put_bytes(out, field::VALUE, self.value);
        put_int(out, field::LEASE, self.lease);
    }

    /// Decodes a message. Unknown fields are skipped. If a field is repeated, the last one counts.
    pub fn parse(mut raw: &'a [u8]) -> Result<Self, Malformed> {
        let mut fields = KvFields::default();
        while !raw.is_empty() {
            let tag = take_varint(&mut raw)?;
            match (tag >> 3, tag & 7) {
                (field::KEY, wire::BYTES) => fields.key = take_bytes(&mut raw)?,
                (field::VALUE, wire::BYTES) => fields.value = take_bytes(&mut raw)?,
                (field::CREATE_REVISION, wire::VARINT) => fields.create_rev = take_varint(&mut raw)? as i64,
                (field::MOD_REVISION, wire::VARINT) => fields.mod_rev = take_varint(&mut raw)? as i64,
                (field::VERSION, wire::VARINT) => fields.version = take_varint(&mut raw)? as i64,
                (field::LEASE, wire::VARINT) => fields.lease = take_varint(&mut raw)? as i64,
                (0..=field::LEASE, _) => return Err(Malformed),
                (_, wire::VARINT) => drop(take_varint(&mut raw)?),
                (_, wire::FIXED64) => drop(take(&mut raw, 8)?),
                (_, wire::BYTES) => drop(take_bytes(&mut raw)?),
                (_, wire::FIXED32) => drop(take(&mut raw, 4)?),
                _ => return Err(Malformed),
            }
        }
        Ok(fields)
    }
}

/// The bytes are not a `KeyValue`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a KeyValue message")]
pub struct Malformed;

/// Stored `KeyValue` bytes with decoded fields.
#[derive(Clone, Copy, Debug)]
pub struct KvRef<'a> {
    raw: &'a Bytes,
    pub fields: KvFields<'a>,
}

impl<'a> KvRef<'a> {
    /// Decodes the fields without copying them.
    pub fn parse(raw: &'a Bytes) -> Result<Self, Malformed> {
        Ok(KvRef { raw, fields: KvFields::parse(raw)? })
    }

    pub fn key(&self) -> &'a [u8] {
        self.fields.key
    }

    pub fn value(&self) -> &'a [u8] {
        self.fields.value
    }

    /// Main revision of this change; 0 in a tombstone.
    pub fn mod_rev(&self) -> i64 {
        self.fields.mod_rev
    }

    /// The key as a slice of the stored bytes.
    pub fn key_bytes(&self) -> Bytes {
        self.raw.slice_ref(self.fields.key)
    }

    /// The value as a slice of the stored bytes.
    pub fn value_bytes(&self) -> Bytes {
        self.raw.slice_ref(self.fields.value)
    }
}

fn put_bytes(out: &mut BytesMut, number: u64, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_tagged(out, number << 3 | wire::BYTES, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
}

fn put_int(out: &mut BytesMut, number: u64, n: i64) {
    if n != 0 {
        put_tagged(out, number << 3 | wire::VARINT, n as u64);
    }
}

/// Appends a one-byte tag and a varint in one call. Appending byte by byte would take several times as long.
#[inline]
fn put_tagged(out: &mut BytesMut, tag: u64, mut n: u64) {
    let mut bytes = [tag as u8; 1 + VARINT_LEN_MAX];
    let len = 1 + varint_len(n);
    for byte in &mut bytes[1..] {
        *byte = n as u8;
        n >>= 7;
        if n == 0 {
            break;
        }
        *byte |= 0x80;
    }
    out.extend_from_slice(&bytes[..len]);
}

fn varint_len(n: u64) -> usize {
    (64 - (n | 1).leading_zeros() as usize).div_ceil(7)
}

fn take<'a>(raw: &mut &'a [u8], len: usize) -> Result<&'a [u8], Malformed> {
    let (taken, rest) = raw.split_at_checked(len).ok_or(Malformed)?;
    *raw = rest;
    Ok(taken)
}

fn take_bytes<'a>(raw: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let len = take_varint(raw)?;
    take(raw, usize::try_from(len).map_err(|_| Malformed)?)
}

#[inline(always)]
fn take_varint(raw: &mut &[u8]) -> Result<u64, Malformed> {
    // Tags and most lengths have one byte.
    if let [byte @ ..0x80, rest @ ..] = *raw {
        *raw = rest;
        return Ok((*byte).into());
    }
    let mut n = 0;
    for shift in (0..64).step_by(7) {
        let byte = take(raw, 1)?[0];
        n |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            // Only one bit of the tenth byte fits.
            return if shift == 63 && byte > 1 { Err(Malformed) } else { Ok(n) };
        }
    }
    Err(Malformed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;
    use proto::mvccpb::KeyValue;

    use super::*;

    fn number() -> impl Strategy<Value = i64> {
        prop_oneof![Just(0), Just(1), Just(127), Just(128), Just(i64::MAX), Just(-1), any::<i64>()]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn key_value_encodes_like_prost(
            key: Vec<u8>, value in proptest::collection::vec(any::<u8>(), 0..300),
            create_revision in number(), mod_revision in number(), version in number(), lease in number(),
        ) {
            let message = KeyValue {
                key: key.into(), value: value.into(), create_revision, mod_revision, version, lease,
            };
            let fields = KvFields {
                key: &message.key, value: &message.value, create_rev: create_revision,
                mod_rev: mod_revision, version, lease,
            };
            let mut out = BytesMut::new();
            fields.encode(&mut out);
            prop_assert_eq!(&out[..], &message.encode_to_vec()[..]);
            prop_assert_eq!(fields.encoded_len(), out.len());
            prop_assert_eq!(KvFields::parse(&out), Ok(fields));
            prop_assert_eq!(
                KvRef::parse(&out.clone().freeze()).map(|kv| kv.value() == message.value), Ok(true)
            );
        }

        #[test]
        fn key_value_decodes_like_prost(
            raw in proptest::collection::vec(prop_oneof![0u8..64, any::<u8>()], 0..24),
        ) {
            if let (Ok(ours), Ok(theirs)) = (KvFields::parse(&raw), KeyValue::decode(&raw[..])) {
                prop_assert_eq!(ours.key, &theirs.key[..]);
                prop_assert_eq!(ours.value, &theirs.value[..]);
                prop_assert_eq!(ours.mod_rev, theirs.mod_revision);
                prop_assert_eq!(ours.lease, theirs.lease);
            }
        }
    }

    #[test]
    fn key_value_skips_unknown_fields_and_rejects_truncated_ones() {
        let (key, mod_rev) = ([0x0a, 1, b'k'], [0x18, 9]);
        // Field 7 in each wire type.
        let unknown_fields: [&[u8]; _] =
            [&[0x38, 5], &[0x39, 0, 0, 0, 0, 0, 0, 0, 0], &[0x3a, 2, 0, 0], &[0x3d, 0, 0, 0, 0]];
        for unknown in unknown_fields {
            let raw = [&key, unknown, &mod_rev].concat();
            assert_eq!(KvFields::parse(&raw), Ok(KvFields { key: b"k", mod_rev: 9, ..Default::default() }));
            for cut in [1, 2, key.len() + unknown.len() - 1, raw.len() - 1] {
                assert_eq!(KvFields::parse(&raw[..cut]), Err(Malformed));
            }
        }
    }

    #[test]
    fn key_value_slices_share_the_stored_bytes() {
        let mut out = BytesMut::new();
        KvFields { key: b"key", value: b"value", ..Default::default() }.encode(&mut out);
        let stored = out.freeze();
        let kv = KvRef::parse(&stored).unwrap();
        assert!(stored.as_ptr_range().contains(&kv.value_bytes().as_ptr()));
        assert_eq!((kv.key_bytes(), kv.value_bytes()), ("key".into(), "value".into()));
    }
}
