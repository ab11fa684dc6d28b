//! Reads the kind and metadata of an object. These have the same protobuf field numbers in all kinds, so no
//! descriptors are needed.

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

pub(crate) const PROTOBUF: &[u8] = b"k8s\0";
const ENCRYPTED: &[u8] = b"k8s:enc:";
/// The start of a value that the API server has compressed because of `--storage-compression-config`.
const COMPRESSED: &[u8] = b"\0k8s";
/// The tag "self-described CBOR", with which the API server begins each value in that encoding.
const CBOR: &[u8] = b"\xd9\xd9\xf7";

pub struct Object {
    pub kind: String,
    /// Empty if the object is cluster-scoped.
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub owners: Vec<Owner>,
    pub has_finalizers: bool,
    pub is_being_deleted: bool,
}

#[derive(Deserialize, Message)]
#[serde(default, rename_all = "camelCase")]
pub struct Owner {
    #[prost(string, tag = "4")]
    pub uid: String,
    #[prost(string, tag = "5")]
    pub api_version: String,
    /// Whether this owner manages the object.
    #[prost(bool, tag = "6")]
    pub controller: bool,
}

#[derive(Message)]
pub(crate) struct Unknown {
    #[prost(message, required, tag = "1")]
    pub type_meta: TypeMeta,
    #[prost(bytes = "bytes", tag = "2")]
    pub raw: Bytes,
}

#[derive(Message)]
pub(crate) struct TypeMeta {
    #[prost(string, tag = "1")]
    pub api_version: String,
    #[prost(string, tag = "2")]
    pub kind: String,
}

#[derive(Deserialize, Message)]
struct Resource {
    /// Filled only from JSON; a protobuf object has its kind in [`Unknown`]. The tag is a placeholder that no
    /// object uses.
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
    owner_references: Vec<Owner>,
    #[prost(string, repeated, tag = "14")]
    finalizers: Vec<String>,
}

fn text_as_bytes<'de, D: serde::Deserializer<'de>>(json: D) -> Result<Option<Vec<u8>>, D::Error> {
    Ok(Option::<String>::deserialize(json)?.map(String::into_bytes))
}

impl Object {
    /// Decodes a stored value. Returns `None` if the value is encrypted or not a Kubernetes object. JSON is
    /// accepted only if `key` ends with the object's namespace and name, as the API server's keys do, because
    /// other programs store manifests too.
    pub fn stored(key: &[u8], value: &[u8]) -> Option<Object> {
        let Resource { kind, metadata } = match envelope(value) {
            Some(unknown) => Resource { kind: unknown.type_meta.kind, ..Resource::decode(unknown.raw).ok()? },
            None if value.starts_with(b"{") => {
                serde_json::from_slice(value).ok().filter(|it: &Resource| {
                    let end = format!("/{}/{}", it.metadata.namespace, it.metadata.name);
                    key.ends_with(end.replace("//", "/").as_bytes())
                })?
            }
            None => return None,
        };
        (!kind.is_empty() && !metadata.name.is_empty()).then(|| Object {
            kind,
            namespace: metadata.namespace,
            name: metadata.name,
            uid: metadata.uid,
            owners: metadata.owner_references,
            has_finalizers: !metadata.finalizers.is_empty(),
            is_being_deleted: metadata.deletion_timestamp.is_some(),
        })
    }
}

pub(crate) fn envelope(value: &[u8]) -> Option<Unknown> {
    Unknown::decode(value.strip_prefix(PROTOBUF)?).ok()
}

pub fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(ENCRYPTED)
}

/// Whether the API server has encrypted or compressed a value, so that the object in it can't be read.
pub fn is_transformed(value: &[u8]) -> bool {
    is_encrypted(value) || value.starts_with(COMPRESSED)
}

/// Whether a value looks like the API server's protobuf, CBOR or YAML, even if it can't be decoded.
pub fn has_stored_encoding(value: &[u8]) -> bool {
    let has_field = |name: &str| value.split(|it| *it == b'\n').any(|line| line.starts_with(name.as_bytes()));
    value.starts_with(PROTOBUF) || value.starts_with(CBOR) || has_field("apiVersion: ") && has_field("kind: ")
}
