//! The environment variables of OpenTelemetry that etcd's exporter reads.
//!
//! Each is a list like `name=value,other=with%20space`. Headers often contain a secret, so no entry is ever
//! logged.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

/// The variables with headers for the collector. The first one that is set counts.
const HEADERS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS"];
const RESOURCE_ATTRIBUTES: &str = "OTEL_RESOURCE_ATTRIBUTES";

#[derive(Default)]
pub(crate) struct Variables {
    /// Headers of each request to the collector.
    pub headers: HeaderMap,
    /// Attributes that describe this process.
    pub resource_attributes: BTreeMap<String, String>,
}

impl Variables {
    /// `get` returns the value of a variable.
    pub(crate) fn read(get: impl Fn(&str) -> Option<String>) -> Self {
        let get = |variable| Some((variable, get(variable).filter(|list| !list.trim().is_empty())?));
        let header = |name: &str, value: &str| {
            let mut value = HeaderValue::from_str(value).ok()?;
            value.set_sensitive(true);
            Some((HeaderName::try_from(name).ok()?, value))
        };
        let attribute = |name: &str, value: &str| Some((name.to_owned(), value.to_owned()));
        Variables {
            headers: entries(HEADERS.into_iter().find_map(get), header),
            resource_attributes: entries(get(RESOURCE_ATTRIBUTES), attribute),
        }
    }
}

/// Parses a variable, given as its name and value, and converts each `name=value` entry. Invalid entries are
/// skipped with a warning.
fn entries<T, C>(variable: Option<(&str, String)>, convert: impl Fn(&str, &str) -> Option<T>) -> C
where
    C: FromIterator<T>,
{
    let (variable, list) = variable.unwrap_or_default();
    let parse = |entry: &str| {
        let (name, value) = entry.split_once('=').filter(|(name, _)| !name.trim().is_empty())?;
        convert(name.trim(), percent_decode_str(value).decode_utf8_lossy().trim())
    };
    let entries = (1_usize..).zip(list.split(','));
    let entries = entries.filter(|(_, entry)| !entry.trim().is_empty());
    let valid = entries.filter_map(|(position, entry)| {
        let parsed = parse(entry);
        if parsed.is_none() {
            tracing::warn!(variable, position, "ignored an entry of a variable: it must be name=value");
        }
        parsed
    });
    valid.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Variables {
        let variables = BTreeMap::from_iter(variables.iter().copied());
        Variables::read(|name| variables.get(name).map(ToString::to_string))
    }

    #[test]
    fn otel_variables_are_lists_with_escapes() {
        let list = " Api-Key = a%20b== ,no value,=x,,team=\r";
        let found = read(&[(HEADERS[0], " "), (HEADERS[1], list), (RESOURCE_ATTRIBUTES, list)]);
        assert_eq!((&found.headers["api-key"], found.headers.len()), (&HeaderValue::from_static("a b=="), 2));
        let expected = [("Api-Key", "a b=="), ("team", "")].map(|(name, value)| (name.into(), value.into()));
        assert_eq!(found.resource_attributes, expected.into());
        let found = read(&[(HEADERS[0], "traces=1,bad=a%0Ab,b ad=1"), (HEADERS[1], "all=1")]);
        assert_eq!(Vec::from_iter(found.headers.keys()), ["traces"]);
    }
}
