//! Software transactional memory: runs code that reads and writes keys as if no other client did so at the
//! same time.
//!
//! The code reads from the cluster, and its writes are buffered. At the end they are committed in one
//! transaction, on the condition that the values read are still valid. Otherwise the code runs again. The
//! isolation level defines what "still valid" means.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use proto::mvccpb::KeyValue;
use types::ErrorKind;

use crate::keys::{get, op, put};
use crate::session::ranges;
use crate::{Client, Error, txn};

/// The isolation level of a transaction, from the strictest to the weakest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// All reads are of one revision, and neither the keys that were read nor those that are written have
    /// changed since.
    #[default]
    SerializableSnapshot,
    /// All reads are of one revision, and the keys that were read have not changed since.
    Serializable,
    /// Reading a key twice returns the same value, and the keys that were read have not changed before the
    /// commit.
    RepeatableReads,
    /// Reads return committed values. Nothing else is guaranteed.
    ReadCommitted,
}

/// The view of the keys for one attempt of a transaction. It records reads and buffers writes.
#[derive(Debug)]
pub struct Stm {
    client: Client,
    isolation: Isolation,
    /// The keys that were read, with the revision of each read.
    reads: BTreeMap<Bytes, (Option<KeyValue>, i64)>,
    /// Values that this attempt has not read yet but already has: they were read ahead, or returned by the
    /// previous attempt's failed commit.
    prefetched: BTreeMap<Bytes, (Option<KeyValue>, i64)>,
    writes: BTreeMap<Bytes, Write>,
    /// At the serializable levels, the revision at which all keys are read. 0 before the first read, and at
    /// other levels.
    read_revision: i64,
}

#[derive(Clone, Debug)]
enum Write {
    Put { value: Bytes, lease: i64 },
    Delete,
}

impl Client {
    /// Runs `work` as a transaction, and repeats it until its writes can be committed. If `work` returns an
    /// error, nothing is written. If the future is dropped, either all writes take effect or none.
    ///
    /// Inside `tokio::spawn`, write `async move |stm|` and let the closure own what it uses. The compiler
    /// can't prove that a closure which borrows is `Send`.
    ///
    /// ```no_run
    /// # async fn example(client: client::Client) -> Result<(), client::Error> {
    /// use client::Isolation;
    ///
    /// let number = |text: &[u8]| String::from_utf8_lossy(text).parse().unwrap_or(0);
    /// client
    ///     .stm(Isolation::SerializableSnapshot, async |stm| {
    ///         let (from, to) = (stm.get("a").await?, stm.get("b").await?);
    ///         stm.put("a", (number(&from) - 1).to_string());
    ///         stm.put("b", (number(&to) + 1).to_string());
    ///         Ok(())
    ///     })
    ///     .await
    /// # }
    /// ```
    pub async fn stm<T, E: From<Error>>(
        &self,
        isolation: Isolation,
        work: impl AsyncFnMut(&mut Stm) -> Result<T, E>,
    ) -> Result<T, E> {
        self.stm_reading_ahead(isolation, [], work).await
    }

    /// Like [`Client::stm`], but first reads the keys in `ahead`, with a single call.
    pub async fn stm_reading_ahead<T, E: From<Error>>(
        &self,
        isolation: Isolation,
        ahead: impl IntoIterator<Item = Bytes>,
        mut work: impl AsyncFnMut(&mut Stm) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut stm = Stm::new(self, isolation);
        stm.read_ahead(ahead.into_iter().collect()).await?;
        loop {
            let done = work(&mut stm).await?;
            match stm.commit().await? {
                None => return Ok(done),
                Some(again) => stm = again,
            }
        }
    }
}

impl Stm {
    fn new(client: &Client, isolation: Isolation) -> Self {
        Stm {
            client: client.clone(),
            isolation,
            reads: BTreeMap::new(),
            prefetched: BTreeMap::new(),
            writes: BTreeMap::new(),
            read_revision: 0,
        }
    }

    /// Returns the value of a key, which is empty if the key does not exist.
    pub async fn get(&mut self, key: impl Into<Bytes>) -> Result<Bytes, Error> {
        let key = key.into();
        match self.writes.get(&key) {
            Some(Write::Put { value, .. }) => return Ok(value.clone()),
            Some(Write::Delete) => return Ok(Bytes::new()),
            None => {}
        }
        Ok(self.read(key).await?.map(|kv| kv.value).unwrap_or_default())
    }

    /// Returns the revision at which a key was last changed, or 0 if the key does not exist. Writes of this
    /// transaction do not count.
    pub async fn revision(&mut self, key: impl Into<Bytes>) -> Result<i64, Error> {
        Ok(self.read(key.into()).await?.map_or(0, |kv| kv.mod_revision))
    }

    /// Writes a key when the transaction is committed.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.put_with_lease(key, value, 0);
    }

    /// Writes a key that is attached to a lease, when the transaction is committed.
    pub fn put_with_lease(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>, lease: i64) {
        let value = value.into();
        self.writes.insert(key.into(), Write::Put { value, lease });
    }

    /// Deletes a key when the transaction is committed.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.writes.insert(key.into(), Write::Delete);
    }

    async fn read(&mut self, key: Bytes) -> Result<Option<KeyValue>, Error> {
        if let Some((found, _)) = self.reads.get(&key) {
            return Ok(found.clone());
        }
        if let Some(known) = self.prefetched.remove(&key) {
            self.reads.insert(key, known.clone());
            return Ok(known.0);
        }
        let request = RangeRequest {
            revision: self.read_revision,
            // A serializable read may return a stale value, which the commit detects.
            serializable: self.read_revision != 0 || !self.isolation.is_serializable(),
            ..get(key.clone())
        };
        let response = match self.client.range(request.clone()).await {
            // This member lags behind the one that served the first read. A linearizable read waits until the
            // member has caught up.
            Err(error) if error.kind() == Some(ErrorKind::FutureRev) => {
                let linearizable = RangeRequest { serializable: false, ..request };
                self.client.range(linearizable).await?
            }
            response => response?,
        };
        let revision = response.header.unwrap_or_default().revision;
        if self.isolation.is_serializable() && self.read_revision == 0 {
            self.read_revision = revision;
        }
        let found = response.kvs.into_iter().next();
        self.reads.insert(key, (found.clone(), revision));
        Ok(found)
    }

    async fn read_ahead(&mut self, keys: Vec<Bytes>) -> Result<(), Error> {
        if keys.is_empty() {
            return Ok(());
        }
        let success = keys.iter().map(|key| op(Request::RequestRange(get(key.clone()))));
        let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
        let response = self.client.repeatable_txn(txn).await?;
        self.prefetch(keys, response);
        Ok(())
    }

    /// Stores the response of a transaction that has read `keys`. At the serializable levels, all later reads
    /// use its revision.
    fn prefetch(&mut self, keys: Vec<Bytes>, response: TxnResponse) {
        let revision = response.header.unwrap_or_default().revision;
        let found = ranges(response).map(|range| (range.kvs.into_iter().next(), revision));
        self.prefetched.extend(keys.into_iter().zip(found));
        if self.isolation.is_serializable() {
            self.read_revision = revision;
        }
    }

    /// Tries to commit the writes, and returns `None` on success. After a conflict, returns the `Stm` for the
    /// next attempt, preloaded with the current values of the keys that were read.
    async fn commit(self) -> Result<Option<Stm>, Error> {
        let keys: Vec<Bytes> = self.reads.keys().cloned().collect();
        let txn = TxnRequest {
            compare: self.conditions(),
            success: self.operations(),
            failure: keys.iter().map(|key| op(Request::RequestRange(get(key.clone())))).collect(),
        };
        let response = self.client.txn(txn).await?;
        if response.succeeded {
            return Ok(None);
        }
        let mut next = Stm::new(&self.client, self.isolation);
        next.prefetch(keys, response);
        Ok(Some(next))
    }

    fn conditions(&self) -> Vec<Compare> {
        let unchanged = self.reads.iter().map(|(key, (found, _))| {
            let revision = found.as_ref().map_or(0, |kv| kv.mod_revision);
            txn::mod_revision(key, txn::Equal, revision)
        });
        let first = self.reads.values().map(|(_, revision)| *revision).min();
        let untouched = self.writes.keys().filter_map(|key| {
            let first = first?;
            Some(txn::mod_revision(key, txn::Less, first + 1))
        });
        match self.isolation {
            Isolation::SerializableSnapshot => unchanged.chain(untouched).collect(),
            Isolation::Serializable | Isolation::RepeatableReads => unchanged.collect(),
            Isolation::ReadCommitted => vec![],
        }
    }

    fn operations(&self) -> Vec<RequestOp> {
        let operation = |(key, write): (&Bytes, &Write)| match write {
            Write::Put { value, lease } => {
                let put = put(key.clone(), value.clone(), *lease);
                op(Request::RequestPut(put))
            }
            Write::Delete => txn::delete(key),
        };
        self.writes.iter().map(operation).collect()
    }
}

impl Isolation {
    /// Whether all reads are of one revision.
    fn is_serializable(self) -> bool {
        matches!(self, Isolation::SerializableSnapshot | Isolation::Serializable)
    }
}
