use keelson::messages::event::EventType;
use keelson::{Error, Kv};

pub async fn follow_config(kv: &Kv, mut report: impl FnMut(String)) -> Result<(), Error> {
    let listing = kv.list("config/").await?;
    for entry in &listing.kvs {
        report(format!("{} exists", String::from_utf8_lossy(&entry.key)));
    }

    let mut watcher = kv.watch("config/", listing.revision + 1).await?;
    while let Some(response) = watcher.next().await {
        for event in response?.events {
            let Some(entry) = &event.kv else { continue };
            let key = String::from_utf8_lossy(&entry.key);
            let value = String::from_utf8_lossy(&entry.value);
            match event.r#type() {
                EventType::Put => report(format!("{key} is now {value}")),
                EventType::Delete => report(format!("{key} was deleted")),
            }
        }
    }
    Ok(())
}
