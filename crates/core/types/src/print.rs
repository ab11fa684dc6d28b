//! Output formats of etcd's tools: quoted bytes, sizes and tables, as Go's `fmt` and the libraries of etcdctl
//! print them.

use crate::go;

/// Output formats that `--write-out` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// For people, and for scripts that split lines.
    Simple,
    /// One line per field.
    Fields,
    /// JSON as Go writes it.
    Json,
    /// Rows with borders.
    Table,
    /// The encoded message.
    Protobuf,
    /// For people. etcd's tools do not have it.
    Yaml,
}

impl Format {
    /// The message for a user who requested an unknown format.
    pub const ADVICE: &str = "--write-out accepts simple, fields, json, table, protobuf, or yaml.";

    /// The format with this name.
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "simple" => Self::Simple,
            "fields" => Self::Fields,
            "json" => Self::Json,
            "table" => Self::Table,
            "protobuf" => Self::Protobuf,
            "yaml" => Self::Yaml,
            _ => return None,
        })
    }

    /// etcd's message for a response that cannot be printed in this format.
    pub fn unsupported(self) -> &'static str {
        match self {
            Self::Fields => "fields not supported as output format",
            Self::Table => "table not supported as output format",
            _ => "protobuf not supported as output format",
        }
    }
}

/// Removes users and passwords from URLs: `http://root:secret@host:1` becomes `http://host:1`. Everything
/// before the last `@` is removed, because a password may contain an `@`, even if URLs do not allow it there.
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

/// A string or bytes in the format of Go's `%q`.
pub fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        chunk
            .valid()
            .chars()
            .for_each(|character| quote(&mut text, character));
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

/// Bytes in hexadecimal, each with the prefix `\x`.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect()
}

/// A readable size in powers of a thousand, with one decimal below ten.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let exponent = (bytes as f64).log(1000.0).floor();
    let value = (bytes as f64 / 1000f64.powf(exponent) * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[exponent as usize];
    match value < 10.0 {
        true => format!("{value:.1} {unit}"),
        false => format!("{value:.0} {unit}"),
    }
}

/// A duration in Go's format.
pub fn took(duration: std::time::Duration) -> String {
    go::duration(duration).to_string()
}

/// The progress of a job: `saving: 12 MB of 80 MB (15%), 34s left`.
pub fn progress(
    name: &str,
    [done, total]: [u64; 2],
    amount: impl Fn(u64) -> String,
    after: std::time::Duration,
) -> String {
    let share = (done as f64 / total.max(1) as f64).min(1.0);
    let left = match share > 0.0 {
        true => format!(", {:.0}s left", after.as_secs_f64() * (1.0 / share - 1.0)),
        false => String::new(),
    };
    let (percent, done, total) = (share * 100.0, amount(done), amount(total));
    format!("{name}: {done} of {total} ({percent:.0}%){left}")
}

/// A table with borders, centered headers, and cells aligned to the right. Each row needs as many cells as
/// there are headers.
pub fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let width = |text: &str| text.chars().count();
    let mut widths: Vec<_> = header.iter().map(|name| width(name)).collect();
    for row in rows {
        for (widest, cell) in widths.iter_mut().zip(row) {
            *widest = width(cell).max(*widest);
        }
    }
    let border = |left: &str, middle: &str, right: &str| {
        let lines: Vec<_> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", lines.join(middle))
    };
    let line = |cells: Vec<String>| format!("│{}│\n", cells.join("│"));
    let names = header.iter().zip(&widths);
    let names = names.map(|(name, width)| format!(" {name:^width$} "));
    let mut out = border("┌", "┬", "┐") + &line(names.collect());
    if !rows.is_empty() {
        out += &border("├", "┼", "┤");
    }
    for row in rows {
        let cells = row.iter().zip(&widths);
        out += &line(cells.map(|(cell, width)| format!(" {cell:>width$} ")).collect());
    }
    out + &border("└", "┴", "┘")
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
            (
                "https://a:s3/c@r,et@h:1/,http://b:secret@[::1]:2",
                "https://h:1/,http://[::1]:2",
            ),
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
        let sizes = [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
        ];
        let larger = [
            (20_480, "20 kB"),
            (9_949, "9.9 kB"),
            (9_950, "10 kB"),
            (2_147_483_648, "2.1 GB"),
        ];
        for (bytes, text) in sizes.into_iter().chain(larger) {
            assert_eq!(size(bytes), text, "{bytes}");
        }
    }

    #[test]
    fn progress_shows_amount_share_and_remaining_time() {
        let after = |done, seconds| {
            let after = std::time::Duration::from_secs(seconds);
            progress("saving", [done, 80_000_000], size, after)
        };
        assert_eq!(after(20_000_000, 10), "saving: 20 MB of 80 MB (25%), 30s left");
        assert_eq!(after(0, 1), "saving: 0 B of 80 MB (0%)");
        assert_eq!(after(90_000_000, 9), "saving: 90 MB of 80 MB (100%), 0s left");
    }

    #[test]
    fn table_has_borders_and_a_header() {
        let rows = [vec!["1".to_owned(), "long".to_owned()]];
        assert_eq!(
            table(&["NAME", "X"], &rows),
            "┌──────┬──────┐\n│ NAME │  X   │\n├──────┼──────┤\n│    1 │ long │\n└──────┴──────┘\n"
        );
        assert_eq!(table(&["A"], &[]), "┌───┐\n│ A │\n└───┘\n");
    }
}
