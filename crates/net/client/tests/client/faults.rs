//! Three members, links to them that a test can stall or break, and a gateway.

use std::path::Path;
use std::pin::pin;
use std::process::{Child, Command, Stdio};

use client::{Client, Config};
use testkit::Server;
use testkit::ports::Ports;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    Flows,
    /// Connections stay open, and their bytes are delivered only when the traffic flows again.
    Stalls,
    Breaks,
}

/// A relay to one server. Unlike `testkit::relay::Relay`, it can delay the requests of an open connection.
pub(crate) struct Link {
    pub endpoint: String,
    traffic: watch::Sender<Traffic>,
}

impl Link {
    pub(crate) async fn to(server: &Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let (traffic, receiver) = watch::channel(Traffic::Flows);
        let address = server.address();
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                if let Ok(far) = TcpStream::connect(address).await {
                    tokio::spawn(forward(near, far, receiver.clone()));
                }
            }
        });
        Link { endpoint, traffic }
    }

    pub(crate) fn set(&self, traffic: Traffic) {
        self.traffic.send_replace(traffic);
    }
}

async fn forward(mut near: TcpStream, mut far: TcpStream, mut traffic: watch::Receiver<Traffic>) {
    near.set_nodelay(true).unwrap();
    far.set_nodelay(true).unwrap();
    let mut copy = pin!(copy_bidirectional(&mut near, &mut far));
    loop {
        let now = *traffic.borrow_and_update();
        tokio::select! {
            biased;
            Ok(()) = traffic.changed(), if now != Traffic::Breaks => {}
            _ = &mut copy, if now == Traffic::Flows => return,
            else => return,
        }
    }
}

/// A process of `etcd gateway`, which forwards its first connection to the first endpoint.
pub(crate) struct Gateway {
    endpoint: String,
    process: Child,
}

impl Gateway {
    pub(crate) fn to(program: &Path, endpoints: &[String]) -> Self {
        let endpoint = format!("127.0.0.1:{}", Ports::next());
        let process = Command::new(program)
            .args(["gateway", "start", "--listen-addr", &endpoint, "--endpoints", &endpoints.join(",")])
            .stderr(Stdio::null())
            .spawn();
        Gateway { endpoint, process: process.unwrap() }
    }

    pub(crate) async fn connect(&self) -> Client {
        Client::connect(Config::new([&self.endpoint])).await.unwrap()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        // Both calls fail only if the process has already ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(crate) struct LinkedCluster {
    pub members: testkit::Cluster,
    pub links: Vec<Link>,
    /// A gateway whose endpoints are the links.
    pub gateway: Gateway,
    /// A client that does not use the links.
    pub direct: Client,
}

impl LinkedCluster {
    pub(crate) async fn start(program: &Path) -> Self {
        let members = testkit::Cluster::start(&[program; 3], &[]).await.unwrap();
        let mut links = vec![];
        for member in members.iter() {
            links.push(Link::to(member).await);
        }
        let direct = Client::connect(Config::new(members.endpoints())).await.unwrap();
        let endpoints: Vec<_> = links.iter().map(|link| link.endpoint.clone()).collect();
        LinkedCluster { members, links, gateway: Gateway::to(program, &endpoints), direct }
    }

    /// Connects a new client through the links.
    pub(crate) async fn connect(&self) -> Client {
        Client::connect(Config::new(self.links.iter().map(|link| &link.endpoint))).await.unwrap()
    }

    pub(crate) fn set_links(&self, traffic: Traffic) {
        for link in &self.links {
            link.set(traffic);
        }
    }
}
