//! Bytes, sizes and URLs in messages, as etcd prints them.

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

/// Quotes and escapes `bytes` as Go's `%q` does.
pub fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        chunk.valid().chars().for_each(|character| quote(&mut text, character));
        for byte in chunk.invalid() {
            text.push_str(&format!("\\x{byte:02x}"));
        }
    }
    text.push('"');
    text
}

fn quote(text: &mut String, character: char) {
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
        '\0'..='\x7f' => text.push_str(&format!("\\x{:02x}", character as u32)),
        // Rust escapes the same non-printable characters as Go.
        _ if character.escape_debug().len() == 1 => text.push(character),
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
