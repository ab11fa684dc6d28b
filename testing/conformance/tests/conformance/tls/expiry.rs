//! A member announces the end of a certificate in its log, its metrics and for `doctor`, and stays healthy.

use conformance::trial::TrialResult;
use testkit::certificates::{Authority, Template, self_signed, write};
use testkit::tools::Tools;
use testkit::{Server, eventually, http, text};

use super::shows_finding;

/// The first seconds of 2021 and 2120, as metrics show them.
const ENDED: &str = "1.6094592e+09";
const RENEWED: &str = "4.7335104e+09";

pub(super) async fn check(tools: &Tools) -> TrialResult {
    let mut member = Server::alone(&tools.ours, &[])?;
    let directory = member.directory().join("pki");
    std::fs::create_dir(&directory)?;
    let authority = Authority::new("ours")?;
    let ended = Template { years: (2020, 2021), ..Template::new("member", 2) };
    authority.sign(&ended)?.write(&directory, "member")?;
    write(&directory.join("ca.pem"), self_signed(&ended)?.cert)?;

    let address = member.address();
    member.add_flag(format!("--listen-client-urls=http://{address},https://{address}"));
    for (flag, file) in [("cert", "member.pem"), ("key", "member.key"), ("trusted-ca", "ca.pem")] {
        member.add_flag(format!("--{flag}-file={}", directory.join(file).display()));
    }
    member.launch().await?;

    for flag in ["cert-file", "trusted-ca-file"] {
        member.wait_for_log(&["a certificate has expired", flag, "2021-01-01T00:00:00Z"]).await?;
        wait_for_end(&member, flag, ENDED).await?;
        shows_finding(tools, &member, &format!("A certificate in --{flag}")).await?;
    }
    member.ready().await?;

    // No handshake follows, so only the regular check can notice the renewal.
    authority.sign(&Template::new("member", 3))?.write(&directory, "member")?;
    wait_for_end(&member, "cert-file", RENEWED).await
}

async fn wait_for_end(member: &Server, flag: &str, end: &str) -> TrialResult {
    let sample = format!("keelson_certificate_end_time_seconds{{flag=\"{flag}\"}} {end}");
    eventually(&sample, async || {
        let response = http::request(member.address(), "GET", "/metrics", "").await.map_err(text)?;
        let metrics = String::from_utf8_lossy(&response.body);
        if metrics.contains(&sample) { Ok(()) } else { Err("the sample is missing".into()) }
    })
    .await?;
    Ok(())
}
