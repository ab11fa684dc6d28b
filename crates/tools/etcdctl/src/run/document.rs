//! Streams an object that contains one long list as JSON or YAML, printing the list's items as they are
//! added.

use super::context::print;
use crate::failure::Failure;
use crate::output::{Format, Style, Value, map};

/// Output is collected up to this size before it is written.
const BUFFER_BYTES: usize = 64 << 10;

const YAML_START: &str = "---\n";

/// A buffer for standard output, which combines many short writes.
#[derive(Default)]
pub struct Buffered(Vec<u8>);

impl Buffered {
    pub fn write(&mut self, text: impl AsRef<[u8]>) -> Result<(), Failure> {
        self.0.extend(text.as_ref());
        if self.0.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        print(std::mem::take(&mut self.0))
    }
}

pub struct Document {
    style: Style,
    list_name: &'static str,
    has_items: bool,
    out: Buffered,
}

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
        let has_fields = !fields.is_empty();
        let (start, mut out) = (style.render_tree(&Value::Map(fields))?, Buffered::default());
        if style.format == Format::Json {
            out.write(start.trim_ascii_end().strip_suffix(b"}").unwrap_or_default())?;
            out.write(format!("{}\"{list_name}\":[", if has_fields { "," } else { "" }))?;
        } else {
            out.write(if has_fields { &start } else { YAML_START.as_bytes() })?;
        }
        Ok(Some(Document { style, list_name, has_items: false, out }))
    }

    pub fn push(&mut self, item: Value) -> Result<(), Failure> {
        let is_first = !std::mem::replace(&mut self.has_items, true);
        if self.style.format == Format::Json {
            self.out.write(if is_first { "" } else { "," })?;
            return self.out.write(self.style.render_tree(&item)?.trim_ascii_end());
        }
        if is_first {
            self.out.write(format!("{}:\n", self.list_name))?;
        }
        self.out.write(&self.style.render_tree(&Value::List(vec![item]))?[YAML_START.len()..])
    }

    /// Ends the list, and writes the fields that follow it. `fields` must not be empty.
    pub fn finish(mut self, fields: Vec<(&str, Value)>) -> Result<(), Failure> {
        let (end_of_list, start) = match self.style.format {
            Format::Json => ("],".to_owned(), "{"),
            _ if self.has_items => (String::new(), YAML_START),
            _ => (format!("{}: []\n", self.list_name), YAML_START),
        };
        self.out.write(end_of_list)?;
        self.out.write(&self.style.render_tree(&map(fields))?[start.len()..])?;
        self.out.flush()
    }
}
