//! The pages under `/debug/pprof/`.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};

use crate::cpu;
use crate::secrets::own_command_line;

type Page = Response<Bytes>;

/// The duration of a profile if the request has no `seconds` parameter, as in Go.
const PROFILE_DEFAULT: Duration = Duration::from_secs(30);
/// Longest duration of a profile. No other profile can be taken in the meantime.
const PROFILE_MAX: Duration = Duration::from_secs(600);

/// Profiles of Go's runtime, which do not exist here.
const GO_PROFILES: [&str; 7] = ["allocs", "block", "goroutine", "heap", "mutex", "threadcreate", "trace"];

/// Returns the response to `GET /debug/pprof/NAME?QUERY`.
pub async fn page(name: &str, query: &str) -> Page {
    match name {
        "" => typed(StatusCode::OK, "text/html; charset=utf-8", index()),
        "profile" => profile(query).await,
        "cmdline" => text(StatusCode::OK, own_command_line().join("\0")),
        // The profile already contains function names, so tools need not look up symbols here.
        "symbol" => text(StatusCode::OK, "num_symbols: 0\n"),
        name => no_profile(name),
    }
}

fn typed(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Page {
    let mut page = Response::new(body.into());
    *page.status_mut() = status;
    page.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    page
}

/// Builds a plain text response, with `nosniff` so that browsers do not guess another content type.
fn text(status: StatusCode, body: impl Into<Bytes>) -> Page {
    let mut page = typed(status, "text/plain; charset=utf-8", body);
    page.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    page
}

fn index() -> String {
    let go_profiles: String = GO_PROFILES
        .iter()
        .map(|name| {
            format!("<tr><td>-</td><td>{name}</td><td>not available: it describes Go's runtime</td></tr>\n")
        })
        .collect();
    format!(
        "<html>\n<head>\n<title>/debug/pprof/</title>\n</head>\n<body>\n/debug/pprof/\n<table>\n\
         <tr><td></td><td><a href='cmdline'>cmdline</a></td><td>the command line</td></tr>\n\
         <tr><td></td><td><a href='profile?seconds=30'>profile</a></td><td>where CPU time goes; ?seconds=N, \
         read with go tool pprof</td></tr>\n{go_profiles}</table>\n</body>\n</html>\n"
    )
}

fn no_profile(name: &str) -> Page {
    let reason = if GO_PROFILES.contains(&name) {
        format!(
            "profile {name} is not available: it describes Go's runtime, and this server is not written in \
         Go. See /debug/pprof/profile for CPU time, and process_* of /metrics for \
         memory and files.\n"
        )
    } else {
        "Unknown profile\n".to_owned()
    };
    with_go_header(text(StatusCode::NOT_FOUND, reason))
}

/// Adds the `X-Go-Pprof` header, by which tools recognize an error message from the profiler itself.
fn with_go_header(mut response: Page) -> Page {
    let name = HeaderName::from_static("x-go-pprof");
    response.headers_mut().insert(name, HeaderValue::from_static("1"));
    response
}

async fn profile(query: &str) -> Page {
    match cpu(seconds(query)).await {
        Ok(profile) => {
            let mut response = typed(StatusCode::OK, "application/octet-stream", profile);
            let name = HeaderValue::from_static("attachment; filename=\"profile\"");
            response.headers_mut().insert(CONTENT_DISPOSITION, name);
            response
        }
        Err(error) => with_go_header(text(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("Could not enable CPU profiling: {error}\n"),
        )),
    }
}

/// Parses the profile's duration from the query parameter `seconds`. An invalid value means the default, as
/// in Go.
fn seconds(query: &str) -> Duration {
    let seconds = form_urlencoded::parse(query.as_bytes())
        .find(|(name, _)| name == "seconds")
        .and_then(|(_, value)| value.parse().ok());
    seconds.filter(|seconds| *seconds > 0).map_or(PROFILE_DEFAULT, Duration::from_secs).min(PROFILE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_profile_duration_is_limited() {
        for (query, secs) in [
            ("", 30),
            ("seconds=2", 2),
            ("debug=1&seconds=5", 5),
            ("seconds=0", 30),
            ("seconds=-1", 30),
            ("seconds=x", 30),
            ("seconds=100000", 600),
        ] {
            assert_eq!(seconds(query).as_secs(), secs, "{query}");
        }
    }
}
