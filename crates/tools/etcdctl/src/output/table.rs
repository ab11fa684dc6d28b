//! Members, endpoints and usage as rows: with borders in format `table`, joined by commas in `simple`.

use proto::etcdserverpb as pb;

use super::model::{Health, Output};
use super::rows::Table;
use crate::key_tree::Usage;
use cli::output::took;
use types::print::size;

/// Returns `None` for results that have no rows.
pub fn render(output: &Output) -> Option<Vec<u8>> {
    let table = match output {
        Output::MemberList(m) => members(m),
        Output::Health(all) => health(all),
        Output::Statuses(all) => statuses(all),
        Output::Hashes(all) => hashes(all),
        Output::Usage(all) => usages(all),
        Output::Diagnosis(diagnosis) => diagnosis.to_table(),
        _ => return None,
    };
    Some(cli::output::table(&table.header, &table.rows).into_bytes())
}

pub fn members(m: &pb::MemberListResponse) -> Table {
    let row = |member: &pb::Member| {
        let status = if member.name.is_empty() { "unstarted" } else { "started" };
        vec![
            format!("{:x}", member.id),
            status.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    Table {
        header: vec!["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"],
        rows: m.members.iter().map(row).collect(),
    }
}

fn health(all: &[Health]) -> Table {
    Table {
        header: vec!["ENDPOINT", "HEALTH", "TOOK", "ERROR"],
        rows: all
            .iter()
            .map(|health| {
                vec![
                    health.endpoint.clone(),
                    health.error.is_none().to_string(),
                    took(health.took),
                    health.error.clone().unwrap_or_default(),
                ]
            })
            .collect(),
    }
}

pub fn statuses(all: &[(String, pb::StatusResponse)]) -> Table {
    let header = vec![
        "ENDPOINT",
        "ID",
        "VERSION",
        "STORAGE VERSION",
        "DB SIZE",
        "IN USE",
        "PERCENTAGE NOT IN USE",
        "QUOTA",
        "IS LEADER",
        "IS LEARNER",
        "RAFT TERM",
        "RAFT INDEX",
        "RAFT APPLIED INDEX",
        "ERRORS",
        "DOWNGRADE TARGET VERSION",
        "DOWNGRADE ENABLED",
    ];
    let rows = all.iter().map(|(endpoint, m)| status(endpoint, m)).collect();
    Table { header, rows }
}

fn status(endpoint: &str, m: &pb::StatusResponse) -> Vec<String> {
    let member = m.header.unwrap_or_default().member_id;
    let downgrade = m.downgrade_info.clone().unwrap_or_default();
    let used = (i128::from(m.db_size_in_use) * 100).checked_div(m.db_size.into());
    vec![
        endpoint.to_owned(),
        format!("{member:x}"),
        m.version.clone(),
        m.storage_version.clone(),
        size(m.db_size as u64),
        size(m.db_size_in_use as u64),
        format!("{}%", 100 - used.unwrap_or(100)),
        size(m.db_size_quota as u64),
        (m.leader == member).to_string(),
        m.is_learner.to_string(),
        m.raft_term.to_string(),
        m.raft_index.to_string(),
        m.raft_applied_index.to_string(),
        m.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

pub fn hashes(all: &[(String, pb::HashKvResponse)]) -> Table {
    Table {
        header: vec!["ENDPOINT", "HASH", "HASH REVISION"],
        rows: all
            .iter()
            .map(|(endpoint, m)| vec![endpoint.clone(), m.hash.to_string(), m.hash_revision.to_string()])
            .collect(),
    }
}

fn usages(all: &[Usage]) -> Table {
    let mut table = Table {
        header: vec!["PREFIX", "KEYS", "SIZE"],
        rows: all
            .iter()
            .map(|usage| vec![usage.name(false), usage.keys.to_string(), size(usage.bytes)])
            .collect(),
    };
    if all.iter().any(|usage| usage.quota.is_some()) {
        table.header.push("QUOTA");
        for (row, usage) in table.rows.iter_mut().zip(all) {
            row.push(usage.quota.map(|quota| quota.text()).unwrap_or_default());
        }
    }
    table
}
