//! Runs the examples of the module `guide`. It shows each of these modules in full, so that a reader can
//! compile it as shown.

#![allow(unreachable_pub, reason = "the examples are written for a reader's own crate")]

mod compare_and_swap;
mod connect;
mod election;
mod local_copy;
mod lock;
mod stm;
mod tls;
mod transaction;
mod watch;

use keelson::Kv;
use keelson::embed::Member;
use tokio::sync::mpsc;

type Outcome = Result<(), Box<dyn std::error::Error>>;

pub(crate) async fn code_of_the_manual_works() {
    let member = Member::start().unwrap();
    run(member.endpoint()).await.unwrap();
}

async fn run(endpoints: &str) -> Outcome {
    assert!(tls::secure_config("password".to_owned()).tls.is_some());

    let client = connect::connect(endpoints).await?;
    let kv = client.kv();
    connect::write_and_read(&client).await?;
    local_copy::cache_config(&kv).await?;
    watch_reports_each_change(&kv).await?;

    let revision = compare_and_swap::open_account(&kv).await?;
    assert!(transaction::pay(&client, revision).await?);
    assert!(!transaction::pay(&client, revision).await?);

    let mut fencing_token = 0;
    lock::with_lock(&client, async |token| fencing_token = token).await?;
    assert!(fencing_token > revision);
    election::lead(&client).await?;

    stm::spawn_increment(client, "counter".to_owned()).await??;
    assert_eq!(kv.get("counter").await?.unwrap().value, "1");
    Ok(())
}

async fn watch_reports_each_change(kv: &Kv) -> Outcome {
    kv.put("config/size", "small").await?;
    let (sender, mut reports) = mpsc::channel(8);
    let change_keys = async {
        assert_eq!(reports.recv().await.unwrap(), "config/size exists");
        kv.put("config/size", "large").await?;
        kv.delete("config/size").await?;
        assert_eq!(reports.recv().await.unwrap(), "config/size is now large");
        assert_eq!(reports.recv().await.unwrap(), "config/size was deleted");
        Ok(())
    };
    tokio::select! {
        outcome = change_keys => outcome,
        ended = watch::follow_config(kv, |report| sender.try_send(report).unwrap()) => {
            panic!("the watch has ended: {ended:?}")
        }
    }
}
