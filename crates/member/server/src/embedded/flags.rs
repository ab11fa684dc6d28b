//! The flags of etcd that an embedded member takes.

use settings::flags::{Flag, Flags};

/// These flags affect clients, and `Config::from_flags` applies them fully. The others concern the process or
/// its peers, or need the checks of the binary.
const SUPPORTED: [&str; 14] = [
    "auth-min-password-length",
    "auth-token-ttl",
    "cors",
    "data-dir",
    "enable-grpc-gateway",
    "grpc-keepalive-interval",
    "grpc-keepalive-timeout",
    "host-whitelist",
    "max-concurrent-streams",
    "max-request-bytes",
    "max-txn-ops",
    "quota-backend-bytes",
    "strict-reconfig-check",
    "watch-progress-notify-interval",
];

/// Parses arguments of the form `--name=value` or `--name value`. A boolean has a value only after `=`.
pub(super) fn parse(arguments: &[String]) -> Result<Flags, String> {
    let mut flags = Flags::default();
    let mut arguments = arguments.iter().map(String::as_str);
    while let Some(argument) = arguments.next() {
        let (name, value) = match argument.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (argument, None),
        };
        let bare = name.strip_prefix("--").or_else(|| name.strip_prefix('-'));
        let Some(flag) = bare.filter(|bare| SUPPORTED.contains(bare)).and_then(Flag::find) else {
            let supported = SUPPORTED.join(", --");
            return Err(format!("an embedded member does not take {name:?}; its flags are --{supported}"));
        };

        let value = match value {
            Some(value) => value,
            None if flag.is_bool() => "true",
            None => arguments.next().ok_or_else(|| format!("flag needs an argument: {name}"))?,
        };
        (flag.set)(&mut flags, value)
            .map_err(|why| format!("invalid value {value:?} for flag {name}: {why}"))?;
    }
    Ok(flags)
}
