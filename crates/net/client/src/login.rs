//! The client's user, and the token that is sent with every call.

use std::sync::atomic::{
    AtomicU64,
    Ordering::{AcqRel, Acquire},
};

use parking_lot::RwLock;
use tonic::Code;
use tonic::metadata::{Ascii, MetadataValue};

use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use types::ErrorKind;

use crate::Error;
use crate::config::User;

/// The user and the current token.
pub(crate) struct Login {
    user: Option<User>,
    token: RwLock<Option<MetadataValue<Ascii>>>,
    /// The number of token renewals so far.
    generation: AtomicU64,
    /// Locked during a renewal, so that calls do not renew the token at the same time.
    renewing: tokio::sync::Mutex<()>,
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
        *self.token.write() = token;
        self.generation.fetch_add(1, AcqRel);
        Ok(())
    }
}

fn parse(token: &str) -> Result<MetadataValue<Ascii>, Error> {
    let mut token: MetadataValue<Ascii> =
        token.parse().map_err(|_| Error::Config("the token contains invalid characters".into()))?;
    token.set_sensitive(true);
    Ok(token)
}
