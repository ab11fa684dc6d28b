//! A Markdown page and its commands.
//!
//! The word after `sh` on a fence determines how a block is run:
//!
//! | fence | |
//! |---|---|
//! | `sh` | to its end; it must succeed |
//! | `sh,retried` | again and again until it succeeds, as a person would after a moment |
//! | `sh,server` | in the background until the page ends; the next block waits until every `etcd` in it serves |
//! | `sh,fails` | to its end; it must fail |
//! | `sh,elsewhere` | not in tests, because it needs one of [`ELSEWHERE`] |
//!
//! A block of `text` directly after a block is its expected output. `…` stands for any text on a line, and on
//! a line of its own for any lines. It may leave out standard error. Blocks of other languages are not run;
//! `console` shows a session.
//!
//! A comment that begins with the line `<!-- test` has commands that readers don't see. They prepare a
//! situation, or do what the text asks for on other machines. `prelude.sh` has functions for them.

use std::fmt::Write;

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};
use regex::Regex;

/// Programs a block may need that no test can give it: other machines, root, registries.
pub const ELSEWHERE: [&str; 11] = [
    "docker",
    "helm",
    "kubectl",
    "systemctl",
    "cargo",
    "dpkg",
    "rpm",
    "npx",
    "goreman",
    "install",
    "runuser",
];

/// The way in which a block is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Run,
    Retried,
    Server,
    Fails,
    Elsewhere,
    Hidden,
}

/// A block of commands.
#[derive(Debug)]
pub struct Block {
    /// The line on the page at which it begins.
    pub line: usize,
    /// The way in which it is run.
    pub kind: Kind,
    /// The commands.
    pub commands: String,
    /// The expected output, if the page has one.
    pub output: Option<String>,
}

impl Block {
    /// Servers that it starts.
    pub fn servers(&self) -> usize {
        let joined = self.commands.replace("\\\n", " ");
        joined.lines().filter(|line| line.starts_with("etcd ") || *line == "etcd").count()
    }

    /// Compares the expected output with standard output, alone or with standard error before or after it.
    /// Log lines don't count.
    pub fn check(&self, output: &str, errors: &str) -> Result<(), String> {
        let Some(expected) = &self.output else {
            return Ok(());
        };
        let is_shown = |line: &&str| !line.starts_with(r#"{"level":"#);
        let errors: String = errors.split_inclusive('\n').filter(is_shown).collect();
        let variants = [output.to_owned(), format!("{errors}{output}"), format!("{output}{errors}")];
        let pattern = pattern(expected);
        if variants.iter().any(|printed| pattern.is_match(printed.trim_end())) {
            return Ok(());
        }
        Err(format!("line {}: expected\n{expected}\nbut printed is\n{output}{errors}", self.line))
    }
}

/// A page's blocks of commands.
pub fn blocks(page: &str) -> Result<Vec<Block>, String> {
    let mut blocks: Vec<Block> = Vec::new();
    let mut follows = false;
    let mut events = Parser::new_ext(page, Options::ENABLE_TABLES).into_offset_iter();
    while let Some((event, range)) = events.next() {
        let line = page[..range.start].lines().count() + 1;
        if let Event::Start(Tag::HtmlBlock) = event
            && let Some(comment) = page[range].trim().strip_prefix("<!-- test\n")
        {
            blocks.push(Block {
                line,
                kind: Kind::Hidden,
                commands: comment.trim_end_matches("-->").to_owned(),
                output: None,
            });
        }
        let Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(info))) = event else {
            follows &= matches!(event, Event::End(TagEnd::CodeBlock));
            continue;
        };
        let mut text = String::new();
        for (event, _) in events.by_ref() {
            match event {
                Event::Text(part) => text.push_str(&part),
                _ => break,
            }
        }
        let kind = match &*info {
            // The README's; CI is what runs those.
            "sh" if text.starts_with("cargo ") => Kind::Elsewhere,
            "sh" => Kind::Run,
            "sh,retried" => Kind::Retried,
            "sh,server" => Kind::Server,
            "sh,fails" => Kind::Fails,
            "sh,elsewhere" => Kind::Elsewhere,
            "text" if follows => {
                if let Some(block) = blocks.last_mut() {
                    block.output = Some(text);
                }
                follows = false;
                continue;
            }
            other if other.starts_with("sh") || other.starts_with("bash") => {
                return Err(format!("line {line}: nobody knows how to run {other:?}"));
            }
            _ => {
                follows = false;
                continue;
            }
        };
        follows = true;
        blocks.push(Block { line, kind, commands: text, output: None });
    }
    Ok(blocks)
}

fn pattern(expected: &str) -> Regex {
    let mut pattern = String::from("^");
    for line in expected.trim_end().lines() {
        match line.trim() {
            "…" => pattern.push_str("(?s:.*?)"),
            _ => {
                let line = regex::escape(line.trim_end()).replace('…', ".*");
                let _ = write!(pattern, r"{line}[ \t]*(?:\n|$)");
            }
        }
    }
    pattern.push('$');
    Regex::new(&pattern).expect("escaped text is a pattern")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_found_with_their_kind_and_what_they_print() {
        let page = "A\n\n```sh\necho a\n```\n\n```text\na\n```\n\nB\n\n```sh,server\netcd \\\n  --name=x\n\
                    etcd\n```\n\nC\n\n```text\nnot its output\n```\n";
        let blocks = blocks(page).unwrap();
        assert_eq!(blocks.len(), 2);
        assert_eq!((blocks[0].line, blocks[0].kind), (3, Kind::Run));
        assert_eq!(blocks[0].output.as_deref(), Some("a\n"));
        assert_eq!((blocks[1].kind, blocks[1].servers()), (Kind::Server, 2));
        assert_eq!(blocks[1].output, None);
    }

    #[test]
    fn a_fence_that_nobody_knows_is_an_error() {
        assert_eq!(blocks("```sh\ncargo x\n```\n").unwrap()[0].kind, Kind::Elsewhere);
        assert!(blocks("```sh,maybe\nx\n```\n").is_err());
        assert!(blocks("```yaml\nx: 1\n```\n").unwrap().is_empty());
    }

    #[test]
    fn dots_stand_for_what_differs() {
        let matches = |expected, printed| pattern(expected).is_match(printed);
        assert!(matches("took …s\nend\n", "took 1.5s\nend"));
        assert!(!matches("took …s\nend\n", "took 1.5s"));
        assert!(matches("a\n…\nb\n", "a\n1\n2\nb"));
        assert!(matches("…\nb\n", "b"));
        assert!(!matches("a.c\n", "abc"));
    }
}
