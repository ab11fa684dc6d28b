//! Output shared by `etcdctl` and `etcdutl`: formats and tables.

use std::time::Duration;

use types::go;

use crate::terminal::{display_width, pad_left};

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
    /// The response message, encoded as protobuf.
    Protobuf,
    /// Readable YAML. etcd's tools do not have this format.
    Yaml,
}

impl Format {
    /// The message for a user who requested an unknown format.
    pub const ADVICE: &str = "--write-out accepts simple, fields, json, table, protobuf, or yaml.";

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

/// Bytes in hexadecimal, each with the prefix `\x`.
pub fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(4 * bytes.len());
    types::print::push_hex(&mut text, bytes);
    text
}

/// A duration in Go's format.
pub fn took(duration: Duration) -> String {
    go::duration(duration).to_string()
}

/// A table with borders, centered headers, and cells aligned to the right. Each row needs as many cells as
/// there are headers.
pub fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<_> = header.iter().map(|name| display_width(name)).collect();
    for row in rows {
        for (widest, cell) in widths.iter_mut().zip(row) {
            *widest = display_width(cell).max(*widest);
        }
    }
    let border = |left: &str, middle: &str, right: &str| {
        let lines: Vec<_> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", lines.join(middle))
    };
    let line = |cells: Vec<String>| format!("│{}│\n", cells.join("│"));
    let names = header.iter().zip(&widths).map(|(name, width)| format!(" {name:^width$} "));
    let mut out = border("┌", "┬", "┐") + &line(names.collect());
    if !rows.is_empty() {
        out += &border("├", "┼", "┤");
    }
    for row in rows {
        let cells = row.iter().zip(&widths);
        out += &line(cells.map(|(cell, width)| format!(" {} ", pad_left(cell, *width))).collect());
    }
    out + &border("└", "┴", "┘")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_borders_and_a_header() {
        let rows = [vec!["1".to_owned(), "long".to_owned()]];
        assert_eq!(
            table(&["NAME", "X"], &rows),
            "┌──────┬──────┐\n│ NAME │  X   │\n├──────┼──────┤\n│    1 │ long │\n└──────┴──────┘\n"
        );
        assert_eq!(table(&["A"], &[]), "┌───┐\n│ A │\n└───┘\n");
    }

    #[test]
    fn table_borders_line_up_with_wide_characters() {
        let rows = ["鍵鍵", "e\u{301}"].map(|cell| vec![cell.to_owned()]);
        assert_eq!(
            table(&["A"], &rows),
            "┌──────┐\n│  A   │\n├──────┤\n│ 鍵鍵 │\n│    e\u{301} │\n└──────┘\n"
        );
    }
}
