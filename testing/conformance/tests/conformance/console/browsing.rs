//! Search, links and the live list of keys, without a pointer. A member and `etcdctl console` must behave
//! alike.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use conformance::browser::{Browser, DOWN, ENTER, LEFT};
use conformance::trial::TrialResult;
use serde_json::json;
use testkit::tools::Tools;
use testkit::{Server, http};

use super::local::LocalConsole;
use super::{HTML, console, enable_auth, log_in, shows, url};

pub(crate) async fn on_a_member(tools: &Tools) -> TrialResult {
    let (browser, server) = (Browser::start().await?, start(tools).await?);
    browser.open(&format!("{}#keys", url(console(&server)))).await?;
    log_in(&browser, "root", "rootpw").await?;
    browse(tools, &browser, &server).await
}

pub(crate) async fn through_etcdctl(tools: &Tools) -> TrialResult {
    let (browser, server) = (Browser::start().await?, start(tools).await?);
    let local = LocalConsole::start(tools, server.address(), &["--user=root:rootpw"]).await?;
    browser.open(&format!("{}#keys", local.url)).await?;
    browse(tools, &browser, &server).await
}

/// A server with 500 keys below `many/`, and some unusual ones below `odd/`.
async fn start(tools: &Tools) -> TrialResult<Server> {
    let server = Server::start(&tools.ours, &["--bcrypt-cost=4"]).await?;
    let mut keys = Vec::from_iter((0..500).map(|number| format!("many/{number:03}").into_bytes()));
    keys.extend([&b"odd/"[..], b"odd/\xff &#%\n", format!("odd/{HTML}").as_bytes()].map(<[u8]>::to_vec));
    for keys in keys.chunks(128) {
        let put = |key| json!({"request_put": {"key": STANDARD.encode(key), "value": STANDARD.encode(HTML)}});
        let txn = json!({"success": Vec::from_iter(keys.iter().map(put))}).to_string();
        http::request(server.address(), "POST", "/v3/kv/txn", &txn).await?;
    }
    enable_auth(tools, &server).await?;
    Ok(server)
}

fn has_focus(text: &str) -> String {
    format!("document.activeElement.textContent === {text:?}")
}

fn has_opened(key: &str) -> String {
    format!("document.querySelector('.detail h3')?.textContent === {key:?}")
}

fn lists(names: &[&str]) -> String {
    let listed = "[...document.querySelectorAll('.entries button')].map((entry) => entry.textContent)";
    format!("{listed}.join('|') === {:?}", names.join("|"))
}

async fn browse(tools: &Tools, browser: &Browser, server: &Server) -> TrialResult {
    browser.wait_for(&shows("505 keys")).await?;
    // A search finds a key of the third page.
    browser.press("/NY/499").await?;
    browser.wait_for(&lists(&["many/499"])).await?;
    browser.wait_for(&shows("1 of 505 keys")).await?;
    browser.press(&format!("{DOWN}{ENTER}")).await?;
    browser.wait_for(&has_opened("many/499")).await?;
    // A whole name leads to its directory, and the focus follows.
    browser.press(&format!("/odd/{ENTER}")).await?;
    browser.wait_for(&has_focus("odd/ (key)")).await?;
    browser.press(&format!("{DOWN}{ENTER}")).await?;
    browser.wait_for(&has_opened(&format!("odd/{HTML}"))).await?;
    browser.wait_for("!document.querySelector('main img')").await?;
    browser.press(&format!("{DOWN}{ENTER}")).await?;
    let binary = r"\xff &#%\x0a";
    browser.wait_for(&has_opened(&format!("odd/{binary}"))).await?;
    let link = browser.run("return location.hash").await?;
    // The list follows the cluster, and keeps the focus.
    for command in [&["put", "odd/new", "1"][..], &["del", "odd/"]] {
        server.etcdctl(tools, &[&["--user=root:rootpw"], command].concat()).await?;
    }
    browser.wait_for(&lists(&[HTML, "new", binary])).await?;
    browser.wait_for(&has_focus(binary)).await?;
    browser.press(&LEFT.to_string()).await?;
    browser.wait_for(&has_focus("odd/")).await?;
    browser.press(&format!("/many/321{ENTER}")).await?;
    browser.wait_for(&has_opened("many/321")).await?;
    browser.wait_for(&shows("500 keys")).await?;
    browser.run(&format!("location.hash = {link}")).await?;
    browser.wait_for(&has_opened(&format!("odd/{binary}"))).await?;
    browser.run("history.back()").await?;
    browser.wait_for(&has_opened("many/321")).await?;
    Ok(())
}
