use keelson::{Client, Error, Isolation, Stm};
use tokio::task::JoinHandle;

pub fn spawn_increment(client: Client, key: String) -> JoinHandle<Result<(), Error>> {
    tokio::spawn(async move {
        let increment = async move |stm: &mut Stm| {
            let number = stm.get(key.clone()).await?;
            let number: u64 = String::from_utf8_lossy(&number).parse().unwrap_or(0);
            stm.put(key.clone(), (number + 1).to_string());
            Ok::<_, Error>(())
        };
        client.stm(Isolation::SerializableSnapshot, increment).await
    })
}
