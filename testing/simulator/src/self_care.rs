//! Actions of the leader without a command, with the decisions of crate `state_machine`: it promotes
//! learners that have caught up, and clears alarm NOSPACE when all members have room again.

use bytes::Bytes;
use cluster_policy::promotion::learner_to_promote;
use cluster_policy::quota::StoreSize;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, InternalRaftRequest,
    RequestHeader,
};
use state_machine::MemberChange;
use state_machine::check::{LEASE_COST_BYTES, put_cost, txn_cost};
use types::MemberId;

use crate::clients::{Request, write};
use crate::cluster::Cluster;
use crate::process::Process;

/// Time for which all members must have had room before the alarm is cleared.
const ROOM_MS: u64 = 100;

impl Cluster {
    /// Whether a write would exceed the quota of a host. If so, raises alarm NOSPACE.
    pub(crate) fn is_full(&mut self, id: u64, process: &mut Process, request: &InternalRaftRequest) -> bool {
        let cost = match request {
            InternalRaftRequest { put: Some(put), .. } => put_cost(put),
            InternalRaftRequest { txn: Some(txn), .. } => txn_cost(txn),
            InternalRaftRequest { lease_grant: Some(_), .. } => LEASE_COST_BYTES,
            _ => 0,
        };
        let quota = self.plan.quota_bytes.filter(|_| cost > 0);
        if quota.is_none_or(|quota| process.data.store.size() + cost < quota) {
            return false;
        }
        let alarm = AlarmMember { member_id: id, alarm: AlarmType::Nospace.into() };
        if !nospace_alarms(process).contains(&alarm) {
            self.note("is full", id, [process.data.store.size(), 0, 0]);
            self.counts.alarms += 1;
            self.set_alarm(process, &alarm, AlarmAction::Activate);
        }
        true
    }

    pub(crate) fn look_after_cluster(&mut self, id: u64, process: &mut Process) {
        self.promote_learner(id, process);
        self.clear_nospace(id, process);
    }

    fn promote_learner(&mut self, id: u64, process: &Process) {
        let progress = process.node.consensus().progress();
        let Some(own) = progress.get(&MemberId(id)) else {
            return;
        };
        let matched = |id| {
            let progress = progress.get(&id).filter(|progress| progress.recently_active)?;
            Some(progress.matched)
        };
        let membership = process.data.machine.membership();
        if let Some(learner) = learner_to_promote(membership, own.matched, matched) {
            self.counts.promotions += 1;
            let request = self.clients.new_request();
            let change = MemberChange::Promote(learner).to_conf_change(request);
            self.order(id, Request::Change(change));
        }
    }

    fn clear_nospace(&mut self, id: u64, process: &mut Process) {
        let alarms = nospace_alarms(process);
        if alarms.is_empty() {
            process.room = Default::default();
            return;
        }
        let members = process.data.machine.membership().members();
        let stores: Vec<_> = members
            .map(|member| {
                let bytes = if member.id.0 == id {
                    process.data.store.size()
                } else {
                    self.store_size(id, member.id.0)?
                };
                Some(StoreSize { bytes, quota_bytes: self.plan.quota_bytes, is_disk_full: false })
            })
            .collect();
        if process.room.observe(process.now_ms(self.now), ROOM_MS, stores) {
            self.counts.cleared += 1;
            for alarm in &alarms {
                self.set_alarm(process, alarm, AlarmAction::Deactivate);
            }
        }
    }

    /// The size of another member's store, if it responds.
    fn store_size(&self, from: u64, id: u64) -> Option<u64> {
        let is_connected = self.network.is_open(from, id) && self.network.is_open(id, from);
        let host = self.hosts.get(&id).filter(|_| is_connected)?;
        let process = host.process.as_ref().filter(|_| host.paused.is_none())?;
        Some(process.data.store.size())
    }

    fn set_alarm(&mut self, process: &mut Process, alarm: &AlarmMember, action: AlarmAction) {
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id: self.clients.new_request(), ..Default::default() }),
            alarm: Some(AlarmRequest {
                action: action.into(),
                member_id: alarm.member_id,
                alarm: alarm.alarm,
            }),
            ..Default::default()
        };
        self.propose(process, &request, action == AlarmAction::Deactivate);
    }

    /// If an alarm is active, deletes all keys and their history, and waits until the leader clears the
    /// alarm.
    pub(crate) fn empty_full_stores(&mut self) {
        let deadline = self.now + 20_000_000;
        while self.model.is_full() {
            assert!(self.now < deadline, "the stores have room, but alarm NOSPACE stays");
            self.delete_everything();
        }
        self.become_quiet();
    }

    /// Requests to delete all keys and to compact what is deleted already, and waits a while.
    pub(crate) fn delete_everything(&mut self) {
        let delete = DeleteRangeRequest {
            key: Bytes::from_static(b"k"),
            range_end: Bytes::from_static(b"l"),
            ..Default::default()
        };
        let compaction = CompactionRequest { revision: self.model.revision, physical: false };
        let requests = [
            InternalRaftRequest { delete_range: Some(delete), ..Default::default() },
            InternalRaftRequest { compaction: Some(compaction), ..Default::default() },
        ];
        let host = self.leader().unwrap_or(1);
        for request in requests {
            let id = self.clients.new_request();
            self.submit(id, None, host, write(id, request));
        }
        self.run_until(self.now + 500_000);
    }
}

fn nospace_alarms(process: &Process) -> Vec<AlarmMember> {
    process.data.machine.alarms().list(AlarmType::Nospace)
}
