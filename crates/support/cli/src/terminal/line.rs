//! Lines of styled text, which are cut to the width of the terminal.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Plain,
    Bold,
    Dim,
    Red,
    Yellow,
    Green,
    BoldGreen,
    Reverse,
}

/// A line of styled text. Control characters are escaped, so untrusted text can't control the terminal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Line(Vec<(String, Style)>);

impl Line {
    pub fn plain(text: &str) -> Self {
        Self::styled(text, Style::Plain)
    }

    pub fn styled(text: &str, style: Style) -> Self {
        Self::default().with(text, style)
    }

    pub fn with(mut self, text: &str, style: Style) -> Self {
        self.0.push((escape(text), style));
        self
    }

    /// Renders the line in at most `width` columns, with ANSI style sequences if `has_color` is set.
    pub fn render(&self, width: usize, has_color: bool) -> String {
        let (mut out, mut left) = (String::new(), width);
        for (text, style) in &self.0 {
            let part = cut(text, left);
            left -= display_width(part);
            match code(*style).filter(|_| has_color && !part.is_empty()) {
                Some(code) => out += &format!("\x1b[{code}m{part}\x1b[0m"),
                None => out += part,
            }
            if part.len() < text.len() {
                break;
            }
        }
        out
    }
}

fn code(style: Style) -> Option<&'static str> {
    Some(match style {
        Style::Plain => return None,
        Style::Bold => "1",
        Style::Dim => "2",
        Style::Red => "91",
        Style::Yellow => "93",
        Style::Green => "92",
        Style::BoldGreen => "1;92",
        Style::Reverse => "7",
    })
}

/// Returns the longest prefix of `text` that fits into `width` columns.
fn cut(text: &str, width: usize) -> &str {
    let mut used = 0;
    for (at, character) in text.char_indices() {
        used += character.width().unwrap_or(0);
        if used > width {
            return &text[..at];
        }
    }
    text
}

/// The number of terminal columns that `text` occupies. A Chinese character takes two.
pub fn display_width(text: &str) -> usize {
    text.width()
}

/// Pads `text` to exactly `width` columns. Text that is too long is cut and ends with `…`.
pub fn pad(text: &str, width: usize) -> String {
    let mut text = escape(text);
    if display_width(&text) > width {
        text = format!("{}…", cut(&text, width.saturating_sub(1)));
    }
    let missing = width.saturating_sub(display_width(&text));
    text + &" ".repeat(missing)
}

/// Right-aligns `text` in `width` columns, for numbers. Text that is too long is not cut.
pub fn pad_left(text: &str, width: usize) -> String {
    let missing = width.saturating_sub(display_width(text));
    format!("{}{text}", " ".repeat(missing))
}

/// Replaces characters that control the terminal or are invisible by their escapes, such as `\u{1b}`.
pub fn escape(text: &str) -> String {
    types::print::escaped(text, &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_is_cut_to_the_width_without_cutting_a_style() {
        let line = Line::plain("ab ").with("leader", Style::Green).with("x", Style::Plain);
        assert_eq!(line.render(80, false), "ab leaderx");
        assert_eq!(line.render(5, true), "ab \x1b[92mle\x1b[0m");
        assert_eq!(line.render(3, true), "ab ");
        assert_eq!(Line::plain("鍵鍵").render(3, false), "鍵");
    }

    #[test]
    fn columns_are_padded_by_display_width() {
        assert_eq!(pad("鍵", 4), "鍵  ");
        assert_eq!(pad("abcdef", 4), "abc…");
        assert_eq!(pad("鍵鍵鍵", 4), "鍵… ");
        assert_eq!(pad_left("12", 4), "  12");
        assert_eq!(pad_left("12345", 4), "12345");
    }

    #[test]
    fn control_characters_are_escaped() {
        let evil = "a\x1b[2J\n\u{202e}\u{200b}\u{7f}";
        assert_eq!(escape(evil), "a\\u{1b}[2J\\n\\u{202e}\\u{200b}\\u{7f}");
        assert_eq!(escape("/a \"b\" \\xff é 鍵"), "/a \"b\" \\xff é 鍵");
        assert!(!Line::plain(evil).render(80, true).contains('\x1b'));
    }
}
