//! Changes the raft log of a stopped member. This is not in the library, which must not build crate `wal`.

use std::sync::Arc;

use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use proto::raftpb::{Entry, HardState};
use testkit::Server;

/// Appends to the log of a stopped member what a crash can leave: a vote, and perhaps a put that is not known
/// to be committed.
pub(crate) fn append_uncommitted(server: &Server, key: Option<&'static str>) -> Result<(), String> {
    let append = || -> Result<(), Box<dyn std::error::Error>> {
        let (disk, options) = (Arc::new(disk::RealDisk), wal::Options::default());
        let dir = server.data_dir().join("member/wal");
        let (mut log, replay) = wal::Wal::open(disk, &dir, &Default::default(), options)?;
        let voted = HardState { term: replay.hard_state.term + 1, vote: 1, ..replay.hard_state };
        let put = key.map(|key| InternalRaftRequest {
            put: Some(PutRequest { key: key.into(), value: "1".into(), ..PutRequest::default() }),
            ..InternalRaftRequest::default()
        });
        let entry = put.map(|put| Entry {
            term: voted.term,
            index: replay.entries.last().map_or(0, |last| last.index) + 1,
            data: Some(put.encode_to_vec().into()),
            ..Entry::default()
        });
        log.append(entry.as_slice(), Some(&voted));
        Ok(log.sync().map(drop)?)
    };
    append().map_err(|error| error.to_string())
}
