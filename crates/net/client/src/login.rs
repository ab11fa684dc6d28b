//! The client's user, and the token that is sent with every call.
//!
//! All calls and lease renewals wait while the token is renewed. So a renewal that has no response is also
//! sent to another member.

use std::sync::atomic::{
    AtomicU64,
    Ordering::{AcqRel, Acquire},
};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Response};

use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use types::ErrorKind;

use crate::call::{Call, LEARNER_ATTEMPTS_MAX, Retry, decode};
use crate::channel::Route;
use crate::config::User;
use crate::hedge::hedged;
use crate::{Client, Error};

/// The number of extra logins that are sent while a token renewal gets no response. It is small, because each
/// one is costly.
const SPARE_LOGINS: usize = 2;

/// A token is not checked for this long after it was issued, accepted or checked. Logins are costly, and
/// must not add much to the load of a cluster that is slow already.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

const PATH: &str = "/etcdserverpb.Auth/Authenticate";

type Attempt<'a> = BoxFuture<'a, Result<Response<Bytes>, Error>>;

impl Client {
    /// Authenticates again to get a new token, unless another task has renewed the token since
    /// `token_generation` was read.
    pub(crate) async fn renew_token(&self, token_generation: u64) -> Result<(), Error> {
        // The first login directly follows a successful handshake, so a delay means that the member is slow,
        // not hung.
        let spares = if token_generation == 0 { 0 } else { SPARE_LOGINS };
        let sign_in = async |request: AuthenticateRequest| {
            let call = Call::new(PATH, &request, Retry::Always);
            let response = self.repeat_login(|| self.hedged_login(&call, spares)).await?;
            decode(response.into_inner())
        };
        self.core.login.renew(token_generation, sign_in).await
    }

    /// Makes a single attempt to log in, and returns the new token without storing it.
    pub(crate) async fn log_in_once(&self, request: &AuthenticateRequest) -> Result<String, Error> {
        let call = Call::new(PATH, request, Retry::Always);
        let response = self.attempt(&call, None, &Route::default()).await?;
        Ok(decode::<AuthenticateResponse>(response.into_inner())?.token)
    }

    /// Makes attempts until one succeeds, or fails for a reason that does not pass.
    fn repeat_login<'a>(&'a self, next_attempt: impl Fn() -> Attempt<'a> + Send + 'a) -> Attempt<'a> {
        Box::pin(async move {
            let mut attempts = 0;
            loop {
                let result = next_attempt().await;
                attempts += 1;
                let may_retry = result.as_ref().is_err_and(|error| self.may_retry_login(error, attempts));
                if !may_retry || attempts >= self.core.config.max_attempts {
                    return result;
                }
                self.wait(attempts).await;
            }
        })
    }

    /// A learner refuses all logins, but the next attempt goes to another endpoint if there is one.
    fn may_retry_login(&self, error: &Error, attempts: u32) -> bool {
        if error.kind() != Some(ErrorKind::NotSupportedForLearner) {
            return error.is_transient();
        }
        // etcd 3.5 marks this refusal as transient. Retrying until the deadline would hide the cause.
        self.core.channel.len() > 1 || error.is_transient() && attempts < LEARNER_ATTEMPTS_MAX
    }

    fn hedged_login<'a>(&'a self, call: &'a Call, spares: usize) -> Attempt<'a> {
        let send = move |route: Route| -> Attempt<'a> {
            Box::pin(async move {
                let result = self.attempt(call, None, &route).await;
                route.clear();
                Ok(result?)
            })
        };

        let mut previous = Route::default();
        let first = send(previous.clone());
        let next_spare = |_| -> Attempt<'a> {
            let route = Route::default();
            let silent = std::mem::replace(&mut previous, route.clone());
            Box::pin(async move {
                // Each spare takes the connection of the attempt before it out of use.
                silent.retire();
                // If the silent member was the leader, the others refuse logins until their election ends.
                self.repeat_login(move || send(route.clone())).await
            })
        };
        Box::pin(hedged(first, (0..spares).map(next_spare).collect()))
    }
}

/// The user and the current token.
pub(crate) struct Login {
    user: Option<User>,
    token: RwLock<Option<MetadataValue<Ascii>>>,
    /// The number of token renewals so far.
    generation: AtomicU64,
    /// Locked during a renewal, so that calls do not renew the token at the same time.
    renewing: tokio::sync::Mutex<()>,
    /// The earliest time for the next check of the token; see [`crate::void_token`].
    next_check: Mutex<Instant>,
}

/// Identifies the login that has issued a simple token.
#[derive(Clone, Copy)]
pub(crate) struct Issue {
    pub generation: u64,
    /// The log index at the end of the token.
    pub index: u64,
}

impl Login {
    pub(crate) fn new(user: Option<User>) -> Result<Self, Error> {
        let token = match &user {
            Some(User::Token(token)) => Some(parse(token)?),
            _ => None,
        };
        Ok(Login {
            user,
            token: RwLock::new(token),
            generation: AtomicU64::new(0),
            renewing: tokio::sync::Mutex::new(()),
            next_check: Mutex::new(Instant::now()),
        })
    }

    pub(crate) fn token(&self) -> Option<MetadataValue<Ascii>> {
        self.token.read().clone()
    }

    /// Identifies the current token; see [`Login::renew`].
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    pub(crate) fn has_password(&self) -> bool {
        matches!(self.user, Some(User::Password { .. }))
    }

    /// Whether a call that failed with this error may be repeated after [`Login::renew`].
    pub(crate) fn may_renew(&self, error: Option<ErrorKind>) -> bool {
        match &self.user {
            Some(User::Token(_)) => false,
            Some(User::Password { .. }) => matches!(
                error,
                Some(ErrorKind::InvalidAuthToken | ErrorKind::AuthOldRevision | ErrorKind::UserEmpty)
            ),
            // This client has no token that could be outdated; the server may identify it by its certificate.
            // The error means that users or roles changed during the call, so a plain retry is enough.
            None => error == Some(ErrorKind::AuthOldRevision),
        }
    }

    /// Calls `sign_in` to get a new token, unless another task has renewed the token since `generation`.
    pub(crate) async fn renew(
        &self,
        generation: u64,
        sign_in: impl AsyncFnOnce(AuthenticateRequest) -> Result<AuthenticateResponse, Error>,
    ) -> Result<(), Error> {
        let Some(User::Password { name, password }) = &self.user else {
            return Ok(());
        };
        let _one_at_a_time = self.renewing.lock().await;
        if self.generation() != generation {
            return Ok(());
        }
        let request = AuthenticateRequest { name: name.clone(), password: password.clone() };
        let token = match sign_in(request).await {
            Ok(response) => Some(parse(&response.token)?),
            // While authentication is disabled, no token is needed.
            Err(Error::Server { code: Code::FailedPrecondition, message })
                if ErrorKind::from_text(&message) == Some(ErrorKind::AuthNotEnabled) =>
            {
                None
            }
            Err(error) => return Err(error),
        };
        self.replace(token);
        Ok(())
    }

    fn replace(&self, token: Option<MetadataValue<Ascii>>) {
        *self.token.write() = token;
        self.generation.fetch_add(1, AcqRel);
        self.postpone_check();
    }

    /// The log index in the current token. A JSON Web Token has none.
    pub(crate) fn token_index(&self) -> Option<u64> {
        let token = self.token.read();
        let (_, index) = token.as_ref()?.to_str().ok()?.split_once('.')?;
        index.parse().ok()
    }

    /// Identifies the current token, if it is a simple token that the client can renew.
    pub(crate) fn issue(&self) -> Option<Issue> {
        if !self.has_password() {
            return None;
        }
        Some(Issue { generation: self.generation(), index: self.token_index()? })
    }

    pub(crate) fn postpone_check(&self) {
        *self.next_check.lock() = Instant::now() + CHECK_INTERVAL;
    }

    /// Returns the request for a login that checks the token, if such a check is due.
    pub(crate) fn begin_check(&self) -> Option<AuthenticateRequest> {
        let Some(User::Password { name, password }) = &self.user else {
            return None;
        };
        let mut next_check = self.next_check.lock();
        let now = Instant::now();
        if now < *next_check {
            return None;
        }
        *next_check = now + CHECK_INTERVAL;
        Some(AuthenticateRequest { name: name.clone(), password: password.clone() })
    }

    /// Replaces the `checked` token by the result of a check. The result is dropped if a renewal is in
    /// progress or has finished. The renewal's token may be older, and if it replaced a newer token, its
    /// lower index would be mistaken for a restore.
    pub(crate) fn end_check(&self, checked: Issue, result: Result<String, Error>) {
        let token = match result {
            Ok(token) => Some(token),
            // The password is no longer valid, so store a made-up token that every member refuses at once.
            // The renewal after that refusal reports the reason to the caller.
            Err(error) if error.kind() == Some(ErrorKind::AuthFailed) => Some("refused.0".to_owned()),
            Err(error) if error.kind() == Some(ErrorKind::AuthNotEnabled) => None,
            Err(_) => return,
        };
        if let Ok(_one_at_a_time) = self.renewing.try_lock()
            && self.generation() == checked.generation
            && let Ok(token) = token.as_deref().map(parse).transpose()
        {
            self.replace(token);
        }
    }
}

fn parse(token: &str) -> Result<MetadataValue<Ascii>, Error> {
    let mut token: MetadataValue<Ascii> =
        token.parse().map_err(|_| Error::Config("the token contains invalid characters".into()))?;
    token.set_sensitive(true);
    Ok(token)
}
