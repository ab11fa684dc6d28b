use keelson::{Client, Error, Session};

pub async fn with_lock(client: &Client, work: impl AsyncFnOnce(i64)) -> Result<(), Error> {
    let session = Session::new(client, 10).await?;
    let lock = session.lock("locks/report").await?;
    let fencing_token = lock.header().revision;
    tokio::select! {
        () = work(fencing_token) => {}
        error = session.ended() => return Err(error),
    }
    lock.unlock().await?;
    session.close().await?;
    Ok(())
}
