//! Namespaces: a client whose keys all have a prefix that its user does not see.
//!
//! The prefix is added to the keys in requests and removed from those in responses. This includes ranges,
//! compares, nested transactions, watches and the keys of a lease. It does not include the names passed to
//! the server's lock and election services ([`crate::Client::lock`] and similar calls). The locks and
//! elections of a [`crate::Session`] are ordinary keys, and are inside the namespace.

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::*;
use proto::mvccpb::KeyValue;
use tonic::Code;

use crate::Error;
use crate::keys::prefix_end;

/// The key prefix. An empty one is the same as no namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Namespace(pub Bytes);

/// Requests that contain keys.
pub(crate) trait AddPrefix {
    fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Error>;
}

/// Responses that contain keys.
pub(crate) trait RemovePrefix {
    fn remove_prefix(&mut self, namespace: &Namespace);
}

impl Namespace {
    fn with_prefix(&self, key: &[u8]) -> Bytes {
        [&self.0[..], key].concat().into()
    }

    /// Adds the prefix to `key`. An empty key is refused here, because the server would accept it once
    /// prefixed.
    fn key(&self, key: &mut Bytes) -> Result<(), Error> {
        if key.is_empty() {
            return Err(Error::Server {
                code: Code::InvalidArgument,
                message: "etcdserver: key is not provided".into(),
            });
        }
        *key = self.with_prefix(key);
        Ok(())
    }

    fn range(&self, key: &mut Bytes, end: &mut Bytes) -> Result<(), Error> {
        self.key(key)?;
        match &end[..] {
            b"" => {}
            // `\0` means "to the end of all keys", which here is the end of the namespace.
            b"\0" => *end = prefix_end(&self.0),
            _ => *end = self.with_prefix(end),
        }
        Ok(())
    }

    /// Removes the prefix from a key. A key without the prefix, which no response should contain, is left
    /// unchanged.
    fn strip_prefix(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    fn kvs<'a>(&self, kvs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for kv in kvs {
            self.strip_prefix(&mut kv.key);
        }
    }
}

impl AddPrefix for RangeRequest {
    fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Error> {
        namespace.range(&mut self.key, &mut self.range_end)
    }
}

impl AddPrefix for PutRequest {
    fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Error> {
        namespace.key(&mut self.key)
    }
}

impl AddPrefix for DeleteRangeRequest {
    fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Error> {
        namespace.range(&mut self.key, &mut self.range_end)
    }
}

impl AddPrefix for TxnRequest {
    fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Error> {
        for compare in &mut self.compare {
            namespace.range(&mut compare.key, &mut compare.range_end)?;
        }
        let ops = self.success.iter_mut().chain(&mut self.failure);
        for op in ops.filter_map(|op| op.request.as_mut()) {
            match op {
                Request::RequestRange(range) => range.add_prefix(namespace)?,
                Request::RequestPut(put) => put.add_prefix(namespace)?,
                Request::RequestDeleteRange(delete) => delete.add_prefix(namespace)?,
                Request::RequestTxn(txn) => txn.add_prefix(namespace)?,
            }
        }
        Ok(())
    }
}

impl AddPrefix for WatchCreateRequest {
    fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Error> {
        if self.key.is_empty() {
            // Servers treat an empty key as the first possible one.
            self.key = Bytes::from_static(b"\0");
        }
        namespace.range(&mut self.key, &mut self.range_end)
    }
}

impl AddPrefix for LeaseTimeToLiveRequest {
    fn add_prefix(&mut self, _: &Namespace) -> Result<(), Error> {
        Ok(())
    }
}

impl RemovePrefix for RangeResponse {
    fn remove_prefix(&mut self, namespace: &Namespace) {
        namespace.kvs(&mut self.kvs);
    }
}

impl RemovePrefix for RangeStreamResponse {
    fn remove_prefix(&mut self, namespace: &Namespace) {
        self.range_response.iter_mut().for_each(|range| range.remove_prefix(namespace));
    }
}

impl RemovePrefix for PutResponse {
    fn remove_prefix(&mut self, namespace: &Namespace) {
        namespace.kvs(&mut self.prev_kv);
    }
}

impl RemovePrefix for DeleteRangeResponse {
    fn remove_prefix(&mut self, namespace: &Namespace) {
        namespace.kvs(&mut self.prev_kvs);
    }
}

impl RemovePrefix for TxnResponse {
    fn remove_prefix(&mut self, namespace: &Namespace) {
        for op in self.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
            match op {
                Response::ResponseRange(range) => range.remove_prefix(namespace),
                Response::ResponsePut(put) => put.remove_prefix(namespace),
                Response::ResponseDeleteRange(delete) => delete.remove_prefix(namespace),
                Response::ResponseTxn(txn) => txn.remove_prefix(namespace),
            }
        }
    }
}

impl RemovePrefix for WatchResponse {
    fn remove_prefix(&mut self, namespace: &Namespace) {
        for event in &mut self.events {
            namespace.kvs(event.kv.iter_mut().chain(&mut event.prev_kv));
        }
    }
}

impl RemovePrefix for LeaseTimeToLiveResponse {
    fn remove_prefix(&mut self, namespace: &Namespace) {
        self.keys.retain(|key| key.starts_with(&namespace.0));
        for key in &mut self.keys {
            namespace.strip_prefix(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_limits_ranges_without_an_end() {
        let namespace = Namespace("app/".into());
        for (key, end, inside) in [
            ("a", "", ("app/a", "")),
            ("a", "b", ("app/a", "app/b")),
            ("a", "\0", ("app/a", "app0")),
            ("\0", "\0", ("app/\0", "app0")),
        ] {
            let (mut key, mut end) = (Bytes::from(key), Bytes::from(end));
            namespace.range(&mut key, &mut end).unwrap();
            assert_eq!((&key[..], &end[..]), (inside.0.as_bytes(), inside.1.as_bytes()));
        }
        assert!(namespace.key(&mut Bytes::new()).is_err());
    }
}
