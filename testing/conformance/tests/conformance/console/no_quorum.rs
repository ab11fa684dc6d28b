//! Nothing that diagnoses needs a quorum, also while authentication is on.

use conformance::browser::Browser;
use conformance::trial::TrialResult;
use testkit::tools::Tools;
use testkit::{Cluster, Server, eventually, http};
use tokio::net::TcpStream;

use super::{click, console, enable_auth, log_in, shows, url};

/// `root:rootpw`.
const ROOT: &str = "Basic cm9vdDpyb290cHc=";

/// Starts three members with users, and kills all but the first.
async fn without_quorum(tools: &Tools) -> TrialResult<Cluster> {
    let mut cluster = Cluster::start(&tools.member_binaries(3), &["--bcrypt-cost=4"]).await?;
    enable_auth(tools, &cluster[0]).await?;
    let shows = async |login: &str, text: &str| wait_for_text(&cluster[0], "/metrics", login, text).await;
    eventually("the prefix is counted", async || shows(ROOT, "/app/").await).await?;
    cluster[1].kill();
    cluster[2].kill();
    let is_leaderless =
        async || wait_for_text(&cluster[0], "/metrics", "", "\netcd_server_has_leader 0").await;
    eventually("the leader is lost", is_leaderless).await?;
    Ok(cluster)
}

/// Checks that the response of the metrics port contains a text.
async fn wait_for_text(server: &Server, path: &str, login: &str, text: &str) -> Result<(), String> {
    let at = console(server);
    let stream = TcpStream::connect(at).await.map_err(|error| error.to_string())?;
    let headers = match login {
        "" => String::new(),
        login => format!("Authorization: {login}\r\n"),
    };
    let response = http::exchange(stream, at, "GET", path, &headers, "").await;
    let response = response.map_err(|error| error.to_string())?;
    if String::from_utf8_lossy(&response.body).contains(text) {
        Ok(())
    } else {
        Err(format!("{path} ({}) lacks {text:?}", response.status))
    }
}

pub(crate) async fn details(tools: &Tools) -> TrialResult {
    let cluster = without_quorum(tools).await?;
    for path in ["/metrics", "/keelson/insight", "/console/state"] {
        wait_for_text(&cluster[0], path, ROOT, "/app/").await?;
    }
    // A token from a log entry that this member does not have.
    let token = "abcdefghijklmnop.1000000";
    wait_for_text(&cluster[0], "/console/state", token, r#""details":"needs_login""#).await?;
    Ok(())
}

pub(crate) async fn login(tools: &Tools) -> TrialResult {
    let browser = Browser::start().await?;
    let mut cluster = without_quorum(tools).await?;
    browser.open(&url(console(&cluster[0]))).await?;
    log_in(&browser, "root", "rootpw").await?;
    browser.wait_for(&shows("/app/config/")).await?;
    cluster[1].spawn()?;
    browser.run("location.hash = '#keys'").await?;
    click(&browser, ".entries button", "/other/").await?;
    Ok(())
}
