//! The real `etcdctl` and `etcdutl`, with the real etcd and with our server.

use conformance::script;
use conformance::trial::{Trial, TrialResult};
use serde_json::Value;
use testkit::Server;
use testkit::command::run;
use testkit::ports::{MEMBER_NAME, Ports};
use testkit::tools::Tools;

/// With the default cost, logins time out on a busy machine.
const CHEAP_HASHES: &str = "--bcrypt-cost=4";

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = script::trials::with_etcd("etcdctl");
    trials.extend([
        Trial::new("etcd_restores_our_backup", etcd_restores_our_backup).with_etcd(),
        Trial::new("users_survive_migration_to_ours_and_back", users_survive_migration_to_ours_and_back)
            .with_etcd(),
    ]);
    trials
}

/// The real `etcdutl` checks and restores a backup of our server. The real etcd, started with the result, has
/// the same keys, history, leases, users and hash.
async fn etcd_restores_our_backup(tools: &Tools) -> TrialResult {
    let ours = Server::start(&tools.ours, &[CHEAP_HASHES]).await?;
    let etcdctl = |server: &Server, words: &[&str]| {
        let endpoint = format!("--endpoints={}", server.endpoint());
        run(&tools.etcdctl, &[&[endpoint.as_str(), "--write-out=json"], words].concat())
    };

    let lease = json(&etcdctl(&ours, &["lease", "grant", "5000"])?)?;
    let lease = format!("{:x}", lease["ID"].as_i64().ok_or("no lease id")?);
    for number in 0..80 {
        etcdctl(&ours, &["put", &format!("k{:03}", number % 60), &format!("value {number}")])?;
    }
    etcdctl(&ours, &["put", "leased", "1", &format!("--lease={lease}")])?;
    etcdctl(&ours, &["put", "large", &"x".repeat(100_000)])?;
    etcdctl(&ours, &["del", "k010", "k030"])?;
    run(&tools.etcdctl, &[&format!("--endpoints={}", ours.endpoint()), "compaction", "50"])?;
    etcdctl(&ours, &["put", "last", "1"])?;
    for words in USERS {
        etcdctl(&ours, &words.split(' ').collect::<Vec<_>>())?;
    }
    let etcdctl = |server: &Server, words: &[&str]| etcdctl(server, &[&["--user=root:pw"], words].concat());

    let backup = ours.directory().join("backup.db").display().to_string();
    run(
        &tools.etcdctl,
        &[&format!("--endpoints={}", ours.endpoint()), "--user=root:pw", "snapshot", "save", &backup],
    )?;
    let status = json(&run(&tools.etcdutl, &["snapshot", "status", &backup, "--write-out=json"])?)?;
    let current = json(&etcdctl(&ours, &["get", "missing"])?)?;
    assert_eq!(status["revision"], current["header"]["revision"], "revision");

    let ports = Ports::free();
    let restored = ours.directory().join("restored");
    run(
        &tools.etcdutl,
        &[
            "snapshot",
            "restore",
            &backup,
            &format!("--data-dir={}", restored.display()),
            &format!("--name={MEMBER_NAME}"),
            &format!("--initial-advertise-peer-urls={}", ports.peer_url()),
            &format!("--initial-cluster={}", ports.initial_cluster()),
        ],
    )?;
    let real = Server::start_with_data(&tools.reference, &restored, ports).await?;
    for words in [
        &["get", "", "--prefix"][..],
        &["get", "", "--prefix", "--rev=70"],
        &["get", "", "--prefix", "--rev=50"],
        &["lease", "list"],
        &["lease", "timetolive", &lease, "--keys"],
        &["endpoint", "hashkv"],
        &["endpoint", "hashkv", "--rev=70"],
        &["auth", "status"],
        &["user", "list"],
        &["user", "get", "someone"],
        &["role", "get", "reader"],
    ] {
        let [ours, real] = [&ours, &real].map(|server| etcdctl(server, words).and_then(|text| json(&text)));
        assert_eq!(without_server_fields(ours?), without_server_fields(real?), "{}", words.join(" "));
    }
    Ok(())
}

/// Creates users with roles, and enables authentication.
const USERS: [&str; 7] = [
    "user add root:pw",
    "user add someone:secret",
    "user grant-role root root",
    "role add reader",
    "role grant-permission reader read k000 k020",
    "user grant-role someone reader",
    "auth enable",
];

/// Our server takes over the data of the real etcd with users, and adds another user. Then the data is
/// converted, the real etcd uses it, and our server takes it over again. Each time, passwords and permissions
/// have to work.
async fn users_survive_migration_to_ours_and_back(tools: &Tools) -> TrialResult {
    let mut server = Server::start(&tools.reference, &[CHEAP_HASHES]).await?;
    let etcdctl = |server: &Server, words: &str| {
        let endpoint = format!("--endpoints={}", server.endpoint());
        let words: Vec<_> = words.split(' ').collect();
        run(&tools.etcdctl, &[&[endpoint.as_str()], &words[..]].concat())
    };
    let check_access = |server: &Server, users: &str| {
        etcdctl(server, "--user=someone:secret get k001")?;
        let listed = etcdctl(server, "--user=root:pw user list")?;
        assert_eq!(listed, users);
        for refused in [
            "get k001",
            "--user=someone:wrong get k001",
            "--user=someone:secret put k001 x",
            "--user=someone:secret get k030",
        ] {
            if etcdctl(server, refused).is_ok() {
                return Err(format!("it can {refused}"));
            }
        }
        Ok::<_, String>(())
    };
    for words in USERS {
        etcdctl(&server, words)?;
    }
    check_access(&server, "root\nsomeone\n")?;
    server.stop().await?;
    server.set_binary(&tools.ours);
    server.launch().await?;
    check_access(&server, "root\nsomeone\n")?;
    etcdctl(&server, "--user=root:pw user add another:new")?;
    let status = etcdctl(&server, "--user=root:pw auth status")?;
    server.stop().await?;
    if tools.ours_is_keelson() {
        let directory = format!("--data-dir={}", server.data_dir().display());
        let etcdutl = tools.ours.with_file_name("etcdutl");
        run(&etcdutl, &["convert", &directory, "--to=bolt"])?;
    }
    server.launch().await?;
    check_access(&server, "another\nroot\nsomeone\n")?;
    let now = etcdctl(&server, "--user=root:pw auth status")?;
    assert_eq!(status, now, "status");
    Ok(())
}

fn json(text: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|e| format!("{e}: {text}"))
}

/// Removes the fields that differ between servers with the same data.
fn without_server_fields(mut response: Value) -> Value {
    const SERVER_FIELDS: [&str; 6] =
        ["cluster_id", "member_id", "raft_term", "Endpoint", "hash_revision", "ttl"];
    match &mut response {
        Value::Object(fields) => {
            fields.retain(|name, _| !SERVER_FIELDS.contains(&name.as_str()));
            fields.values_mut().for_each(|value| *value = without_server_fields(value.take()));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| *item = without_server_fields(item.take())),
        _ => {}
    }
    response
}
