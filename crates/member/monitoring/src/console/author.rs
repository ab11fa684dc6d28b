//! Serves the time and the author of a revision, as far as this member knows them. As on the client port, the
//! time is for every user, and the author only for root.

use std::time::Duration;

use auth::Principal;
use connections::response::HttpResponse;
use console_page::{ChangeAuthor, Origin, Query};
use http::request::Parts;

use super::Console;
use crate::response::json;

/// A revision gets its time when its second has ended. It is polled for a little longer than that.
const TIME_POLL_INTERVAL: Duration = Duration::from_millis(250);
const TIME_POLLS_MAX: u32 = 6;

pub(crate) async fn respond(console: &Console, request: &Parts, caller: &Principal) -> HttpResponse {
    let revision = Query::of(&request.uri).number("revision");
    let newest_mark = || console.times.timeline.lock().marks().next_back();
    for _ in 0..TIME_POLLS_MAX {
        if newest_mark().is_some_and(|mark| mark.revision >= revision) {
            break;
        }
        tokio::time::sleep(TIME_POLL_INTERVAL).await;
    }
    let time = console.times.time_of(revision).map(|time| time.into_inner().into());

    let needs_root = console.replica.status.auth().require_root(caller).is_err();
    let authors = console.replica.authors.lock();
    let author = authors.of(revision);
    let user = author.as_ref().map(|author| author.user).filter(|user| !user.is_empty());
    let lease_ended = author.as_ref().is_some_and(|author| author.is_lease_end);
    json(&Origin { time, author: (!needs_root).then(|| ChangeAuthor::new(user, lease_ended)), needs_root })
}
