//! The page of test results. It is also their only record, so a new result is merged with its rows.

use std::collections::BTreeMap;
use std::{fs, io};

use super::suites::{SUITES, Suite};

pub(super) const PAGE: &str = "docs/reference/test-results.md";

const RELEASE: &str = env!("CARGO_PKG_VERSION");

const INTRODUCTION: &str = "\
`cargo xtask results` generates this page from the output of the suites that \
[CI](../internals/testing.md#ci) does not run. They ran one at a time
on a machine with two virtual cores. Unless a row names another release, etcd has the version that Keelson \
reports. [Testing](../internals/testing.md#suites) explains how to
repeat them, and [Data safety](../start/safety.md#known-failures) lists the known failures.

| Suite | What it checks | Command | Result | Commit |
|---|---|---|---|---|
";

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Row {
    pub(super) command: String,
    pub(super) result: String,
    pub(super) commit: String,
}

/// The rows of the suites that have run, by their names.
type Rows = BTreeMap<String, Row>;

pub(super) fn record(name: &str, row: Row) -> io::Result<()> {
    let mut rows = parse(&fs::read_to_string(PAGE)?);
    rows.insert(name.to_owned(), row);
    fs::write(PAGE, render(&rows))
}

fn title() -> String {
    format!("# Test results for {RELEASE}\n")
}

/// The results of another release are dropped.
fn parse(page: &str) -> Rows {
    let parse_row = |line: &str| {
        let cells = Vec::from_iter(line.split('|').map(|cell| cell.trim().trim_matches('`').to_owned()));
        let [_, name, _, command, result, commit, _] = <[String; 7]>::try_from(cells).ok()?;
        let is_result = SUITES.iter().any(|suite| suite.name == name) && !commit.is_empty();
        is_result.then_some((name, Row { command, result, commit }))
    };
    page.strip_prefix(&title()).unwrap_or_default().lines().filter_map(parse_row).collect()
}

fn render(rows: &Rows) -> String {
    let render_row = |suite: &Suite| {
        let outcome = match rows.get(suite.name) {
            Some(Row { command, result, commit }) => {
                format!("`{command}` | {} | `{commit}`", result.replace('|', "/"))
            }
            None => "| **Not run on this release.** |".to_owned(),
        };
        format!("| `{}` | {} | {outcome} |\n", suite.name, suite.checks)
    };
    format!("{}\n{INTRODUCTION}{}", title(), String::from_iter(SUITES.iter().map(render_row)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_keeps_the_results_of_its_release_only() {
        let row = Row { command: "cargo xtask fuzz".into(), result: "Passed.".into(), commit: "0a1b".into() };
        let rows = Rows::from([("fuzz".to_owned(), row)]);
        let page = render(&rows);
        assert_eq!(parse(&page), rows);
        assert_eq!(parse(&page.replacen(RELEASE, "0.1.0", 1)), Rows::new());
    }

    /// After a change of the suites or of the release, `UPDATE=1 cargo test -p xtask` writes the page again.
    #[test]
    fn page_of_test_results_is_up_to_date() {
        let path = crate::repository().join(PAGE);
        let expected = render(&parse(&fs::read_to_string(&path).unwrap()));
        if std::env::var_os("UPDATE").is_some() {
            fs::write(&path, &expected).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), expected);
    }
}
