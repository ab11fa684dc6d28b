//! Connections between members with TLS.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use peer::{CallError, Client};
use proto::raftpb::MessageType;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tls::{Identity, NO_ALPN, Settings, Trust};

use crate::common::*;

const TIMEOUT: Duration = Duration::from_secs(60);

/// An authority, with a directory for the certificates that it signs.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: tempfile::TempDir,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
        .unwrap();
        let authority = Authority { issuer, dir: tempfile::tempdir().unwrap() };
        authority.write("ca.pem", &authority.issuer.pem());
        authority
    }

    fn write(&self, name: &str, content: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, content).unwrap();
        path
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    fn identity(&self, host: &str) -> Identity {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = CertificateParams::new([host.to_owned()]).unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        Identity {
            cert: self.write(&format!("{host}.pem"), &cert.pem()),
            key: self.write(&format!("{host}.key"), &key.serialize_pem()),
        }
    }

    fn tls(&self, host: &str) -> Tls {
        let identity = self.identity(host);
        let settings = Settings {
            identity: Some(identity.clone()),
            trust: Trust::Authorities(self.file()),
            requires_certificate: true,
            ..Default::default()
        };
        Tls {
            client: tls::Client::new(&settings, NO_ALPN).unwrap(),
            server: tls::Server::new(&settings, &identity, NO_ALPN).unwrap(),
        }
    }
}

async fn probe(node: &Node, identity: Option<&Identity>, trust: Trust) -> Result<StatusCode, CallError> {
    let settings = Settings { identity: identity.cloned(), trust, ..Default::default() };
    let client = tls::Client::new(&settings, NO_ALPN).unwrap();
    let client = Client::new(Some(client), TIMEOUT);
    let request = request("GET", "/raft/probing", ONE, TWO, Bytes::new());
    let response = client.call(&node.url, request, TIMEOUT, 1 << 10).await?;
    Ok(response.status())
}

#[tokio::test]
async fn peer_tls_transfers_messages() {
    let authority = Authority::new();
    let mut one = Node::start_with(ONE, Some(authority.tls("127.0.0.1"))).await;
    let mut two = Node::start_with(TWO, Some(authority.tls("127.0.0.1"))).await;
    one.add(&two);
    two.add(&one);
    one.streams(2).await;
    two.streams(2).await;
    let vote = message(MessageType::MsgVote, ONE, TWO, 1);
    one.transport.send(vec![vote.clone()]);
    assert_eq!(two.message().await, vote);
    let response = message(MessageType::MsgVoteResp, TWO, ONE, 1);
    two.transport.send(vec![response.clone()]);
    assert_eq!(one.message().await, response);
}

#[tokio::test]
async fn peer_tls_rejects_clients_without_a_trusted_certificate() {
    let (authority, other) = (Authority::new(), Authority::new());
    let node = Node::start_with(TWO, Some(authority.tls("127.0.0.1"))).await;
    let trust = || Trust::Authorities(authority.file());
    let [ours, theirs] = [&authority, &other].map(|authority| authority.identity("client"));
    let outcome = probe(&node, Some(&ours), trust()).await;
    assert!(matches!(outcome, Ok(StatusCode::OK)), "{outcome:?}");
    for identity in [None, Some(&theirs)] {
        let outcome = probe(&node, identity, trust()).await;
        assert!(matches!(outcome, Err(CallError::Broken(_))), "{outcome:?}");
    }
}

#[tokio::test]
async fn peer_tls_rejects_servers_with_a_certificate_for_another_host() {
    let (authority, other) = (Authority::new(), Authority::new());
    let ours = authority.identity("client");
    let here = Node::start_with(ONE, Some(authority.tls("127.0.0.1"))).await;
    let elsewhere = Node::start_with(TWO, Some(authority.tls("127.0.0.2"))).await;
    for (node, trust, believed) in [
        (&here, Trust::Authorities(authority.file()), true),
        (&here, Trust::Authorities(other.file()), false),
        (&elsewhere, Trust::Authorities(authority.file()), false),
        (&elsewhere, Trust::Anyone, true),
    ] {
        let outcome = probe(node, Some(&ours), trust).await;
        assert_eq!(outcome.is_ok(), believed, "{outcome:?}");
    }
}

#[tokio::test]
async fn peer_tls_is_required_for_https_urls() {
    let authority = Authority::new();
    let node = Node::start_with(TWO, Some(authority.tls("127.0.0.1"))).await;
    let request = request("GET", "/raft/probing", ONE, TWO, Bytes::new());
    let outcome = Client::new(None, TIMEOUT).call(&node.url, request, TIMEOUT, 1 << 10).await;
    assert!(matches!(outcome, Err(CallError::Broken(_))), "{outcome:?}");
}
