//! The progress of a member's long-running jobs. Only our servers report it.

use std::cell::Cell;
use std::future::Future;

use client::{Client, Config, Error};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::*;
use proto::keelson::v1::ProgressResponse;
use proto::keelson::v1::progress_request::Job;
use testkit::Server;
use testkit::metrics::Scrape;
use testkit::tools::{etcd, ours};

use crate::common::{put, start};

/// How many times a test starts a job. On a fast machine, the job may end before its progress was requested.
const ROUNDS_MAX: usize = 20;

/// Small keys with old revisions, for a compaction to go through.
const KEYS: usize = 20_000;
/// Large values with old revisions, for a defragmentation to copy in many steps.
const VALUES: usize = 24;

/// The progress reports of a job, while `work` waits for the job.
async fn told<T>(
    client: &Client,
    job: Job,
    work: impl Future<Output = Result<T, Error>>,
) -> Vec<ProgressResponse> {
    let is_over = Cell::new(false);
    let follow = async {
        let mut told = vec![];
        while told.is_empty() && !is_over.get() {
            // A client may disconnect before the job ends, and request its progress again.
            let first = client.progress(job).next().await;
            told.extend(first.map(Result::unwrap));
            let mut answers = client.progress(job);
            while let Some(answer) = answers.next().await {
                told.push(answer.unwrap());
            }
        }
        told
    };
    let work = async {
        work.await.unwrap();
        is_over.set(true);
    };
    tokio::join!(follow, work).0
}

/// Whether the reports cover the job until its end.
fn is_told(told: &[ProgressResponse]) -> bool {
    let Some(last) = told.last() else {
        return false;
    };
    assert!(told.is_sorted_by_key(|told| told.done), "{told:?}");
    assert!(told.iter().all(|told| told.total == last.total), "{told:?}");
    told.len() > 1 && last.done == last.total
}

/// Writes small keys. Returns the revision.
async fn write(client: &Client) -> i64 {
    let mut revision = 0;
    for first in (0..KEYS).step_by(1000) {
        let put =
            |key: usize| RequestOp { request: Some(Request::RequestPut(put(&format!("{key:08}"), "value"))) };
        let txn = TxnRequest { success: (first..first + 1000).map(put).collect(), ..TxnRequest::default() };
        revision = client.txn(txn).await.unwrap().header.unwrap().revision;
    }
    revision
}

/// Writes large values, half of which are then compacted.
async fn fill(client: &Client) {
    let (value, mut revision) = ("v".repeat(1 << 20), 0);
    for key in (0..VALUES).flat_map(|key| [key, key]) {
        let put = put(&format!("{key}"), &value);
        revision = client.put(put).await.unwrap().header.unwrap().revision;
    }
    let compaction = CompactionRequest { revision, physical: true };
    client.compact(compaction).await.unwrap();
}

/// Our server, with a high limit for the operations of a transaction, and a client.
async fn large() -> (Server, Client) {
    let server = Server::start(ours(), &["--max-txn-ops=1000"]).await.unwrap();
    let client = Client::connect(Config::new([server.endpoint()])).await.unwrap();
    (server, client)
}

#[tokio::test]
async fn progress_of_a_compaction_counts_keys() {
    let (_server, client) = large().await;
    write(&client).await;
    for _ in 0..ROUNDS_MAX {
        let compaction = CompactionRequest { revision: write(&client).await, physical: true };
        let told = told(&client, Job::Compaction, client.compact(compaction)).await;
        assert!(told.iter().all(|told| told.total == KEYS as u64), "{told:?}");
        if is_told(&told) {
            return;
        }
    }
    panic!("nothing was told of any compaction");
}

#[tokio::test]
async fn progress_of_a_defragmentation_counts_bytes() {
    let (_server, client) = large().await;
    for _ in 0..ROUNDS_MAX {
        fill(&client).await;
        let work = client.defragment(DefragmentRequest {});
        if is_told(&told(&client, Job::Defragmentation, work).await) {
            return;
        }
    }
    panic!("nothing was told of any defragmentation");
}

#[tokio::test]
async fn defragmentation_continues_when_its_caller_disconnects() {
    let (server, client) = large().await;
    for _ in 0..ROUNDS_MAX {
        fill(&client).await;
        let mut told = vec![];
        let begun = async {
            loop {
                let mut answers = client.progress(Job::Defragmentation);
                if let Some(first) = answers.next().await {
                    told.push(first.unwrap());
                    return answers;
                }
            }
        };
        let mut answers = tokio::select! {
            biased;
            answers = begun => answers,
            _ = client.defragment(DefragmentRequest {}) => continue,
        };
        while let Some(answer) = answers.next().await {
            told.push(answer.unwrap());
        }
        let scrape = Scrape::of(&server).await.unwrap();
        let at_work = scrape.of_family("etcd_disk_defrag_inflight").map(|sample| sample.value);
        assert_eq!(at_work.collect::<Vec<_>>(), [0.0]);
        if is_told(&told) {
            return;
        }
    }
    panic!("nothing was told of any defragmentation");
}

#[tokio::test]
async fn progress_is_empty_for_idle_jobs_and_fails_for_unknown_ones() {
    let (_server, client) = large().await;
    for job in [Job::Defragmentation, Job::Compaction] {
        assert_eq!(client.progress(job).next().await, None);
    }
    let refused = client.progress(Job::Unspecified).next().await.unwrap();
    assert_eq!(refused.unwrap_err().server_message(), Some("keelson: no such job"));
}

#[tokio::test]
#[ignore = "needs the real etcd: cargo xtask compare"]
async fn progress_is_unknown_to_servers_of_etcd() {
    let (_server, client) = start(etcd()).await;
    let refused = client.progress(Job::Compaction).next().await.unwrap();
    let text = "unknown service keelson.v1.Progress";
    assert_eq!(refused.unwrap_err().server_message(), Some(text));
}
