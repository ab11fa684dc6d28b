//! The `txn` command, which reads a transaction from standard input in three paragraphs.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::AsFd;

use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::context::{self, Context};
use super::{input, keys, line_parser};
use crate::arguments::{Operation, Txn};
use crate::failure::{ExitReason, Failure};
use crate::output::Output;
use crate::parse::LineParser;

/// How long to wait for more text after the third paragraph. The end of the input can't be awaited, because a
/// terminal or a pipe may stay open.
const SURPLUS_WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };
/// At most this many reads look for such text, because a pipe may deliver empty lines without end.
const SURPLUS_READS_MAX: usize = 16;

pub async fn run(context: &Context, txn: &Txn) -> Result<(), Failure> {
    context::no_arguments(&txn.words, "txn command does not accept argument")?;
    let client = context.connect_without_leader().await?;
    // Rust's `Stdin` does not tell whether its buffer still has text.
    let stdin = BufReader::new(File::from(io::stdin().as_fd().try_clone_to_owned()?));
    let mut input = Paragraphs::new(stdin, context.max_request_bytes());
    let prompt = |text| txn.interactive.then_some(text);
    let mut parser = LineParser::new();
    let mut operation = |line: &[u8]| operation(&mut parser, line);
    let request = TxnRequest {
        compare: input.read(prompt("compares:"), compare)?,
        success: input.read(prompt("success requests (get, put, del):"), &mut operation)?,
        failure: input.read(prompt("failure requests (get, put, del):"), &mut operation)?,
    };
    if has_surplus(&mut input.text) {
        let text = "the input has more text after the failure requests, so the transaction was not sent";
        return Err(invalid(text.into()).advice(
            "Each empty line ends a paragraph: the comparisons, the success requests, and the failure \
             requests. Remove the extra empty line; see etcdctl txn --help.",
        ));
    }
    let client = if request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| matches!(&op.request, Some(Request::RequestRange(get)) if get.serializable))
    {
        client
    } else {
        client.requiring_leader()
    };
    let response = client.txn(request).await?;
    context.show(&Output::Txn(response))
}

/// Reads the text of a transaction, and stops as soon as the request would be too large.
struct Paragraphs<R> {
    text: R,
    request_bytes: usize,
    request_bytes_max: usize,
}

impl<R: BufRead> Paragraphs<R> {
    fn new(text: R, request_bytes_max: usize) -> Self {
        Paragraphs { text, request_bytes: 0, request_bytes_max }
    }

    /// Reads lines up to an empty one, and parses each of them.
    fn read<T: Message>(
        &mut self,
        prompt: Option<&str>,
        mut parse: impl FnMut(&[u8]) -> Result<T, Failure>,
    ) -> Result<Vec<T>, Failure> {
        if let Some(prompt) = prompt {
            println!("{prompt}");
        }
        let mut all = Vec::new();
        loop {
            let item = match line_parser::trim(&self.line()?) {
                [] => return Ok(all),
                line => parse(line)?,
            };
            // In the request, a tag of one byte and the length precede each item.
            let bytes = item.encoded_len();
            self.request_bytes += 1 + prost::length_delimiter_len(bytes) + bytes;
            if self.request_bytes > self.request_bytes_max {
                return Err(input::too_large(self.request_bytes_max));
            }
            all.push(item);
        }
    }

    fn line(&mut self) -> Result<Vec<u8>, Failure> {
        let mut line = Vec::new();
        let mut limited = self.text.by_ref().take(input::line_bytes_max(self.request_bytes_max));
        limited.read_until(b'\n', &mut line).map_err(|error| invalid(error.to_string()))?;
        if limited.limit() == 0 {
            return Err(input::too_large(self.request_bytes_max));
        }
        if !line.ends_with(b"\n") {
            return Err(invalid("EOF".into()).advice(
                "A transaction has three paragraphs, each followed by an empty line; see etcdctl txn --help.",
            ));
        }
        Ok(line)
    }
}

/// Whether anything but white space follows. That is the only sign that an extra empty line has moved
/// requests into the wrong paragraph.
fn has_surplus(input: &mut BufReader<File>) -> bool {
    let mut surplus = Vec::new();
    for _ in 0..SURPLUS_READS_MAX {
        let has_input = !input.buffer().is_empty()
            || poll(&mut [PollFd::new(input.get_ref(), PollFlags::IN)], Some(&SURPLUS_WAIT)) == Ok(1);
        if !has_input {
            break;
        }
        let Ok(read @ [_, ..]) = input.fill_buf() else { break };
        surplus.extend_from_slice(read);
        input.consume(input.buffer().len());
    }
    !line_parser::trim(&surplus).is_empty()
}

fn invalid(text: String) -> Failure {
    Failure::new(ExitReason::Input, text)
}

fn compare(line: &[u8]) -> Result<Compare, Failure> {
    line_parser::comparison(line).map_err(invalid)
}

fn operation(parser: &mut LineParser<Operation>, bytes: &[u8]) -> Result<RequestOp, Failure> {
    let line = String::from_utf8_lossy(bytes);
    let malformed = |why: String| invalid(format!("invalid txn request: {line} ({why})"));
    let words = line_parser::words(bytes).map_err(malformed)?;
    if words.len() < 2 {
        return Err(invalid(format!("invalid txn compare request: {line}")));
    }
    let operation = parser.parse(words.clone()).map_err(malformed)?;
    let request = match operation {
        Operation::Put(put) if put.ttl.is_some() => {
            return Err(Failure::arguments("a transaction cannot put with --ttl")
                .advice("Create the lease with `etcdctl lease grant`, and put with --lease."));
        }
        Operation::Del(delete) if delete.dry_run => {
            return Err(Failure::arguments("a transaction cannot delete with --dry-run")
                .advice("To list the keys, use get with --keys-only."));
        }
        Operation::Put(put) => Request::RequestPut(keys::put_request(&put, || Ok(None))?),
        Operation::Get(get) if get.past.is_given() => {
            return Err(Failure::arguments("a transaction cannot read with --at or --from"));
        }
        Operation::Get(get) => Request::RequestRange(keys::get_request(&get)?),
        Operation::Del(delete) => {
            crate::ranges::check_deleted_range(&delete, &words)?;
            Request::RequestDeleteRange(keys::delete_request(&delete)?)
        }
    };
    Ok(RequestOp { request: Some(request) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(line: &[u8]) -> Result<RequestOp, Failure> {
        super::operation(&mut LineParser::new(), line)
    }

    fn paragraph<T: Message>(
        text: impl BufRead,
        parse: impl FnMut(&[u8]) -> Result<T, Failure>,
    ) -> Result<Vec<T>, Failure> {
        Paragraphs::new(text, 1000).read(None, parse)
    }

    #[test]
    fn txn_stops_reading_exactly_at_the_request_limit() {
        let text = "put a 1\n".repeat(100);
        let success = paragraph((text.clone() + "\n").as_bytes(), operation).unwrap();
        assert_eq!(TxnRequest { success, ..Default::default() }.encoded_len(), 1000);

        let many_lines = paragraph((text + "put a 1\n").as_bytes(), operation);
        let endless_line = paragraph(BufReader::new(io::repeat(0)), operation);
        for refused in [many_lines, endless_line] {
            assert_eq!(refused, Err(input::too_large(1000)));
        }
    }

    #[test]
    fn txn_line_does_not_depend_on_earlier_lines() {
        let lines =
            ["get a --prefix", "get a", "--prefix get a", "help get", "get -h", "put a --nope", "p a 1"];
        let mut parser = LineParser::new();
        for line in lines.repeat(2) {
            assert_eq!(super::operation(&mut parser, line.as_bytes()), operation(line.as_bytes()), "{line}");
        }
    }

    #[test]
    fn txn_paragraph_needs_empty_line_at_end() {
        let mut input = &b"put a 1\n  get a --prefix \n\nput b 2\n"[..];
        let operations = paragraph(&mut input, operation).unwrap();
        assert_eq!(operations.len(), 2);
        let cut = paragraph(&mut input, operation).unwrap_err();
        assert_eq!((cut.status, cut.text.as_str()), (3, "EOF"));
    }

    #[test]
    fn txn_keeps_the_bytes_of_a_file_that_is_not_utf_8() {
        let operations = paragraph(&mut &b"put Zo\xeb \"Zo\xeb\"\r\n\r\n"[..], operation).unwrap();
        let Some(Request::RequestPut(put)) = &operations[0].request else { panic!("{operations:?}") };
        assert_eq!([&put.key, &put.value], [&b"Zo\xeb"[..]; 2]);
        assert_eq!(compare(b"mod(\"Zo\xeb\") > \"0\"").unwrap().key, put.key);
    }

    #[test]
    fn txn_operations_take_command_flags() {
        let request = operation(br#"get "a b" --limit=2 --keys-only"#).unwrap().request;
        let Some(Request::RequestRange(range)) = request else { panic!("{request:?}") };
        assert_eq!((&range.key[..], range.limit, range.keys_only), (&b"a b"[..], 2, true));
        for (line, status) in [
            ("put", 3),
            ("put a", 128),
            ("watch a", 3),
            ("get a --nope", 3),
            ("get a --order=X", 4),
            ("put a b --ttl=5", 128),
            ("del a --dry-run", 128),
        ] {
            assert_eq!(operation(line.as_bytes()).unwrap_err().status, status, "{line}");
        }
    }

    #[test]
    fn txn_trims_unicode_spaces_around_a_line() {
        let input = b"\xc2\xa0put a \xeb\xc2\xa0\nput b \"1\xc2\xa0\"\nput c \xa0\n\xe3\x80\x80\n";
        let lines = paragraph(&mut &input[..], |line| Ok(line.to_vec())).unwrap();
        assert_eq!(lines, [&b"put a \xeb"[..], b"put b \"1\xc2\xa0\"", b"put c \xa0"]);
    }
}
