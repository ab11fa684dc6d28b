//! The rules for users and roles, request by request.

use std::collections::BTreeMap;
use std::sync::Arc;

use auth::{Access, Auth, Principal, Request, Response, Row, TokenEffect};
use bytes::Bytes;
use proto::authpb::permission::Type;
use proto::authpb::{Permission, UserAddOptions};
use proto::entry::*;
use proto::etcdserverpb::InternalAuthenticateRequest;
use types::{ErrorKind, KeyRange};

/// The state of users and roles, and the user who sends requests.
struct Store {
    auth: Arc<Auth>,
    identity: Principal,
    index: u64,
    rows: Vec<Row>,
    tokens: TokenEffect,
}

impl Store {
    /// Authentication is off, there are no users, and requests have no user.
    fn new() -> Self {
        Store {
            auth: Arc::default(),
            identity: Principal::default(),
            index: 10,
            rows: vec![],
            tokens: TokenEffect::None,
        }
    }

    /// Authentication is on, with user `root`, and `alice` who may read and write from `a` up to `c`.
    fn enabled() -> Self {
        let mut store = Store::new();
        for request in [
            add("root"),
            add("alice"),
            role_add("ab"),
            grant("ab", Type::Readwrite, "a", "c"),
            user_grant("root", "root"),
            user_grant("alice", "ab"),
            Request::Enable,
        ] {
            assert_eq!(store.send(request), Ok(Response::Done));
        }
        store.identity = store.auth.identity("root");
        store
    }

    fn send(&mut self, request: Request) -> Result<Response, ErrorKind> {
        self.index += 1;
        let before = self.auth.clone();
        let executed = self.auth.execute(&self.identity, &request, self.index);
        self.auth.check().unwrap();
        match executed {
            Ok((response, rows, tokens)) => {
                self.tokens = tokens;
                self.rows = rows;
                Ok(response)
            }
            Err(error) => {
                assert_eq!(self.auth, before, "a refused request changes nothing");
                Err(error)
            }
        }
    }

    fn send_as(&mut self, user: &str, request: Request) -> Result<Response, ErrorKind> {
        let identity = self.auth.identity(user);
        let before = std::mem::replace(&mut self.identity, identity);
        let response = self.send(request);
        self.identity = before;
        response
    }

    fn may(&self, user: &str, access: Access, key: &'static str, end: &'static str) -> bool {
        let range = KeyRange::from_wire(key.into(), end.into());
        self.auth.permit(&self.auth.identity(user), access, &range).is_ok()
    }
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn add(name: &str) -> Request {
    Request::UserAdd(UserAdd { name: text(name), hashed_password: "aGFzaA==".into(), ..Default::default() })
}

fn delete(name: &str) -> Request {
    Request::UserDelete(text(name))
}

fn get(name: &str) -> Request {
    Request::UserGet(text(name))
}

fn user_grant(user: &str, role: &str) -> Request {
    Request::UserGrantRole(UserRole { user: text(user), role: text(role) })
}

fn user_revoke(user: &str, role: &str) -> Request {
    Request::UserRevokeRole(UserRole { user: text(user), role: text(role) })
}

fn role_add(name: &str) -> Request {
    Request::RoleAdd(text(name))
}

fn role_delete(role: &str) -> Request {
    Request::RoleDelete(text(role))
}

fn role_get(role: &str) -> Request {
    Request::RoleGet(text(role))
}

fn permission(perm_type: Type, key: &str, end: &str) -> Permission {
    Permission { perm_type: perm_type.into(), key: text(key), range_end: text(end) }
}

fn grant(role: &str, perm_type: Type, key: &str, end: &str) -> Request {
    Request::RoleGrantPermission(RoleGrantPermission {
        role: text(role),
        perm: Some(permission(perm_type, key, end)),
    })
}

fn revoke(role: &str, key: &str, end: &str) -> Request {
    Request::RoleRevokePermission(RoleRevokePermission {
        role: text(role),
        key: text(key),
        range_end: text(end),
    })
}

fn authenticate(name: &str) -> Request {
    Request::Authenticate(InternalAuthenticateRequest {
        name: text(name),
        simple_token: "abc".into(),
        ..Default::default()
    })
}

fn names(names: &[&str]) -> Result<Response, ErrorKind> {
    Ok(Response::Names(names.iter().map(|name| (*name).to_owned()).collect()))
}

#[test]
fn auth_enable_requires_user_root_with_role_root() {
    let mut store = Store::new();
    assert_eq!(store.send(Request::Enable), Err(ErrorKind::RootUserNotExist));
    store.send(add("root")).unwrap();
    assert_eq!(store.send(Request::Enable), Err(ErrorKind::RootRoleNotExist));
    // A user can hold the role even if it does not exist.
    store.send(user_grant("root", "root")).unwrap();
    assert_eq!(store.send(Request::Enable), Ok(Response::Done));
    assert_eq!(store.rows, [Row::Setting(Auth::ENABLED, Bytes::from_static(&[1]))]);
    assert_eq!(store.send_as("root", Request::Enable), Ok(Response::Done));
    assert_eq!(store.rows, []);
}

#[test]
fn auth_revision_grows_with_changes_but_not_with_enabling() {
    let mut store = Store::enabled();
    assert_eq!(store.auth.revision(), 7);
    for (request, revision) in [
        (user_grant("alice", "ab"), 7),
        (Request::Enable, 7),
        (Request::UserList, 7),
        (authenticate("alice"), 7),
        (role_add("x"), 8),
        (grant("x", Type::Read, "k", ""), 9),
        (grant("x", Type::Read, "k", ""), 10),
        (revoke("x", "k", ""), 11),
        (user_grant("alice", "x"), 12),
        (role_delete("x"), 13),
        (user_revoke("alice", "ab"), 14),
        (Request::UserChangePassword(UserChangePassword { name: "alice".into(), ..Default::default() }), 15),
        (delete("alice"), 16),
        (Request::Disable, 17),
        (Request::Disable, 17),
    ] {
        store.send(request.clone()).unwrap();
        assert_eq!(store.auth.revision(), revision, "{request:?}");
    }
    assert_eq!(store.send(Request::Status), Ok(Response::Status { enabled: false, revision: 17 }));
}

#[test]
fn auth_errors_are_those_of_etcd() {
    use ErrorKind::*;
    let mut store = Store::enabled();
    let no_permission = Request::RoleGrantPermission(RoleGrantPermission { role: "none".into(), perm: None });
    let bad_hash =
        Request::UserAdd(UserAdd { name: "u".into(), hashed_password: "&".into(), ..Default::default() });
    for (request, error) in [
        (add(""), UserEmpty),
        (add("alice"), UserAlreadyExist),
        (bad_hash, NoPasswordUser),
        (delete("bob"), UserNotFound),
        (delete("root"), InvalidAuthMgmt),
        (get("bob"), UserNotFound),
        (user_grant("bob", "none"), UserNotFound),
        (user_grant("alice", "none"), RoleNotFound),
        (user_revoke("root", "root"), InvalidAuthMgmt),
        (user_revoke("bob", "ab"), UserNotFound),
        (user_revoke("alice", "none"), RoleNotGranted),
        (role_add(""), RoleEmpty),
        (role_add("ab"), RoleAlreadyExist),
        (role_delete("none"), RoleNotFound),
        (role_delete("root"), InvalidAuthMgmt),
        (role_get("none"), RoleNotFound),
        (no_permission, PermissionNotGiven),
        (grant("none", Type::Read, "", ""), InvalidAuthMgmt),
        (grant("none", Type::Read, "b", "a"), InvalidAuthMgmt),
        (grant("none", Type::Read, "b", "b"), InvalidAuthMgmt),
        (grant("none", Type::Read, "b", "\0"), RoleNotFound),
        (revoke("none", "a", "c"), RoleNotFound),
        (revoke("ab", "a", ""), PermissionNotGranted),
        (authenticate("bob"), AuthFailed),
    ] {
        assert_eq!(store.send(request.clone()), Err(error), "{request:?}");
    }
    store.send(Request::Disable).unwrap();
    assert_eq!(store.send(authenticate("alice")), Err(AuthNotEnabled));
    assert_eq!(store.send(delete("root")), Ok(Response::Done));
}

#[test]
fn auth_management_is_reserved_to_root() {
    use ErrorKind::*;
    let mut store = Store::enabled();
    store.send(role_add("other")).unwrap();
    for request in [
        Request::UserList,
        Request::RoleList,
        Request::Enable,
        Request::Disable,
        add("x"),
        delete("alice"),
        role_add("x"),
        role_delete("ab"),
        grant("ab", Type::Read, "x", ""),
        revoke("ab", "a", "c"),
        user_grant("alice", "root"),
        user_revoke("alice", "ab"),
        get("root"),
        role_get("other"),
    ] {
        assert_eq!(store.send_as("alice", request.clone()), Err(PermissionDenied), "{request:?}");
        assert_eq!(store.send_as("bob", request.clone()), Err(UserNotFound), "{request:?}");
        assert_eq!(store.send_as("", request.clone()), Err(UserEmpty), "{request:?}");
    }
    assert_eq!(store.send_as("alice", get("alice")), names(&["ab"]));
    let seen = store.send_as("alice", role_get("ab"));
    assert_eq!(seen, Ok(Response::Permissions(vec![permission(Type::Readwrite, "a", "c")])));
    assert!(store.send_as("", Request::Status).is_ok());
    assert_eq!(store.send(Request::UserList), names(&["alice", "root"]));
    assert_eq!(store.send(Request::RoleList), names(&["ab", "other"]));
}

#[test]
fn role_root_permits_everything() {
    let mut store = Store::enabled();
    assert!(store.may("root", Access::Write, "\0", "\0"));
    assert!(!store.may("alice", Access::Read, "z", ""));
    store.send(user_grant("alice", "root")).unwrap();
    assert!(store.may("alice", Access::Write, "\0", "\0"));
    assert_eq!(store.send_as("alice", Request::UserList), names(&["alice", "root"]));
    store.send(role_add("root")).unwrap();
    assert_eq!(
        store.send(role_get("root")),
        Ok(Response::Permissions(vec![permission(Type::Readwrite, "", "\0")]))
    );
}

#[test]
fn role_changes_take_effect_for_all_holders_at_once() {
    let mut store = Store::enabled();
    store.send(add("bob")).unwrap();
    store.send(user_grant("bob", "ab")).unwrap();
    store.send(grant("ab", Type::Read, "x", "\0")).unwrap();
    for user in ["alice", "bob"] {
        assert!(store.may(user, Access::Read, "y", "\0") && !store.may(user, Access::Write, "y", ""));
    }
    store.send(user_revoke("bob", "ab")).unwrap();
    assert!(!store.may("bob", Access::Read, "y", "") && store.may("alice", Access::Read, "y", ""));
    store.send(role_delete("ab")).unwrap();
    assert!(!store.may("alice", Access::Read, "a", ""));
    assert_eq!(store.send(get("alice")), names(&[]));
}

#[test]
fn permit_refuses_users_of_an_older_auth_revision() {
    use ErrorKind::*;
    let mut store = Store::enabled();
    let a = KeyRange::One("a".into());
    let early = store.auth.identity("alice");
    assert_eq!(store.auth.permit(&early, Access::Read, &a), Ok(()));
    store.send(role_add("x")).unwrap();
    let permit = |identity: &Principal| store.auth.permit(identity, Access::Read, &a);
    assert_eq!(permit(&early), Err(AuthOldRevision));
    assert_eq!(permit(&Principal::default()), Err(UserEmpty));
    assert_eq!(permit(&store.auth.identity("bob")), Err(PermissionDenied));
    store.send(Request::Disable).unwrap();
    let permit = |identity: &Principal| store.auth.permit(identity, Access::Read, &a);
    assert_eq!(permit(&Principal::default()), Ok(()));
}

#[test]
fn grant_replaces_the_permission_on_the_same_range() {
    let mut store = Store::enabled();
    store.send(role_add("r")).unwrap();
    for (perm_type, key, end) in [
        (Type::Read, "m", "n"),
        (Type::Read, "b", ""),
        (Type::Write, "b", "c"),
        (Type::Readwrite, "b", ""),
        // The first permission with this key is on another range, so this range gets a second one.
        (Type::Read, "b", "c"),
    ] {
        store.send(grant("r", perm_type, key, end)).unwrap();
    }
    let granted = vec![
        permission(Type::Readwrite, "b", ""),
        permission(Type::Write, "b", "c"),
        permission(Type::Read, "b", "c"),
        permission(Type::Read, "m", "n"),
    ];
    assert_eq!(store.send(role_get("r")), Ok(Response::Permissions(granted)));
    store.send(revoke("r", "b", "c")).unwrap();
    let granted = vec![permission(Type::Readwrite, "b", ""), permission(Type::Read, "m", "n")];
    assert_eq!(store.send(role_get("r")), Ok(Response::Permissions(granted)));
}

/// The expected order was taken from Go's `sort.Sort`.
#[test]
fn role_permissions_are_sorted_like_on_go_members() {
    let mut store = Store::enabled();
    store.send(role_add("r")).unwrap();
    let ends = ["k/a", "k/b", "k/c"];
    let mut ends_left = ends.iter();
    for key in "ponmlkkkjihgfedc".chars().map(String::from) {
        let end = if key == "k" { ends_left.next().unwrap() } else { "" };
        store.send(grant("r", Type::Readwrite, &key, end)).unwrap();
    }
    let at_k = |store: &mut Store| -> Vec<(Bytes, Type)> {
        match store.send(role_get("r")) {
            Ok(Response::Permissions(granted)) => {
                let at_k = granted.into_iter().filter(|granted| granted.key == "k");
                at_k.map(|granted| (granted.range_end.clone(), granted.perm_type())).collect()
            }
            other => panic!("{other:?}"),
        }
    };
    let expected = ["k/c", "k/a", "k/b"].map(|end| (Bytes::from(end), Type::Readwrite));
    assert_eq!(at_k(&mut store), expected);
    // A grant changes the first permission with the key.
    store.send(grant("r", Type::Read, "k", "k/c")).unwrap();
    assert_eq!(at_k(&mut store)[0], ("k/c".into(), Type::Read));
}

#[test]
fn grant_detects_another_permission_on_the_same_range() {
    let mut store = Store::enabled();
    store.send(role_add("r")).unwrap();
    for (perm_type, end) in [(Type::Write, "fop"), (Type::Write, "foq")] {
        store.send(grant("r", perm_type, "foo", end)).unwrap();
    }
    for (role, perm_type, key, end, leaves_other) in [
        ("r", Type::Read, "foo", "fop", false),
        ("r", Type::Read, "foo", "foq", true),
        ("r", Type::Write, "foo", "foq", false),
        ("r", Type::Read, "foo", "", false),
        ("r", Type::Read, "bar", "foq", false),
        ("none", Type::Read, "foo", "foq", false),
    ] {
        let permission = permission(perm_type, key, end);
        let found = store.auth.grant_leaves_other(role, &permission);
        assert_eq!(found, leaves_other, "{permission:?}");
    }
}

#[test]
fn token_is_numbered_by_entry_and_revoked_with_its_user() {
    let mut store = Store::enabled();
    let (user, revision) = (text("alice"), store.auth.revision());
    let token = format!("abc.{}", store.index);
    assert_eq!(
        store.send_as("", authenticate("alice")),
        Ok(Response::Authenticated { user: user.clone(), token: token.clone(), revision })
    );
    assert_eq!(store.tokens, TokenEffect::Assign { token, user });
    store
        .send(Request::UserChangePassword(UserChangePassword {
            name: "alice".into(),
            hashed_password: "bmV3".into(),
            ..Default::default()
        }))
        .unwrap();
    assert_eq!(store.tokens, TokenEffect::RevokeUser("alice".into()));
    assert_eq!(store.auth.credentials("alice").unwrap().hash, "new");
    store.send(user_revoke("alice", "ab")).unwrap();
    assert_eq!(store.tokens, TokenEffect::None);
    store.send(delete("alice")).unwrap();
    assert_eq!(store.tokens, TokenEffect::RevokeUser("alice".into()));
    store.send(Request::Disable).unwrap();
    assert_eq!(store.tokens, TokenEffect::RevokeAll);
}

#[test]
fn user_without_password_cannot_authenticate_by_password() {
    let mut store = Store::enabled();
    let request = UserAdd {
        name: "cert".into(),
        hashed_password: "aGFzaA==".into(),
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    };
    store.send(Request::UserAdd(request)).unwrap();
    assert_eq!(store.auth.credentials("cert"), Err(ErrorKind::NoPasswordUser));
    assert_eq!(store.send(authenticate("cert")), Err(ErrorKind::AuthFailed));
    assert_eq!(store.auth.credentials("bob"), Err(ErrorKind::AuthFailed));
}

#[test]
fn plain_password_in_an_old_log_is_hashed_deterministically() {
    let request = UserAdd { name: "old".into(), password: "secret".into(), ..Default::default() };
    let hash = || {
        let mut store = Store::enabled();
        store.send(Request::UserAdd(request.clone())).unwrap();
        store.auth.credentials("old").unwrap().hash
    };
    assert!(auth::password::verify(b"secret", &hash()));
    assert_eq!(hash(), hash());
}

/// The expected bytes are those that Go members store.
#[test]
fn users_and_roles_are_stored_in_gos_encoding() {
    let mut store = Store::new();
    store.send(add("u")).unwrap();
    let user = Bytes::from_static(b"\x0a\x01u\x12\x04hash\x22\x00");
    let revision = |last: u8| Row::Setting(Auth::REVISION, Bytes::from(vec![0, 0, 0, 0, 0, 0, 0, last]));
    assert_eq!(store.rows, [Row::User("u".into(), Some(user)), revision(2)]);
    store.send(role_add("r")).unwrap();
    store.send(grant("r", Type::Readwrite, "k", "\0")).unwrap();
    let role = Bytes::from_static(b"\x0a\x01r\x12\x08\x08\x02\x12\x01k\x1a\x01\0");
    assert_eq!(store.rows, [Row::Role("r".into(), Some(role)), revision(4)]);
}

#[test]
fn auth_state_is_restored_from_the_tables() {
    let mut store = Store::new();
    let (mut settings, mut users, mut roles) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for request in [
        add("root"),
        add("alice"),
        add("gone"),
        delete("gone"),
        role_add("ab"),
        grant("ab", Type::Read, "a", "c"),
        user_grant("root", "root"),
        user_grant("alice", "ab"),
        Request::Enable,
    ] {
        store.send(request).unwrap();
        for row in store.rows.drain(..) {
            match row {
                Row::Setting(key, value) => drop(settings.insert(key, value)),
                Row::User(name, Some(value)) => drop(users.insert(name, value)),
                Row::User(name, None) => drop(users.remove(&name)),
                Row::Role(name, value) => drop(roles.insert(name, value.unwrap())),
            }
        }
    }
    let mut restored = Auth::default();
    for (key, value) in &settings {
        restored.load_setting(key, value).unwrap();
    }
    for (name, value) in &users {
        restored.load_user(name, prost::Message::decode(&value[..]).unwrap());
    }
    for (name, value) in &roles {
        restored.load_role(name, prost::Message::decode(&value[..]).unwrap());
    }
    restored.complete(store.auth.tree_order());
    restored.check().unwrap();
    assert_eq!(restored, *store.auth);
}

#[test]
fn auth_refuses_damaged_rows() {
    let mut auth = Auth::default();
    assert!(auth.load_setting(Auth::REVISION, b"short").is_err());
    assert_eq!(auth.load_setting(b"any", b"thing"), Ok(()));
}
