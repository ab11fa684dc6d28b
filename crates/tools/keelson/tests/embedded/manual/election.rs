use keelson::{Client, Error, Session};

pub async fn lead(client: &Client) -> Result<(), Error> {
    let session = Session::new(client, 10).await?;
    let office = session.campaign("elections/scheduler", "host-a:8080").await?;

    let mut leaders = client.follow_election("elections/scheduler");
    assert_eq!(leaders.next().await.unwrap()?.kvs[0].value, "host-a:8080");
    office.resign().await?;
    Ok(())
}
