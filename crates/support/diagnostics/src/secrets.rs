//! Removes passwords from settings before they are shown: in the log, at `/debug/vars`, by
//! `etcd check-config`.

use std::path::Path;

use types::print::{stray_argument, without_user};

/// The text shown in place of a password.
const MASK: &str = "***";

/// The text that replaces a secret key if the user passed the key itself to a flag that expects a file name.
pub const KEY_AS_FILE: &str = "(a secret key, given in place of the name of its file)";

/// Returns the value of the flag `name` with passwords and secret keys masked, including those in URLs.
pub fn masked(name: &str, value: &str) -> String {
    let user = value.split_once(':').filter(|_| name.ends_with("discovery-user"));
    match user {
        _ if has_secret_key(value) => MASK.into(),
        // A TLS secret can be any text, so only the name of an existing file is known not to be one.
        _ if name.contains("tls-secret") && !value.is_empty() && !Path::new(value).exists() => MASK.into(),
        // A user may write `NAME:PASSWORD` here, as for etcdctl. The value is logged before it is refused.
        _ if name.ends_with("initial-users") && value.split(',').any(has_password_in_name) => MASK.into(),
        _ if !name.ends_with("token") && is_encoded(value) => MASK.into(),
        Some((user, _)) => format!("{user}:{MASK}"),
        None if name.ends_with("-password") && !value.is_empty() => MASK.into(),
        // Mask a query or fragment, which may hold a secret. Such an archive URL is refused, but only after
        // the command line has been logged.
        None if name.ends_with("archive-url") && value.contains(['?', '#']) => MASK.into(),
        None if value.contains("://") || name.ends_with("endpoints") => without_user(value),
        None => value.to_owned(),
    }
}

/// Returns `value`, or a placeholder if `flag` expects a file name but was given the secret key itself,
/// either plain or encoded (for example in base64). Error messages can safely show the result.
pub fn file_name_without_key<'a>(flag: &str, value: &'a str) -> &'a str {
    let names_file = flag.ends_with("file") || flag.ends_with("key");
    let is_key = || has_secret_key(value) || is_encoded(value) && !Path::new(value).exists();
    if names_file && is_key() { KEY_AS_FILE } else { value }
}

/// Whether an item `NAME=PREFIX` has a colon before its prefix.
fn has_password_in_name(item: &str) -> bool {
    item.split('=').next().is_some_and(|name| name.contains(':'))
}

/// Whether `text` contains an archive (age) secret key or a PEM private key.
fn has_secret_key(text: &str) -> bool {
    let text = text.to_ascii_uppercase();
    text.contains("AGE-SECRET-KEY-") || text.contains("PRIVATE KEY-")
}

/// Whether `text` looks like an encoded secret: it has an alphanumeric run too long for a name, and does not
/// look like a path or URL.
fn is_encoded(text: &str) -> bool {
    const WORD_LEN_MAX: usize = 40;
    let mut words = text.split(|it: char| !it.is_ascii_alphanumeric());
    !text.starts_with('/') && !text.contains(['.', ':']) && words.any(|it| it.len() > WORD_LEN_MAX)
}

/// Returns `arguments` with passwords and secret keys masked.
pub fn command_line(arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut shown = Vec::new();
    let mut flag = String::new();
    for argument in arguments {
        let value_of = std::mem::take(&mut flag);
        let is_flag = argument.starts_with('-');
        shown.push(match argument.split_once('=') {
            Some(_) if argument.starts_with("ETCD") || argument.starts_with("KEELSON_") => {
                stray_argument(&argument)
            }
            _ if !value_of.is_empty() => masked(&value_of, &argument),
            Some((name, value)) if is_flag => format!("{name}={}", masked(name, value)),
            _ if has_secret_key(&argument) || is_encoded(&argument) => MASK.into(),
            _ if is_flag => {
                flag = argument.clone();
                argument
            }
            // The first word is the program's path.
            _ if shown.is_empty() => argument,
            _ => stray_argument(&argument),
        });
    }
    shown
}

/// The command line of this process, without passwords.
pub fn own_command_line() -> Vec<String> {
    command_line(std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_shown_without_passwords() {
        let line = [
            ("etcd", "etcd"),
            ("--discovery-password=one", "--discovery-password=***"),
            ("--discovery-password", "--discovery-password"),
            ("two", "***"),
            ("--tls-secret-file=the/secret+itself", "--tls-secret-file=***"),
            ("--tls-secret-file=/dev/null", "--tls-secret-file=/dev/null"),
            ("-discovery-user=u:three", "-discovery-user=u:***"),
            ("--experimental-discovery-user", "--experimental-discovery-user"),
            ("u:fo=ur", "u:***"),
            ("--discovery-user", "--discovery-user"),
            ("nobody", "nobody"),
            ("--endpoints=http://u:five@h:1", "--endpoints=http://h:1"),
            ("--endpoints", "--endpoints"),
            ("u:six@h:1,h:2", "h:1,h:2"),
            ("--advertise-client-urls=http://u:seven@h:1", "--advertise-client-urls=http://h:1"),
            ("--archive-url=az://c?sig=eight", "--archive-url=***"),
            ("--archive-key-file=#\nAGE-SECRET-KEY-1", "--archive-key-file=***"),
            ("age-secret-key-1", "***"),
            ("--key-file=-----BEGIN EC PRIVATE KEY-----", "--key-file=***"),
            ("--archive-key-file=QUdFLVNFQ1JFVC1LRVktMVFRUVFRUVFRUVFRUVFRUVFRUVFR", "--archive-key-file=***"),
            ("--pre-vote", "--pre-vote"),
            ("ETCD_ROOT_PASSWORD=nine", "ETCD_ROOT_PASSWORD=***"),
            ("0123456789abcdef0123456789abcdef", "***"),
            ("--initial-users=a=/a:b/", "--initial-users=a=/a:b/"),
            ("--initial-users=a=/a/,b:ten=/b/", "--initial-users=***"),
            ("--name=a:b", "--name=a:b"),
            ("--name", "--name"),
            ("a:b", "a:b"),
            ("--listen-client-urls=http://u:five@a:1", "--listen-client-urls=http://a:1"),
        ];
        let shown = command_line(line.map(|(argument, _)| argument.to_owned()));
        assert_eq!(shown, line.map(|(_, shown)| shown));
    }

    #[test]
    fn key_in_place_of_a_file_is_replaced() {
        let (encoded, path) = ("QUdF".repeat(11), format!("/containers/{}/key", "0a".repeat(32)));
        for key in [&encoded, "age-secret-key-1", "-----BEGIN PRIVATE KEY-----"] {
            assert_eq!(file_name_without_key("peer_key_file", key), KEY_AS_FILE);
        }
        assert_eq!(file_name_without_key("key_file", &path), path);
        assert_eq!(file_name_without_key("name", &encoded), encoded);
    }

    #[test]
    fn empty_password_is_shown_as_empty() {
        assert_eq!(masked("discovery-password", ""), "");
    }
}
