//! `first_write DIRECTORY` starts a member in the directory, connects and writes a key. It prints the
//! milliseconds that this took, and runs until its input ends. `testing/benchmark/embedding/run` uses it.

use std::error::Error;
use std::io;
use std::time::Instant;

use keelson::embed::Member;
use keelson::messages::PutRequest;
use keelson::{Client, Config};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let data_dir = std::env::args_os().nth(1).ok_or("usage: first_write DIRECTORY")?;

    let began = Instant::now();
    let member = Member::start_in(data_dir)?;
    let client = Client::connect(Config::new([member.endpoint()])).await?;
    client.put(PutRequest { key: "a".into(), value: "1".into(), ..Default::default() }).await?;
    println!("{}", began.elapsed().as_millis());

    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(member.stop()?)
}
