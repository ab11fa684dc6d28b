//! Finds, for each file in use, the certificate whose end will make handshakes fail first.

use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;

use crate::chain::format_time;
use crate::{Authorities, Certificate};

/// The validity of the certificate that ends first in a file. It describes the content in use, which is
/// older than the file's if a renewal could not be loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    pub file: PathBuf,
    pub subject: String,
    /// The first and the last second of the validity, as Unix time.
    pub not_before: i64,
    pub not_after: i64,
}

/// The expiries of a server's files.
#[derive(Clone, Debug, Default)]
pub struct Expiries {
    pub identity: Option<Expiry>,
    pub authorities: Option<Expiry>,
}

impl Expiry {
    /// The end in RFC 3339 format.
    pub fn end(&self) -> String {
        format_time(self.not_after)
    }

    /// `chain` begins with the certificate of the key.
    pub(crate) fn of_identity(file: &Path, chain: &[CertificateDer<'_>]) -> Option<Self> {
        Self::earliest(file, linked(chain).iter())
    }

    /// Bundles often keep authorities that nothing depends on any more. So an authority is skipped if the
    /// file has a renewal of it. One that has ended before `now` counts only if it has signed `own_chain`, or
    /// if all have ended.
    pub(crate) fn of_authorities(
        file: &Path,
        authorities: &Authorities,
        own_chain: &[CertificateDer<'_>],
        now: i64,
    ) -> Option<Self> {
        let own_chain = linked(own_chain);
        let have_all_ended = authorities.iter().all(|authority| authority.not_after < now);
        let counts = |authority: &&Certificate| {
            let is_renewal =
                |other: &Certificate| other.key == authority.key && other.not_after > authority.not_after;
            let is_renewed = authorities.of(&authority.subject).any(is_renewal);
            let is_own_issuer = own_chain.iter().any(|own| is_issuer(authority, own));
            !is_renewed && (authority.not_after >= now || is_own_issuer || have_all_ended)
        };
        Self::earliest(file, authorities.iter().filter(counts))
    }

    fn earliest<'a>(file: &Path, certificates: impl Iterator<Item = &'a Certificate>) -> Option<Self> {
        let first = certificates.min_by_key(|certificate| certificate.not_after)?;
        Some(Expiry {
            file: file.to_owned(),
            subject: first.name(),
            not_before: first.not_before,
            not_after: first.not_after,
        })
    }
}

/// The first certificate of a sorted chain, and the intermediate authorities above it. A root is left out,
/// because the other end uses its own copy.
fn linked(chain: &[CertificateDer<'_>]) -> Vec<Certificate> {
    let mut linked: Vec<Certificate> = Vec::new();
    for next in chain.iter().filter_map(|der| Certificate::read(der).ok()) {
        let is_root = next.subject == next.issuer;
        if linked.last().is_none_or(|last| is_issuer(&next, last) && !is_root) {
            linked.push(next);
        }
    }
    linked
}

fn is_issuer(authority: &Certificate, signed: &Certificate) -> bool {
    let key_ids = authority.key_id.as_ref().zip(signed.issuer_key_id.as_ref());
    authority.subject == signed.issuer && key_ids.is_none_or(|(own, wanted)| own == wanted)
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;

    use super::*;
    use crate::{IssuedCertificate, NewCertificate};

    fn authority(name: &str, end: i64, issuer: Option<&IssuedCertificate>) -> IssuedCertificate {
        NewCertificate::authority(name, 0..end).issue(issuer).unwrap()
    }

    fn member(end: i64, issuer: &IssuedCertificate) -> CertificateDer<'static> {
        NewCertificate::member("member", &[], 0..end).issue(Some(issuer)).unwrap().parsed().unwrap().der
    }

    #[test]
    fn expiry_of_a_chain_includes_only_its_intermediate_authorities() {
        let root = authority("root", 100, None);
        let intermediate = authority("intermediate", 200, Some(&root));
        let unrelated = authority("unrelated", 50, Some(&root));
        let above = [&intermediate, &root, &unrelated].map(|issued| issued.parsed().unwrap().der);

        for (end, subject) in [(150, "member"), (300, "intermediate")] {
            let chain = [&[member(end, &intermediate)], &above[..]].concat();
            assert_eq!(Expiry::of_identity(Path::new("file"), &chain).unwrap().subject, subject);
        }
    }

    #[test]
    fn expiry_of_a_bundle_skips_renewed_and_abandoned_authorities() {
        let own = authority("own", 200, None);
        let same_key = KeyPair::from_pem(&own.key_pem()).unwrap();
        let renewed = NewCertificate::authority("own", 0..900).issue_for(same_key, None).unwrap();
        let same_name = authority("own", 800, None);
        let other = authority("other", 100, None);
        let end = |bundle: &[&IssuedCertificate], now| {
            let bundle = Authorities::new(bundle.iter().map(|issued| issued.parsed().unwrap()).collect());
            Expiry::of_authorities(Path::new("file"), &bundle, &[member(999, &own)], now).unwrap().not_after
        };

        assert_eq!(end(&[&own, &other], 50), 100);
        assert_eq!(end(&[&own, &other], 150), 200);
        assert_eq!(end(&[&other], 150), 100);
        assert_eq!(end(&[&own, &renewed], 150), 900);
        assert_eq!(end(&[&own, &same_name], 250), 200);
    }
}
