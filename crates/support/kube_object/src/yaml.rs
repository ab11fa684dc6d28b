//! Writes YAML in the layout of kubectl.

use serde_json::Value;
use types::print::quoted;

/// A YAML tree, whose keys and scalars are already quoted.
pub(crate) enum Yaml {
    Map(Vec<(String, Yaml)>),
    List(Vec<Yaml>),
    Scalar(String),
}

impl Yaml {
    pub(crate) fn render(&self) -> String {
        self.text("") + "\n"
    }

    /// Renders the tree. `margin` is the indentation of every line except the first.
    fn text(&self, margin: &str) -> String {
        let (line, deeper) = (format!("\n{margin}"), format!("{margin}  "));
        let entry = |(name, value): &(String, Yaml)| match value {
            Yaml::Map(inner) if !inner.is_empty() => format!("{name}:{line}  {}", value.text(&deeper)),
            Yaml::List(inner) if !inner.is_empty() => format!("{name}:{line}{}", value.text(margin)),
            _ => format!("{name}: {}", value.text(&deeper)),
        };
        let (lines, empty): (Vec<_>, _) = match self {
            Yaml::Map(entries) => (entries.iter().map(entry).collect(), "{}"),
            Yaml::List(values) => (values.iter().map(|it| format!("- {}", it.text(&deeper))).collect(), "[]"),
            Yaml::Scalar(text) => return text.replace('\n', &line),
        };
        if lines.is_empty() { empty.into() } else { lines.join(&line) }
    }

    /// Converts JSON to YAML. Like kubectl, it sorts the keys and shows multi-line text as a block scalar.
    pub(crate) fn of(value: &Value) -> Yaml {
        match value {
            Value::Object(entries) => {
                let mut entries = Vec::from_iter(entries);
                entries.sort_unstable_by_key(|(name, _)| *name);
                Yaml::Map(entries.iter().map(|(name, it)| (scalar(name), Yaml::of(it))).collect())
            }
            Value::Array(values) => Yaml::List(values.iter().map(Yaml::of).collect()),
            Value::String(text) if is_block(text) => Yaml::Scalar(match text.strip_suffix('\n') {
                Some(lines) => format!("|\n{lines}"),
                None => format!("|-\n{text}"),
            }),
            Value::String(text) => Yaml::Scalar(scalar(text)),
            other => Yaml::Scalar(other.to_string()),
        }
    }
}

/// Whether YAML would read `text` without quotes as a boolean, null, a map or a comment, or would drop its
/// trailing space. Each writer must also check the first character, numbers and unprintable characters, for
/// which their styles differ.
pub fn yaml_misreads_unquoted(text: &str) -> bool {
    const WORDS: [&str; 9] = ["true", "false", "yes", "no", "on", "off", "y", "n", "null"];
    text.ends_with([' ', ':'])
        || text.contains(": ")
        || text.contains(" #")
        || WORDS.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// Whether a block scalar after `|` or `|-` would lose leading whitespace or trailing blank lines of `text`.
pub fn yaml_misreads_block(text: &str) -> bool {
    text.starts_with(char::is_whitespace) || text.ends_with("\n\n")
}

/// Whether `text` is multi-line and can be written as a block scalar, which can't contain escapes.
fn is_block(text: &str) -> bool {
    text.contains('\n')
        && !yaml_misreads_block(text)
        && text.chars().all(|it| matches!(it, '\n' | '\t') || is_printable(it))
}

/// Quotes `text` if YAML might read it as anything but that string.
fn scalar(text: &str) -> String {
    let is_number_or_time = text.chars().all(|it| it.is_ascii_digit() || "+-.:_eETZ ".contains(it))
        || ["0x", "0o", "0b"].iter().any(|base| text.starts_with(base));
    let is_plain = text.starts_with(|it: char| it.is_alphanumeric() || "/_($".contains(it))
        && text.chars().all(is_printable)
        && !is_number_or_time
        && !yaml_misreads_unquoted(text);
    if is_plain { text.to_owned() } else { quoted(text.as_bytes()) }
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
        assert_eq!(Yaml::of(&json).render(), expected);
    }
}
