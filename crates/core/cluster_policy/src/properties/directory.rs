//! Starts a member from every kind of data directory, and checks whether it asks its peers before it votes.

use super::for_all;
use crate::id_check::{DirectoryFacts, LocalData, UnfinishedBootstrap};
use crate::lineage::Origin;

/// The origin of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Past {
    Bootstrapped,
    Restored,
    /// The member has joined others that were still bootstrapping.
    JoinedBootstrap,
    Served,
}

fn directory(past: Past, member_count: usize) -> DirectoryFacts {
    let backup = Origin::Backup { revision: 2, keys: 1 };
    let bootstrap = |origin, count| Some(UnfinishedBootstrap { origin, member_count: count as u64 });
    DirectoryFacts {
        is_forced: false,
        bootstrap: match past {
            Past::Bootstrapped => bootstrap(Origin::Nothing, member_count),
            Past::Restored => bootstrap(backup, member_count),
            Past::JoinedBootstrap => bootstrap(backup, 0),
            Past::Served => None,
        },
        member_count,
        has_other_urls: false,
    }
}

#[test]
fn member_asks_its_peers_exactly_if_its_directory_may_be_wiped_or_copied() {
    for_all(|choices| {
        let past = choices.one_of(&[Past::Bootstrapped, Past::Restored, Past::JoinedBootstrap, Past::Served]);
        let member_count = choices.one_of(&[1, 2, 3]);
        let facts = DirectoryFacts {
            is_forced: choices.flag(),
            has_other_urls: choices.flag(),
            ..directory(past, member_count)
        };

        let has_peers = !facts.is_forced && (member_count > 1 || past == Past::JoinedBootstrap);
        let expected = match past {
            _ if !has_peers => None,
            Past::Bootstrapped => Some(LocalData::New),
            Past::Restored => Some(LocalData::Restored),
            Past::JoinedBootstrap => Some(LocalData::Empty),
            Past::Served => facts.has_other_urls.then_some(LocalData::Used),
        };
        assert_eq!(facts.unconfirmed_data(), expected, "{facts:?}");
    });
}
