//! The code on the manual's pages about the Rust client.

use keelson::embed::Member;
use keelson::messages::TxnRequest;
use keelson::{Client, Config, Error, Isolation, Kv, Session, txn};

type Outcome = Result<(), Box<dyn std::error::Error>>;

pub(crate) async fn code_of_the_manual_works() {
    let member = Member::start().unwrap();
    run(member.endpoint()).await.unwrap();
}

async fn run(endpoints: &str) -> Outcome {
    let mut config = Config::new(endpoints.split(','));
    config.call_timeout = Some(std::time::Duration::from_secs(30));
    let client = Client::connect(config).await?;

    let kv = client.kv();
    kv.put("config/color", "red").await?;
    if let Some(found) = kv.get("config/color").await? {
        assert_eq!(found.value, "red");
    }

    local_copy(&kv).await?;
    watch(&kv).await?;
    transactions(&client, &kv).await?;
    lock(&client).await?;
    election(&client).await?;
    spawned_stm(client, "counter".to_owned()).await?;
    assert_eq!(kv.get("counter").await?.unwrap().value, "1");
    Ok(())
}

async fn local_copy(kv: &Kv) -> Outcome {
    let copy = kv.local_copy("config/").await?;
    assert_eq!(copy.get("config/color").unwrap().value, "red");

    kv.delete("config/color").await?;
    for change in copy.changes().await? {
        assert_eq!(change.key, "config/color");
        assert_eq!(change.after, None);
    }
    assert!(copy.out_of_touch().is_none());
    Ok(())
}

async fn watch(kv: &Kv) -> Outcome {
    let listing = kv.list("config/").await?;
    kv.put("config/size", "large").await?;

    let mut watcher = kv.watch("config/", listing.revision + 1).await?;
    if let Some(response) = watcher.next().await {
        assert_eq!(response?.events.len(), 1);
    }
    Ok(())
}

async fn transactions(client: &Client, kv: &Kv) -> Outcome {
    let created = kv.create("balance", "100").await??;
    let revision = kv.update("balance", "90", created).await??;

    let conflict = kv.update("balance", "80", created).await?.unwrap_err();
    assert_eq!(conflict.current.unwrap().value, "90");

    let payment = TxnRequest {
        compare: vec![txn::mod_revision("balance", txn::Equal, revision)],
        success: vec![txn::put("balance", "60"), txn::put("payments/7f3a", "30")],
        failure: vec![txn::get("balance")],
    };
    assert!(client.txn(payment).await?.succeeded);
    Ok(())
}

async fn spawned_stm(client: Client, key: String) -> Outcome {
    let task = tokio::spawn(async move {
        let increment = async move |stm: &mut keelson::Stm| {
            let number = stm.get(key.clone()).await?;
            let number: u64 = String::from_utf8_lossy(&number).parse().unwrap_or(0);
            stm.put(key.clone(), (number + 1).to_string());
            Ok::<_, Error>(())
        };
        client.stm(Isolation::SerializableSnapshot, increment).await
    });
    Ok(task.await??)
}

async fn lock(client: &Client) -> Outcome {
    let session = Session::new(client, 10).await?;
    let lock = session.lock("locks/report").await?;
    let fencing_token = lock.header().revision;
    tokio::select! {
        done = write_report(fencing_token) => done?,
        error = session.ended() => return Err(error.into()),
    }
    lock.unlock().await?;
    session.close().await?;
    Ok(())
}

async fn write_report(fencing_token: i64) -> Outcome {
    assert!(fencing_token > 0);
    Ok(())
}

async fn election(client: &Client) -> Outcome {
    let session = Session::new(client, 10).await?;
    let office = session.campaign("elections/scheduler", "host-a:8080").await?;
    let mut leaders = client.follow_election("elections/scheduler");
    assert_eq!(leaders.next().await.unwrap()?.kvs[0].value, "host-a:8080");
    office.resign().await?;
    Ok(())
}
