//! Writes a tree as Go's `encoding/json` does: on one line, bytes in base64, and `<`, `>` and `&` escaped.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Serialize, Serializer};

use super::tree::Value;

pub fn render(tree: &Value) -> Vec<u8> {
    let mut json = serde_json::to_string(tree).expect("the keys of maps are texts");
    // Go also escapes characters that are special in HTML and JavaScript. A global replacement is safe,
    // because in JSON they occur only inside strings.
    for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        json = json.replace(special, &format!("\\u{:04x}", u32::from(special)));
    }
    (json + "\n").into_bytes()
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Value::Null => out.serialize_unit(),
            Value::Bool(value) => value.serialize(out),
            Value::Int(value) => value.serialize(out),
            Value::Uint(value) => value.serialize(out),
            Value::Text(text) => text.serialize(out),
            Value::Bytes(bytes) => BASE64_STANDARD.encode(bytes).serialize(out),
            Value::List(values) => values.serialize(out),
            Value::Map(entries) => out.collect_map(entries.iter().map(|(name, value)| (name, value))),
        }
    }
}
