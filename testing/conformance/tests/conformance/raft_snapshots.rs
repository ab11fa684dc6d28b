//! The `.snap` files of a member.

use std::fs;

use conformance::trial::{Trial, TrialResult};
use testkit::tools::Tools;
use testkit::{Server, http};

pub(crate) fn trials() -> Vec<Trial> {
    let work = async |tools: &Tools| each_interval_gets_its_file(tools).await;
    vec![Trial::new("each_interval_gets_its_file", work)]
}

/// The writes come while the maintenance loop still prepares a file for the log.
async fn each_interval_gets_its_file(tools: &Tools) -> TrialResult {
    let mut server = Server::start(&tools.ours, &["--snapshot-count=10", "--max-snapshots=0"]).await?;
    for _ in 0..55 {
        http::request(server.address(), "POST", "/v3/kv/put", r#"{"key": "YQ=="}"#).await?;
    }
    server.stop().await?;
    let files = fs::read_dir(server.data_dir().join("member/snap"))?;
    let index = |name: &str| u64::from_str_radix(name.strip_suffix(".snap")?.split_once('-')?.1, 16).ok();
    let mut indexes: Vec<u64> = files.filter_map(|file| index(file.ok()?.file_name().to_str()?)).collect();
    indexes.sort_unstable();
    // The member's own entries may be applied together with a put.
    let is_regular = indexes.is_sorted_by(|a, b| (11..=13).contains(&(b - a)));
    assert!(indexes.len() >= 4 && is_regular, "there are snapshots at {indexes:?}");
    Ok(())
}
