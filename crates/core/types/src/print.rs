//! Bytes, sizes and URLs in messages, as etcd prints them.

use unicode_properties::{GeneralCategory, GeneralCategoryGroup, UnicodeGeneralCategory};

/// Removes users and passwords from URLs: `http://root:secret@host:1` becomes `http://host:1`. Everything
/// between the scheme and the last `@` is removed, because a password may contain an `@`, although URL syntax
/// forbids that.
pub fn without_user(urls: &str) -> String {
    let mut shown = String::new();
    for part in urls.split_inclusive("://") {
        let is_path = shown.ends_with("unix://") || shown.ends_with("unixs://");
        shown += match part.rsplit_once('@') {
            Some((_, rest)) if !is_path => rest,
            _ => part,
        };
    }
    shown
}

/// Whether `character` controls a terminal, reorders text, shows as nothing, or looks like a space.
///
/// Apart from controls and spaces, these are Unicode's default ignorable code points. The list is fixed, so
/// that exported files do not change with Rust's version of Unicode. The ideographic space is missing,
/// because it is twice as wide as a space, and ordinary in Chinese text.
pub fn is_invisible(character: char) -> bool {
    matches!(
        u32::from(character),
        0..=0x1f
            | 0x7f..=0xa0
            | 0xad
            | 0x34f
            | 0x61c
            | 0x115f..=0x1160
            | 0x1680
            | 0x17b4..=0x17b5
            | 0x180b..=0x180f
            | 0x2000..=0x200f
            | 0x2028..=0x202f
            | 0x205f..=0x206f
            | 0x3164
            | 0xfe00..=0xfe0f
            | 0xfeff
            | 0xffa0
            | 0xfff0..=0xfffb
            | 0xfffe..=0xffff
            | 0x1bca0..=0x1bca3
            | 0x1d173..=0x1d17a
            | 0xe0000..=0xe0fff
    )
}

/// Formats a key or another name. It is [`quoted`] if it is not UTF-8, or has an invisible character.
pub fn name(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(is_invisible) => text.to_owned(),
        _ => quoted(bytes),
    }
}

/// Replaces the invisible characters in running text by escapes such as `\u{1b}`, except those in `kept`.
pub fn escaped(text: &str, kept: &[char]) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if !is_invisible(character) || kept.contains(&character) {
            out.push(character);
        } else if character.is_control() {
            out.extend(character.escape_debug());
        } else {
            out.extend(character.escape_unicode());
        }
    }
    out
}

/// Returns an unexpected argument as a message may repeat it. It may be a secret in the wrong place, so the
/// value of an assignment such as `ETCD_NAME=a` is masked, and so is a word as long as a TLS secret.
pub fn stray_argument(word: &str) -> String {
    const SECRET_CHARACTERS_MIN: usize = 32;
    let is_variable = |name: &str| name.starts_with("ETCD") || name.starts_with("KEELSON_");
    match word.split_once('=') {
        _ if word.starts_with('-') => word.to_owned(),
        Some((name, _)) if is_variable(name) => format!("{name}=***"),
        // File names and URLs have a dot or a colon.
        _ if word.len() >= SECRET_CHARACTERS_MIN && !word.contains(['.', ':']) => "***".to_owned(),
        _ => word.to_owned(),
    }
}

/// Quotes and escapes `bytes` as Go's `%q` does, but also escapes combining marks, which may be invisible.
pub fn quoted(bytes: &[u8]) -> String {
    quoted_keeping(bytes, |character| {
        let category = character.general_category();
        let is_combining =
            matches!(category, GeneralCategory::NonspacingMark | GeneralCategory::EnclosingMark);
        is_printable_in_go(character) && !is_combining && !is_invisible(character)
    })
}

/// Quotes and escapes `bytes` exactly as Go's `%q` does, for output that scripts read.
pub fn quoted_as_go(bytes: &[u8]) -> String {
    quoted_keeping(bytes, is_printable_in_go)
}

/// Whether a character outside of ASCII is a letter, a mark, a number, punctuation or a symbol.
fn is_printable_in_go(character: char) -> bool {
    !matches!(
        character.general_category_group(),
        GeneralCategoryGroup::Separator | GeneralCategoryGroup::Other
    )
}

/// `is_printable` decides which characters outside of ASCII are not escaped.
fn quoted_keeping(bytes: &[u8], is_printable: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len() + 2);
    text.push('"');
    for chunk in bytes.utf8_chunks() {
        chunk.valid().chars().for_each(|character| quote(&mut text, character, &is_printable));
        push_hex(&mut text, chunk.invalid());
    }
    text.push('"');
    text
}

/// Appends bytes in hexadecimal, each with the prefix `\x`.
pub fn push_hex(text: &mut String, bytes: &[u8]) {
    let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
    for byte in bytes {
        text.push_str("\\x");
        text.push(digit(byte >> 4));
        text.push(digit(byte & 0xf));
    }
}

fn quote(text: &mut String, character: char, is_printable: impl Fn(char) -> bool) {
    match character {
        '"' => text.push_str("\\\""),
        '\\' => text.push_str("\\\\"),
        '\x07' => text.push_str("\\a"),
        '\x08' => text.push_str("\\b"),
        '\x0c' => text.push_str("\\f"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        '\x0b' => text.push_str("\\v"),
        ' '..='~' => text.push(character),
        '\0'..='\x7f' => push_hex(text, &[character as u8]),
        _ if is_printable(character) => text.push(character),
        _ if (character as u32) < 0x10000 => text.push_str(&format!("\\u{:04x}", character as u32)),
        _ => text.push_str(&format!("\\U{:08x}", character as u32)),
    }
}

/// Formats a size for humans, in powers of 1000, with one decimal place for values below 10.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let exponent = (bytes as f64).log(1000.0).floor();
    let value = (bytes as f64 / 1000f64.powf(exponent) * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[exponent as usize];
    let decimals = usize::from(value < 10.0);
    format!("{value:.decimals$} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_quoted_as_in_go() {
        assert_eq!(quoted(b"a\"b\\c\n\x00\x7f"), r#""a\"b\\c\n\x00\x7f""#);
        assert_eq!(quoted("ü€\u{1F600}".as_bytes()), "\"ü€\u{1F600}\"");
        assert_eq!(quoted(b"\xff\xc3"), r#""\xff\xc3""#);
        assert_eq!(quoted("\u{200b}\u{e0001}".as_bytes()), r#""\u200b\U000e0001""#);
    }

    #[test]
    fn combining_marks_are_escaped_only_for_people() {
        let text = "\u{301}e\u{fe0f}\u{200b}".as_bytes();
        assert_eq!(quoted(text), r#""\u0301e\ufe0f\u200b""#);
        assert_eq!(quoted_as_go(text), "\"\u{301}e\u{fe0f}\\u200b\"");

        // The Hangul filler is a letter that shows as nothing.
        assert_eq!(quoted("\u{3164}".as_bytes()), r#""\u3164""#);
        assert_eq!(quoted_as_go("\u{3164}".as_bytes()), "\"\u{3164}\"");
    }

    #[test]
    fn names_with_invisible_characters_are_quoted() {
        for plain in ["ü/a b", "e\u{301}", "鍵\u{3000}鍵", r#"a"\"#] {
            assert_eq!(name(plain.as_bytes()), plain);
        }
        for code in [0x85, 0xa0, 0xad, 0x200b, 0x202e, 0x2060, 0xfe0f, 0xfeff] {
            let text = format!("a{}", char::from_u32(code).unwrap());
            assert_eq!(name(text.as_bytes()), format!("\"a\\u{code:04x}\""));
            assert_eq!(escaped(&text, &[]), format!("a\\u{{{code:x}}}"));
        }
    }

    #[test]
    fn passwords_in_urls_are_hidden() {
        for (urls, shown) in [
            ("http://root:secret@host:1", "http://host:1"),
            ("root:secret@host:1", "host:1"),
            ("https://a:s3/c@r,et@h:1/,http://b:secret@[::1]:2", "https://h:1/,http://[::1]:2"),
            ("a=http://u@h:1,b=http://h:2", "a=http://h:1,b=http://h:2"),
            ("unix:///run/etcd@1.sock", "unix:///run/etcd@1.sock"),
            ("http://host:1", "http://host:1"),
            ("", ""),
        ] {
            assert_eq!(without_user(urls), shown, "{urls}");
        }
    }

    #[test]
    fn sizes_are_rounded_as_in_etcdctl() {
        let sizes = [(0, "0 B"), (9, "9 B"), (10, "10 B"), (999, "999 B"), (1000, "1.0 kB")];
        let larger = [(20_480, "20 kB"), (9_949, "9.9 kB"), (9_950, "10 kB"), (2_147_483_648, "2.1 GB")];
        for (bytes, text) in sizes.into_iter().chain(larger) {
            assert_eq!(size(bytes), text, "{bytes}");
        }
    }
}
