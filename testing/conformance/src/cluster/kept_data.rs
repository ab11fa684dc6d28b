//! Data beside keys that a cluster has to keep: a lease with a key, users with roles, and enabled
//! authentication.
//!
//! After each change of the cluster, the changed member has to return the same data. A password that is
//! changed there has to be changed on all members. All members have to refuse callers without a token, with
//! an invalid token, or without the necessary role.

use futures_util::{StreamExt, stream};
use grpc::etcdserverpb::auth_client::AuthClient;
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::lease_client::LeaseClient;
use grpc::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::*;
use testkit::grpc::{channel, with_timeout};
use testkit::login::User;
use testkit::tools::Tools;
use testkit::{Cluster, eventually};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::load;

/// A lease that does not expire during the test.
const LEASE: i64 = 7;

/// The key of the lease. It is one of the keys that the load watches.
const LEASED: &str = "leased";

/// A user who may read only [`READABLE`]. The user of the load may not read it.
const READER: &str = "someone";

/// A key before all keys of the load.
const READABLE: &str = "a";

/// The expected data, except for the password of the reader.
#[derive(Debug)]
pub struct KeptData {
    users: [String; 3],
    /// The number of times that the reader's password has changed.
    changes: usize,
}

impl KeptData {
    /// Creates the data in a cluster without users.
    pub async fn create(tools: &Tools, cluster: &Cluster) -> Result<Self, String> {
        create_lease(cluster).await.map_err(|status| status.to_string())?;
        for words in user_commands() {
            let words: Vec<_> = words.split(' ').collect();
            cluster[0].etcdctl(tools, &words).await?;
        }
        Ok(Self { users: users(tools, cluster, 0).await?, changes: 0 })
    }

    /// Checks that member `number` has all data, and that all members refuse unauthorized calls.
    pub async fn check(&mut self, tools: &Tools, cluster: &Cluster, number: usize) -> Result<(), String> {
        check_lease(cluster, number).await?;
        let users = users(tools, cluster, number).await?;
        if users != self.users {
            return Err(format!("the users were {:?} and are {users:?}", self.users));
        }
        let with_old_password = self.reader();
        self.changes += 1;
        change_password(cluster, number, &format!("secret{}", self.changes)).await?;
        for member in cluster.running() {
            let at = channel(cluster[member].address());
            check_permissions(&at, &with_old_password, &self.reader())
                .await
                .map_err(|error| format!("at m{}: {error}", member + 1))?;
        }
        Ok(())
    }

    /// The reader with the current password, but without a token.
    fn reader(&self) -> User {
        User::new(READER, &format!("secret{}", self.changes))
    }
}

/// Creates root, the load's user and a reader, each with a role, and enables authentication.
fn user_commands() -> [String; 11] {
    let ((load, password), from) = (load::USER, load::FIRST_KEY);
    [
        "user add root:pw".into(),
        "user grant-role root root".into(),
        "role add reader".into(),
        format!("role grant-permission reader read {READABLE}"),
        format!("user add {READER}:secret0"),
        format!("user grant-role {READER} reader"),
        "role add writer".into(),
        format!("role grant-permission writer readwrite {from} --from-key"),
        format!("user add {load}:{password}"),
        format!("user grant-role {load} writer"),
        "auth enable".into(),
    ]
}

async fn create_lease(cluster: &Cluster) -> Result<(), Status> {
    let grant = LeaseGrantRequest { ttl: 100_000, id: LEASE };
    cluster[0].lease_grant(grant).await?;
    let put = PutRequest { key: LEASED.into(), lease: LEASE, ..PutRequest::default() };
    cluster[0].put_with(put).await.map(drop)
}

async fn check_lease(cluster: &Cluster, number: usize) -> Result<(), String> {
    eventually("the lease is there with its key", async || {
        let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
        let response = cluster[number]
            .call(request, async |at, request| LeaseClient::new(at).lease_time_to_live(request).await);
        let response = response.await.map_err(|status| status.to_string())?;
        if response.ttl > 0 && response.keys == [LEASED.as_bytes()] {
            Ok(())
        } else {
            Err(format!("{response:?}"))
        }
    })
    .await
}

/// Users and roles, as a member returns them.
async fn users(tools: &Tools, cluster: &Cluster, number: usize) -> Result<[String; 3], String> {
    let run = async |words: &str| {
        let words: Vec<_> = ["--user=root:pw"].into_iter().chain(words.split(' ')).collect();
        // The login and these reads go through the log, so an election can drop them.
        eventually("the member responds", async || cluster[number].etcdctl(tools, &words).await).await
    };
    Ok([
        run(&format!("user get {READER} --detail")).await?,
        run(&format!("user get {} --detail", load::USER.0)).await?,
        run("role list").await?,
    ])
}

/// Changes the reader's password at a member. This may be repeated, because other changes of users invalidate
/// the token.
async fn change_password(cluster: &Cluster, number: usize, password: &str) -> Result<(), String> {
    eventually("the password is changed", async || {
        let change = AuthUserChangePasswordRequest {
            name: READER.to_owned(),
            password: password.to_owned(),
            ..AuthUserChangePasswordRequest::default()
        };
        let changed = cluster[number]
            .call(change, async |at, request| AuthClient::new(at).user_change_password(request).await);
        changed.await.map(drop).map_err(|status| status.to_string())
    })
    .await
}

/// A call that a member has to permit or refuse.
#[derive(Clone, Copy, Debug)]
enum Action {
    LogIn,
    Read(&'static str),
    Watch(&'static str),
    Put(&'static str),
    Compact,
}

/// Checks the calls of all kinds of users at one member.
async fn check_permissions(at: &Channel, with_old_password: &User, reader: &User) -> Result<(), String> {
    check_action(at, reader, Action::LogIn, None).await?;
    check_action(at, reader, Action::Read(READABLE), None).await?;
    check_action(at, with_old_password, Action::LogIn, Some(Code::InvalidArgument)).await?;
    for (user, key, code) in [
        (&User::anonymous(), LEASED, Code::InvalidArgument),
        (&User::with_forged_token(), LEASED, Code::Unauthenticated),
        (reader, LEASED, Code::PermissionDenied),
        (&load::user(), READABLE, Code::PermissionDenied),
    ] {
        for action in [Action::Read(key), Action::Watch(key), Action::Put(key), Action::Compact] {
            check_action(at, user, action, Some(code)).await?;
        }
    }
    Ok(())
}

/// Makes a call and checks its status code. Errors of an election are repeated. A call that has to be refused
/// must not succeed even once.
async fn check_action(
    at: &Channel,
    user: &User,
    action: Action,
    refusal: Option<Code>,
) -> Result<(), String> {
    let passing = [Code::Unavailable, Code::DeadlineExceeded, Code::Unknown];
    let code = eventually("there is an answer", async || {
        match with_timeout(attempt(at.clone(), user, action)).await {
            Ok(()) => Ok(None),
            Err(status) if passing.contains(&status.code()) => Err(status.to_string()),
            Err(status) => Ok(Some(status.code())),
        }
    });
    match code.await? {
        code if code == refusal => Ok(()),
        code => Err(format!("{action:?} by {user:?} is answered {code:?}, not {refusal:?}")),
    }
}

async fn attempt(at: Channel, user: &User, action: Action) -> Result<Response<()>, Status> {
    let done = match action {
        Action::LogIn => user.log_in(at).await,
        Action::Read(key) => {
            let read = RangeRequest { key: key.into(), ..RangeRequest::default() };
            let read = user.call(at, read, async |at, request| KvClient::new(at).range(request).await);
            read.await.map(drop)
        }
        Action::Watch(key) => {
            let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
            let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let watch = user.call(at, watch, async |at, request| {
                let requests = request.map(|create| stream::iter([create]).chain(stream::pending()));
                let mut responses = WatchClient::new(at).watch(requests).await?.into_inner();
                match responses.message().await? {
                    Some(response) if response.canceled => Err(cancelled_status(response.cancel_reason)),
                    Some(_) => Ok(Response::new(())),
                    None => Err(Status::unavailable("the stream has ended")),
                }
            });
            watch.await.map(drop)
        }
        Action::Put(key) => {
            let put = PutRequest { key: key.into(), ..PutRequest::default() };
            let put = user.call(at, put, async |at, request| KvClient::new(at).put(request).await);
            put.await.map(drop)
        }
        Action::Compact => {
            let compact = CompactionRequest { revision: 1, ..CompactionRequest::default() };
            let compact =
                user.call(at, compact, async |at, request| KvClient::new(at).compact(request).await);
            compact.await.map(drop)
        }
    };
    done.map(Response::new)
}

/// Converts the reason of a cancelled watch to a status. The text contains the code.
fn cancelled_status(reason: String) -> Status {
    let codes = [Code::InvalidArgument, Code::Unauthenticated, Code::PermissionDenied];
    let code = codes.into_iter().find(|code| reason.contains(&format!("code = {code:?} ")));
    Status::new(code.unwrap_or(Code::Unavailable), reason)
}
