//! Prints an object with one long list as JSON or YAML. JSON is printed while the list grows.

use super::context::print;
use crate::failure::Failure;
use crate::output::{Format, Style, Value};

/// Output is collected up to this size before it is written.
const BUFFER_BYTES: usize = 64 << 10;

/// Standard output for many short texts.
#[derive(Default)]
pub struct Buffered(Vec<u8>);

impl Buffered {
    pub fn write(&mut self, text: impl AsRef<[u8]>) -> Result<(), Failure> {
        self.0.extend(text.as_ref());
        match self.0.len() >= BUFFER_BYTES {
            true => self.flush(),
            false => Ok(()),
        }
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        print(&std::mem::take(&mut self.0))
    }
}

pub struct Document {
    style: Style,
    list_name: &'static str,
    /// Only YAML keeps them.
    items: Vec<Value>,
    separator: &'static str,
    out: Buffered,
}

impl Document {
    /// Returns `None` for the format `simple`, and fails for those that have no such output.
    pub fn new(style: Style, list_name: &'static str) -> Result<Option<Self>, Failure> {
        if style.format == Format::Simple {
            return Ok(None);
        }
        style.render_tree(&Value::Null)?;
        let mut out = Buffered::default();
        if style.format == Format::Json {
            out.write(format!("{{\"{list_name}\":["))?;
        }
        Ok(Some(Document {
            style,
            list_name,
            items: Vec::new(),
            separator: "",
            out,
        }))
    }

    pub fn push(&mut self, item: Vec<(&str, Value)>) -> Result<(), Failure> {
        if self.style.format != Format::Json {
            self.items.push(map(item));
            return Ok(());
        }
        self.out.write(std::mem::replace(&mut self.separator, ","))?;
        self.out
            .write(self.style.render_tree(&map(item))?.trim_ascii_end())
    }

    /// Adds the fields after the list. There must be at least one.
    pub fn finish(mut self, mut fields: Vec<(&str, Value)>) -> Result<(), Failure> {
        if self.style.format != Format::Json {
            fields.insert(0, (self.list_name, Value::List(self.items)));
            return print(&self.style.render_tree(&map(fields))?);
        }
        self.out.write("],")?;
        self.out
            .write(&self.style.render_tree(&map(fields))?["{".len()..])?;
        self.out.flush()
    }
}

pub fn map(fields: Vec<(&str, Value)>) -> Value {
    Value::Map(
        fields
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect(),
    )
}
