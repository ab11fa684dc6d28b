//! Runs `etcdctl` and `etcdutl`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use crate::server::Server;
use crate::tools::Tools;

/// Runs a command to its end. Returns its standard output, or an error with its standard error output.
pub fn run(binary: &Path, arguments: &[&str]) -> Result<String, String> {
    let output =
        Command::new(binary).args(arguments).output().map_err(|e| format!("{}: {e}", binary.display()))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(format!("{} {}: {}", binary.display(), arguments.join(" "), text(&output.stderr)))
    }
}

/// Like [`run`], on another thread, so that the relays between members continue on this one.
pub async fn run_on_thread(binary: &Path, arguments: &[&str]) -> Result<String, String> {
    let binary = binary.to_owned();
    let arguments: Vec<String> = arguments.iter().map(|argument| (*argument).to_owned()).collect();
    let output = tokio::task::spawn_blocking(move || {
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        run(&binary, &arguments)
    });
    output.await.map_err(|e| e.to_string())?
}

/// Runs `etcdctl` with this endpoint.
pub async fn etcdctl(tools: &Tools, endpoint: SocketAddr, arguments: &[&str]) -> Result<String, String> {
    let endpoints = format!("--endpoints={endpoint}");
    let mut defaults = vec![endpoints.as_str()];
    if arguments.iter().any(|argument| argument.starts_with("--user")) {
        // This timeout includes the login, whose password check is slow on a busy machine.
        defaults.push("--dial-timeout=60s");
    }
    run_on_thread(&tools.etcdctl, &[&defaults, arguments].concat()).await
}

/// Converts the data of a stopped Keelson server to etcd's format. With a target version, this fails if that
/// version could not use the data.
pub async fn convert_to_etcd(tools: &Tools, data_dir: &Path, target: Option<&str>) -> Result<(), String> {
    let etcdutl = tools.ours.with_file_name("etcdutl");
    let data_dir = format!("--data-dir={}", data_dir.display());
    let target = target.map(|version| format!("--target-version={version}"));
    let mut arguments = vec!["convert", &data_dir, "--to=bolt"];
    arguments.extend(target.as_deref());
    run_on_thread(&etcdutl, &arguments).await.map(drop)
}

/// The findings of our `etcdctl doctor` for these servers, as JSON.
pub fn doctor(tools: &Tools, servers: &[&Server]) -> Result<String, String> {
    prepare_doctor(tools, servers)()
}

/// Like [`doctor`], for a cluster whose relays run on this thread.
pub async fn doctor_on_thread(tools: &Tools, server: &Server) -> Result<String, String> {
    let report = tokio::task::spawn_blocking(prepare_doctor(tools, &[server])).await;
    report.map_err(|error| error.to_string())?
}

fn prepare_doctor(tools: &Tools, servers: &[&Server]) -> impl FnOnce() -> Result<String, String> + use<> {
    let endpoints: Vec<String> = servers.iter().map(|server| server.endpoint()).collect();
    let mut command = Command::new(tools.with_our_tools().etcdctl);
    command.args(["--endpoints", &endpoints.join(","), "doctor", "-w", "json"]);
    move || {
        let output = command.output().map_err(|error| error.to_string())?;
        Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }
}

/// The flags with which a restore makes the data of this server.
pub fn member_flags(server: &Server) -> [String; 4] {
    [
        format!("--data-dir={}", server.data_dir().display()),
        format!("--name={}", server.name()),
        format!("--initial-cluster={}={}", server.name(), server.peer_url()),
        format!("--initial-advertise-peer-urls={}", server.peer_url()),
    ]
}
