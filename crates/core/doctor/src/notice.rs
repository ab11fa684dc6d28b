//! The notices that a member adds to the errors in its status, and that the checks recognize.
//!
//! etcd's status response can carry them only as plain text, and released Keelson versions already send these
//! texts. So the texts must not change.

/// The sentence that separates the description of both sides from the advice in a [`Notice::TwoHistories`].
pub const CHOOSE_HISTORY: &str = "Choose one history.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    DamagedStore,
    TwoHistories,
    ContentsDiffer,
}

impl Notice {
    fn start(self) -> &'static str {
        match self {
            Notice::DamagedStore => "DAMAGED STORE: ",
            Notice::TwoHistories => "TWO HISTORIES: ",
            Notice::ContentsDiffer => "CONTENTS DIFFER: ",
        }
    }

    /// The text that a member reports.
    pub fn with_details(self, details: &str) -> String {
        [self.start(), details].concat()
    }

    /// The details of this notice, if it is among the errors of a status.
    pub fn find(self, errors: &[String]) -> Option<&str> {
        errors.iter().find_map(|error| error.strip_prefix(self.start()))
    }
}
