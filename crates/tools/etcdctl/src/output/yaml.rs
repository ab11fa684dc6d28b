//! Writes a tree as YAML, for people: keys and values are text, or base64 if they are not UTF-8.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kube_object::Yaml;

use super::tree::Value;

pub fn render(tree: &Value, hex: bool) -> Vec<u8> {
    format!("---\n{}", convert(tree, hex).render()).into_bytes()
}

fn convert(value: &Value, hex: bool) -> Yaml {
    Yaml::Scalar(match value {
        Value::Map(entries) => {
            return Yaml::Map(entries.iter().map(|(name, it)| (plain(name), convert(it, hex))).collect());
        }
        Value::List(values) => return Yaml::List(values.iter().map(|it| convert(it, hex)).collect()),
        Value::Null => "null".into(),
        Value::Bool(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Uint(value) => value.to_string(),
        Value::Text(text) => plain(text),
        Value::Bytes(bytes) if hex => plain(&cli::output::hex(bytes)),
        Value::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => plain(text),
            Err(_) => format!("!!binary {:?}", BASE64_STANDARD.encode(bytes)),
        },
    })
}

/// Formats a string as a YAML scalar, quoted if YAML could parse the bare text as something else.
fn plain(text: &str) -> String {
    const WORDS: [&str; 9] = ["true", "false", "yes", "no", "on", "off", "null", "y", "n"];
    let safe = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '/');
    let begins = text.starts_with(|c: char| c.is_ascii_alphabetic() || matches!(c, '_' | '/'));
    let lower = text.to_ascii_lowercase();
    if begins && text.chars().all(safe) && !WORDS.contains(&lower.as_str()) {
        text.to_owned()
    } else {
        in_quotes(text)
    }
}

fn in_quotes(text: &str) -> String {
    let mut out = String::from("\"");
    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            _ if character.is_control() || matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}') => {
                out.push_str(&format!("\\u{:04x}", character as u32));
            }
            _ => out.push(character),
        }
    }
    out.push('"');
    out
}
