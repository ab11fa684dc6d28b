//! Requests for watchers, converted from the wire form.

use bytes::Bytes;
use proto::etcdserverpb::WatchCreateRequest;
use proto::etcdserverpb::watch_create_request::FilterType;
use types::KeyRange;

use crate::event::EventKind;

/// A watcher to be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// The keys to watch. The caller checks permissions for exactly this range.
    pub range: KeyRange,
    /// The first revision to deliver; 0 for "from now on". A negative revision is refused, even before
    /// permissions are checked.
    pub start_revision: i64,
    /// The id to use on the stream; 0 to let the hub choose.
    pub watch_id: i64,
    /// Leave out puts.
    pub no_put: bool,
    /// Leave out deletions.
    pub no_delete: bool,
    /// Include the previous value with each change.
    pub prev_kv: bool,
    /// Send empty responses from time to time while nothing happens.
    pub progress_notify: bool,
    /// Split responses that are very large.
    pub fragment: bool,
}

impl Create {
    /// A watcher of all changes in `range` from now on, without options.
    pub fn new(range: KeyRange) -> Self {
        Create {
            range,
            start_revision: 0,
            watch_id: 0,
            no_put: false,
            no_delete: false,
            prev_kv: false,
            progress_notify: false,
            fragment: false,
        }
    }

    pub(crate) fn event_options(&self) -> EventOptions {
        EventOptions {
            no_put: self.no_put,
            no_delete: self.no_delete,
            prev_kv: self.prev_kv,
            fragment: self.fragment,
        }
    }
}

/// The options of a [`Create`] that decide how events are delivered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventOptions {
    no_put: bool,
    no_delete: bool,
    pub prev_kv: bool,
    pub fragment: bool,
}

impl EventOptions {
    pub(crate) fn wants(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Delete => !self.no_delete,
            EventKind::Create | EventKind::Update => !self.no_put,
        }
    }

    /// Packs the options that affect a response's bytes into a number below 8, the index into `Memo`.
    pub(crate) fn body_kind(self) -> usize {
        let options = [self.no_put, self.no_delete, self.prev_kv];
        options.into_iter().fold(0, |bits, option| bits << 1 | usize::from(option))
    }
}

/// Parses the wire form. An empty key stands for the smallest key, a single zero byte; unknown
/// filters are ignored.
impl From<WatchCreateRequest> for Create {
    fn from(request: WatchCreateRequest) -> Self {
        let filters = |wanted: FilterType| request.filters().any(|filter| filter == wanted);
        let (no_put, no_delete) = (filters(FilterType::Noput), filters(FilterType::Nodelete));
        let key = if request.key.is_empty() { b"\0" } else { request.key.as_ref() };
        // The bytes are copied, because a watcher may live for months and must not keep the request's buffer
        // in memory.
        let own = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
        Create {
            range: KeyRange::from_wire(own(key), own(&request.range_end)),
            start_revision: request.start_revision,
            watch_id: request.watch_id,
            no_put,
            no_delete,
            prev_kv: request.prev_kv,
            progress_notify: request.progress_notify,
            fragment: request.fragment,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(key: &'static [u8], range_end: &'static [u8], filters: Vec<i32>) -> Create {
        let (key, range_end) = (key.into(), range_end.into());
        WatchCreateRequest { key, range_end, filters, ..Default::default() }.into()
    }

    #[test]
    fn watch_range_is_parsed_from_the_wire_form() {
        assert_eq!(parse(b"", b"", vec![]).range, KeyRange::One(Bytes::from_static(b"\0")));
        assert_eq!(parse(b"", b"\0", vec![]).range, KeyRange::All);
        assert_eq!(parse(b"a", b"\0", vec![]).range, KeyRange::From("a".into()));
        assert_eq!(parse(b"a", b"b", vec![]).range, KeyRange::Span("a".into(), "b".into()));
    }

    #[test]
    fn unknown_filters_are_ignored() {
        let create = parse(b"a", b"", vec![1, 77]).event_options();
        assert_eq!((create.no_put, create.no_delete), (false, true));
        assert!(
            create.wants(EventKind::Create)
                && create.wants(EventKind::Update)
                && !create.wants(EventKind::Delete)
        );
        let create = parse(b"a", b"", vec![0]).event_options();
        assert!(
            !create.wants(EventKind::Create)
                && !create.wants(EventKind::Update)
                && create.wants(EventKind::Delete)
        );
    }
}
