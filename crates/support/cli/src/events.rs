//! The `tracing` subscriber of the tools, which print log events themselves.

use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// Installs a global subscriber that calls `print` for each event that `is_wanted` accepts.
pub fn print(is_wanted: fn(&Metadata<'_>) -> bool, print: fn(&Event<'_>)) {
    // Ignore the error: it only means that a subscriber is already set, and the tools set no other.
    let _ = tracing::subscriber::set_global_default(Printer { is_wanted, print });
}

struct Printer {
    is_wanted: fn(&Metadata<'_>) -> bool,
    print: fn(&Event<'_>),
}

impl Subscriber for Printer {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && (self.is_wanted)(metadata)
    }

    fn event(&self, event: &Event<'_>) {
        crate::progress::above_bar(|| (self.print)(event));
    }

    // Spans are not used, so the remaining methods do nothing.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
