//! Audit lines for membership changes that a member makes by itself, without a client's call.

use logging::QueuedLog;
use state_machine::MemberChange;
use types::print::without_user;

use super::line::Line;

/// Logs `change` with the same line that the equivalent client call would produce.
pub fn add_own_change(log: &QueuedLog, change: &MemberChange) {
    let mut line = Line::default();
    line.add("time", logging::timestamp(tasks::unix_time()));
    for field in ["user", "certificate", "address"] {
        line.add(field, "");
    }
    line.add("via", "member");
    let (method, peer_urls) = match change {
        MemberChange::Add(member) => ("MemberAdd", Some(&member.peer_urls)),
        MemberChange::Update { peer_urls, .. } => ("MemberUpdate", Some(peer_urls)),
        MemberChange::Promote(_) => ("MemberPromote", None),
        MemberChange::Remove(_) => ("MemberRemove", None),
    };
    line.add("method", method);
    line.add("member", change.id().to_string());
    if let Some(urls) = peer_urls {
        line.add_name("peer_urls", without_user(&urls.join(",")).as_bytes());
    }
    line.add("result", types::CODE_NAMES[tonic::Code::Ok as usize]);
    log.add(line.finish());
}
