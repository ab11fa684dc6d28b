//! Reads certificates, keys, revocation lists and secrets from their files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, OnceLock};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use tracing::warn;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::certificate::{Certificate, serial_number};
use crate::chain::{Authorities, check_validity};
use crate::keys::signing_key;
use crate::pem::{self, PartKind, PemParts, quoted};
use crate::{Identity, Secrets, TlsError, secret};

/// The size limit of a file with certificates, a key or a revocation list. Such lists can be large.
const PEM_FILE_BYTES_MAX: u64 = 64 << 20;

/// Reads a file with certificates, a key or a revocation list.
pub fn read_pem_file(path: &Path) -> io::Result<Vec<u8>> {
    disk::read_file_at_most(path, PEM_FILE_BYTES_MAX)
}

/// Returns the cause and the fix for a file to which access was denied.
type PermissionHint = fn(&Path) -> &'static str;

/// A process that has dropped privileges can't read all files that its user can read, so the plain error
/// would be confusing.
static PERMISSION_HINT: OnceLock<PermissionHint> = OnceLock::new();

/// Sets the source of the text that is added to permission errors from now on.
pub fn set_permission_hint(hint: PermissionHint) {
    // If this function is called again, the first hint stays.
    let _ = PERMISSION_HINT.set(hint);
}

/// The contents of a set of files, read together. A file that could not be read has its error text instead.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Contents(BTreeMap<PathBuf, Result<Vec<u8>, String>>);

impl Contents {
    pub(crate) fn read(files: &BTreeSet<PathBuf>) -> Self {
        let cause = |file: &Path, error: io::Error| match PERMISSION_HINT.get() {
            Some(hint) if error.kind() == io::ErrorKind::PermissionDenied => {
                format!("{error}; {}", hint(file))
            }
            _ => error.to_string(),
        };
        let content = |file: &PathBuf| read_pem_file(file).map_err(|error| cause(file, error));
        Contents(files.iter().map(|file| (file.clone(), content(file))).collect())
    }

    /// The list of secrets in a file. No error contains any part of the file.
    pub(crate) fn secrets(&self, file: &Path) -> Result<Secrets, TlsError> {
        Secrets::parse(&self.secret_text(file)?).map_err(|fault| unusable(file, format!("it {fault}")))
    }

    /// Fails if a file does not have a list of secrets that can replace its list in `used`.
    pub(crate) fn check_secrets(&self, used: &Contents) -> Result<(), TlsError> {
        for file in self.0.keys() {
            let secrets = self.secrets(file)?;
            let replaces = secrets.check_replaces(&self.secret_text(file)?, &used.secrets(file)?);
            replaces.map_err(|fault| unusable(file, format!("it {fault}")))?;
            secrets.warn_of_oddity(secret::FILE_SOURCE);
        }
        Ok(())
    }

    fn secret_text(&self, file: &Path) -> Result<String, TlsError> {
        secret::decode(self.bytes_of(file)?).map_err(|error| unusable(file, error.to_string()))
    }

    fn parts_of(&self, file: &Path) -> Result<PemParts, TlsError> {
        self.bytes_of(file).map(pem::read)
    }

    fn bytes_of(&self, file: &Path) -> Result<&[u8], TlsError> {
        let unreadable =
            |cause: &str| TlsError::Unreadable { file: file.to_owned(), cause: cause.to_owned() };
        match self.0.get(file) {
            Some(Ok(content)) => Ok(content),
            Some(Err(cause)) => Err(unreadable(cause)),
            None => Err(unreadable("the file was not loaded (internal error)")),
        }
    }

    /// Fails if a file has a cut-off or damaged part, as happens while the file is being written. Damage that
    /// is already in `used`, the contents currently in use, is tolerated, so that a file with an old defect
    /// can still be reloaded.
    pub(crate) fn check_complete(&self, used: &Contents) -> Result<(), TlsError> {
        for file in self.0.keys() {
            let parts = self.parts_of(file)?;
            if !parts.is_as_whole_as(&used.parts_of(file).unwrap_or_default()) {
                return Err(unusable(file, parts.explain(PartKind::CutOff, file)));
            }
        }
        Ok(())
    }

    /// Reverts `files` to their contents in `used`. Returns whether any of them changed.
    pub(crate) fn restore(&mut self, files: &[&Path], used: &Contents) -> bool {
        let mut has_changed = false;
        for file in files {
            if let (Some(content), Some(used)) = (self.0.get_mut(*file), used.0.get(*file))
                && content != used
            {
                content.clone_from(used);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Loads the private key and the certificate chain of `identity`. The chain is sorted so that the key's
    /// own certificate comes first.
    pub(crate) fn identity(
        &self,
        identity: &Identity,
        provider: &CryptoProvider,
    ) -> Result<CertifiedKey, TlsError> {
        let parts = self.parts_of(&identity.key)?;
        let mut keys = vec![];
        for der in parts.private_keys() {
            keys.push(signing_key(der, provider).map_err(|cause| unusable(&identity.key, cause))?);
        }
        if keys.is_empty() {
            return Err(missing("key", &identity.key, &parts, PartKind::PrivateKey));
        }
        let certificates = self.certificates(&identity.cert)?;
        for key in keys {
            let public = key.public_key();
            let belongs_to_key = |der: &CertificateDer<'_>| {
                let certificate = Certificate::read(der).ok();
                certificate.is_some_and(|certificate| Some(&*certificate.key.info) == public.as_deref())
            };
            if let Some(place) = certificates.iter().position(belongs_to_key) {
                if let Ok(own) = Certificate::read(&certificates[place])
                    && !own.is_from_auto_tls()
                {
                    warn_of_problems(&identity.cert, &own);
                }
                return Ok(CertifiedKey::new(sort_chain(certificates, place), key));
            }
        }
        Err(match certificates.iter().find_map(|der| Certificate::read(der).err()) {
            Some(cause) => unusable(&identity.cert, cause.to_string()),
            None => TlsError::Mismatch(identity.clone()),
        })
    }

    /// The trusted certificates in a file. Damaged blocks are skipped, but a certificate that can't be parsed
    /// is an error.
    pub(crate) fn authorities(&self, file: &Path) -> Result<Arc<Authorities>, TlsError> {
        let mut authorities = vec![];
        for der in self.certificates(file)? {
            let certificate = Certificate::read(&der).map_err(|cause| unusable(file, cause.to_string()))?;
            if !certificate.can_sign_certificates() {
                warn!(
                    file = %file.display(),
                    certificate = certificate.name(),
                    "this trusted certificate is not a CA: it is accepted itself, but certificates signed by \
                     it are rejected"
                );
            }
            warn_of_problems(file, &certificate);
            authorities.push(certificate);
        }
        Ok(Arc::new(Authorities::new(authorities)))
    }

    /// The certificates in a file, at least one. Damaged blocks are skipped with a warning.
    fn certificates(&self, file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let parts = self.parts_of(file)?;
        let certificates = parts.certificates();
        if certificates.is_empty() {
            return Err(missing("certificate", file, &parts, PartKind::Certificate));
        }
        if !parts.is_whole() {
            let cause = parts.explain(PartKind::CutOff, file);
            warn!(file = %file.display(), "not all certificates can be read: {cause}");
        }
        Ok(certificates)
    }

    /// The serial numbers on all revocation lists in a file. Every list must be readable, because skipping
    /// one would accept the certificates that it revokes.
    pub(crate) fn revoked(&self, file: &Path) -> Result<BTreeSet<Vec<u8>>, TlsError> {
        let parts = self.parts_of(file)?;
        let no_list = |cause: String| TlsError::NoRevocations { file: file.to_owned(), cause };
        if !parts.is_whole() || parts.of(PartKind::RevocationList).next().is_none() {
            return Err(no_list(parts.explain(PartKind::RevocationList, file)));
        }
        let mut serials = BTreeSet::new();
        for der in parts.of(PartKind::RevocationList) {
            serials.extend(revoked_serials(der).ok_or_else(|| no_list("the list is malformed".into()))?);
        }
        Ok(serials)
    }
}

/// The serial numbers in a revocation list. `None` if it is malformed.
fn revoked_serials(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (_, list) = CertificateRevocationList::from_der(der).ok()?;
    let revoked = list.iter_revoked_certificates();
    Some(revoked.map(|revoked| serial_number(revoked.raw_serial())).collect())
}

/// Logs a warning if a certificate is not valid now or has a weak key.
fn warn_of_problems(file: &Path, certificate: &Certificate) {
    let (file, name) = (file.display(), certificate.name());
    let now = tasks::unix_time().as_secs() as i64;
    if let Err(refusal) = check_validity(certificate, now) {
        warn!(
            %file,
            certificate = name,
            error = %refusal,
            "this certificate is not valid now and will be rejected"
        );
    }
    if certificate.key.small_rsa().is_some() {
        warn!(
            %file,
            certificate = name,
            "this certificate has an RSA key of less than 2048 bits, which can be broken"
        );
    }
}

/// Sorts certificates into the order that all clients understand: the leaf certificate (`rest[place]`), then
/// its issuer, then the issuer's issuer and so on, and finally the unrelated ones.
fn sort_chain(mut rest: Vec<CertificateDer<'static>>, place: usize) -> Vec<CertificateDer<'static>> {
    let mut chain = vec![rest.remove(place)];
    let read = |der: &CertificateDer<'_>| Certificate::read(der).ok();
    while let Some(last) = chain.last().and_then(read) {
        let is_issuer =
            |der: &CertificateDer<'_>| read(der).is_some_and(|other| other.subject == last.issuer);
        match rest.iter().position(is_issuer) {
            Some(place) => chain.push(rest.remove(place)),
            None => break,
        }
    }
    chain.extend(rest);
    chain
}

/// The authorities that the operating system trusts, without those that can't be parsed. As in Go, they are
/// read once per process.
pub(crate) fn system_authorities() -> Arc<Authorities> {
    static SYSTEM: LazyLock<Arc<Authorities>> = LazyLock::new(|| {
        let certificates = rustls_native_certs::load_native_certs().certs;
        let readable = certificates.iter().filter_map(|der| Certificate::read(der).ok());
        Arc::new(Authorities::new(readable.collect()))
    });
    SYSTEM.clone()
}

/// Advice for an error message: two `openssl` commands that show whether a key and a certificate belong
/// together.
pub(crate) fn comparison_commands(identity: &Identity) -> String {
    format!(
        "`openssl x509 -in {} -noout -pubkey` and `openssl pkey -in {} -pubout` must print the same",
        quoted(&identity.cert),
        quoted(&identity.key)
    )
}

fn missing(what: &'static str, file: &Path, parts: &PemParts, wanted: PartKind) -> TlsError {
    TlsError::Missing { what, file: file.to_owned(), cause: parts.explain(wanted, file) }
}

fn unusable(file: &Path, cause: String) -> TlsError {
    let file = file.to_owned();
    TlsError::Unusable { file, cause }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEQUENCE: u8 = 0x30;
    const SET: u8 = 0x31;

    /// DER with less than 128 bytes of content.
    fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        [&[tag, content.len() as u8], &content[..]].concat()
    }

    /// A revocation list whose revoked certificates have this tag.
    fn list(tag: u8) -> Vec<u8> {
        let time = element(0x17, &[b"300101000000Z"]);
        let revoked = [&[2, 1, 7][..], &[2, 2, 0, 0x80]].map(|serial| element(SEQUENCE, &[serial, &time]));
        let ed25519 = element(SEQUENCE, &[&[6, 3, 0x2b, 101, 112]]);
        let (issuer, signature) = (element(SEQUENCE, &[]), [3, 1, 0]);
        let revoked = element(tag, &[&revoked.concat()]);
        let signed = element(SEQUENCE, &[&ed25519, &issuer, &time, &time, &revoked]);
        element(SEQUENCE, &[&signed, &ed25519, &signature])
    }

    #[test]
    fn revocation_list_with_an_unknown_part_is_malformed() {
        assert_eq!(revoked_serials(&list(SEQUENCE)), Some(vec![vec![7], vec![0x80]]));
        assert_eq!(revoked_serials(&list(SET)), None);
    }
}
