//! `ETCD_ROOT_PASSWORD`: creates the user `root` when a cluster first starts, for platforms that can set
//! environment variables but run no commands afterwards. `ETCD_ROOT_PASSWORD_FILE` names a file with the
//! password instead, such as a mounted secret.
//!
//! Once the member serves clients, it creates the user `root`, grants it the role `root`, and enables
//! authentication, with the same API calls as any client. If another member or an earlier start has already
//! done one of these steps, that is not an error, so the variable may be set on every member. Once
//! authentication is enabled, nothing is changed any more: a new value of the variable does not change the
//! password. This is a variable and not a flag, because every user of the machine can read command lines. The
//! password is never logged.
//!
//! A byte-order mark before the password and line breaks after it are ignored, because editors and `echo` add
//! them. Spaces are part of the password.

use std::env::{self, VarError};
use std::fs::File;
use std::io::{self, Read};
use std::thread;
use std::time::Duration;

use plain_http::Response;
use serde_json::{Value, json};
use settings::Config;
use thiserror::Error;
use tracing::{info, warn};

use types::text;

pub const PASSWORD: &str = "ETCD_ROOT_PASSWORD";

pub const PASSWORD_FILE: &str = "ETCD_ROOT_PASSWORD_FILE";

/// Longest password in bytes: bcrypt takes no more.
const BYTES_MAX: usize = 72;

/// Bytes that are read of the file: more than any password has, even with line breaks and in UTF-16.
const FILE_BYTES_MAX: u64 = 4096;

/// Number of attempts. One can fail because the cluster has just lost its leader.
const ATTEMPTS: u32 = 30;

/// Pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Why the configured password can't be used.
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
    /// The calls are made by HTTP without TLS, and no listener accepts that.
    #[error(
        "{PASSWORD} needs a client URL without TLS to create the user; add http://127.0.0.1:2378 to \
         --listen-client-urls"
    )]
    NoPlainListener,
}

/// The password of the user to create, and the address of the server to call.
#[derive(Debug)]
pub struct FirstUser {
    address: String,
    password: String,
}

/// Result of one call.
enum Outcome {
    Done,
    /// Authentication is already enabled.
    AlreadyOn,
    Failed(String),
}

impl FirstUser {
    /// Reads the password from the environment. `None` if it has none. The minimum length does not apply to a
    /// member with data, whose user may have been created when shorter passwords were allowed.
    pub fn from_environment(config: &Config, has_data: bool) -> Result<Option<Self>, PasswordError> {
        let Some((source, password)) = password()? else {
            return Ok(None);
        };
        if password.chars().count() < config.password_chars_min && !has_data {
            return Err(PasswordError::TooShort(source, config.password_chars_min));
        }
        let listeners = config.listen_client_http.iter().chain(&config.listen_client);
        let address = listeners
            .filter_map(|url| plain_http::address(&url.to_string()))
            .next()
            .ok_or(PasswordError::NoPlainListener)?;
        Ok(Some(Self { address, password }))
    }

    /// Creates the user on a separate thread, because the calls wait until the cluster is ready.
    pub fn create_in_background(self) {
        thread::spawn(move || {
            for _ in 0..ATTEMPTS {
                match self.attempt() {
                    Outcome::Done => return info!("created user root and enabled authentication"),
                    Outcome::AlreadyOn => return,
                    Outcome::Failed(error) => warn!(error, "failed to create user root; retrying"),
                }
                thread::sleep(RETRY_PAUSE);
            }
            warn!(
                "gave up creating user root; authentication is disabled; create the user manually, or restart \
                 this member"
            );
        });
    }

    /// The API calls and their bodies, in order.
    fn calls(&self) -> [(&'static str, Value); 4] {
        [
            (
                "/v3/auth/user/add",
                json!({ "name": "root", "password": self.password }),
            ),
            ("/v3/auth/role/add", json!({ "name": "root" })),
            ("/v3/auth/user/grant", json!({ "user": "root", "role": "root" })),
            ("/v3/auth/enable", json!({})),
        ]
    }

    fn attempt(&self) -> Outcome {
        for (call, body) in self.calls() {
            let response = plain_http::post(&self.address, call, body.to_string());
            match response.map(|response| outcome(call, &response)) {
                Ok(Outcome::Done) => {}
                Ok(other) => return other,
                Err(error) => return Outcome::Failed(format!("{call}: {error}")),
            }
        }
        Outcome::Done
    }
}

fn outcome(call: &str, response: &Response) -> Outcome {
    if response.is_ok() {
        return Outcome::Done;
    }
    let body: Value = serde_json::from_str(&response.body).unwrap_or_default();
    match body["message"].as_str() {
        Some("etcdserver: user name already exists" | "etcdserver: role name already exists") => {
            Outcome::Done
        }
        // The call has no login. With authentication enabled, the server reports that as an empty user name.
        Some("etcdserver: user name is empty") => Outcome::AlreadyOn,
        Some(message) => Outcome::Failed(format!("{call}: {message}")),
        None => Outcome::Failed(format!("{call}: {}", response.status)),
    }
}

/// The password, and the name of the variable that it comes from.
fn password() -> Result<Option<(&'static str, String)>, PasswordError> {
    let (source, text) = match (variable(PASSWORD)?, variable(PASSWORD_FILE)?) {
        (Some(_), Some(_)) => return Err(PasswordError::BothSet),
        (None, None) => {
            if [PASSWORD, PASSWORD_FILE]
                .map(env::var_os)
                .iter()
                .any(Option::is_some)
            {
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

/// Removes byte-order mark and line breaks from the password, and checks it.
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

/// A warning if this may not be the intended password.
fn password_warning(password: &str) -> Option<&'static str> {
    if password.contains(['\r', '\n']) {
        Some("the password of user root contains line breaks, which are part of it")
    } else if password.trim() != password {
        Some("the password of user root begins or ends with a space, which is part of it")
    } else {
        None
    }
}

/// Value of a variable. An empty one counts as not set, as for flags.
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

    fn response(status: &str, message: &str) -> Response {
        Response {
            status: format!("HTTP/1.0 {status}"),
            body: json!({ "code": 9, "message": message }).to_string(),
        }
    }

    #[test]
    fn root_password_ignores_byte_order_mark_and_line_breaks() {
        for text in [
            "secret",
            "secret\n",
            "secret\r\n",
            "secret\n\n",
            "\u{feff}secret",
            "\u{feff}secret\r\n",
        ] {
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
            assert!(
                matches!(parse_password(PASSWORD_FILE, text), Err(PasswordError::Empty(_))),
                "{text:?}"
            );
        }
        let long = "ä".repeat(36);
        assert_eq!(parse_password(PASSWORD, &long).unwrap(), long);
        let refusal = parse_password(PASSWORD, &(long + "x")).unwrap_err().to_string();
        assert!(refusal.starts_with("the password in ETCD_ROOT_PASSWORD is longer than 72 bytes"));
        assert!(matches!(
            parse_password(PASSWORD_FILE, "a\0b"),
            Err(PasswordError::ZeroByte(_))
        ));
    }

    #[test]
    fn first_user_that_already_exists_is_no_error() {
        let made = ["user name already exists", "role name already exists"];
        for message in made {
            let response = response("412 Precondition Failed", &format!("etcdserver: {message}"));
            assert!(
                matches!(outcome("/v3/auth/user/add", &response), Outcome::Done),
                "{message}"
            );
        }
    }

    #[test]
    fn first_user_password_is_sent_only_to_create_the_user() {
        let first_user = FirstUser {
            address: String::new(),
            password: "s3cret".into(),
        };
        let has_password = |(_, body): (&str, Value)| body.to_string().contains("s3cret");
        assert_eq!(first_user.calls().map(has_password), [true, false, false, false]);
    }

    #[test]
    fn first_user_is_left_alone_once_authentication_is_enabled() {
        let response = response("400 Bad Request", "etcdserver: user name is empty");
        assert!(matches!(
            outcome("/v3/auth/user/add", &response),
            Outcome::AlreadyOn
        ));
    }

    #[test]
    fn first_user_errors_name_the_call_and_not_the_password() {
        let no_leader = response("503 Service Unavailable", "etcdserver: no leader");
        let Outcome::Failed(text) = outcome("/v3/auth/enable", &no_leader) else {
            panic!("no leader is a failure");
        };
        assert_eq!(text, "/v3/auth/enable: etcdserver: no leader");
        let no_gateway = Response {
            status: "HTTP/1.0 404 Not Found".into(),
            body: "404 page not found".into(),
        };
        let outcome = outcome("/v3/auth/user/add", &no_gateway);
        assert!(matches!(outcome, Outcome::Failed(text) if text.ends_with("404 Not Found")));
    }
}
