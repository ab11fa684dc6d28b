//! Reads single key presses.

use std::io::{IsTerminal, stdin};
use std::time::Duration;

pub use crossterm::event::KeyCode as Key;
use crossterm::event::{self, Event, KeyEvent, KeyModifiers};

/// How often a waiting reader checks that the terminal still exists, because crossterm does not report a
/// hangup.
const HANGUP_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub const ESC: char = '\x1b';
pub const CTRL_C: char = '\x03';
pub const CTRL_D: char = '\x04';
pub const CTRL_Z: char = '\x1a';

/// Waits for a character, Enter, Backspace or a key that scrolls. `None` if the terminal was closed.
pub fn read_key() -> Option<Key> {
    while stdin().is_terminal() {
        if event::poll(HANGUP_CHECK_INTERVAL).ok()?
            && let Event::Key(pressed) = event::read().ok()?
            && let Some(key) = key_of(pressed)
        {
            return Some(key);
        }
    }
    None
}

/// Maps Esc, Tab and Ctrl+letter to their control characters, and ignores the Alt modifier. Returns `None`
/// for unused keys.
fn key_of(pressed: KeyEvent) -> Option<Key> {
    let has_control = pressed.modifiers.contains(KeyModifiers::CONTROL);
    Some(match pressed.code {
        Key::Char(letter @ 'a'..='z') if has_control => Key::Char(char::from(letter as u8 & 0x1f)),
        _ if has_control => return None,
        Key::Char(character) => Key::Char(character),
        Key::Esc => Key::Char(ESC),
        Key::Tab => Key::Char('\t'),
        key @ (Key::Enter
        | Key::Backspace
        | Key::Up
        | Key::Down
        | Key::PageUp
        | Key::PageDown
        | Key::Home
        | Key::End) => key,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn function_keys_are_ignored_and_control_keys_are_characters() {
        for (code, modifiers, expected) in [
            (Key::Char('k'), KeyModifiers::NONE, Some(Key::Char('k'))),
            (Key::Char('k'), KeyModifiers::ALT, Some(Key::Char('k'))),
            (Key::Char('c'), KeyModifiers::CONTROL, Some(Key::Char(CTRL_C))),
            (Key::Char('z'), KeyModifiers::CONTROL, Some(Key::Char(CTRL_Z))),
            (Key::Char('4'), KeyModifiers::CONTROL, None),
            (Key::Esc, KeyModifiers::NONE, Some(Key::Char(ESC))),
            (Key::PageDown, KeyModifiers::NONE, Some(Key::PageDown)),
            (Key::F(1), KeyModifiers::NONE, None),
        ] {
            assert_eq!(key_of(KeyEvent::new(code, modifiers)), expected, "{code:?}");
        }
    }
}
