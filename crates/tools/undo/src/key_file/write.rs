//! Writes a key file piece by piece: [`start`], each [`entry`] in the order of the keys, and [`end`].
//!
//! People keep these files in git, so a change in quoting would show up as a difference in all of them.
//! This module therefore has its own rules for quoting, which no update of a YAML library can change.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use types::print::is_invisible;

use super::{END_WITH_EXCLUSIONS, VERSION};

/// YAML needs `?` before a key of more than 1024 characters.
const SIMPLE_KEY_BYTES_MAX: usize = 1000;

/// `excluded` has the patterns of the keys that the export leaves out.
pub fn start(prefix: &[u8], excluded: &[Vec<u8>]) -> String {
    let mut text = format!("version: {VERSION}\nprefix: {}\n", scalar(prefix));
    if !excluded.is_empty() {
        text += "exclude:\n";
    }
    for pattern in excluded {
        text += &format!("  - {}\n", scalar(pattern));
    }
    text + "keys:\n"
}

pub fn entry(key: &[u8], value: &[u8]) -> String {
    let key = scalar(key);
    let value = str::from_utf8(value).ok().and_then(block).unwrap_or_else(|| scalar(value));
    if key.len() > SIMPLE_KEY_BYTES_MAX {
        format!("  ? {key}\n  : {value}\n")
    } else {
        format!("  {key}: {value}\n")
    }
}

/// `excluded` must be the same as for [`start`].
pub fn end(excluded: &[Vec<u8>]) -> String {
    format!("end: {}\n", if excluded.is_empty() { "true" } else { END_WITH_EXCLUSIONS })
}

/// Writes multi-line text as a literal block, unless a block would lose or hide some of its characters.
/// Trailing white space counts as hidden, and many editors remove it.
fn block(text: &str) -> Option<String> {
    let (indicator, lines) = text.strip_suffix('\n').map_or(("|-", text), |lines| ("|", lines));
    let fits = text.contains('\n')
        && !text.starts_with(char::is_whitespace)
        && !text.ends_with("\n\n")
        && !lines.split('\n').any(|line| line.ends_with(char::is_whitespace))
        && !text.contains(|it| is_invisible(it) && !matches!(it, '\n' | '\t'));
    if !fits {
        return None;
    }

    let mut out = indicator.to_owned();
    for line in lines.split('\n') {
        out += if line.is_empty() { "\n" } else { "\n    " };
        out += line;
    }
    Some(out)
}

/// Writes any bytes on one line.
fn scalar(bytes: &[u8]) -> String {
    let Ok(text) = str::from_utf8(bytes) else {
        return format!("!!binary {}", BASE64_STANDARD.encode(bytes));
    };
    if text.contains(is_invisible) {
        double_quoted(text)
    } else if is_plain(text) {
        text.to_owned()
    } else if text.contains(['"', '\\']) {
        format!("'{}'", text.replace('\'', "''"))
    } else {
        format!("\"{text}\"")
    }
}

/// Whether every YAML reader takes `text` for that string, even without quotes.
fn is_plain(text: &str) -> bool {
    const KEYWORDS: [&str; 9] = ["true", "false", "yes", "no", "on", "off", "y", "n", "null"];
    text.starts_with(|it: char| it.is_ascii_alphabetic() || matches!(it, '/' | '_') || !it.is_ascii())
        && text.trim() == text
        && !text.ends_with(':')
        && !text.contains(": ")
        && !text.contains(" #")
        && !KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(text))
}

fn double_quoted(text: &str) -> String {
    let mut out = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => out.extend(character.escape_default()),
            _ if !is_invisible(character) => out.push(character),
            ..='\u{ffff}' => out += &format!("\\u{:04x}", u32::from(character)),
            _ => out += &format!("\\U{:08x}", u32::from(character)),
        }
    }
    out + "\""
}
