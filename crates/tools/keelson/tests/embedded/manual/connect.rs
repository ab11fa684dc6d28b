use std::time::Duration;

use keelson::{Client, Config, Error};

pub async fn connect(endpoints: &str) -> Result<Client, Error> {
    let mut config = Config::new(endpoints.split(','));
    config.call_timeout = Some(Duration::from_secs(30));
    Client::connect(config).await
}

pub async fn write_and_read(client: &Client) -> Result<(), Error> {
    let kv = client.kv();
    kv.put("config/color", "red").await?;
    if let Some(found) = kv.get("config/color").await? {
        assert_eq!(found.value, "red");
    }
    Ok(())
}
