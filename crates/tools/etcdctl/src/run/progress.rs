//! Shows the progress of a long job on standard error: as a bar if that is a terminal, else as a line every
//! few seconds.

use std::future::{Future, pending};
use std::io::IsTerminal;
use std::pin::pin;
use std::time::{Duration, Instant};

use client::{Answers, Client, Error};
use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use proto::keelson::v1::progress_request::Job;
use proto::keelson::v1::{ProgressRequest, ProgressResponse};
use tokio::time::sleep;
use types::print;

/// Interval of progress lines.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// Jobs that are done within this time show no progress.
const SHOWN_AFTER: Duration = Duration::from_millis(500);
/// Delay before progress is requested again from a server that is not running the job.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    Keys,
    Seconds,
}

/// The progress of a job.
pub struct Progress {
    name: String,
    unit: Unit,
    done: u64,
    /// The total amount of work, if it is known.
    total: Option<u64>,
    began: Instant,
    last_line: Instant,
    bar: Option<ProgressBar>,
}

impl Progress {
    /// For a job whose total is known.
    pub fn new(name: impl Into<String>, unit: Unit, total: u64) -> Self {
        let mut progress = Self::without_total(name, unit, Instant::now());
        progress.update(0, Some(total));
        progress
    }

    /// For a job whose total is not known yet. Until it is, a spinner or the elapsed time is shown.
    fn without_total(name: impl Into<String>, unit: Unit, began: Instant) -> Self {
        let name = name.into();
        Self {
            bar: std::io::stderr().is_terminal().then(|| spinner(&name)),
            name,
            unit,
            done: 0,
            total: None,
            began,
            last_line: Instant::now(),
        }
    }

    /// Updates how much is done.
    pub fn set_done(&mut self, done: u64) {
        self.update(done, self.total);
    }

    fn update(&mut self, done: u64, total: Option<u64>) {
        self.done = done;
        self.bar.iter().for_each(|bar| bar.set_position(done));
        if self.total != total {
            self.total = total;
            self.bar.iter().for_each(|bar| show_total(bar, self.unit, total));
        }
        self.print_line();
    }

    /// Prints a progress line if there is no bar and the last line is old enough.
    fn print_line(&mut self) {
        if self.bar.is_none() && self.last_line.elapsed() >= LINE_INTERVAL {
            self.last_line = Instant::now();
            eprintln!("{}", self.line(self.began.elapsed()));
        }
    }

    fn line(&self, after: Duration) -> String {
        let amount = |amount| match self.unit {
            Unit::Bytes => print::size(amount),
            Unit::Keys if amount == 1 => "1 key".to_owned(),
            Unit::Keys => format!("{amount} keys"),
            Unit::Seconds => format!("{amount}s"),
        };
        match self.total {
            Some(total) => print::progress(&self.name, [self.done, total], amount, after),
            None => format!("{}: {}s", self.name, after.as_secs()),
        }
    }
}

/// Removes the bar when the job is over.
impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}

/// Turns the spinner into a bar.
fn show_total(bar: &ProgressBar, unit: Unit, total: Option<u64>) {
    bar.set_style(style(unit));
    bar.set_length(total.unwrap_or_default());
    // What was done before the first report took an unknown time, so it must not count for the speed.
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
            let _ = match state.per_sec() > 0.0 {
                true => write!(out, "{}s", state.eta().as_secs()),
                false => write!(out, "?"),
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

/// Waits for a job on a server, and shows its progress if the server reports it, as Keelson does, else the
/// elapsed time. With `max_silence`, the wait ends with an error when the server has not reported progress
/// for that long.
pub async fn wait_with_progress<T>(
    name: &str,
    client: &Client,
    job: Job,
    max_silence: Option<Duration>,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let mut reports = Reports::new(client, job);
    wait(name, job, max_silence, work, async || reports.next().await).await
}

async fn wait<T>(
    name: &str,
    job: Job,
    max_silence: Option<Duration>,
    work: impl Future<Output = Result<T, Error>>,
    mut next: impl AsyncFnMut() -> ProgressResponse,
) -> Result<T, Error> {
    let mut work = pin!(work);
    let began = Instant::now();
    let mut silence = pin!(silence(max_silence));
    tokio::select! {
        done = &mut work => return done,
        () = &mut silence => return Err(Error::Deadline(None)),
        () = sleep(SHOWN_AFTER) => {}
    }
    let unit = match job {
        Job::Compaction => Unit::Keys,
        Job::Defragmentation | Job::Unspecified => Unit::Bytes,
    };
    let mut progress = Progress::without_total(name, unit, began);
    let mut line_interval = tokio::time::interval(LINE_INTERVAL);
    loop {
        tokio::select! {
            done = &mut work => return done,
            ProgressResponse { done, total } = next() => {
                progress.update(done, Some(total));
                silence.set(self::silence(max_silence));
            }
            () = &mut silence => return Err(Error::Deadline(None)),
            _ = line_interval.tick() => progress.print_line(),
        }
    }
}

/// Returns after `max_silence`, or never if there is none.
async fn silence(max_silence: Option<Duration>) {
    match max_silence {
        Some(max_silence) => sleep(max_silence).await,
        None => pending().await,
    }
}

/// The progress reports of a server about a job.
struct Reports<'a> {
    client: &'a Client,
    job: Job,
    responses: Option<Answers<ProgressRequest, ProgressResponse>>,
}

impl<'a> Reports<'a> {
    fn new(client: &'a Client, job: Job) -> Self {
        let responses = Some(client.progress(job));
        Reports {
            client,
            job,
            responses,
        }
    }

    /// The next report. Never returns if the server does not report progress.
    async fn next(&mut self) -> ProgressResponse {
        while let Some(responses) = &mut self.responses {
            match responses.next().await {
                Some(Ok(update)) => return update,
                // The job has not begun yet. Or the reports were about a job of the same kind that another
                // client requested or that runs on another member.
                None => {
                    sleep(RETRY_INTERVAL).await;
                    self.responses = Some(self.client.progress(self.job));
                }
                // etcd does not report progress.
                Some(Err(_)) => self.responses = None,
            }
        }
        pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_SILENCE: Duration = Duration::from_secs(5);

    /// Waits for a job that takes `takes` seconds and reports its progress every `every` seconds.
    async fn wait_for(takes: u64, every: u64) -> Result<(), Error> {
        let work = async {
            sleep(Duration::from_secs(takes)).await;
            Ok(())
        };
        let next = async || {
            sleep(Duration::from_secs(every)).await;
            ProgressResponse::default()
        };
        wait("job", Job::Defragmentation, Some(MAX_SILENCE), work, next).await
    }

    #[tokio::test(start_paused = true)]
    async fn job_is_awaited_while_server_reports_progress() {
        assert_eq!(wait_for(3600, 2).await, Ok(()));
        assert_eq!(wait_for(4, 3600).await, Ok(()));
        assert_eq!(wait_for(3600, 6).await, Err(Error::Deadline(None)));
    }

    #[test]
    fn progress_line_shows_estimate_or_elapsed_time() {
        let mut progress = Progress::without_total("compacting", Unit::Keys, Instant::now());
        let after = Duration::from_secs(10);
        assert_eq!(progress.line(after), "compacting: 10s");
        progress.update(1000, Some(5000));
        assert_eq!(
            progress.line(after),
            "compacting: 1000 keys of 5000 keys (20%), 40s left"
        );
        let mut progress = Progress::new("defragmenting here:2379", Unit::Bytes, 4_000_000);
        progress.set_done(1_000_000);
        assert_eq!(
            progress.line(after),
            "defragmenting here:2379: 1.0 MB of 4.0 MB (25%), 30s left"
        );
    }
}
