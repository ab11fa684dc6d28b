//! Serves the page's request for leases, with the same facts as `lease list --long`.

use client::Client;
use console_page::{LEASES_MAX, LeasePage, LeaseRow, Query};

use crate::failure::Failure;
use crate::run::context::Context;
use crate::run::lease::holders::{HeldLease, Holders, sorted_ids};

pub async fn page(context: &Context, client: &Client, query: &Query) -> Result<LeasePage, Failure> {
    let all = sorted_ids(client).await?;
    let start = LeasePage::start(query).map_or(0, |after| all.partition_point(|id| *id <= after));
    let end = all.len().min(start + LEASES_MAX);
    let next = (end < all.len()).then(|| all[end - 1]);

    let mut holders = Holders::find(context, client).await?;
    let leases = holders.describe(&all[start..end], LeaseRow::NAMED_KEYS_MAX).await?;
    let silent_members = holders.silent.into_iter().map(|(name, _)| name).collect();
    Ok(LeasePage::new(leases.into_iter().map(row).collect(), all.len(), next, silent_members))
}

fn row(lease: HeldLease) -> LeaseRow {
    let keys = lease.keys.iter().map(|key| &key[..]);
    let mut row = LeaseRow::new(lease.id, lease.ttl_secs, lease.key_count, keys);
    row.remaining_secs = Some(lease.remaining_secs);
    row.renewal = lease.renewal;
    row
}
