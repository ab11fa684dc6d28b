//! Reads a key range in pages, all of them at the same revision.

use client::Client;
use proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::failure::Failure;
use crate::ranges::Range;

/// The number of keys per page. With values of typical size, a page is a few hundred kilobytes.
const PAGE_KEYS: i64 = 1000;

pub struct Pages<'a> {
    client: &'a Client,
    next: Option<RangeRequest>,
}

impl<'a> Pages<'a> {
    /// Reads at `revision`, or at the current revision if `revision` is 0.
    pub fn new(client: &'a Client, range: Range, revision: i64, keys_only: bool) -> Self {
        let next = RangeRequest { limit: PAGE_KEYS, revision, keys_only, ..range.into() };
        Self { client, next: Some(next) }
    }

    pub async fn next(&mut self) -> Result<Option<RangeResponse>, Failure> {
        let Some(request) = self.next.take() else {
            return Ok(None);
        };
        let page = self.client.range(request.clone()).await?;
        if let (true, Some(last)) = (page.more, page.kvs.last()) {
            let after = [&last.key[..], &[0]].concat();
            let read_at = page.header.unwrap_or_default().revision;
            self.next = Some(RangeRequest {
                key: after.into(),
                revision: if request.revision > 0 { request.revision } else { read_at },
                ..request
            });
        }
        Ok(Some(page))
    }
}
