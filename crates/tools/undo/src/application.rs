//! Makes the plan that brings a prefix into the state of a [`KeyFile`].

use client::Client;
use proto::mvccpb::KeyValue;

use crate::key_file::KeyFile;
use crate::plan::{Builder, Header};
use crate::{Diff, Error, KeyState, Note, Options, Selection, Statement, Step, UndoPlan, cluster, harmless};

/// What happens to keys that have the file's prefix, but are not in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unlisted {
    Keep,
    Delete,
}

/// Plans the writes that make the cluster's keys equal to those of `file`. `name` identifies the file in the
/// plan. Writes nothing. Risky steps are left out as in an undo.
pub async fn propose_file(
    client: &Client,
    file: KeyFile,
    name: &str,
    unlisted: Unlisted,
    options: &Options,
) -> Result<UndoPlan, Error> {
    let selection = Selection::prefix(file.prefix());
    let present = cluster::probe(client, &selection, 0).await?;
    let statement =
        Statement { selection: selection.to_string(), source: harmless(name), ..Statement::default() };
    let header = Header { is_apply: true, ..Header::new(statement, &present, &selection, options) };
    let mut builder = Builder::new(client, header)?;

    let is_empty = file.is_empty();
    let wanted = file.into_pairs().map(|(key, value)| KeyValue { key, value, ..KeyValue::default() });
    let mut diff = Diff::of_list(wanted, &KeyState::in_cluster(client, &selection, present.revision));
    let mut kept = 0_u64;
    while let Some(difference) = diff.next().await? {
        if difference.before.is_some() || unlisted == Unlisted::Delete {
            let wanted = difference.before.map(Into::into);
            builder.add(Step::new(difference.key, wanted, difference.after)).await?;
        } else if difference.after.is_some_and(|kv| kv.lease == 0) {
            kept += 1;
        }
    }

    let (mut plan, _) = builder.finish().await?;
    // Exporting a mistyped prefix gives a valid file without keys, which must not prune anything.
    if is_empty && plan.summary.delete > 0 {
        return Err(Error::FileWithoutKeys);
    }
    if kept > 0 {
        let text = "Keys that are not in the file, and stay: {}. --prune deletes them.";
        plan.notes.push(Note::new("not_pruned", text, &[&kept.to_string()]));
    }
    Ok(plan)
}
