//! `etcd healthcheck --liveness`, which is the `HEALTHCHECK` of the container image.
//!
//! Docker Swarm resolves a service's name only after this check has passed, and kills a container that keeps
//! failing it. So the check must pass while a member waits for its peers or has an alarm. It fails if the
//! server hangs. It also fails until a single member serves clients, because Compose starts the applications
//! that depend on the member as soon as the check passes.
//!
//! A starting member does not respond on its client port, and may have no metrics port. The check therefore
//! asks the peer port how far the member has started. The flags can't tell whether the member has peers: in a
//! cluster that has grown from one member, that member's `--initial-cluster` still lists only itself.

use std::io;

use server::{STARTUP_PATH, StartupPhase, is_starting_alone};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{HealthError, get, health_url, preferred_url, server_at, wait_for};
use crate::flags::Flags;

const WAITING: &str = "the member is alive, and waits for its peers";
const STARTING: &str = "the member is starting, and does not serve clients yet";

pub(super) fn check(flags: &Flags) -> Result<String, HealthError> {
    let client_url = preferred_url(&[&flags.listen_client_http_urls, &flags.listen_client_urls]);
    match preferred_url(&[&flags.listen_peer_urls]) {
        Some(peer_url) if has_tls(&peer_url) => check_with_peer_tls(flags, &peer_url, client_url.as_deref()),
        Some(peer_url) => check_by_phase(flags, &peer_url),
        None => check_port(&client_url.or_else(|| health_url(flags)).ok_or(HealthError::NoListener)?),
    }
}

/// Checks that the server handles requests at `url`, or at least connections if the port requires TLS.
pub(super) fn check_port(url: &str) -> Result<String, HealthError> {
    if !has_tls(url) {
        return get(url, "/livez");
    }

    // The kernel accepts connections even for a hung process, but only a running server closes them. Unlike
    // a handshake without a certificate, this causes no warning in the server's log.
    let server = server_at(url).ok_or_else(|| HealthError::BadUrl(url.to_owned()))?;
    wait_for(&server, async {
        let mut socket = server.connect().await.map_err(io::Error::other)?;
        socket.shutdown().await?;
        socket.read(&mut [0]).await
    })?;
    Ok(format!("{} handles connections", server.authority()))
}

fn check_by_phase(flags: &Flags, peer_url: &str) -> Result<String, HealthError> {
    match (startup_phase(peer_url), health_url(flags)) {
        (Ok(StartupPhase::StartingAlone), _) => Err(HealthError::Unhealthy(STARTING.to_owned())),
        (Ok(StartupPhase::WaitingForPeers), _) => Ok(WAITING.to_owned()),
        (Ok(StartupPhase::Serving), Some(url)) => check_port(&url),
        (Ok(StartupPhase::Serving), None) => Ok("the member serves clients".to_owned()),
        (Err(error), _) => check_without_peer_port(flags, error),
    }
}

fn startup_phase(peer_url: &str) -> Result<StartupPhase, HealthError> {
    let server = server_at(peer_url).ok_or_else(|| HealthError::BadUrl(peer_url.to_owned()))?;
    let response = wait_for(&server, server.get(STARTUP_PATH, None))?;

    // A member that needs its peers before it can open its data responds to every request with this status.
    let status = response.status();
    if status == 503 {
        return Ok(StartupPhase::WaitingForPeers);
    }
    serde_json::from_str(response.body())
        .map_err(|_| HealthError::Unhealthy(format!("unexpected response from the peer port: {status}")))
}

/// The check has no certificate with which to ask for the phase. So if the peer port is alive and the client
/// port stays silent until the timeout, the member counts as waiting, unless it is starting alone.
fn check_with_peer_tls(
    flags: &Flags,
    peer_url: &str,
    client_url: Option<&str>,
) -> Result<String, HealthError> {
    if let Err(error) = check_port(peer_url) {
        return check_without_peer_port(flags, error);
    }

    // The threads that serve clients also serve the metrics port, even while the member waits.
    if let Some(metrics_url) = preferred_url(&[&flags.listen_metrics_urls]) {
        check_port(&metrics_url)?;
    }

    match client_url.map(check_port) {
        None | Some(Err(_)) if is_starting_alone(peer_url) => {
            Err(HealthError::Unhealthy(STARTING.to_owned()))
        }
        Some(Err(HealthError::NoResponse { .. })) => Ok(WAITING.to_owned()),
        Some(checked) => checked,
        None => Ok("the member is alive".to_owned()),
    }
}

/// A healthy member needs no restart even if its peer port fails the check, for example because that port has
/// reached its connection limit.
fn check_without_peer_port(flags: &Flags, peer_error: HealthError) -> Result<String, HealthError> {
    match health_url(flags) {
        Some(url) if !has_tls(&url) => get(&url, "/health"),
        _ => Err(peer_error),
    }
}

fn has_tls(url: &str) -> bool {
    url.starts_with("https://")
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use settings::Url;

    use super::*;

    /// Returns the URL of a port that sends this response to one request.
    fn responding(status: u16, body: String) -> Vec<Url> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = Url::http("127.0.0.1", listener.local_addr().unwrap().port());
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            assert!(BufReader::new(&socket).lines().any(|line| line.unwrap().is_empty()));
            write!(socket, "HTTP/1.0 {status} Status\r\n\r\n{body}").unwrap();
        });
        vec![url]
    }

    #[test]
    fn liveness_depends_on_the_startup_phase() {
        for (phase, livez_status, passes) in [
            (StartupPhase::StartingAlone, 200, false),
            (StartupPhase::WaitingForPeers, 200, true),
            (StartupPhase::Serving, 200, true),
            (StartupPhase::Serving, 503, false),
        ] {
            let flags = Flags {
                listen_peer_urls: responding(200, serde_json::to_string(&phase).unwrap()),
                listen_metrics_urls: responding(livez_status, String::new()),
                ..Flags::default()
            };
            assert_eq!(check(&flags).is_ok(), passes, "{phase:?}, {livez_status}");
        }
    }
}
