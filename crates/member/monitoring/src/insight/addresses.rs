//! Connects to the URLs that members announce, to find those that can't be reached and certificates that end soon.
//!
//! Members in Go have no report, but their certificates are known this way. A handshake is completed where possible,
//! because the other member logs a warning about one that is not.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use doctor::{Certificate, MemberFacts, Port, UrlFailure};
use initial_cluster::{Scheme, Url};
use parking_lot::Mutex;
use proto::etcdserverpb;
use replica::Replica;
use settings::{Allowed, Config, Trust};
use tasks::join_all;
use types::print::without_user;

/// URLs are connected to again after this time, and only while the console is open.
const AGE_MAX: Duration = Duration::from_secs(30);
/// Timeout for a connection with its handshake.
const TIMEOUT: Duration = Duration::from_secs(3);

type Address = (Port, String);
/// The certificates that a server presents, or why it can't be reached.
type Response = Result<Vec<Certificate>, String>;

/// The last responses.
#[derive(Default)]
pub struct Addresses(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    requested: Option<Instant>,
    responses: HashMap<Address, Response>,
}

impl Addresses {
    /// Returns what is known at once, and connects in the background if that is old. `members` are those that respond:
    /// a member that is down has no unreachable URLs.
    pub fn responses(
        &self,
        replica: &Replica,
        members: &[&etcdserverpb::Member],
    ) -> HashMap<Address, Response> {
        let addresses: Vec<_> = members.iter().copied().flat_map(announced).collect();
        let mut known = self.0.lock();
        known.responses.retain(|address, _| addresses.contains(address));
        if known.requested.is_none_or(|at| at.elapsed() > AGE_MAX) {
            known.requested = Some(Instant::now());
            let (config, results) = (replica.config.clone(), self.0.clone());
            tasks::spawn(async move {
                let responses = addresses.into_iter().map(async |address| {
                    let response = tokio::time::timeout(TIMEOUT, connect(&config, &address)).await;
                    (address, response.unwrap_or_else(|_| Err("connection timed out".into())))
                });
                let responses = join_all(responses).await;
                results.lock().responses = responses.into_iter().collect();
            });
        }
        known.responses.clone()
    }
}

fn announced(member: &etcdserverpb::Member) -> impl Iterator<Item = Address> + use<> {
    let urls = |port, urls: &[String]| urls.iter().map(move |url| (port, url.clone())).collect::<Vec<_>>();
    urls(Port::Client, &member.client_ur_ls).into_iter().chain(urls(Port::Peer, &member.peer_ur_ls))
}

async fn connect(config: &Config, (port, url): &Address) -> Response {
    let Ok(url) = Url::parse(url) else {
        return Err("the URL is invalid".into());
    };
    // Only the member's own machine has its Unix sockets.
    let Some(number) = url.port() else {
        return Ok(Vec::new());
    };
    let tls = match port {
        Port::Client => &config.client_tls,
        Port::Peer => &config.peer_tls,
    };
    let settings = tls::Settings {
        // An expired certificate is to be read as well.
        trust: Trust::Anyone,
        allowed: Allowed::Any,
        ..tls.settings.clone()
    };
    // Without usable settings for TLS, connections between members fail too, and the log says why.
    let client = (url.scheme() == Scheme::Https).then(|| tls::Client::new(&settings, tls::HTTP).ok());
    let server = http_probe::Server {
        host: url.host().to_owned(),
        port: number,
        tls: client.flatten().map(|client| http_probe::Tls { client, server_name: url.host().to_owned() }),
        connect_timeout: TIMEOUT,
    };
    let certificates = server.certificates().await.map_err(|error| error.to_string())?.into_iter();
    let certificates = certificates.map(|certificate| Certificate {
        port: *port,
        subject: certificate.name(),
        not_before: certificate.not_before,
        not_after: certificate.not_after,
    });
    Ok(certificates.collect())
}

/// Adds the responses of a member's URLs to the facts about it. `is_own` is for the member that has connected: it may
/// not reach its own URL where addresses are translated, while all others do.
pub fn add_to(
    facts: &mut MemberFacts,
    member: &etcdserverpb::Member,
    responses: &HashMap<Address, Response>,
    is_own: bool,
) {
    for address in announced(member) {
        match responses.get(&address) {
            Some(Ok(certificates)) => facts.certificates.extend(certificates.iter().cloned()),
            Some(Err(why)) if !is_own => facts.unreachable_urls.push(UrlFailure {
                url: without_user(&address.1),
                port: address.0,
                why: why.clone(),
                is_name_unknown: false,
            }),
            _ => {}
        }
    }
    // Several URLs usually lead to the same certificate.
    let mut known = Vec::new();
    facts.certificates.retain(|certificate| {
        let is_new = !known.contains(certificate);
        known.extend(is_new.then(|| certificate.clone()));
        is_new
    });
}
