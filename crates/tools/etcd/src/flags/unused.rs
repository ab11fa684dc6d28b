//! Lists the settings that ask for something and have no effect. `protection` refuses those that matter.

use bucket::Location;
use settings::PASSWORD_VARIABLE_PREFIX;

use super::{FLAGS, Flags, OTHER_VARIABLES, file};

/// A flag, a variable or a key that has no effect, although its value asks for something.
#[derive(Debug)]
pub struct Unused {
    /// The name as the operator has written it. A key has its groups before it, separated by dots.
    pub name: String,
    pub reason: Reason,
}

#[derive(Debug)]
pub enum Reason {
    /// A configuration file replaces this flag or variable.
    Replaced,
    /// The member reads no variable of this name.
    UnknownVariable,
    /// The text says where the key is, and why it has no effect.
    Key(String),
}

pub(super) fn variables(flags: &Flags, env: &[(String, String)]) -> Vec<Unused> {
    let passwords = flags.initial_users.users().into_iter().flat_map(|user| user.password_variables());
    let others = OTHER_VARIABLES.into_iter().chain([tls::SECRET_VARIABLE]).map(str::to_owned);
    let known = Vec::from_iter(FLAGS.iter().map(|flag| flag.variable()).chain(others).chain(passwords));

    let is_ours = |name: &str| name.starts_with("ETCD_") || name.starts_with("KEELSON_");
    // Install scripts name the downloaded file with such a variable.
    let is_download = |name: &str, value: &str| {
        let rest = name.split_once('_').map(|(_prefix, rest)| rest);
        matches!(rest, Some("ARCHIVE" | "ARCHIVES")) && Location::parse(value).is_err()
    };
    env.iter()
        .filter(|(name, value)| is_ours(name) && !known.contains(name) && !file::is_off(value))
        .filter(|(name, value)| !is_download(name, value))
        .map(|(name, _)| Unused { name: name.clone(), reason: Reason::UnknownVariable })
        .collect()
}

impl Unused {
    /// Whether this looks like the variable with an initial user's password.
    pub fn is_password_of_a_user(&self) -> bool {
        // Client programs and scripts describe their own password with these.
        let is_user = |rest: &str| !matches!(rest, "FILE" | "PATH" | "LENGTH");
        self.name.starts_with(PASSWORD_VARIABLE_PREFIX)
            || self.name.strip_prefix("ETCD_PASSWORD_").is_some_and(is_user)
    }
}
