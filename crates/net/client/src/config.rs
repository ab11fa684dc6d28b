//! The configuration of a client.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

/// The default and the minimum of [`Config::keep_alive_interval`]. Servers treat clients that ping more often
/// than every five seconds as attackers, and close the connection.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The default of [`Config::keep_alive_timeout`].
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Where a cluster is and how to connect to it. Everything except the endpoints has a default:
///
/// ```
/// let config = client::Config::new(["127.0.0.1:2379"]);
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    /// The members of the cluster: `host:port`, a URL (`http`, `https`), or the path of a Unix socket
    /// (`unix:`, `unixs:`).
    pub endpoints: Vec<String>,
    /// The settings for TLS. If they are set, endpoints without a scheme use TLS too. `https://` endpoints
    /// always use TLS.
    pub tls: Option<tls::Settings>,
    /// The name that the members' certificates must have. By default it is the host of each endpoint.
    pub server_name: Option<String>,
    /// The user to authenticate as, if the cluster requires authentication.
    pub user: Option<User>,
    /// How long to wait for the login, and for a connection before its endpoint is reported as unreachable.
    /// Zero means no limit. After the report, the attempt to connect continues in the background until it has
    /// lasted 20 seconds. Once a member is connected, the login may take `call_timeout` if that is longer.
    pub dial_timeout: Duration,
    /// The timeout of a call, including its retries. There is none by default. If no time is left for another
    /// attempt, the call fails with the last attempt's error. For a watch or another stream, it limits only
    /// the wait for the first connection.
    pub call_timeout: Option<Duration>,
    /// How long a connection may be silent before the client sends a ping. The default and the minimum are
    /// ten seconds, and it doubles whenever a server closes a connection for too many pings. With `None`, no
    /// pings are sent, and a watch stays with a member that hangs.
    pub keep_alive_interval: Option<Duration>,
    /// How long the response to a ping may take before the connection counts as lost. Zero means the default.
    /// On Linux, a client that sends pings also gives TCP this long to deliver any data.
    pub keep_alive_timeout: Duration,
    /// Whether to send pings also while no call is in progress. By default, etcd's servers treat such pings
    /// as an attack.
    pub keep_alive_while_idle: bool,
    /// The size limit of a request, in bytes.
    pub max_send_bytes: usize,
    /// The size limit of a response, in bytes.
    pub max_receive_bytes: usize,
    /// A prefix that is added to all keys in requests and removed from those in responses. It is empty by
    /// default.
    pub namespace: Bytes,
    /// How often the endpoints are replaced with the client URLs of the cluster's current members. The
    /// default is never.
    pub auto_sync_interval: Option<Duration>,
    /// The maximum number of attempts for a call that may be repeated.
    pub max_attempts: u32,
    /// The wait between two rounds of attempts. It varies randomly by up to a tenth.
    pub retry_wait: Duration,
}

impl Config {
    /// The default configuration for a cluster with these endpoints.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Config { endpoints: endpoints.into_iter().map(Into::into).collect(), ..Self::default() }
    }
}

impl Default for Config {
    /// A configuration without endpoints.
    fn default() -> Self {
        Config {
            endpoints: vec![],
            tls: None,
            server_name: None,
            user: None,
            dial_timeout: Duration::from_secs(5),
            call_timeout: None,
            keep_alive_interval: Some(KEEP_ALIVE_INTERVAL),
            keep_alive_timeout: KEEP_ALIVE_TIMEOUT,
            keep_alive_while_idle: false,
            // The default of etcd's client. By default, servers refuse requests above 1.5 MiB.
            max_send_bytes: 2 << 20,
            max_receive_bytes: i32::MAX as usize,
            namespace: Bytes::new(),
            auto_sync_interval: None,
            max_attempts: 100,
            retry_wait: Duration::from_millis(25),
        }
    }
}

/// The credentials of the client.
#[derive(Clone, PartialEq, Eq)]
pub enum User {
    /// A user name and a password. They are exchanged for a token, which is renewed when it expires.
    Password {
        /// The name of the user.
        name: String,
        /// The password of the user.
        password: String,
    },
    /// An existing token, which is sent unchanged and never renewed.
    Token(String),
}

/// Omits passwords and tokens.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            User::Password { name, .. } => write!(f, "Password({name:?}, ...)"),
            User::Token(_) => f.write_str("Token(...)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_debug_output_hides_secrets() {
        let password = User::Password { name: "root".into(), password: "s3cret".into() };
        for user in [password, User::Token("s3cret".into())] {
            assert!(!format!("{user:?}").contains("s3cret"));
        }
    }
}
