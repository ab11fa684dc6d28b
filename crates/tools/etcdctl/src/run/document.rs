//! Streams an object that contains one long list as JSON or YAML, printing the list's items as they are
//! added.

use cli::encoder::Encoder;
use cli::sink::Sink;

use crate::failure::Failure;
use crate::output::{Format, Style, Value, write_failure};

/// A buffer for standard output, which combines many short writes.
#[derive(Default)]
pub struct Buffered(Sink);

impl Buffered {
    pub fn write(&mut self, text: impl AsRef<[u8]>) -> Result<(), Failure> {
        self.0.push(text.as_ref());
        self.0.print_if_full();
        self.0.check().map_err(write_failure)
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        self.0.flush().map_err(write_failure)
    }
}

pub struct Document(Encoder);

impl Document {
    /// Starts a document. Returns `None` for the format `simple`, and fails for other formats that are
    /// neither JSON nor YAML.
    pub fn new(style: Style, list_name: &'static str) -> Result<Option<Self>, Failure> {
        Document::after(Vec::new(), style, list_name)
    }

    /// Like [`new`](Self::new), with fields that precede the list.
    pub fn after(
        fields: Vec<(String, Value)>,
        style: Style,
        list_name: &'static str,
    ) -> Result<Option<Self>, Failure> {
        if style.format == Format::Simple {
            return Ok(None);
        }
        let mut encoder = style.encoder(Sink::default())?;
        encoder.begin_map();
        fields.into_iter().for_each(|(name, value)| value.encode(encoder.name(&name)));
        encoder.name(list_name).begin_list();
        Ok(Some(Document(encoder)))
    }

    pub fn push(&mut self, item: Value) -> Result<(), Failure> {
        item.encode(&mut self.0);
        self.0.out.check().map_err(write_failure)
    }

    /// Ends the list, and writes the fields that follow it.
    pub fn finish(mut self, fields: Vec<(&str, Value)>) -> Result<(), Failure> {
        self.0.end();
        fields.into_iter().for_each(|(name, value)| value.encode(self.0.name(name)));
        self.0.finish().flush().map_err(write_failure)
    }
}
