//! JSON as Go's `encoding/json` writes it, for records that etcd members read and compare.

use serde::Serialize;

/// Like [`serde_json::to_string`], but escapes `<`, `>`, `&`, U+2028 and U+2029, as Go does by default. These
/// characters occur only inside JSON strings, so the whole output can be scanned for them.
pub(crate) fn to_go_json(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("strings, numbers and lists always have a JSON form");
    let special = |c| matches!(c, '<' | '>' | '&' | '\u{2028}' | '\u{2029}');
    if !json.contains(special) {
        return json;
    }
    let mut escaped = String::with_capacity(json.len() + 16);
    for c in json.chars() {
        if special(c) { escaped.push_str(&format!("\\u{:04x}", c as u32)) } else { escaped.push(c) }
    }
    escaped
}

/// Text as Go writes it into JSON: every byte that is not UTF-8 becomes a replacement character.
pub(crate) fn go_text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_strings_are_escaped_as_in_go() {
        assert_eq!(
            to_go_json(&"a<b>&\u{2028}\"\\/é\u{1}\n"),
            r#""a\u003cb\u003e\u0026\u2028\"\\/é\u0001\n""#
        );
    }
}
