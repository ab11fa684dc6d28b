//! The clients that this member has refused, for their TLS or their login.
//!
//! The refusals of one address, user and reason form a *series*. A series is *repeated* while it has lasted
//! for some time and goes on. A locked-out client makes such a series, while a mistyped password and a port
//! scan end too soon.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use reports::clients::{Refusal, RefusedClient};

/// The maximum number of series. A new series replaces one that has ended, or else the shortest.
const SERIES_MAX: usize = 1024;
/// The maximum number of repeated series in a report. The longest ones are reported.
const REPORTED_MAX: usize = 20;
/// The text of an error is cut to this length, because a client's certificate supplies parts of it.
const DETAIL_CHARS_MAX: usize = 200;

/// Refusals within this time count as one, because a single command may retry at once.
const BURST_SECS: i64 = 2;
/// A longer pause begins a new series. gRPC clients wait up to 144 s before they connect again.
const PAUSE_MAX_SECS: i64 = 150;
/// A repeated series has at least this many refusals, and has lasted at least for Patroni's default TTL.
const REPEATED_COUNT_MIN: u64 = 4;
const REPEATED_SECS_MIN: i64 = 30;
/// A series goes on for twice its longest pause after the last refusal, and at least for this time.
const GOES_ON_SECS_MIN: i64 = 30;
/// A client that logs in after a refusal does so at once. A later login is that of another client.
const LOGIN_DELAY_MAX_SECS: i64 = 3;
/// A series of calls without a login ends if a login has followed each of them, or this many in a row.
const FOLLOWED_BY_LOGIN_MAX: u64 = 3;

/// The record of refusals. Clones share it. An address is `None` for a Unix socket.
#[derive(Clone, Debug, Default)]
pub struct Refusals(Arc<Mutex<Record>>);

impl Refusals {
    /// `user` must be empty or the name of an existing user.
    pub fn add(&self, address: Option<IpAddr>, reason: Refusal, user: &str, detail: &str) {
        let client = Client { address: address.map(|it| it.to_canonical()), user: user.to_owned(), reason };
        self.0.lock().add(client, detail, now_secs());
    }

    /// Records a successful login, because some clients log in only after a call without a login. Other
    /// clients may share the address, so a login excuses only the refusal that it follows.
    pub fn add_login(&self, address: Option<IpAddr>) {
        self.0.lock().add_login(address.map(|it| it.to_canonical()), now_secs());
    }

    /// The clients that are refused again and again.
    pub fn repeated(&self) -> Vec<RefusedClient> {
        self.0.lock().repeated(now_secs())
    }

    /// All series in the record, also those with a single refusal.
    pub fn all(&self) -> Vec<RefusedClient> {
        self.0.lock().0.iter().map(describe).collect()
    }
}

#[derive(Debug, Default)]
struct Record(HashMap<Client, Series>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Client {
    address: Option<IpAddr>,
    user: String,
    reason: Refusal,
}

#[derive(Debug, Default)]
struct Series {
    count: u64,
    first_secs: i64,
    /// The time of the last refusal that has counted.
    last_secs: i64,
    longest_pause_secs: i64,
    detail: String,
    /// Whether a login has followed the last refusal that has counted.
    has_login_since: bool,
    /// The number of the latest refusals in a row that a login has followed.
    followed_by_login: u64,
}

impl Record {
    fn add(&mut self, client: Client, detail: &str, now_secs: i64) {
        let detail = detail.chars().take(DETAIL_CHARS_MAX).collect();
        if let Some(series) = self.0.get_mut(&client).filter(|series| !series.has_ended(now_secs)) {
            let pause_secs = now_secs - series.last_secs;
            if pause_secs >= BURST_SECS {
                if !std::mem::take(&mut series.has_login_since) {
                    series.followed_by_login = 0;
                }
                series.count += 1;
                series.last_secs = now_secs;
                series.longest_pause_secs = series.longest_pause_secs.max(pause_secs);
            }
            series.detail = detail;
            return;
        }

        if self.0.len() >= SERIES_MAX && !self.0.contains_key(&client) {
            let least = self.0.iter().min_by_key(|(_, it)| (!it.has_ended(now_secs), it.count, it.last_secs));
            if let Some(least) = least.map(|(client, _)| client.clone()) {
                self.0.remove(&least);
            }
        }
        let series =
            Series { count: 1, first_secs: now_secs, last_secs: now_secs, detail, ..Series::default() };
        self.0.insert(client, series);
    }

    fn add_login(&mut self, address: Option<IpAddr>, now_secs: i64) {
        let client = Client { address, user: String::new(), reason: Refusal::NoLogin };
        let Entry::Occupied(mut entry) = self.0.entry(client) else { return };
        let series = entry.get_mut();
        if series.has_login_since || now_secs - series.last_secs > LOGIN_DELAY_MAX_SECS {
            return;
        }

        series.has_login_since = true;
        series.followed_by_login += 1;
        if series.followed_by_login >= series.count.min(FOLLOWED_BY_LOGIN_MAX) {
            entry.remove();
        }
    }

    fn repeated(&self, now_secs: i64) -> Vec<RefusedClient> {
        let mut repeated = Vec::from_iter(self.0.iter().filter(|(_, series)| series.is_repeated(now_secs)));

        // A client whose login fails has no token for its other calls, which are not the cause.
        let causes = repeated.iter().filter(|(client, _)| client.reason != Refusal::NoLogin);
        let explained = Vec::from_iter(causes.map(|(client, _)| client.address));
        repeated
            .retain(|(client, _)| client.reason != Refusal::NoLogin || !explained.contains(&client.address));

        repeated.sort_by_key(|(client, series)| (Reverse(series.count), client.address, client.reason));
        repeated.into_iter().take(REPORTED_MAX).map(describe).collect()
    }
}

impl Series {
    /// A series also ends if the clock was set back.
    fn has_ended(&self, now_secs: i64) -> bool {
        !(0..=PAUSE_MAX_SECS).contains(&(now_secs - self.last_secs))
    }

    fn is_repeated(&self, now_secs: i64) -> bool {
        let has_lasted =
            self.count >= REPEATED_COUNT_MIN && self.last_secs - self.first_secs >= REPEATED_SECS_MIN;
        let goes_on = now_secs - self.last_secs <= GOES_ON_SECS_MIN.max(2 * self.longest_pause_secs);
        has_lasted && goes_on && !self.has_ended(now_secs)
    }
}

fn describe((client, series): (&Client, &Series)) -> RefusedClient {
    RefusedClient {
        address: client.address.map(|address| address.to_string()).unwrap_or_default(),
        user: client.user.clone(),
        reason: client.reason,
        detail: series.detail.clone(),
        count: series.count,
        first_secs: series.first_secs,
        last_secs: series.last_secs,
    }
}

fn now_secs() -> i64 {
    tasks::unix_time().as_secs() as i64
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn client(number: u32, reason: Refusal) -> Client {
        Client { address: Some(Ipv4Addr::from_bits(number).into()), user: String::new(), reason }
    }

    fn is_reported(times: impl IntoIterator<Item = i64>, now_secs: i64) -> bool {
        let mut record = Record::default();
        times.into_iter().for_each(|secs| record.add(client(1, Refusal::Tls), "", secs));
        !record.repeated(now_secs).is_empty()
    }

    #[test]
    fn refusals_are_reported_while_a_client_keeps_trying() {
        assert!(is_reported([0, 10, 20, 30], 39), "Patroni's loop");
        assert!(is_reported((0..400).map(|tenth| tenth / 10), 40), "a loop without a pause");
        assert!(is_reported([0, 120, 264, 384], 520), "the longest backoff of gRPC");
        assert!(!is_reported([0, 10, 20, 30], 61), "the client was corrected");
    }

    #[test]
    fn stray_refusals_are_not_reported() {
        assert!(!is_reported([0, 20, 40], 40), "a person mistypes a password");
        assert!(!is_reported((0..2000).map(|hundredth| hundredth / 100), 20), "a scan");
        assert!(!is_reported([0, 0, 1, 1, 40, 40, 41], 41), "two commands that retry at once");
        assert!(!is_reported((0..10).map(|round| round * 300), 2700), "a scan every five minutes");
        assert!(!is_reported([100, 110, 120, 130, 5], 5), "the clock was set back");
    }

    #[test]
    fn flood_of_addresses_is_bounded_and_displaces_no_locked_out_client() {
        let mut record = Record::default();
        record.add(client(0, Refusal::WrongPassword), &"x".repeat(9999), 0);
        for secs in [10, 20, 30] {
            record.add(client(0, Refusal::WrongPassword), &"x".repeat(9999), secs);
            for number in 1..=1100 {
                record.add(client(secs as u32 * 10_000 + number, Refusal::Tls), "", secs);
            }
        }
        assert_eq!(record.0.len(), SERIES_MAX);
        let [found] = &record.repeated(30)[..] else { panic!("{:?}", record.repeated(30)) };
        assert_eq!(
            (found.address.as_str(), found.count, found.detail.len()),
            ("0.0.0.0", 4, DETAIL_CHARS_MAX)
        );
    }

    /// Plays two minutes of calls without a login and of logins, all from one address. Returns the seconds
    /// in which that address is reported.
    fn reported_secs(is_refused: impl Fn(i64) -> bool, logs_in: impl Fn(i64) -> bool) -> Vec<i64> {
        let mut record = Record::default();
        let caller = client(1, Refusal::NoLogin);
        let is_reported = |&secs: &i64| {
            if is_refused(secs) {
                record.add(caller.clone(), "", secs);
            }
            if logs_in(secs) {
                record.add_login(caller.address, secs);
            }
            !record.repeated(secs).is_empty()
        };
        (0..120).filter(is_reported).collect()
    }

    #[test]
    fn client_that_logs_in_after_each_refusal_is_not_reported() {
        for delay_secs in 0..=LOGIN_DELAY_MAX_SECS {
            let reported = reported_secs(|secs| secs % 10 == 0, |secs| secs % 10 == delay_secs);
            assert!(reported.is_empty(), "a delay of {delay_secs} s");
        }
        let reported = reported_secs(|secs| secs % 10 <= 1, |secs| secs % 10 == 1);
        assert!(reported.is_empty(), "several calls precede the login");
    }

    #[test]
    fn logins_of_another_client_do_not_hide_a_client_without_a_login() {
        let from = |first_secs| Vec::from_iter(first_secs..120);
        assert_eq!(reported_secs(|secs| secs % 10 == 0, |secs| secs == 40), from(30), "an operator");
        assert_eq!(reported_secs(|secs| secs % 10 == 0, |secs| secs % 10 == 5), from(30), "the same pace");
        assert_eq!(reported_secs(|secs| secs % 2 == 0, |secs| secs % 10 == 0), from(32), "a slower pace");
    }

    #[test]
    fn report_ends_when_a_repaired_client_logs_in_after_its_refusals() {
        let reported = reported_secs(|secs| secs % 10 == 0, |secs| secs >= 50 && secs % 10 == 0);
        assert_eq!(reported, Vec::from_iter(30..70));
    }

    #[test]
    fn failed_logins_explain_the_calls_without_a_login() {
        let mut record = Record::default();
        for secs in [0, 10, 20, 30] {
            record.add(client(1, Refusal::WrongPassword), "", secs);
            record.add(client(1, Refusal::NoLogin), "", secs);
        }
        let reasons = Vec::from_iter(record.repeated(30).into_iter().map(|client| client.reason));
        assert_eq!(reasons, [Refusal::WrongPassword]);
    }

    #[test]
    fn login_on_a_dual_stack_socket_belongs_to_its_ipv4_address() {
        let refusals = Refusals::default();
        // The refusal is dated ahead, so that the login is in time even on a busy machine.
        refusals.0.lock().add(client(1, Refusal::NoLogin), "", now_secs() + PAUSE_MAX_SECS);
        refusals.add_login(Some(Ipv4Addr::from_bits(1).to_ipv6_mapped().into()));
        assert_eq!(refusals.all(), []);
    }
}
