//! HTTP/1.1 for tests: one request per connection.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// A response. The body is decoded if it came in chunks.
#[derive(Debug)]
pub struct Response {
    /// Status code and phrase, such as `404 Not Found`.
    pub status: String,
    /// The names are in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Response {
    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The value of a header, by its name in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }
}

/// Sends a request on a new connection and reads the whole response.
pub async fn request(at: SocketAddr, method: &str, path: &str, body: &str) -> io::Result<Response> {
    exchange(TcpStream::connect(at).await?, at, method, path, "", body).await
}

/// Sends a request on this connection, with additional header lines, and reads the whole response.
pub async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    at: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: impl AsRef<[u8]>,
) -> io::Result<Response> {
    send(&mut stream, at, method, path, headers, body.as_ref()).await?;
    let mut bytes = Vec::new();
    // Some servers leave the connection open.
    while stream.read_buf(&mut bytes).await? > 0 && !is_complete(&bytes) {}
    parse(&bytes).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not an HTTP response"))
}

/// Sends a POST request, and reads only the first line of the response's body, because a stream may have no
/// end.
pub async fn first_line(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    at: SocketAddr,
    path: &str,
    headers: &str,
    body: &[u8],
) -> io::Result<Response> {
    send(&mut stream, at, "POST", path, headers, body).await?;
    let mut bytes = Vec::new();
    loop {
        let is_closed = stream.read_buf(&mut bytes).await? == 0;
        let response = parse(&bytes);
        if let Some(mut response) = response {
            let line = response.body.iter().position(|byte| *byte == b'\n');
            response.body.truncate(line.unwrap_or(response.body.len()));
            if is_closed || line.is_some() {
                return Ok(response);
            }
        } else if is_closed {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "not an HTTP response"));
        }
    }
}

/// Sends a request. If `headers` contains a `Host`, it replaces the default one.
async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    at: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &[u8],
) -> io::Result<()> {
    let host = if headers.contains("Host:") { String::new() } else { format!("Host: {at}\r\n") };
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\n{host}Connection: close\r\n{headers}Content-Length: {length}\r\n\r\n"
    );
    stream.write_all(&[head.as_bytes(), body].concat()).await
}

/// A response that is read line by line. Its body comes in chunks.
#[derive(Debug)]
pub struct Lines {
    stream: BufReader<TcpStream>,
    /// The response without its body.
    pub head: Response,
    read: Vec<u8>,
}

impl Lines {
    /// Sends a POST request and reads the head of the response.
    pub async fn open(at: SocketAddr, path: &str, headers: &str, body: &[u8]) -> io::Result<Self> {
        let mut stream = TcpStream::connect(at).await?;
        send(&mut stream, at, "POST", path, headers, body).await?;
        let mut stream = BufReader::new(stream);
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await?);
        }
        let (head, _) = parse_head(&head)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not an HTTP response"))?;
        Ok(Lines { stream, head, read: Vec::new() })
    }

    /// The next line. `None` after the last one.
    pub async fn next(&mut self) -> io::Result<Option<String>> {
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.read.drain(..=end).collect();
                return Ok(Some(String::from_utf8_lossy(&line).into_owned()));
            }
            let mut length = String::new();
            self.stream.read_line(&mut length).await?;
            let length = usize::from_str_radix(length.trim(), 16)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            if length == 0 {
                return Ok(None);
            }
            let mut chunk = vec![0; length + 2];
            self.stream.read_exact(&mut chunk).await?;
            self.read.extend_from_slice(&chunk[..length]);
        }
    }
}

/// Whether a response has the length that its head gives.
fn is_complete(bytes: &[u8]) -> bool {
    let length = |head: Response| head.header("content-length")?.parse::<usize>().ok();
    parse_head(bytes).is_some_and(|(head, body)| length(head).is_some_and(|length| body.len() >= length))
}

fn parse(bytes: &[u8]) -> Option<Response> {
    let (mut response, body) = parse_head(bytes)?;
    response.body = match response.header("transfer-encoding") {
        Some("chunked") => decode_chunks(body)?,
        _ => body.to_vec(),
    };
    Some(response)
}

/// Parses the head. Returns the response without its body, and the raw bytes of the body.
fn parse_head(bytes: &[u8]) -> Option<(Response, &[u8])> {
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
    let (head, body) = (std::str::from_utf8(&bytes[..end]).ok()?, &bytes[end + 4..]);
    let mut lines = head.split("\r\n");
    let status = lines.next()?.split_once(' ')?.1.to_owned();
    let headers: Vec<_> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let response = Response { status, headers, body: Vec::new() };
    Some((response, body))
}

/// Decodes the chunks that have been received so far.
fn decode_chunks(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let Some(end) = bytes.windows(2).position(|window| window == b"\r\n") else {
            return Some(body);
        };
        let length = usize::from_str_radix(std::str::from_utf8(&bytes[..end]).ok()?, 16).ok()?;
        bytes = &bytes[end + 2..];
        if length == 0 {
            return Some(body);
        }
        let chunk = &bytes[..length.min(bytes.len())];
        body.extend_from_slice(chunk);
        bytes = bytes.get(length + 2..).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_body_is_decoded_from_chunks() {
        let bytes = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n1\r\nd\r\n0\r\n\r\n";
        let response = parse(bytes).unwrap();
        assert_eq!((response.status.as_str(), response.body.as_slice()), ("200 OK", b"abcd".as_slice()));
    }
}
