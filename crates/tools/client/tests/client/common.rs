//! Helpers that the tests of this crate share.

use std::path::Path;

use client::{Client, Config};
use proto::etcdserverpb::*;
use testkit::server::Server;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch::Sender;

/// Starts a server, and connects a client to it.
pub async fn start(program: &Path) -> (Server, Client) {
    let server = Server::start(program, &[]).await.unwrap();
    let client = Client::connect(Config::new([server.endpoint()])).await.unwrap();
    (server, client)
}

pub fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    }
}

pub fn get(key: &str) -> RangeRequest {
    RangeRequest {
        key: key.to_owned().into(),
        ..RangeRequest::default()
    }
}

pub fn watch(key: &str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.to_owned().into(),
        ..WatchCreateRequest::default()
    }
}

/// A TCP proxy between a client and a server, whose connections can be closed.
pub struct Relay {
    /// The endpoint that clients connect to.
    pub endpoint: String,
    /// The number of cuts, and whether the relay is closed.
    state: Sender<(u64, bool)>,
}

impl Relay {
    /// Forwards all connections to `server`.
    pub async fn to(server: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let state = Sender::new((0, false));
        tokio::spawn(relay(listener, server.to_owned(), state.clone()));
        Relay { endpoint, state }
    }

    /// Closes all current connections.
    pub fn cut(&self) {
        self.state.send_modify(|(cuts, _)| *cuts += 1);
    }

    /// Closes all connections, and accepts no new ones until [`Relay::open`] is called.
    pub fn close(&self) {
        self.state.send_modify(|(_, is_closed)| *is_closed = true);
    }

    /// Accepts connections again.
    pub fn open(&self) {
        self.state.send_modify(|(_, is_closed)| *is_closed = false);
    }
}

async fn relay(listener: TcpListener, server: String, state: Sender<(u64, bool)>) {
    while let Ok((mut near, _)) = listener.accept().await {
        let (server, mut state) = (server.clone(), state.subscribe());
        if state.borrow_and_update().1 {
            continue;
        }
        tokio::spawn(async move {
            let pass = async {
                let mut far = TcpStream::connect(server).await?;
                copy_bidirectional(&mut near, &mut far).await
            };
            tokio::select! {
                _ = pass => {}
                _ = state.changed() => {}
            }
        });
    }
}
