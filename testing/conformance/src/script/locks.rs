//! Script commands for the services `v3lockpb.Lock` and `v3electionpb.Election`.
//!
//! | command | call |
//! |---|---|
//! | `lock NAME`, `unlock KEY` | Lock; `lease=ID` |
//! | `campaign NAME [VALUE]`, `leader NAME` | Election; `lease=ID` |
//! | `proclaim [NAME KEY REV VALUE]`, `resign [NAME KEY REV]` | Election, with the leader's key; without arguments, the request has none |
//! | `waiting WAITER lock …`, `waiting WAITER campaign …` | the same calls, without waiting for the response |
//! | `returned WAITER`, `cancel WAITER` | waits for that response; cancels the call |
//! | `observe OBSERVER NAME`, `leaders OBSERVER COUNT` | Election.Observe; prints the next leaders |
//!
//! A key ends with the ID of its lease in hexadecimal. An ID that the server chose is printed as `L1` and so
//! on.

use std::collections::HashMap;

use bytes::Bytes;
use goldenscript::Command;
use grpc::v3electionpb::election_client::ElectionClient;
use grpc::v3lockpb::lock_client::LockClient;
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::{Response, Status};

use crate::script::requests::{Args, ScriptError};
use crate::script::responses::{IdNames, ResponseText, Show, quoted};
use crate::script::session::within;
use crate::script::token::AuthChannel;

/// The highest number of leaders that wait to be printed. Scripts have only a few.
const LEADERS_MAX: usize = 100;

/// Clients of the two services, and the calls that have not returned yet.
#[derive(Debug)]
pub struct LockClients {
    lock: LockClient<AuthChannel>,
    election: ElectionClient<AuthChannel>,
    waiters: HashMap<String, JoinHandle<Result<QueueResponse, Status>>>,
    observers: HashMap<String, mpsc::Receiver<Result<LeaderResponse, Status>>>,
}

/// The response to a call that waits in a queue.
#[derive(Debug)]
enum QueueResponse {
    Lock(LockResponse),
    Campaign(CampaignResponse),
}

impl LockClients {
    pub fn new(lock: LockClient<AuthChannel>, election: ElectionClient<AuthChannel>) -> Self {
        LockClients { lock, election, waiters: HashMap::new(), observers: HashMap::new() }
    }

    /// Runs a command. Returns `None` if it is not one of these.
    pub async fn step(
        &mut self,
        command: &Command,
        names: &mut IdNames,
    ) -> Option<Result<String, ScriptError>> {
        let out = match &*command.name {
            "lock" | "campaign" => self.call(command, names).await,
            "waiting" => self.wait(command, names),
            "returned" => self.response(command, names).await,
            "cancel" => self.cancel(command, names),
            "observe" => self.observe(command, names),
            "leaders" => self.leaders(command, names).await,
            "unlock" | "proclaim" | "leader" | "resign" => self.simple(command, names).await,
            _ => return None,
        };
        Some(out)
    }

    async fn call(&mut self, command: &Command, names: &mut IdNames) -> Result<String, ScriptError> {
        let mut args = Args::new(command, names);
        let call = self.start(&command.name, &mut args)?;
        args.end()?;
        let response = within(async { call.await.map_err(join_error)? }).await?;
        Ok(print(&command.name, names, &response))
    }

    fn wait(&mut self, command: &Command, names: &IdNames) -> Result<String, ScriptError> {
        let mut args = Args::new(command, names);
        let waiter = args.word()?.to_owned();
        let call = args.word()?;
        let call = self.start(call, &mut args)?;
        args.end()?;
        self.waiters.insert(waiter, call);
        Ok("waiting: begun".to_owned())
    }

    /// Starts a call that waits in a queue.
    fn start(
        &self,
        call: &str,
        args: &mut Args<'_>,
    ) -> Result<JoinHandle<Result<QueueResponse, Status>>, ScriptError> {
        let (name, lease) = (args.bytes()?, args.lease_option("lease")?);
        if call == "lock" {
            let mut client = self.lock.clone();
            return Ok(tokio::spawn(async move {
                let locked = client.lock(LockRequest { name, lease }).await?;
                Ok(QueueResponse::Lock(locked.into_inner()))
            }));
        }
        let value = optional_bytes(args);
        let mut client = self.election.clone();
        Ok(tokio::spawn(async move {
            let won = client.campaign(CampaignRequest { name, lease, value }).await?;
            Ok(QueueResponse::Campaign(won.into_inner()))
        }))
    }

    async fn response(&mut self, command: &Command, names: &mut IdNames) -> Result<String, ScriptError> {
        let waiter = self.waiter(command, names)?;
        let response = within(async { waiter.await.map_err(join_error)? }).await?;
        Ok(print(&command.name, names, &response))
    }

    fn cancel(&mut self, command: &Command, names: &IdNames) -> Result<String, ScriptError> {
        self.waiter(command, names)?.abort();
        Ok("cancel: done".to_owned())
    }

    fn waiter(
        &mut self,
        command: &Command,
        names: &IdNames,
    ) -> Result<JoinHandle<Result<QueueResponse, Status>>, ScriptError> {
        let mut args = Args::new(command, names);
        let waiter = args.word()?;
        args.end()?;
        self.waiters.remove(waiter).ok_or_else(|| "no such waiter".into())
    }

    async fn simple(&mut self, command: &Command, names: &IdNames) -> Result<String, ScriptError> {
        let mut args = Args::new(command, names);
        let name = &*command.name;
        match name {
            "unlock" => {
                let key = args.bytes()?;
                args.end()?;
                let unlocked = within(self.lock.unlock(UnlockRequest { key })).await?;
                Ok(ResponseText::of(name, names, &unlocked.map(Response::into_inner)))
            }
            "leader" => {
                let request = LeaderRequest { name: args.bytes()? };
                args.end()?;
                let leader = within(self.election.leader(request)).await?;
                Ok(ResponseText::of(name, names, &leader.map(Response::into_inner)))
            }
            "resign" => {
                let leader = leader_key(&mut args)?;
                args.end()?;
                let resigned = within(self.election.resign(ResignRequest { leader })).await?;
                Ok(ResponseText::of(name, names, &resigned.map(Response::into_inner)))
            }
            _ => {
                let leader = leader_key(&mut args)?;
                let value = optional_bytes(&mut args);
                args.end()?;
                let proclaimed = within(self.election.proclaim(ProclaimRequest { leader, value })).await?;
                Ok(ResponseText::of(name, names, &proclaimed.map(Response::into_inner)))
            }
        }
    }

    /// Starts an observer. The real server sends nothing before the first leader, so a separate task waits
    /// for its response.
    fn observe(&mut self, command: &Command, names: &IdNames) -> Result<String, ScriptError> {
        let mut args = Args::new(command, names);
        let (observer, name) = (args.word()?.to_owned(), args.bytes()?);
        args.end()?;
        let (seen, leaders) = mpsc::channel(LEADERS_MAX);
        let mut client = self.election.clone();
        tokio::spawn(async move {
            let mut stream = match client.observe(LeaderRequest { name }).await {
                Ok(stream) => stream.into_inner(),
                Err(status) => return drop(seen.send(Err(status)).await),
            };
            while let Some(leader) = stream.message().await.transpose() {
                if seen.send(leader).await.is_err() {
                    return;
                }
            }
        });
        self.observers.insert(observer, leaders);
        Ok("observe: begun".to_owned())
    }

    async fn leaders(&mut self, command: &Command, names: &IdNames) -> Result<String, ScriptError> {
        let mut args = Args::new(command, names);
        let (observer, count) = (args.word()?, args.parsed::<usize>()?);
        args.end()?;
        let leaders = self.observers.get_mut(observer).ok_or("no such observer")?;
        let mut seen = Vec::new();
        while seen.len() < count {
            let next = within(async {
                let next = leaders.recv().await;
                next.unwrap_or_else(|| Err(Status::ok("the stream has ended")))
            });
            seen.push(next.await?);
        }
        let mut out = ResponseText::new("leaders", names);
        out.lines(&seen, |out, leader| leader.show(out));
        Ok(out.finish())
    }
}

fn join_error(error: tokio::task::JoinError) -> Status {
    Status::internal(error.to_string())
}

fn optional_bytes(args: &mut Args<'_>) -> Bytes {
    args.optional().map(crate::script::requests::bytes).unwrap_or_default()
}

fn leader_key(args: &mut Args<'_>) -> Result<Option<LeaderKey>, ScriptError> {
    let Some(name) = args.optional() else {
        return Ok(None);
    };
    Ok(Some(LeaderKey {
        name: crate::script::requests::bytes(name),
        key: args.bytes()?,
        rev: args.parsed()?,
        lease: args.lease_option("lease")?,
    }))
}

/// Prints a response. If it contains a new lease that the server chose, the lease gets a name.
fn print(call: &str, names: &mut IdNames, response: &Result<QueueResponse, Status>) -> String {
    let key = match response {
        Ok(QueueResponse::Lock(locked)) => Some(&locked.key),
        Ok(QueueResponse::Campaign(won)) => won.leader.as_ref().map(|leader| &leader.key),
        Err(_) => None,
    };
    // IDs that scripts choose are small.
    const CHOSEN_MAX: i64 = 1 << 20;
    if let Some((_, lease)) = key.and_then(|key| split(key))
        && lease > CHOSEN_MAX
        && !names.leases.contains(&lease)
    {
        names.leases.push(lease);
    }
    let mut out = ResponseText::new(call, names);
    match response {
        Ok(QueueResponse::Lock(locked)) => locked.show(&mut out),
        Ok(QueueResponse::Campaign(won)) => won.show(&mut out),
        Err(status) => status.show(&mut out),
    }
    out.finish()
}

/// Splits a key into the name and the lease ID.
fn split(key: &[u8]) -> Option<(&[u8], i64)> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    let lease = std::str::from_utf8(&key[slash + 1..]).ok()?;
    Some((&key[..slash], i64::from_str_radix(lease, 16).ok()?))
}

fn show_key(out: &mut ResponseText<'_>, key: &[u8]) {
    match split(key) {
        Some((name, lease)) => {
            let lease = out.names().lease(lease);
            out.field("key", format_args!("{}/{lease}", quoted(name)));
        }
        None => out.field("key", quoted(key)),
    }
}

impl Show for LockResponse {
    fn show(&self, out: &mut ResponseText<'_>) {
        out.header(&self.header);
        show_key(out, &self.key);
    }
}

impl Show for UnlockResponse {
    fn show(&self, out: &mut ResponseText<'_>) {
        out.header(&self.header);
    }
}

impl Show for CampaignResponse {
    fn show(&self, out: &mut ResponseText<'_>) {
        out.header(&self.header);
        let Some(leader) = &self.leader else {
            return out.word("no leader");
        };
        out.field("name", quoted(&leader.name));
        show_key(out, &leader.key);
        out.number("rev", leader.rev);
        let lease = out.names().lease(leader.lease);
        out.field("lease", lease);
    }
}

impl Show for LeaderResponse {
    fn show(&self, out: &mut ResponseText<'_>) {
        out.header(&self.header);
        match &self.kv {
            Some(kv) => kv.show(out),
            None => out.word("no leader"),
        }
    }
}

impl Show for ProclaimResponse {
    fn show(&self, out: &mut ResponseText<'_>) {
        out.header(&self.header);
    }
}

impl Show for ResignResponse {
    fn show(&self, out: &mut ResponseText<'_>) {
        out.header(&self.header);
    }
}
