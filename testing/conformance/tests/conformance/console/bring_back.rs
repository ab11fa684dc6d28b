//! The rows of deleted keys, and undos in several tabs or across a reload.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use conformance::browser::Browser;
use conformance::trial::TrialResult;
use proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use testkit::tools::Tools;
use testkit::{Server, seeds};

use super::local::LocalConsole;
use super::{click, shows};

const DIRECTORIES: [&str; 4] = ["/a/", "/a/deep/", "/b/", ""];
const KEYS_PER_DIRECTORY: u32 = 5;
/// The number of writes before the rows are listed, and between the list and the first undo.
const WRITES: [u32; 2] = [70, 6];

/// The expected contents of the store.
#[derive(Default)]
struct Model {
    values: BTreeMap<String, String>,
    /// For each missing key, the revision of its deletion and its last value.
    deleted: BTreeMap<String, (i64, String)>,
}

impl Model {
    /// Makes a random put or deletion, in the store and in the model.
    async fn write(&mut self, server: &Server, random: &mut StdRng) -> TrialResult {
        let directory = DIRECTORIES[random.random_range(0..DIRECTORIES.len())];
        let key = format!("{directory}{}", random.random_range(0..KEYS_PER_DIRECTORY));
        let (start, end) = match random.random_range(0..20) {
            0 => (format!("{directory}0"), format!("{directory}9")),
            1 => (key.clone(), format!("{key}/b")),
            2 => (key, "/b/3".to_owned()),
            3..6 => (key.clone(), format!("{key}\0")),
            _ => {
                let value = random.random::<u32>().to_string();
                server.put(&key, &value).await?;
                self.deleted.remove(&key);
                self.values.insert(key, value);
                return Ok(());
            }
        };

        let request =
            DeleteRangeRequest { key: start.clone().into(), range_end: end.clone().into(), prev_kv: false };
        let revision = server.delete_range(request).await?.header.unwrap_or_default().revision;
        self.values.retain(|key, value| {
            let is_deleted = start <= *key && *key < end;
            self.deleted.extend(is_deleted.then(|| (key.clone(), (revision, value.clone()))));
            !is_deleted
        });
        Ok(())
    }
}

async fn stored(server: &Server) -> TrialResult<BTreeMap<String, String>> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(server.range(all).await?.kvs.iter().map(|pair| (text(&pair.key), text(&pair.value))).collect())
}

fn decoded(base64: &Value) -> TrialResult<String> {
    Ok(String::from_utf8(STANDARD.decode(base64.as_str().unwrap_or_default())?)?)
}

/// Starts a plan, and waits for its end.
async fn carry_out(local: &LocalConsole, plan: &Value) -> TrialResult {
    let undo = format!("undo?plan={}", plan["plan"]);
    local.json("POST", &undo).await?;
    local.wait_for(&undo, r#""is_running":false"#).await
}

/// Makes random writes and deletions, lists the rows, and brings them back in a random order. In every second
/// round, further writes come between the list and the undos.
pub(crate) async fn random_rows(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &["--unsafe-no-fsync"]).await?;
    let local = LocalConsole::start(tools, server.address(), &[]).await?;
    for seed in seeds::each(0..6) {
        let (mut random, mut model) = (StdRng::seed_from_u64(seed), Model::default());
        let all = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
        let since = server.delete_range(all).await?.header.unwrap_or_default().revision;
        for _ in 0..WRITES[0] {
            model.write(&server, &mut random).await?;
        }
        let mut listed = local.json("GET", &format!("lost?kind=prefix&since={since}&rows=1000")).await?;
        let Value::Array(mut rows) = listed["losses"].take() else { panic!("{listed}") };
        let mut unclaimed = model.deleted.clone();
        let counted: u64 = rows.iter().filter_map(|row| row["count"].as_u64()).sum();
        assert_eq!(counted, unclaimed.len() as u64, "every missing key is counted once: {rows:?}");

        let is_disturbed = seed % 2 == 1;
        for _ in 0..if is_disturbed { WRITES[1] } else { 0 } {
            model.write(&server, &mut random).await?;
        }
        // A key that was written since the list must be left alone.
        unclaimed.retain(|key, deletion| model.deleted.get(key) == Some(&*deletion));

        while !rows.is_empty() {
            let row = rows.swap_remove(random.random_range(0..rows.len()));
            let plan =
                local.json("GET", &format!("plan?loss={}", row["id"].as_str().unwrap_or_default())).await?;
            let steps = plan["writes"].as_array().ok_or_else(|| plan.to_string())?;
            let left_alone = plan["notes"][0]["subjects"][0].as_str().map_or(Ok(0), str::parse::<usize>)?;
            assert_eq!(row["count"], steps.len() + left_alone, "{row} {plan}");
            assert!(is_disturbed || left_alone == 0, "{plan}");

            let [first, last] = [0, 1].map(|at| row["revisions"][at].as_i64().unwrap_or_default());
            for step in steps {
                let key = decoded(&step["key"])?;
                let (revision, value) = unclaimed.remove(&key).ok_or_else(|| format!("{key} in {row}"))?;
                assert!(key.starts_with(&decoded(&row["text"])?), "{key} in {row}");
                assert!((first..=last).contains(&revision), "{key} of {revision} in {row}");
                model.values.insert(key, value);
            }
            carry_out(&local, &plan).await?;
            assert_eq!(stored(&server).await?, model.values, "after {row}");
        }
        assert!(unclaimed.is_empty(), "no row has brought back {unclaimed:?}");
    }
    Ok(())
}

pub(crate) async fn tabs_and_reload(tools: &Tools, browser: Browser) -> TrialResult {
    let server = Server::start(&tools.ours, &["--unsafe-no-fsync"]).await?;
    for command in [
        "put /app/obsolete 1",
        "put /app/a old",
        "put /other/1 other",
        "del /other/1",
        "del /app/obsolete",
        "put /app/a new",
        "put /app/b added",
        "del /app/ --prefix",
    ] {
        server.etcdctl(tools, &Vec::from_iter(command.split(' '))).await?;
    }
    let keys = async || stored(&server).await.map(|values| format!("{values:?}"));
    let patient = ["--command-timeout=10m", "--keepalive-timeout=10m"];
    let local = LocalConsole::start(tools, server.address(), &patient).await?;
    browser.open(&format!("{}#history", local.url)).await?;
    browser.wait_for("document.querySelectorAll('.losses .row').length === 3").await?;
    click(&browser, ".losses button", "Bring back…").await?;
    browser.wait_for(&shows("2 to bring back")).await?;

    // The undo can't end before the reload, because the member hangs.
    server.freeze()?;
    click(&browser, "#undo-dialog button", "Write 2 keys").await?;
    browser.wait_for(&shows("0 of 2 keys written")).await?;
    browser.run("window.isOld = true; setTimeout(() => location.reload())").await?;
    browser.wait_for(&format!("!window.isOld && {}", shows("0 of 2 keys written"))).await?;
    server.thaw()?;
    browser.wait_for(&shows("2 of 2 keys written")).await?;
    assert_eq!(keys().await?, r#"{"/app/a": "new", "/app/b": "added"}"#);

    // Another tab undoes something else. The key is `/other/1`.
    carry_out(&local, &local.json("GET", "plan?kind=key&text=L290aGVyLzE%3D&to=4").await?).await?;
    click(&browser, "#undo-dialog button", "Take it back…").await?;
    click(&browser, "#undo-dialog button", "Delete 2 keys").await?;
    browser.wait_for(&format!("{} && {}", shows("Take back an undo"), shows("2 of 2 keys written"))).await?;
    assert_eq!(keys().await?, r#"{"/other/1": "other"}"#);
    Ok(())
}
