//! Runs a script on a server or a cluster.
//!
//! Commands for single calls are in [`crate::script::requests`], those for locks and elections in
//! [`crate::script::locks`], those for JSON in [`crate::script::json`], and those that print headers and
//! trailers in [`crate::script::wire`]. The others are:
//!
//! | command | what it does |
//! |---|---|
//! | `start [FLAG=VALUE…]` | starts a server without data; every script begins with this |
//! | `restart`, `crash` | ends it with SIGTERM or SIGKILL, and starts it again with its data |
//! | `stop`, `resume` | ends it with SIGTERM and prints the exit status; starts it again |
//! | `fill PREFIX COUNT [VALUE]` | puts PREFIX0000 and so on, and prints the last response |
//! | `events STREAM COUNT` | prints the next events of a Watch stream by watch ID, however they were batched |
//! | `responses STREAM COUNT` | prints its next complete responses |
//! | `fragments STREAM COUNT` | takes the next events, and prints whether they came in fragments |
//! | `half_close STREAM`, `unwatch STREAM` | ends the requests of a stream; cancels it |
//! | `snapshot` | checks the response of Maintenance.Snapshot: sizes, remaining bytes, checksum, bbolt's magic number |
//! | `health_check SERVICE`, `health_list` | grpc.health.v1 |
//! | `unknown /SERVICE/METHOD` | a unary call with an empty message |
//! | `http METHOD PATH` | an HTTP request; `port=metrics` or `peer`, `body=…`, `print=head`, `print=sorted` |
//! | `metrics NAME…` | prints the samples of these metrics |
//! | `start members=3 [FLAG=VALUE…]` | starts a cluster, see below |
//! | `join`, `exited` | starts a member that was added; waits until a removed member has ended |
//! | `wait TEXT`, `until TEXT` | repeats the next command while, or until, its response contains TEXT: some rules depend on how many seconds members have been connected |
//! | `authenticate NAME PASSWORD`, `as NAME` | logs in; makes the following calls as this user, or as `nobody`; `token=TEXT` sends that token instead, `key=authorization` in that metadata; `token=true key=hasleader` requires a leader |
//! | `> etcdctl …`, `> etcdutl …` | runs the tool; `<<< "…"` is its standard input |
//!
//! In a cluster, the first member is the leader. Commands go to it, or with the prefix `m2:` to another
//! member. Names of addresses end with the member's number: `PEER4` is the address for a fourth member.

use std::collections::HashMap;
use std::error::Error;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream;
use goldenscript::{Argument, Command, Context};
use grpc::etcdserverpb::auth_client::AuthClient;
use grpc::etcdserverpb::cluster_client::ClusterClient;
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::lease_client::LeaseClient;
use grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use grpc::etcdserverpb::watch_client::WatchClient;
use grpc::grpc::health::v1::health_client::HealthClient;
use grpc::v3electionpb::election_client::ElectionClient;
use grpc::v3lockpb::lock_client::LockClient;
use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::*;
use sha2::{Digest, Sha256};
use testkit::ports::Ports;
use testkit::server::MemberConfig;
use testkit::tools::Tools;
use testkit::{Cluster, Server, eventually, http};
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use crate::script::compare::Step;
use crate::script::json::JsonClient;
use crate::script::locks::LockClients;
use crate::script::requests::{self, Args, Call, ScriptError};
use crate::script::responses::{IdNames, ResponseText, Show};
use crate::script::token::{AuthChannel, TokenInterceptor};
use crate::script::watch_stream::WatchStream;
use crate::script::{tool, wire};

/// The timeout for a response. Only the expiry of a lease takes longer than a second.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The time after which `wait` stops repeating a command. Ten seconds are usual.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause before `wait` repeats a command.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Larger responses are not fragments: the script about fragments allows the server to send 1.5 MB at once.
const FRAGMENT_MAX: usize = 1_600_000;

#[derive(Debug)]
pub struct Run {
    /// The calls with their responses.
    pub steps: Vec<Step>,
    /// The script with these responses. An error if the script is wrong, or if the server does not start,
    /// does not respond, or sends something invalid.
    pub recording: Result<String, String>,
}

/// Runs a script on a new server or cluster.
pub fn run(tools: &Tools, binary: &Path, script: &str) -> Run {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let mut session = Session {
        runtime: runtime.expect("the machine has a file descriptor left"),
        tools: tools.clone(),
        binary: binary.to_owned(),
        running: Vec::new(),
        spare: Vec::new(),
        flags: Vec::new(),
        wait_text: None,
        steps: Vec::new(),
    };
    let recording = goldenscript::generate(&mut session, script).map_err(|e| e.to_string());
    Run { steps: session.steps, recording }
}

#[derive(Debug)]
struct Session {
    runtime: Runtime,
    tools: Tools,
    binary: PathBuf,
    /// The members. Most scripts have one.
    running: Vec<RunningServer>,
    /// The ports for members that are added later.
    spare: Vec<Ports>,
    /// The flags of all members.
    flags: Vec<String>,
    /// The text of `wait` or `until`, and whether the next response should contain it.
    wait_text: Option<(String, bool)>,
    steps: Vec<Step>,
}

/// The number of members that a script may add.
const SPARE_MEMBERS: usize = 3;

impl goldenscript::Runner for Session {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, ScriptError> {
        let out = self.run_until_settled(command, context.prefix.as_deref())?;
        self.steps.push(Step {
            call: command.to_string(),
            tags: context.tags.clone(),
            response: out.clone(),
        });
        Ok(out)
    }
}

impl Session {
    /// Runs a command, and repeats it as `wait` or `until` says.
    fn run_until_settled(&mut self, command: &Command, member: Option<&str>) -> Result<String, ScriptError> {
        if let name @ ("wait" | "until") = &*command.name {
            self.wait_text = Some((Args::new(command, &IdNames::default()).parsed()?, name == "until"));
            return Ok(format!("{name}: done"));
        }
        let wait_text = self.wait_text.take();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let out = self.run_command(command, member)?;
            let settled = wait_text.as_ref().is_none_or(|(text, is_wanted)| out.contains(text) == *is_wanted);
            if settled || Instant::now() > deadline {
                return Ok(out);
            }
            self.runtime.block_on(async { tokio::time::sleep(POLL_INTERVAL).await });
        }
    }

    fn run_command(&mut self, command: &Command, member: Option<&str>) -> Result<String, ScriptError> {
        let at = match member {
            Some(name) => number(name)?,
            None => 0,
        };
        match &command.name[..] {
            "start" => return self.start(command),
            "join" => return self.join(at),
            _ => {}
        }
        let command = self.with_addresses(command);
        let running = self.running.get_mut(at).ok_or("no such member; a script begins with `start`")?;
        let out = match &command.name[..] {
            line if line.starts_with("etcd") => {
                self.runtime.block_on(tool::run(&self.tools, &running.server, &mut running.names, line))?
            }
            _ => self.runtime.block_on(running.step(&command))?,
        };
        let members = running.names.members.clone();
        for running in &mut self.running {
            running.names.members.clone_from(&members);
        }
        Ok(self.masked(out))
    }

    fn start(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = command.consume_args();
        let members = args.take_key("members").map(str::parse).transpose()?;
        let flags = command
            .args
            .iter()
            .filter(|argument| !matches!(argument, Argument::KeyValue(key, _) if key == "members"));
        self.flags = flags.map(flag).collect();
        self.running = match members {
            None => vec![self.runtime.block_on(RunningServer::start(&self.binary, &self.flags))?],
            Some(members) => {
                self.spare = (0..SPARE_MEMBERS).map(|_| Ports::free()).collect();
                self.runtime.block_on(RunningServer::start_cluster(&self.binary, &self.flags, members))?
            }
        };
        Ok("start: ready".to_owned())
    }

    /// Starts the member that was added last.
    fn join(&mut self, at: usize) -> Result<String, ScriptError> {
        if at != self.running.len() || self.spare.is_empty() {
            return Err(format!("the next member is m{}", self.running.len() + 1).into());
        }
        let ports = self.spare.remove(0);
        let joined = RunningServer::join(&self.binary, &self.flags, ports, &mut self.running);
        let joined = self.runtime.block_on(joined)?;
        self.running.push(joined);
        Ok("join: ready".to_owned())
    }

    /// Replaces the names of addresses in a command.
    fn with_addresses(&self, command: &Command) -> Command {
        let running = self.running.iter().map(|running| running.server.ports);
        let ports: Vec<_> = running.chain(self.spare.iter().copied()).collect();
        let address = |text: &str| {
            let ports = ports.iter().enumerate();
            ports.fold(text.to_owned(), |text, (number, ports)| {
                let name = format!("PEER{}", number + 1);
                text.replace(&name, &ports.at(ports.peer).to_string())
            })
        };
        let mut command = command.clone();
        command.name = address(&command.name);
        for argument in &mut command.args {
            if let Argument::Positional(text) | Argument::KeyValue(_, text) = argument {
                *text = address(text);
            }
        }
        command
    }

    /// Replaces addresses by their names, and sorts lines about members by these names.
    fn masked(&self, out: String) -> String {
        // Go's protobuf library decides at build time whether one or two blanks separate fields.
        let out = out.replace("  alarm:", " alarm:");
        if let [alone] = &self.running[..] {
            return alone.server.masked(&out, "");
        }
        let running = self.running.iter().enumerate();
        let out = running
            .fold(out, |out, (number, running)| running.server.masked(&out, &format!("{}", number + 1)));
        let spare = self.spare.iter().enumerate();
        let out = spare.fold(out, |out, (number, ports)| {
            ports.masked(&out, &format!("{}", self.running.len() + number + 1))
        });
        in_order(&out)
    }
}

/// Sorts lines that are about one member each. Tools print members in the order of their IDs or responses.
fn in_order(out: &str) -> String {
    let about_one = |line: &&str| {
        let rest = line.trim_start_matches([' ', '|', '!', '│']);
        line.starts_with("  ") && ["M", "CLIENT", "http://CLIENT"].iter().any(|name| rest.starts_with(name))
    };
    let mut sorted: Vec<_> = out.lines().filter(about_one).collect();
    sorted.sort_unstable();
    let mut sorted = sorted.into_iter();
    let lines = out.lines().map(|line| {
        if about_one(&line) { sorted.next().unwrap_or(line).to_owned() } else { entries_in_order(line) }
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Sorts the members in the output of `member add`.
fn entries_in_order(line: &str) -> String {
    const NAME: &str = "ETCD_INITIAL_CLUSTER=\"";
    let Some((before, entries)) = line.split_once(NAME) else {
        return line.to_owned();
    };
    let mut entries: Vec<_> = entries.trim_end_matches('"').split(',').collect();
    entries.sort_unstable();
    format!("{before}{NAME}{}\"", entries.join(","))
}

/// The index of a member, by its name.
fn number(name: &str) -> Result<usize, ScriptError> {
    let number = name.strip_prefix('m').and_then(|number| number.parse::<usize>().ok());
    let number = number.and_then(|number| number.checked_sub(1));
    number.ok_or_else(|| format!("no member {name}").into())
}

fn flag(argument: &Argument) -> String {
    match argument {
        Argument::KeyValue(name, value) => format!("--{name}={value}"),
        name => format!("--{name}"),
    }
}

/// A running server with its clients.
#[derive(Debug)]
struct RunningServer {
    server: Server,
    names: IdNames,
    clients: Clients,
    watches: HashMap<String, WatchStream>,
    json: JsonClient,
    /// The last token of each user.
    tokens: HashMap<String, String>,
}

/// A client of each service. All use one connection.
#[derive(Debug)]
struct Clients {
    channel: Channel,
    kv: KvClient<AuthChannel>,
    watch: WatchClient<AuthChannel>,
    lease: LeaseClient<AuthChannel>,
    cluster: ClusterClient<AuthChannel>,
    maintenance: MaintenanceClient<AuthChannel>,
    auth: AuthClient<AuthChannel>,
    locks: LockClients,
    token: TokenInterceptor,
    health: HealthClient<Channel>,
}

impl Clients {
    async fn connect(server: &Server) -> Result<Self, ScriptError> {
        let channel = Endpoint::from_shared(format!("http://{}", server.endpoint()))?.connect().await?;
        let token = TokenInterceptor::default();
        // Without this, tonic refuses responses larger than 4 MiB.
        const MAX: usize = i32::MAX as usize;
        Ok(Self {
            kv: KvClient::with_interceptor(channel.clone(), token.clone()).max_decoding_message_size(MAX),
            watch: WatchClient::with_interceptor(channel.clone(), token.clone())
                .max_decoding_message_size(MAX),
            lease: LeaseClient::with_interceptor(channel.clone(), token.clone()),
            cluster: ClusterClient::with_interceptor(channel.clone(), token.clone()),
            maintenance: MaintenanceClient::with_interceptor(channel.clone(), token.clone()),
            auth: AuthClient::with_interceptor(channel.clone(), token.clone()),
            locks: LockClients::new(
                LockClient::with_interceptor(channel.clone(), token.clone()),
                ElectionClient::with_interceptor(channel.clone(), token.clone()),
            ),
            health: HealthClient::new(channel.clone()),
            token,
            channel,
        })
    }
}

/// Makes a unary call with the request that the arguments describe.
macro_rules! unary {
    ($running:ident, $command:ident, $service:ident.$method:ident) => {{
        let mut args = Args::new($command, &$running.names);
        let request = Request::new(Call::read(&mut args)?);
        args.end()?;
        let response = within($running.clients.$service.$method(request)).await?;
        Ok($running.print($command, &response.map(Response::into_inner)))
    }};
}

/// Some responses depend on the cluster version, which a new cluster decides after it is ready. A leader that
/// has not reached all members yet begins with 3.0, as in etcd. Only the peer port shows that version.
async fn wait_for_cluster_version(server: &Server) -> Result<(), String> {
    eventually("the cluster version is decided", async || {
        let response = http::request(server.ports.at(server.ports.peer), "GET", "/version", "").await;
        let body = response.map_err(|error| error.to_string())?.body;
        let versions: serde_json::Value = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
        match versions["etcdcluster"].as_str() {
            None | Some("not_decided" | "3.0.0") => Err(format!("the versions are {versions}")),
            Some(_) => Ok(()),
        }
    })
    .await
}

impl RunningServer {
    async fn start(binary: &Path, flags: &[String]) -> Result<Self, ScriptError> {
        let server = Server::start(binary, flags).await?;
        wait_for_cluster_version(&server).await?;
        Self::connect(server).await
    }

    async fn connect(server: Server) -> Result<Self, ScriptError> {
        let mut clients = Clients::connect(&server).await?;
        let header = clients.maintenance.status(StatusRequest {}).await?.into_inner().header;
        let header = header.ok_or("a status without a header")?;
        let names = IdNames { cluster: header.cluster_id, member: header.member_id, ..IdNames::default() };
        Ok(Self {
            server,
            names,
            clients,
            watches: HashMap::new(),
            json: JsonClient::default(),
            tokens: HashMap::new(),
        })
    }

    /// Starts a cluster, and makes the first member the leader.
    async fn start_cluster(
        binary: &Path,
        flags: &[String],
        members: usize,
    ) -> Result<Vec<Self>, ScriptError> {
        let mut cluster = Cluster::start(&vec![binary; members], flags).await?;
        for server in cluster.iter() {
            wait_for_cluster_version(server).await?;
        }
        cluster.move_leader(0).await?;

        let mut running = Vec::new();
        for server in cluster.drain(..) {
            running.push(Self::connect(server).await?);
        }
        let ids: Vec<_> = running.iter().map(|running| running.names.member).collect();
        for running in &mut running {
            running.names.members.clone_from(&ids);
        }
        Ok(running)
    }

    /// Starts a member that was added to the cluster.
    async fn join(
        binary: &Path,
        flags: &[String],
        ports: Ports,
        others: &mut [Self],
    ) -> Result<Self, ScriptError> {
        let name = format!("m{}", others.len() + 1);
        let first = others.first_mut().ok_or("nobody to join")?;
        let list = first.clients.cluster.member_list(MemberListRequest::default()).await?;
        let entries = list.into_inner().members.into_iter().map(|member| {
            let name = if member.name.is_empty() { &name } else { &member.name };
            format!("{name}={}", member.peer_ur_ls.join(","))
        });
        let member = MemberConfig {
            initial_cluster: entries.collect::<Vec<_>>().join(","),
            joins: true,
            ..MemberConfig::discovered(&name, ports)
        };
        let members = first.names.members.clone();
        let mut server = Server::new(binary, flags, ports, member)?;
        server.launch().await?;
        let mut joined = Self::connect(server).await?;
        joined.names.members = members;
        Ok(joined)
    }

    fn print(&self, command: &Command, message: &impl Show) -> String {
        ResponseText::of(&command.name, &self.names, message)
    }

    async fn step(&mut self, command: &Command) -> Result<String, ScriptError> {
        let running = self;
        match command.name.as_str() {
            "put" => unary!(running, command, kv.put),
            "range" => unary!(running, command, kv.range),
            "range_stream" => running.range_stream(command).await,
            "delete" => unary!(running, command, kv.delete_range),
            "txn" => {
                let request = requests::txn(command, &running.names)?;
                let response = within(running.clients.kv.txn(request)).await?;
                Ok(running.print(command, &response.map(Response::into_inner)))
            }
            "compact" => unary!(running, command, kv.compact),
            "fill" => running.fill(command).await,

            "lease_grant" => running.lease_grant(command).await,
            "lease_revoke" => unary!(running, command, lease.lease_revoke),
            "lease_keep_alive" => running.lease_keep_alive(command).await,
            "lease_time_to_live" => unary!(running, command, lease.lease_time_to_live),
            "lease_leases" => unary!(running, command, lease.lease_leases),

            "watch" | "watch_cancel" | "watch_progress" => running.watch_request(command).await,
            "events" | "responses" | "fragments" => running.watch_responses(command).await,
            "half_close" | "unwatch" => running.watch_end(command),

            "alarm" => unary!(running, command, maintenance.alarm),
            "status" => unary!(running, command, maintenance.status),
            "hash_kv" => unary!(running, command, maintenance.hash_kv),
            "defragment" => unary!(running, command, maintenance.defragment),
            "move_leader" => unary!(running, command, maintenance.move_leader),
            "downgrade" => unary!(running, command, maintenance.downgrade),
            "snapshot" => running.snapshot().await,

            "member_list" => unary!(running, command, cluster.member_list),
            "member_add" => running.member_add(command).await,
            "member_remove" => unary!(running, command, cluster.member_remove),
            "member_update" => unary!(running, command, cluster.member_update),
            "member_promote" => unary!(running, command, cluster.member_promote),

            "auth_enable" => unary!(running, command, auth.auth_enable),
            "auth_disable" => unary!(running, command, auth.auth_disable),
            "auth_status" => unary!(running, command, auth.auth_status),
            "authenticate" => running.authenticate(command).await,
            "as" => running.call_as(command),
            "user_add" => unary!(running, command, auth.user_add),
            "user_get" => unary!(running, command, auth.user_get),
            "user_list" => unary!(running, command, auth.user_list),
            "user_delete" => unary!(running, command, auth.user_delete),
            "user_change_password" => unary!(running, command, auth.user_change_password),
            "user_grant_role" => unary!(running, command, auth.user_grant_role),
            "user_revoke_role" => unary!(running, command, auth.user_revoke_role),
            "role_add" => unary!(running, command, auth.role_add),
            "role_get" => unary!(running, command, auth.role_get),
            "role_list" => unary!(running, command, auth.role_list),
            "role_delete" => unary!(running, command, auth.role_delete),
            "role_grant_permission" => unary!(running, command, auth.role_grant_permission),
            "role_revoke_permission" => unary!(running, command, auth.role_revoke_permission),

            "health_check" => unary!(running, command, health.check),
            "health_list" => unary!(running, command, health.list),
            "unknown" => running.unknown(command).await,

            "http" => running.http(command).await,
            "wire" => wire::grpc(command, running.server.address(), &running.names).await,
            "wire_http" => wire::http(command, &running.server.ports, &running.names).await,
            "metrics" => running.metrics(command).await,

            "restart" | "crash" | "stop" | "resume" | "exited" => running.process(command).await,
            other => {
                let locks = &mut running.clients.locks;
                if let Some(out) = locks.step(command, &mut running.names).await {
                    return out;
                }
                let at = running.server.ports.at(running.server.ports.client);
                let out = running.json.step(command, at, &mut running.names).await;
                out.unwrap_or_else(|| Err(format!("no such command: {other}").into()))
            }
        }
    }

    /// Logs in, and remembers the token under the user's name.
    async fn authenticate(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let request = AuthenticateRequest::read(&mut args)?;
        args.end()?;
        let user = request.name.clone();
        let response = within(self.clients.auth.authenticate(request)).await?;
        let response = response.map(Response::into_inner);
        if let Ok(response) = &response {
            self.tokens.insert(user, response.token.clone());
        }
        Ok(self.print(command, &response))
    }

    /// Makes the following calls as a user who has logged in, without a token, or with any other token.
    fn call_as(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let (name, key) = (args.word()?, args.option::<String>("key")?);
        let given = args.option::<String>("token")?;
        args.end()?;
        let key = match &*key {
            "" => "token",
            "authorization" => "authorization",
            "hasleader" => "hasleader",
            other => return Err(format!("no token goes in {other}").into()),
        };
        let token = match (self.tokens.get(name), &*given) {
            (_, given) if !given.is_empty() => Some((key, given.parse()?)),
            (Some(token), _) => Some((key, token.parse()?)),
            (None, _) if name == "nobody" => None,
            (None, _) => return Err(format!("{name} has not signed in").into()),
        };
        self.clients.token.set_token(token);
        Ok("as: done".to_owned())
    }

    async fn member_add(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let request = MemberAddRequest::read(&mut args)?;
        args.end()?;
        let response = within(self.clients.cluster.member_add(request)).await?;
        let response = response.map(Response::into_inner);
        let added = response.as_ref().ok().and_then(|response| response.member.as_ref());
        self.names.members.extend(added.map(|member| member.id));
        Ok(self.print(command, &response))
    }

    async fn range_stream(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let request = RangeRequest::read(&mut args)?;
        args.end()?;
        let whole = within(async {
            let mut chunks = self.clients.kv.range_stream(request).await?.into_inner();
            let mut whole = RangeResponse::default();
            while let Some(chunk) = chunks.message().await? {
                // Only the last chunk has the numbers, so the chunks are merged.
                let _ = whole.merge(chunk.range_response.unwrap_or_default().encode_to_vec().as_slice());
            }
            Ok::<_, Status>(whole)
        });
        let whole = whole.await?;
        Ok(self.print(command, &whole))
    }

    async fn fill(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let (prefix, count) = (args.bytes()?, args.parsed::<u32>()?);
        let value = Bytes::copy_from_slice(args.optional().unwrap_or("").as_bytes());
        args.end()?;
        let mut last = Err(Status::invalid_argument("nothing to put"));
        for number in 0..count {
            let key = [&prefix[..], format!("{number:04}").as_bytes()].concat().into();
            let request = PutRequest { key, value: value.clone(), ..PutRequest::default() };
            last = within(self.clients.kv.put(request)).await?.map(Response::into_inner);
            if last.is_err() {
                break;
            }
        }
        Ok(self.print(command, &last))
    }

    async fn lease_grant(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let request = LeaseGrantRequest::read(&mut args)?;
        args.end()?;
        let server_chooses = request.id == 0;
        let response = within(self.clients.lease.lease_grant(request)).await?.map(Response::into_inner);
        if let (true, Ok(granted)) = (server_chooses, &response) {
            self.names.leases.push(granted.id);
        }
        Ok(self.print(command, &response))
    }

    async fn lease_keep_alive(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let mut requests = Vec::new();
        for _ in &command.args {
            requests.push(LeaseKeepAliveRequest { id: args.lease()? });
        }
        let responses = within(async {
            let mut stream = self.clients.lease.lease_keep_alive(stream::iter(requests)).await?.into_inner();
            let mut responses = Vec::new();
            while let Some(response) = stream.message().await? {
                responses.push(response);
            }
            Ok::<_, Status>(responses)
        });
        let mut out = ResponseText::new(&command.name, &self.names);
        match responses.await? {
            Ok(responses) => out.lines(&responses, |out, response| response.show(out)),
            Err(status) => status.show(&mut out),
        }
        Ok(out.finish())
    }

    async fn watch_request(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let name = args.word()?;
        let request = match command.name.as_str() {
            "watch" => RequestUnion::CreateRequest(WatchCreateRequest::read(&mut args)?),
            "watch_cancel" => RequestUnion::CancelRequest(WatchCancelRequest { watch_id: args.parsed()? }),
            _ => RequestUnion::ProgressRequest(WatchProgressRequest {}),
        };
        args.end()?;
        let creates = matches!(request, RequestUnion::CreateRequest(_));
        let watch =
            self.watches.entry(name.to_owned()).or_insert_with(|| WatchStream::open(&self.clients.watch));
        watch.send(request)?;
        if !creates {
            return Ok(format!("{}: sent", command.name));
        }
        let response = watch.response().await?;
        Ok(self.print(command, &response))
    }

    async fn watch_responses(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let (name, count) = (args.word()?, args.parsed::<usize>()?);
        args.end()?;
        let watch = self.watches.get_mut(name).ok_or("no such watch")?;
        let mut out = ResponseText::new(&command.name, &self.names);
        if command.name == "fragments" {
            let (fragmented, largest) = watch.fragments(count).await?;
            out.field("fragmented", fragmented);
            out.field("large", largest > FRAGMENT_MAX);
        } else if command.name == "responses" {
            let mut responses = Vec::new();
            while responses.len() < count {
                responses.push(watch.response().await?);
            }
            out.lines(&responses, |out, response| response.show(out));
        } else {
            let mut events = Vec::new();
            while events.len() < count {
                events.push(watch.event().await?);
            }
            // Events are ordered only within a watcher.
            events.sort_by_key(|(watch_id, _)| *watch_id);
            out.lines(&events, |out, (watch_id, event)| {
                out.word(format_args!("{watch_id}:"));
                event.show(out);
            });
        }
        Ok(out.finish())
    }

    fn watch_end(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let name = args.word()?;
        args.end()?;
        if command.name == "unwatch" {
            self.watches.remove(name).ok_or("no such watch")?;
        } else {
            self.watches.get_mut(name).ok_or("no such watch")?.half_close();
        }
        Ok(format!("{}: done", command.name))
    }

    async fn snapshot(&mut self) -> Result<String, ScriptError> {
        let chunks = within(async {
            let mut stream = self.clients.maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
            let mut chunks = Vec::new();
            while let Some(chunk) = stream.message().await? {
                chunks.push(chunk);
            }
            Ok::<_, Status>(chunks)
        });
        let mut out = ResponseText::new("snapshot", &self.names);
        match chunks.await? {
            Ok(chunks) => print_snapshot(&chunks, &mut out),
            Err(status) => status.show(&mut out),
        }
        Ok(out.finish())
    }

    async fn unknown(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let path = args.word()?.parse()?;
        args.end()?;
        let mut client = tonic::client::Grpc::new(self.clients.channel.clone());
        client.ready().await?;
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let response = within(client.unary(Request::new(()), path, codec)).await?;
        Ok(match response {
            Ok(_) => "unknown: success".into(),
            Err(status) => self.print(command, &status),
        })
    }

    async fn http(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut args = Args::new(command, &self.names);
        let (method, path) = (args.word()?, args.word()?);
        let port = match &*args.option::<String>("port")? {
            "" => self.server.ports.client,
            "metrics" => self.server.ports.metrics,
            "peer" => self.server.ports.peer,
            other => return Err(format!("no port {other}").into()),
        };
        let (body, print) = (args.option::<String>("body")?, args.option::<String>("print")?);
        args.end()?;
        let at = self.server.ports.at(port);
        let response = timeout(RESPONSE_TIMEOUT, http::request(at, method, path, &body)).await??;
        let mut out = ResponseText::new("http", &self.names);
        out.word(&response.status);
        let heads = ["content-type", "x-content-type-options", "allow", "access-control-allow-origin"];
        let heads: Vec<_> = heads.iter().filter_map(|name| Some((name, response.header(name)?))).collect();
        out.lines(&heads, |out, (name, value)| out.word(format_args!("{name}: {value}")));
        let body = String::from_utf8_lossy(&response.body);
        let mut lines: Vec<_> = body.split_inclusive('\n').collect();
        match &*print {
            "head" => lines.clear(),
            "sorted" => lines.sort(),
            _ => {}
        }
        out.lines(&lines, |out, line| out.word(format_args!("{line:?}")));
        Ok(out.finish())
    }

    async fn metrics(&mut self, command: &Command) -> Result<String, ScriptError> {
        let names = Args::new(command, &self.names).words();
        let response = timeout(
            RESPONSE_TIMEOUT,
            http::request(self.server.ports.at(self.server.ports.metrics), "GET", "/metrics", ""),
        )
        .await??;
        let body = String::from_utf8_lossy(&response.body);
        let mut samples: Vec<_> = body
            .lines()
            .filter(|line| names.iter().any(|name| line.split([' ', '{']).next() == Some(name)))
            .filter_map(|line| line.rsplit_once(' '))
            // One server prints 2e+09 where another prints all digits.
            .map(|(sample, value)| (sample, value.parse().unwrap_or(f64::NAN)))
            .collect();
        samples.sort_by_key(|(sample, _)| *sample);
        let mut out = ResponseText::new("metrics", &self.names);
        out.lines(&samples, |out, (sample, value)| out.word(format_args!("{sample} {value}")));
        Ok(out.finish())
    }

    async fn process(&mut self, command: &Command) -> Result<String, ScriptError> {
        Args::new(command, &self.names).end()?;
        self.watches.clear();
        self.json = JsonClient::default();
        let end = match command.name.as_str() {
            "crash" => {
                self.server.kill();
                String::new()
            }
            "resume" => String::new(),
            "exited" => format!(" {}", self.server.wait_for_exit().await?),
            _ => format!(" {}", self.server.stop().await?),
        };
        if ["stop", "exited"].contains(&command.name.as_str()) {
            return Ok(format!("{}:{end}", command.name));
        }
        self.server.launch().await?;
        self.clients = Clients::connect(&self.server).await?;
        Ok(format!("{}:{end} ready", command.name))
    }
}

/// Waits for a response. An error of the server is a response as well, but a lost connection is an error of
/// the script.
pub async fn within<T>(
    call: impl Future<Output = Result<T, Status>>,
) -> Result<Result<T, Status>, ScriptError> {
    let response = timeout(RESPONSE_TIMEOUT, call).await.map_err(|_| "no answer comes")?;
    match &response {
        Err(status) if status.source().is_some() => Err(format!("the connection breaks: {status:?}").into()),
        _ => Ok(response),
    }
}

/// Prints what has to be the same for snapshots of any size.
fn print_snapshot(chunks: &[SnapshotResponse], out: &mut ResponseText<'_>) {
    const CHUNK_MAX: usize = 32 * 1024;
    let Some((trailer, blobs)) = chunks.split_last() else {
        return out.word("nothing");
    };
    let whole: Vec<u8> = blobs.iter().flat_map(|chunk| chunk.blob.iter().copied()).collect();
    let mut remaining = whole.len() as u64;
    let counts_down = blobs.iter().all(|chunk| {
        remaining = remaining.saturating_sub(chunk.blob.len() as u64);
        chunk.remaining_bytes == remaining
    });
    out.masked("bytes", whole.len());
    out.field("in_small_chunks", blobs.iter().all(|chunk| chunk.blob.len() <= CHUNK_MAX));
    out.field("remaining_counts_down", counts_down && trailer.remaining_bytes == 0);
    out.field("checksum", trailer.blob[..] == Sha256::digest(&whole)[..]);
    // Page 0 is a meta page. bbolt's magic number follows its header of 16 bytes.
    out.field("bbolt", whole.get(16..20) == Some(&0xED0C_DAED_u32.to_le_bytes()));
    out.field("headers", chunks.iter().filter(|chunk| chunk.header.is_some()).count());
    out.text("version", &trailer.version);
}
