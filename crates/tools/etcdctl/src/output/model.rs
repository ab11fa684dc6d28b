//! The results of commands, and the options for printing them.

use std::time::Duration;

use cli_output::Format;
use proto::etcdserverpb as pb;

use super::diagnosis::Diagnosis;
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
