//! A page of leases.

use doctor::leases::LastRenewal;
use serde::Serialize;

use crate::{Query, base64};

/// The number of leases on a page.
pub const LEASES_MAX: usize = 100;

#[derive(Serialize)]
pub struct LeasePage {
    /// In the order of their IDs.
    leases: Vec<LeaseRow>,
    /// The number of all leases.
    count: usize,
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

impl LeasePage {
    /// Returns the ID after which the requested page begins, or `None` for the first page.
    pub fn start(query: &Query) -> Option<i64> {
        query.text("after").parse().ok()
    }

    /// `next` is the last ID on this page, if more leases follow.
    pub fn new(leases: Vec<LeaseRow>, count: usize, next: Option<i64>, silent_members: Vec<String>) -> Self {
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
