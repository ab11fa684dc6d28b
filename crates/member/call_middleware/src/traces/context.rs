//! Parses W3C Trace Context, with which a client names the trace that its call belongs to.

use http::HeaderMap;

/// Longer values of `tracestate` are dropped. The specification requires support for at least this length.
const STATE_BYTES_MAX: usize = 512;

/// The client's span, which is the parent of the server's.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Parent {
    pub trace_id: u128,
    pub span_id: u64,
    /// Whether the trace is recorded.
    pub is_sampled: bool,
    /// The header `tracestate`: data of the tracing systems that are involved.
    pub state: String,
}

impl Parent {
    /// Reads the parent from the headers. Returns `None` if there is none or it is invalid.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let header = headers.get("traceparent")?.to_str().ok()?;
        let state = headers.get("tracestate").and_then(|state| state.to_str().ok());
        let state = state.filter(|state| state.len() <= STATE_BYTES_MAX);
        Some(Parent { state: state.unwrap_or_default().to_owned(), ..Parent::parse(header)? })
    }

    /// Parses `00-<trace id>-<span id>-<flags>`, all in lower-case hexadecimal. Later versions may append
    /// more fields.
    fn parse(header: &str) -> Option<Self> {
        let mut parts = header.split('-');
        let mut hex = |digits: usize| {
            let part = parts.next().filter(|part| part.len() == digits)?;
            let is_lower = part.bytes().all(|digit| digit.is_ascii_digit() || (b'a'..=b'f').contains(&digit));
            is_lower.then(|| u128::from_str_radix(part, 16).ok()).flatten()
        };
        let (version, trace_id, span_id, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        let has_valid_length = version > 0 || parts.next().is_none();
        (version != 0xff && has_valid_length && trace_id != 0 && span_id != 0).then_some(Parent {
            trace_id,
            span_id: span_id as u64,
            is_sampled: flags & 1 == 1,
            state: String::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const SPAN: &str = "b7ad6b7169203331";

    #[test]
    fn traceparent_is_ignored_if_invalid() {
        let parse = Parent::parse;
        let whole = parse(&format!("00-{TRACE}-{SPAN}-01")).unwrap();
        assert_eq!(whole.trace_id, 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c);
        assert_eq!((whole.span_id, whole.is_sampled), (0xb7ad_6b71_6920_3331, true));
        assert!(!parse(&format!("00-{TRACE}-{SPAN}-00")).unwrap().is_sampled);
        assert!(parse(&format!("01-{TRACE}-{SPAN}-01-more")).is_some());
        let zeros = "0".repeat(32);
        for bad in [
            String::new(),
            format!("00-{TRACE}-{SPAN}"),
            format!("00-{TRACE}-{SPAN}-01-more"),
            format!("ff-{TRACE}-{SPAN}-01"),
            format!("00-{}-{SPAN}-01", TRACE.to_uppercase()),
            format!("00-{zeros}-{SPAN}-01"),
            format!("00-{TRACE}-{}-01", &zeros[..16]),
            format!("00-{TRACE}-{SPAN}-+1"),
            format!("00-{SPAN}-{TRACE}-01"),
        ] {
            assert_eq!(parse(&bad), None, "{bad}");
        }
    }

    #[test]
    fn tracestate_is_kept_up_to_the_size_limit() {
        let mut headers = HeaderMap::new();
        headers.insert("traceparent", format!("00-{TRACE}-{SPAN}-01").parse().unwrap());
        headers.insert("tracestate", "a=1".parse().unwrap());
        assert_eq!(Parent::of(&headers).unwrap().state, "a=1");
        headers.insert("tracestate", "a".repeat(STATE_BYTES_MAX + 1).parse().unwrap());
        assert_eq!(Parent::of(&headers).unwrap().state, "");
    }
}
