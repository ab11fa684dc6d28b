//! Generates writes to the cluster: constantly while a disk is slow, because only writes show the slowness,
//! and on request until the store is full.

use std::fs::File;
use std::io::Read;
use std::time::Duration;

use client::{Client, Config, Error, prefix_end};
use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use settings::{TlsSettings, Trust};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use types::ErrorKind;

use crate::erase::{erase, restore};
use crate::plan::DemoPlan;

/// The number of messages that may wait for the screen. Further messages are dropped.
const UNREAD_NEWS_MAX: usize = 64;

/// The prefix of all keys that the demo writes.
const PREFIX: &str = "demo/";
/// The size of each value that fills the store. Servers accept at most 1.5 MiB.
const FILL_BYTES: usize = 1 << 20;

/// Pause between two writes.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);
/// The timeout of a call. It leaves time for an election, which takes about a second.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Writer {
    config: Config,
    news: Sender<String>,
    constant: Option<JoinHandle<()>>,
    job: Option<JoinHandle<()>>,
}

impl Writer {
    /// Creates the writer, and a receiver for its messages to the user.
    pub(crate) fn new(plan: &DemoPlan) -> (Self, Receiver<String>) {
        let (news, receiver) = channel(UNREAD_NEWS_MAX);
        let endpoints = plan.planned_members.iter().map(|member| plan.endpoint(member));
        let config = Config {
            tls: plan
                .tls
                .then(|| TlsSettings { trust: Trust::Authorities(plan.ca_path()), ..TlsSettings::default() }),
            call_timeout: Some(TIMEOUT),
            ..Config::new(endpoints)
        };
        let writer = Self { config, news, constant: None, job: None };
        (writer, receiver)
    }

    /// Starts or stops the task that writes constantly.
    pub(crate) fn write_constantly(&mut self, is_on: bool) {
        if !is_on {
            self.constant.take().inspect(JoinHandle::abort);
        } else if self.constant.is_none() {
            let (config, news) = (self.config.clone(), self.news.clone());
            self.constant = Some(tasks::spawn(async move {
                if let Err(error) = write_constantly(config).await {
                    let _ = news.try_send(format!("the demo can't write: {error}"));
                }
            }));
        }
    }

    /// Starts a job that fills the store up to its quota, and then frees the space again.
    pub(crate) fn fill(&mut self) {
        let (config, news) = (self.config.clone(), self.news.clone());
        self.begin("fill the store", async move { fill(config, &news).await });
    }

    /// Starts a job that deletes all keys and restores them from the archive.
    pub(crate) fn erase(&mut self) {
        let (config, news) = (self.config.clone(), self.news.clone());
        let report = move |text: String| drop(news.try_send(text));
        self.begin("erase the keys", async move {
            let client = Client::connect(config).await?;
            let revision = erase(&client, &report).await?;
            if let Err(error) = restore(&client, revision, &report).await {
                report(format!("the demo can't get the keys back: {error}"));
            }
            Ok(())
        });
    }

    /// Starts `job`, unless the previous job is still running. `what` describes the job in an error message.
    fn begin(&mut self, what: &'static str, job: impl Future<Output = Result<(), Error>> + Send + 'static) {
        let news = self.news.clone();
        if self.job.as_ref().is_some_and(|job| !job.is_finished()) {
            let _ = news.try_send("the demo is still filling the store or restoring keys".to_owned());
            return;
        }
        self.job = Some(tasks::spawn(async move {
            if let Err(error) = job.await {
                let _ = news.try_send(format!("the demo can't {what}: {error}"));
            }
        }));
    }
}

async fn write_constantly(config: Config) -> Result<(), Error> {
    let client = Client::connect(config).await?;
    loop {
        // Ignore errors: writes fail without a majority, which the table already shows.
        let _ = client.put(put("time", Vec::new())).await;
        sleep(PAUSE).await;
    }
}

async fn fill(config: Config, news: &Sender<String>) -> Result<(), Error> {
    let client = Client::connect(config).await?;
    let report = |text: &str| drop(news.try_send(text.to_owned()));
    report("the demo writes until the quota is used up");
    let mut number = 0;
    loop {
        match client.put(put(&format!("fill/{number}"), random_value())).await {
            Ok(_) => number += 1,
            Err(error) if is_full(&error) => break,
            // Retry after other errors, because the leader may have changed.
            Err(_) => sleep(PAUSE).await,
        }
    }
    report("the store is full: alarm NOSPACE, and writes fail");
    let all = DeleteRangeRequest {
        key: format!("{PREFIX}fill/").into(),
        range_end: prefix_end(format!("{PREFIX}fill/").as_bytes()),
        ..DeleteRangeRequest::default()
    };
    let deleted = client.delete_range(all).await?;
    let history = CompactionRequest {
        revision: deleted.header.unwrap_or_default().revision,
        ..CompactionRequest::default()
    };
    client.compact(history).await?;
    report("the demo has deleted its values and compacted the history");
    while client.put(put("time", Vec::new())).await.is_err() {
        sleep(PAUSE).await;
    }
    report("the cluster has cleared the alarm: writes succeed again");
    Ok(())
}

pub(crate) fn put(name: &str, value: Vec<u8>) -> PutRequest {
    PutRequest { key: format!("{PREFIX}{name}").into(), value: value.into(), ..PutRequest::default() }
}

fn is_full(error: &Error) -> bool {
    error.kind() == Some(ErrorKind::NoSpace)
}

/// A value that can't be compressed.
fn random_value() -> Vec<u8> {
    let mut value = vec![0; FILL_BYTES];
    // If the read fails, the value stays all zeros. That works too, but the store could compress it.
    let _ = File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut value));
    value
}
