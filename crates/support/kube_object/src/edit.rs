//! Edits the parts of a Kubernetes object that controllers own, such as its status and owner references. All
//! other fields are preserved, even unknown ones.

use jiff::Timestamp;
use prost::Message;
use prost_reflect::Value as Field;
use serde_json::{Map, Value};

use crate::fields::{decode, fields};
use crate::object::{PROTOBUF, Unknown, envelope};

/// Whether two versions of an object differ only in their status or generation. False if they are equal.
pub fn differ_only_in_status(key: &[u8], values: [&[u8]; 2]) -> bool {
    let split = |value| {
        let mut object = crate::shown_fields(key, value)?;
        let generation = object["metadata"].as_object_mut()?.remove("generation");
        Some(((object.as_object_mut()?.remove("status"), generation), object))
    };
    matches!(values.map(split), [Some(a), Some(b)] if a.0 != b.0 && a.1 == b.1)
}

/// Returns the `earlier` version of an object with the status of the `present` version, or `None` if both
/// have the same status. The result also gets the present generation plus one, because a controller may
/// ignore a generation that the status shows as already observed.
pub fn with_status_of(earlier: &[u8], present: &[u8]) -> Option<Vec<u8>> {
    let (before, now) = (fields(earlier)?, fields(present)?);
    let status = now.get("status").filter(|it| **it != before["status"])?;
    let stored = || decode(&envelope(present)?)?.take_field_by_name("status");
    let value = set(earlier, &["status"], status.clone(), stored())?;
    let Some(next) = now["metadata"]["generation"].as_i64().map(|it| it.saturating_add(1)) else {
        return Some(value);
    };
    set(&value, &["metadata", "generation"], next.into(), Some(Field::I64(next)))
}

/// Returns the `earlier` version of an object with the finalizers that the `present` version has gained, or
/// `None` if it has gained none. Those that the version `reverted` had do not count as gained.
pub fn with_finalizers_of(earlier: &[u8], present: &[u8], reverted: Option<&[u8]>) -> Option<Vec<u8>> {
    let finalizers = |value| -> Option<Vec<String>> {
        serde_json::from_value(fields(value)?["metadata"]["finalizers"].clone()).ok()
    };
    let mut all = finalizers(present)?;
    let mut before = finalizers(earlier).unwrap_or_default();
    let reverted = reverted.and_then(finalizers).unwrap_or_default();
    all.retain(|it| before.contains(it) || !reverted.contains(it));
    if all.iter().all(|it| before.contains(it)) {
        return None;
    }

    before.retain(|it| !all.contains(it));
    all.extend(before);
    let stored = Field::List(all.iter().cloned().map(Field::String).collect());
    set(earlier, &["metadata", "finalizers"], all.into(), Some(stored))
}

pub fn without_owners(value: &[u8]) -> Option<Vec<u8>> {
    let none = Field::List(Vec::new());
    set(value, &["metadata", "ownerReferences"], Value::Array(Vec::new()), Some(none))
}

/// Sets a CronJob's `lastScheduleTime` to `secs` (since 1970), so that it skips the runs that were due before
/// then.
pub fn scheduled_until(value: &[u8], secs: i64) -> Option<Vec<u8>> {
    let path = ["status", "lastScheduleTime", "seconds"];
    let path = if envelope(value).is_some() { &path[..] } else { &path[..2] };
    set(value, path, Timestamp::from_second(secs).ok()?.to_string().into(), Some(Field::I64(secs)))
}

/// Sets the field at `path`: to `json` if the object is stored as JSON, or to `protobuf` if it is stored as
/// protobuf.
fn set(value: &[u8], path: &[&str], json: Value, protobuf: Option<Field>) -> Option<Vec<u8>> {
    let (&name, parents) = path.split_last()?;
    let Some(unknown) = envelope(value) else {
        let mut object = fields(value)?;
        let mut parent = object.as_object_mut()?;
        for &name in parents {
            parent = parent.entry(name).or_insert(Map::new().into()).as_object_mut()?;
        }
        parent.insert(name.into(), json);
        return serde_json::to_vec(&object).ok();
    };
    let mut object = decode(&unknown)?;
    let mut parent = &mut object;
    for name in parents {
        parent = parent.get_field_by_name_mut(name)?.as_message_mut()?;
    }
    parent.try_set_field_by_name(name, protobuf?).ok()?;
    let raw = object.encode_to_vec().into();
    Some([PROTOBUF, &Unknown { raw, ..unknown }.encode_to_vec()].concat())
}
