//! Panics in the threads of a member. A `tracing` subscriber causes them, because it is the only code of the
//! caller that runs there.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::{panic, thread};

use keelson::embed::{Error, Member};
use keelson::messages::{AuthRoleAddRequest, CompactionRequest, DefragmentRequest};
use tokio::net::TcpStream;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::common::{PAUSE, address, connect, get, put};

const MESSAGE: &str = "a panic for the test";

static PLAN: Mutex<Plan> = Mutex::new(Plan { is_armed: false, tried: BTreeSet::new(), victim: None });

struct Plan {
    is_armed: bool,
    /// The log statements that have had their panic.
    tried: BTreeSet<&'static str>,
    /// The name of the thread that has panicked in this round.
    victim: Option<String>,
}

/// Each round panics at another log statement, from the start of a member to its stop, until none is left.
pub(crate) async fn panic_stops_the_member_and_loses_no_write() {
    tracing::subscriber::set_global_default(Panicking).unwrap();
    let mut victims = BTreeSet::new();
    loop {
        let dir = tempfile::tempdir().unwrap();
        let mut acknowledged = Vec::new();
        PLAN.lock().unwrap().is_armed = true;
        let ended = run_member(dir.path(), &mut acknowledged).await;
        PLAN.lock().unwrap().is_armed = false;

        let Some(victim) = PLAN.lock().unwrap().victim.take() else {
            ended.unwrap();
            break;
        };
        let error = ended.unwrap_err().to_string();
        assert!(error.ends_with(&format!("thread {victim} has panicked: {MESSAGE}")), "{error}");
        victims.insert(victim);

        let member = Member::start_in(&dir).unwrap();
        let client = connect(member.endpoint()).await;
        for key in acknowledged {
            assert_eq!(get(&client, key).await, "1");
        }
        member.stop().unwrap();
    }

    for thread in ["keelson", "maintenance", "connections-0"] {
        assert!(victims.contains(thread), "{victims:?}");
    }
    assert!(victims.contains("apply") || victims.contains("raft-log"), "{victims:?}");
}

async fn run_member(data_dir: &Path, acknowledged: &mut Vec<&str>) -> Result<(), Error> {
    let member = Member::start_in(data_dir)?;
    let client = connect(member.endpoint()).await;
    let calls = async {
        let revision = put(&client, "first", "1").await?;
        acknowledged.push("first");
        client.compact(CompactionRequest { revision, physical: true }).await?;
        client.defragment(DefragmentRequest::default()).await?;
        client.role_add(AuthRoleAddRequest { name: "role".into() }).await?;
        put(&client, "last", "1").await?;
        acknowledged.push("last");
        Ok::<(), keelson::Error>(())
    };

    // After a panic, the member has to close its port without being told to stop.
    let has_panicked = || PLAN.lock().unwrap().victim.is_some();
    let closed = async || {
        while TcpStream::connect(address(&member)).await.is_ok() {
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::select! {
        _ = calls => {}
        () = closed() => {}
    }
    if has_panicked() {
        closed().await;
    }
    member.stop()
}

struct Panicking;

impl Subscriber for Panicking {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let thread = thread::current().name().unwrap_or_default().to_owned();
        let mut plan = PLAN.lock().unwrap();
        if thread != "main" && plan.is_armed && plan.tried.insert(event.metadata().name()) {
            plan.is_armed = false;
            plan.victim = Some(thread);
            drop(plan);
            // Unlike `panic!`, this prints nothing.
            panic::resume_unwind(Box::new(MESSAGE));
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
