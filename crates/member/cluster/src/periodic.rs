//! The tasks that run for as long as the member.

use std::sync::Arc;

use replica::Replica;
use tasks::spawn;

use crate::member_client::MemberClient;
use crate::{Context, comparison, corruption, damage, full_disk, learners, nospace, repair, versions};

/// Spawns them on the current runtime.
pub fn spawn_tasks(replica: &Arc<Replica>, context: &Context) {
    let (replica, client) = (|| replica.clone(), || MemberClient::of(replica));
    spawn(versions::maintain_cluster_version(replica(), client()));
    spawn(versions::end_downgrade(replica(), client()));
    spawn(corruption::check_periodically(replica(), client()));
    spawn(corruption::check_compactions(replica(), client()));
    spawn(corruption::check_state_hashes(replica(), client()));
    spawn(comparison::run(replica(), client()));
    spawn(full_disk::raise_alarm_in_time(replica(), client()));
    spawn(nospace::clear_when_all_have_room(replica(), client()));
    spawn(repair::run(replica(), client()));
    spawn(learners::promote_when_ready(replica(), client(), context.clone()));
    spawn(damage::monitor(replica()));
}
