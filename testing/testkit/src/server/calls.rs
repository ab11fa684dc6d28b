//! Calls to one server through gRPC, the JSON gateway or `etcdctl`.
//!
//! Each call opens a new connection. If the server requires a login, a gRPC call logs in as
//! [`User::root`](crate::login::User::root).

use std::pin::Pin;

use proto::etcdserverpb::*;
use serde_json::Value;
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::Server;
use crate::grpc::{channel, unary, with_timeout};
use crate::tools::Tools;
use crate::{command, eventually, http, text};

/// The token of a JSON call without a login.
pub const NO_TOKEN: &str = "";

/// A call in progress. It is boxed so that its code is compiled once, and not in each test program.
pub type Call<'a, T> = Pin<Box<dyn Future<Output = Result<T, Status>> + 'a>>;

impl Server {
    /// Writes a key, and returns the revision of the write.
    pub async fn put(&self, key: &str, value: impl AsRef<[u8]>) -> Result<i64, Status> {
        let response = self.put_with(put_request(key, value)).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Repeats a write until it is acknowledged, for example during an election. It may take effect twice.
    pub async fn put_eventually(&self, key: &str, value: impl AsRef<[u8]>) -> Result<i64, String> {
        eventually(&format!("{key} is written"), async || self.put(key, &value).await.map_err(text)).await
    }

    /// The value of a key as text, from a linearizable read.
    pub async fn get(&self, key: &str) -> Result<Option<String>, Status> {
        let response = self.range(RangeRequest { key: key.to_owned().into(), ..Default::default() }).await?;
        Ok(response.kvs.first().map(|pair| String::from_utf8_lossy(&pair.value).into_owned()))
    }

    pub fn status(&self) -> Call<'_, StatusResponse> {
        self.status_with(StatusRequest {})
    }

    /// Makes a gRPC call that has no method here, with a client of crate `grpc`.
    pub async fn call<T: Clone, R>(
        &self,
        message: T,
        call: impl AsyncFn(Channel, Request<T>) -> Result<Response<R>, Status>,
    ) -> Result<R, Status> {
        with_timeout(self.root.call(channel(self.address()), message, call)).await
    }

    /// Calls a method of the JSON gateway, such as `kv/range`. The response may describe an error.
    pub async fn json(&self, token: &str, method: &str, request: Value) -> Result<Value, String> {
        let headers = if token == NO_TOKEN { String::new() } else { format!("Authorization: {token}\r\n") };
        let stream = TcpStream::connect(self.address()).await.map_err(text)?;
        let path = format!("/v3/{method}");
        let response = http::exchange(stream, self.address(), "POST", &path, &headers, request.to_string());
        serde_json::from_slice(&response.await.map_err(text)?.body).map_err(text)
    }

    /// Runs `etcdctl` with this server as its endpoint. See [`command::etcdctl`].
    pub async fn etcdctl(&self, tools: &Tools, words: &[&str]) -> Result<String, String> {
        command::etcdctl(tools, self.address(), words).await
    }
}

/// A request to write a key, for tests that have a client of their own or set further fields.
pub fn put_request(key: &str, value: impl AsRef<[u8]>) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.as_ref().to_vec().into(), ..Default::default() }
}

macro_rules! unary_calls {
    ($($name:ident($request:ty) -> $response:ty = $method:literal;)*) => {
        impl Server {
            $(pub fn $name(&self, request: $request) -> Call<'_, $response> {
                let path = concat!("/etcdserverpb.", $method);
                Box::pin(self.call(request, async move |at, request| unary(at, path, request).await))
            })*
        }
    };
}

unary_calls! {
    put_with(PutRequest) -> PutResponse = "KV/Put";
    range(RangeRequest) -> RangeResponse = "KV/Range";
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse = "KV/DeleteRange";
    txn(TxnRequest) -> TxnResponse = "KV/Txn";
    compact(CompactionRequest) -> CompactionResponse = "KV/Compact";
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse = "Lease/LeaseGrant";
    auth_enable(AuthEnableRequest) -> AuthEnableResponse = "Auth/AuthEnable";
    user_add(AuthUserAddRequest) -> AuthUserAddResponse = "Auth/UserAdd";
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse = "Auth/UserGrantRole";
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse = "Auth/RoleAdd";
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse
        = "Auth/RoleGrantPermission";
    member_add(MemberAddRequest) -> MemberAddResponse = "Cluster/MemberAdd";
    member_remove(MemberRemoveRequest) -> MemberRemoveResponse = "Cluster/MemberRemove";
    member_promote(MemberPromoteRequest) -> MemberPromoteResponse = "Cluster/MemberPromote";
    member_list(MemberListRequest) -> MemberListResponse = "Cluster/MemberList";
    status_with(StatusRequest) -> StatusResponse = "Maintenance/Status";
    alarm(AlarmRequest) -> AlarmResponse = "Maintenance/Alarm";
    hash_kv(HashKvRequest) -> HashKvResponse = "Maintenance/HashKV";
    move_leader(MoveLeaderRequest) -> MoveLeaderResponse = "Maintenance/MoveLeader";
}
