use keelson::Kv;

pub async fn open_account(kv: &Kv) -> Result<i64, Box<dyn std::error::Error>> {
    let created = kv.create("balance", "100").await??;
    let revision = kv.update("balance", "90", created).await??;

    let conflict = kv.update("balance", "80", created).await?.unwrap_err();
    assert_eq!(conflict.current.unwrap().value, "90");
    Ok(revision)
}
