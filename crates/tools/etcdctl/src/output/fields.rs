//! Format `fields`: one line `"Name" : value` for each field, byte for byte the output of etcd's etcdctl.

use std::slice;

use proto::etcdserverpb::{self as pb, response_op::Response};
use proto::mvccpb::KeyValue;

use super::model::{Health, Output};
use cli::output::took;
use cli::sink::Sink;
use types::print::quoted_as_go;

pub struct Out<'a> {
    sink: &'a mut Sink,
    hex: bool,
}

impl<'a> Out<'a> {
    pub fn new(sink: &'a mut Sink, hex: bool) -> Self {
        Out { sink, hex }
    }

    /// Returns `None` for results that etcd's etcdctl does not print in this format.
    pub fn write(&mut self, output: &Output) -> Option<()> {
        match output {
            Output::Put(m) => self.put(m),
            Output::Get(m) => self.get(m),
            Output::Delete(m) => self.delete(m),
            Output::Txn(m) => self.txn(m),
            Output::Watch(m) => self.watch(m),
            Output::Grant(m) => {
                self.header(m.header);
                self.lease("ID", m.id);
                self.line("TTL", m.ttl);
            }
            Output::Revoke(_, m) => self.header(m.header),
            Output::KeepAlive(m) => {
                self.header(m.header);
                self.lease("ID", m.id);
                self.line("TTL", m.ttl);
            }
            Output::TimeToLive(m, _) => {
                self.header(m.header);
                self.lease("ID", m.id);
                self.line("TTL", m.ttl);
                self.line("GrantedTTL", m.granted_ttl);
                for key in &m.keys {
                    self.quoted("Key", key);
                }
            }
            Output::Leases(m) => {
                self.header(m.header);
                for lease in &m.leases {
                    self.lease("ID", lease.id);
                }
            }
            Output::Alarms(m) => {
                self.header(m.header);
                for alarm in &m.alarms {
                    self.id("MemberID", alarm.member_id);
                    self.line("AlarmType", alarm.alarm().as_str_name());
                    self.end();
                }
            }
            Output::MemberList(m) => self.members(m),
            Output::Health(all) => all.iter().for_each(|health| self.health(health)),
            Output::Statuses(all) => all.iter().for_each(|(endpoint, m)| self.status(endpoint, m)),
            Output::Hashes(all) => {
                for (endpoint, m) in all {
                    self.header(m.header);
                    self.quoted("Endpoint", endpoint);
                    self.line("Hash", m.hash);
                    self.line("HashRevision", m.hash_revision);
                    self.end();
                }
            }
            Output::AuthChange(_, header) => self.header(*header),
            Output::RoleGet(_, m) => {
                self.header(m.header);
                for permission in &m.perm {
                    // etcd prints two spaces here.
                    self.line("PermType", format!(" {}", permission.perm_type().as_str_name()));
                    self.quoted("Key", &permission.key);
                    self.quoted("RangeEnd", &permission.range_end);
                }
            }
            Output::RoleList(m) => {
                self.header(m.header);
                let roles = m.roles.iter().map(|role| format!(" {}", quoted_as_go(role.as_bytes())));
                writeln!(self.sink, "\"Roles\" :{}", roles.collect::<String>());
            }
            Output::RoleRevoke { response, .. } => self.header(response.header),
            Output::Usage(all) => {
                for usage in all {
                    self.quoted("Prefix", &usage.prefix);
                    self.line("Keys", usage.keys);
                    self.line("Bytes", usage.bytes);
                    if let Some(quota) = usage.quota {
                        self.line("QuotaUsedBytes", quota.bytes);
                        self.line("QuotaBytes", quota.quota_bytes);
                    }
                    self.end();
                }
            }
            Output::Diagnosis(diagnosis) => {
                for finding in &diagnosis.findings {
                    let text = finding.text(doctor::Language::English);
                    self.quoted("ID", finding.id);
                    self.quoted("Problem", &text.problem);
                    self.quoted("Cause", &text.cause);
                    self.quoted("Cure", &text.cure);
                    self.end();
                }
            }
            Output::Tree(_)
            | Output::MemberAdd(..)
            | Output::MemberRemove(..)
            | Output::MemberUpdate(..)
            | Output::MemberPromote(..)
            | Output::MoveLeader(..)
            | Output::Downgrade(..)
            | Output::AuthStatus(_)
            | Output::UserGet(..)
            | Output::UserList(_) => return None,
        }
        Some(())
    }

    fn line(&mut self, name: &str, value: impl std::fmt::Display) {
        writeln!(self.sink, "\"{name}\" : {value}");
        self.sink.print_if_full();
    }

    fn quoted(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.line(name, quoted_as_go(value.as_ref()));
    }

    fn id(&mut self, name: &str, id: u64) {
        if self.hex { self.line(name, format_args!("{id:x}")) } else { self.line(name, id) }
    }

    fn lease(&mut self, name: &str, id: i64) {
        if self.hex { self.line(name, format_args!("{id:016x}")) } else { self.line(name, id) }
    }

    /// Writes the empty line that ends an item of a list.
    fn end(&mut self) {
        self.sink.line(b"");
    }

    pub fn header(&mut self, header: Option<pb::ResponseHeader>) {
        let header = header.unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        if header.revision > 0 {
            self.line("Revision", header.revision);
        }
        self.line("RaftTerm", header.raft_term);
    }

    /// `prefix` precedes the name of each field.
    pub fn pairs(&mut self, prefix: &str, pairs: &[KeyValue]) {
        let [key, created, modified, version, value, lease] =
            ["Key", "CreateRevision", "ModRevision", "Version", "Value", "Lease"]
                .map(|name| [prefix, name].concat());
        for pair in pairs {
            self.quoted(&key, &pair.key);
            self.line(&created, pair.create_revision);
            self.line(&modified, pair.mod_revision);
            self.line(&version, pair.version);
            self.quoted(&value, &pair.value);
            self.lease(&lease, pair.lease);
        }
    }

    /// Writes the fields of a range's response that follow its keys.
    pub fn range_end(&mut self, more: bool, count: i64) {
        self.line("More", more);
        self.line("Count", count);
    }

    fn put(&mut self, m: &pb::PutResponse) {
        self.header(m.header);
        self.pairs("Prev", m.prev_kv.as_slice());
    }

    fn get(&mut self, m: &pb::RangeResponse) {
        self.header(m.header);
        self.pairs("", &m.kvs);
        self.range_end(m.more, m.count);
    }

    fn delete(&mut self, m: &pb::DeleteRangeResponse) {
        self.header(m.header);
        self.line("Deleted", m.deleted);
        self.pairs("Prev", &m.prev_kvs);
    }

    fn txn(&mut self, m: &pb::TxnResponse) {
        self.header(m.header);
        self.line("Succeeded", m.succeeded);
        for response in &m.responses {
            match &response.response {
                Some(Response::ResponsePut(m)) => self.put(m),
                Some(Response::ResponseRange(m)) => self.get(m),
                Some(Response::ResponseDeleteRange(m)) => self.delete(m),
                Some(Response::ResponseTxn(m)) => self.txn(m),
                None => {}
            }
        }
    }

    fn watch(&mut self, m: &pb::WatchResponse) {
        self.header(m.header);
        for event in &m.events {
            self.line("Type", event.r#type().as_str_name());
            event.prev_kv.iter().for_each(|pair| self.pairs("Prev", slice::from_ref(pair)));
            self.pairs("", event.kv.as_slice());
        }
    }

    fn members(&mut self, m: &pb::MemberListResponse) {
        self.header(m.header);
        for member in &m.members {
            self.id("ID", member.id);
            self.quoted("Name", &member.name);
            for url in &member.peer_ur_ls {
                self.quoted("PeerURL", url);
            }
            for url in &member.client_ur_ls {
                self.quoted("ClientURL", url);
            }
            self.line("IsLearner", member.is_learner);
            self.end();
        }
    }

    fn health(&mut self, health: &Health) {
        self.quoted("Endpoint", &health.endpoint);
        self.line("Health", health.error.is_none());
        self.line("Took", took(health.took));
        self.line("Error", health.error.as_deref().unwrap_or_default());
        self.end();
    }

    fn status(&mut self, endpoint: &str, m: &pb::StatusResponse) {
        let downgrade = m.downgrade_info.clone().unwrap_or_default();
        self.header(m.header);
        self.quoted("Version", &m.version);
        self.quoted("StorageVersion", &m.storage_version);
        self.line("DBSize", m.db_size);
        self.line("DBSizeInUse", m.db_size_in_use);
        self.line("DBSizeQuota", m.db_size_quota);
        self.line("Leader", m.leader);
        self.line("IsLearner", m.is_learner);
        self.line("RaftIndex", m.raft_index);
        self.line("RaftAppliedIndex", m.raft_applied_index);
        self.line("Errors", format_args!("[{}]", m.errors.join(" ")));
        self.quoted("Endpoint", endpoint);
        self.quoted("DowngradeTargetVersion", &downgrade.target_version);
        self.line("DowngradeEnabled", downgrade.enabled);
        self.end();
    }
}
