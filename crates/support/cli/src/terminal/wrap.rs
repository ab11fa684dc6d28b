//! Breaks running text into lines.

use textwrap::core::Word;
use textwrap::wrap_algorithms::wrap_first_fit;

/// Breaks `text` between words into lines of up to `width` columns. Empty text gives one empty line.
///
/// A command in backticks counts as one word, so that it can be copied. A word that is too long gets a line
/// of its own.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    wrap_with_first_width(text, width, width)
}

/// Like [`wrap`], with a separate width for the first line.
pub fn wrap_with_first_width(text: &str, first_width: usize, width: usize) -> Vec<String> {
    let mut is_in_command = false;
    let is_break = |character: char| {
        is_in_command ^= character == '`';
        character.is_ascii_whitespace() && !is_in_command
    };
    let words = text.split(is_break).filter(|word| !word.is_empty());
    let words = Vec::from_iter(words.map(|word| Word { whitespace: " ", ..Word::from(word) }));

    let lines = wrap_first_fit(&words, &[first_width as f64, width as f64]);
    lines.iter().map(|line| Vec::from_iter(line.iter().map(|it| it.word)).join(" ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_wrapped_between_words_but_not_within_commands() {
        assert_eq!(wrap("one  two\nthree", 7), ["one two", "three"]);
        assert_eq!(wrap("a-very-long-word b", 5), ["a-very-long-word", "b"]);
        assert_eq!(wrap("Run `etcdctl  du`, or not", 12), ["Run", "`etcdctl  du`,", "or not"]);
        assert_eq!(wrap("鍵鍵 鍵 鍵", 7), ["鍵鍵 鍵", "鍵"]);
        assert_eq!(wrap("", 5), [""]);
        assert_eq!(wrap_with_first_width("a b c d e", 5, 1), ["a b c", "d", "e"]);
    }
}
