//! TLS versions, and cipher suites by the names that Go has for them.

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CipherSuiteCommon, CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, SupportedCipherSuite, SupportedProtocolVersion, Tls12CipherSuite};
use thiserror::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    Tls12,
    Tls13,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocols {
    pub min: Version,
    pub max: Version,
    /// The allowed cipher suites for TLS 1.2; an empty list allows all. The TLS 1.3 suites are always
    /// allowed.
    pub suites: Vec<Suite>,
}

impl Default for Protocols {
    fn default() -> Self {
        Protocols { min: Version::Tls12, max: Version::Tls13, suites: vec![] }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suite(CipherSuite);

/// Why a configured cipher suite is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SuiteError {
    #[error("unexpected TLS cipher suite {0:?}")]
    Unknown(String),
    /// Every listed suite is insecure. Go supports these suites, but Keelson doesn't.
    #[error(
        "all TLS cipher suites of the list are insecure and not supported; add one with ECDHE and GCM or \
         CHACHA20, such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    )]
    AllUnsafe,
}

/// Cipher suites of TLS 1.3, which are always allowed. A configured list that names only these disables TLS
/// 1.2.
const TLS13_NAMES: [(&str, CipherSuite); 3] = [
    ("TLS_AES_128_GCM_SHA256", CipherSuite::TLS13_AES_128_GCM_SHA256),
    ("TLS_AES_256_GCM_SHA384", CipherSuite::TLS13_AES_256_GCM_SHA384),
    ("TLS_CHACHA20_POLY1305_SHA256", CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
];

/// Insecure cipher suites that Go supports: those with RC4 or CBC, and those without forward secrecy.
const UNSAFE_NAMES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// The cipher suites of TLS 1.2 without a limit on the records of a connection, as in Go.
///
/// rustls uses a key of AES-GCM for 2^24 records. TLS 1.3 then changes the key, which TLS 1.2 can't do. There
/// rustls discards all further output but leaves the socket open, so some clients would wait forever.
static TLS12_SUITES: LazyLock<Vec<Tls12CipherSuite>> = LazyLock::new(|| {
    let without_limit = |suite: &SupportedCipherSuite| match *suite {
        SupportedCipherSuite::Tls12(suite) => Some(Tls12CipherSuite {
            common: CipherSuiteCommon { confidentiality_limit: u64::MAX, ..suite.common },
            ..*suite
        }),
        SupportedCipherSuite::Tls13(_) => None,
    };
    aws_lc_rs::DEFAULT_CIPHER_SUITES.iter().filter_map(without_limit).collect()
});

impl Suite {
    pub fn name(self) -> &'static str {
        self.0.as_str().unwrap_or_default()
    }

    /// Parses a list of cipher suite names, skipping the insecure ones. Fails if all are insecure, because
    /// the resulting empty list would allow all suites.
    pub fn parse_list(names: &[String]) -> Result<Vec<Self>, SuiteError> {
        let safe = names.iter().filter(|name| !UNSAFE_NAMES.contains(&name.as_str()));
        let suites = safe.map(|name| Suite::parse(name)).collect::<Result<Vec<_>, _>>()?;
        if suites.is_empty() && !names.is_empty() { Err(SuiteError::AllUnsafe) } else { Ok(suites) }
    }

    /// Logs the names that [`parse_list`](Self::parse_list) leaves out, if there are any.
    pub fn warn_of_unsafe(flag: &str, names: &[String]) {
        let names = names.iter().map(String::as_str);
        let ignored: Vec<_> = names.filter(|name| UNSAFE_NAMES.contains(name)).collect();
        if !ignored.is_empty() {
            tracing::warn!(
                flag,
                ignored = ignored.join(","),
                "insecure cipher suites are not supported and are ignored"
            );
        }
    }

    /// Finds a cipher suite by its name. The two ChaCha20 suites are also accepted under their old names,
    /// without `_SHA256`.
    fn parse(name: &str) -> Result<Self, SuiteError> {
        let whole = match name {
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" | "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" => {
                format!("{name}_SHA256")
            }
            name => name.to_owned(),
        };
        if let Some((_, suite)) = TLS13_NAMES.iter().find(|(known, _)| *known == whole) {
            return Ok(Suite(*suite));
        }
        let older = aws_lc_rs::ALL_CIPHER_SUITES.iter().filter(|suite| suite.tls13().is_none());
        let suites = older.map(SupportedCipherSuite::suite);
        let mut named = suites.filter(|suite| suite.as_str() == Some(&whole));
        named.next().map(Suite).ok_or_else(|| SuiteError::Unknown(name.to_owned()))
    }
}

impl Protocols {
    /// The cryptography provider, restricted to the allowed cipher suites.
    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = aws_lc_rs::default_provider();
        provider.cipher_suites.retain(|suite| suite.tls13().is_some());
        provider.cipher_suites.extend(TLS12_SUITES.iter().map(SupportedCipherSuite::Tls12));

        let allowed = |suite: &SupportedCipherSuite| {
            suite.tls13().is_some() || self.suites.is_empty() || self.suites.contains(&Suite(suite.suite()))
        };
        provider.cipher_suites.retain(allowed);
        // Prefer AES-128, as Go does. AES-256, which rustls would offer first, takes 14 rounds instead of 10.
        provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        Arc::new(provider)
    }

    /// The allowed TLS versions that have at least one allowed cipher suite.
    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let suites = self.provider().cipher_suites.clone();
        let mut versions = vec![];
        if self.max >= Version::Tls13 {
            versions.push(&TLS13);
        }
        if self.min <= Version::Tls12 && suites.iter().any(|suite| suite.tls13().is_none()) {
            versions.push(&TLS12);
        }
        versions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_suites_have_go_names_and_insecure_ones_are_left_out() {
        for name in [
            "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
            "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
            "TLS_AES_128_GCM_SHA256",
        ] {
            assert!(Suite::parse(name).is_ok(), "{name}");
        }
        let mut names = UNSAFE_NAMES.map(String::from).to_vec();
        assert_eq!(Suite::parse_list(&names), Err(SuiteError::AllUnsafe));
        let safe = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        names.push(safe.into());
        assert_eq!(Suite::parse_list(&names), Ok(vec![Suite::parse(safe).unwrap()]));
        assert_eq!(Suite::parse_list(&[]), Ok(vec![]));
        let unknown = Suite::parse("TLS13_AES_128_GCM_SHA256").unwrap_err();
        assert_eq!(unknown.to_string(), "unexpected TLS cipher suite \"TLS13_AES_128_GCM_SHA256\"");
    }

    #[test]
    fn tls_versions_need_an_allowed_cipher_suite() {
        let versions = |min, max, suites: &[&str]| {
            let suites = suites.iter().map(|name| Suite::parse(name).unwrap()).collect();
            let protocols = Protocols { min, max, suites };
            protocols.versions()
        };
        use Version::{Tls12, Tls13};
        assert_eq!(versions(Tls12, Tls13, &[]), [&TLS13, &TLS12]);
        assert_eq!(versions(Tls12, Tls12, &[]), [&TLS12]);
        assert_eq!(versions(Tls13, Tls13, &[]), [&TLS13]);
        assert_eq!(versions(Tls12, Tls13, &["TLS_AES_128_GCM_SHA256"]), [&TLS13]);
        let one = ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"];
        assert_eq!(versions(Tls12, Tls13, &one), [&TLS13, &TLS12]);
        let suites = one.map(|name| Suite::parse(name).unwrap()).to_vec();
        let provider = Protocols { suites, ..Protocols::default() }.provider();
        let of_tls12 = provider.cipher_suites.iter().filter(|suite| suite.tls13().is_none());
        assert_eq!(of_tls12.count(), 1);
    }

    #[test]
    fn tls12_connections_have_no_limit_of_records() {
        let limit = |suite: &SupportedCipherSuite| match suite {
            SupportedCipherSuite::Tls12(suite) => Some(suite.common.confidentiality_limit),
            SupportedCipherSuite::Tls13(_) => None,
        };
        let provider = Protocols::default().provider();
        let limits: Vec<_> = provider.cipher_suites.iter().filter_map(limit).collect();
        assert_eq!(limits, [u64::MAX; 6]);
    }
}
