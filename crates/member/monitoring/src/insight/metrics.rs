//! Prometheus metrics per key prefix. The prefix is their only label. See [`prefix_usage::Usage::lasting`]
//! for which prefixes are included.

use call_middleware::printable;
use metrics::Text;
use prefix_usage::PrefixUsage;

/// Name, kind, help text and value of a family.
type Family = (&'static str, &'static str, &'static str, fn(&PrefixUsage) -> f64);

const FAMILIES: [Family; 6] = [
    ("keelson_prefix_keys", "gauge", "Keys with this prefix.", |usage| usage.size.keys as f64),
    (
        "keelson_prefix_bytes",
        "gauge",
        "Bytes of the current values of keys with this prefix, before compression.",
        |usage| usage.size.bytes as f64,
    ),
    ("keelson_prefix_watchers", "gauge", "Watchers of keys with this prefix on this member.", |usage| {
        usage.watchers as f64
    }),
    (
        "keelson_prefix_reads_total",
        "counter",
        "Range requests to this member for keys with this prefix.",
        |usage| usage.total.reads as f64,
    ),
    ("keelson_prefix_writes_total", "counter", "Puts and deletions of keys with this prefix.", |usage| {
        usage.total.writes as f64
    }),
    ("keelson_prefix_written_bytes_total", "counter", "Bytes written to keys with this prefix.", |usage| {
        usage.total.written_bytes as f64
    }),
];

pub(crate) fn write(usages: &[PrefixUsage], out: &mut Text) {
    for (name, kind, help, value) in FAMILIES {
        out.family(name, kind, help);
        for usage in usages {
            out.with_label("prefix", &printable(&usage.prefix), |out| out.sample(value(usage)));
        }
    }
}
