//! Decodes text files. A file is in UTF-8, unless its byte-order mark says that it is in UTF-16.

use std::borrow::Cow;
use std::io;

use encoding_rs::UTF_8;

/// Decodes the contents of a file, and drops the byte-order marks at its start.
///
/// # Errors
/// `InvalidData` if the file is in another encoding. The error contains no part of the file.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);

    // UTF-16 without a mark is often valid UTF-8, and would become a wrong password.
    let cause = if text.contains('\0') {
        "the text contains zero bytes, as binary data and UTF-16 without a byte-order mark do".to_owned()
    } else if is_malformed {
        format!("the text is not valid {}", encoding.name())
    } else {
        return Ok(text.trim_start_matches('\u{feff}').to_owned());
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("{cause}; save the file as UTF-8")))
}

/// Decodes the contents of a file, and replaces invalid characters by U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name: bär\nlog-level: info\n";

    fn utf16(text: &str) -> [Vec<u8>; 2] {
        [u16::to_le_bytes, u16::to_be_bytes].map(|unit| text.encode_utf16().flat_map(unit).collect())
    }

    #[test]
    fn text_is_decoded_by_its_byte_order_mark() {
        let marked = format!("\u{feff}{TEXT}");
        let utf8 = [TEXT.to_owned(), marked.clone(), format!("\u{feff}{marked}")].map(String::into_bytes);
        for file in utf8.into_iter().chain(utf16(&marked)) {
            assert_eq!(decode(&file).unwrap(), TEXT, "{file:x?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode(b"\xff\xfe").unwrap(), "");
    }

    #[test]
    fn text_in_other_encodings_is_refused_with_cause_and_fix() {
        let error = |file: &[u8]| decode(file).unwrap_err().to_string();
        assert_eq!(error(b"a: 1\nb: b\xe4r\n"), "the text is not valid UTF-8; save the file as UTF-8");
        for cut_off in [&b"\xff\xfea\0\n\0b"[..], b"\xff\xfea\0\n\0\x00\xd8"] {
            assert_eq!(error(cut_off), "the text is not valid UTF-16LE; save the file as UTF-8");
        }
        for unmarked in utf16("secret").into_iter().chain(utf16(TEXT)) {
            assert!(error(&unmarked).contains("UTF-16 without a byte-order mark"), "{unmarked:x?}");
        }
    }
}
