//! A full-screen view on the terminal's alternate screen, as in a text editor.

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

/// Takes over the whole terminal. Dropping it restores the previous contents and leaves raw mode.
#[derive(Debug)]
pub struct FullScreen {
    _raw_mode: RawMode,
    has_color: bool,
}

impl FullScreen {
    pub fn open() -> io::Result<Self> {
        // Create the value first, so that its `Drop` restores the terminal even if the write below fails.
        let screen = Self { _raw_mode: RawMode::enable()?, has_color: has_color() };
        execute!(stdout(), EnterAlternateScreen, Hide, DisableLineWrap)?;
        Ok(screen)
    }

    /// Draws `lines` from the top of the screen, omitting those that do not fit.
    pub fn draw(&mut self, lines: &[Line]) -> io::Result<()> {
        let (width, height) = size();
        write(&frame(lines, width, height, self.has_color))
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        // Clear the alternate screen before leaving it. Otherwise tmux shows leftover text if the window has
        // grown.
        let _ = execute!(stdout(), TOP, CLEAR_BELOW, EnableLineWrap, Show, LeaveAlternateScreen);
    }
}

/// Returns the output for one frame. It overwrites the previous frame line by line, because clearing the
/// whole screen first would flicker.
fn frame(lines: &[Line], width: usize, height: usize, has_color: bool) -> String {
    let shown = lines.iter().take(height);
    // Clear each line before writing it, not after. After a full-width line, the cursor is still on the last
    // character, so clearing would erase that character.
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
