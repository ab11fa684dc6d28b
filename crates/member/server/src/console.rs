//! The console: a web page about the cluster, on the ports of `--listen-metrics-urls`.
//!
//! | path | response |
//! |---|---|
//! | `/console/` | the page; its files are below this path |
//! | `/console/state` | what the page shows, as JSON; the page requests it every few seconds |
//! | `/console/login` | POST: a token for a name and a password |
//! | `/console/keys` and others | keys and values: see [`keys`] |
//!
//! Keys can be changed only with `--console-writes`: see [`write`].
//!
//! The page, in the crate's folder `web`, is plain HTML, CSS and JavaScript, without anything from other servers. It writes
//! all names as text, and the content security policy forbids scripts that are not files of the console.
//!
//! [`crate::http::decide`] says who sees what. A page of another site can't use the console: browsers don't send the
//! token by themselves, and no header allows other origins. If the name of that site resolves to this server (DNS
//! rebinding), it gets no details and can't log in: see [`crate::insight::host`].

mod keys;
mod state;
mod write;

use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, LOCATION, ORIGIN, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use http::request::Parts;
use http::{Method, StatusCode};

use crate::audit::{AUTHENTICATE, Record, Via};
use crate::http::{
    ConsoleRoute, Grant, HttpResponse, KeysRoute, is_same_origin, method_not_allowed, not_found, refused,
    text, typed,
};
use crate::insight::json;
use crate::node::Node;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// The files of the page: path, content type and content.
const FILES: [(&str, &str, &str); 8] = [
    ("/console/", HTML, include_str!("../web/index.html")),
    ("/console/console.css", CSS, include_str!("../web/console.css")),
    (
        "/console/console.js",
        JAVASCRIPT,
        include_str!("../web/console.js"),
    ),
    ("/console/charts.js", JAVASCRIPT, include_str!("../web/charts.js")),
    ("/console/keys.js", JAVASCRIPT, include_str!("../web/keys.js")),
    ("/console/values.js", JAVASCRIPT, include_str!("../web/values.js")),
    ("/console/texts.js", JAVASCRIPT, include_str!("../web/texts.js")),
    (
        "/console/icon.svg",
        "image/svg+xml",
        include_str!("../web/icon.svg"),
    ),
];

/// Allows only what the console's own files need.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Counts a request for keys as load of its caller, and begins the audit record of a change or a login.
pub fn begin(node: &Node, route: ConsoleRoute, request: &mut Parts) -> Option<Record> {
    if let ConsoleRoute::Keys(_) = route {
        let load = node
            .insight
            .client_loads
            .open(request.extensions.get().copied(), request.extensions.get());
        load.count_request();
        request.extensions.insert(load);
    }
    let record = match (route, &request.method) {
        (ConsoleRoute::Login, &Method::POST) => {
            Record::begin_http(node, AUTHENTICATE, Via::Console, request)?
        }
        (ConsoleRoute::Keys(KeysRoute::Value), &Method::PUT | &Method::DELETE) => {
            write::audit(node, request)?
        }
        _ => return None,
    };
    request.extensions.insert(record.clone());
    Some(record)
}

pub async fn respond(node: &Node, route: ConsoleRoute, request: &Parts, grant: Grant) -> HttpResponse {
    let mut response = match (route, &request.method) {
        (ConsoleRoute::Page, _) if request.uri.path() == "/console" => redirect("/console/"),
        (ConsoleRoute::Login, &Method::POST) => login(node, request).await,
        (ConsoleRoute::Login, _) => text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n"),
        (ConsoleRoute::Keys(KeysRoute::Value), &Method::PUT | &Method::DELETE) => {
            write::respond(node, request).await
        }
        (_, method) if !matches!(*method, Method::GET | Method::HEAD) => method_not_allowed(),
        (ConsoleRoute::State, _) => state::respond(node, request, grant.hidden).await,
        (ConsoleRoute::Keys(route), _) => keys::respond(node, route, request, grant.identity).await,
        (ConsoleRoute::Page, _) => match FILES.into_iter().find(|(path, ..)| *path == request.uri.path()) {
            Some((_, kind, content)) => typed(StatusCode::OK, kind, content),
            None => not_found(),
        },
    };
    secure(&mut response);
    response
}

/// Whether a request has a value for a key as its body.
pub fn takes_body(request: &Parts) -> bool {
    request.method == Method::PUT && request.uri.path() == "/console/key"
}

fn redirect(path: &'static str) -> HttpResponse {
    let mut response = typed(StatusCode::PERMANENT_REDIRECT, HTML, "");
    response
        .headers_mut()
        .insert(LOCATION, HeaderValue::from_static(path));
    response
}

fn secure(response: &mut HttpResponse) {
    let headers = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (X_FRAME_OPTIONS, "DENY"),
        (REFERRER_POLICY, "no-referrer"),
        (
            HeaderName::from_static("cross-origin-resource-policy"),
            "same-origin",
        ),
        (
            HeaderName::from_static("cross-origin-opener-policy"),
            "same-origin",
        ),
        // The files belong to the version of the server, and the state is never the same.
        (CACHE_CONTROL, "no-store"),
    ];
    for (name, value) in headers {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
}

/// Rejects a request that the page of another web site may have sent.
fn refuse_other_pages(request: &Parts) -> Option<HttpResponse> {
    let is_own_page = match request.headers.get(ORIGIN).map(HeaderValue::to_str) {
        None => true,
        Some(Ok(origin)) => is_same_origin(origin, request),
        Some(Err(_)) => false,
    };
    let refusal = "a web page of another origin has sent this request\n";
    (!is_own_page).then(|| text(StatusCode::FORBIDDEN, refusal))
}

/// Exchanges a name and a password, which are in the header `Authorization`, for a token.
async fn login(node: &Node, request: &Parts) -> HttpResponse {
    if let Some(refusal) = refuse_other_pages(request) {
        return refusal;
    }
    match node.login_over_http(request).await {
        Ok(token) => json(&serde_json::json!({ "token": token })),
        Err(status) => refused(&status),
    }
}
