//! Error texts for failed handshakes. They are Go's, because operators and scripts search for them.

use std::cell::RefCell;
use std::fmt;
use std::io;

use rustls::{AlertDescription, CertificateError, Error, PeerMisbehaved};

use crate::chain::CertificateRefusal;
use crate::signature::BadSignature;

tokio::task_local! {
    /// Why a certificate was rejected in the current handshake. Stored here because rustls passes on only the
    /// kind of error, which selects the TLS alert.
    static REFUSAL: RefCell<Option<CertificateRefusal>>;
}

/// The error of a handshake that failed because of a certificate, with the reason.
#[derive(Debug)]
struct Refused {
    error: io::Error,
    refusal: CertificateRefusal,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.refusal.fmt(f)
    }
}

impl std::error::Error for Refused {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.error)
    }
}

/// Stores why a certificate was rejected, so that [`with_reason`] can add it to the handshake's error.
pub(crate) fn store_reason(refusal: CertificateRefusal) {
    // This fails if the handshake runs outside `with_reason`, in which case nothing would read the reason.
    let _ = REFUSAL.try_with(|noted| noted.replace(Some(refusal)));
}

/// Runs a handshake, and adds the reason that was stored by [`store_reason`] to its error.
pub(crate) async fn with_reason<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let noted = async {
        handshake.await.map_err(|error| match REFUSAL.with(RefCell::take) {
            Some(refusal) => io::Error::new(error.kind(), Refused { error, refusal }),
            None => error,
        })
    };
    REFUSAL.scope(RefCell::default(), noted).await
}

/// The rustls error that an I/O error contains, if any.
pub fn cause(error: &io::Error) -> Option<&Error> {
    let inner = error.get_ref()?;
    match inner.downcast_ref::<Refused>() {
        Some(refused) => cause(&refused.error),
        None => inner.downcast_ref(),
    }
}

/// Formats a connection's error, in Go's wording for the common TLS failures.
pub fn describe(error: &io::Error) -> String {
    if let Some(refused) = error.get_ref().and_then(|inner| inner.downcast_ref::<Refused>()) {
        return refused.to_string();
    }
    match cause(error) {
        Some(Error::AlertReceived(alert)) => format!("remote error: tls: {}", alert_text(*alert)),
        Some(Error::NoCertificatesPresented) => "tls: client didn't provide a certificate".into(),
        // Only the allowlist check (`check_allowed`) returns `NotValidForName` without a list of names.
        Some(Error::InvalidCertificate(CertificateError::NotValidForName)) => {
            "client certificate authentication failed".into()
        }
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "x509: certificate signed by unknown authority".into()
        }
        Some(Error::InvalidCertificate(CertificateError::Revoked)) => "transport: certificate revoked".into(),
        Some(Error::InvalidMessage(_)) => "tls: first record does not look like a TLS handshake".into(),
        Some(Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName)) => {
            "tls: the client's server name (SNI) is not a valid host name; it must have no port, its last \
             label must not be a number, and no label may begin or end with a hyphen"
                .into()
        }
        Some(cause) => format!("tls: {cause}"),
        None => error.to_string(),
    }
}

/// A defect of a certificate that trusting a different authority would not fix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    KeyUsage,
    InsecureAlgorithm,
    Encoding,
}

impl Flaw {
    /// Recognizes a flaw in an error text from [`describe`], for callers that have only the text.
    pub fn from_description(text: &str) -> Option<Self> {
        let texts = [
            (Flaw::KeyUsage, CertificateRefusal::Purpose.to_string()),
            (Flaw::InsecureAlgorithm, BadSignature::Insecure("").to_string()),
            (Flaw::Encoding, CertificateError::BadEncoding.to_string()),
        ];
        texts.into_iter().find_map(|(flaw, part)| text.contains(&part).then_some(flaw))
    }
}

/// Go's texts for the alerts that are common.
fn alert_text(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::UnknownCA => "unknown certificate authority".into(),
        AlertDescription::BadCertificate => "bad certificate".into(),
        AlertDescription::CertificateRequired => "certificate required".into(),
        AlertDescription::CertificateRevoked => "revoked certificate".into(),
        AlertDescription::CertificateExpired => "expired certificate".into(),
        AlertDescription::CertificateUnknown => "unknown certificate".into(),
        AlertDescription::HandshakeFailure => "handshake failure".into(),
        AlertDescription::ProtocolVersion => "protocol version not supported".into(),
        other => format!("{other:?}"),
    }
}
