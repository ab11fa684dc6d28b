//! Prints the results of commands in each output format.
//!
//! An [`Output`] is the result of a command, independent of the format. Each format has its own renderer:
//! [`simple`] for people and scripts, [`fields`] with one line per field, [`structured`] for JSON and YAML,
//! [`table`] with borders, and `protobuf` for the encoded message. `simple` and JSON match etcd's output byte
//! for byte, because scripts depend on them. A long result is printed while it is formatted.

mod diagnosis;
mod fields;
mod key_list;
mod model;
mod rows;
mod simple;
mod structured;
mod table;
#[cfg(test)]
mod tests;
mod tree;

use std::io;

use cli::encoder::{Encoder, Syntax};
use cli::sink::Sink;
use prost::Message;
use proto::etcdserverpb as pb;

pub use cli::output::{Format, hex, took};
pub use diagnosis::{Diagnosis, wrap};
pub use key_list::KeyList;
pub use model::{Health, Output, Style};
pub use tree::{Value, int, map, text, uint};
pub use types::print::{quoted, size};

use crate::failure::{ExitReason, Failure};
pub use crate::plural::count;

impl Style {
    /// Prints a result to standard output. Fails if the chosen format does not support this kind of result.
    pub fn print(self, output: &Output) -> Result<(), Failure> {
        self.write(output, Sink::default())?.flush().map_err(write_failure)
    }

    /// Returns what [`print`](Self::print) would print.
    pub fn render(self, output: &Output) -> Result<Vec<u8>, Failure> {
        Ok(self.write(output, Sink::in_memory())?.into_bytes())
    }

    /// Like [`render`](Self::render), for a result that exists only as JSON and YAML.
    pub fn render_tree(self, tree: &Value) -> Result<Vec<u8>, Failure> {
        let mut encoder = self.encoder(Sink::in_memory())?;
        tree.encode(&mut encoder);
        Ok(encoder.finish().into_bytes())
    }

    /// Converts a response of the cluster into a tree of values, shaped like its JSON.
    pub fn tree(self, output: &Output) -> Value {
        tree::of(output, self.hex)
    }

    /// Begins a document. Fails unless the format is JSON or YAML.
    pub fn encoder(self, out: Sink) -> Result<Encoder, Failure> {
        let syntax = match self.format {
            Format::Json => Syntax::Json,
            Format::Yaml if self.hex => Syntax::HexYaml,
            Format::Yaml => Syntax::Yaml,
            _ => return Err(self.unsupported()),
        };
        Ok(Encoder::new(out, syntax))
    }

    fn write(self, output: &Output, mut out: Sink) -> Result<Sink, Failure> {
        match (self.format, output) {
            (Format::Simple, _) => simple::write(&mut out, output, self),
            (Format::Fields, _) => {
                fields::Out::new(&mut out, self.hex).write(output).ok_or_else(|| self.unsupported())?;
            }
            (Format::Json | Format::Yaml, _) => {
                let mut encoder = self.encoder(out)?;
                structured::write(&mut encoder, output, self.hex);
                return Ok(encoder.finish());
            }
            (Format::Table, _) => out.push(&table::render(output).ok_or_else(|| self.unsupported())?),
            (Format::Protobuf, Output::Get(m)) => {
                let mut list = KeyList::to(out, self)?;
                list.add(m.header, &m.kvs)?;
                return Ok(list.end(m.more, m.count));
            }
            (Format::Protobuf, _) => out.push(&protobuf(output).ok_or_else(|| self.unsupported())?),
        }
        Ok(out)
    }

    fn unsupported(self) -> Failure {
        Failure::new(ExitReason::Feature, self.format.unsupported())
    }
}

/// The failure for an error of standard output. If the reader has closed the pipe, the command ends with
/// status 0.
pub fn write_failure(error: io::Error) -> Failure {
    if error.kind() == io::ErrorKind::BrokenPipe { Failure::silent(0) } else { error.into() }
}

/// Encodes the response as protobuf. Returns `None` for results that etcd's etcdctl does not print in this
/// format.
fn protobuf(output: &Output) -> Option<Vec<u8>> {
    match output {
        Output::Watch(m) => Some(
            pb::WatchResponse {
                header: m.header,
                events: m.events.clone(),
                compact_revision: m.compact_revision,
                canceled: m.canceled,
                created: m.created,
                ..Default::default()
            }
            .encode_to_vec(),
        ),
        // etcd's etcdctl prints only the header of these responses.
        Output::Grant(pb::LeaseGrantResponse { header, .. })
        | Output::KeepAlive(pb::LeaseKeepAliveResponse { header, .. })
        | Output::TimeToLive(pb::LeaseTimeToLiveResponse { header, .. }, _)
        | Output::Leases(pb::LeaseLeasesResponse { header, .. }) => {
            Some(header.unwrap_or_default().encode_to_vec())
        }
        _ => Some(output.response()?.1),
    }
}
