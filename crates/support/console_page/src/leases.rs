//! A page of leases.

use doctor::leases::LastRenewal;
use serde::Serialize;
use types::ErrorKind;

use crate::{Query, Search, base64};

/// The number of leases on a page.
pub const LEASES_MAX: usize = 100;

#[derive(Serialize)]
pub struct LeasePage {
    /// In the order of their IDs.
    leases: Vec<LeaseRow>,
    /// The number of all leases. `None` if the user gets only the leases of the keys that they may read.
    count: Option<usize>,
    /// The parameter `after` for the next page. It is a text, because JavaScript rounds large numbers.
    next: Option<String>,
    /// The names of the members that have not reported which clients renew leases through them.
    silent_members: Vec<String>,
}

#[derive(Serialize)]
pub struct LeaseRow {
    id: String,
    ttl_secs: i64,
    /// `None` if the leader has not reported it.
    pub remaining_secs: Option<i64>,
    key_count: usize,
    /// The first keys, in Base64.
    keys: Vec<String>,
    pub renewal: Option<LastRenewal>,
}

/// The leases that the page asks for.
pub struct LeaseQuery {
    /// The ID after which the page begins, or `None` for the first page.
    pub after: Option<i64>,
    search: Search,
}

impl LeaseQuery {
    pub fn new(query: &Query) -> Result<Self, ErrorKind> {
        let search = Search::ignoring_case(&query.bytes("search")?);
        Ok(LeaseQuery { after: query.text("after").parse().ok(), search })
    }

    pub fn is_search(&self) -> bool {
        !self.search.is_empty()
    }

    /// Whether the searched text is in the lease's ID or in one of its keys.
    pub fn finds<'a>(&self, id: i64, mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
        self.search.is_in(format!("{id:016x}").as_bytes()) || keys.any(|key| self.search.is_in(key))
    }
}

impl LeasePage {
    /// Shortens `ids` to one page. Returns the last remaining ID if more have followed it.
    pub fn cut(ids: &mut Vec<i64>) -> Option<i64> {
        let has_more = ids.len() > LEASES_MAX;
        ids.truncate(LEASES_MAX);
        ids.last().copied().filter(|_| has_more)
    }

    /// `next` is the result of [`cut`](Self::cut).
    pub fn new(
        leases: Vec<LeaseRow>,
        count: Option<usize>,
        next: Option<i64>,
        silent_members: Vec<String>,
    ) -> Self {
        LeasePage { leases, count, next: next.map(|id| id.to_string()), silent_members }
    }
}

impl LeaseRow {
    /// The number of keys of a lease that are named. Further keys are only counted.
    pub const NAMED_KEYS_MAX: usize = 5;

    pub fn new<'a>(id: i64, ttl_secs: i64, key_count: usize, keys: impl Iterator<Item = &'a [u8]>) -> Self {
        LeaseRow {
            id: format!("{id:016x}"),
            ttl_secs,
            remaining_secs: None,
            key_count,
            keys: keys.take(Self::NAMED_KEYS_MAX).map(base64).collect(),
            renewal: None,
        }
    }
}
