//! Simple tokens. They prove to every member that a user has authenticated.
//!
//! A token is assigned by a log entry, so all members know the token, and a client can use it with any
//! member. Each member expires the token independently, based on its last use on that member. No token
//! outlives the process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::TokenEffect;

/// The maximum number of tokens. Each costs a bcrypt computation, so only a very busy cluster comes near this
/// limit. Beyond the limit, the token that expires first is dropped, and its user has to authenticate again.
const TOKENS_MAX: usize = 1 << 20;

/// The smallest extension for which using a token updates its expiry. Otherwise every call of a busy client
/// would reorder `expiries`.
const MIN_EXTENSION_MS: u64 = 1000;

/// The tokens that a member knows. Times are milliseconds of a monotonic clock, which the caller passes in.
#[derive(Clone, Debug)]
pub struct Tokens {
    ttl_ms: u64,
    tokens: BTreeMap<Arc<str>, Token>,
    /// The tokens ordered by expiry.
    expiries: BTreeSet<(u64, Arc<str>)>,
}

#[derive(Clone, Debug)]
struct Token {
    user: Bytes,
    expires_ms: u64,
}

impl Tokens {
    /// Creates an empty set. Tokens expire `ttl_ms` after their last use.
    pub fn new(ttl_ms: u64) -> Self {
        Tokens { ttl_ms, tokens: BTreeMap::new(), expiries: BTreeSet::new() }
    }

    /// Assigns or revokes tokens, as an applied log entry requires.
    pub fn apply(&mut self, effect: TokenEffect, now_ms: u64) {
        match effect {
            TokenEffect::None => {}
            TokenEffect::Assign { token, user } => self.assign(token.into(), user, now_ms),
            TokenEffect::RevokeUser(user) => self.revoke_user(&user),
            TokenEffect::RevokeAll => *self = Tokens::new(self.ttl_ms),
        }
    }

    /// Whether the limit is reached, so that a new token would evict the least recently used one.
    pub fn is_full(&self) -> bool {
        self.tokens.len() >= TOKENS_MAX
    }

    /// Returns the user of a token, and extends the token's lifetime. Returns `None` if the token is unknown
    /// or has expired.
    pub fn resolve(&mut self, token: &str, now_ms: u64) -> Option<&Bytes> {
        self.expire(now_ms);
        let expires_ms = now_ms.saturating_add(self.ttl_ms);
        let (name, _) = self.tokens.get_key_value(token)?;
        let name = name.clone();
        let known = self.tokens.get_mut(token)?;
        if expires_ms >= known.expires_ms.saturating_add(MIN_EXTENSION_MS) {
            self.expiries.remove(&(known.expires_ms, name.clone()));
            self.expiries.insert((expires_ms, name));
            known.expires_ms = expires_ms;
        }
        Some(&known.user)
    }

    fn assign(&mut self, name: Arc<str>, user: Bytes, now_ms: u64) {
        self.expire(now_ms);
        let expires_ms = now_ms.saturating_add(self.ttl_ms);
        if let Some(before) = self.tokens.insert(name.clone(), Token { user, expires_ms }) {
            self.expiries.remove(&(before.expires_ms, name.clone()));
        }
        self.expiries.insert((expires_ms, name));
        if self.tokens.len() > TOKENS_MAX {
            self.remove_first();
        }
    }

    fn revoke_user(&mut self, user: &[u8]) {
        let expiries = &mut self.expiries;
        self.tokens.retain(|name, token| {
            let stays = token.user != user;
            if !stays {
                expiries.remove(&(token.expires_ms, name.clone()));
            }
            stays
        });
    }

    fn expire(&mut self, now_ms: u64) {
        while self.expiries.first().is_some_and(|(expires_ms, _)| *expires_ms < now_ms) {
            self.remove_first();
        }
    }

    fn remove_first(&mut self) {
        if let Some((_, name)) = self.expiries.pop_first() {
            self.tokens.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assign(tokens: &mut Tokens, token: &str, user: &'static str, now_ms: u64) {
        let (token, user) = (token.into(), user.into());
        tokens.apply(TokenEffect::Assign { token, user }, now_ms);
    }

    #[test]
    fn token_ttl_is_extended_by_use() {
        let mut tokens = Tokens::new(10_000);
        assign(&mut tokens, "a.1", "alice", 0);
        assign(&mut tokens, "b.2", "bob", 0);
        for now_ms in (0..60_000).step_by(9_000) {
            assert_eq!(tokens.resolve("a.1", now_ms), Some(&"alice".into()));
        }
        assert_eq!(tokens.resolve("b.2", 10_001), None);
        assert_eq!(tokens.resolve("a.1", 80_000), None);
        assert!(tokens.tokens.is_empty() && tokens.expiries.is_empty());
    }

    #[test]
    fn token_in_use_outlasts_more_logins_than_the_limit() {
        // A script logs in for each command, ten times a second, and tokens last a week.
        let mut tokens = Tokens::new(7 * 24 * 3_600_000);
        assign(&mut tokens, "service", "alice", 0);
        for number in 1..=TOKENS_MAX as u64 + 1 {
            assign(&mut tokens, &number.to_string(), "script", number * 100);
            if number % 36_000 == 0 {
                assert!(tokens.resolve("service", number * 100).is_some());
            }
        }
        assert_eq!(tokens.tokens.len(), TOKENS_MAX);
        assert!(tokens.tokens.contains_key("service") && !tokens.tokens.contains_key("1"));
    }

    #[test]
    fn tokens_are_revoked_per_user() {
        let mut tokens = Tokens::new(10_000);
        assign(&mut tokens, "a.1", "alice", 0);
        assign(&mut tokens, "a.2", "alice", 5);
        assign(&mut tokens, "b.3", "bob", 5);
        tokens.apply(TokenEffect::RevokeUser("alice".into()), 6);
        assert_eq!(tokens.resolve("a.1", 7), None);
        assert_eq!(tokens.resolve("a.2", 7), None);
        assert_eq!(tokens.resolve("b.3", 7), Some(&"bob".into()));
        tokens.apply(TokenEffect::RevokeAll, 8);
        assert_eq!(tokens.resolve("b.3", 9), None);
        assert!(tokens.tokens.is_empty() && tokens.expiries.is_empty());
    }
}
