//! Reads single keys.

use std::io::stdin;

use rustix::io::{read, retry_on_intr};

pub const ESC: char = '\x1b';
pub const CTRL_C: char = '\x03';
pub const CTRL_D: char = '\x04';
pub const CTRL_Z: char = '\x1a';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Char(char),
    Up,
    Down,
    PageUp,
    PageDown,
    Home,
    End,
}

/// Waits for keys. `None` if the input has ended.
pub fn read_keys() -> Option<Vec<Key>> {
    let mut input = [0; 64];
    match retry_on_intr(|| read(stdin(), &mut input)) {
        Ok(length @ 1..) => Some(keys(&String::from_utf8_lossy(&input[..length]))),
        _ => None,
    }
}

/// The keys in this input. Function keys and others that [`Key`] does not list are left out: they send a
/// sequence that begins with Esc.
fn keys(input: &str) -> Vec<Key> {
    let mut keys = Vec::new();
    let mut input = input.chars().peekable();
    while let Some(key) = input.next() {
        match (key, input.peek()) {
            (ESC, Some('[')) => {
                input.next();
                // Function keys of the Linux console have a second bracket.
                let is_function_key = input.next_if_eq(&'[').is_some();
                // Parameters, until a letter or `~`.
                let mut sequence = String::new();
                for character in input.by_ref() {
                    sequence.push(character);
                    if matches!(character, '@'..='~') {
                        break;
                    }
                }
                keys.extend(named(&sequence).filter(|_| !is_function_key));
            }
            (ESC, Some('O')) => {
                input.next();
                keys.extend(input.next().and_then(|end| named(&end.to_string())));
            }
            // Esc precedes a key that is pressed together with Alt.
            (ESC, Some(key)) if *key != ESC => {}
            _ => keys.push(Key::Char(key)),
        }
    }
    keys
}

fn named(sequence: &str) -> Option<Key> {
    Some(match sequence {
        "A" => Key::Up,
        "B" => Key::Down,
        "5~" => Key::PageUp,
        "6~" => Key::PageDown,
        "H" | "1~" | "7~" => Key::Home,
        "F" | "4~" | "8~" => Key::End,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn function_keys_are_ignored_and_arrows_are_named() {
        let typed = |keys: &[Key]| -> String {
            let shown = keys.iter().map(|key| match key {
                Key::Char(character) => character.to_string(),
                other => format!("<{other:?}>"),
            });
            shown.collect()
        };
        for (input, expected) in [
            ("k2", "k2"),
            ("\x1b", "\x1b"),
            ("\x1b\x1b", "\x1b\x1b"),
            ("\x1bk", "k"),
            ("a\x1b[Ab\x1b[15~c\x1b[1;5Cd", "a<Up>bcd"),
            ("\x1bOPq", "q"),
            ("\x1bOB\x1b[6~\x1b[H", "<Down><PageDown><Home>"),
            ("\x1b[[Aq", "q"),
        ] {
            assert_eq!(typed(&keys(input)), expected, "{input:?}");
        }
    }
}
