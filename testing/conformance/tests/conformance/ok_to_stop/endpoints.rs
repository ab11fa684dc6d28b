//! Healthy clusters in which one endpoint or one token does not work for all members.

use std::io;
use std::net::SocketAddr;

use conformance::trial::TrialResult;
use testkit::tools::Tools;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use super::members::{Members, WAIT, run_at};

/// Each member advertises the URL of a load balancer besides its own, as in Bitnami's chart.
pub(super) async fn balanced_url(tools: &Tools) -> TrialResult {
    let balancer = TcpListener::bind("127.0.0.1:0").await?;
    let shared = balancer.local_addr()?;
    let mut members = Members::new(tools, 3, "http", &[])?;
    for server in members.servers.iter_mut() {
        server.add_flag(format!("--advertise-client-urls=http://{shared},http://{}", server.address()));
    }
    members.servers.launch().await?;

    let (for_grpc, for_http) = (members.servers[0].address(), members.servers[1].address());
    tokio::spawn(async move {
        while let Ok((client, _)) = balancer.accept().await {
            tokio::spawn(forward(client, for_grpc, for_http));
        }
    });
    let consent = run_at(tools, &format!("http://{shared}"), &["member", "ok-to-stop", "m2", WAIT]).await?;
    assert_eq!(consent.status, Some(0), "{consent:?}");
    Ok(())
}

/// Makes the worst choice of a load balancer: a probe never reaches the member that has sent its status.
async fn forward(mut client: TcpStream, for_grpc: SocketAddr, for_http: SocketAddr) -> io::Result<()> {
    let mut first_byte = [0];
    client.peek(&mut first_byte).await?;
    let is_get = first_byte == *b"G";
    let mut server = TcpStream::connect(if is_get { for_http } else { for_grpc }).await?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

/// Only the first member has been restarted with JWT.
pub(super) async fn change_to_jwt(tools: &Tools) -> TrialResult {
    let directory = tempfile::tempdir()?;
    let key = directory.path().join("jwt.key");
    std::fs::write(&key, "a key that only this test uses")?;
    let mut members = Members::new(tools, 3, "http", &["--bcrypt-cost=4"])?;
    members.servers[0].add_flag(format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display()));
    members.servers.set_variable("ETCD_ROOT_PASSWORD", "secret");
    members.servers.launch().await?;

    // If the command sent one token to all members, one of its attempts could still pass by luck. So the
    // output must not show a refused token either.
    let consent = members.run_on(1, &["member", "ok-to-stop", "m1", "--user=root:secret", WAIT]).await?;
    assert!(consent.status == Some(0) && !consent.text.contains("status 401"), "{consent:?}");
    Ok(())
}
