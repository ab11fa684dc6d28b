//! Prints the results of commands in each output format.
//!
//! An [`Output`] is the result of a command, whatever the format. A function per format writes it: [`simple`]
//! for people and scripts, [`fields`] with one line per field, [`json`] as Go's `encoding/json` does,
//! [`yaml`] as the same tree for people, [`table`] with borders, and `protobuf` as the encoded message.
//! `simple` and JSON are byte for byte as etcd's, because scripts depend on them.

mod diagnosis;
mod fields;
mod json;
mod simple;
mod table;
#[cfg(test)]
mod tests;
mod tree;
mod yaml;

use std::time::Duration;

use prost::Message;
use proto::etcdserverpb as pb;

pub use diagnosis::Diagnosis;
pub use types::print::{Format, hex, quoted, size, took};

use crate::failure::{Failure, Status};
use crate::key_tree::{KeyTree, Usage};

/// The result of a command.
#[derive(Debug)]
pub enum Output {
    Put(pb::PutResponse),
    Get(pb::RangeResponse),
    Delete(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Watch(pb::WatchResponse),
    Grant(pb::LeaseGrantResponse),
    Revoke(i64, pb::LeaseRevokeResponse),
    KeepAlive(pb::LeaseKeepAliveResponse),
    /// With whether the keys of the lease were requested.
    TimeToLive(pb::LeaseTimeToLiveResponse, bool),
    Leases(pb::LeaseLeasesResponse),
    Alarms(pb::AlarmResponse),
    /// With the name that the new member will have.
    MemberAdd(String, pb::MemberAddResponse),
    MemberRemove(u64, pb::MemberRemoveResponse),
    MemberUpdate(u64, pb::MemberUpdateResponse),
    MemberPromote(u64, pb::MemberPromoteResponse),
    MemberList(pb::MemberListResponse),
    Health(Vec<Health>),
    Statuses(Vec<(String, pb::StatusResponse)>),
    Hashes(Vec<(String, pb::HashKvResponse)>),
    /// With the IDs of the previous and of the new leader.
    MoveLeader(u64, u64, pb::MoveLeaderResponse),
    /// With the action: validate, enable or cancel.
    Downgrade(&'static str, pb::DowngradeResponse),
    AuthStatus(pb::AuthStatusResponse),
    RoleAdd(String, pb::AuthRoleAddResponse),
    RoleDelete(String, pb::AuthRoleDeleteResponse),
    RoleGet(String, pb::AuthRoleGetResponse),
    RoleList(pb::AuthRoleListResponse),
    RoleGrant(String, pb::AuthRoleGrantPermissionResponse),
    RoleRevoke {
        role: String,
        key: Vec<u8>,
        range_end: Vec<u8>,
        response: pb::AuthRoleRevokePermissionResponse,
    },
    UserAdd(String, pb::AuthUserAddResponse),
    UserDelete(String, pb::AuthUserDeleteResponse),
    UserGet(String, pb::AuthUserGetResponse),
    UserList(pb::AuthUserListResponse),
    UserPassword(pb::AuthUserChangePasswordResponse),
    /// With the user and the role.
    UserGrant(String, String, pb::AuthUserGrantRoleResponse),
    UserRevoke(String, String, pb::AuthUserRevokeRoleResponse),
    Tree(KeyTree),
    Usage(Vec<Usage>),
    Diagnosis(Diagnosis),
}

#[derive(Clone, Debug)]
pub struct Health {
    pub endpoint: String,
    /// Why the endpoint is unhealthy, if it is.
    pub error: Option<String>,
    pub took: Duration,
}

/// The output format and its options.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    pub format: Format,
    /// Whether keys, values and IDs are printed in hexadecimal.
    pub hex: bool,
    /// Whether values are printed without their keys.
    pub values_only: bool,
}

impl Style {
    /// The bytes to write to standard output.
    pub fn render(self, output: &Output) -> Result<Vec<u8>, Failure> {
        let unsupported = || Failure::new(Status::Feature, self.format.unsupported());
        match self.format {
            Format::Simple => Ok(simple::render(output, self)),
            Format::Fields => fields::render(output, self.hex).ok_or_else(unsupported),
            Format::Json => Ok(json::render(&tree::of(output, self.hex))),
            Format::Yaml => Ok(yaml::render(&tree::of(output, self.hex), self.hex)),
            Format::Table => table::render(output).ok_or_else(unsupported),
            Format::Protobuf => protobuf(output).ok_or_else(unsupported),
        }
    }
}

/// The encoded message, for those responses that etcd's etcdctl prints as protobuf.
fn protobuf(output: &Output) -> Option<Vec<u8>> {
    Some(match output {
        Output::Put(m) => m.encode_to_vec(),
        Output::Get(m) => m.encode_to_vec(),
        Output::Delete(m) => m.encode_to_vec(),
        Output::Txn(m) => m.encode_to_vec(),
        Output::Watch(m) => pb::WatchResponse {
            header: m.header,
            events: m.events.clone(),
            compact_revision: m.compact_revision,
            canceled: m.canceled,
            created: m.created,
            ..Default::default()
        }
        .encode_to_vec(),
        Output::Alarms(m) => m.encode_to_vec(),
        Output::MemberAdd(_, m) => m.encode_to_vec(),
        Output::MemberRemove(_, m) => m.encode_to_vec(),
        Output::MemberUpdate(_, m) => m.encode_to_vec(),
        Output::MemberPromote(_, m) => m.encode_to_vec(),
        Output::MemberList(m) => m.encode_to_vec(),
        Output::MoveLeader(_, _, m) => m.encode_to_vec(),
        Output::Downgrade(_, m) => m.encode_to_vec(),
        Output::AuthStatus(m) => m.encode_to_vec(),
        Output::RoleAdd(_, m) => m.encode_to_vec(),
        Output::RoleDelete(_, m) => m.encode_to_vec(),
        Output::RoleGet(_, m) => m.encode_to_vec(),
        Output::RoleList(m) => m.encode_to_vec(),
        Output::RoleGrant(_, m) => m.encode_to_vec(),
        Output::RoleRevoke { response, .. } => response.encode_to_vec(),
        Output::UserAdd(_, m) => m.encode_to_vec(),
        Output::UserDelete(_, m) => m.encode_to_vec(),
        Output::UserGet(_, m) => m.encode_to_vec(),
        Output::UserList(m) => m.encode_to_vec(),
        Output::UserPassword(m) => m.encode_to_vec(),
        Output::UserGrant(_, _, m) => m.encode_to_vec(),
        Output::UserRevoke(_, _, m) => m.encode_to_vec(),
        Output::Grant(_)
        | Output::Revoke(..)
        | Output::KeepAlive(_)
        | Output::TimeToLive(..)
        | Output::Leases(_)
        | Output::Health(_)
        | Output::Statuses(_)
        | Output::Hashes(_)
        | Output::Tree(_)
        | Output::Usage(_)
        | Output::Diagnosis(_) => return None,
    })
}
