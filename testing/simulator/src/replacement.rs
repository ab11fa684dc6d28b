//! Disks that are lost, and the replacement of their members. [`cluster_policy::replacement`] decides the
//! steps, as on a real server. Only one disk is lost at a time, and never one without which there would be no
//! quorum.

use std::time::Duration;

use cluster_policy::replacement::{Limits, Observation, Obstacle, Replacement, ReplacementStep};
use disk::Disk;
use sim_disk::SimDisk;
use state_machine::{Member, MemberChange};
use types::MemberId;

use crate::check::log::Mirror;
use crate::clients::Request;
use crate::cluster::{Cluster, Event};
use crate::faults::{End, HOSTS_MAX};
use crate::process::{data_dir, description};
use crate::{Mutant, process};

/// The limits of [`process`]'s state machines. No operator replaces members.
const LIMITS: Limits = Limits {
    delay: Duration::ZERO,
    learners_max: process::LEARNERS_MAX,
    interval: None,
    connection_timeout: Duration::MAX,
};

impl Cluster {
    /// Whether the cluster could go on without the disk of a member, and replace it.
    pub(crate) fn can_lose_disk(&self, id: u64) -> bool {
        let conf = self.log.conf();
        let votes = conf.voters.contains(&id);
        let is_to_stay = |voter: &&u64| !self.leaving.contains(voter);
        let staying = conf.voters.iter().filter(is_to_stay).count();
        // A learner may become a voter before the loss is noticed.
        let stays_learner = conf.learners.contains(&id) && !self.promoted.contains(&id);
        // The leader may be the only one to know that the newest configuration is committed. For the others,
        // the cluster still has the voters before it, which may need this one.
        let knows_conf = |voter: &&u64| {
            let process = self.hosts[*voter].process.as_ref();
            **voter != id && process.is_some_and(|process| process.node.conf_state().voters == conf.voters)
        };
        let informed = conf.voters.iter().filter(knows_conf).count();
        let stays_quorum = staying > 2 && informed > conf.voters.len() / 2;
        let is_replaceable =
            (votes && stays_quorum || stays_learner) && (self.hosts.len() as u64) < HOSTS_MAX;
        let is_only_loss =
            self.replacement.is_none() && (self.damaged.is_empty() || self.is_minority(&[id], 0));
        is_replaceable && is_only_loss && !self.leaving.contains(&id)
    }

    /// Loses the disk of a member for good, unless the cluster could not go on without it.
    pub(crate) fn lose_disk(&mut self, id: u64) {
        if !self.can_lose_disk(id) {
            return;
        }
        let (new, votes) = (self.hosts.len() as u64 + 1, self.log.conf().voters.contains(&id));
        self.note("loses its disk", id, [0; 3]);
        self.counts.lost_disks += 1;
        self.kill(id);
        if self.mutant == Some(Mutant::ReusedMemberId) {
            let host = self.host(id);
            host.disk = SimDisk::new();
            host.disk.create_dir_all(&data_dir().member()).expect("a new disk works");
            host.disk.sync_all();
            host.synced = Mirror::default();
            host.unsynced.clear();
            return self.start(id);
        }
        self.leaving.insert(id);
        self.host(id).is_lost = true;
        self.replacement =
            Some(Replacement { lost: MemberId(id), new: Member { is_learner: !votes, ..description(new) } });
        self.add_host(new, false);
        self.after(0, Event::End(End::Replacement));
    }

    /// Does the next step of the replacement, and schedules the one after it.
    pub(crate) fn continue_replacement(&mut self) {
        let Some(replacement) = self.replacement.clone() else {
            return;
        };
        if self.leaving.contains(&replacement.new.id.0) {
            // The new member was added, and an operator removes it again.
            self.replacement = None;
            return;
        }
        let pause = self.rng.within(1_000, 100_000);
        self.after(pause, Event::End(End::Replacement));
        let running = self.hosts.iter().filter(|(_, host)| host.process.is_some());
        let running: Vec<u64> = running.map(|(id, _)| *id).collect();
        if running.is_empty() {
            return;
        }
        // This member may lag, so the observation may be outdated.
        let at = self.rng.pick(&running);
        let membership = self.hosts[&at].process.as_ref().map(|process| process.data.machine.membership());
        // One that does not know the lost member yet would add the new one first. On a real server, both have
        // the same peer URLs, so that is refused.
        let lost = replacement.lost;
        if !membership.is_some_and(|it| it.is_removed(lost) || it.members().any(|member| member.id == lost)) {
            return;
        }
        let new = replacement.new.id.0;
        let committed = self.log.committed().len() as u64;
        let process = |id: u64| self.hosts.get(&id).and_then(|host| host.process.as_ref());
        let members =
            process(at).map(|process| process.data.machine.membership().members().cloned().collect());
        let seen = Observation {
            members: members.unwrap_or_default(),
            responding: running.iter().map(|id| MemberId(*id)).collect(),
            has_caught_up: process(new).is_some_and(|process| process.data.applied >= committed),
            ..Observation::default()
        };
        match replacement.next_step(&seen, LIMITS) {
            ReplacementStep::Change(change) => {
                self.request_change(at, &change);
            }
            // An operator makes room. If the request to remove a learner was lost, it is repeated.
            ReplacementStep::Wait(Obstacle::TooManyLearners) if !self.has_faults => {
                let learners = seen.members.iter().filter(|member| member.is_learner);
                if let Some(learner) = learners.min_by_key(|member| self.leaving.contains(&member.id.0)) {
                    let change = if self.leaving.contains(&learner.id.0) {
                        MemberChange::Remove(learner.id)
                    } else {
                        MemberChange::Promote(learner.id)
                    };
                    self.request_change(at, &change);
                }
            }
            ReplacementStep::Wait(_) | ReplacementStep::IdIsAlive => {}
            ReplacementStep::Done | ReplacementStep::AddedByOther(_) => {
                self.counts.replaced += 1;
                self.replacement = None;
            }
        }
    }

    /// Proposes a membership change through a member.
    pub(crate) fn request_change(&mut self, at: u64, change: &MemberChange) {
        let request = self.clients.new_request();
        self.order(at, Request::Change(change.to_conf_change(request)));
    }
}
