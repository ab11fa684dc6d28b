//! The Huffman code of HPACK (RFC 7541, appendix B).
//!
//! The code is canonical: codes of one length are consecutive numbers, in the order of their symbols. So the
//! lengths alone determine it.

use std::sync::LazyLock;

/// The length in bits of each byte's code. The last entry is the end-of-string symbol (EOS), which occurs
/// only as padding.
const LENGTHS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28,
    28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6,
    6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7,
    8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7,
    15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24,
    23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23,
    23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26,
    26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20,
    21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27,
    27, 27, 26, 30,
];
const LENGTH_MAX: usize = 30;
const END: u16 = 256;

/// Codes of at most this length are decoded by table lookup. They cover all common characters.
const SHORT_BITS: u32 = 8;

struct Decoder {
    /// A lookup table, indexed by the next `SHORT_BITS` bits, of the symbol and its code length. The length
    /// is 0 if the code is longer.
    short: [(u8, u8); 1 << SHORT_BITS],
    /// For each length, the first code and the index of its symbol in `symbols`.
    first: [(u32, usize); LENGTH_MAX + 2],
    symbols: Vec<u16>,
}

static DECODER: LazyLock<Decoder> = LazyLock::new(|| {
    let mut decoder = Decoder {
        short: [(0, 0); 1 << SHORT_BITS],
        first: [(0, 0); LENGTH_MAX + 2],
        symbols: Vec::with_capacity(LENGTHS.len()),
    };
    let mut code = 0;
    for length in 1..=LENGTH_MAX {
        code <<= 1;
        decoder.first[length] = (code, decoder.symbols.len());
        let of_length = (0..).zip(LENGTHS).filter(|(_, of)| usize::from(*of) == length);
        for (symbol, _) in of_length {
            decoder.symbols.push(symbol);
            if length as u32 <= SHORT_BITS {
                let rest = SHORT_BITS - length as u32;
                let from = (code << rest) as usize;
                decoder.short[from..from + (1 << rest)].fill((symbol as u8, length as u8));
            }
            code += 1;
        }
    }
    decoder.first[LENGTH_MAX + 1] = (code << 1, decoder.symbols.len());
    decoder
});

/// Decodes a string. Returns `None` if it is malformed.
pub(crate) fn decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let decoder = &*DECODER;
    // No code is shorter than 5 bits.
    let mut text = Vec::with_capacity(bytes.len() * 8 / 5);
    let (mut bits, mut count) = (0u64, 0u32);
    let mut bytes = bytes.iter();
    loop {
        while count <= 56
            && let Some(byte) = bytes.next()
        {
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        if count == 0 {
            return Some(text);
        }
        let (symbol, length) = decoder.short[(bits >> (64 - SHORT_BITS)) as usize];
        let (symbol, length) = match length {
            0 => decoder.long(bits)?,
            _ => (u16::from(symbol), u32::from(length)),
        };
        if length > count {
            // The remaining bits have to be padding, which is all ones, and shorter than a byte.
            return (count < 8 && bits >> (64 - count) == (1 << count) - 1).then_some(text);
        }
        if symbol == END {
            return None;
        }
        text.push(symbol as u8);
        bits <<= length;
        count -= length;
    }
}

impl Decoder {
    /// Decodes a code longer than `SHORT_BITS` from the top of `bits`. Returns its symbol and its length.
    fn long(&self, bits: u64) -> Option<(u16, u32)> {
        (SHORT_BITS as usize + 1..=LENGTH_MAX).find_map(|length| {
            let code = (bits >> (64 - length)) as u32;
            let (first, at) = self.first[length];
            let symbols = self.first[length + 1].1 - at;
            let offset = code.checked_sub(first)? as usize;
            (offset < symbols).then(|| (self.symbols[at + offset], length as u32))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huffman_decodes_the_examples_of_the_rfc() {
        let hex = |text: &str| {
            let digits = text.as_bytes().chunks(2);
            let bytes =
                digits.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap());
            bytes.collect::<Vec<u8>>()
        };
        for (code, text) in [
            ("f1e3c2e5f23a6ba0ab90f4ff", "www.example.com"),
            ("a8eb10649cbf", "no-cache"),
            ("25a849e95ba97d7f", "custom-key"),
            ("d07abe941054d444a8200595040b8166e082a62d1bff", "Mon, 21 Oct 2013 20:13:21 GMT"),
            ("", ""),
        ] {
            assert_eq!(decode(&hex(code)).as_deref(), Some(text.as_bytes()), "{code}");
        }
    }

    #[test]
    fn huffman_refuses_wrong_padding_and_the_code_of_the_end() {
        // `0` is 00000, followed by three bits of padding.
        assert_eq!(decode(&[0b0000_0111]).as_deref(), Some(&b"0"[..]));
        assert_eq!(decode(&[0b0000_0110]), None);
        assert_eq!(decode(&[0b0000_0111, 0xff]), None, "a byte of padding is too much");
        assert_eq!(decode(&[0xff; 4]), None, "the end is no character");
    }
}
