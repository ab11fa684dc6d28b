//! Prints keys page by page, so that the output equals that of one response of `get` with all of them.

use cli::encoder::Encoder;
use cli::sink::Sink;
use prost::Message;
use proto::etcdserverpb::{RangeResponse, ResponseHeader};
use proto::mvccpb::KeyValue;

use super::{Format, Style, fields, structured, write_failure};
use crate::failure::Failure;

/// In protobuf, this byte begins the field `kvs` of a `RangeResponse`: number 2, with a length.
const KVS_TAG: u8 = 2 << 3 | 2;

pub struct KeyList {
    writer: Writer,
    has_begun: bool,
    keys: usize,
}

enum Writer {
    Fields { out: Sink, hex: bool },
    Protobuf(Sink),
    Structured(Encoder),
}

impl KeyList {
    /// Returns `None` for the format `simple`, in which each command has lines of its own.
    pub fn new(style: Style) -> Result<Option<Self>, Failure> {
        (style.format != Format::Simple).then(|| KeyList::to(Sink::default(), style)).transpose()
    }

    pub(super) fn to(out: Sink, style: Style) -> Result<Self, Failure> {
        let writer = match style.format {
            Format::Fields => Writer::Fields { out, hex: style.hex },
            Format::Protobuf => Writer::Protobuf(out),
            _ => Writer::Structured(style.encoder(out)?),
        };
        Ok(KeyList { writer, has_begun: false, keys: 0 })
    }

    /// Adds a page, which may be empty. Only the first page's `header` is printed.
    pub fn add(&mut self, header: Option<ResponseHeader>, pairs: &[KeyValue]) -> Result<(), Failure> {
        self.begin(header);
        let out = match &mut self.writer {
            Writer::Fields { out, hex } => {
                fields::Out::new(out, *hex).pairs("", pairs);
                out
            }
            Writer::Protobuf(out) => {
                let mut field = vec![KVS_TAG];
                for pair in pairs {
                    field.truncate(1);
                    pair.encode_length_delimited(&mut field).expect("a vector grows");
                    out.push(&field);
                    out.print_if_full();
                }
                out
            }
            Writer::Structured(encoder) => {
                if self.keys == 0 && !pairs.is_empty() {
                    encoder.name("kvs").begin_list();
                }
                pairs.iter().for_each(|pair| structured::pair(encoder, pair));
                &mut encoder.out
            }
        };
        self.keys += pairs.len();
        out.check().map_err(write_failure)
    }

    pub fn finish(self) -> Result<(), Failure> {
        let count = self.keys as i64;
        self.end(false, count).flush().map_err(write_failure)
    }

    pub(super) fn end(mut self, more: bool, count: i64) -> Sink {
        self.begin(None);
        match self.writer {
            Writer::Fields { mut out, hex } => {
                fields::Out::new(&mut out, hex).range_end(more, count);
                out
            }
            Writer::Protobuf(mut out) => {
                out.push(&RangeResponse { more, count, ..Default::default() }.encode_to_vec());
                out
            }
            Writer::Structured(mut encoder) => {
                if self.keys > 0 {
                    encoder.end();
                }
                structured::range_end(&mut encoder, more, count);
                encoder.finish()
            }
        }
    }

    fn begin(&mut self, header: Option<ResponseHeader>) {
        if std::mem::replace(&mut self.has_begun, true) {
            return;
        }
        match &mut self.writer {
            Writer::Fields { out, hex } => fields::Out::new(out, *hex).header(header),
            Writer::Protobuf(out) => {
                out.push(&RangeResponse { header, ..Default::default() }.encode_to_vec())
            }
            Writer::Structured(encoder) => structured::begin_response(encoder, header),
        }
    }
}
