//! Prints log events to standard error, in the format of etcd's etcdutl.

use logging::Line;
use tracing::{Event, Level};

/// From now on, prints events of level `info` or more severe.
pub fn start() {
    cli::events::print(|metadata| *metadata.level() <= Level::INFO, print);
}

fn print(event: &Event<'_>) {
    let level = event.metadata().level().as_str().to_lowercase();
    eprint!("{}", Line::of(event).console(&level, tasks::unix_time()));
}
