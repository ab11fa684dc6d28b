//! Generates the tables of `docs/reference/flags.md` and the Helm chart's list of flags from the flag
//! definitions, and tests that both are up to date.

use std::collections::BTreeSet;
use std::{env, fs};

use super::removed::REMOVED;
use super::{FLAGS, Flag, Support};

/// The page's path, relative to this crate's directory, where Cargo runs the tests.
const PAGE: &str = "../../../docs/reference/flags.md";
/// The line of the page that separates the handwritten introduction from the generated tables.
const MARK: &str = "<!-- The rest of this page is generated from crates/member/settings/src/flags.rs. -->\n";
/// The keys that the chart accepts in its value `config`.
const CHART_LIST: &str = "../../../deploy/helm/files/flags.txt";
/// Settings that have a variable, but are in neither the table of flags nor that of removed flags.
const OTHER_SETTINGS: [&str; 3] = ["log-output", "root-password", "root-password-file"];

#[test]
fn flags_page_is_up_to_date() {
    let page = fs::read_to_string(PAGE).expect("the page exists");
    let (introduction, _) = page.split_once(MARK).expect("the page has the mark");
    check_or_update(PAGE, &format!("{introduction}{MARK}{}", tables()));
    check_or_update(CHART_LIST, &chart_list());
}

fn check_or_update(path: &str, generated: &str) {
    if env::var_os("KEELSON_UPDATE_DOCS").is_some() {
        return fs::write(path, generated).expect("the file is writable");
    }
    assert!(
        fs::read_to_string(path).expect("the file exists") == generated,
        "{} is stale; run `KEELSON_UPDATE_DOCS=1 cargo test -p etcd --bin etcd flags_page`",
        path.trim_start_matches("../")
    );
}

/// The chart looks a key up without the prefix `experimental-`. Names with a dot exist only in configuration
/// files.
fn chart_list() -> String {
    let removed = REMOVED.iter().map(|(name, _)| name.trim_start_matches("experimental-"));
    let others = removed.filter(|name| !name.contains('.')).chain(OTHER_SETTINGS);
    let names: BTreeSet<String> = FLAGS.iter().map(Flag::name).chain(others.map(str::to_owned)).collect();
    names.into_iter().map(|name| name + "\n").collect()
}

fn tables() -> String {
    let table = |flags: &[Flag]| {
        let (group, rows) = (flags[0].group, flags.iter().map(row).collect::<String>());
        format!("\n## {group}\n\n| flag | default | meaning |\n|---|---|---|\n{rows}")
    };
    FLAGS.chunk_by(|a, b| a.group == b.group).map(table).collect()
}

fn row(flag: &Flag) -> String {
    let name = flag.name();
    let default = match flag.default {
        "" => String::new(),
        default => format!("`{default}`"),
    };
    let effect = match flag.support {
        Support::Served => "",
        Support::Inert(_) => "**No effect.** ",
    };
    let help = flag.help.split(' ').map(markdown).collect::<Vec<_>>().join(" ");
    let key = match flag.key() {
        Some(key) if key != name => format!(" Key: `{key}`."),
        None if flag.extra_keys().is_empty() => " No key.".to_owned(),
        _ => String::new(),
    };
    format!("| `--{name}` | {default} | {effect}{help}{key} |\n")
}

/// Converts a word of a help text to Markdown. A flag name is formatted as code.
fn markdown(word: &str) -> String {
    let (name, punctuation) = word.split_at(word.trim_end_matches(['.', ',', ';']).len());
    if name.starts_with("--") {
        format!("`{name}`{punctuation}")
    } else {
        word.replace('*', r"\*").replace('|', r"\|").replace('<', r"\<")
    }
}
