//! The commands `archive status` and `archive check`.

use client::Client;
use proto::etcdserverpb::{Member, MemberListRequest};
use proto::keelson::v1::{
    ArchiveCheck, ArchiveCheckRequest, ArchiveStatusRequest, ArchiveStatusResponse, Mark,
};
use serde_json::{Value, json};
use tonic::Code;

use super::context::{self, Context};
use super::members;
use crate::arguments::Archive;
use crate::failure::{Failure, Status};
use crate::output::{Format, size};

pub async fn run(context: &Context, command: Archive) -> Result<(), Failure> {
    if !matches!(context.style.format, Format::Simple | Format::Json) {
        return Err(Failure::new(Status::Feature, context.style.format.unsupported()));
    }
    let client = context.connect_without_leader().await?;
    let (endpoint, status, members) = find_archiver(&client).await?;
    let (text, json, is_fine) = match command {
        Archive::Status => {
            let has_passed = status
                .last_check
                .as_ref()
                .is_none_or(|check| check.failure.is_empty());
            (
                status_text(&status, &members),
                status_json(&status),
                has_passed && status.problems.is_empty(),
            )
        }
        Archive::Check => {
            let client = context
                .connect_to(vec![endpoint], context.long_job_timeout().is_some())
                .await?;
            let check = client.archive_check(ArchiveCheckRequest {}).await?;
            (
                format!("The check {}\n", check_text(&check)),
                check_json(&check),
                check.failure.is_empty(),
            )
        }
    };
    context::print(
        if context.is_simple() {
            text
        } else {
            format!("{json}\n")
        }
        .as_bytes(),
    )?;
    is_fine.then_some(()).ok_or(Failure::silent(Status::Error as u8))
}

/// Returns the endpoint and the report of the member that uploads, or else of any with an archive.
async fn find_archiver(client: &Client) -> Result<(String, ArchiveStatusResponse, Vec<Member>), Failure> {
    let members = client
        .member_list(MemberListRequest { linearizable: false })
        .await
        .map(|list| list.members);
    let endpoints: Vec<(u64, String)> = match members::find(client).await {
        Ok((found, _)) => found
            .into_iter()
            .filter_map(|it| Some((it.member.id, it.found.ok()?.endpoint)))
            .collect(),
        // A learner lists no members.
        Err(_) => client
            .endpoints()
            .into_iter()
            .map(|endpoint| (0, endpoint))
            .collect(),
    };
    let (mut found, mut failure) = (None, None);
    for (id, endpoint) in endpoints {
        match client
            .at(&endpoint)?
            .archive_status(ArchiveStatusRequest {})
            .await
        {
            Ok(status) if found.is_none() || status.uploader == id => found = Some((endpoint, status)),
            Err(client::Error::Server {
                code: Code::Unimplemented | Code::FailedPrecondition,
                ..
            })
            | Ok(_) => {}
            Err(error) => failure = Some(error),
        }
    }
    match (found, failure) {
        (Some((endpoint, status)), _) => Ok((endpoint, status, members.unwrap_or_default())),
        (None, Some(error)) => Err(error.into()),
        (None, None) => Err(
            Failure::new(Status::Error, "no member that responds has an archive")
                .advice("Start members of Keelson with --archive-url."),
        ),
    }
}

fn status_text(status: &ArchiveStatusResponse, members: &[Member]) -> String {
    let mark = |it: Option<Mark>| {
        it.map(|it| format!("{} (revision {})", moment::format(it.secs), it.revision))
            .unwrap_or_default()
    };
    let mut rows = vec![("URL", status.url.clone()), ("History", status.history.clone())];
    for (number, span) in status.spans.iter().enumerate() {
        let name = if number == 0 { "Restores" } else { "After a gap" };
        rows.push((name, format!("{} to {}", mark(span.first), mark(span.last))));
    }
    if status.spans.is_empty() {
        rows.push(("Restores", "nothing yet".to_owned()));
    }
    let uploader = members.iter().find(|member| member.id == status.uploader);
    let revisions = if status.lag_revisions == 1 {
        "revision"
    } else {
        "revisions"
    };
    rows.extend([
        (
            "Lag",
            format!("{} {revisions}, {} s", status.lag_revisions, status.lag_secs),
        ),
        (
            "Size",
            format!("{} in {} objects", size(status.bytes), status.objects),
        ),
        (
            "Uploader",
            uploader.map_or("unknown".to_owned(), |member| member.name.clone()),
        ),
        (
            "Last check",
            status
                .last_check
                .as_ref()
                .map_or("none yet".to_owned(), check_text),
        ),
    ]);
    rows.extend(status.problems.iter().map(|problem| ("Problem", problem.clone())));
    rows.retain(|(_, value)| !value.is_empty());
    rows.iter()
        .map(|(name, value)| format!("{:13}{value}\n", format!("{name}:")))
        .collect()
}

fn check_text(check: &ArchiveCheck) -> String {
    let when = format!("{} (revision {})", moment::format(check.secs), check.revision);
    match check.failure.as_str() {
        "" => format!("passed at {when}"),
        failure => format!("failed at {when}: {failure}. A new base follows."),
    }
}

fn status_json(status: &ArchiveStatusResponse) -> Value {
    let mark = |it: Option<Mark>| it.map(|it| json!({ "secs": it.secs, "revision": it.revision }));
    json!({
        "url": status.url,
        "history": status.history,
        "spans": status.spans.iter().map(|it| json!({ "first": mark(it.first), "last": mark(it.last) })).collect::<Vec<_>>(),
        "lag_revisions": status.lag_revisions,
        "lag_secs": status.lag_secs,
        "bytes": status.bytes,
        "objects": status.objects,
        "uploader": format!("{:x}", status.uploader),
        "last_check": status.last_check.as_ref().map(check_json),
        "problems": status.problems,
    })
}

fn check_json(check: &ArchiveCheck) -> Value {
    json!({ "secs": check.secs, "revision": check.revision, "failure": check.failure })
}
