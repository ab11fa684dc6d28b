//! Rate limit for failed logins, per user and address.
//!
//! The limit is a leaky bucket: each wrong password adds a fixed amount, which drains over time. While a
//! bucket is over its limit, passwords are rejected without being verified. Each attempt counts in two
//! buckets:
//!
//! | bucket | failures at once | then one per | emptied by a correct password |
//! |---|---|---|---|
//! | user name and address | `USER_BURST` | `USER_INTERVAL_MS` | yes |
//! | address | `ADDRESS_BURST` | `ADDRESS_INTERVAL_MS` | no |
//!
//! User names count only in combination with an address, so that a client elsewhere can't lock a user out.
//! Names of users that don't exist count as well, so that the limit does not reveal which users exist.
//!
//! A wrong password that is repeated counts once, because it is not a new guess. So a job that still has an
//! old password does not lock out others at its address.
//!
//! The caller passes in the time, in milliseconds of any clock.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

use connections::network;

/// The wrong passwords that are allowed for one user from one address before the limit applies. This leaves
/// room for typing errors.
pub(crate) const USER_BURST: u64 = 5;

/// After this time, one more wrong password is allowed for a user. That is about ten thousand attempts a day,
/// where the cost of hashing alone would allow a million.
const USER_INTERVAL_MS: u64 = 8_000;

/// The wrong passwords that are allowed from one address, for all users together. It exceeds `USER_BURST`,
/// because many users may share an address.
const ADDRESS_BURST: u64 = 50;

const ADDRESS_INTERVAL_MS: u64 = 500;

/// The maximum number of buckets, of about a hundred bytes each. Beyond that, the bucket that would drain
/// first is dropped. Filling the table gains an attacker nothing: with that many addresses, the attacker
/// could guess passwords anyway.
const BUCKETS_MAX: usize = 1 << 14;

/// The minimum capacity of the cache of wrong passwords. A password that is tried again after its eviction
/// counts as a new failure.
const WRONG_PASSWORDS_MIN: usize = 1 << 14;

/// The user and the address for which a password is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LoginAttempt {
    user: Bucket,
    address: Bucket,
}

/// A hash over three things: a password, its [`LoginAttempt`], and the user's stored password hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fingerprint(pub u64);

/// The error for a login attempt whose bucket is over its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverLimit {
    bucket: Bucket,
    wait_ms: u64,
}

impl fmt::Display for OverLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (burst, scope) = match self.bucket {
            Bucket::User(..) => (USER_BURST, "for this user from this address"),
            Bucket::Address(_) => (ADDRESS_BURST, "from this address"),
        };
        let wait_secs = self.wait_ms.div_ceil(1000);
        write!(f, "the limit of {burst} wrong passwords {scope} is reached; try again in {wait_secs} s")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Bucket {
    /// The bucket has only a hash of the name, because a client may send names of any length.
    User(u64, Option<IpAddr>),
    Address(Option<IpAddr>),
}

impl Bucket {
    fn interval_ms(self) -> u64 {
        match self {
            Bucket::User(..) => USER_INTERVAL_MS,
            Bucket::Address(_) => ADDRESS_INTERVAL_MS,
        }
    }

    /// The bucket's highest level at which another attempt is allowed. A level is the time that the bucket
    /// needs to drain.
    fn burst_ms(self) -> u64 {
        match self {
            Bucket::User(..) => (USER_BURST - 1) * USER_INTERVAL_MS,
            Bucket::Address(_) => (ADDRESS_BURST - 1) * ADDRESS_INTERVAL_MS,
        }
    }
}

impl LoginAttempt {
    /// `from` is `None` for a Unix socket.
    pub fn new(name: &str, from: Option<IpAddr>) -> Self {
        let from = from.map(network);
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        LoginAttempt { user: Bucket::User(hasher.finish(), from), address: Bucket::Address(from) }
    }

    /// The address, or the IPv6 network. `None` for a Unix socket.
    pub fn network(self) -> Option<IpAddr> {
        let (Bucket::User(_, network) | Bucket::Address(network)) = self.address;
        network
    }
}

#[derive(Debug, Default)]
pub(crate) struct LoginLimit {
    /// When each bucket will be empty.
    empty_at: BTreeMap<Bucket, u64>,
    /// The buckets of `empty_at`, ordered by the time at which they will be empty.
    by_time: BTreeSet<(u64, Bucket)>,
    /// Two generations of recent wrong passwords, the newer one first.
    wrong: [BTreeSet<Fingerprint>; 2],
}

impl LoginLimit {
    /// Fails if the attempt's user bucket or address bucket is over its limit.
    pub(crate) fn check(&self, attempt: LoginAttempt, now_ms: u64) -> Result<(), OverLimit> {
        for bucket in [attempt.user, attempt.address] {
            let empty_at = self.empty_at.get(&bucket).unwrap_or(&now_ms);
            let wait_ms = empty_at.saturating_sub(now_ms).saturating_sub(bucket.burst_ms());
            if wait_ms > 0 {
                return Err(OverLimit { bucket, wait_ms });
            }
        }
        Ok(())
    }

    /// Whether `password` is in the cache of wrong passwords. A hit renews the cache entry.
    pub(crate) fn is_repeated(&mut self, password: Fingerprint) -> bool {
        let is_repeated = self.wrong.iter().any(|wrong| wrong.contains(&password));
        if is_repeated {
            self.remember(password);
        }
        is_repeated
    }

    fn remember(&mut self, password: Fingerprint) {
        let [newer, older] = &mut self.wrong;
        newer.insert(password);
        if newer.len() == WRONG_PASSWORDS_MIN {
            *older = std::mem::take(newer);
        }
    }

    pub(crate) fn record_failure(&mut self, attempt: LoginAttempt, password: Fingerprint, now_ms: u64) {
        if self.is_repeated(password) {
            return;
        }
        self.remember(password);
        self.remove_empty(now_ms);
        for bucket in [attempt.user, attempt.address] {
            let empty_at = self.remove(bucket).unwrap_or(now_ms).max(now_ms);
            let empty_at = empty_at.saturating_add(bucket.interval_ms());
            self.empty_at.insert(bucket, empty_at);
            self.by_time.insert((empty_at, bucket));
        }
        while self.empty_at.len() > BUCKETS_MAX {
            self.remove_first();
        }
    }

    pub(crate) fn record_success(&mut self, attempt: LoginAttempt) {
        self.remove(attempt.user);
    }

    fn remove(&mut self, bucket: Bucket) -> Option<u64> {
        let empty_at = self.empty_at.remove(&bucket)?;
        self.by_time.remove(&(empty_at, bucket));
        Some(empty_at)
    }

    fn remove_empty(&mut self, now_ms: u64) {
        while self.by_time.first().is_some_and(|(empty_at, _)| *empty_at <= now_ms) {
            self.remove_first();
        }
    }

    fn remove_first(&mut self) {
        if let Some((_, bucket)) = self.by_time.pop_first() {
            self.empty_at.remove(&bucket);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(address: &str) -> Option<IpAddr> {
        Some(address.parse().unwrap())
    }

    impl LoginLimit {
        fn allows(&self, attempt: LoginAttempt, now_ms: u64) -> bool {
            self.check(attempt, now_ms).is_ok()
        }
    }

    /// Makes a wrong attempt each millisecond, and returns how many of them are allowed.
    fn allowed(
        limit: &mut LoginLimit,
        times: std::ops::Range<u64>,
        attempt: impl Fn(u64) -> LoginAttempt,
    ) -> u64 {
        let mut allowed = 0;
        for now_ms in times {
            if limit.allows(attempt(now_ms), now_ms) {
                allowed += 1;
                limit.record_failure(attempt(now_ms), Fingerprint(now_ms), now_ms);
            }
        }
        allowed
    }

    #[test]
    fn login_limit_slows_down_attempts_for_one_user() {
        let mut limit = LoginLimit::default();
        let alice = LoginAttempt::new("alice", from("192.0.2.1"));
        assert_eq!(allowed(&mut limit, 0..1_000, |_| alice), USER_BURST);
        let minutes = 1_000..600_000;
        assert_eq!(allowed(&mut limit, minutes, |_| alice), 600_000 / USER_INTERVAL_MS - 1);
    }

    #[test]
    fn login_limit_is_separate_for_each_user_and_address() {
        let mut limit = LoginLimit::default();
        let alice = LoginAttempt::new("alice", from("192.0.2.1"));
        allowed(&mut limit, 0..60_000, |_| alice);
        assert!(!limit.allows(alice, 60_000));
        for other in [
            LoginAttempt::new("bob", from("192.0.2.1")),
            LoginAttempt::new("alice", from("192.0.2.2")),
            LoginAttempt::new("alice", None),
        ] {
            assert!(limit.allows(other, 60_000), "{other:?}");
        }
    }

    #[test]
    fn login_limit_slows_down_an_address_that_tries_many_users() {
        let mut limit = LoginLimit::default();
        let any = |now_ms: u64| LoginAttempt::new(&format!("user{now_ms}"), from("192.0.2.1"));
        assert_eq!(allowed(&mut limit, 0..400, any), ADDRESS_BURST);
        let minute = 400..60_000;
        assert_eq!(allowed(&mut limit, minute, any), 60_000 / ADDRESS_INTERVAL_MS - 1);
        assert!(limit.allows(LoginAttempt::new("user1", from("192.0.2.2")), 60_000));
    }

    #[test]
    fn login_limit_ends_with_a_correct_password_or_after_a_while() {
        let mut limit = LoginLimit::default();
        let alice = LoginAttempt::new("alice", from("2001:db8::1"));
        for now_ms in 0..USER_BURST {
            limit.record_failure(alice, Fingerprint(now_ms), now_ms);
        }
        assert!(!limit.allows(alice, 100));
        limit.record_success(alice);
        assert_eq!(allowed(&mut limit, 200..1_000, |_| alice), USER_BURST);
        let later = 1_000 + USER_BURST * USER_INTERVAL_MS;
        assert_eq!(allowed(&mut limit, later..later + 1_000, |_| alice), USER_BURST);
    }

    #[test]
    fn login_limit_counts_a_repeated_password_once_while_others_are_forgotten() {
        let mut limit = LoginLimit::default();
        let alice = LoginAttempt::new("alice", from("192.0.2.1"));
        let guesser = LoginAttempt::new("alice", from("192.0.2.2"));
        for guess in 1..4 * WRONG_PASSWORDS_MIN as u64 {
            limit.record_failure(guesser, Fingerprint(guess), 0);
            if guess % 1_000 == 0 {
                limit.record_failure(alice, Fingerprint(0), 0);
            }
        }
        assert_eq!(limit.empty_at[&alice.user], USER_INTERVAL_MS);
        assert!(!limit.is_repeated(Fingerprint(1)));
    }

    #[test]
    fn login_limit_lets_in_a_user_among_many_jobs_with_old_passwords() {
        // Behind one address, 200 jobs try every second, each with a user and an old password of its own.
        let mut limit = LoginLimit::default();
        let alice = LoginAttempt::new("alice", from("192.0.2.1"));
        for now_ms in (0..200_000).step_by(5) {
            let job = now_ms % 1_000 / 5;
            let attempt = LoginAttempt::new(&format!("job{job}"), from("192.0.2.1"));
            if limit.allows(attempt, now_ms) {
                limit.record_failure(attempt, Fingerprint(job), now_ms);
            }
            // Each job has been counted by then.
            assert!(now_ms < 200 * ADDRESS_INTERVAL_MS || limit.allows(alice, now_ms));
        }
    }

    #[test]
    fn login_limit_counts_an_ipv6_network_as_one_address() {
        let alice = |address| LoginAttempt::new("alice", from(address));
        assert_eq!(alice("2001:db8::1"), alice("2001:db8::2:3:4:5"));
        assert_ne!(alice("2001:db8::1"), alice("2001:db8:0:1::1"));
        assert_eq!(alice("::ffff:192.0.2.1"), alice("192.0.2.1"));
        assert_ne!(alice("192.0.2.1"), alice("192.0.2.2"));
    }

    #[test]
    fn login_limit_has_bounded_memory_and_keeps_the_fullest_buckets() {
        let mut limit = LoginLimit::default();
        let alice = LoginAttempt::new("alice", from("192.0.2.1"));
        allowed(&mut limit, 0..1_000, |_| alice);
        for number in 0..2 * BUCKETS_MAX as u32 {
            let address = IpAddr::V4(number.into());
            limit.record_failure(
                LoginAttempt::new("alice", Some(address)),
                Fingerprint(1_000 + u64::from(number)),
                1_000,
            );
            assert!(limit.empty_at.len() <= BUCKETS_MAX && limit.by_time.len() == limit.empty_at.len());
        }
        assert!(!limit.allows(alice, 1_000));
    }
}
