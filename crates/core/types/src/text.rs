//! Decodes text files as editors and shells write them: in UTF-8 or UTF-16, with or without a byte-order
//! mark.

use std::io;

/// Decodes the contents of a file.
///
/// # Errors
/// `InvalidData`, with the number of the first line that can't be decoded.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = match utf16(bytes) {
        Some((letters, is_whole)) => {
            let valid = letters.iter().map_while(|letter| *letter).collect();
            if is_whole && !letters.contains(&None) { Ok(valid) } else { Err(valid) }
        }
        None => str::from_utf8(bytes)
            .map(|text| text.trim_start_matches('\u{feff}').to_owned())
            .map_err(|error| String::from_utf8_lossy(&bytes[..error.valid_up_to()]).into_owned()),
    };
    text.map_err(|before: String| {
        let line = before.matches('\n').count() + 1;
        let problem = format!("line {line} is not valid UTF-8; save the file as UTF-8");
        io::Error::new(io::ErrorKind::InvalidData, problem)
    })
}

/// Decodes the contents of a file, and replaces invalid characters by U+FFFD. A UTF-8 byte-order mark is
/// kept.
pub fn decode_lossy(bytes: &[u8]) -> String {
    match utf16(bytes) {
        Some((letters, _)) => {
            letters.iter().map(|letter| letter.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
        }
        None => String::from_utf8_lossy(bytes).into_owned(),
    }
}

/// Whether the start of a text ends with a whole line feed, in the encoding that [`decode`] would detect.
pub fn ends_with_line_feed(bytes: &[u8]) -> bool {
    match utf16(bytes) {
        Some((letters, is_whole)) => is_whole && letters.last() == Some(&Some('\n')),
        None => bytes.ends_with(b"\n"),
    }
}

/// Decodes UTF-16. Returns the characters, with `None` for invalid ones, and whether the number of bytes is
/// even. Returns `None` if the text is not UTF-16.
fn utf16(bytes: &[u8]) -> Option<(Vec<Option<char>>, bool)> {
    let (bytes, unit): (_, fn([u8; 2]) -> u16) = match bytes {
        [0xff, 0xfe, rest @ ..] => (rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => (rest, u16::from_be_bytes),
        // Without a byte-order mark, detect UTF-16 by the zero byte of a leading ASCII character. UTF-8 text
        // has no zero bytes.
        [1..=0xff, 0, ..] => (bytes, u16::from_le_bytes),
        [0, 1..=0xff, ..] => (bytes, u16::from_be_bytes),
        _ => return None,
    };
    let (pairs, rest) = bytes.as_chunks();
    let letters = char::decode_utf16(pairs.iter().map(|pair| unit(*pair)));
    Some((letters.map(Result::ok).collect(), rest.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_decoded_from_every_encoding() {
        let text = "name: bär\nlog-level: info\n";
        let units = || text.encode_utf16();
        let le: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let be: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        let files = [
            text.as_bytes().to_vec(),
            [&b"\xef\xbb\xbf"[..], text.as_bytes()].concat(),
            [&b"\xff\xfe"[..], &le].concat(),
            [&b"\xfe\xff"[..], &be].concat(),
            le,
            be,
        ];
        for file in files {
            assert_eq!(decode(&file).unwrap(), text, "{file:x?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode(b"\xff\xfe").unwrap(), "");
    }

    #[test]
    fn text_decoding_errors_name_the_line() {
        let latin = decode(b"a: 1\nb: b\xe4r\n").unwrap_err();
        assert_eq!(latin.to_string(), "line 2 is not valid UTF-8; save the file as UTF-8");
        for cut in [&b"\xff\xfea\0\n\0b"[..], b"\xff\xfea\0\n\0\x00\xd8"] {
            assert!(decode(cut).unwrap_err().to_string().starts_with("line 2 "), "{cut:x?}");
        }
    }
}
