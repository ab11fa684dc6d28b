//! Derives the timeouts of requests between members from `--election-timeout`.
//!
//! Operators set the election timeout to ten times the round-trip time between members, so it tells how slow
//! the links are. Each timeout in the code is chosen for the default election timeout, and a longer election
//! timeout adds the same time to all of them. Multiplying would be wrong, because a long timeout mostly
//! covers the work of the other member, which a slow link does not prolong.

use std::time::Duration;

/// The default of `--election-timeout`. A shorter election timeout does not shorten other timeouts.
const DEFAULT_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The most time that is added, which is enough for round trips of one second. A very long election timeout
/// usually serves to keep a member out of elections, and must not make it wait for minutes for a hung peer.
const ALLOWANCE_MAX: Duration = Duration::from_secs(5);

/// The time that slow links add to a timeout. Half an election timeout is five round trips: two open a
/// connection with TLS, one carries the request, and two let the other member hear from a quorum.
pub fn slow_link_allowance(election_timeout: Duration) -> Duration {
    (election_timeout.saturating_sub(DEFAULT_ELECTION_TIMEOUT) / 2).min(ALLOWANCE_MAX)
}

/// The timeout for opening a connection, and again for its TLS handshake. The value is etcd's.
pub(crate) fn connect_timeout(election_timeout: Duration) -> Duration {
    election_timeout + Duration::from_secs(1)
}
