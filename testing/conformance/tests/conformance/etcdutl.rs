//! `etcdutl` on data directories with an unusable log, with another owner, and after `--bump-revision`.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use conformance::advice::check_served;
use conformance::trial::{Trial, TrialError, TrialResult};
use serde_json::Value;
use testkit::command::{convert_to_etcd, run};
use testkit::files::{check_unchanged, content, copy};
use testkit::ports::{MEMBER_NAME, Ports};
use testkit::tools::Tools;
use testkit::{Server, http};
use tokio::net::TcpStream;

pub(crate) fn trials() -> Vec<Trial> {
    macro_rules! trial {
        ($check:ident) => {
            Trial::new(stringify!($check), async |tools| $check(&tools.with_our_tools()).await)
        };
    }
    vec![
        trial!(store_is_read_alone_if_its_log_is_unusable),
        trial!(restored_member_refuses_the_old_log_in_its_wal_dir),
        trial!(root_leaves_files_to_the_owner_of_the_data_directory),
        trial!(bump_revision_counts_in_hashes_for_etcd_and_not_for_keelson),
        trial!(bump_revision_leaves_equal_hashes_in_a_migration_and_back).with_etcd(),
    ]
}

async fn store_is_read_alone_if_its_log_is_unusable(tools: &Tools) -> TrialResult {
    let mut server = Server::start(&tools.ours, &[]).await?;
    let (original, scratch) = (server.data_dir(), server.directory().to_owned());
    put_keys(&server, &["a", "b"]).await?;
    server.stop().await?;
    copy(&original.join("member/wal"), &scratch.join("older-log"))?;
    server.launch().await?;
    put_keys(&server, &["needle", "z"]).await?;
    server.stop().await?;

    for mishap in ["damaged", "older", "empty", "damaged-beside-bolt"] {
        let dir = scratch.join(mishap);
        let wal = dir.join("member/wal");
        copy(&original, &dir)?;
        if mishap == "damaged-beside-bolt" {
            convert_to_etcd(tools, &dir, None).await?;
        }
        match mishap {
            "older" => fs::remove_dir_all(&wal).and_then(|()| fs::rename(scratch.join("older-log"), &wal)),
            "empty" => fs::remove_dir_all(&wal).and_then(|()| fs::create_dir(&wal)),
            _ => damage(&wal.join("0000000000000000-0000000000000000.wal"), b"needle"),
        }
        .map_err(|error| format!("{mishap}: {error}"))?;
        let (before, source) = (content(&dir)?, text(&dir));
        for (command, words) in
            [("restore", &["snapshot", "restore", "--skip-hash-check"][..]), ("recover", &["recover"])]
        {
            let new = scratch.join(format!("{mishap}-{command}"));
            let mut etcdutl = Command::new(&tools.etcdutl);
            let output = etcdutl.args(words).args([&source, "--data-dir", &text(&new)]).output();
            let output = output?;
            let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            let is_explained = printed.contains("without its raft log, so writes after revision 5 ");
            assert!(is_explained && !printed.contains("every acknowledged write"), "{printed}");
            let status = ["snapshot", "status", &text(&new.join("member/snap/db")), "-w", "json"];
            let status = json(&run(&tools.etcdutl, &status)?)?;
            assert_eq!(status["totalKey"], 4, "{mishap}: {status}");
        }
        check_unchanged(&dir, &before)?;
    }

    // A copy with its log is preferred, and is of the same history.
    let both = ["recover", &text(&scratch.join("damaged")), &text(&original), "-w", "json"];
    let report = json(&run(&tools.etcdutl, &both)?)?;
    let is_preferred = report["best"] == text(&original) && report["completeness"] == "whole";
    assert!(is_preferred && report["copies"][0]["logError"].is_string(), "{report}");
    Ok(())
}

/// Some playbooks restore by replacing only the directory `member`.
async fn restored_member_refuses_the_old_log_in_its_wal_dir(tools: &Tools) -> TrialResult {
    restore_beside_the_old_log(tools, "--to=bolt").await?;
    restore_beside_the_old_log(tools, "--to=native").await
}

async fn restore_beside_the_old_log(tools: &Tools, layout: &str) -> TrialResult {
    let mut server = Server::start(&tools.ours, &[]).await?;
    let (member, scratch) = (server.data_dir().join("member"), server.directory().to_owned());
    let [wal, backup, restored] = ["wal", "backup.db", "restored"].map(|name| scratch.join(name));
    // The log that stays behind after this move is no obstacle.
    server.stop().await?;
    copy(&member.join("wal"), &wal)?;
    server.add_flag(format!("--wal-dir={}", text(&wal)));
    server.launch().await?;
    put_keys(&server, &["before"]).await?;
    server.etcdctl(tools, &["snapshot", "save", &text(&backup)]).await?;
    put_keys(&server, &["after"]).await?;
    server.stop().await?;

    let (name, url) = (server.name(), server.peer_url());
    let flags = [
        format!("--data-dir={}", text(&restored)),
        format!("--name={name}"),
        format!("--initial-cluster={name}={url}"),
        format!("--initial-advertise-peer-urls={url}"),
    ];
    let words = ["snapshot", "restore", &text(&backup), layout, &flags[0], &flags[1], &flags[2], &flags[3]];
    run(&tools.etcdutl, &words)?;
    let replace = |from: &Path, to: &Path| {
        fs::remove_dir_all(to).map_err(|error| error.to_string())?;
        copy(from, to)
    };
    replace(&restored.join("member"), &member)?;
    server.spawn()?;
    server.wait_for_exit().await?;
    assert!(server.has_logged("but --wal-dir has another one"), "{}", server.log_end());

    replace(&member.join("wal"), &wal)?;
    server.launch().await?;
    check_served(tools, &[server], "before\n1\n").await
}

/// Changes a bit where the file has these bytes.
fn damage(file: &Path, at: &[u8]) -> std::io::Result<()> {
    let mut bytes = fs::read(file)?;
    let position = bytes.windows(at.len()).position(|found| found == at);
    bytes[position.ok_or(std::io::ErrorKind::NotFound)?] ^= 1;
    fs::write(file, bytes)
}

async fn root_leaves_files_to_the_owner_of_the_data_directory(tools: &Tools) -> TrialResult {
    const OWNER: (u32, u32) = (4242, 4343);
    let failed = |error: std::io::Error| error.to_string();
    let give = |path: &Path| lchown(path, Some(OWNER.0), Some(OWNER.1));
    let mut server = Server::start(&tools.ours, &[]).await?;
    put_keys(&server, &["a"]).await?;
    server.stop().await?;
    let (dir, scratch) = (server.data_dir(), server.directory());
    if tree(&dir).iter().any(|path| give(path).is_err()) {
        return Err(TrialError::Unsupported("this user may not give files away".into()));
    }
    let expect_owner = |words: &[&str], dirs: &[&Path]| -> TrialResult {
        run(&tools.etcdutl, words)?;
        let mut others: Vec<_> = dirs.iter().flat_map(|dir| tree(dir)).collect();
        others.retain(|path| owner(path) != Some(OWNER));
        assert!(others.is_empty(), "{words:?} has left {others:?}");
        Ok(())
    };
    let flag = format!("--data-dir={}", dir.display());
    for words in [
        &["defrag"][..],
        &["convert", "--to=bolt"],
        &["defrag"],
        &["migrate", "--target-version=3.6", "--force"],
        &["convert", "--to=native"],
    ] {
        expect_owner(&[words, &[&flag]].concat(), &[&dir])?;
    }
    for (name, words) in [("restored", &["snapshot", "restore"][..]), ("recovered", &["recover"])] {
        let (new, logs) = (scratch.join(name), scratch.join(format!("{name}-logs")));
        fs::create_dir(&new).and_then(|()| give(&new)).map_err(failed)?;
        let (source, data_dir, wal_dir) = (text(&dir), text(&new), text(&logs.join("wal")));
        let arguments = [&source, "--data-dir", &data_dir, "--wal-dir", &wal_dir];
        expect_owner(&[words, &arguments].concat(), &[&new, &logs])?;
    }

    // Links in the directory give its owner no other files.
    let outside = scratch.join("outside");
    let link = || {
        fs::create_dir(&outside)?;
        fs::write(outside.join("one"), "")?;
        fs::write(outside.join("two"), "")?;
        fs::hard_link(outside.join("one"), dir.join("member/hard"))?;
        symlink(&outside, dir.join("member/soft"))
    };
    link().map_err(failed)?;
    run(&tools.etcdutl, &["defrag", &flag])?;
    let changed = Vec::from_iter(tree(&outside).into_iter().filter(|path| owner(path) == Some(OWNER)));
    assert!(changed.is_empty(), "files outside have changed their owner: {changed:?}");
    Ok(())
}

fn owner(path: &Path) -> Option<(u32, u32)> {
    let metadata = path.symlink_metadata().ok()?;
    Some((metadata.uid(), metadata.gid()))
}

/// A path and all paths below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.flat_map(|entry| tree(&entry.path())).chain([path.to_owned()]).collect()
}

async fn bump_revision_counts_in_hashes_for_etcd_and_not_for_keelson(tools: &Tools) -> TrialResult {
    // What etcd 3.7.1 returns, and what a release returns that has dropped the row of `--bump-revision`.
    const OF_ETCD: u32 = 1986774842;
    const WITHOUT_ROW: u32 = 2143169314;
    let server = bumped(tools, &tools.ours).await?;
    assert_eq!(hash(tools, &server).await?, OF_ETCD, "the hash for clients differs");
    let peer = server.ports.at(server.ports.peer);
    for (headers, expected) in [("user-agent: Go-http-client/1.1\r\n", OF_ETCD), ("", WITHOUT_ROW)] {
        let request = async {
            let socket = TcpStream::connect(peer).await?;
            http::exchange(socket, peer, "GET", "/members/hashkv", headers, "{}").await
        };
        let response = request.await?;
        let response = json(&String::from_utf8_lossy(&response.body))?;
        assert_eq!(response["hash"], expected, "{headers}{response}");
    }
    Ok(())
}

async fn bump_revision_leaves_equal_hashes_in_a_migration_and_back(tools: &Tools) -> TrialResult {
    let mut server = bumped(tools, &tools.reference).await?;
    put_keys(&server, &["c", "a"]).await?;
    server.etcdctl(tools, &["compaction", "1004", "--physical"]).await?;
    let expected = hash(tools, &server).await?;
    server.stop().await?;
    // Without a start in between, the cluster keeps its version.
    let (dir, flag) = (server.data_dir(), format!("--data-dir={}", server.data_dir().display()));
    run(&tools.etcdutl, &["convert", "--to=native", &flag])?;
    convert_to_etcd(tools, &dir, None).await?;
    for binary in [&tools.reference, &tools.ours] {
        server.set_binary(binary);
        server.launch().await?;
        assert_eq!(hash(tools, &server).await?, expected, "{}", binary.display());
        server.stop().await?;
    }
    Ok(())
}

/// Starts a server with two keys, from a backup that was restored with `--bump-revision=1000`.
async fn bumped(tools: &Tools, binary: &Path) -> TrialResult<Server> {
    let former = Server::start(binary, &[]).await?;
    put_keys(&former, &["a", "b"]).await?;
    let (backup, new) = (text(&former.directory().join("backup")), former.directory().join("new"));
    former.etcdctl(tools, &["snapshot", "save", &backup]).await?;
    let ports = Ports::free();
    let words = [
        "snapshot",
        "restore",
        &backup,
        "--bump-revision=1000",
        "--mark-compacted",
        &format!("--data-dir={}", new.display()),
        &format!("--name={MEMBER_NAME}"),
        &format!("--initial-advertise-peer-urls={}", ports.peer_url()),
        &format!("--initial-cluster={}", ports.initial_cluster()),
    ];
    run(&tools.etcdutl, &words)?;
    Ok(Server::start_with_data(binary, &new, ports).await?)
}

async fn hash(tools: &Tools, server: &Server) -> TrialResult<Value> {
    let output = server.etcdctl(tools, &["endpoint", "hashkv", "-w", "json"]).await?;
    let hash = json(&output)?[0]["HashKV"]["hash"].clone();
    Ok(hash.is_u64().then_some(hash).ok_or(output)?)
}

async fn put_keys(server: &Server, keys: &[&str]) -> TrialResult {
    for key in keys {
        server.put(key, "1").await?;
    }
    Ok(())
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn json(text: &str) -> TrialResult<Value> {
    Ok(serde_json::from_str(text).map_err(|error| format!("{error}: {text}"))?)
}
