//! A screen that fills the terminal, as editors have it.

use std::io::{self, Write, stdout};

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::execute;
use crossterm::terminal::{
    Clear, ClearType, DisableLineWrap, EnableLineWrap, EnterAlternateScreen, LeaveAlternateScreen,
};

use super::{Line, RawMode, has_color, size};

const TOP: MoveTo = MoveTo(0, 0);
const CLEAR_LINE: Clear = Clear(ClearType::UntilNewLine);
const CLEAR_BELOW: Clear = Clear(ClearType::FromCursorDown);

/// The whole terminal, until it is dropped. Then everything is as it was before, and keys work as usual.
#[derive(Debug)]
pub struct FullScreen {
    _raw_mode: RawMode,
    has_color: bool,
}

impl FullScreen {
    pub fn open() -> io::Result<Self> {
        // From here on, dropping restores the terminal, even if writing fails.
        let screen = Self { _raw_mode: RawMode::enable()?, has_color: has_color() };
        execute!(stdout(), EnterAlternateScreen, Hide, DisableLineWrap)?;
        Ok(screen)
    }

    /// Draws lines from the top. Those that do not fit on the terminal are left out.
    pub fn draw(&mut self, lines: &[Line]) -> io::Result<()> {
        let (width, height) = size();
        write(&frame(lines, width, height, self.has_color))
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        // The second screen is cleared, because tmux shows what is left on it if the window has grown.
        let _ = execute!(stdout(), TOP, CLEAR_BELOW, EnableLineWrap, Show, LeaveAlternateScreen);
    }
}

/// The output for one frame. It replaces the last one line by line, since clearing the whole screen first
/// would make it flicker.
fn frame(lines: &[Line], width: usize, height: usize, has_color: bool) -> String {
    let shown = lines.iter().take(height);
    // Each line is cleared before it is written: after a full line, the cursor is still on its last
    // character.
    let shown = shown.map(|line| format!("{CLEAR_LINE}{}", line.render(width, has_color)));
    let clear_below = if lines.len() < height { format!("\r\n{CLEAR_BELOW}") } else { String::new() };
    format!("{TOP}{}{clear_below}", shown.collect::<Vec<_>>().join("\r\n"))
}

fn write(text: &str) -> io::Result<()> {
    let mut out = stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_fits_on_the_terminal() {
        let lines = ["one", "two", "three"].map(Line::plain);
        assert_eq!(frame(&lines, 2, 2, true), "\x1b[1;1H\x1b[Kon\r\n\x1b[Ktw");
        assert_eq!(frame(&lines[..1], 9, 2, true), "\x1b[1;1H\x1b[Kone\r\n\x1b[J");
    }
}
