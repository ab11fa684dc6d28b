//! Terminal support: size and colors, reading single keys, and a full screen that is redrawn frame by frame.
//!
//! [`RawMode`] and [`FullScreen`] restore the terminal only when they are dropped. A program that uses them
//! must therefore catch terminating signals and return normally.

mod keys;
mod line;
mod screen;
mod wrap;

use std::env;
use std::io::{self, IsTerminal, stdin, stdout};

use crossterm::terminal::{disable_raw_mode, enable_raw_mode};
use rustix::termios::tcgetwinsize;

pub use keys::{CTRL_C, CTRL_D, CTRL_Z, ESC, Key, read_key};
pub use line::{Line, Style, display_width, escape, pad, pad_left};
pub use screen::FullScreen;
pub use wrap::{wrap, wrap_with_first_width};

/// Columns and rows to assume if the terminal does not report its size.
const SIZE_DEFAULT: (usize, usize) = (80, 24);

/// Keeps the terminal in raw mode until dropped: each key is delivered at once, is not echoed, and raises no
/// signal.
#[derive(Debug)]
pub struct RawMode(());

impl RawMode {
    pub fn enable() -> io::Result<Self> {
        enable_raw_mode().map(RawMode)
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = disable_raw_mode();
    }
}

/// Whether the program can draw a full screen and read keys: stdin and stdout are terminals, and `TERM` is
/// not `dumb`.
pub fn is_interactive() -> bool {
    let is_dumb = env::var_os("TERM").is_some_and(|term| term == "dumb");
    stdout().is_terminal() && stdin().is_terminal() && !is_dumb
}

/// Whether the output may have colors. Users turn colors off with `NO_COLOR`.
pub fn has_color() -> bool {
    let is_dumb = env::var_os("TERM").is_some_and(|term| term == "dumb");
    stdout().is_terminal() && !is_dumb && env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Returns the columns and rows of standard output. Does not use crossterm, which reports the terminal's size
/// even if the output is a pipe.
pub fn size() -> (usize, usize) {
    match tcgetwinsize(stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col.into(), size.ws_row.into()),
        _ => SIZE_DEFAULT,
    }
}
