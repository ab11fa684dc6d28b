//! SeaweedFS as a real S3 server, behind a relay with faults. All runs in a network namespace that has only
//! loopback.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use conformance::trial::{self, TrialError, TrialResult};
use testkit::relay::Relay;
use testkit::tools::Tools;
use testkit::{ensure, eventually, http, text};

use super::Place;

#[derive(Clone, Copy)]
enum Service {
    Master,
    Volume,
    Filer,
    S3,
}

impl Service {
    /// SeaweedFS also listens on files in /tmp that are named after its ports, so each process needs its own.
    fn address(self) -> SocketAddr {
        let first = 2000 + (std::process::id() % 1000) as u16 * 4;
        (Ipv4Addr::LOCALHOST, first + self as u16).into()
    }
}

const USERS: &str = r#"{"identities":[
  {"name":"a","credentials":[{"accessKey":"writer","secretKey":"secret-of-the-test"}],
   "actions":["Read","Write","List"]},
  {"name":"b","credentials":[{"accessKey":"reader","secretKey":"secret-of-the-test"}],
   "actions":["Read","List"]}]}"#;

pub(crate) fn with_bucket(
    tools: &Tools,
    work: impl AsyncFnOnce(&Place, &Relay) -> TrialResult + Send,
) -> TrialResult {
    let has_weed = Command::new("weed").arg("version").output().is_ok();
    if !has_weed {
        return Err(TrialError::Unsupported("SeaweedFS (weed) is not installed".into()));
    }

    // The trials of one process have the same ports.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    trial::in_namespaces(async |_| serve(tools, work).await)
}

async fn serve(tools: &Tools, work: impl AsyncFnOnce(&Place, &Relay) -> TrialResult) -> TrialResult {
    let relay = Relay::to(&Service::S3.address().to_string()).await;
    let variables = vec![
        ("AWS_ENDPOINT_URL", format!("http://{}", relay.endpoint)),
        ("AWS_ACCESS_KEY_ID", "writer".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "secret-of-the-test".to_owned()),
        ("NO_PROXY", "*".to_owned()),
    ];
    let place = Place::new(tools, Some("s3://bucket/a/prefix"), variables)?;
    fs::write(place.path("users.json"), USERS)?;
    let mut weed = tokio::process::Command::new("weed");
    weed.args(
        "server -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.volumeSizeLimitMB=64 -volume.max=100 -s3".split(' '),
    );
    weed.args(["-master.peers=none", "-dir=.", "-s3.config=users.json"]).current_dir(place.dir.path());
    for (name, service) in [
        ("master", Service::Master),
        ("volume", Service::Volume),
        ("filer", Service::Filer),
        ("s3", Service::S3),
    ] {
        weed.arg(format!("-{name}.port={}", service.address().port()));
    }
    let _weed = weed.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    eventually("the bucket exists", async || {
        http::request(Service::Filer.address(), "POST", "/buckets/bucket/", "").await.map_err(text)?;
        let listed = place.etcdutl("list", &[]).await.err().unwrap_or_default();
        ensure(listed.contains("there is no archive at this URL"), &listed)
    })
    .await?;
    work(&place, &relay).await
}

pub(crate) fn check_errors(tools: &Tools, place: &Place) -> TrialResult {
    let [url, key, _] = &place.flags();
    for (flags, variable, expected) in [
        (vec![url.as_str(), key], None, None),
        (vec![url, "--archive-unencrypted"], None, None),
        (vec![url, key], Some(("AWS_ACCESS_KEY_ID", "writer\n")), None),
        (vec![url, key], Some(("AWS_CHECKSUM_ALGORITHM", "sha256")), None),
        (
            vec![url, key],
            Some(("AWS_ENDPOINT_URL", "secret-in-the-wrong-place")),
            Some("the variable AWS_ENDPOINT_URL must be a URL"),
        ),
        (vec![url], None, Some("would leave this machine unencrypted")),
        (vec!["--archive-url=s3://other/prefix", key], None, Some("the bucket does not exist")),
        (
            vec![url, key],
            Some(("AWS_SECRET_ACCESS_KEY", "secret-that-is-wrong")),
            Some("the credentials are wrong"),
        ),
        (vec![url, key], Some(("AWS_ACCESS_KEY_ID", "reader")), Some("the permission is missing")),
    ] {
        let mut command = Command::new(&tools.ours);
        command.arg("check-config").args(&flags).envs(place.variables.iter().cloned());
        // The relay needs this thread.
        command.env("AWS_ENDPOINT_URL", format!("http://{}", Service::S3.address())).envs(variable);
        let output = command.current_dir(place.dir.path()).output()?;
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let is_right = expected
            .map_or(output.status.success(), |part| !output.status.success() && printed.contains(part));
        let shows_secret = ["secret-of", "secret-in", "secret-that"].iter().any(|it| printed.contains(it));
        assert!(is_right && !shows_secret, "{flags:?}, {variable:?}: {printed}");
    }
    Ok(())
}
