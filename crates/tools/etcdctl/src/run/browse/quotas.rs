//! The use of prefix quotas, for `du`. Only the rules come from a member. The sizes are those of the keys
//! that `du` reads, so they are as recent as its other figures.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use client::Client;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prefix_usage::quota::Rules;
use prost::Message;
use proto::mvccpb::KeyValue;
use tokio::time::timeout;

use crate::key_tree::{QuotaUse, printable};
use crate::notes;
use crate::run::context::Context;
use crate::run::http;

/// A prefix without a line of its own gets a note if it uses this much of its quota.
const NOTE_PERCENT: u64 = 80;
const NOTES_MAX: usize = 10;

/// Once an endpoint has given no report, the next one gets only this long. Probably none has a report for
/// this user, and a member that hangs must not delay the command.
const NEXT_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Quotas {
    rules: Rules,
    /// The length of the command's prefix. Of a shorter prefix, `du` sees only a part.
    prefix_len: usize,
    by_prefix: BTreeMap<Vec<u8>, QuotaUse>,
}

impl Quotas {
    pub async fn request(context: &Context, client: &Client, prefix: &[u8]) -> Self {
        let rules = request_rules(context, client).await.unwrap_or_default();
        Quotas { rules, prefix_len: prefix.len(), by_prefix: BTreeMap::new() }
    }

    pub fn add(&mut self, pair: &KeyValue) {
        if let Some(quota) = self.rules.find(&pair.key).filter(|it| it.prefix.len() >= self.prefix_len) {
            let unused = QuotaUse { bytes: 0, quota_bytes: quota.bytes };
            self.by_prefix.entry(quota.prefix.to_vec()).or_insert(unused).bytes += pair.encoded_len() as u64;
        }
    }

    pub fn take(&mut self, prefix: &[u8]) -> Option<QuotaUse> {
        self.by_prefix.remove(prefix)
    }

    /// Names the fullest prefixes that were not taken, on standard error.
    pub fn note_nearly_full(&self, in_hex: bool) {
        let mut left: Vec<_> = self.by_prefix.iter().filter(|(_, it)| it.percent() >= NOTE_PERCENT).collect();
        left.sort_by_key(|(_, quota)| Reverse(quota.percent()));
        for (prefix, quota) in left.into_iter().take(NOTES_MAX) {
            notes::print(format!("Quota of {}: {}", printable(prefix, in_hex), quota.text()));
        }
    }
}

/// Returns the rules of the first Keelson member that responds. With authentication, only root gets them.
async fn request_rules(context: &Context, client: &Client) -> Option<Rules> {
    let endpoints = client.endpoints();
    let token = client.current_token();
    let mut reports: FuturesUnordered<_> =
        endpoints.iter().map(|endpoint| http::report(context, endpoint, token.as_deref())).collect();

    let mut report = reports.next().await?;
    while report.is_none() {
        report = timeout(NEXT_REPORT_TIMEOUT, reports.next()).await.ok()??;
    }
    Rules::parse(report?.flags?.get("prefix-quota")?).ok()
}
