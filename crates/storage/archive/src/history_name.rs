//! The name under which an archive keeps one history.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryName {
    /// 1 for the first history of an archive, and one more for each that is restored from it.
    pub generation: u32,
    pub cluster_id: u64,
    /// The identity of the cluster's history. 0 if it had none, as beside members in Go.
    pub id: u64,
}

impl HistoryName {
    pub fn parse(text: &str) -> Option<Self> {
        let [generation, cluster_id, id] = text.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let name = HistoryName {
            generation: generation.parse().ok()?,
            cluster_id: hex(cluster_id)?,
            id: hex(id)?,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for HistoryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:03}-{:016x}-{:016x}",
            self.generation, self.cluster_id, self.id
        )
    }
}
