//! The comparison of the members' whole contents: the entry at which they compare, and what follows from the results.
//!
//! The entry is a request to list alarms. It changes nothing, and members in Go and older releases apply it like any other.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, InternalRaftRequest};
use types::MemberId;

/// Listing alarms ignores the member ID. This one is the text `contents`.
const MARK: AlarmRequest = AlarmRequest {
    action: AlarmAction::Get as i32,
    member_id: u64::from_be_bytes(*b"contents"),
    alarm: AlarmType::None as i32,
};

/// The request that makes all members compare their contents as of its entry.
pub fn request() -> InternalRaftRequest {
    InternalRaftRequest {
        alarm: Some(MARK),
        ..InternalRaftRequest::default()
    }
}

/// Whether an entry has a [`request`].
pub fn is_request(data: Bytes) -> bool {
    InternalRaftRequest::decode(data).is_ok_and(|request| request.alarm == Some(MARK))
}

/// The meaning of the results for one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No other voter's contents differ, or this member's are those of a majority.
    Right,
    /// These voters are a majority, and agree on other contents.
    Wrong(Vec<MemberId>),
    /// Some differ, and there is no majority.
    Undecided,
}

/// Judges a member's `own` digest by those of the voters that have one, itself included if it votes. `voters` is the number
/// of all.
///
/// Learners do not count, because they may all have the contents of one leader. A single voter overrules no member.
pub fn judge<D: PartialEq>(own: &D, digests: &[(MemberId, D)], voters: usize) -> Verdict {
    let agreeing = |digest: &D| -> Vec<MemberId> {
        let same = digests.iter().filter(|(_, other)| other == digest);
        same.map(|(id, _)| *id).collect()
    };
    let is_majority = |ids: &Vec<MemberId>| ids.len() > (voters / 2).max(1);
    let same = agreeing(own);
    if same.len() == digests.len() || is_majority(&same) {
        return Verdict::Right;
    }
    let mut groups = digests.iter().map(|(_, digest)| agreeing(digest));
    groups
        .find(is_majority)
        .map_or(Verdict::Undecided, Verdict::Wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_overrules_a_member_only_with_a_majority_of_at_least_two() {
        let wrong = |ids: &[u64]| Verdict::Wrong(ids.iter().copied().map(MemberId).collect());
        for (digests, voters, expected) in [
            ("a", 1, Verdict::Right),
            ("a", 3, Verdict::Right),
            ("aab", 3, Verdict::Right),
            ("abb", 3, wrong(&[1, 2])),
            ("ab", 2, Verdict::Undecided),
            ("ab", 3, Verdict::Undecided),
            ("abc", 3, Verdict::Undecided),
            ("aabb", 4, Verdict::Undecided),
            ("abb", 5, Verdict::Undecided),
            ("aabbb", 5, wrong(&[2, 3, 4])),
            // The member is a learner.
            ("b", 1, Verdict::Undecided),
            ("bb", 3, wrong(&[0, 1])),
        ] {
            let listed: Vec<_> = (0..).map(MemberId).zip(digests.chars()).collect();
            assert_eq!(judge(&'a', &listed, voters), expected, "{digests} of {voters}");
        }
    }

    #[test]
    fn comparison_is_not_requested_by_listing_alarms() {
        let list = InternalRaftRequest {
            alarm: Some(AlarmRequest::default()),
            ..InternalRaftRequest::default()
        };
        assert!(is_request(request().encode_to_vec().into()));
        assert!(!is_request(list.encode_to_vec().into()));
    }
}
