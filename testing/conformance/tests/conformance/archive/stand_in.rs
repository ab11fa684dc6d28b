//! Endpoints that behave unlike S3. They run in a network namespace that has only loopback.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use conformance::trial::{self, TrialResult, assert_fails_with};
use testkit::tools::Tools;

use super::Place;

/// A page of a web server reads as a list without objects.
pub(crate) async fn web_page(tools: &Tools) -> TrialResult {
    let page = |_: &str, _| (200, "<html><body>It works</body></html>".into());
    with_endpoint(tools, page, async |place| {
        let restored = place.etcdutl("restore", &["--if-empty"]).await;
        assert_fails_with(restored, "cannot write to");
        Ok(())
    })
}

/// Google's storage and R2 may refuse a second write to a name within a second. The probe uses a single name.
pub(crate) async fn one_write_a_second(tools: &Tools) -> TrialResult {
    let (mut object, mut written_at) = (None, None::<Instant>);
    let respond = move |request: &str, body| {
        if request.contains("list-type") {
            return (200, "<ListBucketResult></ListBucketResult>".into());
        }
        if request.starts_with("GET") {
            return object.clone().map_or((404, Vec::new()), |it| (200, it));
        }
        if written_at.is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
            return (429, Vec::new());
        }
        written_at = Some(Instant::now());
        if request.starts_with("PUT") {
            let status = if object.is_some() { 412 } else { 200 };
            object.get_or_insert(body);
            return (status, Vec::new());
        }
        object = None;
        (200, "<DeleteResult><Deleted><Key>probe</Key></Deleted></DeleteResult>".into())
    };
    with_endpoint(tools, respond, async |place| {
        let mut command = Command::new(&tools.ours);
        command.arg("check-config").args(place.flags()).envs(place.variables.iter().cloned());
        let output = command.current_dir(place.dir.path()).output()?;
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success() && !printed.contains("cannot remove"), "{printed}");
        Ok(())
    })
}

/// `respond` gets the first line and the body of each request, and returns a status and a body.
fn with_endpoint(
    tools: &Tools,
    mut respond: impl FnMut(&str, Vec<u8>) -> (u16, Vec<u8>) + Send + 'static,
    work: impl AsyncFnOnce(&Place) -> TrialResult + Send,
) -> TrialResult {
    trial::in_namespaces(async |_| {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let variables = vec![
            ("AWS_ENDPOINT_URL", format!("http://{}", listener.local_addr()?)),
            ("AWS_ACCESS_KEY_ID", "writer".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
            ("NO_PROXY", "*".to_owned()),
        ];
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let _ = serve(&stream, &mut respond);
            }
        });
        work(&Place::new(tools, Some("s3://bucket/prefix"), variables)?).await
    })
}

fn serve(
    mut stream: &TcpStream,
    respond: &mut impl FnMut(&str, Vec<u8>) -> (u16, Vec<u8>),
) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let length = head.iter().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let (status, body) = respond(head.first().map_or("", String::as_str), body);
    // A web server has no ETag for a write.
    let tag = if body.starts_with(b"<html>") { "" } else { "etag: \"1\"\r\n" };
    let headers = format!("{tag}last-modified: Thu, 01 Jan 1970 00:00:00 GMT\r\nconnection: close");
    write!(stream, "HTTP/1.1 {status} Status\r\n{headers}\r\ncontent-length: {}\r\n\r\n", body.len())?;
    stream.write_all(&body)
}
