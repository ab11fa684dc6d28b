//! Shows the progress of a long job on standard error: as a bar on a terminal, else as a line every few
//! seconds.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressState, ProgressStyle, WeakProgressBar};
use parking_lot::Mutex;
use types::print;

/// The interval between progress lines if standard error is not a terminal.
pub const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// The delay before a bar appears. The output of a shorter job thus stays clean even if the terminal's output
/// is piped to another program, as with `kubectl exec -it`.
pub const BAR_DELAY: Duration = Duration::from_secs(1);

/// The bar that was drawn last.
static LAST_BAR: Mutex<Option<WeakProgressBar>> = Mutex::new(None);

/// Hides the bar, if there is one, while `print` writes whole lines to standard error.
pub fn above_bar<T>(print: impl FnOnce() -> T) -> T {
    let bar = LAST_BAR.lock().as_ref().and_then(WeakProgressBar::upgrade);
    match bar {
        Some(bar) => bar.suspend(print),
        None => print(),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    Keys,
    Seconds,
}

pub struct Progress {
    name: String,
    unit: Unit,
    done: u64,
    /// The total amount of work, if it is known.
    total: Option<u64>,
    began: Instant,
    last_line: Instant,
    is_terminal: bool,
    bar: Option<ProgressBar>,
}

impl Progress {
    /// Starts showing the progress of a job whose total is known.
    pub fn new(name: impl Into<String>, unit: Unit, total: u64) -> Self {
        let mut progress = Self::without_total(name, unit, Instant::now());
        progress.update(0, Some(total));
        progress
    }

    /// Starts showing the progress of a job whose total is not known yet. Until the total is set, a spinner
    /// or the elapsed time is shown.
    pub fn without_total(name: impl Into<String>, unit: Unit, began: Instant) -> Self {
        Self {
            is_terminal: std::io::stderr().is_terminal(),
            bar: None,
            name: name.into(),
            unit,
            done: 0,
            total: None,
            began,
            last_line: Instant::now(),
        }
    }

    pub fn set_done(&mut self, done: u64) {
        self.update(done, self.total);
    }

    pub fn update(&mut self, done: u64, total: Option<u64>) {
        self.done = done;
        self.bar.iter().for_each(|bar| bar.set_position(done));
        if self.total != total {
            self.total = total;
            self.bar.iter().for_each(|bar| show_total(bar, self.unit, total));
        }
        self.show();
    }

    /// Begins to draw the bar, or prints a progress line, if that is due.
    pub fn show(&mut self) {
        if self.is_terminal {
            if self.bar.is_none() && self.began.elapsed() >= BAR_DELAY {
                self.draw_bar();
            }
        } else if self.last_line.elapsed() >= LINE_INTERVAL {
            self.last_line = Instant::now();
            eprintln!("{}", self.line(self.began.elapsed()));
        }
    }

    fn draw_bar(&mut self) {
        let bar = spinner(&self.name);
        bar.set_position(self.done);
        if self.total.is_some() {
            show_total(&bar, self.unit, self.total);
        }
        *LAST_BAR.lock() = Some(bar.downgrade());
        self.bar = Some(bar);
    }

    /// Formats a progress line, such as `saving: 12 MB of 80 MB (15%), 34s left`.
    fn line(&self, after: Duration) -> String {
        let amount = |amount| match self.unit {
            Unit::Bytes => print::size(amount),
            Unit::Keys if amount == 1 => "1 key".to_owned(),
            Unit::Keys => format!("{amount} keys"),
            Unit::Seconds => format!("{amount}s"),
        };
        let Some(total) = self.total else {
            return format!("{}: {}s", self.name, after.as_secs());
        };
        let share = (self.done as f64 / total.max(1) as f64).min(1.0);
        let (percent, done, total) = (share * 100.0, amount(self.done), amount(total));
        let mut line = format!("{}: {done} of {total} ({percent:.0}%)", self.name);
        if share > 0.0 {
            line += &format!(", {:.0}s left", after.as_secs_f64() * (1.0 / share - 1.0));
        }
        line
    }
}

/// Removes the bar when the job is over.
impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}

/// Shows the progress, in bytes, of jobs that run one after another.
#[derive(Default)]
pub struct Steps {
    current: Option<Progress>,
}

impl Steps {
    /// Updates how many bytes of the job `name` are done. A different `name` than in the last call starts a
    /// new job.
    pub fn update(&mut self, name: &str, done: u64, total: u64) {
        // Remove the old bar before drawing the new one.
        self.current.take_if(|current| current.name != name);
        let current = self.current.get_or_insert_with(|| Progress::new(name, Unit::Bytes, total));
        current.update(done, Some(total));
    }
}

/// Turns the spinner into a bar.
fn show_total(bar: &ProgressBar, unit: Unit, total: Option<u64>) {
    bar.set_style(style(unit));
    bar.set_length(total.unwrap_or_default());
    // Restart the speed estimate, because the work done before the first report took an unknown time.
    bar.reset_eta();
}

fn style(unit: Unit) -> ProgressStyle {
    let counts = match unit {
        Unit::Bytes => "{decimal_bytes}/{decimal_total_bytes} {decimal_bytes_per_sec}",
        Unit::Keys => "{pos}/{len} keys",
        Unit::Seconds => "{pos}/{len} s",
    };
    let template = format!("{{msg}} [{{bar:40}}] {{percent}}% {counts}, {{left}} left");
    let style = ProgressStyle::with_template(&template).expect("the template is written above");
    style
        .with_key("left", |state: &ProgressState, out: &mut dyn std::fmt::Write| {
            let _ = if state.per_sec() > 0.0 {
                write!(out, "{}s", state.eta().as_secs())
            } else {
                write!(out, "?")
            };
        })
        .progress_chars("=> ")
}

fn spinner(name: &str) -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {msg} ({elapsed})");
    let spinner = ProgressBar::new_spinner()
        .with_style(style.expect("the template is written here"))
        .with_message(name.to_owned());
    spinner.enable_steady_tick(Duration::from_millis(100));
    spinner
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_shows_estimate_or_elapsed_time() {
        let mut progress = Progress::without_total("compacting", Unit::Keys, Instant::now());
        let after = Duration::from_secs(10);
        assert_eq!(progress.line(after), "compacting: 10s");
        progress.update(1000, Some(5000));
        assert_eq!(progress.line(after), "compacting: 1000 keys of 5000 keys (20%), 40s left");
        let mut progress = Progress::new("defragmenting here:2379", Unit::Bytes, 4_000_000);
        progress.set_done(1_000_000);
        assert_eq!(progress.line(after), "defragmenting here:2379: 1.0 MB of 4.0 MB (25%), 30s left");
    }

    #[test]
    fn progress_bar_appears_only_after_its_delay() {
        let has_bar = |began| {
            let mut progress = Progress::without_total("reading", Unit::Bytes, began);
            progress.is_terminal = true;
            progress.update(1, Some(2));
            progress.bar.is_some()
        };
        assert!(!has_bar(Instant::now() + Duration::from_hours(1)));
        assert!(has_bar(Instant::now().checked_sub(BAR_DELAY).unwrap()));
    }

    #[test]
    fn progress_line_follows_the_latest_step() {
        let mut steps = Steps::default();
        let mut line = |name, done, seconds| {
            steps.update(name, done, 80_000_000);
            steps.current.as_ref().unwrap().line(Duration::from_secs(seconds))
        };
        assert_eq!(line("reading", 20_000_000, 10), "reading: 20 MB of 80 MB (25%), 30s left");
        assert_eq!(line("reading", 90_000_000, 9), "reading: 90 MB of 80 MB (100%), 0s left");
        assert_eq!(line("writing", 0, 1), "writing: 0 B of 80 MB (0%)");
    }
}
