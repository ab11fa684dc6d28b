//! The demo's `erase` command: deletes all keys and their history, and then restores the keys from the
//! archive.

use std::collections::BTreeMap;

use client::{Client, Error};
use prost::Message;
use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use proto::keelson::v1::ArchiveReadRequest;
use proto::mvccpb::KeyValue;

use crate::writer::{PAUSE, put};

/// `\0` as both the key and the range end selects all keys.
const ALL: &str = "\0";
/// The maximum number of attempts to read a revision from the archive, `PAUSE` apart. A write normally
/// reaches the archive within a second.
const ATTEMPTS_MAX: usize = 400;

/// Deletes all keys, and returns the revision of the deletion.
pub(crate) async fn erase(client: &Client, report: impl Fn(String)) -> Result<i64, Error> {
    let mut revision = 0;
    for name in ["a", "b", "c"] {
        revision = client.put(put(name, "precious".into())).await?.header.unwrap_or_default().revision;
    }
    // Wait until the archive has this revision, because the archive's first full copy of the store may not be
    // written yet.
    read_when_archived(client, revision).await?;
    let deleted = client
        .delete_range(DeleteRangeRequest { key: ALL.into(), range_end: ALL.into(), prev_kv: false })
        .await?;
    let revision = deleted.header.unwrap_or_default().revision;
    client.compact(CompactionRequest { revision, physical: false }).await?;
    report(format!("the demo has deleted all {} keys and compacted their history", deleted.deleted));
    Ok(revision)
}

/// Restores the keys from the archive, as they were just before `revision`.
pub(crate) async fn restore(client: &Client, revision: i64, report: impl Fn(String)) -> Result<(), Error> {
    let keys = read_when_archived(client, revision - 1).await?;
    // Don't restore keys that had a lease: the clients that owned them may be gone.
    let keys: Vec<_> = keys.into_iter().filter(|kv| kv.lease == 0).collect();
    for KeyValue { key, value, .. } in keys.iter().cloned() {
        client.put(PutRequest { key, value, ..PutRequest::default() }).await?;
    }
    report(format!("{} keys are back from the archive", keys.len()));
    report(format!("the same as: etcdctl undo --prefix '' --rev {}", revision - 1));
    Ok(())
}

async fn read_when_archived(client: &Client, revision: i64) -> Result<Vec<KeyValue>, Error> {
    for _ in 1..ATTEMPTS_MAX {
        match read(client, revision).await {
            Ok(keys) => return Ok(keys),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
    read(client, revision).await
}

async fn read(client: &Client, revision: i64) -> Result<Vec<KeyValue>, Error> {
    let request =
        ArchiveReadRequest { key: ALL.into(), range_end: ALL.into(), revision, ..Default::default() };
    let (mut messages, mut keys) = (client.archive_read(request), BTreeMap::new());
    while let Some(message) = messages.next().await {
        for change in message?.changes {
            let kv = KeyValue::decode(change.kv).unwrap_or_default();
            if change.tombstone {
                keys.remove(&kv.key)
            } else {
                keys.insert(kv.key.clone(), kv)
            };
        }
    }
    Ok(keys.into_values().collect())
}
