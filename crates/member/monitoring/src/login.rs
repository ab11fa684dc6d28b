//! Logins over plain HTTP, and the responses to callers that are refused.
//!
//! The header `Authorization` has a token from `Authenticate`, or a name and a password (`Basic`). Without it, a
//! client certificate identifies the user only for `/keelson/insight` and `/keelson/overview` on the client port, as it
//! does for gRPC there. Elsewhere it does not, as in the JSON gateway, because a browser or a proxy may send its own.

use std::sync::Arc;
use std::time::Duration;

use auth::Principal;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use call_middleware::access::Access;
use call_middleware::access::login_limit::LoginAttempt;
use call_middleware::access::passwords::LoginError;
use call_middleware::audit::{AUTHENTICATE, Audit, AuditRecord, Via};
use call_middleware::services::ConsoleCalls;
use call_middleware::status;
use connections::response::{HttpResponse, text};
use connections::{ClientAddress, ClientLoad, Port, TlsClient};
use http::StatusCode;
use http::header::{AUTHORIZATION, HeaderMap, ORIGIN};
use http::request::Parts;
use proto::etcdserverpb::AuthenticateRequest;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};
use types::ErrorKind;

use crate::known_hosts::UNKNOWN_HOST;
use crate::policy::{Denial, Login};
use crate::response::refused_with;
use crate::routes::{ConsoleRoute, Route};

/// The time that a diagnosis waits for the log entry that created a token. Without a quorum it may never arrive.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(1);

/// The time that a diagnosis waits for the check of a password. Prometheus gives up after 10 s by default.
const PASSWORD_TIMEOUT: Duration = Duration::from_secs(4);

/// The user who makes a request while authentication is on.
///
/// Keys are read linearizably, and so are the users for them. All other routes diagnose, which must work without a
/// quorum: they rely on the users as this member knows them, and a caller whose check takes too long is anonymous.
pub async fn identify(
    access: &Access,
    audit: &Audit,
    port: Port,
    route: Route,
    request: &Parts,
) -> Result<(Login, Principal), LoginError> {
    let Some(header) = request.headers.get(AUTHORIZATION) else {
        let is_for_tools = port == Port::Client && matches!(route, Route::Insight | Route::Overview);
        let name = certificate_user(access, request).filter(|_| is_for_tools);
        return with_login(
            access,
            name.map(|name| access.replica.status.auth().identity(name)).unwrap_or_default(),
        );
    };
    let header = header.to_str().unwrap_or_default();
    let check = check_header(access, audit, header, request);
    let identity = if let Route::Console(ConsoleRoute::Keys(_)) = route {
        access.replica.read_barrier().await?;
        check.await?
    } else {
        let limit = if header.starts_with(BASIC) { PASSWORD_TIMEOUT } else { TOKEN_TIMEOUT };
        timeout(limit, check).await.unwrap_or_else(|_| Ok(Principal::default()))?
    };
    if let Some(load) = request.extensions.get::<Arc<ClientLoad>>() {
        load.set_user(&identity.user);
    }
    if let Some(record) = request.extensions.get::<AuditRecord>() {
        record.set_user(&identity.user);
    }
    with_login(access, identity)
}

/// The user in the client certificate. Browsers send certificates by themselves, so that of a request from a web
/// page names no user.
fn certificate_user<'a>(access: &Access, request: &'a Parts) -> Option<&'a str> {
    let name = request.extensions.get::<TlsClient>()?.common_name.as_deref()?;
    let is_from_page = request.headers.contains_key(ORIGIN);
    (access.replica.config.client_tls.client_cert_auth && !is_from_page && !name.is_empty()).then_some(name)
}

fn with_login(access: &Access, identity: Principal) -> Result<(Login, Principal), LoginError> {
    let login = match access.replica.status.auth().require_root(&identity) {
        Ok(()) => Login::Root,
        Err(ErrorKind::UserEmpty) => Login::Anonymous,
        Err(ErrorKind::PermissionDenied) => Login::User,
        Err(error) => return Err(error.into()),
    };
    Ok((login, identity))
}

async fn check_header(
    access: &Access,
    audit: &Audit,
    header: &str,
    request: &Parts,
) -> Result<Principal, LoginError> {
    if !header.starts_with(BASIC) {
        return Ok(access.identify_token(Some(header)).await?);
    }
    let (name, password) = name_and_password(header).ok_or(ErrorKind::AuthFailed)?;
    let login = AuthenticateRequest { name, password };
    let record = AuditRecord::begin_http(audit, AUTHENTICATE, Via::Http, request);
    if let Some(record) = &record {
        record.describe(&login);
    }
    let checked = check_password(access, login, request).await;
    if let Some(record) = &record {
        if let Ok(identity) = &checked {
            record.set_user(&identity.user);
        }
        record.end_with(&checked.clone().map_err(LoginError::status));
    }
    checked
}

async fn check_password(
    access: &Access,
    login: AuthenticateRequest,
    request: &Parts,
) -> Result<Principal, LoginError> {
    let AuthenticateRequest { name, password } = login;
    let address = request.extensions.get::<ClientAddress>().map(|address| address.0);
    let attempt = LoginAttempt::new(&name, address);
    access.passwords.admit(attempt, access.replica.now_ms()).await?;
    let revision = access.check_password(attempt, &name, password).await?;
    let identity = Principal { user: name.into(), revision };
    // If this member can't create tokens, a password is of no use on the client port, and so it is of none here.
    access.tokens.token(&identity, String::new())?;
    Ok(identity)
}

/// Returns a token for the name and the password in the header, as `Authenticate` does.
pub async fn login_with_password(calls: &dyn ConsoleCalls, request: &Parts) -> Result<String, Status> {
    let login = request.headers.get(AUTHORIZATION).and_then(|login| login.to_str().ok());
    let (name, password) = login.and_then(name_and_password).ok_or_else(|| status(ErrorKind::AuthFailed))?;
    let login = as_call(request, AuthenticateRequest { name, password });
    let response = calls.authenticate(login).await;
    if let Some(record) = request.extensions.get::<AuditRecord>() {
        record.end_with(&response);
    }
    Ok(response?.token)
}

/// A gRPC call on behalf of an HTTP request. It has the token, but not the certificate, which names no user here.
pub fn as_call<T>(request: &Parts, message: T) -> Request<T> {
    let mut headers = HeaderMap::new();
    if let Some(token) = request.headers.get(AUTHORIZATION) {
        headers.insert(AUTHORIZATION, token.clone());
    }
    let mut extensions = request.extensions.clone();
    extensions.remove::<TlsClient>();
    Request::from_parts(MetadataMap::from_headers(headers), extensions, message)
}

/// Begins the header of a login with a password.
const BASIC: &str = "Basic ";

fn name_and_password(header: &str) -> Option<(String, String)> {
    let decoded = STANDARD.decode(header.strip_prefix(BASIC)?.trim()).ok()?;
    let text = String::from_utf8(decoded).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// The response to a caller that gets nothing from a route.
pub fn denied(denial: Denial) -> HttpResponse {
    match denial {
        Denial::NeedsCertificate => text(
            StatusCode::FORBIDDEN,
            "clients of this member need a certificate, and this connection has none\n\
             use an https URL with a client certificate; for the console, add one to --listen-metrics-urls\n",
        ),
        Denial::NeedsLocalCaller => text(
            StatusCode::FORBIDDEN,
            "this member serves clients only on loopback addresses or Unix sockets (--listen-client-urls)\n\
             connect to this port in the same way\n",
        ),
        Denial::UnknownHost => text(StatusCode::MISDIRECTED_REQUEST, UNKNOWN_HOST),
        Denial::NeedsUsers => refused_with(ErrorKind::AuthNotEnabled),
        Denial::NeedsLogin => refused_with(ErrorKind::UserEmpty),
        Denial::NeedsRoot => refused_with(ErrorKind::PermissionDenied),
    }
}
