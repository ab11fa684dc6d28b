//! Checks what clients have seen against the history of their cluster or server.
//!
//! etcd orders all writes by their revision, so the check needs no search. The history is what watchers have
//! seen: a [`Change`] for each revision. It has to fulfil these conditions:
//!
//! * Every acknowledged write is in the history, completely, exactly once, and at the revision of its
//!   response. A write without a response is there once or not at all. Nothing else is there.
//! * A read has seen exactly the state after the revision in its response. A guarded write was done if its
//!   guard held just before it, and refused otherwise.
//! * An operation that began after another one had ended comes later in the order: a write at a greater
//!   revision, a read at no smaller one. So there are no stale reads, and no revision is used twice.
//!
//! Together this is strict serializability, with the revision as the witness. Every write puts a value that
//! no other write puts, which identifies it in the history.

use std::collections::{BTreeMap, HashMap};

/// The effect of a revision: the new value of each key, or `None` if the key was deleted.
pub type Change = BTreeMap<String, Option<String>>;

/// Keys with their values and mod revisions.
pub type Keys = BTreeMap<String, (String, i64)>;

/// A call of a client. All times are from one clock.
#[derive(Clone, Debug)]
pub struct Operation {
    /// Before the request was sent.
    pub begin: u64,
    /// After the response was received. [`NEVER`] if there was none.
    pub end: u64,
    pub call: Call,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// A transaction. If its guard does not hold, it reads all keys.
    Write {
        /// Puts and deletions. To delete a missing key does nothing.
        change: Change,
        /// A key, and the mod revision that it must have. The revision is 0 if the key must not exist.
        guard: Option<(String, i64)>,
    },
    /// A linearizable read of all keys.
    Read,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// There was no response, or an error after which the write may have been done.
    Unknown,
    /// There was an error after which the write must not be done.
    Failed,
    /// The write was done at this revision.
    Written(i64),
    /// All keys at this revision. This is the response to a read, and to a write that was refused.
    Seen(i64, Keys),
}

/// The end of an operation without a response.
pub const NEVER: u64 = u64::MAX;

/// The number of operations that were checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Acknowledged writes.
    pub written: usize,
    /// Writes whose guard did not hold.
    pub refused: usize,
    pub read: usize,
    /// Operations without a response, or with an error.
    pub unknown: usize,
}

/// Checks operations on a cluster, or on a single server, that had the keys `before` at first. `history`
/// contains only keys of the clients.
pub fn check(
    before: &Keys,
    operations: &[Operation],
    history: &BTreeMap<i64, Change>,
) -> Result<Counts, String> {
    let revisions = revisions(before, operations, history)?;
    check_real_time(operations, &revisions)?;
    let mut counts = Counts::default();
    for operation in operations {
        *match (&operation.call, &operation.outcome) {
            (_, Outcome::Written(_)) => &mut counts.written,
            (_, Outcome::Unknown | Outcome::Failed) => &mut counts.unknown,
            (Call::Read, Outcome::Seen(..)) => &mut counts.read,
            (Call::Write { .. }, Outcome::Seen(..)) => &mut counts.refused,
        } += 1;
    }
    Ok(counts)
}

/// Returns the revision of each operation in the history, or `None` if an operation without a response was
/// not done.
fn revisions(
    before: &Keys,
    operations: &[Operation],
    history: &BTreeMap<i64, Change>,
) -> Result<Vec<Option<i64>>, String> {
    let mut revisions = vec![None; operations.len()];
    let (mut writes, mut reads) = (HashMap::new(), Vec::new());
    for (number, operation) in operations.iter().enumerate() {
        if let Call::Write { change, .. } = &operation.call {
            writes.extend(change.values().flatten().map(|value| (value, number)));
        }
        if let Outcome::Seen(revision, keys) = &operation.outcome {
            revisions[number] = Some(*revision);
            reads.push((*revision, number, keys));
        }
    }
    reads.sort_by_key(|(revision, ..)| *revision);
    let mut reads = reads.into_iter().peekable();
    let mut keys = before.clone();
    for (&revision, change) in history {
        while let Some((_, number, seen)) = reads.next_if(|(at, ..)| *at < revision) {
            check_read(&operations[number], seen, &keys)?;
        }
        let write = change.values().flatten().find_map(|value| writes.get(value));
        let &number = write.ok_or_else(|| format!("nobody wrote revision {revision}: {change:?}"))?;
        check_write(&operations[number], revision, change, &keys)?;
        if let Some(before) = revisions[number].replace(revision) {
            return Err(format!(
                "done at revision {before} and again at {revision}: {:?}",
                operations[number]
            ));
        }
        for (key, value) in change {
            match value {
                Some(value) => keys.insert(key.clone(), (value.clone(), revision)),
                None => keys.remove(key),
            };
        }
    }
    for (_, number, seen) in reads {
        check_read(&operations[number], seen, &keys)?;
    }
    let lost = |(operation, revision): &(&Operation, &Option<i64>)| {
        matches!(operation.outcome, Outcome::Written(_)) && revision.is_none()
    };
    match operations.iter().zip(&revisions).find(lost) {
        Some((operation, _)) => Err(format!("acknowledged and lost: {operation:?}")),
        None => Ok(revisions),
    }
}

/// Checks a write that the history has at `revision`. `keys` is the state before it.
fn check_write(operation: &Operation, revision: i64, done: &Change, keys: &Keys) -> Result<(), String> {
    let wrong = |what: &str| {
        Err(format!(
            "{what}: the history has {done:?} at revision {revision}, after {keys:?}, from {operation:?}"
        ))
    };
    let Call::Write { change, guard } = &operation.call else {
        return wrong("a read has written");
    };
    let effect = change.iter().filter(|(key, value)| value.is_some() || keys.contains_key(*key));
    if !effect.eq(done) {
        return wrong("a write is not whole");
    }
    if guard.as_ref().is_some_and(|guard| !holds(guard, keys)) {
        return wrong("a write was done against its guard");
    }
    match operation.outcome {
        Outcome::Written(answered) if answered != revision => {
            wrong("a write has another revision than its answer")
        }
        Outcome::Seen(..) | Outcome::Failed => wrong("a refused write was done"),
        _ => Ok(()),
    }
}

/// Checks the keys that an operation has seen against the state at its revision.
fn check_read(operation: &Operation, seen: &Keys, keys: &Keys) -> Result<(), String> {
    if seen != keys {
        return Err(format!("the keys were {keys:?}, seen was {operation:?}"));
    }
    match &operation.call {
        Call::Write { guard: Some(guard), .. } if !holds(guard, keys) => Ok(()),
        Call::Write { .. } => Err(format!("refused although nothing was in its way: {operation:?}")),
        Call::Read => Ok(()),
    }
}

fn holds((key, revision): &(String, i64), keys: &Keys) -> bool {
    keys.get(key).map_or(0, |(_, revision)| *revision) == *revision
}

/// Checks that no operation comes before one that had ended when it began. A write has a revision of its own,
/// so it has to come after the other operation.
fn check_real_time(operations: &[Operation], revisions: &[Option<i64>]) -> Result<(), String> {
    let with_revision = || {
        let operations = operations.iter().zip(revisions);
        operations.filter_map(|(operation, revision)| Some((operation, (*revision)?)))
    };
    let (mut begins, mut ends): (Vec<_>, Vec<_>) = (with_revision().collect(), with_revision().collect());
    begins.sort_by_key(|(operation, _)| operation.begin);
    ends.sort_by_key(|(operation, _)| operation.end);
    let mut ends = ends.into_iter().peekable();
    let mut latest: Option<(&Operation, i64)> = None;
    for (operation, revision) in begins {
        while let Some(ended) = ends.next_if(|(ended, _)| ended.end < operation.begin) {
            latest = latest.into_iter().chain([ended]).max_by_key(|(_, revision)| *revision);
        }
        let writes = !matches!(operation.outcome, Outcome::Seen(..));
        if let Some((before, bound)) = latest.filter(|(_, bound)| revision < *bound + i64::from(writes)) {
            return Err(format!(
                "{operation:?} is at {revision}, but it began after this one at {bound} had ended: {before:?}"
            ));
        }
    }
    Ok(())
}

/// Short notations for tests.
#[cfg(test)]
pub(crate) mod short {
    use super::*;

    pub(crate) fn change(pairs: &[(&str, Option<&str>)]) -> Change {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), value.map(str::to_owned))).collect()
    }

    pub(crate) fn keys(triples: &[(&str, &str, i64)]) -> Keys {
        triples
            .iter()
            .map(|(key, value, revision)| ((*key).to_owned(), ((*value).to_owned(), *revision)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::short::{change, keys};
    use super::*;

    fn operation(begin: u64, end: u64, call: Call, outcome: Outcome) -> Operation {
        Operation { begin, end, call, outcome }
    }

    fn write(pairs: &[(&str, Option<&str>)], guard: Option<(&str, i64)>) -> Call {
        let guard = guard.map(|(key, revision)| (key.to_owned(), revision));
        Call::Write { change: change(pairs), guard }
    }

    /// Operations that are correct: a put, a put and a deletion without a response, a read, a refused write,
    /// a write without a response that was not done, and another read.
    fn good() -> (Vec<Operation>, BTreeMap<i64, Change>) {
        let now = || keys(&[("b", "2", 7)]);
        let operations = vec![
            operation(0, 2, write(&[("a", Some("1"))], None), Outcome::Written(5)),
            operation(
                1,
                NEVER,
                write(&[("a", None), ("b", Some("2")), ("c", None)], Some(("a", 5))),
                Outcome::Unknown,
            ),
            operation(3, 4, Call::Read, Outcome::Seen(6, keys(&[("a", "1", 5)]))),
            operation(5, 6, write(&[("a", Some("3"))], Some(("a", 5))), Outcome::Seen(8, now())),
            operation(5, NEVER, write(&[("a", Some("4"))], None), Outcome::Unknown),
            operation(7, 8, Call::Read, Outcome::Seen(8, now())),
        ];
        let history = [(5, change(&[("a", Some("1"))])), (7, change(&[("a", None), ("b", Some("2"))]))];
        (operations, history.into())
    }

    /// The error of the check after one thing was changed.
    fn error_after(spoil: impl FnOnce(&mut Vec<Operation>, &mut BTreeMap<i64, Change>)) -> String {
        let (mut operations, mut history) = good();
        spoil(&mut operations, &mut history);
        check(&Keys::new(), &operations, &history).unwrap_err()
    }

    #[test]
    fn check_accepts_a_linearizable_history() {
        let (operations, history) = good();
        let counts = Counts { written: 1, refused: 1, read: 2, unknown: 2 };
        assert_eq!(check(&Keys::new(), &operations, &history), Ok(counts));
    }

    #[test]
    fn check_finds_lost_writes() {
        let (mut operations, _) = good();
        operations.truncate(1);
        let error = check(&Keys::new(), &operations, &BTreeMap::new()).unwrap_err();
        assert!(error.contains("acknowledged and lost"), "{error}");
    }

    #[test]
    fn check_finds_repeated_partial_and_unknown_writes() {
        let twice = error_after(|_, history| drop(history.insert(9, change(&[("a", Some("1"))]))));
        assert!(twice.contains("another revision"), "{twice}");
        let twice = error_after(|_, history| {
            history.insert(9, change(&[("a", Some("4"))]));
            history.insert(10, change(&[("a", Some("4"))]));
        });
        assert!(twice.contains("again at 10"), "{twice}");
        let half = error_after(|_, history| drop(history.insert(7, change(&[("b", Some("2"))]))));
        assert!(half.contains("not whole"), "{half}");
        let strange = error_after(|_, history| drop(history.insert(9, change(&[("a", Some("9"))]))));
        assert!(strange.contains("nobody wrote"), "{strange}");
    }

    #[test]
    fn check_finds_writes_that_were_done_despite_a_definite_error() {
        let done = error_after(|operations, _| operations[1].outcome = Outcome::Failed);
        assert!(done.contains("a refused write was done"), "{done}");
    }

    #[test]
    fn check_finds_writes_that_ignore_their_guard() {
        let against = error_after(|operations, _| {
            operations[1].call = write(&[("a", None), ("b", Some("2"))], Some(("a", 4)));
        });
        assert!(against.contains("against its guard"), "{against}");
        let needless = error_after(|operations, _| {
            operations[3].call = write(&[("a", Some("3"))], Some(("a", 0)));
        });
        assert!(needless.contains("nothing was in its way"), "{needless}");
        let both = error_after(|_, history| drop(history.insert(9, change(&[("a", Some("3"))]))));
        assert!(both.contains("against its guard"), "{both}");
    }

    #[test]
    fn check_finds_reads_of_a_state_that_never_existed() {
        let wrong = error_after(|operations, _| operations[2].outcome = Outcome::Seen(6, Keys::new()));
        assert!(wrong.contains("seen was"), "{wrong}");
    }

    #[test]
    fn check_finds_stale_reads() {
        let stale = error_after(|operations, _| {
            operations[5].outcome = Outcome::Seen(6, keys(&[("a", "1", 5)]));
        });
        assert!(stale.contains("had ended"), "{stale}");
    }

    #[test]
    fn check_finds_writes_in_the_wrong_order() {
        let early = error_after(|operations, history| {
            operations.push(operation(20, 21, write(&[("c", Some("5"))], None), Outcome::Written(6)));
            history.insert(6, change(&[("c", Some("5"))]));
            history.insert(7, change(&[("a", None), ("b", Some("2")), ("c", None)]));
            for operation in operations {
                if let Outcome::Seen(6, keys) = &mut operation.outcome {
                    keys.insert("c".into(), ("5".into(), 6));
                }
            }
        });
        assert!(early.contains("had ended"), "{early}");
    }
}
