//! Formats `json` and `yaml`.
//!
//! Results that can have any number of keys are written directly, by the rules of [`tree`]: fields in the
//! order of the .proto file, and without zero values. All other results become a tree first.

use cli::encoder::Encoder;
use proto::etcdserverpb::{self as pb, response_op::Response};
use proto::mvccpb::KeyValue;

use super::model::Output;
use super::tree::{self, Value};
use crate::key_tree::{KeyTree, Usage};

pub fn write(out: &mut Encoder, output: &Output, hex: bool) {
    match output {
        Output::Put(m) => put(out, m),
        Output::Get(m) => range(out, m),
        Output::Delete(m) => delete(out, m),
        Output::Txn(m) => txn(out, m),
        Output::Tree(keys) => key_tree(out, keys),
        Output::Usage(all) => usages(out, all),
        _ => tree::of(output, hex).encode(out),
    }
}

impl Value {
    pub fn encode(&self, out: &mut Encoder) {
        match self {
            Value::Null => out.null(),
            Value::Bool(value) => out.bool(*value),
            Value::Int(value) => out.int(*value),
            Value::Uint(value) => out.uint(*value),
            Value::Text(text) => out.text(text),
            Value::Bytes(bytes) => out.bytes(bytes),
            Value::Pair(it) => pair(out, it),
            Value::List(values) => {
                out.begin_list();
                values.iter().for_each(|value| value.encode(out));
                out.end();
            }
            Value::Map(entries) => {
                out.begin_map();
                entries.iter().for_each(|(name, value)| value.encode(out.name(name)));
                out.end();
            }
        }
    }
}

/// Begins the map of a response, and writes its header.
pub fn begin_response(out: &mut Encoder, header: Option<pb::ResponseHeader>) {
    out.begin_map();
    if let Some(header) = header {
        tree::header(header).encode(out.name("header"));
    }
}

pub fn pair(out: &mut Encoder, pair: &KeyValue) {
    out.begin_map();
    bytes(out, "key", &pair.key);
    int(out, "create_revision", pair.create_revision);
    int(out, "mod_revision", pair.mod_revision);
    int(out, "version", pair.version);
    bytes(out, "value", &pair.value);
    int(out, "lease", pair.lease);
    out.end();
}

/// Writes the fields of a range's response that follow its keys, and ends the map.
pub fn range_end(out: &mut Encoder, more: bool, count: i64) {
    flag(out, "more", more);
    int(out, "count", count);
    out.end();
}

fn put(out: &mut Encoder, m: &pb::PutResponse) {
    begin_response(out, m.header);
    m.prev_kv.iter().for_each(|previous| pair(out.name("prev_kv"), previous));
    out.end();
}

fn range(out: &mut Encoder, m: &pb::RangeResponse) {
    begin_response(out, m.header);
    list(out, "kvs", &m.kvs, pair);
    range_end(out, m.more, m.count);
}

fn delete(out: &mut Encoder, m: &pb::DeleteRangeResponse) {
    begin_response(out, m.header);
    int(out, "deleted", m.deleted);
    list(out, "prev_kvs", &m.prev_kvs, pair);
    out.end();
}

fn txn(out: &mut Encoder, m: &pb::TxnResponse) {
    begin_response(out, m.header);
    flag(out, "succeeded", m.succeeded);
    list(out, "responses", &m.responses, operation);
    out.end();
}

fn operation(out: &mut Encoder, operation: &pb::ResponseOp) {
    out.begin_map();
    if let Some(response) = &operation.response {
        out.name("Response").begin_map();
        match response {
            Response::ResponseRange(m) => range(out.name("response_range"), m),
            Response::ResponsePut(m) => put(out.name("response_put"), m),
            Response::ResponseDeleteRange(m) => delete(out.name("response_delete_range"), m),
            Response::ResponseTxn(m) => txn(out.name("response_txn"), m),
        }
        out.end();
    }
    out.end();
}

/// Leaves the last maps and lists for [`Encoder::finish`] to end.
fn key_tree(out: &mut Encoder, tree: &KeyTree) {
    let begin_node = |out: &mut Encoder, name: &[u8], keys: u64| {
        out.begin_map();
        out.name("name").bytes(name);
        out.name("keys").uint(keys);
    };
    begin_node(out, tree.prefix(), tree.keys());

    // The level that a child of the previous node would have.
    let mut child_level = 0;
    for node in tree.nodes() {
        if node.level == child_level {
            out.name("children").begin_list();
        } else {
            // End the previous node, and then a list and a map for each level up to this node's.
            let levels_up = child_level - 1 - node.level;
            (0..=2 * levels_up).for_each(|_| out.end());
        }
        begin_node(out, node.name, node.keys);
        child_level = node.level + 1;
        if out.out.has_failed() {
            return;
        }
    }
}

fn usages(out: &mut Encoder, all: &[Usage]) {
    out.begin_list();
    for usage in all {
        out.begin_map();
        out.name("prefix").bytes(&usage.prefix);
        out.name("keys").uint(usage.keys);
        out.name("bytes").uint(usage.bytes);
        if let Some(quota) = usage.quota {
            out.name("quota_used_bytes").uint(quota.bytes);
            out.name("quota_bytes").uint(quota.quota_bytes);
        }
        out.end();
    }
    out.end();
}

fn list<T>(out: &mut Encoder, name: &str, items: &[T], write: fn(&mut Encoder, &T)) {
    if !items.is_empty() {
        out.name(name).begin_list();
        items.iter().for_each(|item| write(out, item));
        out.end();
    }
}

fn bytes(out: &mut Encoder, name: &str, value: &[u8]) {
    if !value.is_empty() {
        out.name(name).bytes(value);
    }
}

fn int(out: &mut Encoder, name: &str, value: i64) {
    if value != 0 {
        out.name(name).int(value);
    }
}

fn flag(out: &mut Encoder, name: &str, is_set: bool) {
    if is_set {
        out.name(name).bool(true);
    }
}
