//! Log messages about settings that are valid, but probably not what the operator wants.

use std::net::Ipv4Addr;

use settings::{Config, DEFAULT_NAME, Gate, NameSet};
use tracing::{info, warn};
use types::go;
use types::print::is_invisible;

use crate::flags::{FLAGS, Flag, Flags, Settings, Support, ValueKind, without_url_extras};

/// The largest quota that etcd's documentation recommends. Keelson's store has no such limit.
const QUOTA_RECOMMENDED_MAX: u64 = 8 << 30;
/// The largest recommended `--max-request-bytes`. Data that needs larger requests should be stored outside
/// etcd.
const REQUEST_RECOMMENDED_MAX: u64 = 10 << 20;

pub fn advise(settings: &Settings, config: &Config) {
    let flags = &settings.flags;
    // Don't warn if HTTP or metrics have a port of their own, because then the traffic is already split.
    if flags.listen_client_http_urls.is_empty() && flags.listen_metrics_urls.is_empty() {
        warn!("Running http and grpc server on single port. This is not recommended for production.");
    }
    if config.name == DEFAULT_NAME {
        warn!(
            "name" = %config.name,
            "it isn't recommended to use default name, please set a value for --name. \
             Note that etcd might run into issue when multiple members have the same default name"
        );
    }
    if flags.data_dir.is_empty() {
        let dir = config.data_dir.display();
        warn!("data-dir" = %dir, "'data-dir' was empty; using default");
    }
    if flags.max_request_bytes > REQUEST_RECOMMENDED_MAX {
        warn!(
            "max-request-bytes" = flags.max_request_bytes,
            "recommended-request-bytes" = REQUEST_RECOMMENDED_MAX,
            "exceeded recommended request limit"
        );
    }
    if let Some(quota) = config.quota_backend_bytes.filter(|quota| *quota > QUOTA_RECOMMENDED_MAX) {
        warn!(
            "quota-size-bytes" = quota,
            "quota-maximum-size-bytes" = QUOTA_RECOMMENDED_MAX,
            "quota exceeds the maximum value"
        );
    }
    if !config.fsync {
        warn!("--unsafe-no-fsync is set: acknowledged writes are lost if the machine crashes");
    }
    if config.feature_gates.enabled(Gate::LeaseCheckpoint)
        && !config.feature_gates.enabled(Gate::LeaseCheckpointPersist)
    {
        warn!(
            "Detected that checkpointing is enabled without persistence. \
             Consider enabling feature gate LeaseCheckpointPersist"
        );
    }
    if settings.is_given("max_snapshots") {
        warn!("--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.");
    }
    if settings.is_given("v2_deprecation") {
        warn!(
            "--v2-deprecation is deprecated and scheduled for removal in v3.8. \
             The default value is enforced, ignoring user input."
        );
    }
    if settings.given("discovery_fallback").is_some_and(|given| given.text == "proxy") {
        warn!(
            "--discovery-fallback=proxy has no effect: v2 proxies no longer exist, and a member exits if \
             discovery fails"
        );
    }
    if flags.logger == "capnslog" {
        warn!("--logger=capnslog was removed in 3.5 and has no effect; please remove it");
    }
    if !flags.watch_progress_notify_interval.is_zero()
        && flags.watch_progress_notify_interval < config.watch_progress_notify_interval
    {
        warn!(
            interval = %go::duration(config.watch_progress_notify_interval),
            "adjusting watch progress notify interval to minimum period"
        );
    }
    if flags.bootstrap_defrag_threshold_megabytes > 0 {
        info!(
            "bootstrap-defrag-threshold-bytes" =
                flags.bootstrap_defrag_threshold_megabytes.saturating_mul(1 << 20),
            "Skipping defragmentation"
        );
    }
    let default = Flags::default();
    for flag in FLAGS {
        if let Some(reason) = settings.given(flag.field).and_then(|given| oddity(flag, &given.text)) {
            warn_adjusted(&flag.name(), reason);
        }
        if let (Support::Inert(reason), true) = (flag.support, (flag.differs)(flags, &default)) {
            info!(flag = format!("--{}", flag.name()), reason, "flag has no effect");
        }
    }
}

/// Warns about a setting that etcd accepts, but that can't have the effect that the operator probably
/// intended.
pub fn warn_adjusted(flag: &str, reason: &str) {
    warn!(flag = format!("--{flag}"), reason, "setting is probably a mistake");
}

/// Returns a description of the mistake if `text`, the value of `flag`, looks like one.
fn oddity(flag: &Flag, text: &str) -> Option<&'static str> {
    let is_time = flag.kind == ValueKind::Duration || flag.field == "auto_compaction_retention";
    let has_urls = flag.field.ends_with("_urls") || flag.field == "initial_cluster";
    if is_time && text.starts_with('-') {
        Some("the time is negative")
    } else if has_urls && without_url_extras(text) != text {
        Some("user, query and fragment of a URL are ignored")
    } else if flag.field == "cors" && NameSet::origins(text).is_err() {
        Some("an entry is not an origin as browsers send it, so it allows no page")
    } else if !has_urls && text.ends_with('\r') {
        Some("the value ends with a carriage return; save the script or file with Unix line endings")
    } else if text.contains(|letter: char| is_invisible(letter) && !letter.is_control()) {
        Some("the value has an invisible character, as copied text may; type it again")
    } else if crate::misread::is_switch_word_as_path(flag.field, text) {
        Some("the flag is not a switch, so this word is used as a path; to turn the flag off, omit it")
    } else if flag.field == "tls_extra_names" && text.split(',').any(is_malformed_address) {
        Some("an entry resembles an IP address, but is certified as a host name; check its numbers and zeros")
    } else {
        None
    }
}

fn is_malformed_address(name: &str) -> bool {
    let name = name.trim();
    let is_numeric = name.chars().all(|letter| letter.is_ascii_digit() || letter == '.');
    is_numeric && name.contains('.') && name.parse::<Ipv4Addr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invisible_characters_and_malformed_addresses_are_probably_mistakes() {
        let is_odd = |name, text| oddity(Flag::find(name).unwrap(), text).is_some();
        assert!(is_odd("prefix-quota", "\u{200b}/jobs/=50MB") && !is_odd("prefix-quota", "/訂單/=50MB"));
        assert!(is_odd("tls-extra-names", "a,203.0.113.07") && is_odd("tls-extra-names", "203.0.113"));
        assert!(!is_odd("tls-extra-names", "203.0.113.7, 1.example.com,::1,"));
    }
}
