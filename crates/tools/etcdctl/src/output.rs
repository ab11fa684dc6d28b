//! Prints the results of commands in each output format.
//!
//! An [`Output`] is the result of a command, whatever the format. A function per format writes it: [`simple`]
//! for people and scripts, [`fields`] with one line per field, [`json`] as Go's `encoding/json` does,
//! [`yaml`] as the same tree for people, [`table`] with borders, and `protobuf` as the encoded message.
//! `simple` and JSON are byte for byte as etcd's, because scripts depend on them.

mod diagnosis;
mod fields;
mod json;
mod model;
mod rows;
mod simple;
mod table;
#[cfg(test)]
mod tests;
mod tree;
mod yaml;

use prost::Message;
use proto::etcdserverpb as pb;

pub use cli::output::{Format, hex, took};
pub use diagnosis::Diagnosis;
pub use model::{Health, Output, Style};
pub use tree::{Value, map};
pub use types::print::{quoted, size};

use crate::failure::{ExitReason, Failure};
pub use crate::plural::count;

impl Style {
    /// The bytes to write to standard output.
    pub fn render(self, output: &Output) -> Result<Vec<u8>, Failure> {
        let unsupported = || Failure::new(ExitReason::Feature, self.format.unsupported());
        match self.format {
            Format::Simple => Ok(simple::render(output, self)),
            Format::Fields => fields::render(output, self.hex).ok_or_else(unsupported),
            Format::Json => Ok(json::render(&tree::of(output, self.hex))),
            Format::Yaml => Ok(yaml::render(&tree::of(output, self.hex), self.hex)),
            Format::Table => table::render(output).ok_or_else(unsupported),
            Format::Protobuf => protobuf(output).ok_or_else(unsupported),
        }
    }

    /// Like [`render`](Self::render), for a result that exists only as JSON and YAML.
    pub fn render_tree(self, tree: &Value) -> Result<Vec<u8>, Failure> {
        match self.format {
            Format::Json => Ok(json::render(tree)),
            Format::Yaml => Ok(yaml::render(tree, self.hex)),
            other => Err(Failure::new(ExitReason::Feature, other.unsupported())),
        }
    }

    /// The result as JSON and YAML have it.
    pub fn tree(self, output: &Output) -> Value {
        tree::of(output, self.hex)
    }
}

/// The encoded message, for those responses that etcd's etcdctl prints as protobuf.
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
        _ => Some(output.response()?.1),
    }
}
