//! Reads the secrets from which members derive their certificate authorities (module `derived`).
//!
//! Any client of a port sees a signature of its authority, and can test guesses of the secret offline. So a
//! text that was probably not meant as a secret is refused. No error contains any part of the text.

use std::io;
use std::path::{Path, PathBuf};
use std::{env, fmt};

use crate::IssueError;

/// The name does not begin with `ETCD_`, because etcd logs the values of such variables.
pub const SECRET_VARIABLE: &str = "KEELSON_TLS_SECRET";
pub(crate) const FILE_SOURCE: &str = "the file of --tls-secret-file";

/// In hexadecimal, this many characters have 128 bits.
const CHARACTERS_MIN: usize = 32;
/// A rotation needs two secrets. Each one lengthens every handshake between members.
const SECRETS_MAX: usize = 8;
/// A longer file is refused, because it is some other file, or a device without an end.
const FILE_BYTES_MAX: u64 = 16 << 10;

/// Why the secrets can't be used.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("{SECRET_VARIABLE} and --tls-secret-file are both set; unset one of them")]
    BothSet,
    #[error("{SECRET_VARIABLE} is the name of a file; set it to the secret itself, or use --tls-secret-file")]
    FileAsSecret,
    /// The path is left out, because it may be the secret itself.
    #[error("cannot read {FILE_SOURCE}: {0}{advice}", advice = advice_for(.0))]
    Unreadable(#[from] io::Error),
    #[error("{place} {fault}")]
    Invalid { place: &'static str, fault: SecretFault },
}

fn advice_for(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "; make the file readable by the user that runs this program",
        _ => "",
    }
}

/// The reason why a list of secrets is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretFault {
    #[error("is empty; create a secret with `etcdutl tls keygen FILE`")]
    Empty,
    #[error("has a reference to a variable that was not expanded; define that variable, or write the secret")]
    Unexpanded,
    #[error("has quotation marks around a secret; remove them")]
    Quoted,
    #[error("is not text; create a secret with `etcdutl tls keygen FILE`")]
    NotText,
    #[error(
        "has a secret of fewer than {CHARACTERS_MIN} characters, which could be guessed (commas and white \
         space separate secrets); create one with `etcdutl tls keygen FILE`"
    )]
    Short,
    #[error("has more than {SECRETS_MAX} secrets; remove those that no member has in first place")]
    TooMany,
}

/// The reason why a valid list of secrets must not replace the one in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChangeFault {
    #[error("is cut off within one of the secrets in use")]
    CutOff,
    #[error("has none of the secrets in use; a rotation adds the new secret before it removes the old one")]
    Unrelated,
}

/// One or more secrets. The first signs, and all are trusted. `Debug` does not show them.
pub struct Secrets(Vec<String>);

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets(..)")
    }
}

impl Secrets {
    /// Reads `file` or [`SECRET_VARIABLE`]. Returns `None` if neither is set.
    pub fn load(file: Option<&Path>) -> Result<Option<Self>, SecretError> {
        let (place, text) = match (env::var_os(SECRET_VARIABLE), file) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => return Err(SecretError::BothSet),
            (Some(value), None) if Path::new(&value).is_file() => return Err(SecretError::FileAsSecret),
            (Some(value), None) => (SECRET_VARIABLE, value.to_string_lossy().into_owned()),
            (None, Some(file)) => (FILE_SOURCE, read_text(file)?),
        };
        let secrets = Secrets::parse(&text).map_err(|fault| SecretError::Invalid { place, fault })?;
        secrets.warn_of_oddity(place);
        Ok(Some(secrets))
    }

    /// Like [`Self::load`], for a tool that runs in a member's environment: `file` defaults to
    /// `ETCD_TLS_SECRET_FILE`.
    pub fn load_for_tool(file: Option<PathBuf>) -> Result<Option<Self>, SecretError> {
        let of_member = env::var_os("ETCD_TLS_SECRET_FILE").filter(|path| !path.is_empty());
        Secrets::load(file.or(of_member.map(PathBuf::from)).as_deref())
    }

    /// Parses secrets that are separated by commas or white space.
    pub fn parse(text: &str) -> Result<Self, SecretFault> {
        // Files that were joined may have a byte-order mark before each secret.
        let is_separator = |letter: char| letter.is_whitespace() || matches!(letter, ',' | '\u{feff}');
        let secrets: Vec<_> = text.split(is_separator).filter(|secret| !secret.is_empty()).collect();
        secrets.iter().copied().try_for_each(check)?;

        match secrets.len() {
            0 => Err(SecretFault::Empty),
            1..=SECRETS_MAX => Ok(Secrets(secrets.into_iter().map(str::to_owned).collect())),
            _ => Err(SecretFault::TooMany),
        }
    }

    /// Checks that a running member can change from the list `present` to this one, which was parsed from
    /// `text`. A member with an unrelated list would refuse all other members at once.
    pub(crate) fn check_replaces(&self, text: &str, present: &Secrets) -> Result<(), ChangeFault> {
        // The first half of a secret is long enough to be valid, but no separator follows it.
        let unfinished =
            self.0.last().filter(|last| text.ends_with(last.as_str()) && !present.0.contains(last));
        let is_cut_off =
            unfinished.is_some_and(|last| present.0.iter().any(|known| known.starts_with(last.as_str())));

        if is_cut_off {
            Err(ChangeFault::CutOff)
        } else if !self.0.iter().any(|secret| present.0.contains(secret)) {
            Err(ChangeFault::Unrelated)
        } else {
            Ok(())
        }
    }

    /// `place` names the source of the secrets.
    pub(crate) fn warn_of_oddity(&self, place: &str) {
        if let Some(reason) = self.0.iter().find_map(|secret| oddity(secret)) {
            tracing::warn!(place, reason, "the TLS secret is probably not the intended one");
        }
    }

    pub(crate) fn first(&self) -> &str {
        &self.0[0]
    }

    pub(crate) fn all(&self) -> &[String] {
        &self.0
    }
}

/// Returns a new secret: 256 random bits in hexadecimal, which needs no quoting anywhere.
pub fn generate_secret() -> Result<String, IssueError> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| IssueError::Cryptography)?;
    Ok(hex(&bytes))
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}

fn read_text(file: &Path) -> io::Result<String> {
    let bytes = disk::read_file_at_most(file, FILE_BYTES_MAX).map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => too_long(),
        _ => error,
    })?;
    decode(&bytes)
}

/// Converts the content of a file of secrets to text.
pub(crate) fn decode(bytes: &[u8]) -> io::Result<String> {
    if bytes.len() as u64 > FILE_BYTES_MAX { Err(too_long()) } else { types::text::decode(bytes) }
}

fn too_long() -> io::Error {
    io::Error::other("it is too long for a file of secrets")
}

fn check(secret: &str) -> Result<(), SecretFault> {
    const QUOTES: [char; 2] = ['"', '\''];
    if secret.contains(|letter: char| letter.is_control() || letter == char::REPLACEMENT_CHARACTER) {
        Err(SecretFault::NotText)
    } else if is_unexpanded(secret) {
        Err(SecretFault::Unexpanded)
    } else if secret.starts_with(QUOTES) || secret.ends_with(QUOTES) {
        Err(SecretFault::Quoted)
    } else if secret.chars().count() < CHARACTERS_MIN {
        Err(SecretFault::Short)
    } else {
        Ok(())
    }
}

/// Returns why `secret` looks like a mistake, if it does. Such a secret is still used unchanged, because a
/// running cluster may depend on it.
fn oddity(secret: &str) -> Option<&'static str> {
    // Base64 may begin with a slash too, but nearly always has a plus or padding.
    let is_path = secret.starts_with(['/', '.', '~'])
        && secret.matches('/').count() > 1
        && !secret.contains(['+', '=']);
    if !secret.is_ascii() {
        Some(
            "it has a character outside ASCII, such as a curly quote, a full-width comma or an invisible one",
        )
    } else if secret.contains("TLS_SECRET") {
        Some("it includes the name of its variable")
    } else if secret.contains('`') {
        Some("it has a backtick")
    } else if secret.contains(';') {
        Some("it has a semicolon, which does not separate secrets as a comma does")
    } else if is_path {
        Some("it looks like the path of a file, and as a secret it could be guessed; see --tls-secret-file")
    } else {
        None
    }
}

/// Whether `secret` has a placeholder of a shell, of Kubernetes or of a template.
fn is_unexpanded(secret: &str) -> bool {
    let is_name = |name: &str| name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
    let is_variable = secret.strip_prefix('$').is_some_and(is_name);
    is_variable || ["${", "$(", "{{"].iter().any(|opening| secret.contains(opening))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "0123456789abcdef0123456789abcdef";
    const B: &str = "q+Zr/8$kW3nT0vYx1LmB7cJd5HsE9uGa=";

    #[test]
    fn tls_secrets_are_separated_by_commas_or_white_space() {
        for text in [format!("{A},{B}"), format!(" {A}, {B},"), format!("\u{feff}{A}\r\n\u{feff}{B}\r\n")] {
            assert_eq!(Secrets::parse(&text).unwrap().all(), [A, B]);
        }
    }

    #[test]
    fn tls_secret_that_could_be_guessed_or_misread_is_refused() {
        let name = "THE_SHARED_TLS_SECRET_OF_THE_WHOLE_CLUSTER";
        for (text, fault) in [
            (" ,\n".to_owned(), SecretFault::Empty),
            (A[1..].to_owned(), SecretFault::Short),
            ("é".repeat(31), SecretFault::Short),
            (format!("{A},old"), SecretFault::Short),
            (format!("${name}"), SecretFault::Unexpanded),
            (format!("{A}${{PASSWORD}}"), SecretFault::Unexpanded),
            (format!("{A},$({name})"), SecretFault::Unexpanded),
            ("{{ .Values.secret }}".to_owned(), SecretFault::Unexpanded),
            (format!("\"{A},{B}\""), SecretFault::Quoted),
            ("\0".repeat(64), SecretFault::NotText),
            ([A; 9].join(","), SecretFault::TooMany),
        ] {
            assert_eq!(Secrets::parse(&text).unwrap_err(), fault, "{text}");
        }
    }

    #[test]
    fn suspicious_tls_secret_is_accepted_with_a_warning() {
        for text in [
            format!("KEELSON_TLS_SECRET={A}"),
            format!("“{A}”"),
            format!("`{A}`"),
            format!("\u{200b}{A}"),
            format!("{A};{A}"),
            format!("{A}，{A}"),
            "/run/secrets/keelson/the-tls-secret.txt".to_owned(),
        ] {
            assert_eq!(Secrets::parse(&text).unwrap().first(), text);
            assert!(oddity(&text).is_some(), "{text}");
        }
        assert_eq!([A, B, "/Zr/8kW3nT0vYx1LmB7cJd5HsE9uGaqq="].map(oddity), [None; 3]);
    }

    #[test]
    fn generated_tls_secrets_are_valid_and_differ() {
        let secret = generate_secret().unwrap();
        assert!(!format!("{:?}", Secrets::parse(&secret).unwrap()).contains(&secret));
        assert_ne!(secret, generate_secret().unwrap());
    }
}
