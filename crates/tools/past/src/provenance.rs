//! Whether a backup, a data directory or an archive is of the cluster that an undo writes to.
//!
//! IDs can't decide that: a backup has none, clusters with the same flags have the same, and a restore may change it. The keys
//! can. A key that the cluster has not changed since the source's revision must be the same in both, with its revisions.
//! But a cluster that was restored from a backup of this one shares such keys, so after a compaction they are no proof.

use bytes::Bytes;
use client::Client;
use types::print::quoted;

use crate::{Error, Moment, Selection, Source, State, cluster};

/// Pages of the cluster that are compared with the source: up to some 2,000 keys.
const CLUSTER_PAGES_MAX: usize = 6;

pub enum Provenance {
    ThisCluster,
    ThisOrCopy,
    SameId,
    Unknown,
    /// With what shows it.
    OtherCluster(String),
}

impl Provenance {
    pub async fn of(source: &State, client: &Client) -> Result<Provenance, Error> {
        let selection = source.selection();
        let header = cluster::probe(client, selection, 0).await?;
        if source.revision > header.revision {
            let why = format!(
                "it is at revision {}, and the cluster only at {}",
                source.revision, header.revision
            );
            return Ok(Provenance::OtherCluster(why));
        }
        let revision = match cluster::probe(client, selection, source.revision).await {
            Err(Error::Compacted) => header.revision,
            probed => probed.map(|_| source.revision)?,
        };
        let cluster = State::open(
            &Source::Cluster(client.clone()),
            selection,
            Moment::Revision(revision),
        )
        .await?;
        let mut evidence = Evidence::default();
        evidence.add(source, &cluster).await?;
        let all = || Selection::prefix(b"");
        if let Some((source, cluster)) = source.of_other(all()).zip(cluster.of_other(all())) {
            // The user may lack the permission for all keys.
            let _ = evidence.add(&source, &cluster).await;
        }
        Ok(match (evidence.contradiction, source.cluster_id) {
            (Some(key), _) => Provenance::OtherCluster(format!(
                "{} was not the same at revision {}",
                quoted(&key),
                source.revision
            )),
            (None, _) if evidence.has_common_key && revision == source.revision => Provenance::ThisCluster,
            (None, Some(id)) if id != header.cluster_id => {
                Provenance::OtherCluster(format!("its cluster ID is {id:x}, not {:x}", header.cluster_id))
            }
            (None, Some(_)) if evidence.has_common_key => Provenance::ThisCluster,
            (None, Some(_)) => Provenance::SameId,
            (None, None) if evidence.has_common_key => Provenance::ThisOrCopy,
            (None, None) => Provenance::Unknown,
        })
    }

    pub fn text(&self) -> String {
        match self {
            Provenance::ThisCluster => "which is of this cluster".into(),
            Provenance::ThisOrCopy => "which is of this cluster or of a copy of it".into(),
            Provenance::SameId => "which has the ID of this cluster; no key is left to confirm that".into(),
            Provenance::Unknown => "which may be of another cluster: no key is left to compare".into(),
            Provenance::OtherCluster(why) => format!("which is NOT of this cluster: {why}"),
        }
    }
}

#[derive(Default)]
struct Evidence {
    has_common_key: bool,
    contradiction: Option<Bytes>,
}

impl Evidence {
    async fn add(&mut self, source: &State, cluster: &State) -> Result<(), Error> {
        self.compare(cluster, source, CLUSTER_PAGES_MAX).await?;
        if cluster.revision == source.revision {
            // Each of these keys costs a call.
            self.compare(source, cluster, 1).await?;
        }
        Ok(())
    }

    /// Looks for the first keys of a state in one that is not later.
    async fn compare(&mut self, later: &State, earlier: &State, mut pages_left: usize) -> Result<(), Error> {
        let mut pages = later.pages(false);
        while pages_left > 0
            && self.contradiction.is_none()
            && let Some(page) = pages.next().await?
        {
            pages_left -= usize::from(!page.kvs.is_empty());
            for kv in page
                .kvs
                .into_iter()
                .filter(|kv| kv.create_revision <= earlier.revision)
            {
                let is_unchanged = kv.mod_revision <= earlier.revision;
                match earlier.get(kv.key.clone()).await? {
                    Some(then) if then == kv => self.has_common_key = true,
                    Some(then) if !is_unchanged && then.create_revision == kv.create_revision => {}
                    _ => self.contradiction = self.contradiction.take().or(Some(kv.key)),
                }
            }
        }
        Ok(())
    }
}
