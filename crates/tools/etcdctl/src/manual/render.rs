//! Converts a page of the manual from Markdown to plain text for a terminal.
//!
//! HTML is left out, which removes the hidden test blocks. Code is never wrapped, so that it can be copied. A
//! link is followed by its target in the form that `etcdctl docs` accepts.

use std::mem;

use cli::terminal::{display_width, pad, wrap_with_first_width};
use pulldown_cmark::{CodeBlockKind, Event, HeadingLevel, Tag, TagEnd};

use super::{Page, parser, resolve};

const CODE_INDENT: usize = 4;
const COLUMN_GAP: &str = "  ";

/// Renders `markdown`, which is all or part of `page`, in lines of up to `width` columns.
pub fn render(page: &Page, markdown: &str, width: usize) -> String {
    let mut renderer = Renderer { path: page.path, width, ..Renderer::default() };
    for event in parser(markdown) {
        match event {
            Event::Start(tag) => renderer.start(tag),
            Event::End(tag) => renderer.end(tag),
            Event::Text(text) => renderer.inline += &text,
            Event::Code(code) => renderer.inline += &format!("`{code}`"),
            Event::SoftBreak | Event::HardBreak => renderer.inline.push(' '),
            Event::InlineHtml(html) if html.starts_with("<br") => renderer.inline.push(' '),
            _ => {}
        }
    }
    renderer.output.trim_end().to_owned() + "\n"
}

#[derive(Default)]
struct Renderer {
    path: &'static str,
    width: usize,
    output: String,
    /// The text of the current paragraph, heading, table cell or code block.
    inline: String,
    /// The number of the next item of each open list, or `None` for a list with bullets.
    lists: Vec<Option<u64>>,
    /// The width of the marker of each open list item.
    indents: Vec<usize>,
    /// The bullet or number that the next line begins with.
    marker: String,
    link_target: String,
    table: Vec<Vec<String>>,
    /// The length of `output` after the last code block.
    code_end: Option<usize>,
}

impl Renderer {
    fn start(&mut self, tag: Tag<'_>) {
        match tag {
            Tag::List(first_number) => {
                self.wrap_inline(0, 0);
                self.lists.push(first_number);
            }
            Tag::Item => {
                self.marker = match self.lists.last_mut() {
                    Some(Some(number)) => {
                        *number += 1;
                        format!("{}. ", *number - 1)
                    }
                    _ => "* ".to_owned(),
                };
                self.indents.push(self.marker.len());
            }
            Tag::CodeBlock(kind) => {
                self.end_paragraph();
                let is_text = matches!(kind, CodeBlockKind::Fenced(language) if &*language == "text");
                if is_text && self.code_end == Some(self.output.len()) {
                    self.line(0, "Output:");
                    self.blank_line();
                }
            }
            Tag::Table(_) => self.end_paragraph(),
            Tag::TableHead | Tag::TableRow => self.table.push(Vec::new()),
            Tag::Link { dest_url, .. } => self.link_target = resolve(self.path, &dest_url),
            Tag::Image { .. } => self.inline += "(Picture: ",
            Tag::Strong => self.inline += "**",
            _ => {}
        }
    }

    fn end(&mut self, tag: TagEnd) {
        match tag {
            TagEnd::Paragraph => self.end_paragraph(),
            TagEnd::Heading(level) => self.end_heading(level),
            TagEnd::Item => {
                self.wrap_inline(0, 0);
                self.indents.pop();
            }
            TagEnd::List(_) => {
                self.lists.pop();
                self.blank_line();
            }
            TagEnd::CodeBlock => self.end_code_block(),
            TagEnd::TableCell => {
                if let Some(row) = self.table.last_mut() {
                    row.push(mem::take(&mut self.inline));
                }
            }
            TagEnd::Table => self.end_table(),
            TagEnd::Link => self.inline += &format!(" [{}]", self.link_target),
            TagEnd::Image => self.inline.push(')'),
            TagEnd::Strong => self.inline += "**",
            _ => {}
        }
    }

    fn end_paragraph(&mut self) {
        self.wrap_inline(0, 0);
        self.blank_line();
    }

    fn end_heading(&mut self, level: HeadingLevel) {
        let heading = mem::take(&mut self.inline);
        let rule = match level {
            HeadingLevel::H1 => "=",
            HeadingLevel::H2 => "-",
            _ => ".",
        };
        self.line(0, &heading);
        self.line(0, &rule.repeat(display_width(&heading)));
        self.blank_line();
    }

    fn end_code_block(&mut self) {
        let code = mem::take(&mut self.inline);
        // A shell would not recognize the indented end of a here-document.
        if code.contains("<<") {
            self.output += &code;
        } else {
            code.lines().for_each(|line| self.line(CODE_INDENT, line));
        }
        self.blank_line();
        self.code_end = Some(self.output.len());
    }

    /// Prints the table in columns if it fits. Otherwise each row becomes a paragraph with labelled cells.
    fn end_table(&mut self) {
        let table = mem::take(&mut self.table);
        let Some((header, rows)) = table.split_first() else { return };
        let width_of = |column: usize| table.iter().map(|row| display_width(&row[column])).max().unwrap_or(0);
        let widths: Vec<usize> = (0..header.len()).map(width_of).collect();
        let table_width: usize = widths.iter().map(|width| width + COLUMN_GAP.len()).sum();

        if self.indent() + table_width <= self.width {
            let rule: Vec<String> = widths.iter().map(|width| "-".repeat(*width)).collect();
            for row in [header, &rule].into_iter().chain(rows) {
                let cells = row.iter().zip(&widths);
                let cells = cells.map(|(cell, width)| pad(cell, *width));
                self.line(0, &Vec::from_iter(cells).join(COLUMN_GAP));
            }
            self.blank_line();
            return;
        }

        for row in rows {
            for (column, (label, cell)) in header.iter().zip(row).enumerate() {
                let is_labelled = !label.is_empty() && !cell.is_empty();
                self.inline = if is_labelled { format!("{label}: {cell}") } else { cell.clone() };
                self.wrap_inline(if column == 0 { 0 } else { 2 }, 4);
            }
            self.blank_line();
        }
    }

    /// Prints and clears `inline`, with an additional indentation for its first line and for the others.
    fn wrap_inline(&mut self, first_indent: usize, other_indent: usize) {
        let text = mem::take(&mut self.inline);
        if text.trim_ascii().is_empty() {
            return;
        }
        let width = |indent: usize| self.width.saturating_sub(self.indent() + indent);
        let lines = wrap_with_first_width(&text, width(first_indent), width(other_indent));
        for (number, line) in lines.iter().enumerate() {
            self.line(if number == 0 { first_indent } else { other_indent }, line);
        }
    }

    fn indent(&self) -> usize {
        self.indents.iter().sum()
    }

    fn line(&mut self, extra_indent: usize, text: &str) {
        let marker = mem::take(&mut self.marker);
        let indent = self.indent();
        let line = format!("{marker:>indent$}{}{text}", " ".repeat(extra_indent));
        self.output += line.trim_end();
        self.output.push('\n');
    }

    fn blank_line(&mut self) {
        if !self.output.is_empty() && !self.output.ends_with("\n\n") {
            self.output.push('\n');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manual::PAGES;

    fn rendered(markdown: &'static str, width: usize) -> String {
        render(&Page { group: "", title: "", path: "docs/operating/a.md", markdown }, markdown, width)
    }

    #[test]
    fn docs_wrap_prose_but_not_code() {
        let markdown = "## Steps\n\n1. First run `etcdctl alarm list` here.\n\n   ```sh\n   \
                        etcdctl put a-long-key a-long-value\n   ```\n\n   ```text\n   OK\n   ```\n\n   \
                        <!-- test\n   hidden\n\n   also hidden\n   -->\n\n2. Done.\n";
        let expected = "Steps\n-----\n\n1. First run\n   `etcdctl alarm list`\n   here.\n\n       \
                        etcdctl put a-long-key a-long-value\n\n   Output:\n\n       OK\n\n2. Done.\n";
        assert_eq!(rendered(markdown, 24), expected);
    }

    #[test]
    fn docs_do_not_indent_here_documents() {
        assert_eq!(
            rendered("* Run:\n  ```sh\n  cat <<END\n  END\n  ```\n", 80),
            "* Run:\n\ncat <<END\nEND\n"
        );
    }

    #[test]
    fn docs_show_links_as_topics() {
        assert_eq!(
            rendered("[a](#x), [b](../reference/tls.md#y), [c](../../CHANGELOG.md)", 80),
            "a [operating/a#x], b [reference/tls#y], c [CHANGELOG]\n"
        );
    }

    #[test]
    fn docs_print_a_wide_table_row_by_row() {
        let markdown = "| port | use |\n|---|---|\n| 2379 | all the clients |\n";
        assert_eq!(rendered(markdown, 80), "port  use\n----  ---------------\n2379  all the clients\n");
        assert_eq!(rendered(markdown, 20), "port: 2379\n  use: all the\n    clients\n");
    }

    #[test]
    fn docs_show_no_hidden_block_on_any_page() {
        for page in PAGES {
            let text = render(page, page.markdown, 80);
            assert!(!text.lines().any(|line| line.trim().starts_with("<!--")), "{}", page.path);
        }
    }
}
