//! `backup` of etcdutl 3.5, which scripts still call. It copies the data of a stopped member into the data directory of a
//! new cluster, so it is a restore.

use data_dir::source::Source;

use crate::arguments::{Backup, NewMember, Restore};
use crate::{Failure, restore_backup};

/// The only member of that cluster, as 3.5 names it.
const NAME: &str = "etcdctl-v2-backup";
const PEER_URL: &str = "http://use-flag--force-new-cluster:2080";

pub fn run(backup: Backup) -> Result<String, Failure> {
    eprintln!(
        "Deprecated: Use `etcdctl snapshot save`, or `etcdutl snapshot restore` with a data directory, instead."
    );
    // 3.5 copies the log, so scripts take a success for a complete backup.
    if Source::at(&backup.data_dir).without_log().is_some() {
        let path = backup.data_dir.display();
        let text = format!("{path} has no member/wal, so the backup would lack the last writes");
        let advice = "If the raft log is elsewhere (--wal-dir), link it there.";
        return Err(Failure::new(1, text).advice(Some(advice)));
    }
    restore_backup(Restore {
        file: vec![backup.data_dir],
        member: NewMember {
            data_dir: backup.backup_dir,
            wal_dir: backup.backup_wal_dir,
            name: NAME.to_owned(),
            initial_cluster: format!("{NAME}={PEER_URL}"),
            initial_cluster_token: "etcd-cluster".to_owned(),
            initial_advertise_peer_urls: PEER_URL.to_owned(),
            skip_hash_check: true,
            initial_memory_map_size: 0,
            bump_revision: 0,
            mark_compacted: false,
        },
    })
}
