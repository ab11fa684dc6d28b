//! `endpoint refetch` and `endpoint keep`: an operator's decisions about the data of a member.

use std::ffi::OsString;

use proto::keelson::v1::{KeepResponse, RefetchRequest};

use super::context::{self, Context};
use super::ids;
use crate::failure::Failure;

pub async fn refetch(
    context: &Context,
    endpoints: Vec<String>,
    from: Option<OsString>,
) -> Result<(), Failure> {
    let Some(from) = &from else {
        let failure = Failure::arguments("endpoint refetch needs --from");
        return Err(failure.advice("Set it to the name of a member that has the right data."));
    };
    let [endpoint] = &endpoints[..] else {
        let failure =
            Failure::arguments("this replaces the data of one member, but there are several endpoints");
        return Err(failure.advice("Set --endpoints to the member with the wrong data."));
    };
    let client = context.connect_to(vec![endpoint.clone()], true).await?;
    let donor = ids::member_argument(&client, from).await?;
    client.refetch(RefetchRequest { donor }).await?;
    let text = format!(
        "{endpoint} fetches the state of member {donor:x}, and moves its own store aside. It serves again when it has all \
         data; `etcdctl endpoint status` then shows whether it still differs.\n"
    );
    context::print(text.as_bytes())
}

pub fn show_kept(responses: &[(String, KeepResponse)]) -> Result<(), Failure> {
    responses.iter().try_for_each(|(endpoint, response)| {
        let ids: Vec<String> = response.dismissed.iter().map(|id| format!("{id:x}")).collect();
        let text = match &ids[..] {
            [] => format!("{endpoint} meets no other history; nothing was changed\n"),
            _ => format!(
                "{endpoint} keeps its history, and ignores that of {}\n",
                ids.join(", ")
            ),
        };
        context::print(text.as_bytes())
    })
}
