//! Hints that correct an invalid argument. They are printed after etcd's own messages, which often say
//! no more than "parse error".

use std::time::Duration;

use settings::flags::{FLAGS, Flag, ValueKind};
use types::{go, print};

const CARRIAGE_RETURN: &str =
    "it ends with a carriage return; save the script or file with Unix line endings";

/// Formats the error for an invalid flag value, with a hint if there is one.
pub fn explain_value(flag: &Flag, value: &str, problem: &str) -> String {
    let hint = || match flag.kind {
        ValueKind::Bool => Some("write true or false"),
        ValueKind::Number if !problem.ends_with("out of range") => Some("write a whole number"),
        ValueKind::Duration => {
            own_example(flag).or(Some("write a time with its unit, such as 500ms, 5s or 1h"))
        }
        _ if flag.field == "initial_cluster_state" => Some("write new or existing"),
        _ => None,
    };
    if value.ends_with('\r') {
        join(problem, Some(CARRIAGE_RETURN))
    } else if types::shell::has_enclosing_quotes(value) {
        join(problem, Some("remove the quotation marks around the value"))
    } else {
        join(problem, for_unit(flag, value).as_deref().or_else(hint))
    }
}

/// Returns the hint for a flag for which the general example of its kind would be a harmful or invalid value.
pub fn own_example(flag: &Flag) -> Option<&'static str> {
    Some(match flag.field {
        "compact_when_full" => "write how much history to keep, such as 5m",
        "auto_replace_delay" | "nospace_clear_delay" | "join_timeout" | "compact_hash_check_time" => {
            "write a time with its unit, such as 1m"
        }
        "auto_replace_interval" | "corrupt_check_time" => "write a time with its unit, such as 1h",
        "prefix_quota" => "write a list such as [/jobs/=50MB, /apps/*/=1GiB]",
        "initial_users" => "write a list such as [patroni=/service/, shop=/shop/]",
        "tls_extra_names" => "write a list such as [etcd.example.com, 203.0.113.7]",
        _ => return None,
    })
}

/// Returns the hint for a flag that takes a bare number of milliseconds, seconds or bytes. If `value` has a
/// unit, the hint includes the converted number.
pub fn for_unit(flag: &Flag, value: &str) -> Option<String> {
    let time = |unit: Duration| Some(go::parse_duration(value).ok()?.as_nanos() / unit.as_nanos());
    let (unit, meant) = match flag.field {
        "heartbeat_interval" | "election_timeout" => ("milliseconds", time(Duration::from_millis(1))),
        "auth_token_ttl" => ("seconds", time(Duration::from_secs(1))),
        "quota_backend_bytes" | "max_request_bytes" => ("bytes", bytes(value)),
        _ => return None,
    };
    Some(match meant {
        Some(number) => format!("write a whole number of {unit}: {number}"),
        None => format!("write a whole number of {unit}"),
    })
}

/// Parses a size such as `8G`, `8GB` or `8Gi`. All units are powers of 1024.
fn bytes(size: &str) -> Option<u128> {
    let (number, unit) = size.split_at(size.find(|c: char| c.is_ascii_alphabetic())?);
    let unit = unit.to_ascii_uppercase();
    let prefix = unit.trim_end_matches('B').trim_end_matches('I');
    let power = ["", "K", "M", "G", "T"].iter().position(|known| *known == prefix)?;
    let number: f64 = number.trim().parse().ok().filter(|number| *number >= 0.0)?;
    Some((number * (1_u64 << (10 * power)) as f64) as u128)
}

/// The message for a flag that does not exist. It suggests a flag that differs by one typing error.
pub fn explain_name(name: &str) -> String {
    let problem = format!("flag provided but not defined: -{}", types::print::escaped(name, &[]));
    if name.ends_with('\r') {
        return join(&problem, Some(CARRIAGE_RETURN));
    }
    let mut known = FLAGS.iter().map(Flag::name);
    let meant = known.find(|known| strsim::damerau_levenshtein(known, name) == 1);
    join(&problem, meant.map(|meant| format!("did you mean --{meant}?")).as_deref())
}

/// The message for an argument that is neither a flag nor a flag's value. Even an empty argument is an error:
/// if it were ignored, `--force-new-cluster "$FORCE"` with an empty variable would turn the flag on.
pub fn explain_argument(argument: &str, command_line: &[String]) -> String {
    let shown = diagnostics::secrets::masked("", &print::stray_argument(argument));
    let position = command_line.iter().take_while(|word| *word != argument).count() + 1;
    let hidden = format!(
        "argument {position} is hidden because it may be a secret; if it is a value, put its flag before it"
    );
    let hint = match argument {
        "" => Some("an argument is empty, as \"$FLAGS\" is if the variable is; remove it, or its quotes"),
        _ if argument.ends_with('\r') => Some(CARRIAGE_RETURN),
        _ if go::parse_bool(argument).is_some() => {
            Some("the value of a switch follows after =, as in --pre-vote=false")
        }
        _ if argument.starts_with("ETCD_") || argument.starts_with("KEELSON_") => {
            Some("a variable goes before the name of the program, or into the environment")
        }
        _ if shown == "***" => Some(hidden.as_str()),
        _ => None,
    };
    join(&format!("{shown:?} is not a valid flag"), hint)
}

fn join(problem: &str, hint: Option<&str>) -> String {
    hint.map_or_else(|| problem.to_owned(), |hint| format!("{problem}; {hint}"))
}
