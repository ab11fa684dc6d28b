//! Tests the console as root and as other users: authors, leases, permissions, and the Users page.

use conformance::browser::Browser;
use conformance::trial::TrialResult;
use testkit::Server;
use testkit::certificates::{Template, self_signed};
use testkit::ports::Ports;
use testkit::server::MemberConfig;
use testkit::tools::Tools;

use super::faults::retype;
use super::local::LocalConsole;
use super::{click, enable_auth, log_in, shows};

const ROOT: &str = "--user=root:rootpw";
const BOB: &str = "--user=bob:bobpw";

async fn run_as(tools: &Tools, server: &Server, user: &str, commands: &[&str]) -> TrialResult {
    for command in commands {
        server.etcdctl(tools, &Vec::from_iter([user].into_iter().chain(command.split(' ')))).await?;
    }
    Ok(())
}

/// Ann may read `/app/`. Bob may also write it, and `/shop/`. One lease holds a key of `/app/` and a hidden
/// one, and another only a hidden one.
async fn prepare(tools: &Tools, server: &Server) -> TrialResult {
    for (id, key) in [(7, "/app/leader"), (7, "/other/shared"), (8, "/other/alone")] {
        server.json("", "lease/grant", serde_json::json!({"ID": id, "TTL": 3600})).await?;
        server.etcdctl(tools, &["put", key, "held", &format!("--lease={id}")]).await?;
    }
    enable_auth(tools, server).await?;
    let commands = [
        "user add bob:bobpw",
        "role add writer",
        "role grant-permission writer readwrite /app/ --prefix",
        "role grant-permission writer readwrite /shop/ --prefix",
        "user grant-role bob writer",
    ];
    run_as(tools, server, ROOT, &commands).await
}

async fn go(browser: &Browser, hash: &str, texts: &[&str]) -> TrialResult {
    browser.run(&format!("location.hash = {hash:?}")).await?;
    for text in texts {
        browser.wait_for(&shows(text)).await?;
    }
    Ok(())
}

async fn expect_absent(browser: &Browser, texts: &[&str]) -> TrialResult {
    let shown = browser.text().await?;
    assert!(!texts.iter().any(|text| shown.contains(text)), "the page has one of {texts:?}: {shown}");
    Ok(())
}

/// Both consoles must show this to ann.
async fn as_reader(browser: &Browser) -> TrialResult {
    go(browser, "#keys?key=/app/config/1", &["but not changing it", "only root sees by whom"]).await?;
    browser.wait_for(&shows("1 key")).await?;
    expect_absent(browser, &["Edit", "New key", "Some checks were not possible"]).await?;
    go(browser, "#keys?key=/other/1", &["Your roles do not permit this."]).await?;
    expect_absent(browser, &["permitted-value"]).await?;
    go(browser, "#leases", &["/app/leader", "leases of the keys that you may read"]).await?;
    expect_absent(browser, &["/other/", "0000000000000008"]).await?;
    go(browser, "#leases?search=shared", &["0 leases"]).await?;
    go(browser, "#users", &["Only users with the role root see this."]).await?;
    expect_absent(browser, &["bob"]).await
}

/// The Users page follows ann's roles without a reload. It sends no request while they stay the same, because
/// through etcdctl each one would add entries to the raft log.
async fn as_temporary_root(tools: &Tools, server: &Server, browser: &Browser) -> TrialResult {
    const REFUSAL: &str = "Only users with the role root see this.";
    go(browser, "#users", &[REFUSAL]).await?;
    run_as(tools, server, ROOT, &["user grant-role ann root"]).await?;
    browser.wait_for(&shows("3 users")).await?;

    let requests = |path: &str| {
        format!(
            "performance.getEntriesByType('resource').filter((it) => it.name.includes('/{path}?')).length"
        )
    };
    // The state may take a moment to settle after the change, so only the second round counts.
    for _ in 0..2 {
        browser.run("performance.clearResourceTimings()").await?;
        browser.wait_for(&format!("{} >= 3", requests("state"))).await?;
    }
    assert_eq!(browser.run(&format!("return {}", requests("users"))).await?, 0);

    run_as(tools, server, ROOT, &["user revoke-role ann root"]).await?;
    Ok(browser.wait_for(&shows(REFUSAL)).await?)
}

/// Both consoles must show this to root, after bob has written `/shop/price` and it was compacted.
async fn as_root(tools: &Tools, server: &Server, browser: &Browser) -> TrialResult {
    go(browser, "#keys?key=/shop/price", &["by bob", "ago)"]).await?;
    click(browser, ".detail a", "who has access").await?;
    browser.wait_for(&shows("2 of 3 users may read or write /shop/price")).await?;
    expect_absent(browser, &["ann\t", "role reader"]).await?;
    go(browser, "#users", &["3 users", "keys that begin with /app/ · role reader"]).await?;
    run_as(tools, server, ROOT, &["role add latecomer"]).await?;
    browser.wait_for(&shows("latecomer")).await?;
    go(browser, "#leases?search=ALONE", &["1 lease", "/other/alone"]).await?;
    expect_absent(browser, &["/app/leader"]).await
}

/// Writes a key as bob until the member knows the exact time of that, and compacts the write.
async fn write_and_compact(tools: &Tools, server: &Server) -> TrialResult {
    let ours = tools.with_our_tools();
    let has_time = async || {
        server.etcdctl(tools, &[BOB, "put", "/shop/price", "5"]).await?;
        let last = server.etcdctl(&ours, &[ROOT, "history", "/shop/price", "--limit=1", "-w=json"]).await?;
        testkit::ensure(last.contains(r#""time":"#), &last)
    };
    testkit::eventually("the write has its time", has_time).await?;
    let put = server.etcdctl(tools, &[ROOT, "put", "/other/later", "1", "-w=json"]).await?;
    let revision = serde_json::from_str::<serde_json::Value>(&put)?["header"]["revision"].take();
    run_as(tools, server, ROOT, &[&format!("compact {revision} --physical")]).await
}

/// A member's console over HTTPS.
pub(crate) async fn on_a_member(tools: &Tools, browser: Browser) -> TrialResult {
    let directory = tempfile::tempdir()?;
    self_signed(&Template::new("server", 1))?.write(directory.path(), "server")?;
    let ports = Ports::free();
    let secure = ports.at(Ports::next());
    let flags = [
        format!("--listen-metrics-urls=http://{},https://{secure}", ports.at(ports.metrics)),
        format!("--cert-file={}", directory.path().join("server.pem").display()),
        format!("--key-file={}", directory.path().join("server.key").display()),
        "--bcrypt-cost=4".into(),
        "--console-writes".into(),
    ];
    let mut server = Server::new(&tools.ours, &flags, ports, MemberConfig::alone(ports))?;
    server.launch().await?;
    prepare(tools, &server).await?;
    write_and_compact(tools, &server).await?;

    browser.open(&format!("https://{secure}/console/")).await?;
    browser.wait_for("/^Cluster [0-9a-f]+$/.test(document.getElementById('cluster').textContent)").await?;
    log_in(&browser, "ann", "annpw").await?;
    browser.wait_for(&shows("Log out")).await?;
    as_reader(&browser).await?;
    as_temporary_root(tools, &server, &browser).await?;

    // The page removes a value when ann loses the permission to read it.
    go(&browser, "#keys?key=/app/config/1", &["permitted-value", "1 key"]).await?;
    run_as(tools, &server, ROOT, &["user revoke-role ann reader"]).await?;
    for text in ["Your roles do not permit this.", "There is no key that you may read."] {
        browser.wait_for(&shows(text)).await?;
    }
    run_as(tools, &server, ROOT, &["user grant-role ann reader"]).await?;
    browser.wait_for(&shows("permitted-value")).await?;

    // Until the next response, the page does not know whether the cluster is healthy.
    let log_out = "document.getElementById('login').click(); return document.getElementById('status').hidden";
    assert_eq!(browser.run(log_out).await?, true);
    log_in(&browser, "root", "rootpw").await?;
    browser.wait_for(&shows("Log out")).await?;
    as_root(tools, &server, &browser).await?;
    go(&browser, "#keys?key=/shop/price", &["by bob"]).await?;
    retype(&browser, "6").await?;
    click(&browser, ".detail button", "Save").await?;
    click(&browser, "#confirm-dialog[open] button", "Change it").await?;
    Ok(browser.wait_for(&shows("by root")).await?)
}

pub(crate) async fn through_etcdctl(tools: &Tools) -> TrialResult {
    let browser = Browser::start().await?;
    let server = Server::start(&tools.ours, &["--bcrypt-cost=4", "--unsafe-no-fsync"]).await?;
    prepare(tools, &server).await?;
    write_and_compact(tools, &server).await?;
    let start = async |flags: &[&str]| LocalConsole::start(tools, server.address(), flags).await;

    let ann = start(&["--user=ann:annpw"]).await?;
    browser.open(&ann.url).await?;
    as_reader(&browser).await?;
    as_temporary_root(tools, &server, &browser).await?;
    let root = start(&[ROOT, "--title=staging"]).await?;
    browser.open(&root.url).await?;
    browser.wait_for("document.getElementById('cluster').textContent === 'staging'").await?;
    as_root(tools, &server, &browser).await?;

    // The history follows the cluster, and can leave out prefixes and users.
    let put = server.etcdctl(tools, &[ROOT, "put", "/other/start", "1", "-w=json"]).await?;
    let since = serde_json::from_str::<serde_json::Value>(&put)?["header"]["revision"].take();
    let history = format!("#history?since={since}");
    go(&browser, &history, &["0 changes"]).await?;
    run_as(tools, &server, BOB, &["put /shop/price 9", "del /app/config/1"]).await?;
    run_as(tools, &server, ROOT, &["put /other/1 changed"]).await?;
    browser.wait_for(&shows("3 changes")).await?;
    browser.wait_for("document.querySelector('.losses')?.innerText.includes('by bob')").await?;
    click(&browser, ".timeline button", "changed/other/1by root").await?;
    click(&browser, ".detail a", "leave out /other/").await?;
    browser.wait_for(&shows("2 changes. Your filter leaves out 1 change.")).await?;
    go(&browser, &format!("{history}&notUsers=bob"), &["1 change. Your filter leaves out 2 changes."])
        .await?;
    browser.wait_for("!document.getElementById('history-lost').textContent").await?;
    go(&browser, &format!("{history}&until=2"), &["From is later than To."]).await?;

    // For bob, all keys are those of his two prefixes.
    let bob = start(&[BOB]).await?;
    browser.open(&format!("{}{history}", bob.url)).await?;
    browser.wait_for(&shows("Only users with the role root see who made the changes.")).await?;
    click(&browser, "#history-form button", "Compare").await?;
    browser.wait_for(&shows("2 keys differ")).await?;
    click(&browser, "#history-result button", &format!("Undo to revision {since}…")).await?;
    browser.wait_for(&shows("This discards all changes of 1 key")).await?;
    click(&browser, "#undo-dialog button", "Write 2 keys").await?;
    browser.wait_for(&shows("2 of 2 keys written")).await?;
    for (key, value) in
        [("/app/config/1", "permitted-value\n"), ("/shop/price", "5\n"), ("/other/1", "changed\n")]
    {
        assert_eq!(server.etcdctl(tools, &[ROOT, "get", key, "--print-value-only"]).await?, value);
    }
    click(&browser, "#undo-dialog button", "Take it back…").await?;
    Ok(browser.wait_for(&shows("0 to bring back, 1 to change, 1 to delete")).await?)
}

/// At the width of a phone, no view is wider than the screen, and a result appears where the user looks.
pub(crate) async fn on_a_phone(tools: &Tools) -> TrialResult {
    let browser = Browser::start_chromium().await?;
    let server = Server::start(&tools.ours, &["--bcrypt-cost=4", "--unsafe-no-fsync"]).await?;
    let directory = format!("/app/{}/", "long".repeat(30));
    let line = "word ".repeat(1000);
    for number in 0..20 {
        server.put(&format!("{directory}{number}"), format!("{line}old {line}")).await?;
    }
    prepare(tools, &server).await?;
    let local = LocalConsole::start(tools, server.address(), &[ROOT]).await?;
    browser.resize(390, 700).await?;
    browser.open(&local.url).await?;
    let keys = format!("#keys?prefix={directory}");
    for (hash, text) in [
        ("#leases", "/app/leader"),
        ("#users", "3 users"),
        ("#history?since=1", "added"),
        (keys.as_str(), "20 keys"),
    ] {
        go(&browser, hash, &[text]).await?;
        assert_eq!(browser.run("return document.documentElement.scrollWidth").await?, 390, "{hash}");
    }

    let is_in_view = |selector: &str| {
        format!(
            "[document.querySelector({selector:?})?.getBoundingClientRect()]
                .every((box) => box?.height && box.top >= 0 && box.bottom <= innerHeight)"
        )
    };
    click(&browser, ".entries button", "1").await?;
    browser.wait_for(&is_in_view(".detail .formats")).await?;
    retype(&browser, &format!("{line}new {line}")).await?;
    click(&browser, ".detail button", "Save").await?;
    let diff = browser.run("return document.querySelector('#confirm-dialog .diff').innerText").await?;
    assert!(diff.as_str().is_some_and(|diff| diff.contains(" new ") && diff.len() < 300), "{diff}");
    run_as(tools, &server, ROOT, &[&format!("put {directory}1 first")]).await?;
    click(&browser, "#confirm-dialog[open] button", "Change it").await?;
    Ok(browser.wait_for(&is_in_view(".outcome .warning")).await?)
}
