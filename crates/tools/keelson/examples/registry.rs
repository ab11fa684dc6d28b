//! A service registry: `registry ENDPOINT NAME ADDRESS` announces one instance, and prints all instances
//! whenever they change.

use std::collections::BTreeMap;
use std::time::Duration;

use keelson::messages::event::EventType;
use keelson::messages::{PutRequest, RangeRequest, WatchCreateRequest};
use keelson::{Bytes, Client, Config, Error, Session, prefix_end};

const PREFIX: &str = "services/";
const TTL_SECS: i64 = 10;
const TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, endpoint, name, address] = &args[..] else {
        return Err("usage: registry ENDPOINT NAME ADDRESS".into());
    };

    let mut config = Config::new([endpoint]);
    config.call_timeout = Some(TIMEOUT);
    config.keep_alive_interval = Some(Duration::from_secs(10));
    let client = Client::connect(config).await?.requiring_leader();

    tokio::join!(repeat(|| announce(&client, name, address)), repeat(|| follow(&client)));
    Ok(())
}

/// Starts `work` again whenever it ends.
async fn repeat<F: Future<Output = Result<(), Error>>>(work: impl Fn() -> F) {
    loop {
        if let Err(error) = work().await {
            eprintln!("starting again: {error}");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Keeps this instance registered until its lease is lost.
async fn announce(client: &Client, name: &str, address: &str) -> Result<(), Error> {
    let session = Session::new(client, TTL_SECS).await?;
    let put = PutRequest {
        key: format!("{PREFIX}{name}").into(),
        value: address.to_owned().into(),
        lease: session.lease(),
        ..Default::default()
    };
    client.put(put).await?;
    Err(session.ended().await)
}

/// Reads all instances, and then applies their changes until the watch fails.
async fn follow(client: &Client) -> Result<(), Error> {
    let range_end = prefix_end(PREFIX.as_bytes());
    let list = RangeRequest { key: PREFIX.into(), range_end: range_end.clone(), ..Default::default() };
    let listed = client.range(list).await?;
    let mut instances = listed.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect();
    show(&instances);

    let start_revision = listed.header.unwrap_or_default().revision + 1;
    let watch = WatchCreateRequest { key: PREFIX.into(), range_end, start_revision, ..Default::default() };
    let mut watcher = client.watch(watch).await?;
    while let Some(response) = watcher.next().await {
        for event in response?.events {
            let event_type = event.r#type();
            let kv = event.kv.unwrap_or_default();
            match event_type {
                EventType::Put => instances.insert(kv.key, kv.value),
                EventType::Delete => instances.remove(&kv.key),
            };
        }
        show(&instances);
    }
    Ok(())
}

fn show(instances: &BTreeMap<Bytes, Bytes>) {
    let addresses: Vec<_> = instances.values().map(|address| String::from_utf8_lossy(address)).collect();
    println!("instances: {}", addresses.join(" "));
}
