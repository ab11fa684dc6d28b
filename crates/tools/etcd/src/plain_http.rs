//! A minimal HTTP client without TLS, for single requests to a server on this machine.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Timeout for each step of a request. Docker and Kubernetes allow a health check a few seconds in total.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest response that is read. Metrics are a hundred times shorter.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug)]
pub struct Response {
    /// Status line, such as `HTTP/1.1 200 OK`.
    pub status: String,
    /// Body, cut if the response is longer than [`RESPONSE_BYTES_MAX`].
    pub body: String,
}

impl Response {
    /// Whether the status is 200.
    pub fn is_ok(&self) -> bool {
        self.status.split(' ').nth(1) == Some("200")
    }

    fn parse(bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
        Self {
            status: head.lines().next().unwrap_or_default().to_owned(),
            body: body.trim().to_owned(),
        }
    }
}

/// Host and port to connect to for an `http://` URL. A wildcard address is replaced by the loopback address.
pub fn address(url: &str) -> Option<String> {
    let authority = url.strip_prefix("http://")?.split('/').next()?;
    let (host, port) = authority.rsplit_once(':')?;
    let host = match host {
        "0.0.0.0" => "127.0.0.1",
        "[::]" => "[::1]",
        host => host,
    };
    Some(format!("{host}:{port}"))
}

/// Sends a request on a new connection. `target` is the method and the path. The protocol is HTTP/1.0, in
/// which the response is not chunked and ends with the connection.
pub fn request(address: &str, target: &str, body: &str) -> io::Result<Response> {
    let mut stream = connect(address)?;
    stream.set_read_timeout(Some(STEP_TIMEOUT))?;
    stream.set_write_timeout(Some(STEP_TIMEOUT))?;
    write!(
        stream,
        "{target} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response)?;
    Ok(Response::parse(&response))
}

/// Connects to the first address of a host that can be reached.
pub fn connect(address: &str) -> io::Result<TcpStream> {
    let (host, port) = dialer::split_host_port(address).ok_or(io::ErrorKind::InvalidInput)?;
    let mut last = io::ErrorKind::AddrNotAvailable.into();
    for found in dialer::blocking::addresses(host, port)? {
        match TcpStream::connect_timeout(&found, STEP_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_reaches_wildcard_listeners_by_loopback() {
        assert_eq!(address("http://0.0.0.0:2381").as_deref(), Some("127.0.0.1:2381"));
        assert_eq!(address("http://[::]:2381/").as_deref(), Some("[::1]:2381"));
        assert_eq!(address("http://etcd1:2381").as_deref(), Some("etcd1:2381"));
        for wrong in ["etcd1:2381", "https://etcd1:2381", "http://etcd1"] {
            assert_eq!(address(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn plain_http_response_has_a_status_and_a_body() {
        let good = Response::parse(b"HTTP/1.0 200 OK\r\nA: b\r\n\r\n{}\n");
        assert!(good.is_ok());
        assert_eq!(good.body, "{}");
        assert!(!Response::parse(b"HTTP/1.0 503 Service Unavailable\r\n\r\n").is_ok());
        assert!(!Response::parse(b"").is_ok());
    }
}
