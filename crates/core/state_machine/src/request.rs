//! Requests in log entries.
//!
//! A normal entry carries an `InternalRaftRequest` in etcd's encoding, so that etcd members and Keelson
//! members apply the same log. This module decodes it into a [`Request`], by etcd's rules (see
//! [`wire`](crate::wire)). The request's byte fields remain slices of the entry.
//!
//! etcd members up to 3.5 also log bare `etcdserverpb.Request` messages of the v2 API, which are recognized
//! by their method. Two such requests are still in use: a member publishes its attributes, and the leader
//! sets the cluster version. Both are converted to the requests that 3.6 logs instead.
//!
//! All other v2 requests concern v2 data, which exists only with `--enable-v2`. They have no effect here, as
//! etcd has had no v2 data since 3.6.

use auth::Principal;
use bytes::Bytes;
use proto::entry::{self, request::Kind};
use proto::etcdserverpb::{
    self, AlarmRequest, CompactionRequest, DeleteRangeRequest, InternalRaftRequest, LeaseCheckpointRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};
use proto::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest};
use proto::raftpb::{Entry, EntryType};
use types::{LeaseId, MemberId};

use crate::check;
use crate::json::go_text;
use crate::membership::Attributes;
use crate::version::Version;
use crate::wire::{read, read_txn};

macro_rules! kinds {
    ($($field:ident: $name:literal,)*) => {
        /// The kinds of requests, as etcd's metrics name them.
        pub const KINDS: &[&str] = &[$($name,)* UNKNOWN_KIND];

        /// The kind of a request: one of [`KINDS`].
        pub(crate) fn kind(request: &InternalRaftRequest) -> &'static str {
            $(if request.$field.is_some() {
                return $name;
            })*
            UNKNOWN_KIND
        }
    };
}

const UNKNOWN_KIND: &str = "Unknown";

kinds! {
    range: "Range",
    put: "Put",
    delete_range: "DeleteRange",
    txn: "Txn",
    compaction: "Compaction",
    lease_grant: "LeaseGrant",
    lease_revoke: "LeaseRevoke",
    lease_checkpoint: "LeaseCheckpoint",
    alarm: "Alarm",
    authenticate: "Authenticate",
    auth_enable: "AuthEnable",
    auth_disable: "AuthDisable",
    auth_status: "AuthStatus",
    auth_user_add: "AuthUserAdd",
    auth_user_delete: "AuthUserDelete",
    auth_user_get: "AuthUserGet",
    auth_user_change_password: "AuthUserChangePassword",
    auth_user_grant_role: "AuthUserGrantRole",
    auth_user_revoke_role: "AuthUserRevokeRole",
    auth_user_list: "AuthUserList",
    auth_role_list: "AuthRoleList",
    auth_role_add: "AuthRoleAdd",
    auth_role_delete: "AuthRoleDelete",
    auth_role_get: "AuthRoleGet",
    auth_role_grant_permission: "AuthRoleGrantPermission",
    auth_role_revoke_permission: "AuthRoleRevokePermission",
    cluster_version_set: "ClusterVersionSet",
    cluster_member_attr_set: "ClusterMemberAttrSet",
    downgrade_info_set: "DowngradeInfoSet",
    downgrade_version_test: "DowngradeVersionTest",
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Request {
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compaction(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
    LeaseCheckpoint(LeaseCheckpointRequest),
    Alarm(AlarmRequest),
    ClusterVersionSet(Version),
    MemberAttributesSet(MemberId, Attributes),
    DowngradeInfoSet {
        enabled: bool,
        target_version: String,
    },
    Auth(auth::Request),
    /// A read, or another request that changes nothing.
    NoEffect,
}

/// A request and its header.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DecodedRequest {
    /// ID by which the proposer finds the waiting caller.
    pub(crate) id: u64,
    /// The user, as identified by the member that proposed the request.
    pub(crate) identity: Principal,
    pub(crate) request: Request,
}

impl Request {
    /// Decodes the data of a normal entry. On failure, returns a description of the problem.
    pub(crate) fn decode(data: &Bytes) -> Result<DecodedRequest, String> {
        let message: entry::Request = read(data)?;
        if !message.v2_method.is_empty() {
            let old: etcdserverpb::Request = read(data)?;
            return Ok(DecodedRequest {
                id: old.id(),
                identity: Principal::default(),
                request: Request::from_v2(&old)?,
            });
        }
        let header = message.header.unwrap_or_default();
        let kind = message.kind.ok_or("this version does not know the type of the request")?;
        Ok(DecodedRequest {
            id: if message.id == 0 { header.id } else { message.id },
            identity: Principal { user: header.username, revision: header.auth_revision },
            request: Request::from_kind(&kind)?,
        })
    }

    /// The request's kind, as etcd's metrics name it.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Request::Put(_) => "Put",
            Request::DeleteRange(_) => "DeleteRange",
            Request::Txn(_) => "Txn",
            Request::Compaction(_) => "Compaction",
            Request::LeaseGrant(_) => "LeaseGrant",
            Request::LeaseRevoke(_) => "LeaseRevoke",
            Request::LeaseCheckpoint(_) => "LeaseCheckpoint",
            Request::Alarm(_) => "Alarm",
            Request::ClusterVersionSet(_) => "ClusterVersionSet",
            Request::MemberAttributesSet(..) => "ClusterMemberAttrSet",
            Request::DowngradeInfoSet { .. } => "DowngradeInfoSet",
            Request::Auth(request) => request.kind(),
            Request::NoEffect => "NoEffect",
        }
    }

    fn from_kind(kind: &Kind) -> Result<Request, String> {
        use auth::Request as Users;
        let name = |data| read(data).map(|entry::Name { name }| name);
        Ok(match kind {
            Kind::Put(data) => Request::Put(read(data)?),
            Kind::DeleteRange(data) => Request::DeleteRange(read(data)?),
            Kind::Txn(data) => Request::Txn(read_txn(data)?),
            Kind::Compaction(data) => Request::Compaction(read(data)?),
            Kind::LeaseGrant(data) => Request::LeaseGrant(read(data)?),
            Kind::LeaseRevoke(data) => Request::LeaseRevoke(read(data)?),
            Kind::LeaseCheckpoint(data) => Request::LeaseCheckpoint(read(data)?),
            Kind::Alarm(data) => Request::Alarm(read(data)?),
            Kind::Authenticate(data) => Request::Auth(Users::Authenticate(read(data)?)),
            Kind::AuthEnable(_) => Request::Auth(Users::Enable),
            Kind::AuthDisable(_) => Request::Auth(Users::Disable),
            Kind::AuthStatus(_) => Request::Auth(Users::Status),
            Kind::AuthUserAdd(data) => Request::Auth(Users::UserAdd(read(data)?)),
            Kind::AuthUserDelete(data) => Request::Auth(Users::UserDelete(name(data)?)),
            Kind::AuthUserGet(data) => Request::Auth(Users::UserGet(name(data)?)),
            Kind::AuthUserChangePassword(data) => Request::Auth(Users::UserChangePassword(read(data)?)),
            Kind::AuthUserGrantRole(data) => Request::Auth(Users::UserGrantRole(read(data)?)),
            Kind::AuthUserRevokeRole(data) => Request::Auth(Users::UserRevokeRole(read(data)?)),
            Kind::AuthUserList(_) => Request::Auth(Users::UserList),
            Kind::AuthRoleAdd(data) => Request::Auth(Users::RoleAdd(name(data)?)),
            Kind::AuthRoleDelete(data) => Request::Auth(Users::RoleDelete(name(data)?)),
            Kind::AuthRoleGet(data) => Request::Auth(Users::RoleGet(name(data)?)),
            Kind::AuthRoleGrantPermission(data) => Request::Auth(Users::RoleGrantPermission(read(data)?)),
            Kind::AuthRoleRevokePermission(data) => Request::Auth(Users::RoleRevokePermission(read(data)?)),
            Kind::AuthRoleList(_) => Request::Auth(Users::RoleList),
            Kind::ClusterVersionSet(data) => {
                let set: ClusterVersionSetRequest = read(data)?;
                Request::ClusterVersionSet(parse_version(&set.ver)?)
            }
            Kind::ClusterMemberAttrSet(data) => {
                let set: ClusterMemberAttrSetRequest = read(data)?;
                let attributes = set.member_attributes.unwrap_or_default();
                let attributes =
                    Attributes { name: go_text(&attributes.name), client_urls: attributes.client_urls };
                Request::MemberAttributesSet(MemberId(set.member_id), attributes)
            }
            Kind::DowngradeInfoSet(data) => {
                let set: DowngradeInfoSetRequest = read(data)?;
                Request::DowngradeInfoSet { enabled: set.enabled, target_version: set.ver }
            }
            Kind::Range(_) | Kind::DowngradeVersionTest(_) => Request::NoEffect,
        })
    }

    fn from_v2(old: &etcdserverpb::Request) -> Result<Request, String> {
        let path: Vec<&[u8]> = old.path().split(|byte| *byte == b'/').collect();
        match (old.method(), path.as_slice()) {
            (b"PUT", [b"", b"0", b"members", id, b"attributes"]) => {
                let id = go_text(id);
                let number =
                    u64::from_str_radix(&id, 16).map_err(|error| format!("member id {id}: {error}"))?;
                let attributes = serde_json::from_slice(old.val())
                    .map_err(|error| format!("attributes of member {id}: {error}"))?;
                Ok(Request::MemberAttributesSet(MemberId(number), attributes))
            }
            (b"PUT", [b"", b"0", b"version"]) => {
                parse_version(&go_text(old.val())).map(Request::ClusterVersionSet)
            }
            _ => Ok(Request::NoEffect),
        }
    }

    /// Whether the request is refused while the alarm CORRUPT is active.
    pub(crate) fn is_refused_when_corrupt(&self) -> bool {
        use Request::*;
        match self {
            Put(_) | DeleteRange(_) | Txn(_) | Compaction(_) | LeaseGrant(_) | LeaseRevoke(_) => true,
            LeaseCheckpoint(_)
            | Alarm(_)
            | ClusterVersionSet(_)
            | MemberAttributesSet(..)
            | DowngradeInfoSet { .. }
            | Auth(_)
            | NoEffect => false,
        }
    }

    /// Whether the request is refused while the alarm NOSPACE is active, because it needs space.
    pub(crate) fn is_refused_when_full(&self) -> bool {
        match self {
            Request::Put(_) | Request::LeaseGrant(_) => true,
            Request::Txn(request) => check::txn_cost(request) > 0,
            _ => false,
        }
    }
}

/// Whether applying this entry may create a key, a lease, a user or a role. Only the request's kind is
/// decoded, because this runs for every append to the log.
pub fn may_create_data(entry: &Entry) -> bool {
    let data = entry.data.as_ref().filter(|_| entry.r#type() == EntryType::EntryNormal);
    let request = data.and_then(|data| read::<entry::Request>(data).ok());
    matches!(
        request.and_then(|request| request.kind),
        Some(Kind::Put(_) | Kind::Txn(_) | Kind::LeaseGrant(_) | Kind::AuthUserAdd(_) | Kind::AuthRoleAdd(_))
    )
}

/// Returns what this entry publishes about a member. Other requests are not decoded.
pub fn publication(entry: &Entry) -> Option<(MemberId, Attributes)> {
    let data = entry.data.as_ref().filter(|_| entry.r#type() == EntryType::EntryNormal)?;
    let message: entry::Request = read(data).ok()?;
    if message.v2_method.is_empty() && !matches!(message.kind, Some(Kind::ClusterMemberAttrSet(_))) {
        return None;
    }

    match Request::decode(data).ok()?.request {
        Request::MemberAttributesSet(id, attributes) => Some((id, attributes)),
        _ => None,
    }
}

/// Returns the lease that this entry requests to revoke.
pub fn revoked_lease(entry: &Entry) -> Option<LeaseId> {
    /// The protobuf key of the field `lease_revoke`: its number, and the wire type of a message.
    const REVOKE_KEY: u8 = (9 << 3) | 2;

    // This runs for every entry of the log, so other requests are skipped by their first byte. Both etcd and
    // Keelson encode a revocation before its header.
    let data = entry.data.as_ref()?;
    if data.first() != Some(&REVOKE_KEY) || entry.r#type() != EntryType::EntryNormal {
        return None;
    }

    let Kind::LeaseRevoke(revoke) = read::<entry::Request>(data).ok()?.kind? else {
        return None;
    };
    Some(LeaseId(read::<LeaseRevokeRequest>(&revoke).ok()?.id))
}

fn parse_version(text: &str) -> Result<Version, String> {
    let version = Version::parse(text).ok_or_else(|| format!("{text:?} is not a version"))?;
    version.check_cluster()
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::{AuthUserListRequest, RequestHeader};
    use proto::membershippb;

    use super::*;

    fn decode(message: &impl Message) -> Result<DecodedRequest, String> {
        Request::decode(&Bytes::from(message.encode_to_vec()))
    }

    /// A request as 3.5 writes it: all fields but two are present, even if they are empty.
    fn v2(method: &'static str, path: &'static str, val: &'static str) -> etcdserverpb::Request {
        etcdserverpb::Request {
            id: Some(7),
            method: Some(method.into()),
            path: Some(path.into()),
            val: Some(val.into()),
            dir: Some(false),
            prev_value: Some(Bytes::new()),
            prev_index: Some(0),
            prev_exist: None,
            expiration: Some(0),
            wait: Some(false),
            since: Some(0),
            recursive: Some(false),
            sorted: Some(false),
            quorum: Some(false),
            time: Some(0),
            stream: Some(false),
            refresh: None,
        }
    }

    #[test]
    fn only_keys_leases_users_and_roles_may_create_data() {
        let entry = |kind, r#type: EntryType| {
            let request = entry::Request { kind: Some(kind), ..Default::default() };
            Entry { r#type: r#type.into(), data: Some(request.encode_to_vec().into()), ..Entry::default() }
        };
        for adds in [Kind::Put, Kind::Txn, Kind::LeaseGrant, Kind::AuthUserAdd, Kind::AuthRoleAdd] {
            assert!(may_create_data(&entry(adds(Bytes::new()), EntryType::EntryNormal)));
            assert!(!may_create_data(&entry(adds(Bytes::new()), EntryType::EntryConfChange)));
        }
        for other in [Kind::DeleteRange, Kind::ClusterMemberAttrSet, Kind::ClusterVersionSet] {
            assert!(!may_create_data(&entry(other(Bytes::new()), EntryType::EntryNormal)));
        }
        assert!(!may_create_data(&Entry::default()));
    }

    #[test]
    fn request_kind_is_the_same_before_and_after_the_log() {
        let put = InternalRaftRequest { put: Some(PutRequest::default()), ..Default::default() };
        let list = InternalRaftRequest {
            auth_user_list: Some(AuthUserListRequest::default()),
            ..Default::default()
        };
        for message in [put, list] {
            let after = decode(&message).unwrap().request.kind();
            assert_eq!(kind(&message), after);
            assert!(KINDS.contains(&after));
        }
        assert_eq!(kind(&InternalRaftRequest::default()), "Unknown");
    }

    #[test]
    fn request_id_is_taken_from_the_header_if_missing() {
        let put = Some(PutRequest::default());
        let header = Some(RequestHeader { id: 9, ..Default::default() });
        let message = InternalRaftRequest { header, put, ..Default::default() };
        assert_eq!(decode(&message).unwrap().id, 9);
        assert_eq!(decode(&InternalRaftRequest { id: 5, ..message }).unwrap().id, 5);
    }

    #[test]
    fn v2_request_publishes_member_attributes() {
        let attributes =
            membershippb::Attributes { name: "m1".into(), client_urls: vec!["http://127.0.0.1:2379".into()] };
        let newer = InternalRaftRequest {
            id: 7,
            cluster_member_attr_set: Some(ClusterMemberAttrSetRequest {
                member_id: 0x8e9e05c52164694d,
                member_attributes: Some(attributes),
            }),
            ..Default::default()
        };
        let older = v2(
            "PUT",
            "/0/members/8e9e05c52164694d/attributes",
            r#"{"name":"m1","clientURLs":["http://127.0.0.1:2379"]}"#,
        );
        assert_eq!(decode(&older).unwrap(), decode(&newer).unwrap());
    }

    #[test]
    fn v2_request_sets_the_cluster_version() {
        let version = Version { major: 3, minor: 5, patch: 0 };
        let asked = decode(&v2("PUT", "/0/version", "3.5.0")).unwrap();
        assert_eq!((asked.id, asked.request), (7, Request::ClusterVersionSet(version)));
    }

    #[test]
    fn request_for_a_newer_cluster_version_is_refused() {
        let error = decode(&v2("PUT", "/0/version", "3.9.0")).unwrap_err();
        assert!(error.contains("server version is lower than determined cluster version"), "{error}");
    }

    #[test]
    fn v2_requests_for_v2_data_change_nothing() {
        for (method, path) in [
            ("PUT", "/1/foo"),
            ("POST", "/1/queue"),
            ("DELETE", "/1/foo"),
            // The health check, and the removal of expired keys.
            ("QGET", ""),
            ("SYNC", ""),
        ] {
            let asked = decode(&v2(method, path, "\u{ff}")).unwrap();
            assert_eq!((asked.id, asked.request), (7, Request::NoEffect), "{method} {path}");
        }
    }

    #[test]
    fn request_header_identifies_the_user() {
        let message = InternalRaftRequest {
            header: Some(RequestHeader { id: 3, username: "alice".into(), auth_revision: 7 }),
            auth_user_list: Some(AuthUserListRequest::default()),
            ..Default::default()
        };
        let identity = Principal { user: "alice".into(), revision: 7 };
        let request = Request::Auth(auth::Request::UserList);
        assert_eq!(decode(&message), Ok(DecodedRequest { id: 3, identity, request }));
    }

    #[test]
    fn a_request_of_an_unknown_kind_is_refused() {
        for unknown in [&b"\x12\x00"[..], b"\x82\xfa\x01\x00", b""] {
            assert!(Request::decode(&Bytes::copy_from_slice(unknown)).unwrap_err().contains("does not know"));
        }
    }
}
