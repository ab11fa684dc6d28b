//! TLS settings from the flags. Certificate files are not read here, because they are read afresh on each
//! use.

use settings::flags::file;
use settings::{Allowed, Identity, Protocols, Suite, SuiteError, Tls, TlsSettings, Trust, Version};

use super::{Invalid, warn_adjusted};
use crate::flags::Flags;

pub(super) fn check_tls(flags: &Flags) -> Result<(), Invalid> {
    let (min, max) = (&flags.tls_min_version, &flags.tls_max_version);
    if tls_version(min, Version::Tls12)? > tls_version(max, Version::Tls13)? {
        return Err(Invalid::TlsVersions(min.clone(), max.clone()));
    }
    if min == "TLS1.3" && !flags.cipher_suites.is_empty() {
        return Err(Invalid::TlsCiphers);
    }
    Suite::warn_of_unsafe("--cipher-suites", &flags.cipher_suites);
    Ok(())
}

pub(super) fn client_tls(flags: &Flags) -> Result<Tls, Invalid> {
    let (names, hostnames) = (&flags.client_cert_allowed_cn, &flags.client_cert_allowed_hostname);
    Ok(Tls {
        settings: TlsSettings {
            identity: identity(&flags.cert_file, &flags.key_file),
            // The server never connects to its clients, so the client-facing TLS settings need no client
            // certificate.
            client_identity: None,
            trust: trust(&flags.trusted_ca_file),
            requires_certificate: flags.client_cert_auth || !flags.trusted_ca_file.is_empty(),
            revoked: file(&flags.client_crl_file),
            allowed: allowed(names, hostnames, "client", flags.auto_tls || !flags.cert_file.is_empty())?,
            protocols: protocols(flags)?,
        },
        derived: None,
        auto: flags.auto_tls,
        client_cert_auth: flags.client_cert_auth,
        checks_address: false,
    })
}

pub(super) fn peer_tls(flags: &Flags) -> Result<Tls, Invalid> {
    let (names, hostnames) = (&flags.peer_cert_allowed_cn, &flags.peer_cert_allowed_hostname);
    Ok(Tls {
        settings: TlsSettings {
            identity: identity(&flags.peer_cert_file, &flags.peer_key_file),
            client_identity: identity(&flags.peer_client_cert_file, &flags.peer_client_key_file),
            trust: trust(&flags.peer_trusted_ca_file),
            requires_certificate: flags.peer_client_cert_auth || !flags.peer_trusted_ca_file.is_empty(),
            revoked: file(&flags.peer_crl_file),
            allowed: allowed(
                names,
                hostnames,
                "peer",
                flags.peer_auto_tls || !flags.peer_cert_file.is_empty(),
            )?,
            protocols: protocols(flags)?,
        },
        derived: None,
        auto: flags.peer_auto_tls,
        client_cert_auth: flags.peer_client_cert_auth,
        checks_address: !flags.peer_skip_client_san_verification,
    })
}

/// Pairs a certificate file with its key file. As in etcd, a missing file name is reported only when the pair
/// is used.
pub(super) fn identity(cert: &str, key: &str) -> Option<Identity> {
    let is_given = !cert.is_empty() || !key.is_empty();
    is_given.then(|| Identity { cert: cert.into(), key: key.into() })
}

pub fn trust(authorities: &str) -> Trust {
    file(authorities).map_or(Trust::System, Trust::Authorities)
}

/// Returns the common names or host names that a certificate must match. `side` is `client` or `peer`.
fn allowed(names: &[String], hostnames: &[String], side: &str, has_tls: bool) -> Result<Allowed, Invalid> {
    match (names, hostnames) {
        ([], []) => Ok(Allowed::Any),
        (names, []) => Ok(Allowed::CommonNames(names.to_vec())),
        ([], hostnames) => Ok(Allowed::Hostnames(hostnames.to_vec())),
        (names, _) if !has_tls => {
            let reason = "it excludes a list of allowed common names, but neither has an effect without TLS";
            warn_adjusted(&format!("{side}-cert-allowed-hostname"), reason);
            Ok(Allowed::CommonNames(names.to_vec()))
        }
        (cns, hostnames) => Err(Invalid::TlsAllowed { cns: cns.to_vec(), hostnames: hostnames.to_vec() }),
    }
}

pub fn tls_version(name: &str, default: Version) -> Result<Version, Invalid> {
    match name {
        "" => Ok(default),
        "TLS1.2" => Ok(Version::Tls12),
        "TLS1.3" => Ok(Version::Tls13),
        _ => Err(Invalid::TlsVersion(name.into())),
    }
}

fn protocols(flags: &Flags) -> Result<Protocols, Invalid> {
    // With a TLS secret in the environment, only the URLs show that TLS is used.
    let listened = [
        &flags.listen_peer_urls,
        &flags.listen_client_urls,
        &flags.listen_client_http_urls,
        &flags.listen_metrics_urls,
    ];
    let has_tls = flags.auto_tls
        || flags.peer_auto_tls
        || !flags.cert_file.is_empty()
        || !flags.peer_cert_file.is_empty()
        || listened.into_iter().flatten().any(|url| url.scheme().is_tls());
    let suites = match Suite::parse_list(&flags.cipher_suites) {
        Err(SuiteError::AllUnsafe) if !has_tls => Vec::new(),
        suites => suites.map_err(Invalid::TlsSuite)?,
    };
    Ok(Protocols {
        min: tls_version(&flags.tls_min_version, Version::Tls12)?,
        max: tls_version(&flags.tls_max_version, Version::Tls13)?,
        suites,
    })
}
