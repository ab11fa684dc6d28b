use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;

use super::{KeyFile, write};

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

fn written(prefix: &[u8], pairs: &Pairs) -> String {
    let entries = pairs.iter().map(|(key, value)| write::entry(key, value));
    write::start(prefix, &[]) + &String::from_iter(entries) + &write::end(&[])
}

fn pairs_of(file: KeyFile) -> Pairs {
    file.into_pairs().map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

fn pairs(texts: &[(&str, &str)]) -> Pairs {
    texts.iter().map(|(key, value)| (key.as_bytes().to_vec(), value.as_bytes().to_vec())).collect()
}

/// A file in which `lines` begin on line 4.
fn with_keys(lines: &str) -> String {
    format!("version: 1\nprefix: a\nkeys:\n{lines}\nend: true\n")
}

/// Any bytes, any text, or text of pieces that mean something in YAML.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let marks = "a|a|b c|\n|\n|\n| |  |\t|\r|:|: | #|#|-|- |---|...|?|'|\"|\\|~|&|*|!|>|%|@|`|,|[|]|{|}|<<|=|\
                 null|007|1.10|end: true|節|\u{3000}|\u{85}|\u{a0}|\u{2028}|\u{feff}|\u{fffe}|\0|\u{e0001}";
    let pieces = Vec::from_iter(marks.split('|').chain(["|"]));
    prop_oneof![
        1 => vec(any::<u8>(), 0..8),
        1 => vec(any::<char>(), 0..4).prop_map(|text| String::from_iter(text).into_bytes()),
        1 => (990..1030_usize).prop_map(|length| vec![b'k'; length]),
        12 => vec(select(pieces), 0..6).prop_map(|pieces| pieces.concat().into_bytes()),
    ]
}

proptest! {
    #[test]
    fn key_file_gives_back_any_keys_and_values(mut pairs in btree_map(bytes(), bytes(), 0..12)) {
        pairs.remove(&b""[..]);
        let text = written(b"", &pairs);
        let from_windows = text.replace('\n', "\r\n");
        for text in [text, from_windows] {
            prop_assert_eq!(KeyFile::parse(&text).map(pairs_of), Ok(pairs.clone()), "{}", text);
        }
    }

    #[test]
    fn key_file_gives_back_any_prefix(prefix in bytes()) {
        let file = KeyFile::parse(&written(&prefix, &Pairs::new()));
        prop_assert_eq!(file.map(|it| it.prefix().to_vec()), Ok(prefix));
    }
}

#[test]
fn key_file_is_readable_and_refused_if_cut_anywhere() {
    let mut pairs = pairs(&[
        ("/a/json", r#"{"it's":1}"#),
        ("/a/lines", "one\n\n  end: true\n"),
        ("/a/port", "8080"),
        ("/a/text", "節 b"),
        ("/a/\u{200b}", "a \nb"),
    ]);
    pairs.insert(b"/a/bytes".into(), vec![0xff, 0]);
    let text = written(b"/a/", &pairs);
    let expected = r#"version: 1
prefix: /a/
keys:
  /a/bytes: !!binary /wA=
  /a/json: '{"it''s":1}'
  /a/lines: |
    one

      end: true
  /a/port: "8080"
  /a/text: 節 b
  "/a/\u200b": "a \nb"
end: true
"#;
    assert_eq!(text, expected);
    for (end, _) in text.trim_end().char_indices() {
        assert!(KeyFile::parse(&text[..end]).is_err(), "{}", &text[..end]);
    }
}

#[test]
fn typed_values_stay_the_text_that_was_typed() {
    for typed in ["8080", "007", "1.10", "no", "null", "~", "0x1f", "1e3", "2026-01-01", "12:30", "True"] {
        let file = KeyFile::parse(&with_keys(&format!("  # Why.\n  a: {typed}  # And why.\n")));
        assert_eq!(file.map(pairs_of), Ok(pairs(&[("a", typed)])));
    }
    let json = r#"{"keys": {"b": 1.0, "a": ""}, "prefix": "", "version": 1, "end": true}"#;
    assert_eq!(KeyFile::parse(json).map(pairs_of), Ok(pairs(&[("a", ""), ("b", "1.0")])));
}

#[test]
fn value_may_have_several_lines_unless_one_could_be_a_key() {
    for (typed, value) in
        [("one\n    two", "one two"), ("|\n    ab: 1", "ab: 1\n"), ("!!binary YWJj\n    aGk=", "abchi")]
    {
        let file = KeyFile::parse(&with_keys(&format!("  a: {typed}\n  ac: '2'\n  ad: 3")));
        assert_eq!(file.map(pairs_of), Ok(pairs(&[("a", value), ("ac", "2"), ("ad", "3")])));
    }
}

#[test]
fn mistakes_in_a_key_file_are_refused_with_their_line() {
    let whole = with_keys("  a: 1");
    for (text, line, reason) in [
        (with_keys("  ab: 1\n  ac: 2\n  'ab': 1"), Some(6), "already on line 4"),
        (with_keys("  a: 1\n  !!binary YQ==: 1"), Some(5), "already on line 4"),
        (with_keys("  a:\n    b: secret"), Some(4), "nested map"),
        (with_keys("  a: {\"b\": \"secret\"}"), Some(4), "nested map"),
        (with_keys("  a: [secret]"), Some(4), "a list"),
        (with_keys("  a: 1\n  b: secret"), Some(5), "outside the prefix"),
        (with_keys("  a: #secret\n  ab: 1"), Some(4), "no value"),
        (with_keys("  a: &secret b\n  ab: *secret"), Some(4), "aliases"),
        (with_keys("  a: *secret"), Some(4), "invalid YAML"),
        (with_keys("  a: !secret"), Some(4), "tags"),
        (with_keys("  a: !!binary secret!"), Some(4), "Base64"),
        (with_keys("  a: secret: b"), Some(4), "invalid YAML"),
        (whole.replace("version: ", "version:\u{a0}"), Some(1), "line 1 has the invisible character U+00A0"),
        (with_keys("  a\u{a0}: secret"), Some(4), "ends with an invisible character"),
        (with_keys("  - a: secret"), Some(4), "not a map"),
        (with_keys("a: secret"), Some(4), "not a field"),
        (with_keys("prefix: b"), Some(4), "repeated"),
        (with_keys("  a: secret\n    ab:2"), Some(5), "continues the value of line 4"),
        (with_keys("  a: secret\n\n    ab=2").replace('\n', "\r\n"), Some(6), "continues the value"),
        (with_keys("  a: secret\n    ab:2").replace('\n', "\r"), Some(5), "continues the value"),
        (with_keys("  a: !!str secret\n    'ab':2"), Some(5), "continues the value"),
        (with_keys("  a: 'secret\n   ab: 2'"), Some(5), "continues the value"),
        (with_keys("  a: \"secret\n   ab: 2\""), Some(5), "continues the value"),
        (
            "keys:\n  a: 1\n   ab:2\nprefix: a\nversion: 1\nend: true".to_owned(),
            Some(3),
            "continues the value",
        ),
        (format!("{whole}  ab: secret\n"), Some(6), "after its end"),
        (format!("{whole}\n# More.\n  ab: secret\n"), Some(8), "after its end"),
        (whole.replace("true", "false"), Some(5), "cut short"),
        (whole.repeat(2), Some(6), "after its end"),
        (format!("{whole}---\n{whole}"), Some(6), "after its end"),
        (whole.replace("version: 1", "version: 2"), Some(1), "version 1"),
        (whole.replace("prefix: a", "prefix:"), Some(2), "no value"),
        (whole.replace("prefix: a\n", ""), None, "no field prefix"),
        (whole.replace("end: true\n", ""), None, "cut short"),
        (with_keys("<<<<<<< HEAD\n  a: secret\n=======\n  a: 2\n>>>>>>> b"), Some(4), "conflict marker"),
        (with_keys(&format!("  a: {}\n    ab:2", "secret ".repeat(12))), Some(5), "continues the value"),
        (with_keys(&format!("  a: '{}\n  ab: 2'", "secret ".repeat(12))), Some(5), "continues the value"),
        (with_keys("  a: 'secret\n\n  ab: 2'"), Some(6), "continues the value"),
        (with_keys("exclude: ab"), Some(4), "not a list"),
        (with_keys("exclude: ['ab,ac']").replace("true", "with-exclusions"), None, "miss its keys"),
        (with_keys("exclude: [b]").replace("true", "with-exclusions"), None, "outside the prefix"),
        (with_keys("exclude: [ab]"), None, "must close with end: with-exclusions"),
        (with_keys("exclude: [ab]").replace("end: true\n", ""), None, "not close with end: with-exclusions"),
        (whole.replace("true", "with-exclusions"), None, "no field exclude"),
        ("# Nothing.\n".to_owned(), None, "empty"),
    ] {
        let problem = KeyFile::parse(&text).unwrap_err();
        let is_right = problem.line == line && problem.text.contains(reason);
        assert!(is_right && !problem.text.contains("secret"), "{text}: {problem:?}");
    }
}

#[test]
fn key_in_quotes_may_end_with_an_invisible_character() {
    let file = KeyFile::parse(&with_keys("  'a\u{a0}': 1")).unwrap();
    assert_eq!(pairs_of(file), pairs(&[("a\u{a0}", "1")]));
}

#[test]
fn renaming_replaces_the_prefix_and_leaves_no_empty_key() {
    let file = || KeyFile::parse(&with_keys("  aa: 2\n  a: 1")).unwrap();
    assert_eq!(file().renamed("b/".into()).map(pairs_of), Ok(pairs(&[("b/", "1"), ("b/a", "2")])));
    assert_eq!(file().renamed(Vec::new()).unwrap_err().line, Some(5));
}

#[test]
fn fields_may_have_any_order_in_which_a_cut_is_detected() {
    let fields =
        ["end: with-exclusions\n", "version: 1\n", "exclude:\n- ax\n", "keys:\n  ab: 12\n", "prefix: a\n"];
    let mut orders: Vec<Vec<&str>> = vec![Vec::new()];
    for field in fields {
        let with_field = |order: &Vec<&'static str>| {
            Vec::from_iter((0..=order.len()).map(|at| [&order[..at], &[field], &order[at..]].concat()))
        };
        orders = orders.iter().flat_map(with_field).collect();
    }
    for order in orders {
        let text = order.concat();
        let expected = fields[..2].contains(&order[4]).then(|| pairs(&[("ab", "12")]));
        assert_eq!(KeyFile::parse(&text).map(pairs_of).ok(), expected, "{text}");
        for end in 0..text.trim_end().len() {
            assert!(KeyFile::parse(&text[..end]).is_err(), "{}", &text[..end]);
        }
    }
}

#[test]
fn values_that_a_tool_has_wrapped_are_accepted() {
    let long = "word ".repeat(14) + "end";
    for prefix in ["/app/", "''"] {
        for (typed, value) in [
            ("java -jar\n    /app/server.jar".to_owned(), "java -jar /app/server.jar".to_owned()),
            (format!("{long}\n    /app/run --listen=host:80"), format!("{long} /app/run --listen=host:80")),
            (format!("{long}\n    /app/lib:/lib"), format!("{long} /app/lib:/lib")),
            (format!("'{long}\n    \"/app/b\": 1}}'"), format!("{long} \"/app/b\": 1}}")),
            ("'a: 1\n\n    b: 2'".to_owned(), "a: 1\nb: 2".to_owned()),
        ] {
            let text = format!("end: true\nkeys:\n  /app/a: {typed}\nprefix: {prefix}\nversion: 1\n");
            assert_eq!(KeyFile::parse(&text).map(pairs_of), Ok(pairs(&[("/app/a", &value)])), "{text}");
        }
    }
}
