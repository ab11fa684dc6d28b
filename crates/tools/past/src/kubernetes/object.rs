//! Reads stored objects. A built-in one is `k8s\0` and the protobuf message `runtime.Unknown`, and a custom one is JSON.
//! The field numbers are those of `k8s.io/apimachinery` and `k8s.io/api`.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde::Deserialize;
use types::print::quoted;

const PROTOBUF: &[u8] = b"k8s\0";
const ENCRYPTED: &[u8] = b"k8s:enc:";

/// Messages that are nested more deeply are shown as bytes.
const NESTING_MAX: usize = 24;

pub struct Object {
    pub kind: String,
    /// Empty if the object belongs to the whole cluster.
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The UIDs of the owners.
    pub owners: Vec<String>,
    pub is_being_deleted: bool,
}

#[derive(Message)]
struct Unknown {
    #[prost(message, required, tag = "1")]
    type_meta: TypeMeta,
    #[prost(bytes = "bytes", tag = "2")]
    raw: Bytes,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "2")]
    kind: String,
}

#[derive(Deserialize, Message)]
struct Resource {
    /// Protobuf has the kind in [`Unknown`] instead, and nothing with this tag.
    #[prost(string, tag = "1000")]
    kind: String,
    #[prost(message, required, tag = "1")]
    metadata: ObjectMeta,
}

#[derive(Deserialize, Message)]
#[serde(default, rename_all = "camelCase")]
struct ObjectMeta {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(bytes = "vec", optional, tag = "9")]
    #[serde(deserialize_with = "text_as_bytes")]
    deletion_timestamp: Option<Vec<u8>>,
    #[prost(message, repeated, tag = "13")]
    owner_references: Vec<OwnerReference>,
}

#[derive(Deserialize, Message)]
struct OwnerReference {
    #[prost(string, tag = "4")]
    uid: String,
}

#[derive(Message)]
struct Service {
    #[prost(message, required, tag = "2")]
    spec: ServiceSpec,
}

#[derive(Message)]
struct ServiceSpec {
    #[prost(bytes = "bytes", repeated, tag = "2")]
    selector: Vec<Bytes>,
}

fn text_as_bytes<'de, D: serde::Deserializer<'de>>(json: D) -> Result<Option<Vec<u8>>, D::Error> {
    Ok(Option::<String>::deserialize(json)?.map(String::into_bytes))
}

impl Object {
    /// Returns `None` for an encrypted object, and for anything else.
    pub fn parse(value: &[u8]) -> Option<Object> {
        let Resource { kind, metadata } = match envelope(value) {
            Some(unknown) => Resource {
                kind: unknown.type_meta.kind,
                ..Resource::decode(unknown.raw).ok()?
            },
            None if value.starts_with(b"{") => serde_json::from_slice(value).ok()?,
            None => return None,
        };
        (!kind.is_empty() && !metadata.name.is_empty()).then(|| Object {
            kind,
            namespace: metadata.namespace,
            name: metadata.name,
            uid: metadata.uid,
            owners: metadata.owner_references.into_iter().map(|it| it.uid).collect(),
            is_being_deleted: metadata.deletion_timestamp.is_some(),
        })
    }
}

fn envelope(value: &[u8]) -> Option<Unknown> {
    Unknown::decode(value.strip_prefix(PROTOBUF)?).ok()
}

pub fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(ENCRYPTED)
}

pub fn is_service_without_selector(value: &[u8]) -> bool {
    let service = envelope(value).filter(|unknown| unknown.type_meta.kind == "Service");
    let service = service.and_then(|unknown| Service::decode(unknown.raw).ok());
    service.is_some_and(|service| service.spec.selector.is_empty())
}

/// One field per line. Protobuf does not store the names of fields, so they have numbers.
pub fn as_text(value: &[u8]) -> Option<String> {
    match envelope(value) {
        Some(unknown) => fields(&unknown.raw, 0),
        None => serde_json::to_string_pretty(&serde_json::from_slice::<serde_json::Value>(value).ok()?).ok(),
    }
}

/// Returns `None` if the bytes are not a message.
fn fields(mut message: &[u8], depth: usize) -> Option<String> {
    let (indent, mut text) = ("  ".repeat(depth), String::new());
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let number_or_length = decode_varint(&mut message).ok()?;
        let value = match wire_type {
            WireType::Varint => format!(" {}\n", number_or_length as i64),
            WireType::LengthDelimited => {
                let bytes = message.split_off(..usize::try_from(number_or_length).ok()?)?;
                let may_be_message = depth < NESTING_MAX && bytes.iter().any(u8::is_ascii_control);
                match may_be_message.then(|| fields(bytes, depth + 1)).flatten() {
                    Some(inner) => format!("\n{inner}"),
                    None => format!(" {}\n", quoted(bytes)),
                }
            }
            _ => return None,
        };
        text += &format!("{indent}{number}:{value}");
    }
    Some(text)
}
