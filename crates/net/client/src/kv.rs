//! The common tasks with keys, without etcd's messages.

use prost::Message;
use proto::etcdserverpb::{RangeRequest, TxnRequest, WatchCreateRequest};
use proto::mvccpb::KeyValue;

use crate::keys::{self, copied, prefix_range};
use crate::pager::Pager;
use crate::session::ranges;
use crate::{Client, Error, Watcher, txn};

/// Reads and writes keys with one short call each; see [`Client::kv`]. Cheap to clone.
///
/// Keys and values are anything with bytes, such as `&str`, `String` or `Vec<u8>`. All reads are
/// linearizable. For other options, use the methods of [`Client`].
#[derive(Clone, Debug)]
pub struct Kv {
    pub(crate) client: Client,
    lease: i64,
}

/// The keys with a prefix, as they were at one revision.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Listing {
    /// The store's revision. Watch from the next one to get all later changes.
    pub revision: i64,
    /// The keys and their values, sorted by key.
    pub kvs: Vec<KeyValue>,
}

/// [`Kv::create`] or [`Kv::update`] has written nothing, because the key was not as expected.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("the key {}", match .current {
    Some(kv) => format!("exists, and was last written at revision {}", kv.mod_revision),
    None => "does not exist".to_owned(),
})]
#[non_exhaustive]
pub struct Conflict {
    /// The key as it was found, or `None` if it does not exist.
    pub current: Option<KeyValue>,
}

impl Client {
    /// Returns short forms of the common calls, with this client's timeout, user and namespace.
    pub fn kv(&self) -> Kv {
        Kv { client: self.clone(), lease: 0 }
    }
}

impl Kv {
    /// Returns a clone that attaches the keys that it writes to `lease`. Other writes detach a key from its
    /// lease.
    #[must_use]
    pub fn with_lease(&self, lease: i64) -> Kv {
        Kv { client: self.client.clone(), lease }
    }

    /// Returns a key's value and revisions, or `None` if the key does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        Ok(self.client.range(keys::get(copied(key))).await?.kvs.pop())
    }

    /// Writes a key, and returns the revision of the write.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Error> {
        let response = self.client.put(keys::put(copied(key), copied(value), self.lease)).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Writes a key only if it does not exist, and returns the revision of the write.
    pub async fn create(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Result<i64, Conflict>, Error> {
        self.update(key, value, 0).await
    }

    /// Writes a key only if it was last written at `mod_revision`, and returns the revision of the write. A
    /// missing key has the revision 0.
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        mod_revision: i64,
    ) -> Result<Result<i64, Conflict>, Error> {
        let request = TxnRequest {
            compare: vec![txn::mod_revision(&key, txn::Equal, mod_revision)],
            success: vec![txn::put_with_lease(&key, value, self.lease)],
            failure: vec![txn::get(key)],
        };
        let response = self.client.txn(request).await?;
        if response.succeeded {
            return Ok(Ok(response.header.unwrap_or_default().revision));
        }
        Ok(Err(Conflict { current: ranges(response).flat_map(|range| range.kvs).next() }))
    }

    /// Deletes a key, and returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        Ok(self.client.delete_range(keys::delete(copied(key))).await?.deleted > 0)
    }

    /// Reads all keys with `prefix`, in pages of a few megabytes that all have the same revision. The
    /// client's timeout applies to each page.
    ///
    /// Fails with the kind [`Compacted`](crate::ErrorKind::Compacted) if that revision is compacted before
    /// the last page.
    pub async fn list(&self, prefix: impl AsRef<[u8]>) -> Result<Listing, Error> {
        let (key, range_end) = prefix_range(prefix.as_ref());
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        let mut pager = Pager::new(range, Some(&self.client));
        let mut kvs = Vec::new();
        while let Some(request) = pager.request() {
            let page = match self.client.receiving_at_most(pager.bytes_max()).range(request).await {
                Err(error) if pager.shrink(&error) => continue,
                page => page?,
            };
            pager.advance(&page, page.encoded_len());
            kvs.extend(page.kvs);
        }
        Ok(Listing { revision: pager.revision(), kvs })
    }

    /// Watches all keys with `prefix`, from `start_revision` on. With 0, it begins with the next change.
    pub async fn watch(&self, prefix: impl AsRef<[u8]>, start_revision: i64) -> Result<Watcher, Error> {
        let (key, range_end) = prefix_range(prefix.as_ref());
        self.client.watch(WatchCreateRequest { key, range_end, start_revision, ..Default::default() }).await
    }
}
