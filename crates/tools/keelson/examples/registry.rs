//! A service registry: `registry ENDPOINTS NAME ADDRESS` announces one instance, and prints all instances
//! whenever they change.

use std::time::Duration;

use keelson::{Client, Config, Error, Session};
use tokio::time::sleep;

const PREFIX: &str = "services/";
const TTL_SECS: i64 = 10;
const TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, endpoints, name, address] = &args[..] else {
        return Err("usage: registry ENDPOINTS NAME ADDRESS".into());
    };

    let mut config = Config::new(endpoints.split(','));
    config.call_timeout = Some(TIMEOUT);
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
        sleep(PAUSE).await;
    }
}

/// Keeps this instance registered until its key is gone.
async fn announce(client: &Client, name: &str, address: &str) -> Result<(), Error> {
    let session = Session::new(client, TTL_SECS).await?;
    let kv = client.kv().with_lease(session.lease());
    let key = format!("{PREFIX}{name}");
    kv.put(&key, address).await?;

    // A read that fails says nothing about the key.
    while kv.get(&key).await != Ok(None) {
        tokio::select! {
            error = session.ended() => return Err(error),
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
    Ok(())
}

/// Prints all instances, now and after each change.
async fn follow(client: &Client) -> Result<(), Error> {
    let instances = client.kv().local_copy(PREFIX).await?;
    loop {
        let kvs = instances.list().kvs;
        let addresses: Vec<_> = kvs.iter().map(|kv| String::from_utf8_lossy(&kv.value)).collect();
        println!("instances: {}", addresses.join(" "));
        instances.changes().await?;
    }
}
