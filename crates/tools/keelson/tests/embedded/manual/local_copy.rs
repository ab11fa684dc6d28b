use keelson::{Error, Kv};

pub async fn cache_config(kv: &Kv) -> Result<(), Error> {
    let copy = kv.local_copy("config/").await?;
    assert_eq!(copy.get("config/color").unwrap().value, "red");

    kv.delete("config/color").await?;
    for change in copy.changes().await? {
        assert_eq!(change.key, "config/color");
        assert_eq!(change.after, None);
    }
    Ok(())
}
