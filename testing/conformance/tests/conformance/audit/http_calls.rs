//! Calls that arrive as plain HTTP.

use conformance::trial::TrialResult;
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use testkit::tools::Tools;
use testkit::{Server, ensure, eventually, http, text};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::{SECRET, SECRET_BASE64, enable_auth, puts, run, start};

/// `/app/1` in Base64.
const KEY: &str = "L2FwcC8x";

async fn send(server: &Server, port: u16, request: &str, headers: &str, body: &str) -> Result<Value, String> {
    let (at, (method, path)) = (server.ports.at(port), request.split_once(' ').unwrap_or_default());
    let socket = TcpStream::connect(at).await.map_err(text)?;
    let response = http::exchange(socket, at, method, path, headers, body).await;
    Ok(serde_json::from_slice(&response.map_err(text)?.body).unwrap_or_default())
}

async fn call(server: &Server, path: &str, headers: &str, body: Value) -> Result<Value, String> {
    send(server, server.ports.client, &format!("POST /v3/{path}"), headers, &body.to_string()).await
}

/// Repeats a request until the member lists its user among the callers.
async fn is_listed_as_caller(
    server: &Server,
    request: impl AsyncFn() -> Result<Value, String>,
) -> TrialResult {
    let root = call(server, "auth/authenticate", "", json!({"name": "root", "password": SECRET})).await?;
    let root = format!("Authorization: {}\r\n", root["token"].as_str().unwrap_or_default());
    eventually("ann is a caller", async || {
        request().await?;
        let insight = send(server, server.ports.metrics, "GET /keelson/insight", &root, "").await?;
        let mut callers = insight["callers"].as_array().into_iter().flatten();
        ensure(callers.any(|caller| caller["user"] == "ann"), &insight["callers"].to_string())
    })
    .await?;
    Ok(())
}

pub(crate) async fn gateway(tools: &Tools) -> TrialResult {
    let (server, log) = start(tools, &["--cors=http://good.example"]).await?;
    let token = enable_auth(tools, &server).await?;
    let ann = format!("Authorization: {token}\r\n");
    let put = json!({"key": KEY, "value": SECRET_BASE64});
    call(&server, "kv/put", &ann, put.clone()).await?;
    let line =
        log.has(json!({"via": "json", "user": "ann", "keys": puts(&["/app/1"]), "revision": 2})).await?;
    assert_eq!(line["address"], "127.0.0.1", "expected a success: {line:?}");
    assert_eq!(line["result"], "OK", "expected a success: {line:?}");
    // The error for the client quotes the value.
    call(&server, "kv/put", &ann, json!({"key": KEY, "value": "s3cr3t!"})).await?;
    log.has(json!({"via": "json", "user": "ann", "method": "Put", "result": "InvalidArgument"})).await?;
    call(&server, "kv/put", &format!("{ann}Origin: http://other.example\r\n"), put.clone()).await?;
    log.has(json!({"via": "json", "method": "Put", "error": "HTTP 403 Forbidden"})).await?;
    call(&server, "auth/user/changepw", &ann, json!({"name": "root", "password": SECRET})).await?;
    log.has(json!({"method": "UserChangePassword", "name": "root", "result": "PermissionDenied"})).await?;

    for (message, fields) in [
        (put.to_string(), json!({"via": "websocket", "user": "ann", "result": "OK", "revision": 3})),
        ("[s3cr3t]".to_owned(), json!({"via": "websocket", "user": "ann", "result": "InvalidArgument"})),
    ] {
        let mut request = format!("ws://{}/v3/kv/put", server.address()).into_client_request()?;
        request.headers_mut().insert("cookie", format!("token={token}").parse()?);
        let socket = TcpStream::connect(server.address()).await?;
        let (mut socket, _) = tokio_tungstenite::client_async(request, socket).await?;
        socket.send(Message::text(message)).await?;
        while let Some(Ok(_)) = socket.next().await {}
        log.has(fields).await?;
    }

    send(&server, server.ports.peer, "POST /members/promote/255", &ann, "").await?;
    let promotion = json!({"via": "peer", "method": "MemberPromote", "member": "ff", "user": "ann"});
    assert_eq!(
        log.has(promotion).await?["result"],
        "PermissionDenied",
        "expected a refusal: {:?}",
        log.lines()
    );
    is_listed_as_caller(&server, async || call(&server, "kv/put", &ann, put.clone()).await).await
}

pub(crate) async fn locks(tools: &Tools) -> TrialResult {
    let (mut server, log) = start(tools, &[]).await?;
    for id in [1, 2] {
        call(&server, "lease/grant", "", json!({"ID": id, "TTL": 600})).await?;
    }
    // The names are `l` and `e`.
    let locked = call(&server, "lock/lock", "", json!({"name": "bA==", "lease": 1})).await?;
    log.has(json!({"method": "Lock", "name": "l", "keys": puts(&["l/1"]), "revision": 2, "result": "OK"}))
        .await?;
    let is_queued = eventually("the second call waits", async || {
        let keys = run(tools, &server, "get l/ --prefix --keys-only").await?;
        ensure(keys.contains("l/2"), &keys)
    });
    tokio::select! {
        locked = call(&server, "lock/lock", "", json!({"name": "bA==", "lease": 2})) =>
            panic!("the second call does not wait: {locked:?}"),
        queued = is_queued => queued?,
    }
    log.has(json!({"method": "Lock", "keys": puts(&["l/2"]), "result": "Canceled", "abandoned": true}))
        .await?;
    call(&server, "lock/unlock", "", json!({"key": locked["key"]})).await?;
    log.has(json!({"method": "Unlock", "keys": [{"op": "delete", "key": "l/1"}], "revision": 5})).await?;

    let campaign = json!({"name": "ZQ==", "lease": 1, "value": SECRET_BASE64});
    let leader = call(&server, "election/campaign", "", campaign).await?["leader"].take();
    call(&server, "election/proclaim", "", json!({"leader": leader, "value": SECRET_BASE64})).await?;
    call(&server, "election/resign", "", json!({"leader": leader})).await?;
    for (method, op, revision) in [("Campaign", "put", 6), ("Proclaim", "put", 7), ("Resign", "delete", 8)] {
        let keys = json!([{"op": op, "key": "e/1"}]);
        log.has(json!({"method": method, "name": "e", "keys": keys, "revision": revision})).await?;
    }
    server.stop().await?;
    assert_eq!(log.lines()?.len(), 8, "expected no lines for single steps: {:?}", log.lines());
    Ok(())
}

pub(crate) async fn console(tools: &Tools) -> TrialResult {
    let (server, log) = start(tools, &["--console-writes"]).await?;
    enable_auth(tools, &server).await?;
    let console = async |request: &str, login: &str, body: &str| {
        let header = format!("Authorization: {login}\r\n");
        send(&server, server.ports.metrics, request, &header, body).await
    };
    // `ann:s3cr3t` and `ann:no`.
    let (right, wrong) = ("Basic YW5uOnMzY3IzdA==", "Basic YW5uOm5v");
    for (request, via) in [("POST /console/login", "console"), ("GET /metrics", "http")] {
        for (login, user, result) in [(right, "ann", "OK"), (wrong, "", "InvalidArgument")] {
            console(request, login, "").await?;
            log.has(
                json!({"via": via, "method": "Authenticate", "name": "ann", "user": user, "result": result}),
            )
            .await?;
        }
    }
    let login = console("POST /console/login", right, "").await?;
    let token = login["token"].as_str().unwrap_or_default();
    let deletion = json!([{"op": "delete", "key": "/app/1"}]);
    for (method, revision, token, fields) in [
        ("PUT", 0, token, json!({"user": "ann", "keys": puts(&["/app/1"]), "revision": 2, "result": "OK"})),
        ("DELETE", 2, "forged.1", json!({"user": "", "keys": deletion, "result": "Unauthenticated"})),
        ("DELETE", 2, token, json!({"user": "ann", "keys": deletion, "revision": 3})),
    ] {
        let body = if method == "PUT" { SECRET } else { "" };
        console(&format!("{method} /console/key?key={KEY}&revision={revision}"), token, body).await?;
        let line = log.has(fields).await?;
        assert_eq!(line["via"], "console", "expected the console: {line:?}");
        assert_eq!(line["address"], "127.0.0.1", "expected the console: {line:?}");
    }
    is_listed_as_caller(&server, async || console("GET /console/keys", token, "").await).await
}
