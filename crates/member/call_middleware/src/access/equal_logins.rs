//! Lets simultaneous logins with the same password share one verification.
//!
//! After an outage, all instances of an application log in at once as the same user. This is not a cache: an
//! entry refers to the password of a request in progress, and is removed with the last such request. Each
//! login still waits for its turn and passes the login limit, so guessing gets no cheaper.

use std::collections::HashMap;

use auth::password;
use bytes::Bytes;
use parking_lot::Mutex;

/// The number of logins that one verification admits. Each login adds a log entry and a token, so hashing
/// must still limit the rate of repeated logins.
const LOGINS_PER_VERIFICATION: usize = 4;

/// The hash is part of the key, so that a change of the password takes effect at once.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    password: Bytes,
    hash: Bytes,
}

#[derive(Default)]
struct Group {
    logins: usize,
    /// The number of logins that the last verification may still admit.
    passes: usize,
}

/// The logins in progress, grouped by password and hash.
#[derive(Default)]
pub(super) struct EqualLogins(Mutex<HashMap<Key, Group>>);

impl EqualLogins {
    /// Adds a login until the result is dropped. Returns `None` for an overlong password, whose lookup would
    /// hold the lock for too long.
    pub(super) fn join(&self, password: &Bytes, hash: &Bytes) -> Option<Login<'_>> {
        if password.len() > password::BYTES_MAX {
            return None;
        }
        let key = Key { password: password.clone(), hash: hash.clone() };
        self.0.lock().entry(key.clone()).or_default().logins += 1;
        Some(Login { all: self, key })
    }
}

pub(super) struct Login<'a> {
    all: &'a EqualLogins,
    key: Key,
}

impl Login<'_> {
    /// Whether the verification of an equal login admits this one too.
    pub(super) fn take_pass(&self) -> bool {
        match self.all.0.lock().get_mut(&self.key) {
            Some(group) if group.passes > 0 => {
                group.passes -= 1;
                true
            }
            _ => false,
        }
    }

    /// Records that this login's password was hashed, and is right.
    pub(super) fn record_verified(&self) {
        if let Some(group) = self.all.0.lock().get_mut(&self.key) {
            group.passes = LOGINS_PER_VERIFICATION - 1;
        }
    }
}

impl Drop for Login<'_> {
    fn drop(&mut self) {
        let mut groups = self.all.0.lock();
        match groups.get_mut(&self.key) {
            Some(group) if group.logins > 1 => group.logins -= 1,
            _ => drop(groups.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_admits_a_few_equal_logins_and_is_forgotten_with_the_last() {
        let all = EqualLogins::default();
        let join =
            |password: &'static str, hash: &'static str| all.join(&password.into(), &hash.into()).unwrap();
        let waiting: Vec<_> = (0..10).map(|_| join("secret", "hash")).collect();
        assert!(!waiting[0].take_pass());

        join("secret", "hash").record_verified();
        assert!(!join("wrong", "hash").take_pass());
        assert!(!join("secret", "changed").take_pass());
        assert_eq!(waiting.iter().filter(|login| login.take_pass()).count(), LOGINS_PER_VERIFICATION - 1);

        waiting[0].record_verified();
        drop(waiting);
        assert!(all.0.lock().is_empty());
    }
}
