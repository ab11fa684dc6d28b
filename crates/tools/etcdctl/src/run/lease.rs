//! The `lease` commands.

pub mod holders;
mod long_list;

use std::ffi::OsString;

use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};

use super::context::{self, Context, one_argument, text};
use super::ids;
use crate::arguments::Lease;
use crate::failure::{ExitReason, Failure};
use crate::output::Output;

pub async fn run(context: &Context, lease: Lease) -> Result<(), Failure> {
    match lease {
        Lease::Grant(arguments) => {
            let ttl = text(one_argument(&arguments.words, "lease grant command needs TTL argument")?)?;
            let ttl = ttl
                .parse()
                .map_err(|_| Failure::arguments(format!("bad TTL ({ttl:?} is not a number of seconds)")))?;
            let request = LeaseGrantRequest { ttl, id: 0 };
            let granted = context.connect().await?.lease_grant(request).await;
            let granted =
                granted.map_err(|error| Failure::from(error).with_context("failed to grant lease"))?;
            context.show(&Output::Grant(granted))
        }
        Lease::Revoke(arguments) => {
            let id = ids::lease_argument(&arguments.words, "lease revoke command needs 1 argument")?;
            let revoked = context.connect().await?.lease_revoke(LeaseRevokeRequest { id }).await;
            let revoked =
                revoked.map_err(|error| Failure::from(error).with_context("failed to revoke lease"))?;
            context.show(&Output::Revoke(id, revoked))
        }
        Lease::Timetolive { words, keys } => {
            let id = ids::lease_argument(&words, "lease timetolive command needs lease ID as argument")?;
            let request = LeaseTimeToLiveRequest { id, keys };
            let response = context.connect().await?.lease_time_to_live(request).await;
            context.show(&Output::TimeToLive(response.map_err(connection_failure)?, keys))
        }
        Lease::List { long: true } => long_list::run(context).await,
        Lease::List { long: false } => {
            let client = context.connect_without_leader().await?;
            let response = client.lease_leases(LeaseLeasesRequest {}).await;
            context.show(&Output::Leases(response.map_err(connection_failure)?))
        }
        Lease::KeepAlive { words, once } => keep_alive(context, &words, once).await,
    }
}

/// Converts an error of `lease timetolive`, `list` or `keep-alive`. For these commands, etcd's etcdctl always
/// exits with the status for connection errors.
fn connection_failure(error: client::Error) -> Failure {
    Failure { status: ExitReason::Connection as u8, ..error.into() }
}

async fn keep_alive(context: &Context, words: &[OsString], once: bool) -> Result<(), Failure> {
    let id = ids::lease_argument(words, "lease keep-alive command needs lease ID as argument")?;
    if once {
        let client = context.connect_without_leader().await?;
        let response = client.keep_alive_once(id).await.map_err(connection_failure)?;
        return context.show(&Output::KeepAlive(response));
    }
    let client = context.connect_for_long_job().await?;
    let mut kept = client.keep_alive(id).await.map_err(connection_failure)?;
    loop {
        match kept.next().await {
            Some(Ok(response)) => context.show(&Output::KeepAlive(response))?,
            Some(Err(client::Error::LeaseGone { .. })) | None => break,
            Some(Err(error)) => return Err(connection_failure(error)),
        }
    }
    if context.is_simple() {
        context::print(format!("lease {id:016x} expired or revoked.\n"))
    } else {
        Ok(())
    }
}
