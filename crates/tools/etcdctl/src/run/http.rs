//! Requests to the HTTP routes of a member, such as `/metrics`.

use std::io::ErrorKind;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use client::srv::Target;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, DATE, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::context::Context;

/// The route at which Keelson's members report their state.
pub const INSIGHT: &str = "/keelson/insight";

/// Limit for a response. The metrics of a server take some hundred kilobytes.
const BODY_BYTES_MAX: usize = 16 << 20;

pub struct Response {
    pub status: StatusCode,
    /// The server's clock, in whole seconds.
    pub date: Option<SystemTime>,
    pub body: String,
}

/// Requests a path of the member at an endpoint. `token` is the header `Authorization`, if one is needed.
pub async fn get(
    context: &Context,
    endpoint: &str,
    path: &str,
    token: Option<&str>,
) -> Result<Response, String> {
    match timeout(
        context.global.command_timeout,
        request(context, endpoint, path, token),
    )
    .await
    {
        Ok(response) => response,
        Err(_) => Err("no response in time".to_owned()),
    }
}

/// The command line of the member at an endpoint. Empty if the member does not show it.
pub async fn command_line(context: &Context, endpoint: &str) -> Vec<String> {
    #[derive(Deserialize)]
    struct DebugVars {
        cmdline: Vec<String>,
    }
    let response = get(context, endpoint, "/debug/vars", None).await.ok();
    let vars = response.and_then(|response| serde_json::from_str::<DebugVars>(&response.body).ok());
    vars.map(|vars| vars.cmdline).unwrap_or_default()
}

async fn request(
    context: &Context,
    endpoint: &str,
    path: &str,
    token: Option<&str>,
) -> Result<Response, String> {
    let tls = context.tls().map_err(|failure| failure.text)?;
    let target = Target::parse(endpoint).ok_or("it has no host and port")?;
    let is_secure = target.is_secure || !endpoint.contains("://") && tls.is_some();
    let socket = connect(context, &target).await?;
    match is_secure {
        true => {
            let tls = tls::Client::new(&tls.unwrap_or_default(), tls::NO_ALPN).map_err(text)?;
            let name = context
                .discovery_server_name()
                .unwrap_or_else(|| target.host.clone());
            let socket = tls.connect(&name, socket).await.map_err(text)?;
            exchange(socket, &target.address(), path, token).await
        }
        false => exchange(socket, &target.address(), path, token).await,
    }
}

/// The time limit for a step of connecting.
pub fn dial_timeout(context: &Context) -> Duration {
    match context.global.dial_timeout {
        Duration::ZERO => context.global.command_timeout,
        max => max,
    }
}

/// Connects to a host, for at most `--dial-timeout`.
pub async fn connect(context: &Context, target: &Target) -> Result<TcpStream, String> {
    match timeout(dial_timeout(context), dialer::connect(&target.host, target.port)).await {
        Ok(socket) => socket.map_err(|error| match error.kind() {
            // Without the number that the operating system has for it.
            ErrorKind::ConnectionRefused => "connection refused".to_owned(),
            _ => text(error),
        }),
        Err(_) => Err("connection timed out".to_owned()),
    }
}

async fn exchange(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    host: &str,
    path: &str,
    token: Option<&str>,
) -> Result<Response, String> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await.map_err(text)?;
    tokio::spawn(connection);
    let mut request = Request::get(path).header(HOST, host);
    if let Some(token) = token {
        request = request.header(AUTHORIZATION, token);
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(text)?;
    let response = sender.send_request(request).await.map_err(text)?;
    let date = response.headers().get(DATE).and_then(|date| date.to_str().ok());
    let date = date.and_then(|date| httpdate::parse_http_date(date).ok());
    let status = response.status();
    let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
    let body = String::from_utf8(body.map_err(text)?.to_bytes().into()).map_err(text)?;
    Ok(Response { status, date, body })
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
