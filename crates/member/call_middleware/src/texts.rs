//! Errors and names as clients and operators see them.

use tonic::{Code, Status};
use types::ErrorKind;

/// Converts an error to a gRPC status.
///
/// Also logs requests that are refused for their size, because all request checks pass their errors through
/// this function.
pub fn status(error: ErrorKind) -> Status {
    static REQUEST: logging::Limit = logging::Limit::new(
        "request",
        "have the client send smaller ones, or raise --max-request-bytes or --max-txn-ops",
    );
    if matches!(error, ErrorKind::RequestTooLarge | ErrorKind::TooManyOps | ErrorKind::NameTooLong) {
        REQUEST.reached(None);
    }
    let (code, text) = error.parts();
    Status::new(Code::from(code as i32), text)
}

/// Converts a name to text. Bytes that are not valid UTF-8 become `\xNN`. A backslash before an `x` is
/// escaped the same way, so that different names never give the same text.
pub fn printable(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        text.push_str(&chunk.valid().replace("\\x", "\\x5cx"));
        for byte in chunk.invalid() {
            text.push_str(&format!("\\x{byte:02x}"));
        }
    }
    text
}
