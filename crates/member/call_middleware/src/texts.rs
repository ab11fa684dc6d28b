//! Errors and names as clients and operators see them.

use tonic::{Code, Status};
use types::ErrorKind;

/// Converts an error to a gRPC status.
///
/// A request that is refused for its size is logged here, because all checks of requests pass their errors
/// through this function.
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

/// A name as text. Bytes that are not valid UTF-8 become `\xNN`. So does a backslash before an `x`, because
/// different names must not have the same text.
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
