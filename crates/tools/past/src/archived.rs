//! The changes of a selection in an archive, read directly or through a member.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client::Client;
use proto::keelson::v1::{ArchiveReadRequest, ArchiveReadResponse};
use tokio::sync::mpsc;

use crate::cluster::ArchiveStream;
use crate::{ArchiveLocation, Error, Moment, Selection};

/// Messages that are read ahead of their consumer.
pub const QUEUED_MAX: usize = 2;

/// A revision that was compacted a moment ago may not be uploaded yet. By default that takes a second and one request.
const LAG_RETRY_INTERVAL: Duration = Duration::from_millis(750);
const LAG_RETRIES_MAX: u32 = 4;

pub struct Archived {
    messages: Messages,
    is_complete: bool,
    /// The ID of the cluster that has written an archive which is read directly. It is set before the first message.
    pub cluster_id: Arc<OnceLock<u64>>,
    /// The revision of the moment. It is set before the first message, unless the moment is a time.
    pub revision: Arc<OnceLock<i64>>,
}

enum Messages {
    Member(Box<ArchiveStream>),
    Bucket(mpsc::Receiver<Result<ArchiveReadResponse, Error>>),
}

/// The request for the changes up to a moment. With `since_revision` 0, only the state at the moment is complete.
pub fn request(selection: &Selection, until: Moment, since_revision: i64) -> ArchiveReadRequest {
    let (revision, secs) = match until {
        Moment::Latest => (0, 0),
        Moment::Revision(revision) => (revision, 0),
        // In the request, 0 would stand for the end of the archive.
        Moment::Time(secs) => (0, secs.max(1)),
    };
    ArchiveReadRequest {
        key: selection.key.clone(),
        range_end: selection.range_end.clone(),
        revision,
        secs,
        since_revision,
    }
}

impl Archived {
    /// Returns `None` if no member has an archive.
    pub async fn of_cluster(client: &Client, request: &ArchiveReadRequest) -> Result<Option<Self>, Error> {
        let mut retries = if request.revision > 0 { LAG_RETRIES_MAX } else { 0 };
        let stream = loop {
            match ArchiveStream::open(client, request).await {
                Err(Error::Archive(_)) if retries > 0 => tokio::time::sleep(LAG_RETRY_INTERVAL).await,
                opened => break opened?,
            }
            retries -= 1;
        };
        let archived = stream.map(|stream| Archived::new(Messages::Member(Box::new(stream))));
        if let Some(archived) = archived.as_ref().filter(|_| request.revision > 0) {
            archived.revision.get_or_init(|| request.revision);
        }
        Ok(archived)
    }

    pub fn at(location: &ArchiveLocation, request: ArchiveReadRequest) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        let archived = Archived::new(Messages::Bucket(receiver));
        let (location, cluster_id) = (location.clone(), archived.cluster_id.clone());
        let revision = archived.revision.clone();
        drop(tasks::run_blocking(move || {
            let mut send = |message| sender.blocking_send(Ok(message)).is_ok();
            if let Err(error) = read(location, request, &cluster_id, &revision, &mut send) {
                let _ = sender.blocking_send(Err(error.into()));
            }
        }));
        archived
    }

    fn new(messages: Messages) -> Self {
        Archived {
            messages,
            is_complete: false,
            cluster_id: Arc::default(),
            revision: Arc::default(),
        }
    }

    /// Returns `None` only after the message that has the revision of the moment. A part of the changes would look like a
    /// state in which the other keys don't exist.
    pub async fn next(&mut self) -> Result<Option<ArchiveReadResponse>, Error> {
        let message = match &mut self.messages {
            Messages::Member(stream) => stream.next().await?,
            Messages::Bucket(receiver) => receiver.recv().await.transpose()?,
        };
        match &message {
            Some(message) => self.is_complete = message.revision > 0,
            None if self.is_complete => {}
            None => return Err(Error::Archive("the archive was not read to its end".into())),
        }
        Ok(message)
    }
}

fn read(
    location: ArchiveLocation,
    mut request: ArchiveReadRequest,
    cluster_id: &OnceLock<u64>,
    revision: &OnceLock<i64>,
    send: &mut dyn FnMut(ArchiveReadResponse) -> bool,
) -> Result<(), archive::Error> {
    let archive = archive::Archive::new(bucket::open(&location.url)?, location.key_file);
    let target = archive::Target::of(&request);
    let history = archive.select(location.history.as_deref(), target)?.history;
    cluster_id.get_or_init(|| history.name.cluster_id);
    if let Some(known) = history.revision_of(target)? {
        // The archive may grow meanwhile.
        request.revision = *revision.get_or_init(|| known);
    }
    history.send_changes(&request, send)
}
