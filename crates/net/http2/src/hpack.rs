//! Header compression (RFC 7541): a decoder for requests, and an encoder for the few fields of responses.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::huffman;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    pub name: Bytes,
    pub value: Bytes,
}

/// The overhead that the RFC adds to the lengths of a field's name and value to compute its size.
const FIELD_BYTES: usize = 32;

impl Field {
    const fn fixed(name: &'static [u8], value: &'static [u8]) -> Self {
        Field { name: Bytes::from_static(name), value: Bytes::from_static(value) }
    }

    pub fn size(&self) -> usize {
        self.name.len() + self.value.len() + FIELD_BYTES
    }
}

/// Maximum size of the dynamic tables. It is the protocol's default.
const TABLE_BYTES: usize = 4096;

macro_rules! fields {
    ($($name:literal $(= $value:literal)?,)*) => { [$(Field::fixed($name, fields!(@ $($value)?))),*] };
    (@ $value:literal) => { $value };
    (@) => { b"" };
}

/// The static table (RFC 7541, appendix A). Its indexes begin at 1.
static STATIC: [Field; 61] = fields![
    b":authority",
    b":method" = b"GET",
    b":method" = b"POST",
    b":path" = b"/",
    b":path" = b"/index.html",
    b":scheme" = b"http",
    b":scheme" = b"https",
    b":status" = b"200",
    b":status" = b"204",
    b":status" = b"206",
    b":status" = b"304",
    b":status" = b"400",
    b":status" = b"404",
    b":status" = b"500",
    b"accept-charset",
    b"accept-encoding" = b"gzip, deflate",
    b"accept-language",
    b"accept-ranges",
    b"accept",
    b"access-control-allow-origin",
    b"age",
    b"allow",
    b"authorization",
    b"cache-control",
    b"content-disposition",
    b"content-encoding",
    b"content-language",
    b"content-length",
    b"content-location",
    b"content-range",
    b"content-type",
    b"cookie",
    b"date",
    b"etag",
    b"expect",
    b"expires",
    b"from",
    b"host",
    b"if-match",
    b"if-modified-since",
    b"if-none-match",
    b"if-range",
    b"if-unmodified-since",
    b"last-modified",
    b"link",
    b"location",
    b"max-forwards",
    b"proxy-authenticate",
    b"proxy-authorization",
    b"range",
    b"referer",
    b"refresh",
    b"retry-after",
    b"server",
    b"set-cookie",
    b"strict-transport-security",
    b"transfer-encoding",
    b"user-agent",
    b"vary",
    b"via",
    b"www-authenticate",
];

/// The index of `:status: 200` in the static table.
const STATUS_OK: usize = 8;

/// The block can't be decoded. The dynamic table is then unknown, so the connection must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Decodes the header blocks of a connection, in the order in which they arrive.
#[derive(Default)]
pub struct Decoder {
    /// The dynamic table, newest field first.
    table: VecDeque<Field>,
    size: usize,
    /// The maximum table size that the client has selected. `None` stands for [`TABLE_BYTES`].
    max: Option<usize>,
}

impl Decoder {
    /// Decodes a whole header block, and calls `each` for every field. Returns whether the dynamic table may
    /// have changed.
    pub fn decode(&mut self, mut block: &[u8], mut each: impl FnMut(Field)) -> Result<bool, Malformed> {
        let (mut is_first, mut has_changed) = (true, false);
        while let Some(byte) = block.first() {
            match byte {
                0x80.. => each(self.field(integer(&mut block, 7)?)?),
                0x40.. => {
                    let field = self.literal(&mut block, 6)?;
                    self.insert(field.clone());
                    has_changed = true;
                    each(field);
                }
                // A dynamic table size update is allowed only before the first field.
                0x20.. if is_first => {
                    let max = integer(&mut block, 5)?;
                    if max > TABLE_BYTES {
                        return Err(Malformed);
                    }
                    self.max = Some(max);
                    self.evict(0);
                    has_changed = true;
                    continue;
                }
                0x20.. => return Err(Malformed),
                _ => each(self.literal(&mut block, 4)?),
            }
            is_first = false;
        }
        Ok(has_changed)
    }

    fn field(&self, index: usize) -> Result<Field, Malformed> {
        let field = match index.checked_sub(1).ok_or(Malformed)? {
            index if index < STATIC.len() => Some(&STATIC[index]),
            index => self.table.get(index - STATIC.len()),
        };
        field.cloned().ok_or(Malformed)
    }

    fn literal(&self, block: &mut &[u8], prefix: u32) -> Result<Field, Malformed> {
        let name = match integer(block, prefix)? {
            0 => string(block)?,
            index => self.field(index)?.name,
        };
        let value = string(block)?;
        Ok(Field { name, value })
    }

    fn insert(&mut self, field: Field) {
        let size = field.size();
        self.evict(size);
        if size <= self.max.unwrap_or(TABLE_BYTES) {
            self.size += size;
            self.table.push_front(field);
        }
    }

    /// Removes the oldest fields until the dynamic table has room for `size` more bytes.
    fn evict(&mut self, size: usize) {
        while self.size + size > self.max.unwrap_or(TABLE_BYTES)
            && let Some(oldest) = self.table.pop_back()
        {
            self.size -= oldest.size();
        }
    }
}

/// Decodes an HPACK integer, which begins in the low `prefix` bits of the first byte.
fn integer(block: &mut &[u8], prefix: u32) -> Result<usize, Malformed> {
    let (first, rest) = block.split_first().ok_or(Malformed)?;
    *block = rest;
    let mask = (1usize << prefix) - 1;
    let mut value = usize::from(*first) & mask;
    if value < mask {
        return Ok(value);
    }
    // Three continuation bytes are enough for any length or index that can occur in a header block.
    for shift in [0, 7, 14] {
        let (byte, rest) = block.split_first().ok_or(Malformed)?;
        *block = rest;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(Malformed)
}

fn string(block: &mut &[u8]) -> Result<Bytes, Malformed> {
    let is_huffman = block.first().ok_or(Malformed)? & 0x80 != 0;
    let length = integer(block, 7)?;
    let (text, rest) = block.split_at_checked(length).ok_or(Malformed)?;
    *block = rest;
    if is_huffman {
        Ok(huffman::decode(text).ok_or(Malformed)?.into())
    } else {
        Ok(Bytes::copy_from_slice(text))
    }
}

/// Encodes the headers of responses. Only constant fields are added to the client's dynamic table, so the
/// table never fills up.
#[derive(Debug, Default)]
pub struct Encoder {
    /// The contents of the client's dynamic table, newest field last.
    table: Vec<(&'static str, &'static str)>,
    size: usize,
    /// The client's limit for the size of its dynamic table. `None` until the client sets one.
    max: Option<usize>,
    /// Whether the next header block must empty the client's dynamic table.
    is_reset: bool,
}

impl Encoder {
    /// Applies a new table size from the client's SETTINGS. The next block empties the dynamic table.
    pub(crate) fn set_table_size(&mut self, max: usize) {
        (self.table, self.size) = (Vec::new(), 0);
        self.max = Some(max.min(TABLE_BYTES));
        self.is_reset = true;
    }

    /// Begins a block at the end of `out`.
    pub fn block<'a>(&'a mut self, out: &'a mut Vec<u8>) -> HeaderBlock<'a> {
        if std::mem::take(&mut self.is_reset) {
            write_integer(out, 0x20, 5, 0);
            write_integer(out, 0x20, 5, self.max.unwrap_or(TABLE_BYTES));
        }
        HeaderBlock { encoder: self, out }
    }
}

/// A writer for the fields of a response's head or trailers.
pub struct HeaderBlock<'a> {
    encoder: &'a mut Encoder,
    out: &'a mut Vec<u8>,
}

impl HeaderBlock<'_> {
    /// Adds `:status`, which must be the first field.
    pub fn status(&mut self, status: u16) {
        match status {
            200 => write_integer(self.out, 0x80, 7, STATUS_OK),
            _ => self.field(b":status", &[100, 10, 1].map(|unit| b'0' + (status / unit % 10) as u8)),
        }
    }

    /// Adds a field with a constant name and value. It enters the dynamic table, so later uses take one byte.
    pub fn fixed(&mut self, name: &'static str, value: &'static str) {
        let Encoder { table, size, max, .. } = &mut *self.encoder;
        if let Some(place) = table.iter().rposition(|known| *known == (name, value)) {
            let index = STATIC.len() + table.len() - place;
            return write_integer(self.out, 0x80, 7, index);
        }
        let bytes = name.len() + value.len() + FIELD_BYTES;
        if *size + bytes > max.unwrap_or(TABLE_BYTES) {
            return self.field(name.as_bytes(), value.as_bytes());
        }
        self.out.push(0x40);
        write_string(self.out, name.as_bytes());
        write_string(self.out, value.as_bytes());
        *size += bytes;
        table.push((name, value));
    }

    /// Adds a field as a literal, without using the dynamic table. The name must be in lower case.
    pub fn field(&mut self, name: &[u8], value: &[u8]) {
        self.out.push(0);
        write_string(self.out, name);
        write_string(self.out, value);
    }
}

fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    write_integer(out, 0, 7, text.len());
    out.extend_from_slice(text);
}

fn write_integer(out: &mut Vec<u8>, first: u8, prefix: u32, value: usize) {
    let mask = (1usize << prefix) - 1;
    if value < mask {
        return out.push(first | value as u8);
    }
    out.push(first | mask as u8);
    let mut rest = value - mask;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(decoder: &mut Decoder, block: &[u8]) -> Result<Vec<String>, Malformed> {
        let mut fields = Vec::new();
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        decoder.decode(block, |field| {
            fields.push(format!("{}: {}", text(&field.name), text(&field.value)));
        })?;
        Ok(fields)
    }

    /// RFC 7541, C.3 and C.4: the same requests with and without Huffman coding.
    #[test]
    fn hpack_decodes_the_requests_of_the_rfc() {
        let plain: [&[u8]; 2] = [b"\x82\x86\x84\x41\x0fwww.example.com", b"\x82\x86\x84\xbe\x58\x08no-cache"];
        let coded: [&[u8]; 2] = [
            b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
            b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf",
        ];
        for [first, second] in [plain, coded] {
            let mut decoder = Decoder::default();
            let common = [":method: GET", ":scheme: http", ":path: /", ":authority: www.example.com"];
            assert_eq!(decode(&mut decoder, first).unwrap(), common);
            let with_cache = [&common[..], &["cache-control: no-cache"]].concat();
            assert_eq!(decode(&mut decoder, second).unwrap(), with_cache);
        }
    }

    #[test]
    fn hpack_evicts_the_oldest_fields_and_forgets_all_when_the_table_shrinks() {
        let mut decoder = Decoder::default();
        let value = "v".repeat(1000);
        for name in ["a", "b", "c", "d"] {
            let mut block = vec![0x40];
            write_string(&mut block, name.as_bytes());
            write_string(&mut block, value.as_bytes());
            decode(&mut decoder, &block).unwrap();
        }
        let names: Vec<_> = decoder.table.iter().map(|field| field.name.clone()).collect();
        assert_eq!(names, ["d", "c", "b"]);
        assert_eq!(decode(&mut decoder, &[0x20, 0xbe]), Err(Malformed));
        assert_eq!(decoder.size, 0);
    }

    #[test]
    fn hpack_refuses_unknown_indexes_endless_numbers_and_late_sizes() {
        for block in [
            &[0x80][..],
            &[0xbe],
            &[0xff, 0xff, 0xff, 0xff, 0xff, 0],
            &[0x82, 0x20],
            &[0x3f, 0xe2, 0x1f],
            &[0x41, 5, b'a'],
        ] {
            assert_eq!(decode(&mut Decoder::default(), block), Err(Malformed), "{block:x?}");
        }
    }

    #[test]
    fn response_fields_with_fixed_texts_take_a_byte_the_second_time() {
        let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
        let mut send = |encoder: &mut Encoder| {
            let mut out = Vec::new();
            let mut block = encoder.block(&mut out);
            block.status(200);
            block.fixed("content-type", "application/grpc");
            block.fixed("grpc-status", "0");
            block.field(b"x", b"y");
            let expected = [":status: 200", "content-type: application/grpc", "grpc-status: 0", "x: y"];
            assert_eq!(decode(&mut decoder, &out).unwrap(), expected);
            out.len()
        };
        let first = send(&mut encoder);
        assert!(first > 40);
        assert_eq!(send(&mut encoder), 3 + 5);
        encoder.set_table_size(0);
        send(&mut encoder);
        assert!(send(&mut encoder) > 40, "nothing is remembered in a table of no size");
    }
}
