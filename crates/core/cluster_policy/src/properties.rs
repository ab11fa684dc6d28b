//! Tries the decisions to vote, halt, yield, move data aside and replace a member with all combinations of
//! their inputs, and checks what an operator expects of each.
//!
//! A case describes what has happened, such as "the flags of the other cluster list this member, which never
//! started there". The report is derived from that. So the properties do not repeat the code's conditions.

use std::collections::BTreeSet;
use std::time::Duration;

use state_machine::{Member, MemberChange};
use types::{ClusterId, MemberId};

use crate::id_check::PeerReport;
use crate::lineage::{Lineage, LineageIdentity, Origin};
use crate::meeting::{Called, Reaction, reaction_to_refused};
use crate::rejoin::{Affiliation, Standing};
use crate::removal::{StoredMember, is_place_vacant};
use crate::replacement::{Limits, Observation, Replacement, ReplacementStep};

mod directory;
mod existing_cluster;
mod first_start;
mod force;
mod joining;
mod voting;

const OWN_ID: MemberId = MemberId(1);
const PEER_ID: MemberId = MemberId(2);
const OTHER_ID: MemberId = MemberId(9);
const OWN_CLUSTER: ClusterId = ClusterId(10);
const OWN_NAME: &str = "a";
const OWN_LINEAGE: Lineage = Lineage { id: 1, bootstrap_secs: 0, origin: Origin::Nothing };

/// The choices of one case. They advance like the digits of a counter.
#[derive(Default)]
struct Choices {
    digits: Vec<Digit>,
    used: usize,
}

struct Digit {
    value: usize,
    options: usize,
}

impl Choices {
    fn one_of<T: Copy>(&mut self, options: &[T]) -> T {
        if self.used == self.digits.len() {
            self.digits.push(Digit { value: 0, options: options.len() });
        }
        let chosen = options[self.digits[self.used].value];
        self.used += 1;
        chosen
    }

    fn flag(&mut self) -> bool {
        self.one_of(&[false, true])
    }
}

/// Calls `check` once for each combination of the choices that it makes.
fn for_all(mut check: impl FnMut(&mut Choices)) {
    let mut choices = Choices::default();
    loop {
        check(&mut choices);

        let Some(last) = choices.digits.iter().rposition(|digit| digit.value + 1 < digit.options) else {
            return;
        };
        choices.digits.truncate(last + 1);
        choices.digits[last].value += 1;
        choices.used = 0;
    }
}

/// Why a peer's cluster lists a member at this member's peer URL. An ID other than [`OWN_ID`] comes from
/// another token, or from an addition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listing {
    None,
    /// `--initial-cluster` listed this member, which never started there.
    InFlags(MemberId),
    /// The same with DNS, which gives no names.
    InDns,
    AddedByOperator,
    AddedByReplacement,
    /// This member has voted there, but has not published its client URLs.
    Voted(MemberId),
    Served(MemberId),
    /// A member with another name has served at this address.
    Stranger(MemberId),
}

impl Listing {
    fn member(self) -> Option<Member> {
        let unstarted = |id, name: &str| Member { id, name: name.into(), ..Member::default() };
        let started = |id, name| Member { client_urls: vec!["client".into()], ..unstarted(id, name) };
        Some(match self {
            Listing::None => return None,
            Listing::InFlags(id) | Listing::Voted(id) => unstarted(id, OWN_NAME),
            Listing::InDns => unstarted(OWN_ID, ""),
            Listing::AddedByOperator => unstarted(OTHER_ID, ""),
            Listing::AddedByReplacement => Replacement::new(&Member::default(), Vec::new(), 1).new,
            Listing::Served(id) => started(id, OWN_NAME),
            Listing::Stranger(id) => started(id, "stranger"),
        })
    }

    fn took_part(self) -> bool {
        matches!(self, Listing::Voted(_) | Listing::Served(_))
    }

    fn was_added(self) -> bool {
        matches!(self, Listing::AddedByOperator | Listing::AddedByReplacement)
    }

    /// The ID under which any process has voted at this address.
    fn used_id(self) -> Option<MemberId> {
        match self {
            Listing::Voted(id) | Listing::Served(id) | Listing::Stranger(id) => Some(id),
            _ => None,
        }
    }
}

/// The origin of a peer's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Descent {
    Own,
    Bootstrapping,
    BootstrappedAgain,
    Restored,
    /// The peer runs etcd, and reports no identity.
    Etcd,
    /// The peer's cluster was migrated from etcd, and has no identity yet.
    Migrating,
    Migrated,
}

impl Descent {
    fn identity(self) -> Option<LineageIdentity> {
        let known = |id, origin| LineageIdentity::Known(Lineage { id, bootstrap_secs: 0, origin });
        Some(match self {
            Descent::Own => LineageIdentity::Known(OWN_LINEAGE),
            Descent::Bootstrapping => LineageIdentity::Bootstrapping(Origin::Nothing),
            Descent::BootstrappedAgain => known(2, Origin::Nothing),
            Descent::Restored => known(3, Origin::Backup { revision: 2, keys: 1 }),
            Descent::Etcd => return None,
            Descent::Migrating => LineageIdentity::Unknown,
            Descent::Migrated => known(4, Origin::Earlier),
        })
    }
}

const DESCENTS: &[Descent] = &[
    Descent::Own,
    Descent::Bootstrapping,
    Descent::BootstrappedAgain,
    Descent::Restored,
    Descent::Etcd,
    Descent::Migrating,
    Descent::Migrated,
];

#[derive(Clone, Copy, Debug)]
struct Peer {
    listing: Listing,
    descent: Descent,
    has_same_cluster_id: bool,
    has_quorum: bool,
    has_served: bool,
}

impl Peer {
    fn choose(choices: &mut Choices, descents: &[Descent]) -> Self {
        let listings = [
            Listing::None,
            Listing::InFlags(OWN_ID),
            Listing::InFlags(OTHER_ID),
            Listing::InDns,
            Listing::AddedByOperator,
            Listing::AddedByReplacement,
            Listing::Voted(OWN_ID),
            Listing::Voted(OTHER_ID),
            Listing::Served(OWN_ID),
            Listing::Served(OTHER_ID),
            Listing::Stranger(OWN_ID),
            Listing::Stranger(OTHER_ID),
        ];
        Peer {
            listing: choices.one_of(&listings),
            descent: choices.one_of(descents),
            has_same_cluster_id: choices.flag(),
            has_quorum: choices.flag(),
            has_served: choices.flag(),
        }
    }

    fn report(self, url: &str) -> PeerReport {
        let listed = self.listing.member();
        let reporter = Member {
            id: PEER_ID,
            peer_urls: vec![url.into()],
            client_urls: Vec::from_iter(self.has_served.then(String::new)),
            ..Member::default()
        };
        PeerReport {
            cluster_id: if self.has_same_cluster_id { OWN_CLUSTER } else { ClusterId(11) },
            owner_of_urls: listed.as_ref().map(|member| member.id),
            members: listed.into_iter().chain([reporter]).collect(),
            promised_by: if let Listing::Voted(id) = self.listing { vec![id] } else { Vec::new() },
            lineage: self.descent.identity(),
            url: url.into(),
            is_current: self.has_quorum,
            ..PeerReport::default()
        }
    }
}

/// Where the caller's cluster expects the member of its [`Listing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    AdvertisedUrl,
    /// `member update` has set another URL of this member, which its flags lack.
    UpdatedUrl,
    /// The calls are meant for a third member, whose address this one has taken over.
    OtherMachine,
}

#[derive(Debug)]
struct Meeting {
    place: Place,
    called: Called<'static>,
    caller: Peer,
    caller_has_data: bool,
    lists_caller: bool,
}

/// Checks that `holds` is true of every meeting to which the property `applies`, and that there is one.
fn check_meetings(applies: impl Fn(&Meeting) -> bool, holds: impl Fn(Reaction) -> bool) {
    let identities = [
        LineageIdentity::Known(OWN_LINEAGE),
        LineageIdentity::Bootstrapping(Origin::Nothing),
        LineageIdentity::Unknown,
    ];
    let mut checked = 0;
    for_all(|choices| {
        let lists_caller = choices.flag();
        let lists_callers_id = lists_caller && choices.flag();
        let caller = Peer::choose(choices, DESCENTS);
        let place = choices.one_of(&[Place::AdvertisedUrl, Place::UpdatedUrl, Place::OtherMachine]);
        let lists_own_id = caller.listing.member().is_some_and(|listed| listed.id == OWN_ID);
        let called = Called {
            id: OWN_ID,
            cluster_id: OWN_CLUSTER,
            name: OWN_NAME,
            identity: choices.one_of(&identities),
            members: if lists_callers_id { &[OWN_ID, PEER_ID] } else { &[OWN_ID] },
            is_written: choices.flag(),
            is_sole_voter: choices.flag(),
            is_halted: choices.flag(),
            is_addressed: lists_own_id && place != Place::OtherMachine,
            has_default_ids: false,
        };
        let meeting = Meeting { place, called, caller, caller_has_data: choices.flag(), lists_caller };

        if applies(&meeting) {
            let mut report = caller.report("b");
            if place != Place::AdvertisedUrl {
                report.owner_of_urls = None;
            }
            let reaction = called.reaction(&report, meeting.caller_has_data, lists_caller);
            assert!(holds(reaction), "{reaction:?} in {meeting:?}");
            checked += 1;
        }
    });
    assert!(checked > 0, "the property applies to no meeting");
}

fn keeps_serving(reaction: Reaction) -> bool {
    reaction == Reaction::Report
}

#[test]
fn enumeration_tries_each_combination_once() {
    let mut tried = Vec::new();
    for_all(|choices| tried.push((choices.flag().then(|| choices.one_of(&[1, 2])), choices.flag())));
    assert_eq!(tried, [None, Some(1), Some(2)].map(|first| [(first, false), (first, true)]).concat());
}

#[test]
fn member_with_data_never_yields() {
    check_meetings(|it| it.called.is_written, |reaction| reaction != Reaction::Yield);
}

#[test]
fn member_with_data_serves_beside_a_cluster_in_which_it_never_took_part() {
    let never_belonged = |listing: Listing| !listing.took_part() && !listing.was_added();
    check_meetings(|it| it.called.is_written && never_belonged(it.caller.listing), keeps_serving);
}

#[test]
fn member_with_data_serves_if_a_cluster_with_another_id_adds_its_address() {
    let adds_address = |caller: Peer| caller.listing.was_added() && !caller.has_same_cluster_id;
    check_meetings(
        |it| it.called.is_written && !it.called.is_halted && adds_address(it.caller),
        keeps_serving,
    );
}

#[test]
fn member_with_data_serves_beside_members_without_a_quorum() {
    check_meetings(|it| it.called.is_written && !it.called.is_halted && !it.caller.has_quorum, keeps_serving);
}

#[test]
fn cluster_with_data_and_several_voters_is_never_stopped() {
    check_meetings(|it| it.called.is_written && !it.called.is_sole_voter, keeps_serving);
}

#[test]
fn reused_address_stops_no_member() {
    check_meetings(|it| matches!(it.caller.listing, Listing::None | Listing::Stranger(_)), keeps_serving);

    // Default flags give the same name and IDs on every machine.
    check_meetings(|it| it.place == Place::OtherMachine, keeps_serving);
}

#[test]
fn member_never_joins_under_a_url_that_its_cluster_has_replaced() {
    check_meetings(|it| it.place == Place::UpdatedUrl, |reaction| reaction != Reaction::Yield);
}

#[test]
fn member_with_an_updated_url_never_serves_alone_under_its_used_id() {
    let has_split_off = |it: &Meeting| {
        let has_moved = it.place == Place::UpdatedUrl && it.caller.listing == Listing::Served(OWN_ID);
        has_moved && it.called.is_sole_voter && !it.lists_caller
    };
    check_meetings(
        |it| has_split_off(it) && (!it.called.is_written || it.caller.has_quorum || it.called.is_halted),
        |reaction| reaction == Reaction::Halt,
    );
}

#[test]
fn cluster_of_several_voters_yields_to_no_outsider() {
    check_meetings(|it| !it.called.is_sole_voter && !it.lists_caller, keeps_serving);
}

#[test]
fn member_yields_to_no_cluster_that_is_still_bootstrapping() {
    let is_unused =
        |it: &Meeting| !it.caller_has_data && !it.caller.has_served && !it.caller.listing.took_part();
    check_meetings(is_unused, |reaction| reaction != Reaction::Yield);
}

#[test]
fn member_never_serves_alone_beside_the_quorum_that_it_has_served_in() {
    let has_split_off = |it: &Meeting| {
        let has_served = it.place == Place::AdvertisedUrl && matches!(it.caller.listing, Listing::Served(_));
        has_served && it.called.is_sole_voter && !it.lists_caller
    };
    check_meetings(
        |it| has_split_off(it) && it.called.is_written && (it.caller.has_quorum || it.called.is_halted),
        |reaction| reaction == Reaction::Halt,
    );
    check_meetings(
        |it| has_split_off(it) && !it.called.is_written && it.caller.has_quorum,
        |reaction| reaction == Reaction::Yield,
    );
}

#[test]
fn member_that_has_refused_a_state_halts_only_if_it_is_cut_off_from_a_quorum() {
    for_all(|choices| {
        let refused = Peer::choose(choices, DESCENTS);
        let report = refused.report("b");
        assert_eq!(reaction_to_refused(&report, true), Reaction::Report, "{refused:?}");

        let expected = if refused.has_quorum { Reaction::Halt } else { Reaction::Report };
        assert_eq!(reaction_to_refused(&report, false), expected, "{refused:?}");
    });
}

#[test]
fn data_is_moved_aside_only_for_a_successor_in_its_own_cluster() {
    for_all(|choices| {
        let peer = Peer::choose(choices, DESCENTS);
        let lineage = choices.one_of(&[Some(OWN_LINEAGE), None]);
        let stored = StoredMember { id: OWN_ID, cluster_id: OWN_CLUSTER, lineage };
        let report = peer.report("b");
        let is_removed = is_place_vacant(&report) && stored.is_removed_in(&report);

        let is_own_cluster = peer.has_same_cluster_id
            && match lineage {
                Some(_) => peer.descent == Descent::Own,
                None => matches!(peer.descent, Descent::Etcd | Descent::Migrating | Descent::Migrated),
            };
        let expected = match peer.listing {
            Listing::None | Listing::AddedByOperator | Listing::AddedByReplacement => is_own_cluster,
            // Only an identity can show that this is no second bootstrap.
            Listing::InFlags(OTHER_ID) => is_own_cluster && lineage.is_some(),
            _ => false,
        };
        assert_eq!(is_removed, expected, "{stored:?} beside {peer:?}");
    });
}

#[test]
fn member_without_data_takes_no_used_id_and_forgets_no_cluster_that_has_served() {
    for_all(|choices| {
        let first = Peer::choose(choices, &[Descent::Own, Descent::Etcd]);
        let second = choices.flag().then(|| Peer::choose(choices, &[Descent::Own, Descent::Restored]));
        let is_second_empty = second.is_none() && choices.flag();
        let affiliation = Affiliation {
            cluster_id: OWN_CLUSTER.0,
            urls: ["b".into(), "c".into()].into(),
            lost: choices.one_of(&[None, Some(OWN_ID.0)]),
            ..Affiliation::default()
        };

        let peers = Vec::from_iter([first].into_iter().chain(second));
        let reports = Vec::from_iter(peers.iter().zip(["b", "c"]).map(|(peer, url)| peer.report(url)));
        let without_data = BTreeSet::from_iter(is_second_empty.then(|| "c".to_owned()));
        let standing = affiliation.standing(&reports, &without_data);

        let is_used = |id, report: &PeerReport| {
            let is_own_cluster = report.cluster_id == OWN_CLUSTER;
            peers
                .iter()
                .any(|it| it.has_same_cluster_id == is_own_cluster && it.listing.used_id() == Some(id))
        };
        let lineages_differ =
            first.descent == Descent::Own && second.is_some_and(|it| it.descent == Descent::Restored);
        let is_contested = lineages_differ && peers.iter().all(|it| it.has_same_cluster_id);
        let is_right = match &standing {
            Standing::Added(report, id) => {
                let may_be_lost = affiliation.lost == Some(id.0) && !report.is_current;
                !is_used(*id, report) && !may_be_lost && !is_contested
            }
            Standing::Lost(report, lost) => is_used(lost.id, report) && !is_contested,
            Standing::Removed(report) => {
                report.is_current && report.cluster_id == OWN_CLUSTER && !is_contested
            }
            Standing::ClusterIsGone => {
                (second.is_some() || is_second_empty) && peers.iter().all(|it| !it.has_served)
            }
            Standing::TwoLineages => lineages_differ,
            Standing::Unknown => !peers.iter().any(|it| it.has_quorum && it.has_same_cluster_id),
        };
        assert!(is_right, "{standing:?} with {affiliation:?} beside {peers:?}");
    });
}

#[test]
fn replacement_changes_members_exactly_when_that_is_safe() {
    const NOW_SECS: u64 = 1_800_000_000;
    let member = |id: u64| Member { id: MemberId(id), peer_urls: vec![id.to_string()], ..Member::default() };
    let successor = |of: &Member| Replacement::new(of, of.peer_urls.clone(), NOW_SECS);
    let lost = member(1);
    let replacement = successor(&lost);
    let learner = Member { is_learner: true, ..replacement.new.clone() };
    let just_replaced = successor(&member(2)).new;

    for_all(|choices| {
        let limits = Limits {
            delay: Duration::from_secs(30),
            learners_max: 1,
            interval: choices.one_of(&[None, Some(Duration::from_hours(1))]),
            connection_timeout: Duration::from_secs(15),
        };

        let other_voters = choices.one_of(&[1, 2, 3, 4]);
        let running = choices.one_of(&[0, 1, 2, 3, 4][..=other_voters]);
        let mut members = Vec::from_iter((2..).take(other_voters).map(member));
        let is_second_loss = choices.flag();
        if is_second_loss {
            members[0] = just_replaced.clone();
        }
        let down = Vec::from_iter(members[running..].iter().map(|voter| voter.id));

        let has_other_learner = choices.flag();
        members.extend(has_other_learner.then(|| Member { is_learner: true, ..member(8) }));
        let own = choices.one_of(&[Some(&lost), None, Some(&learner), Some(&replacement.new)]);
        members.extend(own.cloned());
        let seen = Observation {
            responding: members.iter().map(|it| it.id).filter(|id| !down.contains(id)).collect(),
            members,
            lost_id_is_used: choices.flag(),
            has_caught_up: choices.flag(),
            waited: Duration::from_secs(choices.one_of(&[0, 29, 30])),
            now_secs: NOW_SECS,
            is_held: choices.flag(),
        };

        let serves_without_this_member = 2 * running > other_voters + 1;
        let needs_operator = limits.interval.is_some() && (is_second_loss || seen.is_held);
        let is_due = seen.waited >= limits.delay && !seen.lost_id_is_used && !needs_operator;
        let may_remove = own == Some(&lost) && is_due && serves_without_this_member && !has_other_learner;
        let may_add = own.is_none() && !has_other_learner;
        let may_promote = own == Some(&learner) && seen.has_caught_up && serves_without_this_member;

        let step = replacement.next_step(&seen, limits);
        let is_right = match &step {
            ReplacementStep::Change(MemberChange::Remove(id)) => may_remove && *id == lost.id,
            ReplacementStep::Change(MemberChange::Add(new)) => may_add && new.is_learner && new.id != lost.id,
            ReplacementStep::Change(MemberChange::Promote(id)) => may_promote && *id == learner.id,
            ReplacementStep::Wait(_) => !may_remove && !may_add && !may_promote,
            ReplacementStep::IdIsAlive => seen.lost_id_is_used,
            ReplacementStep::Done => own == Some(&replacement.new),
            ReplacementStep::Change(MemberChange::Update { .. }) | ReplacementStep::AddedByOther(_) => false,
        };
        assert!(is_right, "{step:?} with {limits:?} after {seen:?}");
    });
}
