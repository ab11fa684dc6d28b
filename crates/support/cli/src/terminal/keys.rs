//! Reads single keys.

use std::io::{IsTerminal, stdin};
use std::time::Duration;

use crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};

/// How often a waiting reader checks that the terminal still exists, because crossterm does not report a
/// hangup.
const HANGUP_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub const ESC: char = '\x1b';
pub const CTRL_C: char = '\x03';
pub const CTRL_D: char = '\x04';
pub const CTRL_Z: char = '\x1a';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Char(char),
    Enter,
    Backspace,
    Up,
    Down,
    PageUp,
    PageDown,
    Home,
    End,
}

/// Waits for a key that [`Key`] lists. `None` if the terminal was closed.
pub fn read_key() -> Option<Key> {
    while stdin().is_terminal() {
        if event::poll(HANGUP_CHECK_INTERVAL).ok()?
            && let Event::Key(pressed) = event::read().ok()?
            && let Some(key) = Key::of(pressed)
        {
            return Some(key);
        }
    }
    None
}

impl Key {
    /// Esc, Tab and letters with Ctrl become their control characters. Alt is ignored.
    fn of(pressed: KeyEvent) -> Option<Self> {
        let has_control = pressed.modifiers.contains(KeyModifiers::CONTROL);
        Some(match pressed.code {
            KeyCode::Char(letter @ 'a'..='z') if has_control => Key::Char(char::from(letter as u8 & 0x1f)),
            _ if has_control => return None,
            KeyCode::Char(character) => Key::Char(character),
            KeyCode::Esc => Key::Char(ESC),
            KeyCode::Tab => Key::Char('\t'),
            KeyCode::Enter => Key::Enter,
            KeyCode::Backspace => Key::Backspace,
            KeyCode::Up => Key::Up,
            KeyCode::Down => Key::Down,
            KeyCode::PageUp => Key::PageUp,
            KeyCode::PageDown => Key::PageDown,
            KeyCode::Home => Key::Home,
            KeyCode::End => Key::End,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn function_keys_are_ignored_and_control_keys_are_characters() {
        for (code, modifiers, expected) in [
            (KeyCode::Char('k'), KeyModifiers::NONE, Some(Key::Char('k'))),
            (KeyCode::Char('k'), KeyModifiers::ALT, Some(Key::Char('k'))),
            (KeyCode::Char('c'), KeyModifiers::CONTROL, Some(Key::Char(CTRL_C))),
            (KeyCode::Char('z'), KeyModifiers::CONTROL, Some(Key::Char(CTRL_Z))),
            (KeyCode::Char('4'), KeyModifiers::CONTROL, None),
            (KeyCode::Esc, KeyModifiers::NONE, Some(Key::Char(ESC))),
            (KeyCode::PageDown, KeyModifiers::NONE, Some(Key::PageDown)),
            (KeyCode::F(1), KeyModifiers::NONE, None),
        ] {
            assert_eq!(Key::of(KeyEvent::new(code, modifiers)), expected, "{code:?}");
        }
    }
}
