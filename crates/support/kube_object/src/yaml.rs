//! Writes JSON as YAML in the layout of kubectl: names in order, and a text of several lines as a block.

use serde_json::Value;
use types::print::quoted;

pub fn render(value: &Value) -> String {
    let mut out = String::new();
    write(value, 0, &mut out);
    out
}

/// Writes a value from the current position on. `indent` applies to its further lines.
fn write(value: &Value, indent: usize, out: &mut String) {
    let margin = " ".repeat(indent);
    match value {
        Value::Object(entries) if !entries.is_empty() => {
            let mut entries = Vec::from_iter(entries);
            entries.sort_unstable_by_key(|(name, _)| *name);
            for (number, (name, value)) in entries.into_iter().enumerate() {
                *out += &format!("{}{}:", if number > 0 { &margin } else { "" }, scalar(name));
                let (separator, indent) = match value {
                    Value::Object(inner) if !inner.is_empty() => (format!("\n{margin}  "), indent + 2),
                    Value::Array(inner) if !inner.is_empty() => (format!("\n{margin}"), indent),
                    _ => (" ".to_owned(), indent + 2),
                };
                *out += &separator;
                write(value, indent, out);
            }
        }
        Value::Array(values) if !values.is_empty() => {
            for (number, value) in values.iter().enumerate() {
                *out += &format!("{}- ", if number > 0 { &margin } else { "" });
                write(value, indent + 2, out);
            }
        }
        Value::String(text) if is_block(text) => {
            *out += if text.ends_with('\n') { "|\n" } else { "|-\n" };
            text.lines().for_each(|line| *out += &format!("{margin}{line}\n"));
        }
        Value::String(text) => *out += &format!("{}\n", scalar(text)),
        other => *out += &format!("{other}\n"),
    }
}

/// A block can't have escapes, and would need indicators for white space at its ends.
fn is_block(text: &str) -> bool {
    text.contains('\n')
        && !text.starts_with(char::is_whitespace)
        && !text.ends_with("\n\n")
        && text
            .chars()
            .all(|it| matches!(it, '\n' | '\t') || is_printable(it))
}

/// Quotes a text if YAML might read it as something else.
fn scalar(text: &str) -> String {
    const WORDS: [&str; 9] = ["true", "false", "yes", "no", "on", "off", "y", "n", "null"];
    let is_number_or_time = text
        .chars()
        .all(|it| it.is_ascii_digit() || "+-.:_eETZ ".contains(it))
        || ["0x", "0o", "0b"].iter().any(|base| text.starts_with(base));
    let is_plain = text.starts_with(|it: char| it.is_alphanumeric() || "/_($".contains(it))
        && text.chars().all(is_printable)
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains(" #")
        && !is_number_or_time
        && !WORDS.iter().any(|word| word.eq_ignore_ascii_case(text));
    if is_plain {
        text.to_owned()
    } else {
        quoted(text.as_bytes())
    }
}

fn is_printable(character: char) -> bool {
    matches!(character, ' '..='~') || character.escape_debug().len() == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_keeps_the_types_and_the_lines_of_texts() {
        let json = serde_json::json!({
            "a": ["1", 1, "on", "", "nginx:1.27", "x: y", [], {"b": {}, "c": [null]}],
            "file": "one\n  two\n",
            "odd\n": "\u{202e}\n",
        });
        let expected = r#"a:
- "1"
- 1
- "on"
- ""
- nginx:1.27
- "x: y"
- []
- b: {}
  c:
  - null
file: |
  one
    two
"odd\n": "\u202e\n"
"#;
        assert_eq!(render(&json), expected);
    }
}
