//! The `txn` command, which reads a transaction from standard input in three paragraphs.

use std::io::BufRead;

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RequestOp, TxnRequest};

use super::context::{self, Context};
use super::{keys, line_parser};
use crate::arguments::{Operation, Txn};
use crate::failure::{ExitReason, Failure};
use crate::output::Output;
use crate::parse;

pub async fn run(context: &Context, txn: &Txn) -> Result<(), Failure> {
    context::no_arguments(&txn.words, "txn command does not accept argument")?;
    let client = context.connect_without_leader().await?;
    let mut input = std::io::stdin().lock();
    let prompt = |text| txn.interactive.then_some(text);
    let request = TxnRequest {
        compare: paragraph(&mut input, prompt("compares:"), compare)?,
        success: paragraph(&mut input, prompt("success requests (get, put, del):"), operation)?,
        failure: paragraph(&mut input, prompt("failure requests (get, put, del):"), operation)?,
    };
    drop(input);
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

/// Reads lines up to an empty one, and parses each of them with `read`.
fn paragraph<T>(
    input: &mut impl BufRead,
    prompt: Option<&str>,
    read: impl Fn(&[u8]) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    if let Some(prompt) = prompt {
        println!("{prompt}");
    }
    let mut all = Vec::new();
    loop {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line).map_err(|error| invalid(error.to_string()))?;
        if !line.ends_with(b"\n") {
            return Err(invalid("EOF".into()).advice(
                "A transaction has three paragraphs, each followed by an empty line; see etcdctl txn --help.",
            ));
        }
        match line_parser::trim(&line) {
            [] => return Ok(all),
            line => all.push(read(line)?),
        }
    }
}

fn invalid(text: String) -> Failure {
    Failure::new(ExitReason::Input, text)
}

fn compare(line: &[u8]) -> Result<Compare, Failure> {
    line_parser::comparison(line).map_err(invalid)
}

fn operation(bytes: &[u8]) -> Result<RequestOp, Failure> {
    let line = String::from_utf8_lossy(bytes);
    let malformed = |why: String| invalid(format!("invalid txn request: {line} ({why})"));
    let words = line_parser::words(bytes).map_err(malformed)?;
    if words.len() < 2 {
        return Err(invalid(format!("invalid txn compare request: {line}")));
    }
    let operation = parse::line(words).map_err(malformed)?;
    let request = match operation {
        Operation::Put(put) => Request::RequestPut(keys::put_request(&put, || None)?),
        Operation::Get(get) if get.past.is_given() => {
            return Err(Failure::arguments("a transaction cannot read with --at or --from"));
        }
        Operation::Get(get) => Request::RequestRange(keys::get_request(&get)?),
        Operation::Del(delete) => Request::RequestDeleteRange(keys::delete_request(&delete)?),
    };
    Ok(RequestOp { request: Some(request) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn txn_paragraph_needs_empty_line_at_end() {
        let mut input = &b"put a 1\n  get a --prefix \n\nput b 2\n"[..];
        let operations = paragraph(&mut input, None, operation).unwrap();
        assert_eq!(operations.len(), 2);
        let cut = paragraph(&mut input, None, operation).unwrap_err();
        assert_eq!((cut.status, cut.text.as_str()), (3, "EOF"));
    }

    #[test]
    fn txn_keeps_the_bytes_of_a_file_that_is_not_utf_8() {
        let operations = paragraph(&mut &b"put Zo\xeb \"Zo\xeb\"\r\n\r\n"[..], None, operation).unwrap();
        let Some(Request::RequestPut(put)) = &operations[0].request else { panic!("{operations:?}") };
        assert_eq!([&put.key, &put.value], [&b"Zo\xeb"[..]; 2]);
        assert_eq!(compare(b"mod(\"Zo\xeb\") > \"0\"").unwrap().key, put.key);
    }

    #[test]
    fn txn_operations_take_command_flags() {
        let request = operation(br#"get "a b" --limit=2 --keys-only"#).unwrap().request;
        let Some(Request::RequestRange(range)) = request else { panic!("{request:?}") };
        assert_eq!((&range.key[..], range.limit, range.keys_only), (&b"a b"[..], 2, true));
        for (line, status) in
            [("put", 3), ("put a", 128), ("watch a", 3), ("get a --nope", 3), ("get a --order=X", 4)]
        {
            assert_eq!(operation(line.as_bytes()).unwrap_err().status, status, "{line}");
        }
    }

    #[test]
    fn txn_trims_unicode_spaces_around_a_line() {
        let input = b"\xc2\xa0put a \xeb\xc2\xa0\nput b \"1\xc2\xa0\"\nput c \xa0\n\xe3\x80\x80\n";
        let lines = paragraph(&mut &input[..], None, |line| Ok(line.to_vec())).unwrap();
        assert_eq!(lines, [&b"put a \xeb"[..], b"put b \"1\xc2\xa0\"", b"put c \xa0"]);
    }
}
