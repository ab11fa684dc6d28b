//! What this member knows about the renewals and expiries of leases: see [`doctor::leases`].

use call_middleware::printable;
use connections::response::{HttpResponse, text};
use console_page::Query;
use doctor::leases::{ExpiredLeases, LeaseReport, REQUESTED_MAX, Renewer};
use http::StatusCode;
use http::request::Parts;
use replica::Replica;
use replica::lapse_log::LoggedLapses;
use types::LeaseId;

use crate::response::json;

/// Responds with the reports of the leases in the parameter `ids`.
pub(crate) fn respond(replica: &Replica, request: &Parts, shows_details: bool) -> HttpResponse {
    let ids: Result<Vec<i64>, _> = Query::of(&request.uri).text("ids").split(',').map(str::parse).collect();
    match ids {
        Ok(ids) if ids.len() <= REQUESTED_MAX => json(&reports(replica, &ids, shows_details)),
        _ => text(
            StatusCode::BAD_REQUEST,
            format!("the parameter ids needs 1 to {REQUESTED_MAX} decimal lease IDs, separated by commas\n"),
        ),
    }
}

/// Returns a report for each of these leases that exists.
pub(crate) fn reports(replica: &Replica, ids: &[i64], shows_details: bool) -> Vec<LeaseReport> {
    let lessor = replica.leases().view();
    let now_ms = replica.now_ms();
    let report = |id: LeaseId| {
        let served = lessor.served_renewal(id);
        LeaseReport {
            id: id.0,
            remaining_secs: lessor.time_to_live(id, now_ms).ok().map(|left| left.remaining_secs),
            renewed_ms_ago: lessor.renewed_at_ms(id).map(|at_ms| now_ms.saturating_sub(at_ms)),
            served_ms_ago: served.map(|served| now_ms.saturating_sub(served.at_ms)),
            renewer: served.filter(|_| shows_details).map(|served| describe(&served.renewer)),
        }
    };
    ids.iter().map(|id| LeaseId(*id)).filter(|id| lessor.get(*id).is_some()).map(report).collect()
}

/// The latest expiries of renewed leases, the oldest first.
pub(crate) fn expiries(replica: &Replica) -> Vec<ExpiredLeases> {
    let expiry = |LoggedLapses { time, lapses }| ExpiredLeases {
        time,
        leases: lapses.leases,
        keys: lapses.keys,
        directory: printable(&lapses.shared_prefix.unwrap_or_default()),
        id: format!("{:016x}", lapses.first.id.0),
        ttl_secs: lapses.first.ttl_secs,
        silent_secs: lapses.first.silent_ms / 1000,
        was_renewed: lapses.first.was_renewed,
        renewer: lapses.first.renewer.as_deref().map(describe),
    };
    replica.leases().lapses.latest().into_iter().map(expiry).collect()
}

fn describe(renewer: &lease::Renewer) -> Renewer {
    Renewer {
        user: printable(&renewer.user),
        certificate: renewer.certificate.as_deref().unwrap_or_default().to_owned(),
        address: renewer.address.map(|address| address.to_string()).unwrap_or_default(),
    }
}
