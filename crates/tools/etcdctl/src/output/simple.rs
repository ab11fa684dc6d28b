//! Format `simple`, for people to read and scripts to parse: byte for byte the output of etcd's etcdctl.

use cli::output::{hex, took};
use cli::sink::Sink;
use proto::authpb::permission;
use proto::etcdserverpb::{self as pb, response_op::Response};
use proto::mvccpb::{KeyValue, event::EventType};
use types::print;

use super::model::{Health, Output, Style};
use super::table;
use crate::key_tree::Usage;

pub fn write(sink: &mut Sink, output: &Output, style: Style) {
    Out { sink, style }.write(output);
}

struct Out<'a> {
    sink: &'a mut Sink,
    style: Style,
}

macro_rules! line {
    ($out:expr, $($words:tt)*) => {{
        writeln!($out.sink, $($words)*);
        $out.sink.print_if_full();
    }};
}

impl Out<'_> {
    fn write(&mut self, output: &Output) {
        match output {
            Output::Put(m) => self.put(m),
            Output::Get(m) => self.pairs(&m.kvs),
            Output::Delete(m) => self.delete(m),
            Output::Txn(m) => self.txn(m),
            Output::Watch(m) => self.watch(m),
            Output::Grant(m) => line!(self, "lease {:016x} granted with TTL({}s)", m.id, m.ttl),
            Output::Revoke(id, _) => line!(self, "lease {id:016x} revoked"),
            Output::KeepAlive(m) => line!(self, "lease {:016x} keepalived with TTL({})", m.id, m.ttl),
            Output::TimeToLive(m, keys) => self.time_to_live(m, *keys),
            Output::Leases(m) => {
                line!(self, "found {} leases", m.leases.len());
                for lease in &m.leases {
                    line!(self, "{:016x}", lease.id);
                }
            }
            Output::Alarms(m) => {
                for alarm in &m.alarms {
                    let kind = alarm.alarm().as_str_name();
                    line!(self, "memberID:{} alarm:{kind}", alarm.member_id);
                }
            }
            Output::MemberAdd(name, m) => self.member_add(name, m),
            Output::MemberRemove(id, m) => {
                line!(self, "Member {id:16x} removed from cluster {:16x}", cluster(m.header));
            }
            Output::MemberUpdate(id, m) => {
                line!(self, "Member {id:16x} updated in cluster {:16x}", cluster(m.header));
            }
            Output::MemberPromote(id, m) => {
                line!(self, "Member {id:16x} promoted in cluster {:16x}", cluster(m.header));
            }
            Output::MemberList(m) => self.text(&table::members(m).to_lines()),
            Output::Health(all) => all.iter().for_each(|health| self.health(health)),
            Output::Statuses(all) => self.text(&table::statuses(all).to_lines()),
            Output::Hashes(all) => self.text(&table::hashes(all).to_lines()),
            Output::MoveLeader(from, to, _) => line!(self, "Leadership transferred from {from:x} to {to:x}"),
            Output::Downgrade(what, m) => {
                line!(self, "Downgrade {what} success, cluster version {}", m.version);
            }
            Output::AuthStatus(m) => {
                line!(self, "Authentication Status: {}", m.enabled);
                line!(self, "AuthRevision: {}", m.auth_revision);
            }
            Output::AuthChange(text, _) => line!(self, "{text}"),
            Output::RoleGet(role, m) => self.role(role, m),
            Output::RoleList(m) => m.roles.iter().for_each(|role| line!(self, "{role}")),
            Output::RoleRevoke { role, key, range_end, .. } => self.role_revoke(role, key, range_end),
            Output::UserGet(user, m) => {
                let roles = m.roles.iter().map(|role| format!(" {role}"));
                line!(self, "User: {user}");
                line!(self, "Roles:{}", roles.collect::<String>());
            }
            Output::UserList(m) => m.users.iter().for_each(|user| line!(self, "{user}")),
            Output::Tree(tree) => tree.draw(self.sink, self.style.hex),
            Output::Usage(all) => all.iter().for_each(|usage| self.usage(usage)),
            Output::Diagnosis(diagnosis) => self.text(&diagnosis.to_text()),
        }
    }

    fn text(&mut self, text: &str) {
        self.sink.push(text.as_bytes());
    }

    /// Writes a key or a value on a line of its own.
    fn raw(&mut self, bytes: &[u8]) {
        if self.style.hex { self.sink.line(hex(bytes).as_bytes()) } else { self.sink.line(bytes) }
    }

    fn pair(&mut self, pair: &KeyValue) {
        if !self.style.values_only {
            self.raw(&pair.key);
        }
        self.raw(&pair.value);
    }

    fn pairs(&mut self, pairs: &[KeyValue]) {
        for pair in pairs {
            self.pair(pair);
        }
    }

    fn put(&mut self, m: &pb::PutResponse) {
        line!(self, "OK");
        m.prev_kv.iter().for_each(|pair| self.pair(pair));
    }

    fn delete(&mut self, m: &pb::DeleteRangeResponse) {
        line!(self, "{}", m.deleted);
        self.pairs(&m.prev_kvs);
    }

    fn txn(&mut self, m: &pb::TxnResponse) {
        line!(self, "{}", if m.succeeded { "SUCCESS" } else { "FAILURE" });
        for response in &m.responses {
            line!(self, "");
            match &response.response {
                Some(Response::ResponsePut(m)) => self.put(m),
                Some(Response::ResponseRange(m)) => self.pairs(&m.kvs),
                Some(Response::ResponseDeleteRange(m)) => self.delete(m),
                Some(Response::ResponseTxn(m)) => self.txn(m),
                None => {}
            }
        }
    }

    fn watch(&mut self, m: &pb::WatchResponse) {
        for event in &m.events {
            line!(self, "{}", EventType::as_str_name(&event.r#type()));
            event.prev_kv.iter().for_each(|pair| self.pair(pair));
            event.kv.iter().for_each(|pair| self.pair(pair));
        }
    }

    fn time_to_live(&mut self, m: &pb::LeaseTimeToLiveResponse, keys: bool) {
        if m.granted_ttl == 0 && m.ttl == -1 {
            return line!(self, "lease {:016x} already expired", m.id);
        }
        let keys = if keys {
            format!(
                ", attached keys([{}])",
                m.keys.iter().map(|key| String::from_utf8_lossy(key)).collect::<Vec<_>>().join(" ")
            )
        } else {
            String::new()
        };
        let (id, granted, ttl) = (m.id, m.granted_ttl, m.ttl);
        line!(self, "lease {id:016x} granted with TTL({granted}s), remaining({ttl}s){keys}");
    }

    /// Confirms the addition, and prints the environment variables with which to start the new member.
    fn member_add(&mut self, name: &str, m: &pb::MemberAddResponse) {
        let new = m.member.clone().unwrap_or_default();
        let learner = if new.is_learner { "as learner " } else { "" };
        line!(self, "Member {:16x} added {learner}to cluster {:16x}", new.id, cluster(m.header));
        let urls = m.members.iter().flat_map(|member| {
            let name = if member.id == new.id { name } else { &member.name };
            member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
        });
        let urls: Vec<_> = urls.collect();
        let quoted = |text: &str| print::quoted(text.as_bytes());
        line!(self, "");
        line!(self, "ETCD_NAME={}", quoted(name));
        line!(self, "ETCD_INITIAL_CLUSTER={}", quoted(&urls.join(",")));
        line!(self, "ETCD_INITIAL_ADVERTISE_PEER_URLS={}", quoted(&new.peer_ur_ls.join(",")));
        line!(self, "ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    }

    fn usage(&mut self, usage: &Usage) {
        let (size, name) = (print::size(usage.bytes), usage.name(self.style.hex));
        let unit = if usage.keys == 1 { "key " } else { "keys" };
        let quota = usage.quota.map(|quota| format!("  (quota: {})", quota.text())).unwrap_or_default();
        line!(self, "{size:>8} {:>10} {unit}  {name}{quota}", usage.keys);
    }

    /// Prints only healthy endpoints; the others are reported on standard error.
    fn health(&mut self, health: &Health) {
        if health.error.is_none() {
            let took = took(health.took);
            line!(self, "{} is healthy: successfully committed proposal: took = {took}", health.endpoint);
        }
    }

    fn role(&mut self, role: &str, m: &pb::AuthRoleGetResponse) {
        use permission::Type::{Read, Readwrite, Write};
        line!(self, "Role {role}");
        for (title, kind) in [("KV Read:", Read), ("KV Write:", Write)] {
            line!(self, "{title}");
            if role == "root" && m.perm.is_empty() {
                line!(self, "\t[, <open ended>");
            }
            for permission in &m.perm {
                if permission.perm_type() == kind || permission.perm_type() == Readwrite {
                    self.permission(&permission.key, &permission.range_end);
                }
            }
        }
    }

    fn permission(&mut self, key: &[u8], range_end: &[u8]) {
        self.text("\t");
        match range_end {
            [] => self.sink.push(key),
            _ => self.range(key, range_end),
        }
        if !key.is_empty() && !range_end.is_empty() && client::prefix_end(key) == range_end {
            self.text(" (prefix ");
            self.sink.push(key);
            self.text(")");
        }
        self.text("\n");
    }

    /// Writes `[key, end)`, or `[key, <open ended>` if there is no end.
    fn range(&mut self, key: &[u8], range_end: &[u8]) {
        let (end, close) = match range_end {
            [0] => (&b"<open ended>"[..], ""),
            end => (end, ")"),
        };
        for piece in [b"[", key, b", ", end, close.as_bytes()] {
            self.sink.push(piece);
        }
    }

    fn role_revoke(&mut self, role: &str, key: &[u8], range_end: &[u8]) {
        match range_end {
            [] => {
                self.text("Permission of key ");
                self.sink.push(key);
            }
            _ => {
                self.text("Permission of range ");
                self.range(key, range_end);
            }
        }
        line!(self, " is revoked from role {role}");
    }
}

fn cluster(header: Option<pb::ResponseHeader>) -> u64 {
    header.unwrap_or_default().cluster_id
}
