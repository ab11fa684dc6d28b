//! Divides the limit of open files, so that connections leave the member the files that it needs.
//!
//! A member that can't create a file stops. So the store's files are reserved from the start, for the size
//! that its quota allows. Clients [borrow](connections::SpareFiles) the reserved files that are unused.

use std::ops::RangeInclusive;

use super::error::RESERVED_FILES;

/// Tokio opens four files for a runtime, and there is one for large responses per two ordinary ones.
const FILES_PER_RUNTIME: u64 = 6;

/// Each segment of the store is an open file. A full one has 64 MiB, but rewritten ones are smaller, and
/// replaced ones stay open while a backup reads them.
const STORE_BYTES_PER_FILE: u64 = 16 << 20;

/// The metrics port gets a sixteenth of the clients' connections, within these bounds. Few clients read
/// metrics and health, but each browser with the console has several connections.
const METRICS_CONNECTIONS: RangeInclusive<usize> = 64..=1024;
const FILES_PER_METRICS_CONNECTION: usize = 16;

/// The peer port gets an eighth of the files, within these bounds. Each member opens two streams, a few POST
/// requests and a probe. Followers also forward calls about leases.
const PEER_CONNECTIONS: RangeInclusive<usize> = 64..=4096;
const FILES_PER_PEER_CONNECTION: usize = 8;

/// With borrowed files, the peer port accepts this many times its share. A follower of etcd opens a
/// connection for each lease renewal in progress, so hundreds arrive after a pause of the leader.
pub(super) const PEER_BURST_FACTOR: usize = 4;

/// If the limit is too low for all reserves, clients still get one in this many files. Most stores stay far
/// below their quota, and the other ports far below their limits.
const FILES_PER_CLIENT_MAX: u64 = 8;

/// The most connections to the client ports under a limit of `files`. It is 0 if the member can't run.
pub(super) fn client_connections_max(files: u64) -> usize {
    files.saturating_sub(RESERVED_FILES) as usize
}

/// The number of connections to the client ports that never have to give their files back.
pub(super) fn client_connections_reserved(files: u64, runtimes: usize, quota_bytes: Option<u64>) -> usize {
    // A quota that is off, or was chosen never to be reached, must not take all files.
    let store = (quota_bytes.unwrap_or(u64::MAX) / STORE_BYTES_PER_FILE).min(files / 2);
    let other_ports = peer_connections_reserved(files) + metrics_connections_max(files as usize);
    let reserved = store + runtimes as u64 * FILES_PER_RUNTIME + other_ports as u64;

    let available = files.saturating_sub(RESERVED_FILES);
    available.saturating_sub(reserved).max(available.div_ceil(FILES_PER_CLIENT_MAX)) as usize
}

pub(super) fn metrics_connections_max(client_connections_max: usize) -> usize {
    let share = client_connections_max / FILES_PER_METRICS_CONNECTION;
    share.clamp(*METRICS_CONNECTIONS.start(), *METRICS_CONNECTIONS.end())
}

pub(super) fn peer_connections_reserved(files: u64) -> usize {
    let share = files as usize / FILES_PER_PEER_CONNECTION;
    share.clamp(*PEER_CONNECTIONS.start(), *PEER_CONNECTIONS.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn open_files_suffice_for_a_full_store_beside_full_ports() {
        for (files, quota_gib) in [(1024, 2), (1024, 8), (4096, 64), (65_536, 1000)] {
            for runtimes in [1, 8, 32] {
                let clients = client_connections_reserved(files, runtimes, Some(quota_gib * GIB));
                let metrics = metrics_connections_max(client_connections_max(files));
                let connections = clients + metrics + peer_connections_reserved(files);
                let half_full_segments = quota_gib * 32;
                let needed = RESERVED_FILES + 6 * runtimes as u64 + half_full_segments;
                assert!(connections as u64 + needed <= files, "{files} files, {runtimes} runtimes");
            }
        }
    }

    #[test]
    fn open_files_go_mostly_to_clients() {
        let clients = |files| client_connections_reserved(files, 8, Some(2 * GIB));
        assert_eq!([150, 151, 1024, 65_536].map(clients), [0, 1, 506, 60_090]);
        assert_eq!(client_connections_reserved(65_536, 8, None), 27_450);
        assert!(clients(u64::MAX) > 1 << 30);
    }
}
