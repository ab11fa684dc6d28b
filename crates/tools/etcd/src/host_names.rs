//! Waits for the member's own names to appear in the DNS.
//!
//! `--initial-cluster` may list a new member under a different host name than the one it advertises. Both
//! names are then resolved and their addresses compared. Resolving can fail at first, because platforms such
//! as Kubernetes publish a pod's name only after the pod has started.

use std::thread::sleep;
use std::time::{Duration, Instant};

use settings::{Config, Url};
use tracing::warn;

/// How long to wait for the names to resolve, as in etcd. After that, startup reports that the URLs differ.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub fn wait_until_known(config: &Config) {
    let deadline = Instant::now() + TIMEOUT;
    let resolve = |host: &str, port| dialer::blocking::addresses(host, port).map(drop);
    wait(config, resolve, || {
        sleep(RETRY_INTERVAL);
        Instant::now() < deadline
    });
}

/// Retries until all URLs resolve. `pause` sleeps between attempts, and returns `false` to give up.
fn wait<E: std::fmt::Display>(
    config: &Config,
    mut resolve: impl FnMut(&str, u16) -> Result<(), E>,
    mut pause: impl FnMut() -> bool,
) {
    for url in compared_urls(config) {
        while let Some(Err(error)) = url.port().map(|port| resolve(url.host(), port)) {
            warn!(%url, %error, "failed to resolve URL Host");
            if !pause() {
                return;
            }
        }
    }
}

/// Returns the URLs that must be resolved to compare the member's entry in `--initial-cluster` with its
/// advertised peer URLs. Returns none if the two lists are identical or differ in length.
fn compared_urls(config: &Config) -> Vec<&Url> {
    let advertised = &config.initial_advertise_peer_urls;
    match config.initial_cluster.get(&config.name) {
        Some(listed) if listed != advertised && listed.len() == advertised.len() => {
            listed.iter().chain(advertised).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hosts that are looked up if the first `failures` attempts fail, and there is time for three
    /// pauses.
    fn lookups(listed: &str, failures: usize) -> Vec<String> {
        let config = Config {
            name: "m".into(),
            initial_advertise_peer_urls: vec![Url::http("pod", 2380)],
            initial_cluster: [("m".to_owned(), vec![Url::http(listed, 2380)])].into(),
            ..Config::default()
        };
        let (mut hosts, mut pauses) = (Vec::new(), 0..3);
        let resolve = |host: &str, _| {
            hosts.push(host.to_owned());
            if hosts.len() > failures { Ok(()) } else { Err("no such host") }
        };
        wait(&config, resolve, || pauses.next().is_some());
        hosts
    }

    #[test]
    fn initial_cluster_names_are_looked_up_until_they_are_known() {
        assert_eq!(lookups("pod.svc", 2), ["pod.svc", "pod.svc", "pod.svc", "pod"]);
        assert_eq!(lookups("pod.svc", 100), ["pod.svc"; 4]);
        assert!(lookups("pod", 100).is_empty());
    }
}
