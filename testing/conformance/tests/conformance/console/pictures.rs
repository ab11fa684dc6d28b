//! `KEELSON_PICTURES=docs/pictures cargo conformance console::pictures` makes the pictures of the
//! handbook.

use std::path::{Path, PathBuf};
use std::time::Duration;

use conformance::browser::Browser;
use conformance::trial::{TrialError, TrialResult};
use proto::etcdserverpb::{PutRequest, RangeRequest};
use testkit::tools::Tools;
use testkit::{Cluster, Server};

use super::local::LocalConsole;
use super::{click, console, shows, url};

/// Number of points in the charts before a member is restarted. There is one every six seconds.
const PICTURE_POINTS: usize = 8;

fn directory() -> TrialResult<PathBuf> {
    let Some(directory) = std::env::var_os("KEELSON_PICTURES").map(PathBuf::from) else {
        return Err(TrialError::Unsupported("KEELSON_PICTURES names no directory for them".into()));
    };
    // Relative to the root of the repository, where cargo was started.
    Ok(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(directory))
}

pub(crate) async fn of_the_overview(tools: &Tools) -> TrialResult {
    let directory = directory()?;
    let browser = Browser::start_chromium().await?;
    let mut cluster = Cluster::start(&tools.member_binaries(3), &["--unsafe-no-fsync"]).await?;
    let leader = cluster.leader().await?;
    browser.open(&url(console(&cluster[leader]))).await?;
    let follower = cluster.follower().await?;
    load_until(&browser, &cluster, leader, PICTURE_POINTS).await?;
    cluster[follower].kill();
    load_until(&browser, &cluster, leader, PICTURE_POINTS + 2).await?;
    cluster[follower].spawn()?;
    load_until(&browser, &cluster, leader, 2 * PICTURE_POINTS).await?;
    for (name, width, height, theme, language) in
        [("console.png", 1200, 1090, "dark", "en"), ("console-phone.png", 390, 844, "light", "zh-Hant")]
    {
        browser.resize(width, height).await?;
        let setup = format!(
            "localStorage.theme = {theme:?}; localStorage.language = {language:?}; location.reload()"
        );
        browser.run(&setup).await?;
        browser.wait_for("document.querySelectorAll('#members tbody tr').length === 3").await?;
        browser.save_picture(&directory.join(name)).await?;
    }
    Ok(())
}

pub(crate) async fn of_the_history(tools: &Tools) -> TrialResult {
    let directory = directory()?;
    let browser = Browser::start_chromium().await?;
    let server = Server::start(&tools.ours, &[]).await?;
    let config =
        |host, pool| format!("database:\n  host: {host}\n  port: 5432\n  pool: {pool}\nlog_level: info");
    let (first, second) = (config("db1.internal", 20), config("db2.internal", 20));
    let commands: [&[&str]; 8] = [
        &["put", "/shop/config", &first],
        &["put", "/shop/features/checkout", "on"],
        &["put", "/shop/features/search", "on"],
        &["put", "/shop/features/reviews", "off"],
        &["put", "/shop/features/reviews", "on"],
        &["put", "/shop/config", &second],
        &["del", "/shop/features/", "--prefix"],
        &["put", "/shop/maintenance", "true"],
    ];
    for (number, command) in (0..).zip(commands) {
        // The pauses only spread the changes over the chart.
        tokio::time::sleep(Duration::from_secs(number % 4)).await;
        server.etcdctl(tools, command).await?;
    }
    let local = LocalConsole::start(tools, server.address(), &[]).await?;
    browser.resize(1200, 820).await?;
    browser.open(&format!("{}#history?text=/shop/", local.url)).await?;
    click(&browser, ".timeline button", "changed/shop/config").await?;
    browser.wait_for(&shows("+  host: db2")).await?;
    browser.save_picture(&directory.join("console-history.png")).await?;
    click(&browser, "#history-result button", "Undo all from here…").await?;
    click(&browser, "#undo-dialog summary", "change/shop/config").await?;
    browser.wait_for(&shows("+  host: db1")).await?;
    Ok(browser.save_picture(&directory.join("console-undo.png")).await?)
}

/// Makes load until the charts have this many points.
async fn load_until(browser: &Browser, cluster: &Cluster, leader: usize, points: usize) -> TrialResult {
    let count = "document.querySelector('.plot path.first:not(.area)')?.getAttribute('d').split('L').length";
    let has_points = format!("{count} >= {points}");
    tokio::select! {
        failed = load(cluster, leader) => failed,
        ready = browser.wait_for(&has_points) => Ok(ready?),
    }
}

/// Writes and reads keys as Kubernetes names them, until an error occurs.
async fn load(cluster: &Cluster, leader: usize) -> TrialResult {
    let kinds = [("pods", 900), ("events", 400), ("secrets", 2000), ("configmaps", 1200), ("leases", 80)];
    let mut round = 0_usize;
    loop {
        round += 1;
        for (number, (kind, bytes)) in kinds.into_iter().enumerate() {
            let value = "x".repeat(bytes + round * 7 % 300);
            for _ in 0..=(round / 40 + number) % 4 {
                let key = format!("/registry/{kind}/default/{:04}", round * 31 % 700);
                let put =
                    PutRequest { key: key.clone().into(), value: value.clone().into(), ..Default::default() };
                cluster[leader].put_with(put).await?;
                let range = RangeRequest { key: key.into(), ..Default::default() };
                cluster[leader].range(range).await?;
            }
        }
    }
}
