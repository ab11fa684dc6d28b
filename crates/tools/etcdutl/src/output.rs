//! Prints results in each output format, as etcd's etcdutl does.

use cli::output::Format;
use serde_json::Value;
use snapshot_db::HashKv;
use types::print::size;

/// A field of a result: its names in the formats `table`, `fields` and `json`, and its value.
pub struct Field {
    column: &'static str,
    field: &'static str,
    json: &'static str,
    value: Value,
    /// The value as the formats `simple` and `table` show it.
    text: String,
}

/// Renders a result in `format`, or returns an error message if that format is not supported.
pub fn render(format: Format, fields: &[Field]) -> Result<String, &'static str> {
    let texts = || fields.iter().map(|field| field.text.clone()).collect::<Vec<_>>();
    match format {
        Format::Simple => Ok(texts().join(", ") + "\n"),
        Format::Fields => Ok(fields
            .iter()
            .map(|field| {
                // Strings are printed without quotes.
                let value = field.value.as_str().map_or(field.value.to_string(), str::to_owned);
                format!("\"{}\" : {value}\n", field.field)
            })
            .collect()),
        Format::Json => {
            let fields = fields.iter().map(|field| format!("{:?}:{}", field.json, field.value));
            Ok(format!("{{{}}}\n", fields.collect::<Vec<_>>().join(",")))
        }
        Format::Yaml => {
            let fields = fields.iter().map(|field| format!("{}: {}\n", field.json, field.value));
            Ok(format!("---\n{}", fields.collect::<String>()))
        }
        Format::Table => {
            let header: Vec<_> = fields.iter().map(|field| field.column).collect();
            Ok(cli::output::table(&header, &[texts()]))
        }
        Format::Protobuf => Err(format.unsupported()),
    }
}

/// The result of `snapshot status`.
pub fn status_fields(status: snapshot_db::DatabaseStatus) -> [Field; 5] {
    [
        field(["HASH", "Hash", "hash"], status.hash.into(), format!("{:x}", status.hash)),
        number(["REVISION", "Revision", "revision"], status.revision.into()),
        number(["TOTAL KEYS", "Keys", "totalKey"], status.keys.into()),
        field(["TOTAL SIZE", "Size", "totalSize"], status.bytes.into(), size(status.bytes)),
        field(["VERSION", "Version", "version"], status.version.clone().into(), status.version),
    ]
}

/// The result of `hashkv`.
pub fn hash_fields(hash: HashKv) -> [Field; 3] {
    [
        number(["HASH", "Hash", "hash"], hash.hash.into()),
        number(["HASH REVISION", "Hash revision", "hashRevision"], hash.revision.into()),
        number(["COMPACT REVISION", "Compact revision", "compactRevision"], hash.compact_revision.into()),
    ]
}

fn field([column, field, json]: [&'static str; 3], value: Value, text: String) -> Field {
    Field { column, field, json, value, text }
}

fn number(names: [&'static str; 3], value: Value) -> Field {
    field(names, value.clone(), value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_status_output_matches_etcdutl() {
        let output = status_fields(snapshot_db::DatabaseStatus {
            hash: 0x1f,
            revision: 7,
            keys: 5,
            bytes: 24_576,
            version: "3.7.0".into(),
        });
        let shown = |format| render(format, &output).unwrap();
        assert_eq!(shown(Format::Simple), "1f, 7, 5, 25 kB, 3.7.0\n");
        assert_eq!(
            shown(Format::Json),
            "{\"hash\":31,\"revision\":7,\"totalKey\":5,\"totalSize\":24576,\"version\":\"3.7.0\"}\n"
        );
        assert_eq!(
            shown(Format::Fields),
            "\"Hash\" : 31\n\"Revision\" : 7\n\"Keys\" : 5\n\"Size\" : 24576\n\"Version\" : 3.7.0\n"
        );
        assert!(shown(Format::Table).contains("│ TOTAL KEYS │"));
        assert_eq!(
            shown(Format::Yaml),
            "---\nhash: 31\nrevision: 7\ntotalKey: 5\ntotalSize: 24576\nversion: \"3.7.0\"\n"
        );
        assert!(render(Format::Protobuf, &output).is_err());
    }
}
