//! Formats a count with a singular or plural noun.

/// For example `1 key` or `2 keys`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
