//! Builds a line of the audit log. Whatever a client sends, the result is a single line of JSON below 64 KiB.

use std::fmt::Write;

use bytes::Bytes;
use serde::Serialize;

use crate::printable;

/// Names and error texts are cut at this length. In JSON, one byte can take up to six.
const NAME_BYTES_MAX: usize = 512;
/// Keys are cut at this length.
const KEY_BYTES_MAX: usize = 1024;
/// The maximum size of a line's keys, as JSON. Further keys are only counted.
const KEYS_BYTES_MAX: usize = 32 << 10;

/// This mark ends a text that was cut.
const CUT: &str = "…";

/// A key or a range, and what the call does with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    pub op: &'static str,
    pub key: Bytes,
    pub range_end: Bytes,
}

#[derive(Default)]
pub(crate) struct Line {
    json: String,
    keys_bytes: usize,
}

impl Line {
    /// Adds a value whose size is bounded.
    pub(crate) fn add(&mut self, field: &str, value: impl Serialize) {
        self.add_json(field, &logging::harmless_json(&value));
    }

    /// Adds a text that comes from a client, and cuts it if it is too long.
    pub(crate) fn add_name(&mut self, field: &str, name: &[u8]) {
        self.add(field, shortened(name, NAME_BYTES_MAX));
    }

    /// Adds as many keys as fit, and returns how many were left out.
    pub(crate) fn add_keys(&mut self, field: &str, keys: &[Key]) -> usize {
        #[derive(Serialize)]
        struct Shown {
            op: &'static str,
            key: String,
            #[serde(skip_serializing_if = "String::is_empty")]
            range_end: String,
        }
        let mut shown = Vec::new();
        for key in keys {
            let key = logging::harmless_json(&Shown {
                op: key.op,
                key: shortened(&key.key, KEY_BYTES_MAX),
                range_end: shortened(&key.range_end, KEY_BYTES_MAX),
            });
            if self.keys_bytes + key.len() >= KEYS_BYTES_MAX {
                break;
            }
            self.keys_bytes += key.len() + 1;
            shown.push(key);
        }
        self.add_json(field, &format!("[{}]", shown.join(",")));
        keys.len() - shown.len()
    }

    pub(crate) fn finish(self) -> String {
        self.json + "}\n"
    }

    fn add_json(&mut self, field: &str, value: &str) {
        let separator = if self.json.is_empty() { '{' } else { ',' };
        let _ = write!(self.json, "{separator}\"{field}\":{value}");
    }
}

fn shortened(bytes: &[u8], max: usize) -> String {
    if bytes.len() > max { printable(&bytes[..max]) + CUT } else { printable(bytes) }
}
