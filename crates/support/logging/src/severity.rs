//! The levels of log lines, with zap's names.

use tracing::Level;
use tracing::level_filters::LevelFilter;

/// The severity of a line. `tracing` has no levels above `ERROR`, so `DPanic`, `Panic` and `Fatal` map to
/// `ERROR` too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Debug,
    Info,
    Warn,
    Error,
    DPanic,
    Panic,
    Fatal,
}

impl Severity {
    pub(crate) const NAMES: [(&'static str, Severity); 7] = [
        ("debug", Severity::Debug),
        ("info", Severity::Info),
        ("warn", Severity::Warn),
        ("error", Severity::Error),
        ("dpanic", Severity::DPanic),
        ("panic", Severity::Panic),
        ("fatal", Severity::Fatal),
    ];

    pub(crate) fn parse(name: &str) -> Option<Self> {
        if name.eq_ignore_ascii_case("warning") {
            return Some(Severity::Warn);
        }
        Self::NAMES
            .into_iter()
            .find_map(|(known, severity)| name.eq_ignore_ascii_case(known).then_some(severity))
    }

    pub(crate) fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }

    pub(crate) fn of(level: &Level) -> Self {
        match *level {
            Level::ERROR => Severity::Error,
            Level::WARN => Severity::Warn,
            Level::INFO => Severity::Info,
            Level::DEBUG | Level::TRACE => Severity::Debug,
        }
    }

    pub(crate) fn filter(self) -> LevelFilter {
        match self {
            Severity::Debug => LevelFilter::DEBUG,
            Severity::Info => LevelFilter::INFO,
            Severity::Warn => LevelFilter::WARN,
            _ => LevelFilter::ERROR,
        }
    }
}
