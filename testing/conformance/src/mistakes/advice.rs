//! Recognizes the advice in what a member has printed.

/// The least drastic advice is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Advice {
    /// Start the member again as it is.
    Restart,
    /// Of a store and a database of Go, move aside the one that did not come with the log.
    KeepOneState,
    /// Repeat a copy that was made over other files, into an empty directory.
    CopyAgain,
    /// Move the data directory away, and start the member.
    MoveAway,
    /// Remove the member from the cluster, and add it without data.
    Replace,
    /// Replace the members that have alarm CORRUPT, and disarm it.
    Disarm,
    /// Stop all members, make a new cluster from their data, and add the others.
    Recover,
    /// Move all data directories away, and bootstrap an empty cluster.
    BeginEmpty,
}

/// This advice is also about the members of the other lineage, which may not know of the meeting.
pub(crate) const CHOOSE_A_HISTORY: &str = "move their data directories away";

/// This advice comes with [`Advice::Restart`].
pub(crate) const LIST_THE_MEMBERS: &str = "list the members that `etcdctl member list` shows";

/// A cluster of one prints this before it can take other members.
pub(crate) const UPDATE_THE_URL: &str = "new members call the listed URLs";

const PHRASES: &[(&str, Advice)] = &[
    ("start the member again", Advice::Restart),
    ("start it again", Advice::Restart),
    ("restart it", Advice::Restart),
    ("keep the one that came with the log", Advice::KeepOneState),
    ("put the files of one member and one time together", Advice::CopyAgain),
    ("or restore a backup", Advice::CopyAgain),
    (CHOOSE_A_HISTORY, Advice::MoveAway),
    ("data directory away", Advice::MoveAway),
    ("move the directory away", Advice::MoveAway),
    ("start it with an empty data directory", Advice::MoveAway),
    (": start it with an empty --data-dir", Advice::MoveAway),
    ("start again with an empty data directory", Advice::MoveAway),
    ("etcdctl member add", Advice::Replace),
    ("etcdctl member replace", Advice::Replace),
    ("add it again", Advice::Replace),
    ("etcdctl alarm disarm", Advice::Disarm),
    ("etcdutl recover", Advice::Recover),
    ("or restore a backup", Advice::Recover),
    ("begin with an empty cluster", Advice::BeginEmpty),
    ("to bootstrap a new cluster", Advice::BeginEmpty),
    ("to start a new cluster", Advice::BeginEmpty),
];

pub(crate) fn recognize(text: &str) -> Vec<Advice> {
    let text = text.to_lowercase();
    let printed = PHRASES.iter().filter(|(phrase, _)| text.contains(phrase));
    printed.map(|(_, advice)| *advice).collect()
}
