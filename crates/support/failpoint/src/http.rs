//! `gofail`'s HTTP interface: `GET /` lists the failpoints, `GET /NAME` and `GET /NAME/count` return the
//! state of one, `PUT /NAME` sets it, and `DELETE /NAME` clears it. Each connection carries one request, and
//! connections are served one at a time.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use crate::NAMES;
use crate::registry::{SERVING, clear, lock, set, set_all, status};

/// Largest request that is read.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// Timeout for each read from a client.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Listens on `address`, and serves requests on a separate thread.
pub fn serve(address: &str) -> Result<(), String> {
    let at: SocketAddr =
        address.parse().map_err(|_| format!("GOFAIL_HTTP={address}: expected an IP address with a port"))?;
    let listener = TcpListener::bind(at).map_err(|error| format!("GOFAIL_HTTP={address}: {error}"))?;
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // Ignore I/O errors: a client that has disconnected needs no response.
            let _ = serve_request(stream);
        }
    });
    Ok(())
}

fn serve_request(mut stream: TcpStream) -> std::io::Result<()> {
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    let Some((method, path, body)) = read(&mut stream)? else {
        return Ok(());
    };
    let _answering = lock(&SERVING);
    let (status, text) = respond(&method, &path, &body);
    write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{text}", text.len())?;
    stream.flush()
}

/// Method, path and body of a request. `None` if it is invalid or too large.
fn read(stream: &mut TcpStream) -> std::io::Result<Option<(String, String, String)>> {
    let (mut bytes, mut buffer) = (Vec::new(), [0; 4096]);
    while bytes.len() < REQUEST_BYTES_MAX {
        let count = stream.read(&mut buffer)?;
        bytes.extend_from_slice(&buffer[..count]);
        let mut headers = [httparse::EMPTY_HEADER; 32];
        let mut request = httparse::Request::new(&mut headers);
        let head = match request.parse(&bytes) {
            Ok(httparse::Status::Complete(head)) => head,
            Ok(httparse::Status::Partial) if count > 0 => continue,
            _ => return Ok(None),
        };
        let length = request
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case("content-length"))
            .and_then(|header| std::str::from_utf8(header.value).ok()?.parse::<usize>().ok())
            .unwrap_or(0);
        if let Some(body) = bytes[head..].get(..length) {
            let text = |part: Option<&str>| part.unwrap_or_default().to_owned();
            let body = String::from_utf8_lossy(body).into_owned();
            return Ok(Some((text(request.method), text(request.path), body)));
        }
        if count == 0 {
            return Ok(None);
        }
    }
    Ok(None)
}

/// Status and body of the response.
fn respond(method: &str, path: &str, body: &str) -> (&'static str, String) {
    const BAD: &str = "400 Bad Request";
    let name = path.trim_start_matches('/');
    match method {
        "GET" if name.is_empty() => (
            "200 OK",
            NAMES.iter().map(|name| format!("{name}={}\n", status(name).unwrap_or_default().0)).collect(),
        ),
        "GET" => {
            let (name, is_count) = match name.strip_suffix("/count") {
                Some(name) => (name, true),
                None => (name, false),
            };
            match status(name) {
                Ok((_, count)) if is_count => ("200 OK", count.to_string()),
                Ok((text, _)) => ("200 OK", format!("{text}\n")),
                Err(error) => ("404 Not Found", format!("failed to GET: {error}\n")),
            }
        }
        "PUT" => {
            let done = if name.eq_ignore_ascii_case("failpoints") { set_all(body) } else { set(name, body) };
            match done {
                Ok(()) => ("204 No Content", String::new()),
                Err(error) => (BAD, format!("fail to set failpoint: {error}\n")),
            }
        }
        "DELETE" => match clear(name) {
            Ok(()) => ("204 No Content", String::new()),
            Err(error) => (BAD, format!("failed to delete failpoint {error}\n")),
        },
        _ => ("405 Method Not Allowed", "Method not allowed\n".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failpoints_are_listed_set_counted_and_cleared() {
        let listed = respond("GET", "/", "").1;
        assert_eq!(listed.lines().count(), NAMES.len());
        let name = format!("/{}", NAMES[0]);
        assert_eq!(respond("PUT", &name, "3*print").0, "204 No Content");
        assert_eq!(respond("GET", &name, "").1, "3*print\n");
        crate::hit(NAMES[0]);
        assert_eq!(respond("GET", &format!("{name}/count"), "").1, "1");
        assert_eq!(respond("DELETE", &name, "").0, "204 No Content");
        assert_eq!(respond("DELETE", &name, "").0, "400 Bad Request");
        assert_eq!(respond("GET", "/unheardOf", "").0, "404 Not Found");
        assert_eq!(respond("PUT", &name, "explode").0, "400 Bad Request");
        assert_eq!(respond("PUT", "/failpoints", "beforeCommit=off;bad").0, "400 Bad Request");
        assert_eq!(respond("POST", &name, "").0, "405 Method Not Allowed");
    }
}
