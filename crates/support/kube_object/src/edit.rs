//! Changes the parts of an object that belong to controllers, and leaves its other bytes as they are.

use prost::Message;
use prost::encoding::{self, DecodeContext};
use serde_json::Value;

use crate::object::{PROTOBUF, Unknown, envelope};

/// The numbers of fields in every built-in kind that has a spec and a status, and in `ObjectMeta`.
const METADATA: u32 = 1;
const STATUS: u32 = 3;
const OWNER_REFERENCES: u32 = 13;

/// Whether two versions of an object differ in their status, and in nothing else that a person has set.
pub fn differ_only_in_status(key: &[u8], values: [&[u8]; 2]) -> bool {
    let split = |value| {
        let mut object = crate::shown_fields(key, value)?;
        Some((object.as_object_mut()?.remove("status"), object))
    };
    matches!(values.map(split), [Some(a), Some(b)] if a.0 != b.0 && a.1 == b.1)
}

/// The object with the status of another version. `None` if that changes nothing.
pub fn with_status_of(value: &[u8], other: &[u8]) -> Option<Vec<u8>> {
    let (mut object, status) = (
        crate::fields(value)?,
        crate::fields(other)?.get("status")?.clone(),
    );
    if object["status"] == status {
        return None;
    }
    let Some(unknown) = envelope(value) else {
        object.as_object_mut()?.insert("status".into(), status);
        return serde_json::to_vec(&object).ok();
    };
    object.get("spec")?;
    let (rest, _) = take_field(&unknown.raw, STATUS)?;
    Some(seal(
        unknown,
        [rest, take_field(&envelope(other)?.raw, STATUS)?.1],
    ))
}

pub fn without_owners(value: &[u8]) -> Option<Vec<u8>> {
    let Some(unknown) = envelope(value) else {
        let mut object: Value = serde_json::from_slice(value).ok()?;
        object
            .get_mut("metadata")?
            .as_object_mut()?
            .remove("ownerReferences");
        return serde_json::to_vec(&object).ok();
    };
    let (rest, field) = take_field(&unknown.raw, METADATA)?;
    let (mut content, mut metadata) = (field.get(1..)?, Vec::new());
    encoding::decode_varint(&mut content).ok()?;
    encoding::bytes::encode(METADATA, &take_field(content, OWNER_REFERENCES)?.0, &mut metadata);
    Some(seal(unknown, [metadata, rest]))
}

/// Splits an encoded message into its other fields and those with this number.
fn take_field(mut message: &[u8], number: u32) -> Option<(Vec<u8>, Vec<u8>)> {
    let (mut rest, mut taken) = (Vec::new(), Vec::new());
    while !message.is_empty() {
        let start = message;
        let (tag, wire_type) = encoding::decode_key(&mut message).ok()?;
        encoding::skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
        let part = if tag == number { &mut taken } else { &mut rest };
        part.extend(&start[..start.len() - message.len()]);
    }
    Some((rest, taken))
}

fn seal(unknown: Unknown, fields: [Vec<u8>; 2]) -> Vec<u8> {
    let raw = fields.concat().into();
    [PROTOBUF, &Unknown { raw, ..unknown }.encode_to_vec()].concat()
}
