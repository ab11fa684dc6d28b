//! Finds the members through the SRV records of a domain.
//!
//! ```text
//! _etcd-server-ssl._tcp.example.com.  SRV  0 0 2380 m1.example.com.     https://m1.example.com:2380
//! _etcd-server._tcp.example.com.      SRV  0 0 2380 m2.example.com.     http://m2.example.com:2380
//! ```
//!
//! Both services are looked up and their members are combined, so one of the two may be missing. With
//! `--discovery-srv-name=x` the services are `etcd-server-ssl-x` and `etcd-server-x`.
//!
//! SRV records do not contain member names. Until the members publish their names, they know each other as
//! `0`, `1`, ... (each service counts from 0). A record is this member's own if the record's host resolves to
//! an address that this member advertises. URLs keep the record's host name instead of the address, because
//! member IDs are computed from the text of the URL.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;

use dialer::{Dns, NameError, Service};
use tasks::join_all;
use thiserror::Error;
use tracing::{info, warn};

/// The SRV records to look up, and the identity of the member that looks them up.
#[derive(Clone, Debug)]
pub struct Query {
    /// The domain that has the records.
    pub domain: String,
    /// The suffix of the SRV service names (`--discovery-srv-name`); empty for none.
    pub service_name: String,
    /// The name of the member that makes the query.
    pub name: String,
    /// The peer URLs that this member advertises.
    pub advertised: Vec<PeerUrl>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerUrl {
    pub scheme: Scheme,
    pub host: String,
    pub port: u16,
}

/// The scheme of a peer URL. Each scheme has its own SRV service name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Https,
    Http,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SrvError {
    /// The member's own address can't be resolved.
    #[error("cannot resolve an advertised peer URL: {0}")]
    Advertised(NameError),
    /// Neither SRV service lists a usable member.
    #[error("{0}")]
    Nobody(String),
    /// The records list members, but not the local one.
    #[error(
        "cannot find local etcd member {name:?} in SRV records: --initial-advertise-peer-urls resolves to \
         [{advertised}], but the records to [{listed}]; correct the flag, the records or /etc/hosts"
    )]
    LocalNameMissing { name: String, advertised: String, listed: String },
    /// Each member would count the others twice and itself once, and so compute another cluster ID.
    #[error(
        "the SRV records list {0} with both https (_etcd-server-ssl) and http (_etcd-server); remove the \
         records of the scheme that the members do not advertise"
    )]
    BothSchemes(String),
}

/// Looks up the members, and returns them in the format of `--initial-cluster`.
pub async fn initial_cluster(dns: &Dns, query: &Query) -> Result<String, SrvError> {
    let own = own_addresses(dns, &query.advertised).await?;
    let mut all = Listed::default();
    for scheme in [Scheme::Https, Scheme::Http] {
        let service = scheme.service(&query.service_name);
        let mut listed = list(dns, scheme, &service, query, &own).await;
        info!(
            "service-scheme" = scheme.as_str(),
            "service-name" = service,
            "server-name" = query.name,
            "discovery-srv" = query.domain,
            "found-cluster" = show(&listed.members),
            error = listed.problem(),
            "get cluster for {service} SRV"
        );
        all.members.append(&mut listed.members);
        all.problems.append(&mut listed.problems);
        all.resolved.append(&mut listed.resolved);
    }

    if all.members.is_empty() {
        return Err(SrvError::Nobody(all.problems.join("; ")));
    }
    if all.members.iter().all(|(name, _)| *name != query.name) {
        let mut advertised: Vec<_> = own.iter().map(|(address, scheme)| scheme.url(address)).collect();
        advertised.sort_unstable();
        return Err(SrvError::LocalNameMissing {
            name: query.name.clone(),
            advertised: advertised.join(", "),
            listed: all.resolved.join(", "),
        });
    }
    if let Some(address) = all.address_with_both_schemes() {
        return Err(SrvError::BothSchemes(address.to_owned()));
    }
    Ok(show(&all.members))
}

impl Scheme {
    fn as_str(self) -> &'static str {
        match self {
            Scheme::Https => "https",
            Scheme::Http => "http",
        }
    }

    fn url(self, address: &SocketAddr) -> String {
        format!("{}://{address}", self.as_str())
    }

    fn service(self, suffix: &str) -> String {
        let service = match self {
            Scheme::Https => "etcd-server-ssl",
            Scheme::Http => "etcd-server",
        };
        match suffix {
            "" => service.to_owned(),
            suffix => format!("{service}-{suffix}"),
        }
    }
}

/// The members found for one SRV service, as pairs of name and URL, and the errors for the records that were
/// left out.
#[derive(Debug, Default, PartialEq, Eq)]
struct Listed {
    members: Vec<(String, String)>,
    problems: Vec<String>,
    /// The URLs of all records, with addresses in place of names.
    resolved: Vec<String>,
}

impl Listed {
    fn address_with_both_schemes(&self) -> Option<&str> {
        let addresses =
            |scheme: &'static str| self.members.iter().filter_map(move |(_, url)| url.strip_prefix(scheme));
        let secure: BTreeSet<_> = addresses("https://").collect();
        addresses("http://").find(|address| secure.contains(address))
    }

    fn problem(&self) -> Option<String> {
        (!self.problems.is_empty()).then(|| self.problems.join("; "))
    }
}

async fn list(
    dns: &Dns,
    scheme: Scheme,
    service: &str,
    query: &Query,
    own: &HashMap<SocketAddr, Scheme>,
) -> Listed {
    let mut targets = match dns.services(&format!("_{service}._tcp.{}", query.domain)).await {
        Ok(targets) => targets,
        Err(problem) => {
            let problem = format!("error querying DNS SRV records for _{service} {problem}");
            return Listed { problems: vec![problem], ..Listed::default() };
        }
    };
    // This sorts by priority, which is the first field of `Service`.
    targets.sort_unstable();
    let resolved = targets.into_iter().map(|target| async {
        let addresses = dns.addresses(&target.host, target.port).await;
        (target, addresses)
    });
    let resolved = join_all(resolved).await;
    name_members(scheme, service, &query.name, own, resolved)
}

/// Assigns member names to the targets of an SRV service: `own_name` to this member, and numbers to the
/// others. A target is left out if it can't be resolved, or if it is this member but `scheme` differs from
/// the advertised scheme.
fn name_members(
    scheme: Scheme,
    service: &str,
    own_name: &str,
    own: &HashMap<SocketAddr, Scheme>,
    targets: Vec<(Service, Result<Vec<SocketAddr>, NameError>)>,
) -> Listed {
    let mut listed = Listed::default();
    let mut numbers = (0..).map(|number: u32| number.to_string());
    for (target, addresses) in targets {
        let url = format!("{}://{}", scheme.as_str(), dialer::join_host_port(&target.host, target.port));
        listed.resolved.extend(addresses.iter().flatten().map(|address| scheme.url(address)));

        let own_scheme = addresses.map(|found| found.iter().find_map(|address| own.get(address)));
        let name = match own_scheme {
            Err(problem) => Err(problem.to_string()),
            Ok(Some(own_scheme)) if *own_scheme != scheme => Err(format!(
                "bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {}://",
                own_scheme.as_str()
            )),
            Ok(Some(_)) => Ok(own_name.to_owned()),
            Ok(None) => Ok(numbers.next().unwrap_or_default()),
        };
        match name {
            Ok(name) => listed.members.push((name, url)),
            Err(problem) => {
                warn!(url, error = problem, "failed to resolve during SRV discovery");
                listed.problems.push(problem);
            }
        }
    }
    listed
}

/// Resolves this member's advertised peer URLs, and maps each address to the scheme of its URL.
async fn own_addresses(dns: &Dns, advertised: &[PeerUrl]) -> Result<HashMap<SocketAddr, Scheme>, SrvError> {
    let mut own = HashMap::new();
    for url in advertised {
        let addresses = dns.addresses(&url.host, url.port).await.map_err(SrvError::Advertised)?;
        own.extend(addresses.into_iter().map(|address| (address, url.scheme)));
    }
    Ok(own)
}

fn show(members: &[(String, String)]) -> String {
    let pairs: Vec<String> = members.iter().map(|(name, url)| format!("{name}={url}")).collect();
    pairs.join(",")
}
