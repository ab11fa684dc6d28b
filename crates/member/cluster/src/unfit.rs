//! The reasons for which a member with data refuses to start.

use cluster_policy::id_check::IdRefusal;
use thiserror::Error;
use types::MemberId;

#[derive(Debug, Error)]
pub enum Unfit {
    #[error(
        "--force-new-cluster would remove the other members, but they have a quorum, as {url} reports; \
         nothing was changed. Remove the flag, and start it again. To continue with this member's data \
         alone, stop the others first"
    )]
    ForcedBesideQuorum { url: String },
    #[error(
        "member {id} runs etcd {version}, which cannot read this member's log entries; upgrade all members \
         to {} first, or stop older ones until they are replaced",
        state_machine::OLDEST.major_minor()
    )]
    OtherMemberTooOld { id: MemberId, version: String },
    #[error(transparent)]
    Id(Box<IdRefusal>),
    #[error("{0} failed to fetch hash ({1})")]
    NoHash(MemberId, mvcc::RangeError),
    #[error("{0} found data inconsistency with peers")]
    Inconsistent(MemberId),
}
