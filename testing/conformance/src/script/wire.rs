//! Script commands that print headers and trailers as they are on the wire, because some clients compare
//! them without decoding.
//!
//! | command | what it does |
//! |---|---|
//! | `wire PATH [MESSAGE…]` | a gRPC call with these encoded messages; `headers="name: value"` (separated by `\|`) |
//! | `wire_http METHOD PATH [BODY]` | an HTTP/1.1 request, of which it prints the head; `port=metrics` |
//!
//! Headers are sorted. The date, and whether a body has a length or comes in chunks, are left out.

use std::net::SocketAddr;

use ::http::HeaderMap;
use goldenscript::Command;
use testkit::ports::Ports;
use testkit::raw_grpc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::script::requests::{Args, ScriptError, bytes};
use crate::script::responses::{IdNames, ResponseText};
use crate::script::session::RESPONSE_TIMEOUT;

const LEFT_OUT: [&str; 3] = ["Date:", "Content-Length:", "Transfer-Encoding:"];

pub async fn grpc(command: &Command, at: SocketAddr, names: &IdNames) -> Result<String, ScriptError> {
    let mut args = Args::new(command, names);
    let (path, headers) = (args.word()?, args.option::<String>("headers")?);
    let messages = Vec::from_iter(args.words().iter().map(|it| raw_grpc::framed(0, &bytes(it))));
    args.end()?;
    let headers = Vec::from_iter(headers.split('|').filter_map(|it| it.split_once(": ")));
    let call = raw_grpc::call(at, path, &headers, &messages, false, usize::MAX);
    let response = timeout(RESPONSE_TIMEOUT, call).await??;
    let mut lines = fields("header", &response.headers);
    lines.extend(response.messages.first().map(|(flag, _)| format!("messages with flag {flag}")));
    lines.extend(fields("trailer", &response.trailers));
    let mut out = ResponseText::new("wire", names);
    out.word(response.status.as_u16());
    out.lines(&lines, |out, line| out.word(line));
    Ok(out.finish())
}

fn fields(kind: &str, fields: &HeaderMap) -> Vec<String> {
    let mut lines = Vec::from_iter(fields.iter().map(|(name, value)| format!("{kind} {name}: {value:?}")));
    lines.sort();
    lines
}

pub async fn http(command: &Command, ports: &Ports, names: &IdNames) -> Result<String, ScriptError> {
    let mut args = Args::new(command, names);
    let (method, path, body) = (args.word()?, args.word()?, args.optional().unwrap_or_default());
    let at = ports.at(match &*args.option::<String>("port")? {
        "" => ports.client,
        "metrics" => ports.metrics,
        other => return Err(format!("no port {other}").into()),
    });
    args.end()?;
    let length = body.len();
    let request = format!("{method} {path} HTTP/1.1\r\nHost: {at}\r\nContent-Length: {length}\r\n\r\n{body}");
    let mut stream = BufReader::new(TcpStream::connect(at).await?);
    stream.write_all(request.as_bytes()).await?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(timeout(RESPONSE_TIMEOUT, stream.read_u8()).await??.into());
    }
    let mut lines = head.trim_end().lines();
    let mut out = ResponseText::new("wire_http", names);
    out.word(lines.next().unwrap_or_default());
    let mut lines = Vec::from_iter(lines.filter(|line| !LEFT_OUT.iter().any(|it| line.starts_with(it))));
    lines.sort_unstable();
    out.lines(&lines, |out, line| out.word(line));
    Ok(out.finish())
}
