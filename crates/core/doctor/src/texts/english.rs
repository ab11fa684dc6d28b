//! The texts in English: problem, cause and cure.

use types::print::size;

use super::{certificate_flag, is_fragmented, pairs, sentences, span, url_flag};
use crate::facts::Port;
use crate::finding::Problem;

const REPLACE_WRONG_MEMBERS: &str = "Find the right data with `etcdctl get --consistency=s` at each member. Then replace \
    each wrong member, or if all run Keelson, run at it: etcdctl endpoint refetch --from=NAME";

pub fn texts(problem: &Problem, members: &[String]) -> [String; 3] {
    let member = members.join(", ");
    let (what, cause, cure) = match problem {
        Problem::NoLeader { are_enough_up } => (
            format!("{member} has no leader"),
            "A leader needs a majority of members that run and reach each other on port 2380. \
             Without one there are no writes and no linearizable reads."
                .to_owned(),
            match are_enough_up {
                true => "Open port 2380 between all members, and look at their logs.".to_owned(),
                false => WITHOUT_QUORUM.to_owned(),
            },
        ),
        Problem::NoLogin { silent } => (
            "Only the members at the given endpoints were examined".to_owned(),
            format!(
                "The list of members needs a login, and a login needs a leader.{}",
                sentences(silent, |endpoint, why| format!(
                    " {endpoint} does not respond: {why}."
                ))
            ),
            "Name all members in --endpoints.".to_owned(),
        ),
        Problem::TwoLeaders { term } => (
            match term {
                Some(term) => format!("{member} both lead in term {term}"),
                None => format!("{member} lead two different clusters"),
            },
            "The cluster was bootstrapped again or restored on some members only, or --endpoints has servers of two \
             clusters. Each side has its own data."
                .to_owned(),
            format!("Check --endpoints, and compare the sides with etcdctl endpoint status. {CHOOSE_HISTORY}"),
        ),
        Problem::MemberListsDiffer { lists } => (
            format!("The member lists differ: {}", pairs(lists)),
            "A member has not applied a change of the members yet, or the servers are not one cluster.".to_owned(),
            "If it stays so, check --endpoints, and look at the log of the member with the odd list.".to_owned(),
        ),
        Problem::TwoHistories { sides } => (
            format!("{member} has met another history of the cluster"),
            format!("The two sides exchange nothing. It reports: {sides}"),
            CHOOSE_HISTORY.to_owned(),
        ),
        Problem::ContentsDiffer { how } => (
            format!("The data of {member} differs from that of other members"),
            format!("Clients get different answers from them. It reports: {how}."),
            "Find the right data with `etcdctl get --consistency=s` at each member; a majority is no proof. Then run at each \
             wrong one: etcdctl endpoint refetch --from=NAME"
                .to_owned(),
        ),
        Problem::HashesDiffer { hashes } => (
            "The members have different data".to_owned(),
            format!("Their hashes at the same revision are: {}.", pairs(hashes)),
            REPLACE_WRONG_MEMBERS.to_owned(),
        ),
        Problem::RevisionsMissing { count } => (
            format!("The data of {member} differs from that of the others"),
            format!("It has applied the same entries, but is {count} revisions behind."),
            REPLACE_WRONG_MEMBERS.to_owned(),
        ),
        Problem::OutOfService { reason } => (
            format!("{member} is out of service"),
            format!("It refuses clients, and reports: {reason}"),
            "Keep its data directory, which may have writes that the others lack, and read its log.".to_owned(),
        ),
        Problem::HashOverdue => (
            format!("The data of {member} was not compared"),
            "It has not computed its hash in time.".to_owned(),
            "Run doctor again with a longer --command-timeout.".to_owned(),
        ),
        Problem::DamagedStore => (
            format!("The store of {member} is damaged"),
            "Records on its disk fail their checksums. It returns errors for their keys, and can neither be backed up \
             nor send its state to another member."
                .to_owned(),
            "Check its disk. It repairs itself if another member of Keelson has the records. If this finding remains, its log \
             names the keys: replace it with `etcdctl member replace`, or restore a backup if it is the only member."
                .to_owned(),
        ),
        Problem::ArchiveFails { error, lag_secs } => (
            format!("{member} cannot write the archive"),
            format!(
                "Its last upload that succeeded began {} ago. Reason: {}.",
                span(*lag_secs, UNITS),
                error.as_deref().unwrap_or("the storage does not respond")
            ),
            "Correct that, and test it with etcd check-config. Until then the member keeps up to 1 GiB of compacted \
             changes; after that the archive gets a gap."
                .to_owned(),
        ),
        Problem::ArchiveUnconfirmed { problem } => (
            format!("{member} cannot confirm that the archive restores this cluster"),
            format!("Reason: {problem}."),
            "Run etcdctl archive status. Until that passes, do not rely on the archive.".to_owned(),
        ),
        Problem::ArchiveDamaged { damage } => (
            "Some moments cannot be restored from the archive".to_owned(),
            format!("Reason: {damage}. A new base makes the later ones restorable again."),
            "See etcdctl archive status. Find out what has changed or removed objects, such as a rule of the bucket.".to_owned(),
        ),
        Problem::ArchiveGrows { error } => (
            format!("{member} cannot remove old objects from the archive"),
            format!("Reason: {error}. The archive keeps growing, and deleted values stay readable."),
            "Permit the members to delete objects.".to_owned(),
        ),
        Problem::ArchiveGaps { gaps } => (
            format!("The archive has gaps: {gaps}"),
            "Changes were compacted and dropped while no member could upload them.".to_owned(),
            "etcdctl archive status shows the times. A gap ends with the retention.".to_owned(),
        ),
        Problem::Replaced { ago_secs } => (
            format!("{member} had no data, and was replaced {} ago", span(*ago_secs, UNITS)),
            "Its disk was lost, or it was started with a wrong --data-dir or without its volume. By default, another \
             member that loses its data within an hour waits for an operator."
                .to_owned(),
            "If you did not expect it, check --data-dir and the mounts before you restart any member. Its old data \
             directory can't be used again."
                .to_owned(),
        ),
        Problem::NoResponse { why, is_silent, has_quorum, left, voters } => (
            format!("{member} does not respond"),
            format!(
                "Reason: {why}. {left} of {voters} voting members respond, and {} are needed.",
                voters / 2 + 1
            ),
            match (is_silent, has_quorum) {
                (true, true) => MAY_BE_WAITING.to_owned(),
                (true, false) => format!("{MAY_BE_WAITING} {WITHOUT_QUORUM}"),
                (false, true) => format!(
                    "Look at its process, its log, and /health on its metrics port. If its data is lost, run: etcdctl member replace {member}"
                ),
                (false, false) => format!("Look at its process, its log, and /health on its metrics port. {WITHOUT_QUORUM}"),
            },
        ),
        Problem::OutOfReach { why, witness } => (
            format!("{member} can't be reached from here, and was not examined"),
            match witness {
                Some(witness) => format!("Reason: {why}. But {witness} is connected to it."),
                None => format!("Reason: {why}. That does not show whether it runs."),
            },
            "Add an address that leads to it to --endpoints, or run doctor in the network of the members.".to_owned(),
        ),
        Problem::AuditDropped { lines } => (
            format!("{member} has dropped lines of its audit log: {lines} since its start"),
            "The calls of these lines have no record. The file was removed, or its disk was full or too slow.".to_owned(),
            "The member's log names the cause. Correct it, and restart the member.".to_owned(),
        ),
        Problem::RootPasswordUnused => (
            format!("{member} has ETCD_ROOT_PASSWORD, but authentication is disabled"),
            "The variable takes effect only when a cluster is bootstrapped. Every client may read and write everything.".to_owned(),
            "Unset it, or run: etcdctl user add root && etcdctl auth enable".to_owned(),
        ),
        Problem::FutureWatch { start, revision } => (
            format!("A watcher at {member} waits for revision {start}, but the cluster is at {revision}"),
            "It gets no event until then. Clients do this after a restore without --bump-revision.".to_owned(),
            "Restart the client. The member's log has its address.".to_owned(),
        ),
        Problem::NeverStarted { id, is_learner, has_quorum } => (
            format!("Member {id:x} was added, but has never started"),
            match is_learner {
                true => "It is a learner, so it does not vote, but no other learner may be added.".to_owned(),
                false => "It counts for the majority, so the cluster tolerates fewer failures.".to_owned(),
            },
            match has_quorum {
                true => format!(
                    "Start it with --initial-cluster-state=existing, or remove it: etcdctl member remove {id:x}"
                ),
                false => format!("Start it with --initial-cluster-state=existing. {WITHOUT_QUORUM}"),
            },
        ),
        Problem::Lags { entries } => (
            format!("{member} is {entries} log entries behind"),
            "Its disk, processor or network is slower than the load requires.".to_owned(),
            "Compare its disk sync time and network with those of the other members.".to_owned(),
        ),
        Problem::SpaceExceeded => (
            format!("The quota or the disk of {member} is used up: alarm NOSPACE"),
            "The cluster accepts only reads and deletions.".to_owned(),
            "Delete keys or compact (on etcd also defragment), or raise \
             --quota-backend-bytes, or free disk space. Then: etcdctl alarm disarm"
                .to_owned(),
        ),
        Problem::DataDiffers => (
            format!("The data of {member} is damaged or differs from the others': alarm CORRUPT"),
            "A disk lost or changed data, or a member has the data directory of another \
             one."
                .to_owned(),
            "Find the wrong member with etcdctl endpoint hashkv --cluster, replace it, then: \
             etcdctl alarm disarm"
                .to_owned(),
        ),
        Problem::CertificateEnds {
            port,
            subject,
            left_secs,
        } => (
            match left_secs {
                ..=0 => format!(
                    "The certificate of {member} on its {} port has ended",
                    port_name(*port)
                ),
                left => format!(
                    "The certificate of {member} on its {} port ends in {}",
                    port_name(*port),
                    span(*left, UNITS)
                ),
            },
            format!("{subject} was not renewed. Connections fail once it has ended."),
            format!(
                "Replace the file of {}. The server reads it again without a restart.",
                certificate_flag(*port)
            ),
        ),
        Problem::CertificateNotYetValid {
            port,
            subject,
            in_secs,
        } => (
            format!(
                "The certificate of {member} on its {} port is valid only in {}",
                port_name(*port),
                span(*in_secs, UNITS)
            ),
            format!(
                "{subject} was issued by a machine whose clock is ahead, or the clock \
             here is behind."
            ),
            "Set the clocks (NTP), or issue the certificate again.".to_owned(),
        ),
        Problem::ClocksApart { secs } => (
            match members {
                [one, other] => format!("The clocks of {one} and {other} are {secs:.0} s apart"),
                _ => format!("The clocks of {member} and of this machine are {secs:.0} s apart"),
            },
            "A clock is not synchronized. Certificates and tokens may be refused, and logs \
             are hard to compare."
                .to_owned(),
            "Run an NTP client, such as chrony, on every machine.".to_owned(),
        ),
        Problem::SlowDisk { sync_p99_secs } => (
            format!(
                "The disk of {member} is slow: one sync in a hundred takes {:.0} ms or \
             more",
                sync_p99_secs * 1000.0
            ),
            "Every write waits for a sync. Above 10 ms writes are slow, and above 100 ms \
             leaders change."
                .to_owned(),
            "Use an SSD that no other program writes to; --wal-dir gives the log a disk of \
             its own."
                .to_owned(),
        ),
        Problem::FewOpenFiles { max, open } => (
            match open {
                Some(open) => format!("{member} has {open} of at most {max} files open"),
                None => format!("{member} may open only {max} files"),
            },
            "Every connection is an open file. At the limit, new clients are rejected.".to_owned(),
            "Raise the limit: LimitNOFILE=65536 in the systemd unit, or ulimit -n.".to_owned(),
        ),
        Problem::MemoryNearlyFull { used, limit } => (
            format!("{member} uses {} of its memory limit of {}", size(*used), size(*limit)),
            "All keys and their revisions are indexed in memory. At the limit, the kernel kills the member.".to_owned(),
            "Raise the limit and restart the member, or delete keys and compact.".to_owned(),
        ),
        Problem::SeveralVersions { versions } => (
            format!("The members have several versions: {}", pairs(versions)),
            "An upgrade is in progress or was not finished. The cluster acts as the oldest \
             version."
                .to_owned(),
            "Upgrade the remaining members, one after the other.".to_owned(),
        ),
        Problem::EvenMembers { voters } => (
            format!("The cluster has {voters} voting members, an even number"),
            format!(
                "It tolerates {} failed members, no more than a cluster of {}.",
                (voters - 1) / 2,
                voters - 1
            ),
            "Add a member, or remove one.".to_owned(),
        ),
        Problem::QuotaNearlyFull { used, in_use, quota } => (
            format!("{member} uses {} of its quota of {}", size(*used), size(*quota)),
            if is_fragmented(*used, *in_use) { format!(
                "Only {} are in use, the rest is free space inside the \
             database. At the quota, the cluster accepts no more writes.",
                size(*in_use)
            ) } else { "At the quota, the cluster accepts no more writes.".to_owned() },
            if is_fragmented(*used, *in_use) { "Free the space, one member after the other: etcdctl defrag".to_owned() } else { "See what fills it (etcdctl du), delete or compact, or raise \
            --quota-backend-bytes."
               .to_owned() },
        ),
        Problem::EtcdNeedsQuota { bytes } => (
            "The data may fit the quota only because it is compressed".to_owned(),
            "etcd does not compress, and one member at its quota stops the writes of all.".to_owned(),
            format!("Before etcd joins this cluster, or gets its data or a backup, give it --quota-backend-bytes={bytes} or more."),
        ),
        Problem::NoCompaction { revisions } => (
            format!("The history has {revisions} revisions and is not compacted"),
            "Every old value is kept, so the database grows with each write until the quota \
             is used up."
                .to_owned(),
            "Set --auto-compaction-retention=1h for all members, or run etcdctl compaction \
             regularly."
                .to_owned(),
        ),
        Problem::LearnerLeft { id, is_ready: true } => (
            format!("{member} is still a learner"),
            "It has all data, but does not vote, so it does not help when another member \
             fails."
                .to_owned(),
            format!("Let it vote: etcdctl member promote {id:x}"),
        ),
        Problem::LearnerLeft { id, is_ready: false } => (
            format!("{member} is a learner"),
            "It is receiving the data and does not vote yet.".to_owned(),
            format!("When it has caught up: etcdctl member promote {id:x}"),
        ),
        Problem::LocalAddress { url, port } => (
            format!("{member} announces {url}, which other machines can't reach"),
            format!(
                "{} has an address that is valid on its own machine only.",
                url_flag(*port)
            ),
            match port {
                Port::Client => format!("Set {} to an address that clients can reach.", url_flag(*port)),
                Port::Peer => "Set the member's real address: etcdctl member update ID \
                 --peer-urls=http://HOST:2380"
                    .to_owned(),
            },
        ),
        Problem::UnreachableAddress {
            url,
            port,
            why,
            observer,
        } => (
            format!(
                "{url}, which {member} announces, can't be reached from {}",
                observer.as_deref().unwrap_or("here")
            ),
            format!("Reason: {why}."),
            format!("Open its port in the firewall, or correct {}.", url_flag(*port)),
        ),
        Problem::UnknownName { url, port } => (
            format!("The name in {url}, which {member} announces, does not resolve here"),
            "That is usual outside the network of containers.".to_owned(),
            format!("If it has to work from here, correct the DNS or {}.", url_flag(*port)),
        ),
        Problem::FlagDiffers { flag, values } => (
            format!("--{flag} differs: {}", pairs(values)),
            "The members were started with different settings, so they behave \
             differently."
                .to_owned(),
            format!("Set the same --{flag} for all members, and restart them one after the other."),
        ),
        Problem::DiskNearlyFull { path, free } => (
            format!("The disk of {member} with {path} has only {} free", size(*free)),
            "A member that can't write stops.".to_owned(),
            "Free space, or enlarge the disk.".to_owned(),
        ),
        Problem::VolatileData { path } => (
            format!("{path} of {member} is in memory, not on a disk"),
            "A restart of the machine deletes the member's data, including writes that were \
             acknowledged."
                .to_owned(),
            "Move --data-dir to a disk.".to_owned(),
        ),
        Problem::DataSetAside { path, bytes } => (
            format!("{member} has moved {} of data aside: {path}", size(*bytes)),
            "The member does not use it, but it may be the only copy of some keys. Its log says why."
                .to_owned(),
            "See what it has with etcdutl snapshot status, and move it out of the data directory.".to_owned(),
        ),
    };
    [what, cause, cure]
}

const WITHOUT_QUORUM: &str = "Start the members that are down. If a majority is lost for good, stop the rest and \
    make a new cluster from their data: etcdutl recover DIRECTORY... --data-dir=NEW --name=NAME \
    --initial-cluster=NAME=PEER_URL --initial-advertise-peer-urls=PEER_URL";
const MAY_BE_WAITING: &str = "It may be waiting, for other members or for an operator: /health on its metrics port \
    and its log say why.";
const CHOOSE_HISTORY: &str = "Choose one history. Stop the members of the other, move their data directories away \
    and start them again. If the chosen one has no quorum, stop all members and run: etcdutl recover DIRECTORY \
    --data-dir=NEW --name=NAME --initial-cluster=NAME=PEER_URL --initial-advertise-peer-urls=PEER_URL";

const UNITS: [&str; 4] = ["seconds", "minutes", "hours", "days"];

fn port_name(port: Port) -> &'static str {
    match port {
        Port::Client => "client",
        Port::Peer => "peer",
    }
}
