//! Prints log events to standard error, in the format of etcd's etcdutl.

use logging::Line;
use tracing::{Event, Level};

/// Starts printing events of level `info` and above.
pub fn start() {
    cli::events::print(|metadata| *metadata.level() <= Level::INFO, print);
}

fn print(event: &Event<'_>) {
    let level = event.metadata().level().as_str().to_lowercase();
    eprint!("{}", Line::of(event).console(&level, tasks::unix_time()));
}
