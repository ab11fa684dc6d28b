//! Blocking name lookups. They are also safe to call on a thread of a tokio runtime.

use std::io;
use std::net::SocketAddr;
use std::thread;

use crate::{NameError, Problem, parse_address};

/// Resolves a host as [`crate::addresses`] does.
pub fn addresses(host: &str, port: u16) -> Result<Vec<SocketAddr>, NameError> {
    if let Some(address) = parse_address(host, port) {
        return Ok(vec![address]);
    }
    block_on(crate::addresses(host, port))
        .map_err(|error| NameError { name: host.to_owned(), problem: Problem::System(error.to_string()) })?
}

/// Runs a future to completion on a new thread. The caller may be on a tokio thread, which can't block on
/// another runtime.
fn block_on<T: Send>(future: impl Future<Output = T> + Send) -> io::Result<T> {
    let work = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(future))
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("names".into()).spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
