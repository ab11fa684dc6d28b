//! The actions that are set for each failpoint.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::NAMES;
use crate::actions::{Action, Actions};

static ACTIONS: Mutex<BTreeMap<&'static str, Actions>> = Mutex::new(BTreeMap::new());

/// Held while an HTTP request is served, so that a client that sets a failpoint receives its response before
/// the failpoint can end the process.
pub static SERVING: Mutex<()> = Mutex::new(());

/// Locks a mutex, even if a thread has panicked while it held the lock.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn known(name: &str) -> Result<&'static str, String> {
    NAMES
        .iter()
        .find(|known| **known == name)
        .copied()
        .ok_or_else(|| "failpoint: failpoint does not exist".to_owned())
}

pub fn set(name: &str, text: &str) -> Result<(), String> {
    let (name, actions) = (known(name)?, Actions::parse(text)?);
    lock(&ACTIONS).insert(name, actions);
    Ok(())
}

/// Sets several failpoints: `name=terms;name=terms`.
pub fn set_all(settings: &str) -> Result<(), String> {
    for setting in settings.split(';').filter(|setting| !setting.is_empty()) {
        let (name, text) = setting.split_once('=').ok_or_else(|| format!("bad failpoint {setting:?}"))?;
        set(name, text).map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(())
}

/// Removes the actions of a failpoint.
pub fn clear(name: &str) -> Result<(), String> {
    match lock(&ACTIONS).remove(known(name)?) {
        Some(_) => Ok(()),
        None => Err("failpoint: failpoint is disabled".into()),
    }
}

/// Returns a failpoint's actions as text, and the number of times that one was carried out.
pub fn status(name: &str) -> Result<(String, u64), String> {
    let name = known(name)?;
    let actions = lock(&ACTIONS);
    Ok(actions.get(name).map_or_else(Default::default, |set| (set.text().to_owned(), set.executed())))
}

/// Records a hit of the failpoint, and returns the action to carry out, if any.
pub fn next(name: &'static str) -> Option<Action> {
    debug_assert!(NAMES.contains(&name), "{name} is not in the list of failpoints");
    lock(&ACTIONS).get_mut(name)?.next(random)
}

/// Carries out an action. Returns the error that the caller has to return, if any.
pub fn carry_out(name: &'static str, action: Action) -> Option<String> {
    match action {
        Action::Off => {}
        Action::Return(error) => return Some(error),
        Action::Sleep(duration) => std::thread::sleep(duration),
        Action::Panic => {
            let _answered = lock(&SERVING);
            eprintln!("failpoint panic: {name}");
            // The exit code of a Go process after a panic.
            std::process::exit(2);
        }
        Action::Print => println!("failpoint print: {name}"),
    }
    None
}

/// A random number from 0 to 1.
fn random() -> f64 {
    RandomState::new().hash_one(0) as f64 / u64::MAX as f64
}
