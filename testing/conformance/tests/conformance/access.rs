//! Access control of all RPCs and HTTP paths, for all kinds of callers.
//!
//! The tables are the specification. `table_covers_every_rpc` fails if an RPC has no row. The real etcd has
//! to give the same results, except for rows that say what it does instead, and why.

use std::collections::{BTreeSet, HashMap};

use conformance::trial::{self, Trial};
use prost::Message;
use proto::authpb::Permission;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::*;
use proto::keelson::v1::progress_request::Job;
use proto::keelson::v1::{ArchiveReadRequest, ProgressRequest};
use proto::v3electionpb::*;
use proto::v3lockpb::*;
use tonic::Code;

use crate::callers::{AuthServer, CALLERS, Outcome};

pub fn trials() -> Vec<Trial> {
    let mut trials = vec![Trial::new("table_covers_every_rpc", |_| {
        check_table_is_complete()
    })];
    trials.extend(on_each(
        "rpcs_and_http_paths_admit_the_right_callers",
        &["--client-cert-auth"],
        check_grpc_and_http_access,
    ));
    trials.extend(on_each(
        "json_gateway_admits_the_same_callers_except_by_certificate",
        &["--client-cert-auth"],
        check_json_access,
    ));
    trials.extend(on_each(
        "certificate_name_is_a_user_except_from_a_gateway",
        &["--client-cert-auth"],
        check_certificate_users,
    ));
    trials.extend(on_each(
        "certificate_name_is_ignored_without_client_cert_auth",
        &[],
        check_ignored_certificates,
    ));
    trials
}

// Each letter is the result for one of the `CALLERS`: nobody, a bad token, an expired one, a user without
// roles, one with the role `keys`, root, and the name in a certificate. `Outcome::letter` explains the
// letters.
const ANYONE: &str = ". . . . . . .";
const NO_BAD_TOKEN: &str = ". t t . . . .";
const USERS: &str = "e t t . . . .";
const KEYED: &str = "e t t d . . .";
const ROOT: &str = "e t t d d . d";
const MAINTENANCE: &str = "E T T D D . D";
const UNIMPLEMENTED: &str = "u u u u u u u";

/// A request, and its result for each caller.
struct Row {
    call: &'static str,
    case: &'static str,
    request: Vec<u8>,
    expected: &'static str,
    /// The results of the real etcd if they differ, and the reason.
    reference: Option<(&'static str, &'static str)>,
}

impl Row {
    /// Sets the results of the real etcd.
    fn in_etcd(mut self, letters: &'static str, why: &'static str) -> Self {
        self.reference = Some((letters, why));
        self
    }

    fn expected_result(&self, tested: TestedServer) -> &'static str {
        match (tested, self.reference) {
            (TestedServer::Reference, Some((letters, _))) => letters,
            _ => self.expected,
        }
    }
}

fn row(call: &'static str, case: &'static str, request: impl Message, expected: &'static str) -> Row {
    Row {
        call,
        case,
        request: request.encode_to_vec(),
        expected,
        reference: None,
    }
}

const RANGE: &str = "etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "etcdserverpb.KV/RangeStream";
const PUT: &str = "etcdserverpb.KV/Put";
const DELETE_RANGE: &str = "etcdserverpb.KV/DeleteRange";
const TXN: &str = "etcdserverpb.KV/Txn";
const WATCH: &str = "etcdserverpb.Watch/Watch";
const LEASE_REVOKE: &str = "etcdserverpb.Lease/LeaseRevoke";
const LEASE_TIME_TO_LIVE: &str = "etcdserverpb.Lease/LeaseTimeToLive";
const ALARM: &str = "etcdserverpb.Maintenance/Alarm";
const PROGRESS: &str = "keelson.v1.Progress/Watch";
const TIMES: &str = "keelson.v1.Times/Get";
const ARCHIVE_STATUS: &str = "keelson.v1.Archive/Status";
const ARCHIVE_CHECK: &str = "keelson.v1.Archive/Check";
const ARCHIVE_READ: &str = "keelson.v1.Archive/Read";
const REFETCH: &str = "keelson.v1.Repair/Refetch";
const KEEP: &str = "keelson.v1.Repair/Keep";
const AUTH_DISABLE: &str = "etcdserverpb.Auth/AuthDisable";

/// All rows.
fn table() -> Vec<Row> {
    [
        keys(),
        transactions(),
        watches(),
        leases(),
        maintenance(),
        past(),
        locks_and_elections(),
        users(),
        health(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn past() -> Vec<Row> {
    let read = |key: &'static str, range_end: &'static str| ArchiveReadRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..Default::default()
    };
    let rows = [
        row(TIMES, "", (), USERS),
        row(ARCHIVE_STATUS, "", (), ROOT),
        row(ARCHIVE_CHECK, "", (), ROOT),
        row(REFETCH, "", (), ROOT),
        row(KEEP, "", (), ROOT),
        row(ARCHIVE_READ, "a key", read("k", ""), KEYED),
        row(ARCHIVE_READ, "a key to write only", read("w", ""), ROOT),
        row(ARCHIVE_READ, "all keys", read("\0", "\0"), ROOT),
    ];
    rows.map(|row| row.in_etcd(UNIMPLEMENTED, "ours")).into()
}

fn keys() -> Vec<Row> {
    let new_in_3_7 = |row: Row| row.in_etcd(UNIMPLEMENTED, "3.7: the call is new");
    vec![
        row(RANGE, "a key", range("k", ""), KEYED),
        row(RANGE, "a key to read only", range("r", ""), KEYED),
        row(RANGE, "a key to write only", range("w", ""), ROOT),
        row(RANGE, "a foreign key", range("f", ""), ROOT),
        row(RANGE, "a range", range("p", "pz"), KEYED),
        row(
            RANGE,
            "a range that is not covered to its end",
            range("p", "r"),
            ROOT,
        ),
        row(RANGE, "everything from a key on", range("y", "\0"), KEYED),
        row(
            RANGE,
            "everything from a key on that is too low",
            range("k", "\0"),
            ROOT,
        ),
        row(RANGE, "everything", range("\0", "\0"), ROOT),
        row(
            RANGE,
            "a foreign key, not linearizable",
            serializable(range("f", "")),
            ROOT,
        ),
        new_in_3_7(row(RANGE_STREAM, "a key", range("k", ""), KEYED)),
        new_in_3_7(row(RANGE_STREAM, "a foreign key", range("f", ""), ROOT)),
        new_in_3_7(row(RANGE_STREAM, "everything", range("\0", "\0"), ROOT)),
        row(PUT, "a key", put("k"), KEYED),
        row(PUT, "a key to write only", put("w"), KEYED),
        row(PUT, "a key to read only", put("r"), ROOT),
        row(PUT, "a foreign key", put("f"), ROOT),
        row(PUT, "a key with the old value", with_prev_kv(put("k")), KEYED),
        row(
            PUT,
            "a key to write only, with the old value",
            with_prev_kv(put("w")),
            ROOT,
        ),
        row(
            PUT,
            "a key, on a lease with own keys",
            with_lease(put("k"), 8),
            KEYED,
        ),
        row(
            PUT,
            "a key, on a lease with a foreign key",
            with_lease(put("k"), 7),
            ROOT,
        ),
        row(DELETE_RANGE, "a key", delete("k", ""), KEYED),
        row(DELETE_RANGE, "a key to write only", delete("w", ""), KEYED),
        row(
            DELETE_RANGE,
            "a key to write only, with the old value",
            with_prev_kvs(delete("w", "")),
            ROOT,
        ),
        row(DELETE_RANGE, "a foreign key", delete("f", ""), ROOT),
        row(
            DELETE_RANGE,
            "a range that is not covered to its end",
            delete("p", "r"),
            ROOT,
        ),
        row(DELETE_RANGE, "everything from a key on", delete("y", "\0"), KEYED),
        row(DELETE_RANGE, "everything", delete("\0", "\0"), ROOT),
        row(
            "etcdserverpb.KV/Compact",
            "",
            CompactionRequest {
                revision: 1,
                physical: false,
            },
            ROOT,
        ),
    ]
}

fn transactions() -> Vec<Row> {
    let deep = |op: Op, branch: usize| txn([], nested(op, branch, 3));
    vec![
        row(TXN, "nothing", txn([], []), NO_BAD_TOKEN),
        row(TXN, "a range", txn([], [Op::RequestRange(range("k", ""))]), KEYED),
        row(
            TXN,
            "a foreign range",
            txn([], [Op::RequestRange(range("f", ""))]),
            ROOT,
        ),
        row(TXN, "a compare", txn(["k"], []), KEYED),
        row(TXN, "a compare of a foreign key", txn(["f"], []), ROOT),
        row(
            TXN,
            "a put with the old value",
            txn([], [Op::RequestPut(with_prev_kv(put("k")))]),
            KEYED,
        ),
        row(
            TXN,
            "a put of a key to write only, with the old value",
            txn([], [Op::RequestPut(with_prev_kv(put("w")))]),
            ROOT,
        ),
        row(
            TXN,
            "a put on a lease with own keys",
            txn([], [Op::RequestPut(with_lease(put("k"), 8))]),
            KEYED,
        ),
        row(
            TXN,
            "a put on a lease with a foreign key",
            txn([], [Op::RequestPut(with_lease(put("k"), 7))]),
            ROOT,
        ),
        row(
            TXN,
            "a deletion of a key to write only, with the old value",
            txn([], [Op::RequestDeleteRange(with_prev_kvs(delete("w", "")))]),
            ROOT,
        ),
        row(
            TXN,
            "a range three deep",
            deep(Op::RequestRange(range("k", "")), 0),
            KEYED,
        ),
        row(
            TXN,
            "a foreign range three deep where it succeeds",
            deep(Op::RequestRange(range("f", "")), 0),
            ROOT,
        ),
        row(
            TXN,
            "a foreign range three deep where it fails",
            deep(Op::RequestRange(range("f", "")), 1),
            ROOT,
        ),
        row(TXN, "a put three deep", deep(Op::RequestPut(put("k")), 0), KEYED),
        row(
            TXN,
            "a foreign put three deep where it succeeds",
            deep(Op::RequestPut(put("f")), 0),
            ROOT,
        ),
        row(
            TXN,
            "a foreign put three deep where it fails",
            deep(Op::RequestPut(put("f")), 1),
            ROOT,
        ),
        row(
            TXN,
            "a put three deep, on a lease with a foreign key",
            deep(Op::RequestPut(with_lease(put("k"), 7)), 1),
            ROOT,
        ),
        row(
            TXN,
            "a put three deep of a key to write only, with the old value",
            deep(Op::RequestPut(with_prev_kv(put("w"))), 1),
            ROOT,
        ),
        row(
            TXN,
            "a deletion three deep",
            deep(Op::RequestDeleteRange(delete("k", "")), 1),
            KEYED,
        ),
        row(
            TXN,
            "a foreign deletion three deep where it succeeds",
            deep(Op::RequestDeleteRange(delete("f", "")), 0),
            ROOT,
        ),
        row(
            TXN,
            "a foreign deletion three deep where it fails",
            deep(Op::RequestDeleteRange(delete("f", "")), 1),
            ROOT,
        ),
    ]
}

/// A watch is refused by a message, which has no code.
fn watches() -> Vec<Row> {
    const KEYED: &str = "E T T D . . .";
    const ROOT: &str = "E T T D D . D";
    let row = |case, key, range_end, expected| row(WATCH, case, watch(key, range_end), expected);
    vec![
        row("a key", "k", "", KEYED),
        row("a key to write only", "w", "", ROOT),
        row("a foreign key", "f", "", ROOT),
        row("a range", "p", "q", KEYED),
        row("a range that is not covered to its end", "p", "r", ROOT),
        row("everything from a key on", "y", "\0", KEYED),
        row(
            "everything from a key on that may be watched alone",
            "k",
            "\0",
            ROOT,
        )
        .in_etcd(
            KEYED,
            "CVE-2026-73499: the permission was asked for the key alone",
        ),
        row("everything", "\0", "\0", ROOT),
    ]
}

fn leases() -> Vec<Row> {
    let time_to_live = |id, keys| LeaseTimeToLiveRequest { id, keys };
    vec![
        row(
            "etcdserverpb.Lease/LeaseGrant",
            "",
            LeaseGrantRequest { ttl: 1000, id: 0 },
            USERS,
        ),
        row(LEASE_REVOKE, "of own keys", LeaseRevokeRequest { id: 8 }, KEYED),
        row(
            LEASE_REVOKE,
            "of a foreign key",
            LeaseRevokeRequest { id: 7 },
            ROOT,
        ),
        row(
            "etcdserverpb.Lease/LeaseKeepAlive",
            "of own keys",
            LeaseKeepAliveRequest { id: 8 },
            KEYED,
        ),
        row(
            "etcdserverpb.Lease/LeaseKeepAlive",
            "of a foreign key",
            LeaseKeepAliveRequest { id: 7 },
            ROOT,
        ),
        row(
            LEASE_TIME_TO_LIVE,
            "of a foreign key, without naming it",
            time_to_live(7, false),
            USERS,
        ),
        row(
            LEASE_TIME_TO_LIVE,
            "of own keys, with their names",
            time_to_live(8, true),
            KEYED,
        ),
        row(
            LEASE_TIME_TO_LIVE,
            "of a foreign key, with its name",
            time_to_live(7, true),
            ROOT,
        ),
        row(
            "etcdserverpb.Lease/LeaseLeases",
            "some hold foreign keys",
            LeaseLeasesRequest {},
            ROOT,
        ),
    ]
}

/// Membership and maintenance.
fn maintenance() -> Vec<Row> {
    // No job is running, so the stream ends without a message for callers who have access.
    let progress = |job: Job| {
        let request = ProgressRequest { job: job.into() };
        row(PROGRESS, job.as_str_name(), request, "e t t d d c d").in_etcd(UNIMPLEMENTED, "ours")
    };
    let alarm = |action: AlarmAction| AlarmRequest {
        action: action.into(),
        member_id: 0,
        alarm: AlarmType::Nospace.into(),
    };
    let downgrade = DowngradeRequest {
        version: "3.4.0".into(),
        ..Default::default()
    };
    let add = MemberAddRequest {
        peer_ur_ls: vec!["http://127.0.0.1:1".into()],
        is_learner: true,
        ..Default::default()
    };
    let update = MemberUpdateRequest {
        id: 1,
        peer_ur_ls: vec!["http://127.0.0.1:2".into()],
    };
    let list = |linearizable| MemberListRequest { linearizable };
    vec![
        row("etcdserverpb.Cluster/MemberAdd", "", add, ROOT),
        row(
            "etcdserverpb.Cluster/MemberRemove",
            "",
            MemberRemoveRequest { id: 1 },
            ROOT,
        ),
        row("etcdserverpb.Cluster/MemberUpdate", "", update, ROOT),
        row(
            "etcdserverpb.Cluster/MemberPromote",
            "",
            MemberPromoteRequest { id: 1 },
            ROOT,
        ),
        row("etcdserverpb.Cluster/MemberList", "", list(false), USERS),
        row(
            "etcdserverpb.Cluster/MemberList",
            "linearizable",
            list(true),
            USERS,
        ),
        row(ALARM, "which there are", alarm(AlarmAction::Get), USERS),
        row(ALARM, "raised", alarm(AlarmAction::Activate), ROOT),
        row(ALARM, "taken back", alarm(AlarmAction::Deactivate), ROOT),
        row("etcdserverpb.Maintenance/Status", "", StatusRequest {}, USERS)
            .in_etcd(ROOT, "3.7: any user may ask"),
        row(
            "etcdserverpb.Maintenance/Defragment",
            "",
            DefragmentRequest {},
            ROOT,
        )
        .in_etcd(MAINTENANCE, "3.7: told by the code and text of all other calls"),
        row("etcdserverpb.Maintenance/Hash", "", HashRequest {}, ROOT)
            .in_etcd(MAINTENANCE, "3.7: told by the code and text of all other calls"),
        row(
            "etcdserverpb.Maintenance/HashKV",
            "",
            HashKvRequest { revision: 0 },
            ROOT,
        )
        .in_etcd(MAINTENANCE, "3.7: told by the code and text of all other calls"),
        row("etcdserverpb.Maintenance/Snapshot", "", SnapshotRequest {}, ROOT)
            .in_etcd(MAINTENANCE, "3.7: told by the code and text of all other calls"),
        row(
            "etcdserverpb.Maintenance/MoveLeader",
            "",
            MoveLeaderRequest { target_id: 1 },
            ROOT,
        ),
        row("etcdserverpb.Maintenance/Downgrade", "", downgrade, ROOT),
        progress(Job::Defragmentation),
        progress(Job::Compaction),
    ]
}

fn users() -> Vec<Row> {
    let text = String::from;
    let authenticate = AuthenticateRequest {
        name: text("norole"),
        password: text("pw"),
    };
    let add = AuthUserAddRequest {
        name: text("new"),
        password: text("pw"),
        ..Default::default()
    };
    let change_password = AuthUserChangePasswordRequest {
        name: text("ghost"),
        password: text("pw"),
        ..Default::default()
    };
    let grant_role = AuthUserGrantRoleRequest {
        user: text("ghost"),
        role: text("keys"),
    };
    let revoke_role = AuthUserRevokeRoleRequest {
        name: text("ghost"),
        role: text("keys"),
    };
    let grant_permission = AuthRoleGrantPermissionRequest {
        name: text("none"),
        perm: Some(Permission {
            key: "k".into(),
            ..Default::default()
        }),
    };
    let revoke_permission = AuthRoleRevokePermissionRequest {
        role: text("none"),
        key: "k".into(),
        ..Default::default()
    };
    let get = |user: &str| AuthUserGetRequest {
        name: user.to_owned(),
    };
    let role_get = |role: &str| AuthRoleGetRequest { role: role.into() };
    vec![
        row("etcdserverpb.Auth/AuthEnable", "", AuthEnableRequest {}, ROOT),
        row(
            "etcdserverpb.Auth/AuthStatus",
            "",
            AuthStatusRequest {},
            NO_BAD_TOKEN,
        )
        .in_etcd(ROOT, "3.7: anyone may ask"),
        row("etcdserverpb.Auth/Authenticate", "", authenticate, ANYONE),
        row("etcdserverpb.Auth/UserAdd", "", add, ROOT),
        row(
            "etcdserverpb.Auth/UserGet",
            "of oneself",
            get("keyed"),
            "e t t d . . d",
        ),
        row("etcdserverpb.Auth/UserGet", "of another", get("root"), ROOT),
        row("etcdserverpb.Auth/UserList", "", AuthUserListRequest {}, ROOT),
        row(
            "etcdserverpb.Auth/UserDelete",
            "",
            AuthUserDeleteRequest { name: text("ghost") },
            ROOT,
        ),
        row("etcdserverpb.Auth/UserChangePassword", "", change_password, ROOT),
        row("etcdserverpb.Auth/UserGrantRole", "", grant_role, ROOT),
        row("etcdserverpb.Auth/UserRevokeRole", "", revoke_role, ROOT),
        row(
            "etcdserverpb.Auth/RoleAdd",
            "",
            AuthRoleAddRequest { name: text("new") },
            ROOT,
        ),
        row("etcdserverpb.Auth/RoleGet", "one's own", role_get("keys"), KEYED),
        row("etcdserverpb.Auth/RoleGet", "another", role_get("root"), ROOT),
        row("etcdserverpb.Auth/RoleList", "", AuthRoleListRequest {}, ROOT),
        row(
            "etcdserverpb.Auth/RoleDelete",
            "",
            AuthRoleDeleteRequest { role: text("none") },
            ROOT,
        ),
        row(
            "etcdserverpb.Auth/RoleGrantPermission",
            "",
            grant_permission,
            ROOT,
        ),
        row(
            "etcdserverpb.Auth/RoleRevokePermission",
            "",
            revoke_permission,
            ROOT,
        ),
        row(AUTH_DISABLE, "", AuthDisableRequest {}, ROOT),
    ]
}

/// Locks and elections check the permissions of their caller, and wrap errors in their own. Leases 7 and 8
/// are the candidates, so that no caller waits for another.
fn locks_and_elections() -> Vec<Row> {
    const KEYED: &str = "E T T D . . .";
    const ROOT: &str = "E T T D D . D";
    let lock = |name: &'static str, lease| LockRequest {
        name: name.into(),
        lease,
    };
    let unlock = |key: &'static str| UnlockRequest { key: key.into() };
    let leader = |name: &'static str, key: &'static str, lease| {
        Some(LeaderKey {
            name: name.into(),
            key: key.into(),
            rev: 1,
            lease,
        })
    };
    let campaign = |name: &'static str, lease| CampaignRequest {
        name: name.into(),
        lease,
        value: "v".into(),
    };
    let proclaim = |leader| ProclaimRequest {
        leader,
        value: "v".into(),
    };
    let leader_of = |name: &'static str| LeaderRequest { name: name.into() };
    let resign = |leader| ResignRequest { leader };
    let (own, foreign) = (leader("z", "z/8", 8), leader("f", "f/7", 7));
    vec![
        row("v3lockpb.Lock/Lock", "own", lock("y", 8), KEYED),
        row("v3lockpb.Lock/Lock", "foreign", lock("f", 7), ROOT),
        row("v3lockpb.Lock/Unlock", "own", unlock("y/8"), KEYED),
        row("v3lockpb.Lock/Unlock", "foreign", unlock("f/7"), ROOT),
        row("v3electionpb.Election/Campaign", "own", campaign("z", 8), KEYED),
        row(
            "v3electionpb.Election/Campaign",
            "foreign",
            campaign("f", 7),
            ROOT,
        ),
        row("v3electionpb.Election/Leader", "own", leader_of("z"), KEYED),
        row("v3electionpb.Election/Leader", "foreign", leader_of("f"), ROOT),
        row(
            "v3electionpb.Election/Observe",
            "own",
            leader_of("z"),
            "c c c c . . .",
        ),
        row(
            "v3electionpb.Election/Observe",
            "foreign",
            leader_of("f"),
            "c c c c c . c",
        ),
        row(
            "v3electionpb.Election/Proclaim",
            "own",
            proclaim(own.clone()),
            KEYED,
        ),
        row(
            "v3electionpb.Election/Proclaim",
            "foreign",
            proclaim(foreign.clone()),
            ROOT,
        ),
        row("v3electionpb.Election/Resign", "own", resign(own), KEYED),
        row("v3electionpb.Election/Resign", "foreign", resign(foreign), ROOT),
    ]
}

fn health() -> Vec<Row> {
    vec![
        row("grpc.health.v1.Health/Check", "", (), ANYONE),
        row("grpc.health.v1.Health/List", "", (), ANYONE),
        row("grpc.health.v1.Health/Watch", "", (), ANYONE),
    ]
}

/// HTTP paths with the status that all callers get. Paths for members don't exist on the port for clients.
const HTTP: [(&str, &str, &str); 22] = [
    ("GET", "/version", "200 OK"),
    ("GET", "/health", "200 OK"),
    ("GET", "/livez", "200 OK"),
    ("GET", "/livez/serializable_read", "200 OK"),
    ("GET", "/readyz", "200 OK"),
    ("GET", "/readyz/data_corruption", "200 OK"),
    ("GET", "/readyz/serializable_read", "200 OK"),
    ("GET", "/readyz/linearizable_read", "200 OK"),
    ("GET", "/metrics", "200 OK"),
    ("POST", "/raft", "404 Not Found"),
    ("POST", "/raft/snapshot", "404 Not Found"),
    ("GET", "/raft/probing", "404 Not Found"),
    ("GET", "/raft/stream/message/1", "404 Not Found"),
    ("GET", "/raft/stream/msgapp/1", "404 Not Found"),
    ("GET", "/members", "404 Not Found"),
    ("GET", "/members/hashkv", "404 Not Found"),
    ("POST", "/members/promote/1", "404 Not Found"),
    ("POST", "/leases", "404 Not Found"),
    ("POST", "/leases/internal", "404 Not Found"),
    ("GET", "/downgrade/enabled", "404 Not Found"),
    ("GET", "/keelson/oldest", "404 Not Found"),
    ("GET", "/keelson/statehash", "404 Not Found"),
];

/// The paths of the JSON gateway, below `/v3/`.
const ROUTES: [(&str, &str); 48] = [
    ("etcdserverpb.KV/Range", "kv/range"),
    ("etcdserverpb.KV/Put", "kv/put"),
    ("etcdserverpb.KV/DeleteRange", "kv/deleterange"),
    ("etcdserverpb.KV/Txn", "kv/txn"),
    ("etcdserverpb.KV/Compact", "kv/compaction"),
    ("etcdserverpb.Watch/Watch", "watch"),
    ("etcdserverpb.Lease/LeaseGrant", "lease/grant"),
    ("etcdserverpb.Lease/LeaseRevoke", "lease/revoke"),
    ("etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive"),
    ("etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive"),
    ("etcdserverpb.Lease/LeaseLeases", "lease/leases"),
    ("etcdserverpb.Cluster/MemberAdd", "cluster/member/add"),
    ("etcdserverpb.Cluster/MemberRemove", "cluster/member/remove"),
    ("etcdserverpb.Cluster/MemberUpdate", "cluster/member/update"),
    ("etcdserverpb.Cluster/MemberList", "cluster/member/list"),
    ("etcdserverpb.Cluster/MemberPromote", "cluster/member/promote"),
    ("etcdserverpb.Maintenance/Alarm", "maintenance/alarm"),
    ("etcdserverpb.Maintenance/Status", "maintenance/status"),
    ("etcdserverpb.Maintenance/Defragment", "maintenance/defragment"),
    ("etcdserverpb.Maintenance/Hash", "maintenance/hash"),
    ("etcdserverpb.Maintenance/HashKV", "maintenance/hashkv"),
    ("etcdserverpb.Maintenance/Snapshot", "maintenance/snapshot"),
    (
        "etcdserverpb.Maintenance/MoveLeader",
        "maintenance/transfer-leadership",
    ),
    ("etcdserverpb.Maintenance/Downgrade", "maintenance/downgrade"),
    ("etcdserverpb.Auth/AuthEnable", "auth/enable"),
    ("etcdserverpb.Auth/AuthDisable", "auth/disable"),
    ("etcdserverpb.Auth/AuthStatus", "auth/status"),
    ("etcdserverpb.Auth/Authenticate", "auth/authenticate"),
    ("etcdserverpb.Auth/UserAdd", "auth/user/add"),
    ("etcdserverpb.Auth/UserGet", "auth/user/get"),
    ("etcdserverpb.Auth/UserList", "auth/user/list"),
    ("etcdserverpb.Auth/UserDelete", "auth/user/delete"),
    ("etcdserverpb.Auth/UserChangePassword", "auth/user/changepw"),
    ("etcdserverpb.Auth/UserGrantRole", "auth/user/grant"),
    ("etcdserverpb.Auth/UserRevokeRole", "auth/user/revoke"),
    ("etcdserverpb.Auth/RoleAdd", "auth/role/add"),
    ("etcdserverpb.Auth/RoleGet", "auth/role/get"),
    ("etcdserverpb.Auth/RoleList", "auth/role/list"),
    ("etcdserverpb.Auth/RoleDelete", "auth/role/delete"),
    ("etcdserverpb.Auth/RoleGrantPermission", "auth/role/grant"),
    ("etcdserverpb.Auth/RoleRevokePermission", "auth/role/revoke"),
    ("v3lockpb.Lock/Lock", "lock/lock"),
    ("v3lockpb.Lock/Unlock", "lock/unlock"),
    ("v3electionpb.Election/Campaign", "election/campaign"),
    ("v3electionpb.Election/Proclaim", "election/proclaim"),
    ("v3electionpb.Election/Leader", "election/leader"),
    ("v3electionpb.Election/Observe", "election/observe"),
    ("v3electionpb.Election/Resign", "election/resign"),
];

/// RPCs that the gateway does not have.
const WITHOUT_ROUTE: [&str; 11] = [
    REFETCH,
    KEEP,
    TIMES,
    ARCHIVE_STATUS,
    ARCHIVE_CHECK,
    ARCHIVE_READ,
    RANGE_STREAM,
    "grpc.health.v1.Health/Check",
    "grpc.health.v1.Health/List",
    "grpc.health.v1.Health/Watch",
    PROGRESS,
];

fn check_table_is_complete() -> Result<(), String> {
    let table = table();
    let rows: BTreeSet<_> = table.iter().map(|row| row.call).collect();
    let calls: BTreeSet<_> = proto::RPCS.iter().copied().collect();
    let routed: BTreeSet<_> = ROUTES
        .iter()
        .map(|(call, _)| *call)
        .chain(WITHOUT_ROUTE)
        .collect();
    let missing: Vec<_> = calls.difference(&rows).collect();
    let unknown: Vec<_> = rows.difference(&calls).collect();
    let unrouted: Vec<_> = calls.symmetric_difference(&routed).collect();
    if missing.is_empty() && unknown.is_empty() && unrouted.is_empty() {
        Ok(())
    } else {
        Err(format!(
            "calls without a row: {missing:?}; rows without a call: {unknown:?}; calls without a route, or routes \
         without a call: {unrouted:?}"
        ))
    }
}

/// The server under test.
#[derive(Clone, Copy, PartialEq)]
enum TestedServer {
    Ours,
    Reference,
}

/// Two trials with the same work, for our server and for the real etcd. The work returns a list of errors.
fn on_each<F>(name: &str, flags: &'static [&str], work: fn(AuthServer, TestedServer) -> F) -> [Trial; 2]
where
    F: Future<Output = Result<Vec<String>, String>> + 'static,
{
    Trial::on_each(name, move |tools, binary| {
        let tested = if binary == tools.ours {
            TestedServer::Ours
        } else {
            TestedServer::Reference
        };
        let dir = tempfile::tempdir().map_err(|e| e.to_string())?;
        let report = trial::runtime()?.block_on(async {
            let server = AuthServer::open(binary, dir.path(), flags).await?;
            work(server, tested).await
        })?;
        if report.is_empty() {
            Ok(())
        } else {
            Err(report.join("\n"))
        }
    })
}

/// Checks all rows with gRPC, and the HTTP paths.
async fn check_grpc_and_http_access(
    mut server: AuthServer,
    tested: TestedServer,
) -> Result<Vec<String>, String> {
    let mut report = Vec::new();
    for row in table() {
        let expected = row.expected_result(tested);
        report.extend(check_row(&mut server, &row, &Protocol::Grpc, expected).await?);
    }
    for (method, path, expected) in HTTP {
        for caller in CALLERS {
            let status = server.http_as(caller, method, path).await?;
            if status != expected {
                report.push(format!("{method} {path} by {caller}: {status}, not {expected}"));
            }
        }
    }
    Ok(report)
}

/// Checks all rows with JSON. The gateway ignores names in certificates (CVE-2018-16886).
async fn check_json_access(mut server: AuthServer, tested: TestedServer) -> Result<Vec<String>, String> {
    let mut report = Vec::new();
    let routes: HashMap<_, _> = ROUTES.into_iter().collect();
    // Without this header, the real etcd does not see that the call comes from its own gateway, and takes the
    // name in the gateway's certificate for the user.
    let headers = match tested {
        TestedServer::Ours => "",
        TestedServer::Reference => "Accept: */*\r\n",
    };
    for row in table() {
        if let Some(route) = routes.get(row.call) {
            let expected = row.expected_result(tested);
            let expected = format!("{} n", &expected[..expected.len() - 2]);
            let protocol = Protocol::Json { route, headers };
            report.extend(check_row(&mut server, &row, &protocol, &expected).await?);
        }
    }
    Ok(report)
}

/// The protocol of a call.
#[derive(Debug)]
enum Protocol {
    Grpc,
    Json {
        route: &'static str,
        headers: &'static str,
    },
}

/// Makes the call of a row as each caller. Returns an error if a result is not the expected one.
async fn check_row(
    server: &mut AuthServer,
    row: &Row,
    protocol: &Protocol,
    expected: &str,
) -> Result<Option<String>, String> {
    server.create_leases().await?;
    let mut found = Vec::new();
    for caller in CALLERS {
        if row.call == LEASE_REVOKE {
            server.create_leases().await?;
        }
        let outcome = match protocol {
            Protocol::Grpc => server.call_as(caller, row.call, row.request.clone()).await?,
            Protocol::Json { route, headers } => {
                server
                    .json_as(caller, (row.call, route), &row.request, headers)
                    .await?
            }
        };
        if outcome.has_access() {
            undo(server, row.call).await?;
        }
        found.push(outcome);
    }
    let letters: Vec<_> = found.iter().map(|outcome| outcome.letter().to_string()).collect();
    let letters = letters.join(" ");
    let (call, case) = (row.call, row.case);
    Ok((letters != expected)
        .then(|| format!("{call} ({case}) by {protocol:?}: {letters}, not {expected}: {found:?}")))
}

/// Undoes the effects of a call that would change the results of later ones.
async fn undo(server: &mut AuthServer, call: &str) -> Result<(), String> {
    match call {
        AUTH_DISABLE => server.enable_auth().await,
        ALARM => {
            let disarm = AlarmRequest {
                action: AlarmAction::Deactivate.into(),
                member_id: 0,
                alarm: AlarmType::Nospace.into(),
            };
            server
                .call_as("root", ALARM, disarm.encode_to_vec())
                .await
                .map(drop)
        }
        _ => Ok(()),
    }
}

/// CVE-2018-16886: a name in the certificate of a gateway is no user.
async fn check_certificate_users(mut server: AuthServer, _: TestedServer) -> Result<Vec<String>, String> {
    let norole = server.log_in("norole").await?;
    let norole = ("token", norole.as_str());
    let gateway = ("grpcgateway-accept", "application/json");
    let empty = (Code::InvalidArgument, "etcdserver: user name is empty");
    let denied = (Code::PermissionDenied, "etcdserver: permission denied");
    let unknown = (Code::FailedPrecondition, "etcdserver: user name not found");
    let mut report = Vec::new();
    for (certificate, metadata, call, expected) in [
        ("named", &[][..], "k", None),
        ("named", &[], "f", Some(denied)),
        ("named", &[], "list", Some(denied)),
        ("root", &[], "f", None),
        ("root", &[], "list", None),
        // A token has precedence over a certificate.
        ("root", &[norole], "f", Some(denied)),
        (
            "root",
            &[("token", "bad.1")],
            "f",
            Some((Code::Unauthenticated, "etcdserver: invalid auth token")),
        ),
        // With this metadata, the caller is a gateway.
        ("root", &[gateway], "f", Some(empty)),
        ("root", &[gateway], "list", Some(empty)),
        ("named", &[gateway], "k", Some(empty)),
        ("named", &[gateway, norole], "k", Some(denied)),
        // A name without a user, and a certificate without a name.
        ("stranger", &[], "k", Some(denied)),
        ("stranger", &[], "list", Some(unknown)),
        ("nameless", &[], "k", Some(denied)),
        ("nameless", &[], "list", Some(empty)),
    ] {
        report.extend(check_certificate(&mut server, certificate, metadata, call, expected).await?);
    }
    Ok(report)
}

/// Without `--client-cert-auth`, servers that have an authority request certificates, but ignore their names.
async fn check_ignored_certificates(mut server: AuthServer, _: TestedServer) -> Result<Vec<String>, String> {
    let empty = Some((Code::InvalidArgument, "etcdserver: user name is empty"));
    let mut report = Vec::new();
    for (certificate, call) in [("named", "k"), ("root", "f"), ("root", "list")] {
        report.extend(check_certificate(&mut server, certificate, &[], call, empty).await?);
    }
    Ok(report)
}

/// Reads a key, or lists the users, with this certificate. Returns an error if the outcome is not the
/// expected one.
async fn check_certificate(
    server: &mut AuthServer,
    certificate: &str,
    metadata: &[(&'static str, &str)],
    call: &'static str,
    expected: Option<(Code, &str)>,
) -> Result<Option<String>, String> {
    let (path, request) = match call {
        "list" => (
            "etcdserverpb.Auth/UserList",
            AuthUserListRequest {}.encode_to_vec(),
        ),
        key => (RANGE, range(key, "").encode_to_vec()),
    };
    let outcome = server.call(path, request, metadata, Some(certificate)).await?;
    let wanted = match expected {
        None => Outcome::Succeeded,
        Some((code, text)) => Outcome::Failed(code, text.to_owned()),
    };
    Ok(
        (outcome != wanted)
            .then(|| format!("{certificate} {metadata:?} {call}: {outcome:?}, not {wanted:?}")),
    )
}

fn range(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..Default::default()
    }
}

fn serializable(request: RangeRequest) -> RangeRequest {
    RangeRequest {
        serializable: true,
        ..request
    }
}

fn put(key: &'static str) -> PutRequest {
    PutRequest {
        key: key.into(),
        ..Default::default()
    }
}

fn with_prev_kv(request: PutRequest) -> PutRequest {
    PutRequest {
        prev_kv: true,
        ..request
    }
}

fn with_lease(request: PutRequest, lease: i64) -> PutRequest {
    PutRequest { lease, ..request }
}

fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..Default::default()
    }
}

fn with_prev_kvs(request: DeleteRangeRequest) -> DeleteRangeRequest {
    DeleteRangeRequest {
        prev_kv: true,
        ..request
    }
}

fn watch(key: &'static str, range_end: &'static str) -> WatchRequest {
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..Default::default()
        })),
    }
}

fn txn<const C: usize, const S: usize>(compare: [&'static str; C], success: [Op; S]) -> TxnRequest {
    let compare = compare.map(|key| Compare {
        key: key.into(),
        ..Default::default()
    });
    TxnRequest {
        compare: compare.into(),
        success: success.map(|op| RequestOp { request: Some(op) }).into(),
        failure: vec![],
    }
}

/// Nests an operation in `depth` transactions, each time in the success branch (0) or the failure branch (1).
fn nested(op: Op, branch: usize, depth: usize) -> [Op; 1] {
    let inner = match depth {
        1 => op,
        _ => {
            let [inner] = nested(op, branch, depth - 1);
            inner
        }
    };
    let ops = vec![RequestOp { request: Some(inner) }];
    let (success, failure) = if branch == 0 { (ops, vec![]) } else { (vec![], ops) };
    [Op::RequestTxn(TxnRequest {
        compare: vec![],
        success,
        failure,
    })]
}
