//! Converts the result of a command into a tree of named values, shaped as Go's `encoding/json` would
//! serialize the structs of etcd's client.
//!
//! Most results are protobuf messages: the .proto file determines the names and order of their fields, and
//! zero values are omitted. For leases, watches and endpoints, etcd's client has structs of its own, which
//! follow other rules.

use std::sync::LazyLock;

use bytes::Bytes;
use doctor::{Finding, Language, Severity, Text};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, Value as Field};
use proto::etcdserverpb as pb;
use proto::mvccpb::{Event, KeyValue};

use super::model::{Health, Output};
use cli::output::took;

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Text(String),
    Bytes(Bytes),
    /// A map with the fields of a key.
    Pair(Box<KeyValue>),
    List(Vec<Value>),
    Map(Vec<(String, Value)>),
}

/// Builds the tree for any result except those of `tree` and `du`. As in etcd, `hex` only affects the IDs in
/// results of `member` commands.
pub fn of(output: &Output, hex: bool) -> Value {
    match output {
        Output::Watch(m) => watch(m),
        Output::Grant(m) => inlined(m.header, [int("ID", m.id), int("TTL", m.ttl), text("Error", &m.error)]),
        Output::Revoke(_, m) => message("LeaseRevokeResponse", m),
        Output::KeepAlive(m) => inlined(m.header, [int("ID", m.id), int("TTL", m.ttl)]),
        Output::TimeToLive(m, _) => time_to_live(m),
        Output::Leases(m) => {
            let leases = m.leases.iter().map(|lease| map([int("id", lease.id)]));
            inlined(m.header, [("leases", list(leases))])
        }
        Output::Health(all) => list(all.iter().map(health)),
        Output::Statuses(all) if all.is_empty() => Value::Null,
        Output::Hashes(all) if all.is_empty() => Value::Null,
        Output::Statuses(all) => list(all.iter().map(|(endpoint, m)| {
            map([text("Endpoint", endpoint), ("Status", message("StatusResponse", m))])
        })),
        Output::Hashes(all) => list(all.iter().map(|(endpoint, m)| {
            map([text("Endpoint", endpoint), ("HashKV", message("HashKVResponse", m))])
        })),
        Output::Diagnosis(found) => {
            let members = list(found.members.iter().cloned().map(Value::Text));
            let findings = list(found.findings.iter().map(finding));
            map([("members", members), ("findings", findings)])
        }
        _ => {
            let (name, encoded) = output.response().expect("the other outputs are responses");
            let mut tree = decoded(&format!("etcdserverpb.{name}"), encoded);
            if hex && name.starts_with("Member") {
                ids_in_hex(&mut tree);
            }
            tree
        }
    }
}

type Entry = (&'static str, Value);

pub fn int(name: &'static str, value: i64) -> Entry {
    (name, Value::Int(value))
}

pub fn uint(name: &'static str, value: u64) -> Entry {
    (name, Value::Uint(value))
}

pub fn text(name: &'static str, value: impl Into<String>) -> Entry {
    (name, Value::Text(value.into()))
}

pub fn header(header: pb::ResponseHeader) -> Value {
    let entries = [
        uint("cluster_id", header.cluster_id),
        uint("member_id", header.member_id),
        int("revision", header.revision),
        uint("raft_term", header.raft_term),
    ];
    map(entries.into_iter().filter(|(_, value)| !matches!(value, Value::Int(0) | Value::Uint(0))))
}

pub fn map<'a>(entries: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    let entries = entries.into_iter().map(|(name, value)| (name.to_owned(), value));
    Value::Map(entries.collect())
}

fn list(values: impl Iterator<Item = Value>) -> Value {
    Value::List(values.collect())
}

/// Returns the header's fields followed by `entries`, because Go flattens an embedded struct into the outer
/// one.
fn inlined<const N: usize>(header: Option<pb::ResponseHeader>, entries: [Entry; N]) -> Value {
    let mut all = match header.map(self::header) {
        Some(Value::Map(fields)) => fields,
        _ => Vec::new(),
    };
    all.extend(entries.map(|(name, value)| (name.to_owned(), value)));
    Value::Map(all)
}

fn watch(m: &pb::WatchResponse) -> Value {
    let header = m.header.map_or(Value::Null, header);
    let events = if m.events.is_empty() { Value::Null } else { list(m.events.iter().map(event)) };
    map([
        ("Header", header),
        ("Events", events),
        int("CompactRevision", m.compact_revision),
        ("Canceled", Value::Bool(m.canceled)),
        ("Created", Value::Bool(m.created)),
        text("CancelReason", &m.cancel_reason),
    ])
}

fn event(event: &Event) -> Value {
    let kind = (event.r#type != 0).then(|| int("type", event.r#type.into()));
    let pair = |name, pair: &Option<KeyValue>| Some((name, Value::Pair(Box::new(pair.clone()?))));
    map([kind, pair("kv", &event.kv), pair("prev_kv", &event.prev_kv)].into_iter().flatten())
}

fn time_to_live(m: &pb::LeaseTimeToLiveResponse) -> Value {
    let keys = if m.keys.is_empty() { Value::Null } else { list(m.keys.iter().cloned().map(Value::Bytes)) };
    inlined(m.header, [int("id", m.id), int("ttl", m.ttl), int("granted-ttl", m.granted_ttl), ("keys", keys)])
}

fn finding(finding: &Finding) -> Value {
    let Text { problem, cause, cure } = finding.text(Language::English);
    let severity = match finding.severity {
        Severity::Critical => "critical",
        Severity::Warning => "warning",
        Severity::Note => "note",
    };
    let members = list(finding.members.iter().cloned().map(Value::Text));
    map([
        text("id", finding.id),
        text("gravity", severity),
        ("members", members),
        text("problem", problem),
        text("cause", cause),
        text("cure", cure),
    ])
}

fn health(health: &Health) -> Value {
    let mut entries = vec![
        text("endpoint", &health.endpoint),
        ("health", Value::Bool(health.error.is_none())),
        text("took", took(health.took)),
    ];
    entries.extend(health.error.iter().map(|error| text("error", error)));
    map(entries)
}

fn ids_in_hex(value: &mut Value) {
    match value {
        Value::Map(entries) => entries.iter_mut().for_each(|(name, value)| match value {
            Value::Uint(id) if matches!(name.as_str(), "cluster_id" | "member_id" | "ID") => {
                *value = Value::Text(format!("{id:x}"));
            }
            _ => ids_in_hex(value),
        }),
        Value::List(values) => values.iter_mut().for_each(ids_in_hex),
        _ => {}
    }
}

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::DESCRIPTORS).expect("our own descriptors are sound"));

fn message(name: &str, m: &impl Message) -> Value {
    decoded(&format!("etcdserverpb.{name}"), m.encode_to_vec())
}

fn decoded(name: &str, encoded: Vec<u8>) -> Value {
    let descriptor = POOL.get_message_by_name(name).expect("the message is one of ours");
    fields_of(&DynamicMessage::decode(descriptor, Bytes::from(encoded)).expect("what was encoded is decoded"))
}

/// Returns the fields that are set, in the order of the .proto file. As in Go, a field of a `oneof` is
/// wrapped in a map named after the `oneof`.
fn fields_of(message: &DynamicMessage) -> Value {
    let mut entries = Vec::new();
    for field in message.descriptor().fields() {
        if !message.has_field(&field) {
            continue;
        }
        let entry = (field.name().to_owned(), value_of(&message.get_field(&field)));
        match field.containing_oneof() {
            None => entries.push(entry),
            Some(of) => entries.push((capitalized(of.name()), Value::Map(vec![entry]))),
        }
    }
    Value::Map(entries)
}

/// The name of a `oneof` in Go, such as `TargetUnion` for `target_union`.
fn capitalized(name: &str) -> String {
    let parts = name.split('_').map(|part| {
        let (first, rest) = part.split_at_checked(1).unwrap_or_default();
        first.to_ascii_uppercase() + rest
    });
    parts.collect()
}

fn value_of(value: &Field) -> Value {
    match value {
        Field::Bool(value) => Value::Bool(*value),
        Field::I32(value) | Field::EnumNumber(value) => Value::Int((*value).into()),
        Field::I64(value) => Value::Int(*value),
        Field::U32(value) => Value::Uint((*value).into()),
        Field::U64(value) => Value::Uint(*value),
        Field::String(value) => Value::Text(value.clone()),
        Field::Bytes(value) => Value::Bytes(value.clone()),
        Field::Message(value) => fields_of(value),
        Field::List(values) => list(values.iter().map(value_of)),
        // No response of etcd's has fields of these types.
        Field::F32(_) | Field::F64(_) | Field::Map(_) => Value::Null,
    }
}
