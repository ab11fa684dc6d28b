//! The name under which an archive keeps one history.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryName {
    /// The first history of an archive has generation 1, and each new history gets the next number.
    pub generation: u32,
    pub cluster_id: u64,
    /// The ID of the cluster's lineage (its descent from one bootstrap or restore). 0 if the cluster had
    /// none, as when it has etcd members.
    pub id: u64,
}

impl HistoryName {
    pub fn parse(text: &str) -> Option<Self> {
        let [generation, cluster_id, id] = text.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let name =
            HistoryName { generation: generation.parse().ok()?, cluster_id: hex(cluster_id)?, id: hex(id)? };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for HistoryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:03}-{:016x}-{:016x}", self.generation, self.cluster_id, self.id)
    }
}
