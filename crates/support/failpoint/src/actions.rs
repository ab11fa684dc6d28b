//! The actions of a failpoint: a chain of terms, such as `2*sleep("1s")->10%panic`, in `gofail`'s grammar.
//!
//! ```text
//! chain  = term *( "->" term )
//! term   = *( COUNT "*" | PERCENT "%" ) action [ "(" [ value ] ")" ]
//! action = "off" | "return" | "sleep" | "panic" | "print"
//! ```

use std::time::Duration;

use types::go::parse_duration;

/// The fault that a failpoint injects.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Off,
    /// The function with the failpoint returns this error.
    Return(String),
    Sleep(Duration),
    /// The process exits with code 2, like a Go process after a panic.
    Panic,
    /// The failpoint's name is printed.
    Print,
}

#[derive(Debug, PartialEq)]
struct Term {
    /// How many more times the term can fire. `None` means no limit.
    left: Option<u64>,
    /// The probability that the term fires, from 0 to 1.
    probability: f64,
    action: Action,
}

/// The terms of a failpoint. Each time the failpoint is hit, the first term that fires determines the action.
#[derive(Debug, PartialEq)]
pub struct Actions {
    text: String,
    terms: Vec<Term>,
    executed: u64,
}

impl Actions {
    /// Parses a chain of terms such as `2*sleep("1s")->10%panic`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let terms = text.split("->").map(|term| {
            parse_term(term).ok_or_else(|| {
                format!(
                    "failpoint: could not parse terms: {term:?} is not like 2*sleep(\"1s\"), panic or \
                         return(\"error\")"
                )
            })
        });
        Ok(Self { text: text.to_owned(), terms: terms.collect::<Result<_, _>>()?, executed: 0 })
    }

    /// The text that was parsed.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The number of actions that have been carried out.
    pub fn executed(&self) -> u64 {
        self.executed
    }

    /// Returns the action for this hit, if a term fires. `random` returns numbers from 0 to 1.
    pub fn next(&mut self, mut random: impl FnMut() -> f64) -> Option<Action> {
        for term in &mut self.terms {
            if term.left == Some(0) || (term.probability < 1.0 && random() > term.probability) {
                continue;
            }
            if let Some(left) = &mut term.left {
                *left -= 1;
            }
            self.executed += 1;
            return Some(term.action.clone());
        }
        None
    }
}

fn parse_term(text: &str) -> Option<Term> {
    let (mut left, mut probability, mut rest) = (None, 1.0, text);
    while let Some(end) = rest.find(|c: char| !c.is_ascii_digit() && c != '.') {
        let (number, after) = rest.split_at(end);
        if number.is_empty() {
            break;
        }
        match after.as_bytes()[0] {
            b'*' => left = Some(number.parse().ok()?),
            b'%' => probability = number.parse::<f64>().ok()? / 100.0,
            _ => return None,
        }
        rest = &after[1..];
    }
    let (action, value) = match rest.split_once('(') {
        Some((action, value)) => (action, value.strip_suffix(')')?),
        None => (rest, ""),
    };
    let value = value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value);
    let action = match action {
        "off" => Action::Off,
        "return" => Action::Return(value.to_owned()),
        // A number without a unit is in milliseconds.
        "sleep" => Action::Sleep(match value.parse() {
            Ok(millis) => Duration::from_millis(millis),
            Err(_) => parse_duration(value).ok()?,
        }),
        "panic" => Action::Panic,
        "print" => Action::Print,
        _ => return None,
    };
    Some(Term { left, probability, action })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failpoint_terms_have_gofails_grammar() {
        for (text, action) in [
            ("panic", Action::Panic),
            ("off", Action::Off),
            ("print", Action::Print),
            ("sleep(20)", Action::Sleep(Duration::from_millis(20))),
            (r#"sleep("1.5s")"#, Action::Sleep(Duration::from_millis(1500))),
            (r#"return("no space")"#, Action::Return("no space".into())),
            ("return()", Action::Return(String::new())),
        ] {
            assert_eq!(Actions::parse(text).unwrap().next(|| 0.5), Some(action), "{text}");
        }
        for text in ["", "pause", "sleep", "sleep(soon)", "2panic", "panic->", "x*panic", "sleep(1"] {
            assert!(Actions::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn failpoint_runs_and_counts_the_first_term_that_applies() {
        let mut actions = Actions::parse("2*sleep(1)->50%panic").unwrap();
        let sleep = Some(Action::Sleep(Duration::from_millis(1)));
        assert_eq!(actions.next(|| 0.9), sleep);
        assert_eq!(actions.next(|| 0.9), sleep);
        assert_eq!(actions.next(|| 0.9), None);
        assert_eq!(actions.next(|| 0.1), Some(Action::Panic));
        assert_eq!(actions.executed(), 3);
    }
}
