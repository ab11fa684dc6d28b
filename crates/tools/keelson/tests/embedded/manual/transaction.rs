use keelson::messages::TxnRequest;
use keelson::{Client, Error, txn};

pub async fn pay(client: &Client, balance_revision: i64) -> Result<bool, Error> {
    let payment = TxnRequest {
        compare: vec![txn::mod_revision("balance", txn::Equal, balance_revision)],
        success: vec![txn::put("balance", "60"), txn::put("payments/7f3a", "30")],
        failure: vec![txn::get("balance")],
    };
    Ok(client.txn(payment).await?.succeeded)
}
