//! Splits a range request into pages of one revision. The caller sends the requests.
//!
//! etcd's API limits a response only by its number of keys. So that number is estimated from the values seen
//! so far, and a page that turns out larger than [`Pager::bytes_max`] is refused and read in smaller ones.
//!
//! For each page, a server counts all keys up to the end of the requested range. Asking for the rest of a
//! large range each time would take quadratic time. So in a large range, a request covers only the keys that
//! share a prefix with its first key. The length of that prefix adapts to the keys that are found.

use bytes::Bytes;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use types::KeyRange;

use crate::keys::prefix_end;
use crate::{Client, Error};

/// The size that pages aim at.
const PAGE_BYTES: usize = 2 << 20;
/// The size limit of a page with several keys.
const PAGE_BYTES_MAX: usize = 20 << 20;
/// The number of keys in the first page, when their size is not known yet.
const FIRST_PAGE_KEYS: usize = 32;
/// These two limits bound the size of a page whose values are larger than those seen so far.
const PAGE_KEYS_MAX: usize = 4096;
const PAGE_GROWTH_MAX: usize = 4;
/// The maximum number of keys per page while the pager reads the keys of an oversized response again.
const CAUTIOUS_PAGE_KEYS_MAX: usize = 16;
/// If the server has counted more keys than this for a page, the next request covers fewer keys.
const COUNTED_KEYS_MAX: i64 = 8 * PAGE_KEYS_MAX as i64;

/// The position in a range that is read page by page. Keelson's tools share it with `Kv::list`.
#[derive(Debug)]
pub struct Pager {
    /// The part of the range that has not been read.
    rest: RangeRequest,
    is_done: bool,
    page_bytes: usize,
    limit: usize,
    /// How many keys of an oversized response are still ahead. Any of them may have a large value, so pages
    /// stay small until they are passed. Otherwise the server would build the same large response again.
    cautious_keys: usize,
    /// A request covers only keys that have this many bytes in common with its first key.
    shared_bytes: usize,
    /// The amount by which `shared_bytes` falls if the next request finds few keys.
    widening: usize,
}

impl Pager {
    /// `client` will send the requests, unless the keys are in a local file. If `range` has no revision, the
    /// first page determines it.
    pub fn new(range: RangeRequest, client: Option<&Client>) -> Pager {
        Pager {
            rest: range,
            is_done: false,
            page_bytes: client.map_or(PAGE_BYTES, |client| PAGE_BYTES.min(client.max_receive_bytes / 2)),
            limit: FIRST_PAGE_KEYS,
            cautious_keys: 0,
            shared_bytes: 0,
            widening: 1,
        }
    }

    /// The revision of all pages.
    pub fn revision(&self) -> i64 {
        self.rest.revision
    }

    /// The request for the next page, or `None` after the last one.
    pub fn request(&self) -> Option<RangeRequest> {
        let range_end = self.early_end().unwrap_or_else(|| self.rest.range_end.clone());
        (!self.is_done).then(|| RangeRequest { range_end, limit: self.limit as i64, ..self.rest.clone() })
    }

    /// The size above which the response to the next request must be refused. A single key has no limit,
    /// because it can't be split.
    pub fn bytes_max(&self) -> usize {
        let is_single_key = self.limit == 1 || self.rest.range_end.is_empty();
        if is_single_key { usize::MAX } else { PAGE_BYTES_MAX }
    }

    /// Makes the next request smaller if `error` says that the response was too large. Returns whether it
    /// did.
    pub fn shrink(&mut self, error: &Error) -> bool {
        let can_shrink = error.is_message_too_large() && self.limit > 1;
        if can_shrink {
            self.cautious_keys = self.cautious_keys.max(self.limit);
            self.limit = self.limit.div_ceil(PAGE_GROWTH_MAX).min(CAUTIOUS_PAGE_KEYS_MAX);
        }
        can_shrink
    }

    /// Moves past `page`, the response to the last request. `bytes` is the amount of data that was read for
    /// its keys, and determines the size of the next page.
    pub fn advance(&mut self, page: &RangeResponse, bytes: usize) {
        // The headers of later pages have the store's current revision, not that of the read.
        if self.rest.revision == 0 {
            self.rest.revision = page.header.unwrap_or_default().revision;
        }
        self.cautious_keys = self.cautious_keys.saturating_sub(page.kvs.len());

        let Some((first, last)) = page.kvs.first().zip(page.kvs.last()).filter(|_| page.more) else {
            match self.early_end() {
                Some(end) => self.continue_at(end, page.kvs.len()),
                None => self.is_done = true,
            }
            return;
        };
        self.rest.key = [&last.key[..], b"\0"].concat().into();
        self.widening = 1;
        if page.count > COUNTED_KEYS_MAX {
            self.shared_bytes = first.key.iter().zip(&last.key).take_while(|(a, b)| a == b).count();
        }

        let fitting = self.page_bytes / bytes.div_ceil(page.kvs.len()).max(1);
        let limit_max = if self.cautious_keys > 0 {
            CAUTIOUS_PAGE_KEYS_MAX.min(self.limit + 1)
        } else {
            PAGE_KEYS_MAX.min(self.limit * PAGE_GROWTH_MAX)
        };
        self.limit = fitting.clamp(1, limit_max);
    }

    /// Continues after a request that has reached its early `end`, and has found `keys` keys.
    fn continue_at(&mut self, end: Bytes, keys: usize) {
        self.shared_bytes = self.shared_bytes.min(end.len());
        self.rest.key = end;
        if keys * PAGE_GROWTH_MAX < self.limit {
            self.shared_bytes = self.shared_bytes.saturating_sub(self.widening);
            self.widening *= 2;
        } else {
            self.widening = 1;
        }
    }

    /// The end of the next request, if that is before the end of the range.
    fn early_end(&self) -> Option<Bytes> {
        let RangeRequest { key, range_end, .. } = &self.rest;
        let end = prefix_end(&key[..self.shared_bytes.min(key.len())]);
        let is_unbounded = end[..] == [0];
        let rest = KeyRange::from_wire(key.clone(), range_end.clone());
        (!is_unbounded && rest.contains(&end)).then_some(end)
    }
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::KeyValue;

    use super::*;

    /// Reads `range` from a model of a server that has the sorted `keys`. Returns the keys that were read,
    /// the number of requests, and the number of keys that the server has counted.
    fn read(keys: &[Bytes], range: [&'static [u8]; 2]) -> (Vec<Bytes>, usize, usize) {
        let request = RangeRequest { key: range[0].into(), range_end: range[1].into(), ..Default::default() };
        let mut pager = Pager::new(request, None);
        let (mut found, mut requests, mut counted) = (Vec::new(), 0, 0);
        while let Some(request) = pager.request() {
            let rest = &keys[keys.partition_point(|key| *key < request.key)..];
            let range = KeyRange::from_wire(request.key, request.range_end);
            let count = rest.partition_point(|key| range.contains(key));
            let page = &rest[..count.min(request.limit as usize)];
            let kvs = page.iter().map(|key| KeyValue { key: key.clone(), ..Default::default() }).collect();
            let more = page.len() < count;
            pager.advance(&RangeResponse { kvs, more, count: count as i64, header: None }, 100 * page.len());
            found.extend_from_slice(page);
            requests += 1;
            counted += count;
        }
        (found, requests, counted)
    }

    #[test]
    fn pages_of_a_large_range_make_the_server_count_each_key_a_few_times() {
        let keys = Vec::from_iter((0..400_000).map(|number| Bytes::from(format!("/a/{number:07}/name"))));
        let (found, requests, counted) = read(&keys, [b"/a/", b"/a0"]);
        assert!(found == keys);
        // Requests for the whole rest would count each key 50 times on average.
        assert!(counted < 12 * keys.len() && requests < 250, "{counted} {requests}");
    }

    #[test]
    fn large_values_after_small_ones_are_requested_at_most_twice() {
        const MB: usize = 1 << 20;
        let sizes = [vec![10; 5000], vec![MB; 150], vec![10; 20_000]].concat();
        let mut pager = Pager::new(RangeRequest { range_end: "\0".into(), ..Default::default() }, None);
        let (mut position, mut requests, mut built_bytes) = (0, 0, 0);
        while let Some(request) = pager.request() {
            let end = sizes.len().min(position + request.limit as usize);
            let bytes: usize = sizes[position..end].iter().sum();
            requests += 1;
            built_bytes += bytes;
            if bytes > pager.bytes_max() {
                assert!(pager.shrink(&Error::TooLarge { size: bytes, max: PAGE_BYTES_MAX }));
                continue;
            }
            let kvs = vec![KeyValue::default(); end - position];
            pager.advance(&RangeResponse { kvs, more: end < sizes.len(), ..Default::default() }, bytes);
            position = end;
        }
        assert_eq!(position, sizes.len());
        assert!(built_bytes <= 301 * MB && requests < 400, "{built_bytes} {requests}");
    }

    #[test]
    fn value_above_the_limit_of_a_page_is_read_alone() {
        let mut pager = Pager::new(RangeRequest { range_end: "\0".into(), ..Default::default() }, None);
        let size = 2 * PAGE_BYTES_MAX;
        while size > pager.bytes_max() {
            assert!(pager.shrink(&Error::TooLarge { size, max: PAGE_BYTES_MAX }));
        }
        assert_eq!(pager.request().unwrap().limit, 1);
    }

    #[test]
    fn pages_have_each_key_of_the_range_once() {
        // All strings of up to eight of these bytes, which are special in the ends of ranges.
        let mut keys = vec![Bytes::new()];
        for parent in 0..(4_usize.pow(8) - 1) / 3 {
            let children = [0, 1, 0xfe, 0xff].map(|byte| Bytes::from([&keys[parent][..], &[byte]].concat()));
            keys.extend(children);
        }
        keys.remove(0);
        keys.sort();

        for range in [[&b"\0"[..], b"\0"], [b"\x01\xff", b"\0"], [b"\0\x01", b"\xff\0\xfe"], [b"\x01", b""]] {
            let wanted = KeyRange::from_wire(range[0].into(), range[1].into());
            let expected = keys.iter().filter(|key| wanted.contains(key));
            assert!(read(&keys, range).0.iter().eq(expected), "{range:?}");
        }
    }
}
