//! A member with a damaged record in its store.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use conformance::trial::{self, Trial};
use testkit::tools::Tools;
use testkit::{eventually, http};

use crate::histories::wait_for_health;
use crate::lost_data::{LAST, Members};

const VALUE: &str = "<this value gets damaged>";

pub fn trials() -> Vec<Trial> {
    let work = |tools: &Tools| trial::runtime()?.block_on(damage_the_leader(tools));
    vec![Trial::new(
        "damaged_leader_says_so_and_lets_a_lagging_member_catch_up",
        work,
    )]
}

async fn damage_the_leader(tools: &Tools) -> Result<(), String> {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=2"].map(str::to_owned);
    let mut members = Members::start_with_flags([tools.ours.as_path(); 3], &flags).await?;
    members.0[LAST].stop().await?;
    let first = members.id_of(tools, 0).await?;
    eventually("the first member leads", async || {
        let moved = members.etcdctl(tools, 1, &["move-leader", &first]).await;
        moved.or(members.etcdctl(tools, 0, &["move-leader", &first]).await)
    })
    .await?;
    members.etcdctl(tools, 0, &["put", "victim", VALUE]).await?;
    for _ in 0..40 {
        let put = http::request(members.0[0].address(), "POST", "/v3/kv/put", r#"{"key": "YQ=="}"#).await;
        put.map_err(|error| error.to_string())?;
    }
    let store = members.0[0].data_dir().join("member/kv");
    eventually("the value is in the store", async || damage_value(&store)).await?;

    members.0[LAST].launch().await?;
    let value = members
        .etcdctl(tools, LAST, &["get", "victim", "--print-value-only"])
        .await?;
    if value.trim_end() != VALUE {
        return Err(format!("the lagging member has {value:?}"));
    }
    let damaged = &members.0[0];
    // On a busy machine, the other member may have become leader before it. A backup reads all records too.
    let backup = damaged.directory().join("backup.db").display().to_string();
    if members
        .etcdctl(tools, 0, &["snapshot", "save", &backup])
        .await
        .is_ok()
    {
        return Err("the damaged store is backed up".into());
    }
    wait_for_health(damaged, &["\"true\"", "DAMAGED STORE"]).await?;
    let report = crate::replacement::doctor(tools, &[damaged])?;
    if !report.contains("damaged-store") {
        return Err(report);
    }
    eventually("the metric shows the damage", async || {
        let metrics = http::request(damaged.ports.at(damaged.ports.metrics), "GET", "/metrics", "").await;
        let metrics = metrics.map_err(|error| error.to_string())?.body;
        let is_shown = String::from_utf8_lossy(&metrics).contains("\nkeelson_store_damaged 1\n");
        is_shown.then_some(()).ok_or("there is no such series".to_owned())
    })
    .await
}

/// Overwrites the first byte of [`VALUE`] in a segment.
fn damage_value(store: &Path) -> Result<(), String> {
    let damage = || {
        for entry in fs::read_dir(store)? {
            let path = entry?.path();
            if let Some(at) = fs::read(&path)?
                .windows(VALUE.len())
                .position(|it| it == VALUE.as_bytes())
            {
                return File::options()
                    .write(true)
                    .open(path)?
                    .write_all_at(b"!", at as u64);
            }
        }
        Err(std::io::Error::other("no file has the value"))
    };
    damage().map_err(|error| error.to_string())
}
