//! The head of a request, with the checks of RFC 9113, 8.1.1 to 8.3.

use std::sync::Arc;

use bytes::Bytes;

use crate::hpack::{Decoder, Field, Malformed};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestHead {
    pub method: Bytes,
    pub scheme: Bytes,
    pub authority: Bytes,
    pub path: Bytes,
    /// All fields except the pseudo-headers, in order.
    pub fields: Vec<Field>,
    /// The value of the `content-length` header, if present.
    pub content_length: Option<u64>,
    /// Whether the fields exceeded the size limit. The fields beyond the limit are missing from `fields`.
    pub is_too_large: bool,
}

/// Connection-specific header fields of HTTP/1.1, which HTTP/2 forbids.
const OF_CONNECTIONS: [&[u8]; 5] =
    [b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"];

/// The size limit for a header block that is cached for the next request. A block that repeats an earlier one
/// is short, since it consists mostly of table indexes.
const KEPT_BLOCK_BYTES_MAX: usize = 64;

/// A decoded and checked header block.
#[derive(Clone)]
pub(crate) struct Headers {
    /// Size of all fields, including those beyond the limit.
    pub size: usize,
    /// Whether the block is valid as the trailers of a request.
    pub are_trailers: bool,
    /// The block as a request head. `None` if it is not a valid one.
    pub request: Option<Arc<RequestHead>>,
}

/// Decodes and checks the header blocks of a connection. Calls of the same method often have identical
/// blocks, so the last result is cached.
#[derive(Default)]
pub(crate) struct HeadersDecoder {
    hpack: Decoder,
    last_block: Vec<u8>,
    /// The cached result for `last_block`. `None` if the last block changed the dynamic table, because the
    /// same bytes would now decode to other fields.
    last: Option<Headers>,
}

impl HeadersDecoder {
    /// `size_max` is the limit for the fields, and must be the same in each call.
    pub(crate) fn decode(&mut self, block: &[u8], size_max: usize) -> Result<Headers, Malformed> {
        if let Some(last) = self.last.as_ref().filter(|_| self.last_block == block) {
            return Ok(last.clone());
        }
        self.last = None;
        let mut fields = Collector::new(size_max);
        let has_changed_table = self.hpack.decode(block, |field| fields.add(field))?;
        let headers = Headers {
            size: fields.size,
            are_trailers: fields.are_trailers(),
            request: fields.request().map(Arc::new),
        };
        if !has_changed_table && block.len() <= KEPT_BLOCK_BYTES_MAX {
            block.clone_into(&mut self.last_block);
            self.last = Some(headers.clone());
        }
        Ok(headers)
    }
}

/// Collects the fields of a header block.
#[derive(Default)]
struct Collector {
    head: RequestHead,
    size: usize,
    size_max: usize,
    is_malformed: bool,
    has_authority: bool,
}

impl Collector {
    fn new(size_max: usize) -> Self {
        Collector { size_max, ..Collector::default() }
    }

    fn add(&mut self, field: Field) {
        self.size += field.size();
        if self.size > self.size_max {
            self.head.is_too_large = true;
            return;
        }
        let Some(b':') = field.name.first() else {
            self.is_malformed |= !is_regular(&field);
            return self.head.fields.push(field);
        };
        let head = &mut self.head;
        let place = match &field.name[..] {
            b":method" => &mut head.method,
            b":scheme" => &mut head.scheme,
            b":authority" => &mut head.authority,
            b":path" => &mut head.path,
            _ => {
                self.is_malformed = true;
                return;
            }
        };
        // Each pseudo-header must appear at most once, have a value, and precede all regular fields. Like
        // etcd, the server accepts an empty `:authority`.
        let is_valid = if field.name == ":authority" {
            !std::mem::replace(&mut self.has_authority, true)
        } else {
            place.is_empty() && !field.value.is_empty()
        };
        self.is_malformed |= !is_valid || !head.fields.is_empty();
        *place = field.value;
    }

    /// The head of a request. `None` if it is malformed.
    fn request(self) -> Option<RequestHead> {
        let mut head = self.head;
        head.content_length = content_length(&head.fields)?;
        let is_connect = head.method == "CONNECT";
        let is_complete =
            !head.method.is_empty() && (is_connect || !head.scheme.is_empty() && !head.path.is_empty());
        (!self.is_malformed && (is_complete || head.is_too_large)).then_some(head)
    }

    fn are_trailers(&self) -> bool {
        let head = &self.head;
        let pseudo = [&head.method, &head.scheme, &head.path];
        !self.is_malformed && !self.has_authority && pseudo.iter().all(|value| value.is_empty())
    }
}

/// Parses `content-length`. Returns `Some(None)` if it is absent, and `None` if it is not a number or has
/// conflicting values.
fn content_length(fields: &[Field]) -> Option<Option<u64>> {
    let mut length = None;
    for field in fields.iter().filter(|field| field.name == "content-length") {
        let text = std::str::from_utf8(&field.value).ok()?;
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
        let value: u64 = text.parse().ok().filter(|_| is_number)?;
        if length.replace(value).is_some_and(|other| other != value) {
            return None;
        }
    }
    Some(length)
}

fn is_regular(field: &Field) -> bool {
    let has_upper_case = field.name.iter().any(u8::is_ascii_uppercase);
    let is_te = field.name == "te" && field.value != "trailers";
    !field.name.is_empty() && !has_upper_case && !is_te && !OF_CONNECTIONS.contains(&&field.name[..])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(fields: &[(&'static str, &'static str)]) -> Option<RequestHead> {
        let mut collector = Collector::new(400);
        for (name, value) in fields {
            collector.add(Field {
                name: Bytes::from_static(name.as_bytes()),
                value: Bytes::from_static(value.as_bytes()),
            });
        }
        collector.request()
    }

    #[test]
    fn repeated_header_block_follows_the_dynamic_table() {
        let mut decoder = HeadersDecoder::default();
        let mut decode = |block: &[u8]| decoder.decode(block, 400).map(|headers| headers.request.unwrap());
        // POST over http. The path is added to the table, or is its newest or second field.
        let (newest, second) = (b"\x83\x86\xbe", b"\x83\x86\xbf");
        assert_eq!(decode(b"\x83\x86\x44\x02/a").unwrap().path, "/a");
        let first = decode(newest).unwrap();
        assert!(first.path == "/a" && Arc::ptr_eq(&first, &decode(newest).unwrap()));
        for _ in 0..2 {
            assert_eq!(decode(b"\x83\x86\x44\x02/b").unwrap().path, "/b");
        }
        assert_eq!(decode(newest).unwrap().path, "/b");
        assert_eq!(decode(second).unwrap().path, "/b");
        // This block empties the table.
        assert_eq!(decode(b"\x20\x83\x86\x84").unwrap().path, "/");
        assert_eq!(decode(second), Err(Malformed));
    }

    #[test]
    fn request_heads_have_each_pseudo_field_once_and_first() {
        let good = [(":method", "POST"), (":scheme", "http"), (":path", "/a"), ("te", "trailers")];
        let parsed = head(&good).unwrap();
        assert_eq!((&parsed.method[..], &parsed.path[..]), (&b"POST"[..], &b"/a"[..]));
        assert_eq!(parsed.fields.len(), 1);
        for extra in [
            (":path", "/b"),
            (":status", "200"),
            ("Upper", "case"),
            ("connection", "close"),
            ("te", "gzip"),
            (":authority", "late"),
        ] {
            assert_eq!(head(&[&good[..], &[extra]].concat()), None, "{extra:?}");
        }
        for missing in 0..3 {
            let mut fields = good.to_vec();
            fields.remove(missing);
            assert_eq!(head(&fields), None, "{missing}");
        }
    }

    #[test]
    fn request_heads_may_have_one_empty_authority() {
        let good = [(":method", "POST"), (":scheme", "http"), (":path", "/a"), (":authority", "")];
        assert_eq!(head(&good).unwrap().authority, "");
        assert_eq!(head(&[&good[..], &[(":authority", "h")]].concat()), None);
    }

    #[test]
    fn request_heads_have_one_content_length() {
        let good = [(":method", "POST"), (":scheme", "http"), (":path", "/a")];
        let length = |lengths: &[&'static str]| {
            let lengths = lengths.iter().map(|length| ("content-length", *length));
            head(&good.into_iter().chain(lengths).collect::<Vec<_>>()).map(|head| head.content_length)
        };
        assert_eq!(length(&[]), Some(None));
        assert_eq!(length(&["7"]), Some(Some(7)));
        assert_eq!(length(&["7", "7"]), Some(Some(7)));
        for bad in [&["7", "8"][..], &["+7"], &["-7"], &[""], &["7 "], &["99999999999999999999"]] {
            assert_eq!(length(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn request_heads_beyond_the_limit_are_marked() {
        let long = [(":method", "GET"), (":scheme", "http"), (":path", "/")];
        let fields = [&long[..], &[("x", "y"); 20]].concat();
        let head = head(&fields).unwrap();
        assert!(head.is_too_large && head.fields.len() < 20);
    }
}
