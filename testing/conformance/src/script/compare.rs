//! Compares the responses of two servers to the same script.

use std::collections::BTreeSet;
use std::fmt::Write;

use crate::script::differences::Difference;

/// A call of a script, and the response of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The call as it is written in the script.
    pub call: String,
    /// The names of the differences that the script expects here.
    pub tags: BTreeSet<String>,
    /// The response as text, see [`crate::script::responses`].
    pub response: String,
}

/// Compares our server's responses with the real etcd's. Returns a description of all errors, which is empty
/// if there are none.
///
/// `differences` are the known ones. They are empty if a server is compared with itself. Then tags are
/// ignored.
pub fn compare(reference: &[Step], ours: &[Step], differences: &[Difference]) -> String {
    let mut report = String::new();
    for (step, ours) in reference.iter().zip(ours) {
        let mut expected = step.response.clone();
        for difference in differences.iter().filter(|difference| step.tags.contains(difference.name)) {
            let rewritten = (difference.rewrite)(&expected);
            if rewritten == expected {
                let _ = writeln!(report, "{}\n  the difference {} is gone", step.call, difference.name);
            }
            expected = rewritten;
        }
        if ours.response != expected {
            let _ = writeln!(report, "{}", step.call);
            differing_lines(&mut report, &expected, &ours.response);
        }
    }
    report
}

/// Appends the lines that only one of two responses has: `-` is the expected one, `+` the actual one.
fn differing_lines(report: &mut String, expected: &str, got: &str) {
    let (expected, got): (Vec<_>, Vec<_>) = (expected.lines().collect(), got.lines().collect());
    for line in 0..expected.len().max(got.len()) {
        let (left, right) = (expected.get(line), got.get(line));
        if left != right {
            for (sign, text) in [('-', left), ('+', right)] {
                if let Some(text) = text {
                    let _ = writeln!(report, "  {sign} {text}");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::differences::DIFFERENCES;

    fn step(call: &str, tag: Option<&str>, response: &str) -> Step {
        Step {
            call: call.into(),
            tags: tag.into_iter().map(str::to_owned).collect(),
            response: response.into(),
        }
    }

    const SHOUTS: Difference = Difference { name: "shouts", listed_as: "", rewrite: str::to_uppercase };

    #[test]
    fn compare_accepts_equal_responses() {
        let steps = [step("put a 1", None, "put: revision=2"), step("range a", None, "range: revision=2")];
        assert_eq!(compare(&steps, &steps, &[]), "");
    }

    #[test]
    fn compare_reports_the_line_that_differs() {
        let reference = [step("range a", None, "range: revision=2 count=1\n  \"a\" = \"1\" mod=2")];
        let ours = [step("range a", None, "range: revision=2 count=1\n  \"a\" = \"1\" mod=3")];
        let report = compare(&reference, &ours, DIFFERENCES);
        assert_eq!(report, "range a\n  -   \"a\" = \"1\" mod=2\n  +   \"a\" = \"1\" mod=3\n");
    }

    #[test]
    fn compare_requires_known_differences_exactly() {
        let reference = [step("status", Some("shouts"), "a")];
        assert_eq!(compare(&reference, &[step("status", None, "A")], &[SHOUTS]), "");
        assert!(compare(&reference, &[step("status", None, "a")], &[SHOUTS]).contains("- A\n  + a"));
    }

    #[test]
    fn compare_reports_differences_that_no_longer_exist() {
        let both = [step("status", Some("shouts"), "A")];
        assert!(compare(&both, &both, &[SHOUTS]).contains("the difference shouts is gone"));
    }
}
