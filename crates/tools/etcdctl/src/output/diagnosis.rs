//! Formats the findings of `doctor` as text or as a table.

use cli::terminal::{self, Line, Style, escape};
use doctor::{Finding, Language, Severity, Text};

use super::rows::Table;

#[derive(Debug)]
pub struct Diagnosis {
    /// The members that were examined.
    pub members: Vec<String>,
    pub findings: Vec<Finding>,
}

/// The maximum line width, even on wider terminals, because long lines are hard to read.
const WIDTH_MAX: usize = 100;
/// The indent of a finding's text: the width of the longest severity label, `CRITICAL`, plus a space.
const INDENT: usize = 9;

impl Diagnosis {
    pub fn to_text(&self) -> String {
        let (width, has_color) = (terminal::size().0.clamp(40, WIDTH_MAX), terminal::has_color());
        let mut lines = Vec::new();
        let mut findings =
            self.findings.iter().map(|finding| (finding, finding.text(Language::English))).peekable();
        while let Some((finding, text)) = findings.next() {
            let (severity, style) = severity(finding.severity);
            let mut problem = wrap(&text.problem, width - INDENT).into_iter();
            let first = problem.next().unwrap_or_default();
            lines.push(Line::styled(&format!("{severity:INDENT$}"), style).with(&first, Style::Bold));
            lines.extend(problem.map(|line| indented(&line, Style::Bold)));
            // Several members often have the same problem. If consecutive findings share a cause and cure,
            // print that text only after the last finding.
            let is_same = |next: &Text| (&next.cause, &next.cure) == (&text.cause, &text.cure);
            if findings.peek().is_some_and(|(_, next)| is_same(next)) {
                continue;
            }
            for (text, style) in [(&text.cause, Style::Plain), (&text.cure, Style::Green)] {
                let wrapped = wrap(text, width - INDENT);
                lines.extend(wrapped.iter().map(|line| indented(line, style)));
            }
            lines.push(Line::default());
        }
        lines.push(Line::plain(&self.summary()));
        lines.iter().map(|line| line.render(usize::MAX, has_color) + "\n").collect()
    }

    fn summary(&self) -> String {
        let examined = match &self.members[..] {
            [one] => format!("Examined {one}"),
            all => format!("Examined {} members ({})", all.len(), all.join(", ")),
        };
        let names = [
            (Severity::Critical, "critical", "critical"),
            (Severity::Warning, "warning", "warnings"),
            (Severity::Note, "note", "notes"),
        ];
        let found = names.into_iter().filter_map(|(severity, singular, plural)| {
            match self.findings.iter().filter(|finding| finding.severity == severity).count() {
                0 => None,
                1 => Some(format!("1 {singular}")),
                count => Some(format!("{count} {plural}")),
            }
        });
        match found.collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => format!("{examined}: no problems found"),
            found => format!("{examined}: {found}"),
        }
    }

    pub fn to_table(&self) -> Table {
        let row = |finding: &Finding| {
            let Text { problem, cure, .. } = finding.text(Language::English);
            let shown = [severity(finding.severity).0, finding.id, &problem, &cure];
            shown.map(escape).to_vec()
        };
        Table {
            header: vec!["GRAVITY", "ID", "PROBLEM", "CURE"],
            rows: self.findings.iter().map(row).collect(),
        }
    }
}

fn severity(severity: Severity) -> (&'static str, Style) {
    match severity {
        Severity::Critical => ("CRITICAL", Style::Red),
        Severity::Warning => ("WARNING", Style::Yellow),
        Severity::Note => ("NOTE", Style::Dim),
    }
}

fn indented(text: &str, style: Style) -> Line {
    Line::plain(&" ".repeat(INDENT)).with(text, style)
}

/// Escapes the invisible characters of `text`, and breaks it into lines.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    terminal::wrap(&escape(text), width)
}
