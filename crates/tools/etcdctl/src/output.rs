//! Prints the results of commands in each output format.
//!
//! An [`Output`] is the result of a command, independent of the format. Each format has its own renderer:
//! [`simple`] for people and scripts, [`fields`] with one line per field, [`json`] in the style of Go's
//! `encoding/json`, [`yaml`] with the same content as JSON, [`table`] with borders, and `protobuf` for the
//! encoded message. `simple` and JSON match etcd's output byte for byte, because scripts depend on them.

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
pub use diagnosis::{Diagnosis, wrap};
pub use model::{Health, Output, Style};
pub use tree::{Value, int, map, text, uint};
pub use types::print::{quoted, size};

use crate::failure::{ExitReason, Failure};
pub use crate::plural::count;

impl Style {
    /// Formats a result for standard output. Fails if the chosen format does not support this kind of result.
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

    /// Converts a result into the tree of values from which JSON and YAML are written.
    pub fn tree(self, output: &Output) -> Value {
        tree::of(output, self.hex)
    }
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
