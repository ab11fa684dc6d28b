//! Queries the configured name servers, and decides which server's response is used.
//!
//! As in Go, the first listed server that does not fail decides, because often only the first server knows a
//! private zone and a public server follows it.
//!
//! But Go waits five seconds for a silent server in every lookup, which is longer than a member waits for a
//! connection. So here the next server is queried too after [`HEAD_START`], or at once if the first is known
//! to be silent. Records from a later server are accepted immediately, but its "no such name" only after all
//! servers before it have failed.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use tasks::join_all;
use tokio::time::{Instant, timeout};

use super::Dns;
use super::exchange::exchange;
use super::message::{Name, Query, Record, RecordType};
use crate::Problem;
use crate::dial::race;

/// The delay before the next server is queried too.
pub(crate) const HEAD_START: Duration = Duration::from_secs(3);

/// The delay before an unanswered query is sent again, in case it was lost. A late response to the earlier
/// query is still accepted.
const RESEND_DELAY: Duration = Duration::from_secs(1);

/// The time after which a server's silence is forgotten, so that it is queried in its configured position
/// again.
const SILENCE_MEMORY: Duration = Duration::from_secs(60);

/// For each server that has not responded, the time of its first unanswered query.
static SILENT_SINCE: Mutex<BTreeMap<SocketAddr, Instant>> = Mutex::new(BTreeMap::new());

fn silent_since() -> MutexGuard<'static, BTreeMap<SocketAddr, Instant>> {
    let mut servers = SILENT_SINCE.lock();
    servers.retain(|_, since| since.elapsed() < SILENCE_MEMORY);
    servers
}

impl Dns {
    /// Queries the name servers for the records of `name` that have one of `types`. An `Ok` result is never
    /// empty.
    pub(super) async fn records(&self, name: &Name, types: &[RecordType]) -> Result<Vec<Record>, Problem> {
        let mut unasked: Vec<_> = self.servers.iter().copied().enumerate().collect();
        unasked.sort_by_cached_key(|(_, server)| self.is_silent(server));
        let mut unasked = unasked.into_iter();
        let mut problems = vec![None; self.servers.len()];
        let mut running = FuturesUnordered::new();
        loop {
            if let Some((number, server)) = unasked.next() {
                running.push(async move { (number, self.records_at(server, name, types).await) });
            }
            match timeout(self.head_start, running.next()).await {
                Ok(Some((_, Ok(records)))) => return Ok(records),
                Ok(Some((number, Err(problem)))) => problems[number] = Some(problem),
                Ok(None) => {
                    return Err(problems.into_iter().flatten().next().unwrap_or(Problem::NoResponse));
                }
                Err(_) => {}
            }
            let mut in_order = problems.iter().map_while(Option::as_ref);
            if in_order.any(|problem| *problem == Problem::NoSuchHost) {
                return Err(Problem::NoSuchHost);
            }
        }
    }

    fn is_silent(&self, server: &SocketAddr) -> bool {
        silent_since().get(server).is_some_and(|since| since.elapsed() >= self.head_start)
    }

    /// Queries one server for all `types`. If any type has records, errors for the other types are ignored.
    async fn records_at(
        &self,
        server: SocketAddr,
        name: &Name,
        types: &[RecordType],
    ) -> Result<Vec<Record>, Problem> {
        let mut results = Vec::new();
        for together in types.chunks(if self.is_sequential { 1 } else { types.len() }) {
            let queries = together.iter().map(|record_type| self.query(server, name, *record_type));
            results.extend(join_all(queries).await);
        }
        let records: Vec<_> = results.iter().flatten().flatten().cloned().collect();
        if !records.is_empty() {
            Ok(records)
        } else {
            Err(results.into_iter().find_map(Result::err).unwrap_or(Problem::NoSuchHost))
        }
    }

    /// Queries one server for one record type, with retransmissions. The result may be empty.
    async fn query(
        &self,
        server: SocketAddr,
        name: &Name,
        record_type: RecordType,
    ) -> Result<Vec<Record>, Problem> {
        let attempts = (0..self.attempts).map(|_| self.query_once(server, name, record_type));
        race(attempts, RESEND_DELAY).await.unwrap_or(Err(Problem::NoResponse))
    }

    async fn query_once(
        &self,
        server: SocketAddr,
        name: &Name,
        record_type: RecordType,
    ) -> Result<Vec<Record>, Problem> {
        let problem = |problem: String| Problem::Server { server, problem };
        let id = getrandom::u32().map_err(|error| Problem::System(error.to_string()))?;
        let query = Query::new(id as u16, name, record_type);
        // Mark the server as silent now, and clear the mark on a response. Marking it only on a timeout would
        // not work, because most lookups are canceled before their timeout.
        silent_since().entry(server).or_insert_with(Instant::now);
        let result = match exchange(server, &query, self.timeout, self.uses_tcp).await {
            Ok(response) => response.records.map_err(|error| problem(error.to_string())),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(Problem::NoResponse),
            Err(_) => Err(problem("it cannot be reached".into())),
        };
        silent_since().remove(&server);
        result
    }
}
