//! Reads whose revision never decreases (`--experimental-serializable-ordering`).
//!
//! Members take turns in serving serializable reads, and one of them may be behind the previous one. The
//! proxy remembers the newest revision it has seen. If a response is older, the proxy repeats the read at the
//! next member. Source: etcd's `client/v3/ordering`.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use client::Error;
use proto::etcdserverpb::RangeResponse;
use tonic::Status;

use super::calls::status;

/// The average number of attempts per member before a read fails because all members are behind.
const READS_PER_MEMBER: usize = 5;

/// The highest revision of any response so far.
#[derive(Default)]
pub(crate) struct Order(AtomicI64);

impl Order {
    /// Remembers the revision of a response. Later responses must not be older.
    pub(crate) fn record(&self, found: RangeResponse) -> RangeResponse {
        let revision = found.header.unwrap_or_default().revision;
        self.0.fetch_max(revision, Relaxed);
        found
    }

    /// Repeats `read` until its response is at least as new as all previous ones. Attempts go to the members
    /// round-robin, and `members` is their number.
    pub(crate) async fn read_current<F>(
        &self,
        members: usize,
        read: impl Fn() -> F,
    ) -> Result<RangeResponse, Status>
    where
        F: Future<Output = Result<RangeResponse, Error>>,
    {
        for _ in 0..=READS_PER_MEMBER * members.max(1) {
            let found = read().await.map_err(status)?;
            let revision = found.header.unwrap_or_default().revision;
            if self.0.fetch_max(revision, Relaxed) <= revision {
                return Ok(found);
            }
        }
        Err(Status::unknown(
            "etcdclient: no cluster members have a revision higher than the previously received revision",
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proto::etcdserverpb::ResponseHeader;

    use super::*;

    /// Reads from members at these revisions, which take turns. Returns the revision of the response and the
    /// number of reads.
    async fn read_in_turn(order: &Order, members: &[i64]) -> (Result<i64, String>, usize) {
        let reads = Cell::new(0);
        let found = order.read_current(members.len(), || {
            let revision = members[reads.get() % members.len()];
            reads.set(reads.get() + 1);
            let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
            std::future::ready(Ok(RangeResponse { header, ..RangeResponse::default() }))
        });
        let found = found.await.map(|found| found.header.unwrap().revision);
        (found.map_err(|refusal| refusal.message().to_owned()), reads.get())
    }

    #[tokio::test]
    async fn serializable_ordering_skips_members_that_are_behind() {
        let order = Order::default();
        assert_eq!(read_in_turn(&order, &[7, 5]).await, (Ok(7), 1));
        assert_eq!(read_in_turn(&order, &[5, 6, 7]).await, (Ok(7), 3));
        assert_eq!(read_in_turn(&order, &[5, 9]).await, (Ok(9), 2));
        let (refusal, reads) = read_in_turn(&order, &[8, 8]).await;
        let text =
            "etcdclient: no cluster members have a revision higher than the previously received revision";
        assert_eq!((refusal, reads), (Err(text.into()), 11));
    }
}
