//! Flags of the server that have to be the same for all members.
//!
//! Keelson members report the values that are in effect. etcd members show only their command line, so any
//! other flag is unknown unless the member's environment can be read too.

use std::collections::BTreeMap;
use std::time::Duration;

use types::go;

/// Flags that should have the same value on all members, each with etcd's default. Members with different
/// values still work, but start elections at different times, reject different requests, or reject each
/// other's tokens.
const COMPARED: [(&str, &str); 15] = [
    ("auth-token", "simple"),
    ("auto-compaction-mode", "periodic"),
    ("auto-compaction-retention", "0"),
    ("client-cert-auth", "false"),
    ("election-timeout", "1000"),
    ("heartbeat-interval", "100"),
    ("max-learners", "1"),
    ("max-request-bytes", "1572864"),
    ("max-txn-ops", "128"),
    ("peer-client-cert-auth", "false"),
    ("pre-vote", "true"),
    ("quota-backend-bytes", "0"),
    ("strict-reconfig-check", "true"),
    ("tls-max-version", ""),
    ("tls-min-version", ""),
];

/// The value of `auth-token` may name key files, so only the part before the first comma is compared.
const TOKEN: &str = "auth-token";

/// Extracts the flags that should be the same on all members from a member's command line and, if known, its
/// environment `variables`. Flags whose value can't be determined are left out.
pub fn comparable_flags(command_line: &[String], variables: Option<&[String]>) -> BTreeMap<String, String> {
    let given = |flag: &str| setting(command_line, variables.unwrap_or_default(), flag);
    if command_line.is_empty() || given("config-file").is_some() {
        return BTreeMap::new();
    }
    let value = |(flag, default): (&str, &str)| {
        let value = given(flag).or_else(|| variables.map(|_| default.to_owned()))?;
        let value = match flag {
            TOKEN => value.split(',').next().unwrap_or_default().to_owned(),
            _ => value,
        };
        Some((flag.to_owned(), value))
    };
    COMPARED.into_iter().filter_map(value).collect()
}

/// Normalizes the values of flags, so that equivalent values compare equal. Flags that have no effect are
/// left out.
pub(crate) fn normalized(flags: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mode = flags.get("auto-compaction-mode").map(String::as_str);
    let retention = flags.get("auto-compaction-retention").and_then(|text| retention(text, mode));
    let value = |flag: &str, text: &str| match (flag, text) {
        ("auto-compaction-retention", _) => retention.clone(),
        ("auto-compaction-mode", _) if retention.as_deref() == Some("0") => None,
        ("tls-min-version", "") => Some("TLS1.2".to_owned()),
        ("tls-max-version", "") => Some("TLS1.3".to_owned()),
        ("quota-backend-bytes", _) => Some(match go::parse_int(text).ok()? {
            0 => types::QUOTA_DEFAULT_BYTES.to_string(),
            bytes => bytes.max(-1).to_string(),
        }),
        _ if COMPARED.contains(&(flag, "true")) || COMPARED.contains(&(flag, "false")) => {
            go::parse_bool(text).map(|on| on.to_string())
        }
        _ => Some(go::parse_int(text).map_or_else(|_| text.to_owned(), |number| number.to_string())),
    };
    flags.iter().filter_map(|(flag, text)| Some((flag.clone(), value(flag, text)?))).collect()
}

/// Normalizes a value of `--auto-compaction-retention`. Returns `None` if the value is invalid, or if it is a
/// plain number and `mode` is unknown, since the number could mean hours or revisions.
fn retention(text: &str, mode: Option<&str>) -> Option<String> {
    let period = match (text.parse::<u32>(), mode) {
        _ if text.is_empty() => Duration::ZERO,
        (Ok(0), _) => Duration::ZERO,
        (_, Some("revision")) => return Some(text.to_owned()),
        (Ok(hours), mode) => mode.map(|_| Duration::from_hours(1) * hours)?,
        (Err(_), _) => go::parse_duration(text).ok()?,
    };
    Some(match period {
        Duration::ZERO => "0".to_owned(),
        period => go::duration(period).to_string(),
    })
}

/// The value of a flag from a command line, or else from its `ETCD_*` environment variable. `variables` have
/// the form `NAME=value`.
pub fn setting(command_line: &[String], variables: &[String], flag: &str) -> Option<String> {
    let start = format!("ETCD_{}=", flag.to_uppercase().replace('-', "_"));
    let variable = variables.iter().find_map(|variable| variable.strip_prefix(&start));
    flag_value(command_line, flag).or(variable.filter(|value| !value.is_empty()).map(str::to_owned))
}

/// The value of a flag on a command line: `--flag=value`, `--flag value`, or `--flag` alone for `true`.
fn flag_value(command_line: &[String], flag: &str) -> Option<String> {
    let mut found = None;
    let mut words = command_line.iter().skip(1).peekable();
    while let Some(word) = words.next() {
        let Some(name) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
            continue;
        };
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, value.to_owned()),
            None => {
                let value = words.next_if(|next| !next.starts_with('-'));
                (name, value.map_or_else(|| "true".to_owned(), Clone::clone))
            }
        };
        if name == flag {
            found = Some(value);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn flags_are_read_in_every_spelling() {
        let line =
            line("etcd -name a --pre-vote --heartbeat-interval=50 --heartbeat-interval 60 --data-dir d");
        assert_eq!(flag_value(&line, "name").as_deref(), Some("a"));
        assert_eq!(flag_value(&line, "pre-vote").as_deref(), Some("true"));
        assert_eq!(flag_value(&line, "heartbeat-interval").as_deref(), Some("60"));
        assert_eq!(flag_value(&line, "election-timeout"), None);
    }

    #[test]
    fn flags_that_a_file_or_unknown_variables_may_set_are_unknown() {
        assert!(comparable_flags(&line("etcd --config-file=x.yml --pre-vote"), None).is_empty());
        assert!(comparable_flags(&line("etcd"), Some(&line("ETCD_CONFIG_FILE=x.yml"))).is_empty());
        let command_line = line("etcd --auth-token jwt,priv-key=/secret.pem --name a");
        let alone = comparable_flags(&command_line, None);
        assert_eq!(alone, [("auth-token".into(), "jwt".into())].into());
        let all = comparable_flags(&command_line, Some(&line("ETCD_MAX_TXN_OPS=500 ETCD_PRE_VOTE=")));
        assert_eq!((&*all["max-txn-ops"], &*all["pre-vote"]), ("500", "true"));
    }

    #[test]
    fn flags_that_mean_the_same_are_equal() {
        let read = |flags: &str| normalized(&comparable_flags(&line(&format!("etcd {flags}")), Some(&[])));
        for (one, other) in [
            ("--quota-backend-bytes=2147483648", ""),
            ("--quota-backend-bytes=-1", "--quota-backend-bytes=-2"),
            ("--pre-vote=1 --max-txn-ops=0x80 --tls-min-version=TLS1.2", ""),
            ("--auto-compaction-retention=1", "--auto-compaction-retention=60m"),
            ("--auto-compaction-mode=revision", "--auto-compaction-retention=0s"),
        ] {
            assert_eq!(read(one), read(other));
        }
        assert_ne!(read("--auto-compaction-retention=1"), read("--auto-compaction-retention=1m"));
    }
}
