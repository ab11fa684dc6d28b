//! Turns a stored object into the JSON that the API server would send for it.
//!
//! In the descriptors, a field's JSON name may end with an option from its Go struct tag: `,inline` if its
//! fields belong to the enclosing message, and `,omitempty` if a zero value is left out.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage};
use serde_json::{Map, Value};

use crate::object::{TypeMeta, Unknown, envelope};

/// The maximum nesting depth for messages without a descriptor. Deeper messages are shown as bytes.
const NESTING_MAX: usize = 24;

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(&include_bytes!("../descriptors/kubernetes.bin")[..])
        .expect("the descriptors are valid")
});

/// Decodes a stored object into JSON. A field that is missing from the descriptors, because the field or the
/// object's kind is newer, is named by its protobuf number, as in `field 7`.
pub fn fields(value: &[u8]) -> Option<Value> {
    let Some(unknown) = envelope(value) else {
        return serde_json::from_slice(value).ok();
    };
    let mut object = named(&decode(&unknown)?);
    object.insert("apiVersion".into(), unknown.type_meta.api_version.into());
    object.insert("kind".into(), unknown.type_meta.kind.into());
    Some(object.into())
}

pub(crate) fn decode(unknown: &Unknown) -> Option<DynamicMessage> {
    let TypeMeta { api_version, kind } = &unknown.type_meta;
    let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
    let package = match group {
        "internal.apiserver.k8s.io" => "apiserverinternal",
        _ => group.split('.').next()?,
    };
    let known = DESCRIPTORS.get_message_by_name(&format!("k8s.io.api.{package}.{version}.{kind}"));
    let descriptor = known.or_else(|| {
        DESCRIPTORS.get_message_by_name("k8s.io.apimachinery.pkg.apis.meta.v1.PartialObjectMetadata")
    });
    DynamicMessage::decode(descriptor?, unknown.raw.clone()).ok()
}

fn named(message: &DynamicMessage) -> Map<String, Value> {
    let mut unknown = Vec::new();
    message.unknown_fields().for_each(|field| field.encode(&mut unknown));
    let mut object = numbered(&unknown, 0).unwrap_or_default();
    for (field, value) in message.fields() {
        let (name, option) = field.json_name().split_once(',').unwrap_or((field.json_name(), ""));
        match (option, convert(value)) {
            ("inline", Value::Object(inner)) => object.extend(inner),
            (_, Value::Null) => {}
            ("omitempty", value) if value == "" || value == 0 || value == false => {}
            (_, value) => drop(object.insert(name.to_owned(), value)),
        }
    }
    object
}

fn convert(value: &prost_reflect::Value) -> Value {
    use prost_reflect::Value as Stored;
    match value {
        Stored::Bool(value) => (*value).into(),
        Stored::I32(value) | Stored::EnumNumber(value) => (*value).into(),
        Stored::I64(value) => (*value).into(),
        Stored::U32(value) => (*value).into(),
        Stored::U64(value) => (*value).into(),
        Stored::F32(value) => (*value).into(),
        Stored::F64(value) => (*value).into(),
        Stored::String(value) => value.as_str().into(),
        Stored::Bytes(value) => STANDARD.encode(value).into(),
        Stored::List(values) => values.iter().map(convert).collect(),
        Stored::Map(entries) => {
            entries.iter().map(|(name, value)| (name.as_str().unwrap_or_default(), convert(value))).collect()
        }
        Stored::Message(message) => special(message).unwrap_or_else(|| named(message).into()),
    }
}

/// Converts the types that have a custom JSON encoding in Go, such as `Time` and `Quantity`. Returns `None`
/// for other types.
fn special(message: &DynamicMessage) -> Option<Value> {
    let field = |number| message.get_field_by_number(number);
    Some(match message.descriptor().name() {
        "Time" | "MicroTime" if !message.has_field_by_number(1) => Value::Null,
        name @ ("Time" | "MicroTime") => {
            let nanos = field(2)?.as_i32().filter(|it| (0..1_000_000_000).contains(it))?;
            let (time, digits) =
                (Timestamp::new(field(1)?.as_i64()?, nanos).ok()?, if name == "Time" { 0 } else { 6 });
            format!("{time:.digits$}").into()
        }
        "Duration" => {
            let nanos = u64::try_from(field(1)?.as_i64()?).ok()?;
            types::go::duration(std::time::Duration::from_nanos(nanos)).to_string().into()
        }
        "IntOrString" if field(1)?.as_i64()? == 0 => convert(&*field(2)?),
        "IntOrString" => convert(&*field(3)?),
        "Quantity" | "ExtraValue" | "AttestationValue" => convert(&*field(1)?),
        "RawExtension" | "FieldsV1" => serde_json::from_slice(field(1)?.as_bytes()?).ok()?,
        _ => return None,
    })
}

/// Decodes a protobuf message without a descriptor, naming the fields by number. Returns `None` if the bytes
/// are not a valid message.
fn numbered(mut message: &[u8], depth: usize) -> Option<Map<String, Value>> {
    let mut fields: Map<String, Value> = Map::new();
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let value = match wire_type {
            WireType::Varint => (decode_varint(&mut message).ok()? as i64).into(),
            WireType::ThirtyTwoBit => STANDARD.encode(message.split_off(..4)?).into(),
            WireType::SixtyFourBit => STANDARD.encode(message.split_off(..8)?).into(),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                unknown_bytes(message.split_off(..length)?, depth)
            }
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        match fields.entry(format!("field {number}")).or_insert(Value::Null) {
            Value::Array(values) => values.push(value),
            empty @ Value::Null => *empty = value,
            first => *first = vec![first.take(), value].into(),
        }
    }
    Some(fields)
}

fn unknown_bytes(bytes: &[u8], depth: usize) -> Value {
    let may_be_message = depth < NESTING_MAX && bytes.iter().any(u8::is_ascii_control);
    match (may_be_message.then(|| numbered(bytes, depth + 1)).flatten(), str::from_utf8(bytes)) {
        (Some(fields), _) => fields.into(),
        (None, Ok(text)) => text.into(),
        (None, Err(_)) => STANDARD.encode(bytes).into(),
    }
}
