//! Redirects a request whose path has double slashes or dot segments, as Go's HTTP servers do. Scripts
//! produce such paths when they append a path to a URL that ends with a slash.

use bytes::Bytes;
use connections::response::HttpResponse;
use http::header::LOCATION;
use http::{Response, StatusCode, Uri};

/// Returns a redirect to the normalized path, or `None` if the path is already normalized. Status 307 makes
/// the client repeat its method and body.
pub(crate) fn redirect(uri: &Uri) -> Option<HttpResponse> {
    let path = uri.path();
    let mut segments = Vec::new();
    for segment in path.strip_prefix('/')?.split('/') {
        match segment {
            "" | "." => {}
            ".." => segments.truncate(segments.len().saturating_sub(1)),
            _ => segments.push(segment),
        }
    }
    if path.ends_with('/') {
        segments.push("");
    }
    let clean = format!("/{}", segments.join("/"));
    if clean == path {
        return None;
    }
    // Escape backslashes, because a browser treats `/\host` as the address of another server.
    let mut location = clean.replace('\\', "%5C");
    location.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
    let response = Response::builder().status(StatusCode::TEMPORARY_REDIRECT);
    response.header(LOCATION, location).body(Bytes::new()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unclean_paths_are_redirected_within_this_server() {
        for (path, expected) in [
            ("/", None),
            ("/console/", None),
            ("/console/key?key=//a/../b", None),
            ("*", None),
            ("//", Some("/")),
            ("//v3/kv/range", Some("/v3/kv/range")),
            ("/a/./b/..//c/?d=//e", Some("/a/c/?d=//e")),
            ("/../health", Some("/health")),
            ("///example.com", Some("/example.com")),
            ("//\\example.com", Some("/%5Cexample.com")),
        ] {
            let response = redirect(&path.parse().unwrap());
            let location = response.as_ref().map(|response| response.headers()[LOCATION].to_str().unwrap());
            assert_eq!(location, expected, "{path}");
        }
    }
}
