//! The cure of each incident that more than one place reports: the log, `/health`, the tools and the console.
//!
//! Operators follow the advice in messages. A step is *risky* if it removes or replaces a member, empties or
//! overwrites data, restores, or changes which clients are served. Only code that has the evidence for such a
//! step may advise it, and a trial must provoke that advice and follow it. Any other text names the harmless
//! steps, and then the section of the manual that helps to decide. [`REPLACE_MEMBER`] and [`SETTINGS_DIFFER`]
//! are risky.
//!
//! The texts have no addresses, because anyone can read `/health`. They end without a full stop, so that a
//! link at the end can be copied. The Chinese texts of crate `doctor` translate them.

/// A member can't reach a quorum, and nothing suggests that data is at stake, as during a first start.
pub const START_OTHERS: &str = "Start the other members, and open the peer ports between them";

/// A cluster that has served lacks a quorum. That does not show whether the missing members have their data.
pub const NO_QUORUM: &str = "Start the members that are down, and open the peer ports between them, which \
    loses nothing. Only if most members have lost their data for good, follow \
    docs/incidents/runbooks.md#the-majority-is-lost";

/// A member has proved that it can't use its raft log. `member replace` checks the quorum before it changes
/// anything, and only then says to move the data away.
pub const REPLACE_MEMBER: &str = "If the other members have a quorum, run `etcdctl member replace NAME` at \
    one of them while this member is stopped, and do what it prints. Otherwise keep all files, and follow \
    docs/incidents/runbooks.md#the-majority-is-lost";

/// A store or a database is damaged. The member may yet repair it, or it may be the only copy.
pub const DAMAGED_DATA: &str = "Keep the files, and check the disk. If a member cannot repair or open its \
    data, follow docs/incidents/runbooks.md#a-members-data-is-damaged";

/// Files of a member were removed or moved while it ran, and it still runs.
pub const FILES_LOST: &str = "Do not restart the member, because its process may have the only copy of the \
    data. If a directory was only renamed, rename it back. Otherwise run `etcdctl snapshot save FILE` at \
    this member now, and follow docs/incidents/runbooks.md#files-of-a-running-member-are-gone";

/// Members have different keys at the same revision. No program can know which are right.
pub const MEMBERS_DIFFER: &str = "Discard no data yet: the majority can be wrong, so a member that is \
    reported may have the right data. Save the keys of each member with `etcdctl get --prefix '' \
    --consistency=s`, compare them, and follow docs/incidents/runbooks.md#members-differ";

/// The log of a member contradicts that of its leader.
pub const LOGS_CONTRADICT: &str = "Discard no data yet: either side may have writes that the other has \
    lost. If the leader runs etcd 3.6 or later, first run `etcdctl move-leader` to a healthy member. If the \
    error stays, stop the member that refuses clients, or their leader if most members do. Read its keys \
    with `etcdctl get --prefix '' --from=DATA_DIR`, and follow docs/incidents/runbooks.md#logs-contradict";

/// Members of two lineages have met. Released versions of `doctor` search notices for the first sentence.
pub const TWO_HISTORIES: &str = "Choose one history. Discard no data before you have compared the sides, \
    because each may have writes that the other lacks: follow docs/incidents/runbooks.md#two-lineages";

/// Two members have different cluster IDs, and neither has served or has data.
pub const SETTINGS_DIFFER: &str = "Neither member has served yet, and their --initial-cluster or \
    --initial-cluster-token differ. Make both flags equal on all members. Stop each member whose flags you \
    change, move its data directory away, because it has stored the old ones, and start it again";

/// The cluster has as many learners as it may have.
pub const TOO_MANY_LEARNERS: &str = "`etcdctl member list` shows the learners. If one is being promoted, \
    wait a few seconds. Otherwise promote one with `etcdctl member promote`, or raise --max-learners on all \
    members. For one that will never run, see docs/operating/members.md#removing-a-member";
