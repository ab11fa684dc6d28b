//! Certificate chains: signatures that lead from the presented certificate to a trusted one.
//!
//! The rules are those of Go's `crypto/x509`, which etcd uses and for which existing certificates were made.
//! Webpki, which comes with rustls, is made for the web and rejects many of these certificates: X.509 version
//! 1, member certificates that are marked as authorities, and 1024-bit keys. Webpki also accepts every
//! trusted certificate as an authority, regardless of its CA flag. Therefore chain building is implemented
//! here. Parsing and cryptography are done by libraries.
//!
//! The rules for each certificate above the presented one:
//! * It has the CA flag. Only trusted certificates of version 1 or 2, which can't carry that flag, are
//!   exempt.
//! * Its key may sign certificates, it is valid now, and no more authorities are below it than it allows.
//! * Its restrictions of purposes, names and policies apply to all certificates below it.
//!
//! A presented certificate that is itself trusted needs no issuer. Trust alone doesn't make it an authority:
//! to sign other certificates, it must meet the rules above.
//!
//! `tests/tls/chains.rs` compares the results with Go's.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::net::IpAddr;

use rustls::crypto::WebPkiSupportedAlgorithms;
use x509_parser::time::ASN1Time;

use crate::certificate::Certificate;
use crate::names::Names;
use crate::policies;
use crate::signature::{self, BadSignature};

/// The maximum number of signatures that are checked to verify one certificate. Real chains are short, so a
/// client that needs more is only trying to keep the server busy, and its certificate is rejected.
const SIGNATURES_MAX: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// The certificate authenticates a client.
    Client,
    /// The certificate authenticates a server that is reached by this host name or address.
    Server(&'a str),
}

/// Why a certificate is rejected. The texts are Go's, because operators search for them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateRefusal {
    /// The certificate has a critical extension that is not supported.
    #[error("x509: unhandled critical extension")]
    UnhandledExtension,
    /// The certificate has expired, or is not valid yet.
    #[error("x509: certificate has expired or is not yet valid: current time {} is {} \
             {}", format_time(*.now), if now < limit { "before" } else { "after" }, format_time(*.limit))]
    NotValidNow {
        /// The current time, in seconds since 1970.
        now: i64,
        /// The bound that `now` violates: the first or the last second at which the certificate is valid.
        limit: i64,
    },
    /// The certificate is not valid for the server's host name.
    #[error("x509: {}", wrong_host(.host, .names, .common_name))]
    Host {
        /// The host that the client connects to.
        host: String,
        /// The names in the certificate.
        names: Box<Names>,
        /// The common name, which old certificates have instead of host names.
        common_name: Option<String>,
    },
    /// No chain leads to a trusted authority. If an authority had the issuer's name, the `Candidate` says why
    /// that authority was rejected.
    #[error("x509: certificate signed by unknown \
             authority{}", .0.as_ref().map(Candidate::to_string).unwrap_or_default())]
    UnknownAuthority(Option<Candidate>),
    /// The certificate, or an authority above it, is not valid for the required purpose (client or server).
    #[error("x509: certificate specifies an incompatible key usage")]
    Purpose,
    /// The certificate has a name that violates the name constraints of an authority above it.
    #[error("x509: a root or intermediate certificate is not authorized to sign for this name: {0}")]
    Name(String),
    /// An authority requires a certificate policy that applies to the whole chain, and no policy does.
    #[error("x509: no valid chains built: candidate chains with invalid policies")]
    Policy,
}

/// Formats seconds since 1970 as an RFC 3339 time in UTC, as Go does.
pub(crate) fn format_time(seconds: i64) -> String {
    let Ok(time) = ASN1Time::from_timestamp(seconds) else {
        return seconds.to_string();
    };
    let time = time.to_datetime();
    let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
    let (hour, minute, second) = time.to_hms();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

fn wrong_host(host: &str, names: &Names, common_name: &Option<String>) -> String {
    let addresses = names.addresses.iter().map(ToString::to_string);
    let is_address = host.parse::<IpAddr>().is_ok();
    let known: Vec<_> = if is_address { addresses.collect() } else { names.hosts.clone() };
    match () {
        _ if !known.is_empty() => format!("certificate is valid for {}, not {host}", known.join(", ")),
        _ if is_address => {
            format!("cannot validate certificate for {host} because it doesn't contain any IP SANs")
        }
        _ if names.raw.is_none() && common_name.is_some() => {
            "certificate relies on legacy Common Name field, use SANs instead".into()
        }
        _ => format!("certificate is not valid for any names, but wanted to match {host}"),
    }
}

/// An authority whose name matches a certificate's issuer, but that was rejected as the issuer because of
/// `fault`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub name: String,
    pub fault: Fault,
}

impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (fault, name) = (self.fault.to_string(), &self.name);
        write!(
            f,
            " (possibly because of {fault:?} while trying to verify candidate authority certificate {name:?})"
        )
    }
}

/// Why a certificate is not accepted as the issuer of another.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The candidate issuer is not an authority.
    #[error("x509: invalid signature: parent certificate cannot sign this kind of certificate")]
    NoAuthority,
    /// The candidate issuer has no CA flag because its X.509 version is below 3. Such an issuer is accepted
    /// only if it is trusted directly.
    #[error("x509: certificate is not authorized to sign other certificates")]
    OldVersion,
    /// The signature was not made by the candidate issuer's key, or can't be checked.
    #[error(transparent)]
    Signature(#[from] BadSignature),
    /// The chain violates the candidate issuer's path length constraint.
    #[error("x509: too many intermediates for path length constraint")]
    PathLength,
    /// The candidate issuer is not valid now, or has an unsupported critical extension.
    #[error(transparent)]
    Invalid(Box<CertificateRefusal>),
}

/// The trusted certificates.
#[derive(Clone, Debug, Default)]
pub struct Authorities {
    all: Vec<Certificate>,
    /// Positions in `all`, by subject.
    by_subject: BTreeMap<Vec<u8>, Vec<usize>>,
}

impl Authorities {
    /// Duplicates are dropped.
    pub fn new(certificates: Vec<Certificate>) -> Self {
        let mut seen = HashSet::new();
        let mut all = certificates;
        all.retain(|certificate| seen.insert(certificate.der.clone()));
        let mut by_subject = BTreeMap::<_, Vec<_>>::new();
        for (place, certificate) in all.iter().enumerate() {
            by_subject.entry(certificate.subject.clone()).or_default().push(place);
        }
        Authorities { all, by_subject }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Certificate> {
        self.all.iter()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn of<'a>(&'a self, subject: &[u8]) -> impl Iterator<Item = &'a Certificate> {
        self.by_subject.get(subject).into_iter().flatten().map(|place| &self.all[*place])
    }

    /// Checks the certificate `presented`. `others` are the intermediate certificates that came with it.
    pub fn check(
        &self,
        presented: &Certificate,
        others: &[Certificate],
        purpose: Purpose<'_>,
        now: i64,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), CertificateRefusal> {
        check_validity(presented, now)?;
        if let Purpose::Server(host) = purpose
            && !presented.names.match_host(host)
        {
            return Err(CertificateRefusal::Host {
                host: host.to_owned(),
                names: Box::new(presented.names.clone()),
                common_name: presented.common_name.clone(),
            });
        }
        if self.of(&presented.subject).any(|trusted| trusted.der == presented.der) {
            return check_restrictions(&[presented], purpose);
        }
        let mut search = Search {
            trusted: self,
            others,
            purpose,
            now,
            algorithms,
            signatures: 0,
            fault: None,
            refusal: None,
        };
        if search.extend(&mut vec![presented]) {
            Ok(())
        } else {
            Err(search.refusal.unwrap_or(CertificateRefusal::UnknownAuthority(search.fault)))
        }
    }
}

/// The search for a chain from the presented certificate to a trusted one.
struct Search<'a> {
    trusted: &'a Authorities,
    others: &'a [Certificate],
    purpose: Purpose<'a>,
    now: i64,
    algorithms: &'a WebPkiSupportedAlgorithms,
    /// The number of candidates that have been examined; at most `SIGNATURES_MAX`.
    signatures: u32,
    /// The first candidate that was rejected, and why.
    fault: Option<Candidate>,
    /// Why the last complete chain was rejected.
    refusal: Option<CertificateRefusal>,
}

impl<'a> Search<'a> {
    /// Adds issuers to `chain` until it ends in a trusted certificate. Returns whether a valid chain was
    /// found.
    fn extend(&mut self, chain: &mut Vec<&'a Certificate>) -> bool {
        let Some(last) = chain.last().copied() else {
            return false;
        };
        let trusted = self.trusted.of(&last.issuer).map(|candidate| (candidate, true));
        let others = self.others.iter().filter(|other| other.subject == last.issuer);
        let mut candidates: Vec<_> = trusted.chain(others.map(|candidate| (candidate, false))).collect();
        candidates.sort_by_key(|(candidate, is_trusted)| (!is_trusted, key_distance(candidate, last)));
        for (candidate, is_trusted) in candidates {
            self.signatures += 1;
            if self.signatures > SIGNATURES_MAX {
                return false;
            }
            if is_in_chain(candidate, chain) {
                continue;
            }
            if let Err(fault) = self.check_issuer(candidate, is_trusted, chain) {
                let name = candidate.name();
                self.fault.get_or_insert(Candidate { name, fault });
                continue;
            }
            chain.push(candidate);
            let is_found = if is_trusted {
                check_restrictions(chain, self.purpose)
                    .map_err(|refusal| self.refusal = Some(refusal))
                    .is_ok()
            } else {
                self.extend(chain)
            };
            if is_found {
                return true;
            }
            chain.pop();
        }
        false
    }

    /// Checks that `candidate` has signed the last certificate of the chain, and was allowed to.
    fn check_issuer(
        &self,
        candidate: &Certificate,
        is_trusted: bool,
        chain: &[&Certificate],
    ) -> Result<(), Fault> {
        if !candidate.can_sign_certificates() {
            return Err(Fault::NoAuthority);
        }
        let last = chain[chain.len() - 1];
        signature::check(&candidate.key, last, self.algorithms)?;
        check_validity(candidate, self.now).map_err(|refusal| Fault::Invalid(Box::new(refusal)))?;
        if !is_trusted && candidate.is_authority.is_none() {
            return Err(Fault::OldVersion);
        }
        let between = chain.len() - 1;
        if candidate.path_length.is_some_and(|limit| between > limit as usize) {
            Err(Fault::PathLength)
        } else {
            Ok(())
        }
    }
}

/// The sort key for candidate issuers: a candidate comes first if its key ID is the issuer key ID in
/// `signed`. Then only one signature has to be checked, even if many authorities in a bundle have the same
/// name.
fn key_distance(candidate: &Certificate, signed: &Certificate) -> u8 {
    match (&candidate.key_id, &signed.issuer_key_id) {
        (known, wanted) if known == wanted => 0,
        (Some(_), Some(_)) => 2,
        _ => 1,
    }
}

/// Whether `chain` already contains `candidate`, compared by subject, key and names. This check keeps the
/// search from looping when authorities have signed each other.
fn is_in_chain(candidate: &Certificate, chain: &[&Certificate]) -> bool {
    let is_same = |other: &&Certificate| {
        (&other.subject, &other.key, &other.names.raw)
            == (&candidate.subject, &candidate.key, &candidate.names.raw)
    };
    chain.iter().any(is_same)
}

/// Checks that a certificate is valid at `now` and has no critical extension that is not supported.
pub(crate) fn check_validity(certificate: &Certificate, now: i64) -> Result<(), CertificateRefusal> {
    if certificate.has_unhandled_extension {
        return Err(CertificateRefusal::UnhandledExtension);
    }
    let (from, until) = (certificate.not_before, certificate.not_after);
    match () {
        _ if now < from => Err(CertificateRefusal::NotValidNow { now, limit: from }),
        _ if now > until => Err(CertificateRefusal::NotValidNow { now, limit: until }),
        _ => Ok(()),
    }
}

/// Checks that the policies, purposes and name constraints of the whole chain allow `purpose`.
fn check_restrictions(chain: &[&Certificate], purpose: Purpose<'_>) -> Result<(), CertificateRefusal> {
    let policies = chain.iter().map(|link| (&link.policies, link.issuer == link.subject));
    if !policies::are_valid(&policies.collect::<Vec<_>>()) {
        return Err(CertificateRefusal::Policy);
    }
    let serves = |certificate: &&Certificate| {
        certificate.purposes.is_none_or(|purposes| match purpose {
            Purpose::Client => purposes.client,
            Purpose::Server(_) => purposes.server,
        })
    };
    if !chain.iter().all(serves) {
        return Err(CertificateRefusal::Purpose);
    }
    for (place, authority) in chain.iter().enumerate() {
        let Some(constraints) = &authority.constraints else {
            continue;
        };
        for below in &chain[..place] {
            constraints.check(&below.names).map_err(CertificateRefusal::Name)?;
        }
    }
    Ok(())
}
