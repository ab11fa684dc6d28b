//! Settings of a raft node.

use types::MemberId;

/// Times are in ticks. The driver decides how long a tick is.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID, not zero.
    pub id: MemberId,
    /// The base of the election timeout. A follower that hears nothing from a leader for a random time
    /// between one and two times `election_tick` starts an election. The time is drawn anew for each term and
    /// role. Must be more than `heartbeat_tick`.
    pub election_tick: usize,
    /// Time between two heartbeats of a leader. Not zero.
    pub heartbeat_tick: usize,
    /// Whether a member first checks in a pre-vote that it would win an election, so that hopeless elections
    /// do not disrupt the other members (raft thesis §9.6).
    pub pre_vote: bool,
    /// Whether a leader steps down when it has received nothing from a majority for `election_tick`.
    pub check_quorum: bool,
    /// Maximum bytes of entries in one message to a follower. A single larger entry is still sent.
    pub max_size_per_msg: u64,
    /// Maximum number of unacknowledged append messages per follower. Must not be zero.
    pub max_inflight: usize,
    /// Caps the bytes of applied entries kept in memory, and the bytes of entries in flight to one follower.
    /// Can only lower the built-in limits.
    pub cache_bytes_max: u64,
    /// Caps the memory of the entries kept for a follower that is catching up after a snapshot. Can only
    /// lower the built-in limit.
    pub served_bytes_max: u64,
    /// Seed of all random decisions. It should differ between members, and between the processes of one
    /// member.
    pub seed: u64,
}

impl Config {
    /// Returns etcd's settings. The election timeout is a parameter, because it is a flag in etcd (10 ticks
    /// by default).
    pub fn new(id: MemberId, election_tick: usize, seed: u64) -> Self {
        Config {
            id,
            election_tick,
            heartbeat_tick: 1,
            pre_vote: true,
            check_quorum: true,
            max_size_per_msg: 1 << 20,
            max_inflight: 512,
            cache_bytes_max: u64::MAX,
            served_bytes_max: u64::MAX,
            seed,
        }
    }
}
