//! A lease lasts for as long as its session or a guard does, and outlasts a refused renewal.

use std::path::Path;

use client::{Client, Config, Error, ErrorKind, Session, User};
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::*;
use testkit::tools::ours;
use testkit::{Server, eventually, on_each_server};

use crate::common::start;

const SHORT_TTL_SECS: i64 = 5;
const LONG_TTL_SECS: i64 = 3600;

on_each_server! {
    guard_keeps_its_lease_alive_without_the_session,
    session_lasts_from_its_start_until_it_is_closed,
}

async fn guard_keeps_its_lease_alive_without_the_session(program: &Path) {
    let (_server, client) = start(program).await;
    let session = async || Session::new(&client, SHORT_TTL_SECS).await.unwrap();
    let lock = session().await.lock("lock").await.unwrap();
    let office = session().await.campaign("election", "me").await.unwrap();

    // This younger lease has neither a session nor a guard, so it shows when a TTL has passed.
    drop(session().await.campaign("abandoned", "me").await.unwrap());
    let has_expired = async || match client.elected("abandoned").await {
        Err(Error::NobodyElected) => Ok(()),
        found => Err(format!("{found:?}")),
    };
    eventually("the abandoned lease expires", has_expired).await.unwrap();

    let check = TxnRequest { compare: vec![lock.is_owner(), office.is_owner()], ..TxnRequest::default() };
    assert!(client.txn(check).await.unwrap().succeeded);
}

async fn session_lasts_from_its_start_until_it_is_closed(program: &Path) {
    let (_server, client) = start(program).await;
    let session = Session::new(&client, LONG_TTL_SECS).await.unwrap();
    assert!(session.lasts());
    assert!(Session::of_lease(&client, session.lease()).await.unwrap().lasts());
    let lock = session.lock("lock").await.unwrap();
    let office = session.campaign("election", "me").await.unwrap();

    let lease = session.lease();
    session.close().await.unwrap();
    assert_eq!(client.kv().list("").await.unwrap().kvs, []);
    assert_eq!(lock.session_ended().await, Error::Closed);
    assert_eq!(office.session_ended().await, Error::Closed);

    let canceled = Session::new(&client, LONG_TTL_SECS).await.unwrap();
    let lock = canceled.lock("lock").await.unwrap();
    drop(canceled.close());
    assert_eq!(lock.session_ended().await, Error::Closed);

    let too_late = Session::of_lease(&client, lease).await.unwrap();
    assert!(!too_late.lasts());
    assert_eq!(too_late.ended().await, Error::LeaseGone { lease });
}

/// Older versions of etcd check no permission for a renewal.
#[tokio::test]
async fn refused_renewal_is_repeated_until_the_lease_ends() {
    let server = Server::start(ours(), &["--bcrypt-cost=4"]).await.unwrap();
    let (root, shop) = enable_authentication(&server).await;
    let grant = async || root.lease_grant(LeaseGrantRequest { ttl: LONG_TTL_SECS, id: 0 }).await.unwrap().id;
    let (without_keys, never_permitted) = (grant().await, grant().await);
    root.kv().with_lease(never_permitted).put("secret", "").await.unwrap();

    set_permission(&root, true).await;
    let mut leases = vec![];
    for key in ["app/1", "app/2", "app/3"] {
        let lease = grant().await;
        shop.kv().with_lease(lease).put(key, "").await.unwrap();
        let mut kept = shop.keep_alive(lease).await.unwrap();
        kept.next().await.unwrap().unwrap();
        leases.push(kept);
    }

    // A single renewal reports the refusal at once, and other leases are not affected.
    set_permission(&root, false).await;
    for kept in &leases {
        let refusal = shop.keep_alive_once(kept.lease()).await.unwrap_err();
        assert_eq!(refusal.kind(), Some(ErrorKind::PermissionDenied));
    }
    shop.keep_alive_once(without_keys).await.unwrap();

    let mut hopeless = shop.keep_alive(never_permitted).await.unwrap();
    set_permission(&root, true).await;
    for kept in &mut leases {
        kept.next().await.unwrap().unwrap();
    }
    assert_eq!(hopeless.next().await.unwrap().unwrap_err().kind(), Some(ErrorKind::PermissionDenied));
}

/// Returns clients of the users `root` and `shop`, who each have a role of that name.
async fn enable_authentication(server: &Server) -> (Client, Client) {
    let config = Config::new([server.endpoint()]);
    let client = Client::connect(config.clone()).await.unwrap();
    for name in ["root", "shop"] {
        let user = AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() };
        client.user_add(user).await.unwrap();
        client.role_add(AuthRoleAddRequest { name: name.into() }).await.unwrap();
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        client.user_grant_role(grant).await.unwrap();
    }
    client.auth_enable(AuthEnableRequest {}).await.unwrap();

    let log_in = async |name: &str| {
        let user = Some(User::Password { name: name.into(), password: "secret".into() });
        Client::connect(Config { user, ..config.clone() }).await.unwrap()
    };
    (log_in("root").await, log_in("shop").await)
}

/// Grants or revokes the permission of the role `shop` for the prefix `app/`.
async fn set_permission(root: &Client, is_granted: bool) {
    let (key, range_end) = ("app/".into(), "app0".into());
    if is_granted {
        let perm = Some(Permission { perm_type: Type::Readwrite.into(), key, range_end });
        root.role_grant_permission(AuthRoleGrantPermissionRequest { name: "shop".into(), perm })
            .await
            .unwrap();
    } else {
        let revoke = AuthRoleRevokePermissionRequest { role: "shop".into(), key, range_end };
        root.role_revoke_permission(revoke).await.unwrap();
    }
}
