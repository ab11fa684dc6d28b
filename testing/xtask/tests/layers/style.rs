//! Checks the rules of STYLE.md that rustfmt and clippy leave out.

use std::path::Path;
use std::process::Command;

const STYLE: &str = include_str!("../../../../STYLE.md");

/// The same as `max_width` in rustfmt.toml. rustfmt wraps neither comments nor strings.
const COLUMNS_MAX: usize = 110;

#[test]
fn lines_of_rust_fit_the_width() {
    let mut wide = Vec::new();
    for (path, source) in sources() {
        let lines = (1..).zip(source.lines()).filter(|(_, line)| is_too_wide(line));
        wide.extend(lines.map(|(number, _)| format!("{path}:{number}")));
    }
    assert!(wide.is_empty(), "wrap these lines at {COLUMNS_MAX} columns: {wide:#?}");
}

#[test]
fn product_avoids_the_banned_words() {
    let rows = STYLE.lines().skip_while(|line| *line != "| write | not |").skip(2);
    let cells = rows.map_while(|row| row.trim_end_matches('|').split('|').nth(2));
    let banned: Vec<_> = cells.flat_map(|cell| cell.split(',')).map(str::trim).collect();
    assert!(banned.contains(&"founder"), "the table was not found");

    let mut found = Vec::new();
    for (path, source) in sources() {
        if !path.starts_with("crates/") || path.contains("/tests") {
            continue;
        }
        let product = source.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
        let used = words(product).into_iter().filter(|word| banned.contains(&word.as_str()));
        found.extend(used.map(|word| format!("{path}: {word}")));
    }
    assert!(found.is_empty(), "STYLE.md has better words: {found:#?}");
}

#[test]
fn words_are_found_in_names_and_comments_but_not_in_strings() {
    let source = "// Ours.\nfn ask_peer(_: IsFounder) { \"a \\\" folder\"; '\"'; URL }";
    assert_eq!(words(source), ["ours", "fn", "ask", "peer", "is", "founder", "url"]);
}

/// A table row and a raw string can't be wrapped.
fn is_too_wide(line: &str) -> bool {
    let is_row = line.trim_start().trim_start_matches(['/', '!', ' ']).starts_with('|');
    line.chars().count() > COLUMNS_MAX
        && !is_row
        && !["r#\"", " r\"", "(r\""].iter().any(|it| line.contains(it))
}

/// The words of names and comments, in lower case. Strings are left out, because released output and file
/// formats must not change.
fn words(source: &str) -> Vec<String> {
    let literal_or_comment = regex::Regex::new(r#"(//.*)|'\\?"'|"(?s:\\.|[^"\\])*""#).expect("a pattern");
    let word = regex::Regex::new("[A-Z]?[a-z]+|[A-Z]+").expect("a pattern");
    let text = literal_or_comment.replace_all(source, " $1");
    word.find_iter(&text).map(|word| word.as_str().to_lowercase()).collect()
}

/// The path and text of each Rust file that is not generated.
fn sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut find = Command::new("find");
    find.args(["crates", "testing", "(", "-name", "generated", "-o", "-name", "target", ")", "-prune"]);
    let listed = find.args(["-o", "-name", "*.rs", "-print"]).current_dir(&root).output().expect("find runs");
    let paths = String::from_utf8(listed.stdout).expect("the paths are text");
    assert!(!paths.is_empty(), "the sources were not found");
    let read = |path: &str| (path.to_owned(), std::fs::read_to_string(root.join(path)).expect("text"));
    paths.lines().map(read).collect()
}
