//! Writes YAML in the layout of kubectl.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_saphyr::DoubleQuoted;

/// Converts JSON to YAML. Like kubectl, it sorts the keys and shows multi-line text as a block scalar.
pub(crate) fn to_yaml(value: &Value) -> String {
    // A folded line would make a small change look like a large one in a diff.
    let options = serde_saphyr::ser_options! { folded_wrap_chars: usize::MAX };
    serde_saphyr::to_string_with_options(&Shown(value), options).expect("all JSON has a YAML form")
}

struct Shown<'a>(&'a Value);

impl Serialize for Shown<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Object(entries) => {
                BTreeMap::from_iter(entries.iter().map(|(name, it)| (name, Shown(it)))).serialize(serializer)
            }
            Value::Array(values) => serializer.collect_seq(values.iter().map(Shown)),
            // The library would write a block scalar, which kubectl and libyaml reject if it begins with a
            // tab.
            Value::String(text) if text.trim_start_matches('\n').starts_with('\t') => {
                DoubleQuoted(text).serialize(serializer)
            }
            other => other.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_keeps_the_types_and_the_lines_of_texts() {
        let json = serde_json::json!({
            "a": ["1", 1, "on", "", "nginx:1.27", "1:20", "x: y", [], {"b": {}, "c": [null]}],
            "file": "one\n  two\n",
            "odd\n": "\x1b\n",
            "tabs": ["\tone\ntwo", "\n\tone"],
        });
        let expected = r#"a:
- "1"
- 1
- "on"
- ""
- nginx:1.27
- "1:20"
- "x: y"
- []
- b: {}
  c:
  - null
file: |
  one
    two
"odd\n": "\e\n"
tabs:
- "\tone\ntwo"
- "\n\tone"
"#;
        assert_eq!(to_yaml(&json), expected);
    }

    #[test]
    fn yaml_does_not_fold_long_text() {
        let long = ["word"; 100].join(" ");
        assert_eq!(to_yaml(&serde_json::json!({"a": long})), format!("a: {long}\n"));
    }
}
