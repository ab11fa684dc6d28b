//! The texts in English: problem, cause and cure.

use types::advice::{DAMAGED_DATA, FILES_LOST, MEMBERS_DIFFER, NO_QUORUM, TWO_HISTORIES};
use types::print::size;

use super::{Text, certificate_flag, is_fragmented, pairs, sentences, span, url_flag};
use crate::facts::Port;
use crate::finding::Problem;

pub(crate) fn texts(problem: &Problem, members: &[String]) -> Text {
    let member = members.join(", ");
    match problem {
        Problem::NoLeader { are_enough_up } => Text::new(
            format!("{member} has no leader"),
            "A leader needs a majority of members that run and reach each other on port 2380. \
             Without one there are no writes and no linearizable reads.",
            match are_enough_up {
                true => "Open port 2380 between all members, and look at their logs.",
                false => NO_QUORUM,
            },
        ),
        Problem::NoLogin { silent, has_all_endpoints } => Text::new(
            "Only the members at the given endpoints were examined",
            format!(
                "The list of members needs a login, and a login needs a leader.{}",
                sentences(silent, |endpoint, why| format!(" {endpoint} does not respond: {why}."))
            ),
            match has_all_endpoints {
                true => "Run doctor again when the cluster has a leader.",
                false => "Name all members in --endpoints.",
            },
        ),
        Problem::TwoLeaders { term } => Text::new(
            match term {
                Some(term) => format!("{member} both lead in term {term}"),
                None => format!("{member} lead two different clusters"),
            },
            "The cluster was bootstrapped again or restored on some members only, or --endpoints has servers \
             of two clusters. Each side has its own data.",
            format!("Check --endpoints, and compare the sides with etcdctl endpoint status. {TWO_HISTORIES}"),
        ),
        Problem::MemberListsDiffer { lists } => Text::new(
            format!("The member lists differ: {}", pairs(lists)),
            "A member has not applied a change of the members yet, or the servers are not one cluster.",
            "If it stays so, check --endpoints, and look at the log of the member with the odd list.",
        ),
        Problem::NotPublished => Text::new(
            format!("{member} has started, but a member list lacks its name or client URLs"),
            "Commands with --cluster, and clients that read the list, miss it. A migration from etcd 3.5 by \
             Keelson 0.7.0 or older can cause this.",
            "If it stays so, restart that member with Keelson 0.8.0 or newer, which publishes them again.",
        ),
        Problem::PeerUrlsDiffer { id, lists } => Text::new(
            format!("The members list different peer URLs for {member}: {}", pairs(lists)),
            "A member with an outdated URL cannot connect to it, and the next restart may cost the quorum.",
            format!(
                "Look up that member's --initial-advertise-peer-urls, and set them for all: etcdctl member \
                 update {id:x} --peer-urls=URLS"
            ),
        ),
        Problem::TwoHistories { sides } => Text::new(
            format!("{member} has met another history of the cluster"),
            format!("The two sides exchange nothing. It reports: {sides}"),
            TWO_HISTORIES,
        ),
        Problem::ContentsDiffer { how } => Text::new(
            format!("The data of {member} differs from that of other members"),
            format!("Clients get different answers from them. It reports: {how}."),
            MEMBERS_DIFFER,
        ),
        Problem::HashesDiffer { hashes } => Text::new(
            "The members have different data",
            format!("Their hashes at the same revision are: {}.", pairs(hashes)),
            MEMBERS_DIFFER,
        ),
        Problem::RevisionsMissing { count } => Text::new(
            format!("The data of {member} differs from that of the others"),
            format!("It has applied the same entries, but is {count} revisions behind."),
            MEMBERS_DIFFER,
        ),
        Problem::OutOfService { reason } => Text::new(
            format!("{member} is out of service"),
            format!("It refuses clients, and reports: {reason}"),
            "Keep its data directory, which may have writes that the others lack, and read its log.",
        ),
        Problem::HashOverdue => Text::new(
            format!("The data of {member} was not compared"),
            "It has not computed its hash in time.",
            "Run doctor again with a longer --command-timeout.",
        ),
        Problem::FilesLost => Text::new(
            format!("Files of {member} were removed or moved while it ran"),
            "It refuses writes.",
            FILES_LOST,
        ),
        Problem::LogStalled => Text::new(
            format!("The disk of {member} does not finish writing the raft log"),
            "A write to it has taken longer than a request may. Writes that need this member time out.",
            "Check the volume of its log, and the kernel's messages on its machine. The member continues \
             when the disk does.",
        ),
        Problem::CommitStalled => Text::new(
            format!("The leader {member} cannot commit writes"),
            "No quorum of the members finishes writing the raft log, so writes time out.",
            "Check the disks and the logs of the other members, and the network to them.",
        ),
        Problem::DamagedStore => Text::new(
            format!("The store of {member} is damaged"),
            "Records on its disk fail their checksums. It returns errors for their keys, and can neither be \
             backed up nor send its state to another member.",
            format!("It repairs itself if another member of Keelson has the records. {DAMAGED_DATA}"),
        ),
        Problem::ArchiveFails { error, lag_secs } => Text::new(
            format!("{member} cannot write the archive"),
            format!(
                "No upload has succeeded for {}. Reason: {}.",
                span(*lag_secs, UNITS),
                error.as_deref().unwrap_or("the storage does not respond")
            ),
            "Correct that, and test it with etcd check-config. Until then the member keeps up to 1 GiB of \
             compacted changes; after that the archive gets a gap.",
        ),
        Problem::ArchiveUnconfirmed { problem } => Text::new(
            format!("{member} cannot confirm that the archive restores this cluster"),
            format!("Reason: {problem}."),
            "Run etcdctl archive status. Until that passes, do not rely on the archive.",
        ),
        Problem::ArchiveDamaged { damage } => Text::new(
            "Some moments cannot be restored from the archive",
            format!("Reason: {damage}. A new base makes the later ones restorable again."),
            "See etcdctl archive status. Find out what has changed or removed objects, such as a rule of the \
             bucket.",
        ),
        Problem::ArchiveGrows { error } => Text::new(
            format!("{member} cannot remove old objects from the archive"),
            format!("Reason: {error}. The archive keeps growing, and deleted values stay readable."),
            "Permit the members to delete objects.",
        ),
        Problem::ArchiveKeepsHistories { count } => Text::new(
            format!("The archive keeps histories from before a restore: {count}"),
            "They do not expire, so they take space, need their old keys, and keep deleted values readable.",
            "If this cluster is the one that counts, run etcdutl archive choose. etcdctl archive status \
             prints the whole command.",
        ),
        Problem::ArchiveGaps { gaps } => Text::new(
            format!("The archive has gaps: {gaps}"),
            "The cluster was restored, or changes were compacted while no member could upload them.",
            "etcdctl archive status shows the times. A gap ends when the moments before it expire.",
        ),
        Problem::Replaced { ago_secs } => Text::new(
            format!("{member} had no data, and was replaced {} ago", span(*ago_secs, UNITS)),
            "Its disk was lost, or it was started with a wrong --data-dir or without its volume. By default, \
             another member that loses its data within an hour waits for an operator.",
            "If you did not expect it, check --data-dir and the mounts before you restart any member. Its \
             old data directory can't be used again.",
        ),
        Problem::NoResponse { why, is_silent, has_quorum, left, voters } => Text::new(
            format!("{member} does not respond"),
            format!(
                "Reason: {why}. {left} of {voters} voting members respond, and {} are needed.",
                voters / 2 + 1
            ),
            match (is_silent, has_quorum) {
                (true, true) => MAY_BE_WAITING.to_owned(),
                (true, false) => format!("{MAY_BE_WAITING} {NO_QUORUM}"),
                (false, true) => {
                    "Look at its process, its log, and /health on its metrics port. Only if its \
                     data is gone, follow docs/incidents/runbooks.md#a-member-has-lost-its-data"
                        .to_owned()
                }
                (false, false) => {
                    format!("Look at its process, its log, and /health on its metrics port. {NO_QUORUM}")
                }
            },
        ),
        Problem::OutOfReach { why, witness } => Text::new(
            format!("{member} can't be reached from here, and was not examined"),
            match witness {
                Some(witness) => format!("Reason: {why}. But {witness} is connected to it."),
                None => format!("Reason: {why}. That does not show whether it runs."),
            },
            "Add an address that leads to it to --endpoints, or run doctor in the network of the members.",
        ),
        Problem::AuditDropped { lines } => Text::new(
            format!("{member} has dropped lines of its audit log: {lines} since its start"),
            "The calls of these lines have no record. The file was removed, or its disk was full or too \
             slow.",
            "The member's log names the cause. Correct it, and restart the member.",
        ),
        Problem::RootPasswordUnused => Text::new(
            format!("{member} has ETCD_ROOT_PASSWORD, but authentication is disabled"),
            "The variable takes effect only when a cluster is bootstrapped. Every client may read and write \
             everything.",
            "Unset it. Or turn authentication on, which refuses every client that has no user yet: follow \
             docs/operating/auth.md",
        ),
        Problem::FutureWatch { start, revision } => Text::new(
            format!("A watcher at {member} waits for revision {start}, but the cluster is at {revision}"),
            "It gets no event until then. Clients do this after a restore without --bump-revision.",
            "Restart the client. The member's log has its address.",
        ),
        Problem::NeverStarted { id, is_learner, has_quorum } => Text::new(
            format!("Member {id:x} was added, but has never started"),
            match is_learner {
                true => "It is a learner, so it does not vote, but no other learner may be added.",
                false => "It counts for the majority, so the cluster tolerates fewer failures.",
            },
            match has_quorum {
                true => format!(
                    "Start it with --initial-cluster-state=existing, or remove it: etcdctl member remove \
                     {id:x}"
                ),
                false => format!("Start it with --initial-cluster-state=existing. {NO_QUORUM}"),
            },
        ),
        Problem::Lags { entries } => Text::new(
            format!("{member} is {entries} log entries behind"),
            "Its disk, processor or network is slower than the load requires.",
            "Compare its disk sync time and network with those of the other members.",
        ),
        Problem::SpaceExceeded => Text::new(
            format!("The quota or the disk of {member} is used up: alarm NOSPACE"),
            "The cluster accepts only reads and deletions.",
            "Delete keys or compact (on etcd also defragment), or raise \
             --quota-backend-bytes, or free disk space. A restart to raise the quota may go ahead if \
             member ok-to-stop names only this alarm. Then: etcdctl alarm disarm",
        ),
        Problem::DataDiffers => Text::new(
            format!("The data of {member} is damaged or differs from the others': alarm CORRUPT"),
            "On some member, a disk lost or changed data, or the data directory is that of another member.",
            MEMBERS_DIFFER,
        ),
        Problem::CertificateEnds { port, subject, left_secs } => Text::new(
            match left_secs {
                ..=0 => format!("The certificate of {member} on its {} port has ended", port_name(*port)),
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
        Problem::CertificateFileEnds { flag, left_secs } => Text::new(
            match left_secs {
                ..=0 => format!("A certificate in {flag} of {member} has ended"),
                left => format!("A certificate in {flag} of {member} ends in {}", span(*left, UNITS)),
            },
            "New connections that rely on it fail once it has ended. The member's log has its name.",
            "Renew it, or remove it if it is an unused CA. The server needs no restart.",
        ),
        Problem::PeerSchemeDiffers { id, urls } => Text::new(
            format!("{member} does not listen with the scheme of its listed peer URL"),
            "No member can call it. The cluster stops if the others are restarted in the same way.",
            format!(
                "Put both an http and an https URL into --listen-peer-urls. Once all members have both, \
                 run: etcdctl member update {id:x} --peer-urls={urls}"
            ),
        ),
        Problem::PeerTlsFails { caller, why } => Text::new(
            format!("TLS fails between {caller} and {member}"),
            format!("{caller} reports: {why}."),
            "Correct the TLS settings before you restart another member. No data needs to be replaced.",
        ),
        Problem::OpenPeerPort => Text::new(
            format!("The peer port of {member} accepts callers without a certificate"),
            "Whoever reaches that port can read and change all data, without a password.",
            "Unless a firewall admits only members, set KEELSON_TLS_SECRET. The order of the steps matters: \
             follow docs/operating/tls.md#turning-tls-on-in-a-running-cluster",
        ),
        Problem::LinkFails { failures } => Text::new(
            format!("New connections to {member} fail"),
            format!(
                "Open connections may hide that until a restart.{}",
                sentences(failures, |callers, why| format!(" From {callers}: {why}."))
            ),
            "Check its listed peer URL, the name's address and the firewall. Before you restart a member, \
             run: etcdctl member ok-to-stop NAME",
        ),
        Problem::SecretsDiffer { authorities } => Text::new(
            format!("The members' TLS secrets differ. Their CAs are: {}", pairs(authorities)),
            "A member's certificate is from its first secret. Members that lack this secret refuse it at \
             every new https connection.",
            "Give every member the first secret of each other one. Before you restart a member, run: \
             etcdctl member ok-to-stop NAME",
        ),
        Problem::NotCaughtUp { why } => Text::new(
            format!("{member} has not caught up with the leader"),
            format!("A linearizable read from it fails: {why}."),
            "If it has just started, wait. Otherwise look at its log, its disk and its link to the leader.",
        ),
        Problem::CannotWrite { why } => Text::new(
            format!("{member} cannot write"),
            format!("It does not count toward a quorum. It reports: {why}."),
            "Check the space and the speed of its disk, and look at its log.",
        ),
        Problem::CertificateNotYetValid { port, subject, in_secs } => Text::new(
            format!(
                "The certificate of {member} on its {} port is valid only in {}",
                port_name(*port),
                span(*in_secs, UNITS)
            ),
            format!(
                "{subject} was issued by a machine whose clock is ahead, or the clock \
             here is behind."
            ),
            "Set the clocks (NTP), or issue the certificate again.",
        ),
        Problem::ClocksApart { secs } => Text::new(
            match members {
                [one, other] => format!("The clocks of {one} and {other} are {secs:.0} s apart"),
                _ => format!("The clocks of {member} and of this machine are {secs:.0} s apart"),
            },
            "A clock is not synchronized. Certificates and tokens may be refused, and logs \
             are hard to compare.",
            "Run an NTP client, such as chrony, on every machine.",
        ),
        Problem::SlowDisk { sync_p99_secs } => Text::new(
            format!(
                "The disk of {member} is slow: one sync in a hundred takes {:.0} ms or \
             more",
                sync_p99_secs * 1000.0
            ),
            "Every write waits for a sync. Above 10 ms writes are slow, and above 100 ms \
             leaders change.",
            "Use an SSD that no other program writes to; --wal-dir gives the log a disk of \
             its own.",
        ),
        Problem::FewOpenFiles { max, open } => Text::new(
            match open {
                Some(open) => format!("{member} has {open} of at most {max} files open"),
                None => format!("{member} may open only {max} files"),
            },
            "Every connection is an open file. At the limit, new clients are rejected.",
            "Raise the limit: LimitNOFILE=65536 in the systemd unit, or ulimit -n.",
        ),
        Problem::MemoryNearlyFull { used, limit } => Text::new(
            format!("{member} uses {} of its memory limit of {}", size(*used), size(*limit)),
            "All keys and their revisions are indexed in memory. At the limit, the kernel kills the member.",
            "Raise the limit and restart the member, or delete keys and compact.",
        ),
        Problem::SeveralVersions { versions } => Text::new(
            format!("The members have several versions: {}", pairs(versions)),
            "An upgrade is in progress or was not finished. The cluster acts as the oldest \
             version.",
            "Upgrade the remaining members, one after the other.",
        ),
        Problem::EvenMembers { voters } => Text::new(
            format!("The cluster has {voters} voting members, an even number"),
            format!(
                "It tolerates {} failed members, no more than a cluster of {}.",
                (voters - 1) / 2,
                voters - 1
            ),
            "Make the number odd: see docs/operating/members.md",
        ),
        Problem::QuotaNearlyFull { used, in_use, quota } => Text::new(
            format!("{member} uses {} of its quota of {}", size(*used), size(*quota)),
            if is_fragmented(*used, *in_use) {
                format!(
                    "Only {} are in use, the rest is free space inside the \
             database. At the quota, the cluster accepts no more writes.",
                    size(*in_use)
                )
            } else {
                "At the quota, the cluster accepts no more writes.".to_owned()
            },
            if is_fragmented(*used, *in_use) {
                "Free the space, one member after the other: etcdctl defrag"
            } else {
                "See what fills it (etcdctl du), delete or compact, or raise \
            --quota-backend-bytes."
            },
        ),
        Problem::PrefixNearlyFull(quota) | Problem::PrefixFull(quota) => Text::new(
            format!(
                "{} uses {} of its quota of {}",
                match quota.prefix.as_str() {
                    "" => "A prefix, whose name only root may see,".to_owned(),
                    prefix => format!("The prefix {prefix:?}"),
                },
                size(quota.bytes),
                size(quota.quota_bytes)
            ),
            if quota.is_exceeded() {
                "New keys below it are refused. Updates, deletions and other prefixes still work."
            } else {
                "Above the quota, new keys below it are refused."
            },
            "Find its writer (etcdctl top) and delete keys, or raise --prefix-quota.",
        ),
        Problem::QuotaRulesUnused { patterns } => Text::new(
            format!("No key counts toward the quota of {patterns:?}"),
            "A rule must match keys from their first character, which is often a slash.",
            "Compare --prefix-quota with etcdctl ls. If the keys come later, nothing is wrong.",
        ),
        Problem::QuotaRulesTooLarge { patterns, store_quota } => Text::new(
            format!("The quota of {patterns:?} is not below that of the whole store, {}", size(*store_quota)),
            "Unless the data compresses well, the store is full first, which stops all writes.",
            "Lower --prefix-quota, or raise --quota-backend-bytes.",
        ),
        Problem::LeaderDoesNotCompact { successor } => Text::new(
            format!("The leader, {member}, does not report --compact-when-full"),
            "Only the leader compacts, and etcd lacks this flag. It waits for a Keelson leader that has it.",
            format!("Hand the leadership over: etcdctl move-leader {successor:x}"),
        ),
        Problem::EtcdNeedsQuota { bytes } => Text::new(
            "The data may fit the quota only because it is compressed",
            "etcd does not compress, and one member at its quota stops the writes of all.",
            format!(
                "Before etcd joins this cluster, or gets its data or a backup, give it \
                 --quota-backend-bytes={bytes} or more."
            ),
        ),
        Problem::NoCompaction { revisions } => Text::new(
            format!("The history has {revisions} revisions and is not compacted"),
            "Every old value is kept, so the database grows with each write until the quota \
             is used up.",
            "Set --auto-compaction-retention=1h for all members, or run etcdctl compaction \
             --current regularly.",
        ),
        Problem::LearnerLeft { id, is_ready: true } => Text::new(
            format!("{member} is still a learner"),
            "It has all data, but does not vote, so it does not help when another member \
             fails.",
            format!("Let it vote: etcdctl member promote {id:x}"),
        ),
        Problem::LearnerLeft { id, is_ready: false } => Text::new(
            format!("{member} is a learner"),
            "It is receiving the data and does not vote yet.",
            format!("When it has caught up: etcdctl member promote {id:x}"),
        ),
        Problem::LocalAddress { url, port } => Text::new(
            format!("{member} announces {url}, which other machines can't reach"),
            format!("{} has an address that is valid on its own machine only.", url_flag(*port)),
            match port {
                Port::Client => format!("Set {} to an address that clients can reach.", url_flag(*port)),
                Port::Peer => "Set the member's real address: etcdctl member update ID \
                 --peer-urls=http://HOST:2380"
                    .to_owned(),
            },
        ),
        Problem::UnreachableAddress { url, port, why, observer } => Text::new(
            format!(
                "{url}, which {member} announces, can't be reached from {}",
                observer.as_deref().unwrap_or("here")
            ),
            format!("Reason: {why}."),
            format!("Open its port in the firewall, or correct {}.", url_setting(*port)),
        ),
        Problem::UnknownName { url, port } => Text::new(
            format!("The name in {url}, which {member} announces, does not resolve here"),
            "That is usual outside the network of containers.",
            format!("If it has to work from here, correct the DNS or {}.", url_setting(*port)),
        ),
        Problem::FlagDiffers { flag, values } => Text::new(
            format!("--{flag} differs: {}", pairs(values)),
            "The members were started with different settings, so they behave \
             differently.",
            format!("Set the same --{flag} for all members, and restart them one after the other."),
        ),
        Problem::DiskNearlyFull { path, free } => Text::new(
            format!("The disk of {member} with {path} has only {} free", size(*free)),
            "A member that can't write stops.",
            "Free space, or enlarge the disk.",
        ),
        Problem::VolatileData { path } => Text::new(
            format!("{path} of {member} is in memory, not on a disk"),
            "A restart of the machine deletes the member's data, including writes that were \
             acknowledged.",
            "Move --data-dir to a disk.",
        ),
        Problem::SegmentsSetAside { path, bytes } => Text::new(
            format!("{member} has moved {} of unused segments aside: {path}", size(*bytes)),
            "They are not a whole store, so no tool reads them. A repair, a crash or a copy into a used \
             directory, as by rsync without --delete, leaves such files.",
            "Move them out of the data directory. Keep them until you have checked the cluster's keys.",
        ),
        Problem::DataSetAside { path, bytes } => Text::new(
            format!("{member} has moved {} of data aside: {path}", size(*bytes)),
            "The member does not use it, but it may be the only copy of some keys. Its log says why.",
            "See what it has with etcdutl snapshot status, and move it out of the data directory.",
        ),
    }
}

const MAY_BE_WAITING: &str = "It may be waiting, for other members or for an operator: /health on its \
    metrics port and its log say why.";

const UNITS: [&str; 4] = ["seconds", "minutes", "hours", "days"];

/// What sets the URL that the member list has for `port`. For peers, the flag counts only at the first start.
fn url_setting(port: Port) -> String {
    match port {
        Port::Client => url_flag(port).to_owned(),
        Port::Peer => format!("the URL, with etcdctl member update and in {}", url_flag(port)),
    }
}

fn port_name(port: Port) -> &'static str {
    match port {
        Port::Client => "client",
        Port::Peer => "peer",
    }
}
