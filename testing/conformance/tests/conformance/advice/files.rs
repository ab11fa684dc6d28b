//! Advice about the files of a data directory.

use std::{fs, slice};

use conformance::advice::{check_served, move_away, replace_last, retry};
use conformance::members::LAST;
use conformance::trial::{TrialResult, assert_contains};
use testkit::command::{member_flags, run};
use testkit::files::copy;
use testkit::tools::Tools;
use testkit::{Server, eventually};
use types::advice::REPLACE_MEMBER;

use super::shape::{Shape, start};
use super::{KEY, KEYS, VALUE};

pub(super) async fn mix_in_an_older_log(tools: &Tools, shape: Shape) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut members = start(tools, shape).await?;
    let log = members[LAST].data_dir().join("member/wal");
    let [older, current] = ["older", "current"].map(|name| members[LAST].directory().join(name));
    members[LAST].stop().await?;
    copy(&log, &older)?;
    members[LAST].launch().await?;
    retry(tools, &members, LAST, "put later yes").await?;
    let keys = format!("{KEYS}later\nyes\n");

    for has_current_log in [true, false] {
        let last = &mut members[LAST];
        last.stop().await?;
        fs::rename(&log, &current)?;
        copy(&older, &log)?;
        let error = last.refusal().await?;
        assert_contains(&error, "copied from the same member at the same time");
        assert_contains(&error, REPLACE_MEMBER);

        if has_current_log {
            fs::remove_dir_all(&log)?;
            fs::rename(&current, &log)?;
            last.launch().await?;
        } else {
            replace_last(tools, &mut members, "member replace m3").await?;
        }
        check_served(tools, &members, &keys).await?;
    }
    Ok(())
}

/// The member is alone, because it would fetch a missing store from others.
pub(super) async fn copy_only_the_log(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut server = server_with_key(tools).await?;
    let backup = server.directory().join("backup.db").display().to_string();
    server.etcdctl(tools, &["snapshot", "save", &backup]).await?;
    // Unlike the log of a new cluster, a restored one does not have all writes.
    restore(tools, &mut server, &backup).await?;
    server.stop().await?;

    let (member, original) = (server.data_dir().join("member"), server.directory().join("original"));
    fs::rename(&member, &original)?;
    fs::create_dir(&member)?;
    copy(&original.join("wal"), &member.join("wal"))?;
    assert_contains(&server.refusal().await?, "A copy of a member needs all of this directory");

    copy(&original, &member)?;
    server.launch().await?;
    check_served(tools, &[server], KEYS).await
}

pub(super) async fn damage_the_record_of_a_replacement(tools: &Tools, shape: Shape) -> TrialResult {
    let mut members = start(tools, shape).await?;
    let last = &mut members[LAST];
    let record = last.data_dir().join("member/replacement.json");
    last.wipe()?;
    last.add_flag("--auto-replace-delay=1h");
    last.spawn()?;
    last.wait_for_health(&["is replaced after --auto-replace-delay"]).await?;
    eventually("the record", async || fs::metadata(&record).map_err(|error| error.to_string())).await?;
    last.kill();
    fs::write(&record, "{")?;
    assert_contains(
        &last.refusal().await?,
        "If the file is damaged, remove it. Then set --initial-cluster-state",
    );

    fs::remove_file(&record)?;
    last.enable_immediate_replacement();
    members.join_existing_as(LAST);
    members[LAST].launch().await?;
    check_served(tools, &members, KEYS).await
}

/// The log was copied to `--wal-dir`, and the one in the data directory lacks the later writes.
pub(super) async fn back_up_beside_a_stale_log(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut server = server_with_key(tools).await?;
    let stale = server.data_dir().join("member/wal");
    let [used, unused, backup] = ["used", "unused", "backup"].map(|name| server.directory().join(name));
    let wal_dir = format!("--wal-dir={}", used.display());
    server.stop().await?;
    copy(&stale, &used)?;
    server.add_flag(wal_dir.clone());
    server.launch().await?;
    server.etcdctl(tools, &["put", "later", "yes"]).await?;
    server.kill();

    let [data_dir, ..] = member_flags(&server);
    let words = ["backup", &data_dir, &wal_dir, &format!("--backup-dir={}", backup.display())];
    let error = run(&tools.etcdutl, &words).expect_err("there are two logs");
    assert_contains(&error, "Move away the one that the member did not use");
    fs::rename(stale, unused)?;
    run(&tools.etcdutl, &words)?;

    let keys = format!("{KEYS}later\nyes\n");
    server.launch().await?;
    check_served(tools, slice::from_ref(&server), &keys).await?;
    move_away(&mut server)?;
    fs::rename(backup, server.data_dir())?;
    server.add_flag("--wal-dir=");
    server.add_flag("--force-new-cluster");
    server.launch().await?;
    check_served(tools, &[server], &keys).await
}

pub(super) async fn back_up_without_a_log(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut server = server_with_key(tools).await?;
    server.stop().await?;
    let [source, backup] = ["source", "backup"].map(|name| server.directory().join(name));
    copy(&server.data_dir(), &source)?;
    fs::remove_dir_all(source.join("member/wal"))?;
    fs::create_dir(source.join("member/wal"))?;

    let [source, backup] = [source, backup].map(|path| path.display().to_string());
    let words = ["backup", "--data-dir", &source, "--backup-dir", &backup];
    let error = run(&tools.etcdutl, &words).expect_err("the log is empty");
    assert_contains(&error, "`etcdutl snapshot restore` reads a data directory without its log");
    restore(tools, &mut server, &source).await?;
    check_served(tools, &[server], KEYS).await
}

pub(super) async fn server_with_key(tools: &Tools) -> TrialResult<Server> {
    let server = Server::start(&tools.ours, &[]).await?;
    server.etcdctl(tools, &["put", KEY, VALUE]).await?;
    Ok(server)
}

/// Moves the server's data away, and starts it with the data of a backup or a data directory.
async fn restore(tools: &Tools, server: &mut Server, source: &str) -> TrialResult {
    move_away(server)?;
    let [data_dir, name, cluster, peer_url] = member_flags(server);
    run(&tools.etcdutl, &["snapshot", "restore", source, &data_dir, &name, &cluster, &peer_url])?;
    Ok(server.launch().await?)
}
