//! The intended differences between the output of our `etcdctl` and `etcdutl`, and that of 3.7.5.
//!
//! The errors of our tools name the cause. [`in_common`] removes the differences from the output of both, so
//! that the rest has to be equal. Each rule describes what it removes; docs/reference/compat.md lists the
//! differences for users.

use std::sync::LazyLock;

use regex::Regex;

/// The beginnings of the lines in which our restore says what it has done.
const RESTORE_REPORT: [&str; 5] = [
    "  ! Created ",
    "  ! To read an earlier revision",
    "  ! If you restore again",
    "  ! Authentication is off in this data",
    "  ! To go back to the former directories",
];

/// Removes the intended differences from the output of a tool.
pub fn in_common(output: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    // After an error in a command line, etcd's tool prints the usage, and ours a suggestion.
    let is_mistake = output.lines().any(|line| MISTAKE.is_match(line));
    for line in output.lines() {
        // Our advice is on separate lines, which are indented below the error.
        let is_advice = line.starts_with("  !   ");
        let is_report = RESTORE_REPORT.iter().any(|start| line.starts_with(start));
        if is_advice || is_report || (is_mistake && !MISTAKE.is_match(line) && line.starts_with("  ")) {
            continue;
        }
        let line = causes(line);
        let is_repeated = is_mistake && lines.last() == Some(&line);
        if !(is_repeated || line.starts_with("  | Keelson version: ")) {
            lines.push(line);
        }
    }
    lines.join("\n")
}

/// Errors in a command line that each tool words differently.
static MISTAKE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        "^  ! Error: (unknown flag|unknown shorthand flag|unknown command|invalid txn request|unexpected \
         argument|flag needs an argument|invalid argument)",
    )
});

/// Normalizes errors of connections and of arguments, which our tools word differently.
fn causes(line: &str) -> String {
    static NOT_REACHED: LazyLock<Regex> =
        LazyLock::new(|| pattern(r"context deadline exceeded(: (http://)?CLIENT refused the connection)?$"));
    static TYPED: LazyLock<Regex> = LazyLock::new(|| {
        pattern(
            "^  ! Error: (bad TTL|bad lease ID|bad lease ID arg|bad member ID arg|malformed \
             comparison|invalid txn|invalid permission type|unknown consistency)[^a-z].*$",
        )
    });
    static REVISION: LazyLock<Regex> =
        LazyLock::new(|| pattern("^  ! Error: (bad revision|strconv.ParseInt: parsing).*$"));
    // If one of two flags is missing, etcd's tool names the wrong one.
    static PAIR: LazyLock<Regex> =
        LazyLock::new(|| pattern("^  ! Error: --(bump|mark)-[a-z]+ required if --.*$"));
    static RESOLVED: LazyLock<Regex> = LazyLock::new(|| pattern(r" \(resolved urls: .*\)$"));
    static FRAME: LazyLock<Regex> = LazyLock::new(|| pattern("rpc error: code = [A-Za-z]+ desc = "));
    let line = NOT_REACHED.replace(line, "NOT REACHED");
    let line = FRAME.replace(&line, "");
    let line = RESOLVED.replace(&line, "");
    let line = PAIR.replace(&line, "  ! Error: ONE OF A PAIR OF FLAGS");
    let line = MISTAKE_REST.replace(&line, "$1 ...");
    let line = REVISION.replace(&line, "  ! Error: NO NUMBER");
    TYPED.replace(&line, "  ! Error: $1 ...").into_owned()
}

static MISTAKE_REST: LazyLock<Regex> = LazyLock::new(|| pattern(&format!("({}).*", MISTAKE.as_str())));

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the pattern is written above")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_common_removes_only_known_differences() {
        assert_eq!(
            in_common(
                "  ! Error: context deadline exceeded: CLIENT refused the connection\n  !   Is etcd there?"
            ),
            "  ! Error: NOT REACHED"
        );
        let usage = "etcdctl: 1\n  | NAME:\n  |   get\n  ! Error: unknown flag: --x\n  !\n  ! Error: unknown \
                     flag: --x";
        assert_eq!(in_common(usage), "etcdctl: 1\n  ! Error: unknown flag ...");
        assert_eq!(
            in_common("  ! Error: etcdserver: lease not found"),
            "  ! Error: etcdserver: lease not found"
        );
    }
}
