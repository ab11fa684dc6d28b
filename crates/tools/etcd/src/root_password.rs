//! Reads `ETCD_ROOT_PASSWORD`, with which the bootstrap members of a cluster create the user `root`. This
//! serves platforms that can set environment variables but can't run commands after startup. Alternatively,
//! `ETCD_ROOT_PASSWORD_FILE` names a file with the password, such as a mounted secret. Neither is a flag,
//! because every user of the machine can read command lines.
//!
//! A byte-order mark before the password and line breaks after it are ignored, because editors and `echo` add
//! them. Spaces are part of the password.

use std::env::{self, VarError};
use std::fs::File;
use std::io::{self, Read};

use settings::{ClusterState, Config, Password};
use thiserror::Error;
use tracing::warn;
use types::text;

pub const PASSWORD: &str = "ETCD_ROOT_PASSWORD";

pub const PASSWORD_FILE: &str = "ETCD_ROOT_PASSWORD_FILE";

/// The maximum password length in bytes, which is bcrypt's limit.
const BYTES_MAX: usize = 72;

/// The maximum number of bytes read from the password file. Any valid password fits, even with line breaks
/// and in UTF-16.
const FILE_BYTES_MAX: u64 = 4096;

#[derive(Debug, Error)]
pub enum PasswordError {
    #[error("{PASSWORD} and {PASSWORD_FILE} are both set; unset one of them")]
    BothSet,
    #[error("{0} is not valid UTF-8")]
    NotUtf8(&'static str),
    #[error("{0} contains no password; write one, or unset {0}")]
    Empty(&'static str),
    #[error("the password in {0} is longer than 72 bytes, which is the limit of bcrypt")]
    TooLong(&'static str),
    #[error("the password in {0} contains a zero byte, which is not allowed")]
    ZeroByte(&'static str),
    #[error("the password in {0} has fewer than {1} characters (--auth-min-password-length)")]
    TooShort(&'static str, usize),
    #[error("{PASSWORD_FILE}: {path}: {error}")]
    File { path: String, error: io::Error },
}

/// The password in the environment, if there is one.
///
/// An invalid password is an error only for a member that has no data and bootstraps a cluster, because etcd
/// ignores these variables and wrapper scripts use them for their own purposes. If an interrupted bootstrap
/// still needs the password, the server detects that later and refuses to start.
pub fn from_environment(config: &Config, has_data: bool) -> Result<Option<Password>, PasswordError> {
    let checked = password().and_then(|found| match found {
        Some((source, password))
            if !has_data && password.chars().count() < config.auth_min_password_length =>
        {
            Err(PasswordError::TooShort(source, config.auth_min_password_length))
        }
        found => Ok(found.map(|(_, password)| Password(password))),
    });
    match checked {
        Err(error) if has_data || config.initial_cluster_state == ClusterState::Existing => {
            warn!(%error, "ignored the root password, which is only needed to bootstrap a cluster");
            Ok(None)
        }
        checked => checked,
    }
}

/// Whether `ETCD_ROOT_PASSWORD` or `ETCD_ROOT_PASSWORD_FILE` is set and not empty.
pub fn is_configured() -> bool {
    [PASSWORD, PASSWORD_FILE].iter().any(|name| env::var_os(name).is_some_and(|value| !value.is_empty()))
}

/// Whether Bitnami's start script runs this server. The script reads `ETCD_ROOT_PASSWORD` too, creates the
/// user `root` through the API, and fails if authentication is enabled already. Only the script sets
/// `BITNAMI_ROOT_DIR`; the image does not.
pub fn is_for_script() -> bool {
    env::var_os("BITNAMI_ROOT_DIR").is_some()
}

/// The password, and the name of the variable that it comes from.
fn password() -> Result<Option<(&'static str, String)>, PasswordError> {
    let (source, text) = match (variable(PASSWORD)?, variable(PASSWORD_FILE)?) {
        (Some(_), Some(_)) => return Err(PasswordError::BothSet),
        (None, None) => {
            if [PASSWORD, PASSWORD_FILE].map(env::var_os).iter().any(Option::is_some) {
                warn!("{PASSWORD} and {PASSWORD_FILE} are empty; user root is not created");
            }
            return Ok(None);
        }
        (Some(text), None) => (PASSWORD, text),
        (None, Some(path)) => match read(&path) {
            Ok(text) => (PASSWORD_FILE, text),
            Err(error) => return Err(PasswordError::File { path, error }),
        },
    };
    let password = parse_password(source, &text)?;
    if let Some(warning) = password_warning(password) {
        warn!("variable-name" = source, "{warning}");
    }
    Ok(Some((source, password.to_owned())))
}

fn read(path: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    text::decode(&bytes)
}

/// Strips a leading byte-order mark and trailing line breaks from `text`, and validates the remaining
/// password.
fn parse_password<'a>(source: &'static str, text: &'a str) -> Result<&'a str, PasswordError> {
    let text = text.trim_start_matches('\u{feff}');
    let password = text.trim_end_matches(['\r', '\n']);
    match password {
        blank if blank.trim().is_empty() => Err(PasswordError::Empty(source)),
        long if long.len() > BYTES_MAX => Err(PasswordError::TooLong(source)),
        zero if zero.contains('\0') => Err(PasswordError::ZeroByte(source)),
        password => Ok(password),
    }
}

/// Returns a warning if the password has line breaks or surrounding spaces, which may be unintended.
fn password_warning(password: &str) -> Option<&'static str> {
    if password.contains(['\r', '\n']) {
        Some("the password of user root contains line breaks, which are part of it")
    } else if password.trim() != password {
        Some("the password of user root begins or ends with a space, which is part of it")
    } else {
        None
    }
}

/// Reads an environment variable. An empty value counts as unset, as it does for the variables of flags.
fn variable(name: &'static str) -> Result<Option<String>, PasswordError> {
    match env::var(name) {
        Ok(value) => Ok(Some(value).filter(|value| !value.is_empty())),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(PasswordError::NotUtf8(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_password_ignores_byte_order_mark_and_line_breaks() {
        for text in ["secret", "secret\n", "secret\r\n", "secret\n\n", "\u{feff}secret", "\u{feff}secret\r\n"]
        {
            assert_eq!(parse_password(PASSWORD, text).unwrap(), "secret", "{text:?}");
        }
        assert_eq!(parse_password(PASSWORD, " two words \n").unwrap(), " two words ");
        assert!(
            password_warning(" secret").is_some()
                && password_warning("secret\t").is_some()
                && password_warning("a\nb").is_some()
        );
        assert_eq!(password_warning("two words"), None);
    }

    #[test]
    fn root_password_is_refused_if_empty_or_too_long() {
        for text in ["", "\n", "\r\n", "\u{feff}", " ", "\t\n"] {
            assert!(matches!(parse_password(PASSWORD_FILE, text), Err(PasswordError::Empty(_))), "{text:?}");
        }
        let long = "ä".repeat(36);
        assert_eq!(parse_password(PASSWORD, &long).unwrap(), long);
        let refusal = parse_password(PASSWORD, &(long + "x")).unwrap_err().to_string();
        assert!(refusal.starts_with("the password in ETCD_ROOT_PASSWORD is longer than 72 bytes"));
        assert!(matches!(parse_password(PASSWORD_FILE, "a\0b"), Err(PasswordError::ZeroByte(_))));
    }
}
