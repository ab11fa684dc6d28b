//! Writes, compactions, kills and elections. What the cluster has served at random revisions is then
//! restored.

use std::cell::Cell;
use std::path::Path;

use conformance::trial::TrialResult;
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use proto::mvccpb::KeyValue;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::command::{member_flags, run_on_thread};
use testkit::grpc::channel;
use testkit::relay::{Mode, Relay};
use testkit::tools::Tools;
use testkit::{Cluster, Server, eventually, seeds, text};
use tonic::transport::Channel;

use super::Place;

const MODES: [Mode; 4] = [Mode::LosesResponses, Mode::Open, Mode::Refuses, Mode::Hangs];

/// `KEELSON_ROUNDS` rounds, each with one sample, which Keelson restores, and etcd too if it is
/// there.
pub(crate) async fn check(tools: &Tools, place: &Place, relay: Option<&Relay>) -> TrialResult {
    let mut cluster = Cluster::new(&tools.member_binaries(3), &[])?;
    cluster.iter_mut().for_each(|member| place.add_to(member));
    cluster.launch().await?;
    place.wait_for(1).await?;
    let mut writer = Writer::new(&cluster, 3);
    for round in 0..seeds::rounds(MODES.len()) {
        relay.inspect(|relay| relay.set(MODES[round % MODES.len()]));
        writer.write(30).await?;
        writer.sample_and_compact(1).await?;
        let has_uploaded =
            |number: &usize| cluster[*number].log_end().contains("this member uploads the archive");
        let victim = (0..3).cycle().skip(round).take(3).find(has_uploaded).unwrap_or(round % 3);
        cluster[victim].kill();
        writer.write(10).await?;
        cluster[victim].launch().await?;
    }
    relay.inspect(|relay| relay.set(Mode::Open));
    writer.check_restores(tools, place, &tools.ours).await?;
    if tools.reference_minor().is_ok() {
        writer.check_restores(&Tools::find()?, place, &tools.reference).await?;
    }
    place.etcdutl("verify", &[]).await?;
    Ok(())
}

pub(crate) struct Writer {
    members: Vec<Channel>,
    calls: Cell<usize>,
    rng: StdRng,
    compacted: i64,
    revision: i64,
    /// Revisions, and all keys as the cluster has returned them for each.
    samples: Vec<(i64, Vec<KeyValue>)>,
}

impl Writer {
    pub(crate) fn new(cluster: &Cluster, voters: usize) -> Writer {
        let members = (0..voters).map(|number| channel(cluster[number].address())).collect();
        Writer {
            members,
            calls: Cell::new(0),
            rng: StdRng::seed_from_u64(seeds::seed()),
            compacted: 1,
            revision: 1,
            samples: Vec::new(),
        }
    }

    fn next_member(&self) -> KvClient<Channel> {
        KvClient::new(self.members[self.calls.replace(self.calls.get() + 1) % self.members.len()].clone())
    }

    pub(crate) async fn write(&mut self, count: usize) -> TrialResult {
        for _ in 0..count {
            let key = format!("key/{}", self.rng.random_range(0..12));
            // Large enough for segments to be sealed and rewritten.
            let mut value = vec![0; self.rng.random_range(0..40_000)];
            self.rng.fill(&mut value[..]);
            let put = PutRequest { key: key.clone().into(), value: value.into(), ..Default::default() };
            let delete =
                DeleteRangeRequest { key: key.into(), range_end: "key/3".into(), ..Default::default() };
            let deletes = self.rng.random_ratio(1, 5);
            let header = eventually("a write succeeds", async || {
                if deletes {
                    self.next_member()
                        .delete_range(delete.clone())
                        .await
                        .map(|it| it.into_inner().header)
                        .map_err(text)
                } else {
                    self.next_member().put(put.clone()).await.map(|it| it.into_inner().header).map_err(text)
                }
            });
            self.revision = header.await?.unwrap_or_default().revision;
        }
        Ok(())
    }

    pub(crate) async fn sample_and_compact(&mut self, samples: usize) -> TrialResult {
        for _ in 0..samples {
            let revision = self.rng.random_range(self.compacted + 1..=self.revision);
            let keys =
                eventually("a read succeeds", async || all_keys(self.next_member(), revision).await).await?;
            self.samples.push((revision, keys));
        }
        self.compacted = self.revision;
        let request = CompactionRequest { revision: self.revision, physical: true };
        eventually("the history is compacted", async || match self.next_member().compact(request).await {
            Err(status) if !status.message().contains("has been compacted") => Err(text(status)),
            _ => Ok(()),
        })
        .await?;
        Ok(())
    }

    /// Restores each sample to a backup, and that with the `etcdutl` of `tools` for a server with this
    /// binary.
    pub(crate) async fn check_restores(&self, tools: &Tools, place: &Place, binary: &Path) -> TrialResult {
        let spans = place.wait_for(self.revision).await?;
        assert_eq!(spans.len(), 1, "the archive has gaps: {spans:?}");
        for (revision, expected) in &self.samples {
            let mut server = Server::alone(binary, &[])?;
            let backup = server.directory().join("backup.db").display().to_string();
            place.etcdutl("restore", &["--output", &backup, "--revision", &revision.to_string()]).await?;
            let flags = member_flags(&server);
            let words =
                [&["snapshot", "restore", &backup][..], &flags.each_ref().map(String::as_str)].concat();
            run_on_thread(&tools.etcdutl, &words).await?;
            server.launch().await?;
            let found = all_keys(KvClient::new(channel(server.address())), 0).await?;
            assert_eq!(found, *expected, "{} has other keys at revision {revision}", binary.display());
        }
        Ok(())
    }
}

async fn all_keys(mut member: KvClient<Channel>, revision: i64) -> Result<Vec<KeyValue>, String> {
    let request = RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
    Ok(member.range(request).await.map_err(text)?.into_inner().kvs)
}
