//! Refuses new keys below a prefix that exceeds its `--prefix-quota`. Members may have different rules, so
//! this is decided before the log.

use std::sync::Arc;

use auth::Principal;
use call_middleware::status;
use logging::Limit;
use prefix_usage::quota::EXCEEDED;
use proto::etcdserverpb::{PutRequest, TxnRequest};
use replica::prefix_quotas::PrefixQuotas;
use state_machine::read;
use tonic::Status;
use types::print::{quoted, size};

use super::call::KvCall;
use crate::responses::blocking;

static PREFIX_QUOTA: Limit = Limit::new(
    "prefix quota",
    "find the full prefix with `etcdctl doctor`, and delete keys below it or raise --prefix-quota",
);

impl KvCall<'_> {
    /// Decides on a request that has a put for which there is a [`refusal`], in any of its branches.
    pub(super) async fn check_prefix_quotas(
        &self,
        quotas: Arc<PrefixQuotas>,
        txn: TxnRequest,
        identity: &Principal,
    ) -> Result<(), Status> {
        // Catch up first. A member that lags would take an update for a new key.
        let replica = &self.kv.replica;
        replica.reads().barrier().await.map_err(status)?;

        // A user without permission must learn nothing about the keys.
        if replica.status.auth_enabled() {
            replica.leases().caller(&replica.status.auth(), identity).may_run(&txn).map_err(status)?;
        }

        let mvcc = replica.mvcc.clone();
        let find = move || read::chosen_puts(&mvcc, &txn).into_iter().find_map(|put| refusal(&quotas, put));
        let Some(text) = blocking(find).await? else {
            return Ok(());
        };
        PREFIX_QUOTA.reached(self.remote().map(|remote| remote.ip()));
        Err(Status::resource_exhausted(text))
    }
}

/// Returns the text of the error, if `put` would create a key below a full prefix.
pub(super) fn refusal(quotas: &PrefixQuotas, put: &PutRequest) -> Option<String> {
    // Such a put fails if its key does not exist.
    if put.ignore_value || put.ignore_lease {
        return None;
    }
    let (prefix, count) = quotas.refusal(&put.key)?;
    let used = size(count.bytes);
    let quota = size(count.quota_bytes);
    // Rounding can make the two sizes equal.
    let relation = if used == quota { "which fills" } else { "over" };
    Some(format!(
        "{EXCEEDED}: {} has {used}, {relation} its quota of {quota}; delete keys below it, or raise \
         --prefix-quota",
        quoted(prefix)
    ))
}
