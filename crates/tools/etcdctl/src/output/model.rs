//! The results of commands, and the options for printing them.

use std::time::Duration;

use cli::output::Format;
use prost::Message;
use proto::etcdserverpb as pb;

use super::diagnosis::Diagnosis;
use crate::key_tree::{KeyTree, Usage};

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
    /// The flag is true if the lease's keys were requested.
    TimeToLive(pb::LeaseTimeToLiveResponse, bool),
    Leases(pb::LeaseLeasesResponse),
    Alarms(pb::AlarmResponse),
    /// The string is the name that the new member will have.
    MemberAdd(String, pb::MemberAddResponse),
    MemberRemove(u64, pb::MemberRemoveResponse),
    MemberUpdate(u64, pb::MemberUpdateResponse),
    MemberPromote(u64, pb::MemberPromoteResponse),
    MemberList(pb::MemberListResponse),
    Health(Vec<Health>),
    Statuses(Vec<(String, pb::StatusResponse)>),
    Hashes(Vec<(String, pb::HashKvResponse)>),
    /// The numbers are the IDs of the previous leader and of the new one.
    MoveLeader(u64, u64, pb::MoveLeaderResponse),
    /// The string is the action: validate, enable or cancel.
    Downgrade(&'static str, pb::DowngradeResponse),
    AuthStatus(pb::AuthStatusResponse),
    /// A change to a user or a role: the confirmation to print, and the response header. These responses have
    /// no other fields.
    AuthChange(String, Option<pb::ResponseHeader>),
    RoleGet(String, pb::AuthRoleGetResponse),
    RoleList(pb::AuthRoleListResponse),
    RoleRevoke {
        role: String,
        key: Vec<u8>,
        range_end: Vec<u8>,
        response: pb::AuthRoleRevokePermissionResponse,
    },
    UserGet(String, pb::AuthUserGetResponse),
    UserList(pb::AuthUserListResponse),
    Tree(KeyTree),
    Usage(Vec<Usage>),
    Diagnosis(Diagnosis),
}

impl Output {
    /// Returns the protobuf message name and the encoded response. Returns `None` unless the formats
    /// protobuf, JSON and YAML print the response unmodified.
    pub fn response(&self) -> Option<(&'static str, Vec<u8>)> {
        match self {
            Output::Put(m) => encoded("PutResponse", m),
            Output::Get(m) => encoded("RangeResponse", m),
            Output::Delete(m) => encoded("DeleteRangeResponse", m),
            Output::Txn(m) => encoded("TxnResponse", m),
            Output::Alarms(m) => encoded("AlarmResponse", m),
            Output::MemberAdd(_, m) => encoded("MemberAddResponse", m),
            Output::MemberRemove(_, m) => encoded("MemberRemoveResponse", m),
            Output::MemberUpdate(_, m) => encoded("MemberUpdateResponse", m),
            Output::MemberPromote(_, m) => encoded("MemberPromoteResponse", m),
            Output::MemberList(m) => encoded("MemberListResponse", m),
            Output::MoveLeader(_, _, m) => encoded("MoveLeaderResponse", m),
            Output::Downgrade(_, m) => encoded("DowngradeResponse", m),
            Output::AuthStatus(m) => encoded("AuthStatusResponse", m),
            // Every response to a user or role change has only a header, so one message type serves for all.
            Output::AuthChange(_, header) => {
                encoded("AuthUserAddResponse", &pb::AuthUserAddResponse { header: *header })
            }
            Output::RoleGet(_, m) => encoded("AuthRoleGetResponse", m),
            Output::RoleList(m) => encoded("AuthRoleListResponse", m),
            Output::RoleRevoke { response, .. } => encoded("AuthRoleRevokePermissionResponse", response),
            Output::UserGet(_, m) => encoded("AuthUserGetResponse", m),
            Output::UserList(m) => encoded("AuthUserListResponse", m),
            _ => None,
        }
    }
}

fn encoded(name: &'static str, response: &impl Message) -> Option<(&'static str, Vec<u8>)> {
    Some((name, response.encode_to_vec()))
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
