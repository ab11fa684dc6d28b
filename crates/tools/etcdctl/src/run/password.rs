//! Reads passwords from files, pipes and terminals by the same rule.
//!
//! Such input is text as editors and shells write it: in UTF-8 or UTF-16, and with a byte-order mark and a
//! line break that are not part of the password. The server reads its password files in that way too.
//!
//! A password in a flag or a variable is taken literally, as in etcd. So every stored password can still be
//! given, whatever it contains.

use std::io::{self, Read};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use types::{ErrorKind, text};

use crate::arguments::Global;
use crate::failure::Failure;
use crate::notes;
use crate::parse::GivenFlags;

/// The maximum length of a line with a password, equal to the longest line that a terminal accepts. The rest
/// of a longer line stays unread.
pub const LINE_MAX: usize = 4096;

/// The size limit of `--password-file`.
const FILE_BYTES_MAX: u64 = 64 << 10;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Explains an invisible difference that may be the reason if the login is refused.
static LOGIN_HINT: OnceLock<String> = OnceLock::new();

/// As in etcd, an empty password means that the client does not log in. The server then reports a missing
/// user name, which would mislead someone who has given one.
static PASSWORD_IS_EMPTY: AtomicBool = AtomicBool::new(false);

/// Leaves one password in `global`: either in `password`, or after the first colon in `user`.
///
/// A password on the command line overrides those in variables. Beside a separate password, all of `user` is
/// sent as the name, which servers write to their logs. So that name may have a colon only if both are flags.
pub fn choose(global: &mut Global, given: &GivenFlags) -> Result<(), Failure> {
    let is_typed = |flag| given.is_on_command_line(flag);
    let is_typed_in_user = is_typed("user") && global.user.contains(':');
    if is_typed_in_user || is_typed("password") || is_typed("password_file") {
        if !is_typed("password") {
            global.password.clear();
        }
        if !is_typed("password_file") {
            global.password_file.clear();
        }
        // `--user=name:password` may also just repeat `--password`.
        if let Some((name, password)) = global.user.split_once(':')
            && (!is_typed("user") || !password.is_empty() && password == global.password)
        {
            global.user = name.to_owned();
        }
    } else if global.user.contains(':') && !(global.password.is_empty() && global.password_file.is_empty()) {
        let variable = if global.password.is_empty() { "ETCDCTL_PASSWORD_FILE" } else { "ETCDCTL_PASSWORD" };
        let failure = Failure::arguments(format!("ETCDCTL_USER has a password, and {variable} is set too"));
        return Err(failure.advice("Remove one of them. For a name with a colon, use --user and --password."));
    }

    if !global.password_file.is_empty() {
        global.password = from_file(global)?;
    }
    Ok(())
}

/// Reads the password from `--password-file`.
fn from_file(global: &Global) -> Result<String, Failure> {
    if !global.password.is_empty() || global.user.contains(':') {
        return Err(Failure::arguments("--password-file is given with another password; remove one of them"));
    }
    // Omit the path from the error: the user may have passed the password itself to this flag by mistake.
    let failure = |reason: String| Failure::arguments(format!("cannot use --password-file: {reason}"));
    let text = disk::read_file_at_most(global.password_file.as_ref(), FILE_BYTES_MAX)
        .and_then(|bytes| decode(&bytes))
        .map_err(|error| failure(error.to_string()))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(failure("it contains no password".to_owned())),
        password => Ok(password.to_owned()),
    }
}

/// Reads exactly one line, byte by byte, because other readers may need the input after it.
pub fn read_line(mut input: impl Read) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let mut byte = [0];
    let is_complete = |line: &[u8]| text::decode_lossy(line).ends_with('\n');
    while line.len() < LINE_MAX && !is_complete(&line) && input.read(&mut byte)? == 1 {
        line.extend(byte);
    }
    Ok(line)
}

/// Decodes input that contains a password, and drops its byte-order mark.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    if bytes.starts_with(BYTE_ORDER_MARK.to_string().as_bytes()) {
        LOGIN_HINT.get_or_init(|| {
            "The byte-order mark before the password was ignored. If it was stored as part of the password, \
             log in with --password=\"$(tr -d '\\r' <FILE)\", and set the password again with `etcdctl user \
             passwd`."
                .to_owned()
        });
    }
    text::decode(bytes)
}

/// Remembers what is unusual about the password of a login.
pub fn note_login(password: &str) {
    PASSWORD_IS_EMPTY.fetch_or(password.is_empty(), Ordering::Relaxed);
    if let Some(oddity) = invisible_part(password) {
        LOGIN_HINT.get_or_init(|| {
            format!("The password {oddity}, which counts as part of it. If that is a mistake, remove it.")
        });
    }
}

/// Returns a possible cause, if `failure` is a refused login.
pub fn login_hint(failure: &Failure) -> Option<&'static str> {
    if failure.text.contains(ErrorKind::UserEmpty.text()) && PASSWORD_IS_EMPTY.load(Ordering::Relaxed) {
        return Some("The password was empty, so etcdctl did not log in. Give the user's password.");
    }
    let is_refused_login = failure.text.contains(ErrorKind::AuthFailed.text());
    if is_refused_login { LOGIN_HINT.get().map(String::as_str) } else { None }
}

/// Warns about a new password that its owner could not type, such as one from `"$(cat FILE)"`.
pub fn warn_about_invisible_part(password: &str) {
    if let Some(oddity) = invisible_part(password) {
        notes::print(format!(
            "Warning: the password {oddity}, which becomes part of it. If that is a mistake, pass the same \
             text to --password to log in, and set another password with `etcdctl user passwd`."
        ));
    }
}

fn invisible_part(password: &str) -> Option<&'static str> {
    if password.starts_with(BYTE_ORDER_MARK) {
        Some("begins with a byte-order mark")
    } else if password.contains(['\r', '\n']) {
        Some("contains a line break or a carriage return")
    } else if password.trim() != password {
        Some("begins or ends with a space")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_lines_are_read_one_by_one_in_every_encoding() {
        // In UTF-16, this letter contains the byte of a line feed.
        let line = "p\u{10a}w\r\n";
        let text = format!("{BYTE_ORDER_MARK}{line}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(unit));
        for file in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            let files = file.repeat(2);
            let mut input = &files[..];
            for expected in [line, line, ""] {
                assert_eq!(decode(&read_line(&mut input).unwrap()).unwrap(), expected, "{file:x?}");
            }
        }
    }
}
