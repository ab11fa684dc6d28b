//! An output with a queue and a thread of its own, so that adding a line never waits for a disk or a pipe.
//!
//! A line is dropped if the queue is full or the write fails. As soon as the output accepts writes again, the
//! number of dropped lines is written there, so that a reader sees the gap.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{io, mem};

use parking_lot::{Condvar, Mutex};

use crate::line::timestamp;
use crate::outputs::{Destination, Output};
use crate::severity::Severity;

/// The maximum total size of queued lines, enough for about 50,000 typical lines. Further lines are dropped.
const QUEUE_BYTES_MAX: usize = 16 << 20;

/// Only the owner may read a new file, because audit records contain key names and user names.
const FILE_MODE: u32 = 0o600;

pub struct QueuedLog {
    destination: Destination,
    queue: Mutex<Queue>,
    added: Condvar,
    emptied: Condvar,
    written: AtomicU64,
    dropped: AtomicU64,
}

struct Queue {
    /// The open output, until the writer thread starts and takes it.
    output: Option<Output>,
    lines: Vec<String>,
    /// The total size of `lines` and of the batch that the writer thread is writing.
    bytes: usize,
    /// The number of lines dropped after `lines` because the queue was full.
    overflow: u64,
}

impl QueuedLog {
    /// Opens the output. Lines stay queued until [`start`](Self::start) is called.
    pub fn open(destination: &Destination) -> Result<Arc<Self>, String> {
        Ok(QueuedLog::to(destination.clone(), destination.open(FILE_MODE)?))
    }

    fn to(destination: Destination, output: Output) -> Arc<Self> {
        let queue = Queue { output: Some(output), lines: Vec::new(), bytes: 0, overflow: 0 };
        Arc::new(QueuedLog {
            destination,
            queue: Mutex::new(queue),
            added: Condvar::new(),
            emptied: Condvar::new(),
            written: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
        })
    }

    /// Starts the writer thread, unless it is already running. The thread inherits the caller's restrictions
    /// on file access.
    pub fn start(self: &Arc<Self>) -> io::Result<()> {
        let Some(output) = self.queue.lock().output.take() else {
            return Ok(());
        };
        let writer = Writer { log: self.clone(), output, gap: 0, has_failed: false };
        let thread = std::thread::Builder::new().name("audit-log".into());
        thread.spawn(move || writer.run()).map(drop)
    }

    /// Queues `line`, which must end with a line feed. Drops the line if the queue is full.
    pub fn add(&self, line: String) {
        let mut queue = self.queue.lock();
        if queue.bytes + line.len() > QUEUE_BYTES_MAX {
            queue.overflow += 1;
            self.dropped.fetch_add(1, Relaxed);
            return;
        }
        if queue.bytes == 0 {
            self.added.notify_one();
        }
        queue.bytes += line.len();
        queue.lines.push(line);
    }

    /// Waits up to `timeout` until the queue is empty.
    pub fn flush(&self, timeout: Duration) {
        self.emptied.wait_while_for(&mut self.queue.lock(), |queue| queue.bytes > 0, timeout);
    }

    pub fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }
}

/// The state of the writer thread.
struct Writer {
    log: Arc<QueuedLog>,
    output: Output,
    /// The number of dropped lines not yet reported in the output.
    gap: u64,
    /// Whether the last write has failed, and so may have left a part of a line.
    has_failed: bool,
}

impl Writer {
    fn run(mut self) {
        loop {
            let (lines, overflow) = self.next_batch();
            let has_file = match self.output.follow(&self.log.destination, FILE_MODE) {
                Ok(()) => true,
                failed => self.note(failed).is_ok(),
            };
            for line in &lines {
                if has_file && self.report_gap().and_then(|()| self.write(line)).is_ok() {
                    self.log.written.fetch_add(1, Relaxed);
                } else {
                    self.gap += 1;
                    self.log.dropped.fetch_add(1, Relaxed);
                }
            }
            if overflow > 0 {
                tracing::warn!(
                    lines = overflow,
                    "dropped lines of the audit log, because its output is too slow"
                );
                self.gap += overflow;
                if has_file {
                    // If writing the count of dropped lines fails, it is retried before the next line.
                    let _ = self.report_gap();
                }
            }
            self.log.queue.lock().bytes -= lines.iter().map(String::len).sum::<usize>();
            self.log.emptied.notify_all();
        }
    }

    fn next_batch(&self) -> (Vec<String>, u64) {
        let mut queue = self.log.queue.lock();
        self.log.added.wait_while(&mut queue, |queue| queue.lines.is_empty() && queue.overflow == 0);
        (mem::take(&mut queue.lines), mem::take(&mut queue.overflow))
    }

    fn report_gap(&mut self) -> io::Result<()> {
        if self.gap > 0 {
            let time = timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
            let (start, gap) = (if self.has_failed { "\n" } else { "" }, self.gap);
            self.write(&format!("{start}{{\"time\":\"{time}\",\"dropped\":{gap}}}\n"))?;
            self.gap = 0;
        }
        Ok(())
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        let written = self.output.write_line(Severity::Info, line);
        self.note(written)
    }

    /// Records the result of a write, and logs only the first of consecutive failures.
    fn note(&mut self, written: io::Result<()>) -> io::Result<()> {
        if let (Err(error), false) = (&written, self.has_failed) {
            tracing::error!(%error, "cannot write the audit log; its lines are dropped");
        }
        self.has_failed = written.is_err();
        written
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    /// A file on a disk with room for a number of bytes.
    #[derive(Clone)]
    struct File(Arc<Mutex<(String, usize)>>);

    impl Write for File {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let (content, room) = &mut *self.0.lock();
            let length = bytes.len().min(*room - content.len());
            content.push_str(std::str::from_utf8(&bytes[..length]).unwrap());
            Ok(length)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl File {
        fn with_room(room: usize) -> (File, Arc<QueuedLog>) {
            let file = File(Arc::new(Mutex::new((String::new(), room))));
            (file.clone(), QueuedLog::to(Destination::Stdout, Output::Stream(Box::new(file))))
        }

        /// The lines, with only the number of one that reports a gap.
        fn lines(&self) -> Vec<String> {
            let short = |line: &str| match serde_json::from_str::<serde_json::Value>(line) {
                Ok(gap) => gap["dropped"].to_string(),
                Err(_) => line.chars().take(8).collect(),
            };
            self.0.lock().0.lines().map(short).collect()
        }
    }

    #[test]
    fn audit_log_drops_lines_instead_of_waiting_for_its_output() {
        let (file, log) = File::with_room(usize::MAX);
        for letter in ["a", "b", "c", "d", "e"] {
            log.add(letter.repeat(QUEUE_BYTES_MAX / 2 - 1) + "\n");
        }
        assert_eq!((log.written(), log.dropped()), (0, 3));
        log.start().unwrap();
        log.flush(LONG);
        log.add("next\n".into());
        log.flush(LONG);
        assert_eq!(file.lines(), ["aaaaaaaa", "bbbbbbbb", "3", "next"]);
        assert_eq!((log.written(), log.dropped()), (3, 3));
    }

    #[test]
    fn audit_log_follows_its_path_and_counts_lines_that_have_no_file() {
        let top = tempfile::tempdir().unwrap();
        let [directory, path, moved] = ["logs", "logs/audit", "moved"].map(|name| top.path().join(name));
        std::fs::create_dir(&directory).unwrap();
        let log = QueuedLog::open(&Destination::File(path.display().to_string())).unwrap();
        log.start().unwrap();
        let add = |line: &str| {
            log.add(format!("{line}\n"));
            log.flush(LONG);
        };
        let read = |path| std::fs::read_to_string(path).unwrap();
        add("first");
        std::fs::rename(&path, &moved).unwrap();
        add("second");
        assert_eq!([read(&moved), read(&path)], ["first\n", "second\n"]);
        std::fs::remove_dir_all(&directory).unwrap();
        add("lost");
        assert_eq!((log.written(), log.dropped()), (2, 1));
        std::fs::create_dir(&directory).unwrap();
        add("last");
        assert!(read(&path).ends_with("\"dropped\":1}\nlast\n"));
    }

    #[test]
    fn audit_log_continues_on_a_new_line_after_a_full_disk() {
        let (file, log) = File::with_room(9);
        log.start().unwrap();
        for line in ["first\n", "second\n", "third\n"] {
            log.add(line.into());
        }
        log.flush(LONG);
        file.0.lock().1 = usize::MAX;
        log.add("fourth\n".into());
        log.flush(LONG);
        assert_eq!(file.lines(), ["first", "sec", "2", "fourth"]);
        assert_eq!((log.written(), log.dropped()), (2, 2));
    }
}
