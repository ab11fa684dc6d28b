//! Members that are reached through an HTTP proxy.

use client::{Cause, Client, Config, HttpProxy};
use testkit::tools;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{self, Receiver};

use crate::common::{get, put, start};

/// A proxy that reports its first request, responds with a status, and forwards connections to `server`,
/// whatever host was requested.
async fn proxy(server: String, status: &'static str) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (asks, asked) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut request = vec![];
            while !request.ends_with(b"\r\n\r\n") {
                request.push(near.read_u8().await.unwrap());
            }
            // Only the first request is checked.
            let _ = asks.try_send(String::from_utf8(request).unwrap());
            let answer = format!("HTTP/1.1 {status}\r\n\r\n");
            near.write_all(answer.as_bytes()).await.unwrap();
            let server = server.clone();
            tokio::spawn(async move {
                let mut far = TcpStream::connect(server).await?;
                copy_bidirectional(&mut near, &mut far).await
            });
        }
    });
    (address, asked)
}

async fn through(proxy: &str) -> Client {
    let variable = |name: &str| (name == "HTTPS_PROXY").then(|| format!("http://user:secret@{proxy}"));
    // Only the proxy can resolve this name.
    let config = Config::new(["members.invalid:2379"]);
    let client = Client::connect_through(HttpProxy::from_variables(variable), config).await;
    client.unwrap()
}

#[tokio::test]
async fn proxy_from_the_environment_is_used() {
    let (server, _) = start(tools::ours()).await;
    let (proxy, mut asked) = proxy(server.endpoint(), "200 OK").await;
    let client = through(&proxy).await;
    client.put(put("a", "1")).await.unwrap();
    assert_eq!(client.range(get("a")).await.unwrap().kvs[0].value, "1");
    let request = asked.recv().await.unwrap().to_lowercase();
    assert!(request.starts_with("connect members.invalid:2379 http/1.1\r\n"), "{request}");
    assert!(request.contains("proxy-authorization: basic dxnlcjpzzwnyzxq="), "{request}");
}

#[tokio::test]
async fn proxy_refusal_is_reported_as_the_cause() {
    let (proxy, _asked) = proxy(String::new(), "403 Forbidden").await;
    let client = through(&proxy).await;
    let cause = client.reached().await.unwrap_err().cause;
    let reason = format!("no connection through the proxy {proxy}: it responded with 403 Forbidden");
    assert_eq!(cause, Cause::Io(reason));
}
