//! Opens connections to the servers, with or without TLS.

use std::io;
use std::path::PathBuf;
use std::task::{Context, Poll};

use clap::Args;
use futures_util::future::BoxFuture;
use grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use hyper_util::rt::TokioIo;
use proto::etcdserverpb::StatusRequest;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::{Channel, Endpoint, Uri};

use crate::Failure;

/// The TLS flags of etcdctl. They apply to endpoints with `https://`, and to those without a scheme.
#[derive(Args, Clone, Default, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// The authorities that sign the servers' certificates; those of the system if left out.
    #[arg(long, global = true)]
    cacert: Option<PathBuf>,
    /// The client certificate.
    #[arg(long, global = true, requires = "key_file")]
    cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long = "key", value_name = "KEY", global = true, requires = "cert")]
    key_file: Option<PathBuf>,
}

impl TlsFiles {
    /// Opens a connection to an endpoint.
    pub(crate) async fn open(&self, endpoint: &str) -> Result<Channel, Failure> {
        let url = match endpoint.contains("://") {
            true => endpoint.to_owned(),
            false if *self == Self::default() => format!("http://{endpoint}"),
            false => format!("https://{endpoint}"),
        };
        let endpoint = Endpoint::from_shared(url.clone())?.tcp_nodelay(true);
        let channel = if url.starts_with("https://") {
            endpoint.connect_with_connector(self.connector()?).await
        } else {
            endpoint.connect().await
        };
        channel.map_err(|error| format!("cannot connect to {url}: {}", root_cause(&error)).into())
    }

    /// Opens a connection to each endpoint.
    pub(crate) async fn open_all(&self, endpoints: &[String]) -> Result<Vec<Channel>, Failure> {
        let mut channels = Vec::new();
        for endpoint in endpoints {
            channels.push(self.open(endpoint).await?);
        }
        Ok(channels)
    }

    fn connector(&self) -> Result<TlsConnector, Failure> {
        let identity = self.cert.clone().zip(self.key_file.clone());
        let settings = tls::Settings {
            identity: identity.map(|(cert, key)| tls::Identity { cert, key }),
            trust: (self.cacert.clone()).map_or(tls::Trust::System, tls::Trust::Authorities),
            ..Default::default()
        };
        Ok(TlsConnector(tls::Client::new(&settings, tls::HTTP2)?))
    }
}

/// Opens a connection without certificate files.
pub(crate) async fn open(endpoint: &str) -> Result<Channel, Failure> {
    TlsFiles::default().open(endpoint).await
}

/// The index of the leader among the members.
pub(crate) async fn leader(members: &[Channel]) -> Result<usize, Failure> {
    for (number, member) in members.iter().enumerate() {
        let status = MaintenanceClient::new(member.clone()).status(StatusRequest {}).await?.into_inner();
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok(number);
        }
    }
    Err("no endpoint is the leader".into())
}

/// The innermost error, because tonic's own only says "transport error".
fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// Connects a channel through crate `tls`.
struct TlsConnector(tls::Client);

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

impl tower_service::Service<Uri> for TlsConnector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let client = self.0.clone();
        Box::pin(async move {
            let (host, port) = uri
                .authority()
                .and_then(|authority| dialer::split_host_port(authority.as_str()))
                .ok_or_else(|| io::Error::other("the address is not host:port"))?;
            let socket = dialer::connect(host, port).await?;
            socket.set_nodelay(true)?;
            let stream: Box<dyn Stream> = Box::new(client.connect(host, socket).await?);
            Ok(TokioIo::new(stream))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn open_all_connects_to_every_member() {
        let listeners: Vec<_> = (0..3).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let endpoint = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
        let endpoints: Vec<_> = listeners.iter().map(endpoint).collect();
        assert_eq!(TlsFiles::default().open_all(&endpoints).await.unwrap().len(), 3);
        for listener in listeners {
            listener.set_nonblocking(true).unwrap();
            assert!(listener.accept().is_ok());
        }
    }
}
