//! Users who log in to a cluster.
//!
//! As in etcd's client, a call that is refused because of its token is repeated with a new token from the
//! same member. This happens often: with `--auth-token=simple`, members keep tokens only in memory. So a
//! member knows no token after a restart or a snapshot, and any change of users or roles may come between the
//! two checks of a call. A refused call has had no effect. A cluster without authentication ignores tokens.

use std::sync::{Mutex, PoisonError};

use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::grpc::unary;

/// The number of new tokens for one call. The second one is for a member that restarts in the meantime. If a
/// member refuses its own new token again, the error is returned.
const LOGINS_MAX: usize = 2;

/// Errors of calls that need a new token: they had none, it is unknown, or users or roles have just changed.
const TOKEN_ERRORS: [&str; 5] = [
    "etcdserver: user name is empty",
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    // The maintenance calls of etcd 3.5, such as `HashKV`, return its internal errors.
    "auth: user name is empty",
    "auth: invalid auth token",
];

/// A user with the last token that a member has given.
#[derive(Debug)]
pub struct User {
    /// Name and password. `None` for callers who can't log in.
    credentials: Option<(String, String)>,
    token: Mutex<Option<AsciiMetadataValue>>,
}

impl User {
    pub fn new(name: &str, password: &str) -> Self {
        Self { credentials: Some((name.to_owned(), password.to_owned())), token: Mutex::default() }
    }

    /// The user who may do everything.
    pub fn root() -> Self {
        Self::new("root", "pw")
    }

    /// A caller without a token.
    pub fn anonymous() -> Self {
        Self { credentials: None, token: Mutex::default() }
    }

    /// A caller with a token that no member has given.
    pub fn with_forged_token() -> Self {
        Self { credentials: None, token: Mutex::new(Some(AsciiMetadataValue::from_static("forged.1"))) }
    }

    /// Creates a request with the token.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.token().clone() {
            request.metadata_mut().insert("token", token);
        }
        request
    }

    /// Requests a new token from a member.
    pub async fn log_in(&self, member: Channel) -> Result<(), Status> {
        let (name, password) = self.credentials.clone().unwrap_or_default();
        let request = Request::new(AuthenticateRequest { name, password });
        let response: Response<AuthenticateResponse> =
            unary(member, "/etcdserverpb.Auth/Authenticate", request).await?;
        let token = response.into_inner().token.parse();
        let token = token.map_err(|_| Status::data_loss("a token that is not text"))?;
        *self.token() = Some(token);
        Ok(())
    }

    /// Makes a call to a member, and logs in there if necessary.
    pub async fn call<T: Clone, R>(
        &self,
        member: Channel,
        message: T,
        call: impl AsyncFn(Channel, Request<T>) -> Result<Response<R>, Status>,
    ) -> Result<Response<R>, Status> {
        for _ in 0..LOGINS_MAX {
            match call(member.clone(), self.request(message.clone())).await {
                Err(status) if self.needs_new_token(status.message()) => self.log_in(member.clone()).await?,
                response => return response,
            }
        }
        call(member.clone(), self.request(message)).await
    }

    /// Whether a call that failed with this error needs a new token.
    pub fn needs_new_token(&self, refusal: &str) -> bool {
        self.credentials.is_some() && TOKEN_ERRORS.iter().any(|text| refusal.contains(text))
    }

    // A panic in another test must not cause a second one here.
    fn token(&self) -> std::sync::MutexGuard<'_, Option<AsciiMetadataValue>> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
