//! Checks that a client connects from an address that its certificate is valid for.
//!
//! As in etcd, a certificate without host names and addresses is accepted from any address. Any other
//! certificate must list the client's address, or a host name that belongs to that address: the name resolves
//! to the address, or the reverse lookup of the address returns the name. For `*.example.com` only the
//! reverse lookup is possible. A stolen certificate is therefore useless on another host, as far as DNS can
//! be trusted.
//!
//! The lookups run concurrently and the first match decides, so a name that resolves slowly doesn't delay a
//! member's connection. For example, external names resolve slowly if a cluster's DNS server can't reach its
//! upstream server.

use std::net::IpAddr;
use std::time::Duration;

use dialer::{Dns, NameError, Problem};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use thiserror::Error;
use tokio::time::timeout;

use crate::ClientCertificate;
use crate::certificate::Certificate;
use crate::hosts::without_final_dot;

/// Timeout for all lookups of a check.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The limit on concurrent lookups per check. Each lookup needs sockets, and a certificate may have hundreds
/// of names.
const LOOKUPS_MAX: usize = 32;

/// Why a certificate is not accepted from a client's address.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AddressError {
    /// The certificate has only addresses, and none is the client's.
    #[error("x509: certificate is valid for {valid}, not {address}")]
    WrongAddress {
        /// The addresses in the certificate.
        valid: String,
        address: IpAddr,
    },
    /// The certificate has host names, and none belongs to the client's address.
    #[error("tls: \"{address}\" does not match any of DNSNames {names:?}")]
    WrongName {
        /// The host names in the certificate.
        names: Vec<String>,
        address: IpAddr,
    },
    /// No host name matched the client's address, but some DNS lookups failed, so the result is uncertain.
    #[error("tls: \"{address}\" does not match any of DNSNames {names:?} ({cause})")]
    Lookup {
        /// The host names in the certificate.
        names: Vec<String>,
        address: IpAddr,
        /// The error of the first failed lookup, or a message that the lookups timed out.
        cause: String,
    },
}

/// Checks that the client's certificate is valid for `address`, the source address of the connection. `dns`
/// is called only if lookups are needed.
pub async fn check_address(
    presented: &ClientCertificate,
    address: IpAddr,
    dns: impl FnOnce() -> Dns,
) -> Result<(), AddressError> {
    let address = address.to_canonical();
    let Some(certificate) = &presented.certificate else {
        return Ok(());
    };
    let names = Certificate::read(certificate).map(|certificate| certificate.names);
    let (addresses, names) =
        names.map_or_else(|_| Default::default(), |names| (names.addresses, names.hosts));
    if addresses.contains(&address) || addresses.is_empty() && names.is_empty() {
        return Ok(());
    }
    if names.is_empty() {
        let valid: Vec<_> = addresses.iter().map(IpAddr::to_string).collect();
        return Err(AddressError::WrongAddress { valid: valid.join(", "), address });
    }
    let cause = match timeout(LOOKUP_TIMEOUT, belongs_to_any(&dns(), address, &names)).await {
        Ok(Ok(true)) => return Ok(()),
        Ok(Ok(false)) => return Err(AddressError::WrongName { names, address }),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("DNS lookups did not end within {LOOKUP_TIMEOUT:?}"),
    };
    Err(AddressError::Lookup { names, address, cause })
}

/// Whether DNS links `address` to one of `names`. Returns an error if nothing matched and a lookup failed.
fn belongs_to_any<'a>(
    dns: &'a Dns,
    address: IpAddr,
    names: &'a [String],
) -> BoxFuture<'a, Result<bool, NameError>> {
    let reverse = async move { Ok(match_any(names, &dns.names(address).await?)) };
    let mut lookups: Vec<BoxFuture<'a, Result<bool, NameError>>> = vec![reverse.boxed()];
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        lookups.push(Box::pin(async move {
            // The lookup needs a port, but any will do.
            let found = dns.addresses(name, 0).await?;
            Ok(found.iter().any(|found| found.ip().to_canonical() == address))
        }));
    }
    let mut results = stream::iter(lookups).buffer_unordered(LOOKUPS_MAX).boxed();
    Box::pin(async move {
        let mut failure = None;
        while let Some(result) = results.next().await {
            match result {
                Ok(true) => return Ok(true),
                Err(error) if error.problem != Problem::NoSuchHost => failure = failure.or(Some(error)),
                _ => {}
            }
        }
        failure.map_or(Ok(false), Err)
    })
}

/// Whether one of the certificate's names, which may begin with `*.`, matches one of the names from the
/// reverse lookup.
fn match_any(names: &[String], found: &[String]) -> bool {
    let fits = |name: &str, found: &str| match name.strip_prefix('*') {
        Some(domain) if domain.starts_with('.') => found.ends_with(domain),
        _ => name == found,
    };
    names.iter().any(|name| found.iter().any(|found| fits(without_final_dot(name), found)))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    fn presented(names: &[&str]) -> ClientCertificate {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        ClientCertificate { certificate: Some(certificate.der().clone()) }
    }

    #[tokio::test]
    async fn address_check_accepts_listed_addresses_and_resolved_names() {
        let here: IpAddr = "127.0.0.1".parse().unwrap();
        let mapped: IpAddr = "::ffff:127.0.0.1".parse().unwrap();
        let no_files = || Dns::new(String::new(), "");
        let check = |names: &'static [&str], address| async move {
            check_address(&presented(names), address, no_files).await
        };
        assert_eq!(check_address(&ClientCertificate::default(), here, no_files).await, Ok(()));
        assert_eq!(check(&[], here).await, Ok(()));
        assert_eq!(check(&["127.0.0.1", "::1"], here).await, Ok(()));
        assert_eq!(check(&["127.0.0.1"], mapped).await, Ok(()));
        assert_eq!(check(&["10.0.0.1", "localhost"], here).await, Ok(()));
        let elsewhere = check(&["10.0.0.1", "::1"], here).await.unwrap_err();
        assert_eq!(elsewhere.to_string(), "x509: certificate is valid for 10.0.0.1, ::1, not 127.0.0.1");
        let no_name = check(&["10.0.0.1", "keelson.invalid"], here).await.unwrap_err();
        assert_eq!(
            no_name.to_string(),
            "tls: \"127.0.0.1\" does not match any of DNSNames [\"keelson.invalid\"]"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn address_check_does_not_wait_for_names_that_the_dns_is_slow_for() {
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let dns = || Dns::at(silent.local_addr().unwrap());
        let here: IpAddr = "127.0.0.1".parse().unwrap();
        let certificate = presented(&["a.example", "b.example", "m.localhost"]);
        let checked = timeout(Duration::from_secs(1), check_address(&certificate, here, dns)).await;
        assert_eq!(checked, Ok(Ok(())));
        let error = check_address(&presented(&["a.example"]), here, dns).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "tls: \"127.0.0.1\" does not match any of DNSNames [\"a.example\"] \
             (lookup a.example: no name server responded in time)"
        );
        let many: Vec<_> = (0..3 * LOOKUPS_MAX).map(|n| format!("m{n}.example")).collect();
        let many: Vec<_> = many.iter().map(String::as_str).collect();
        let error = check_address(&presented(&many), here, dns).await.unwrap_err();
        assert!(error.to_string().ends_with("(DNS lookups did not end within 10s)"), "{error}");
    }

    #[test]
    fn address_check_matches_wildcards_with_any_subdomain() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let found = names(&["a.example.com"]);
        for (name, fits) in [
            ("*.example.com", true),
            ("a.example.com", true),
            ("*.com", true),
            ("example.com", false),
            ("*", false),
            ("*example.com", false),
        ] {
            assert_eq!(match_any(&names(&[name]), &found), fits, "{name}");
        }
    }
}
