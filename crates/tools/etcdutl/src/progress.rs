//! Shows the progress of a long job on standard error: as a bar if that is a terminal, else as a line every
//! few seconds.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use types::print;

/// Interval of progress lines.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// The progress of jobs that run one after the other.
#[derive(Default)]
pub struct Progress {
    name: &'static str,
    bar: Option<ProgressBar>,
    /// When the job began, and when its last line was printed.
    times: Option<[Instant; 2]>,
}

impl Progress {
    /// Updates how many bytes of a job are done. A new name begins a new job.
    pub fn update(&mut self, name: &'static str, done: u64, total: u64) {
        if self.name != name {
            self.clear();
            self.name = name;
            self.times = Some([Instant::now(); 2]);
            self.bar = std::io::stderr().is_terminal().then(|| bar(name, total));
        }
        match (&self.bar, &mut self.times) {
            (Some(bar), _) => bar.set_position(done),
            (None, Some([began, last_line])) if last_line.elapsed() >= LINE_INTERVAL => {
                *last_line = Instant::now();
                let line = print::progress(name, [done, total], print::size, began.elapsed());
                eprintln!("{line}");
            }
            _ => {}
        }
    }

    fn clear(&mut self) {
        self.bar.take().iter().for_each(ProgressBar::finish_and_clear);
    }
}

/// Removes the bar when the job is over.
impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

fn bar(name: &'static str, total: u64) -> ProgressBar {
    let style = "{msg} [{bar:40}] {percent}% {decimal_bytes}/{decimal_total_bytes} {decimal_bytes_per_sec}, {eta} left";
    let style = ProgressStyle::with_template(style).expect("the template is written here");
    ProgressBar::new(total)
        .with_style(style.progress_chars("=> "))
        .with_message(name)
}
