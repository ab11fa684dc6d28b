//! Notifications for systemd (`Type=notify`), sent as datagrams to `NOTIFY_SOCKET`: when the server is ready
//! for clients, when it begins to stop, and in between as often as the unit's `WatchdogSec` requires.
//!
//! The thread that waits for signals also sends the watchdog notifications. They stop when the process ends,
//! or when that thread gets no CPU time.

use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// How long a `READY` or `STOPPING` notification waits if systemd's queue is full. Waiting matters because
/// each is sent only once, and systemd kills a service that does not report its start.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends notifications to systemd, if systemd expects any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Systemd {
    socket: Option<String>,
    watchdog: Option<Duration>,
    /// Whether systemd's main process is a wrapper, such as a script, that started this server. The wrapper
    /// may outlive the server, so the server reports `READY` but not `STOPPING`.
    is_wrapped: bool,
}

impl Systemd {
    /// Reads the environment variables. `process` is the ID of this process.
    pub fn new(variable: impl Fn(&str) -> Option<String>, process: u32) -> Self {
        let number = |name| variable(name)?.parse::<u64>().ok();
        // If `WATCHDOG_PID` names another process, the watchdog variables were inherited and do not apply to
        // this process.
        let is_own = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(process));
        let limit = number("WATCHDOG_USEC").filter(|limit| *limit > 0 && is_own);
        Systemd {
            socket: variable("NOTIFY_SOCKET").filter(|name| !name.is_empty()),
            watchdog: limit.map(Duration::from_micros),
            is_wrapped: number("SYSTEMD_EXEC_PID").is_some_and(|pid| pid != u64::from(process)),
        }
    }

    /// Reports that the server is ready for clients.
    pub fn ready(&self) {
        self.notify("READY=1");
    }

    /// Reports that the server begins to stop.
    pub fn stopping(&self) {
        if !self.is_wrapped {
            self.notify("STOPPING=1");
        }
    }

    /// Sends watchdog notifications at twice the rate that systemd requires.
    pub async fn notify_watchdog(self) {
        let (Some(limit), true) = (self.watchdog, self.socket.is_some()) else {
            return;
        };
        let mut ticks = tokio::time::interval(limit / 2);
        loop {
            ticks.tick().await;
            // A lost notification does no harm, because the next one still arrives before the watchdog
            // expires.
            let _ = self.send("WATCHDOG=1", None);
        }
    }

    fn notify(&self, state: &str) {
        match self.send(state, Some(TIMEOUT)) {
            Ok(false) => {}
            Ok(true) => tracing::info!(state, "notified init daemon"),
            Err(error) => tracing::warn!(%error, "failed to notify init daemon"),
        }
    }

    /// Sends one notification, or returns `false` if systemd expects none. If systemd's queue is full, this
    /// waits up to `timeout`, or fails at once if `timeout` is `None`.
    fn send(&self, state: &str, timeout: Option<Duration>) -> io::Result<bool> {
        let Some(name) = &self.socket else {
            return Ok(false);
        };
        let address = match name.strip_prefix('@') {
            #[cfg(target_os = "linux")]
            Some(abstract_name) => SocketAddr::from_abstract_name(abstract_name),
            _ => SocketAddr::from_pathname(name),
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(timeout.is_none())?;
        socket.set_write_timeout(timeout)?;
        socket.send_to_addr(state.as_bytes(), &address?)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn systemd(variables: &[(&str, &str)]) -> Systemd {
        let value = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| value.to_string())
        };
        Systemd::new(value, 7)
    }

    fn received(listener: &UnixDatagram) -> String {
        let mut datagram = [0; 100];
        let length = listener.recv(&mut datagram).unwrap();
        String::from_utf8(datagram[..length].to_vec()).unwrap()
    }

    #[test]
    fn systemd_is_notified_by_path_or_abstract_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("@keelson-test-{}", std::process::id());
        let abstract_address = SocketAddr::from_abstract_name(&name[1..]).unwrap();
        for (listener, name) in [
            (UnixDatagram::bind(&path).unwrap(), path.to_str().unwrap()),
            (UnixDatagram::bind_addr(&abstract_address).unwrap(), &name),
        ] {
            let systemd = systemd(&[("NOTIFY_SOCKET", name)]);
            systemd.ready();
            assert_eq!(received(&listener), "READY=1");
            systemd.stopping();
            assert_eq!(received(&listener), "STOPPING=1");
        }
    }

    #[test]
    fn systemd_is_not_told_to_stop_a_script_that_runs_the_server() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let listener = UnixDatagram::bind(&path).unwrap();
        let systemd = systemd(&[("NOTIFY_SOCKET", path.to_str().unwrap()), ("SYSTEMD_EXEC_PID", "6")]);
        systemd.stopping();
        systemd.ready();
        assert_eq!(received(&listener), "READY=1");
    }

    #[test]
    fn systemd_is_notified_of_the_start_after_many_unread_notifications() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let listener = UnixDatagram::bind(&path).unwrap();
        let systemd = systemd(&[("NOTIFY_SOCKET", path.to_str().unwrap())]);
        while systemd.send("WATCHDOG=1", None).is_ok() {}
        std::thread::scope(|scope| {
            scope.spawn(|| systemd.ready());
            while !received(&listener).starts_with("READY=1") {}
        });
    }

    #[test]
    fn systemd_watchdog_applies_to_the_named_process() {
        let watchdog = |variables: &[(&str, &str)]| systemd(variables).watchdog;
        let second = ("WATCHDOG_USEC", "1000000");
        assert_eq!(watchdog(&[second]), Some(Duration::from_secs(1)));
        assert_eq!(watchdog(&[second, ("WATCHDOG_PID", "7")]), Some(Duration::from_secs(1)));
        assert_eq!(watchdog(&[second, ("WATCHDOG_PID", "8")]), None);
        assert_eq!(watchdog(&[("WATCHDOG_USEC", "0")]), None);
        assert_eq!(systemd(&[("NOTIFY_SOCKET", "")]), Systemd::default());
        assert!(!systemd(&[]).send("READY=1", None).unwrap());
        assert!(systemd(&[("NOTIFY_SOCKET", "/nowhere/at/all")]).send("READY=1", None).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn systemd_watchdog_is_notified_twice_per_interval() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let listener = UnixDatagram::bind(&path).unwrap();
        listener.set_nonblocking(true).unwrap();
        let variables = [("NOTIFY_SOCKET", path.to_str().unwrap()), ("WATCHDOG_USEC", "1000000")];
        let life = tokio::spawn(systemd(&variables).notify_watchdog());
        tokio::time::sleep(Duration::from_millis(2250)).await;
        life.abort();
        let mut count = 0;
        while listener.recv(&mut [0; 100]).is_ok() {
            count += 1;
        }
        assert_eq!(count, 5);
    }
}
