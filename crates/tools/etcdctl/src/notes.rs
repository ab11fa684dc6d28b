//! Messages on standard error that do not end the command, such as warnings.
//!
//! While a backup goes to standard output, these messages are held back, and printed only if the command
//! fails. `2>&1` and `nohup` join the two streams, which would put the messages into the backup. The join may
//! happen on another machine, as with `kubectl exec`, so this process can't detect it.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Further messages are dropped. Only `--debug` can produce that many.
const HELD_MAX: usize = 1000;

/// The messages that are held back, or `None` if messages are printed at once.
static HELD: Mutex<Option<Vec<String>>> = Mutex::new(None);

/// Prints a line, or holds it back.
pub fn print(line: String) {
    match &mut *held() {
        None => eprintln!("{line}"),
        Some(lines) if lines.len() < HELD_MAX => lines.push(line),
        Some(_) => {}
    }
}

pub fn hold() {
    held().get_or_insert_default();
}

pub fn are_held() -> bool {
    held().is_some()
}

/// Prints the messages that were held back, and all later ones at once.
pub fn release() {
    for line in held().take().unwrap_or_default() {
        eprintln!("{line}");
    }
}

fn held() -> MutexGuard<'static, Option<Vec<String>>> {
    HELD.lock().unwrap_or_else(PoisonError::into_inner)
}
