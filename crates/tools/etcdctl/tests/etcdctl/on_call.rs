//! Tests the role `keelson-observer`, and the reports about clients that are served or locked out.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::certificates::{Authority, Template};
use testkit::ports::Ports;
use testkit::{Cluster, Server, ensure, eventually, tools};

use crate::servers::output;

const AS_ROOT: &str = "--user=root:pw";
const AS_OBSERVER: &str = "--user=eve:pw";

/// Runs a command, and returns whether it has succeeded, and all that it has printed.
fn run(server: &Server, line: &str) -> (bool, String) {
    let done = output(&format!("--endpoints={}", server.endpoint()), &Vec::from_iter(line.split(' ')));
    (done.status.success(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
}

fn add_users(server: &Server) {
    for line in [
        "user add root:pw",
        "user add app:pw --readwrite=/",
        "user add eve:pw --read=/open/",
        "role add keelson-observer",
        "user grant-role eve keelson-observer",
        "auth enable",
    ] {
        let (has_succeeded, printed) = run(server, line);
        assert!(has_succeeded, "{line}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn observer_runs_the_diagnostic_commands_and_learns_no_secret() {
    let directory = TempDir::new().unwrap();
    let archive = format!("--archive-url=file://{}", directory.path().join("secret").display());
    std::fs::create_dir(directory.path().join("secret")).unwrap();
    let flags = [
        "--bcrypt-cost=4",
        "--archive-interval=100ms",
        "--prefix-quota=/secret/=10000,/open/=10000",
        "--warning-unary-request-duration=1us",
        &archive,
    ];
    let cluster = Cluster::start(&[tools::ours(); 3], &flags).await.unwrap();
    let server = &cluster[0];
    for key in ["/secret/a", "/open/a"] {
        server.put_eventually(key, &"x".repeat(9000)).await.unwrap();
    }
    add_users(server);

    // Root sees the secret in each of these reports.
    let stop = format!("member ok-to-stop {}", server.name());
    let commands = [
        ("top --once -wjson", true, "/open/"),
        ("doctor", true, "equality of the data, which needs the role root"),
        ("archive status", true, "Restores"),
        ("status", false, "keelson-observer"),
        ("clients", false, "LAST SEEN"),
        (&stop, false, "needs the role root"),
    ];
    for (command, has_secret, expected) in commands {
        let is_complete = async || {
            let (_, of_root) = run(server, &format!("{AS_ROOT} {command}"));
            ensure(!has_secret || of_root.contains("secret"), &of_root)?;
            let (has_succeeded, printed) = run(server, &format!("{AS_OBSERVER} {command}"));
            assert!(!printed.contains("secret"), "{command}: {printed}");
            ensure(printed.contains(expected) && (has_succeeded || command == "doctor"), &printed)
        };
        eventually(command, is_complete).await.unwrap();
    }

    let page = async |path: &str| {
        let socket = tokio::net::TcpStream::connect(server.address()).await.unwrap();
        // This is eve:pw.
        let login = "Authorization: Basic ZXZlOnB3\r\n";
        let response = testkit::http::exchange(socket, server.address(), "GET", path, login, "").await;
        String::from_utf8_lossy(response.unwrap().body.as_ref()).into_owned()
    };
    let overview = page("/keelson/overview").await;
    assert!(overview.contains(r#""details":"observer""#) && overview.contains("/open/"), "{overview}");
    for shown in [overview, page("/metrics").await, page("/debug/vars").await, page("/keelson/links").await] {
        let data_directory = server.directory().to_str().unwrap();
        assert!(!shown.contains("secret") && !shown.contains(data_directory), "{shown}");
    }

    for command in ["archive status", "clients", &stop] {
        assert!(!run(server, &format!("--user=app:pw {command}")).0, "{command}");
    }
}

/// `etcdctl` checks all its endpoints before it logs in at one of them.
#[tokio::test(flavor = "multi_thread")]
async fn check_of_several_endpoints_is_not_a_call_without_a_login() {
    let mut server = Server::alone(tools::ours(), &["--bcrypt-cost=4"]).unwrap();
    let endpoints = format!("http://{},http://127.0.0.1:{}", server.endpoint(), Ports::next());
    server.add_flag(format!("--listen-client-urls={endpoints}"));
    server.launch().await.unwrap();
    add_users(&server);

    let succeeds = |words: &[&str]| output(&format!("--endpoints={endpoints}"), words).status.success();
    let has_refused_a_list = async || {
        let metrics = server.page("/metrics").await.unwrap();
        let mut refusals = metrics.lines().filter(|line| line.contains(r#"grpc_code="InvalidArgument""#));
        refusals.any(|line| line.contains("MemberList") && !line.ends_with(" 0"))
    };
    assert!(succeeds(&["--user=app:pw", "get", "/a"]));
    assert!(!has_refused_a_list().await);

    assert!(!succeeds(&["member", "list"]));
    assert!(has_refused_a_list().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_locked_out_clients_and_clients_lists_the_others() {
    let mut server = Server::alone(tools::ours(), &["--bcrypt-cost=4"]).unwrap();
    let directory = server.directory().to_owned();
    let authority = Authority::new("ca").unwrap();
    std::fs::write(directory.join("ca.pem"), authority.pem()).unwrap();
    authority.sign(&Template::new("member", 2)).unwrap().write(&directory, "member").unwrap();
    let tls = format!("127.0.0.1:{}", Ports::next());
    server.add_flag(format!("--listen-client-urls=http://{},https://{tls}", server.endpoint()));
    server.add_flag(format!("--advertise-client-urls=http://{},https://{tls}", server.endpoint()));
    server.add_flag("--client-cert-auth");
    for (flag, file) in
        [("cert-file", "member.pem"), ("key-file", "member.key"), ("trusted-ca-file", "ca.pem")]
    {
        server.add_flag(format!("--{flag}={}", directory.join(file).display()));
    }
    server.launch().await.unwrap();
    add_users(&server);

    // `doctor` has no client certificate, and reads that of the TLS port without causing a warning.
    let doctor = || run(&server, &format!("{AS_OBSERVER} doctor -wjson")).1;
    assert!(!run(&server, "--user=typed-password:x get a").0);
    assert!(!doctor().contains("client-refused"));
    assert!(run(&server, "--user=app:pw put /a 1").0);
    assert!(!server.has_logged("rejected connection"), "{}", server.log_end());

    let is_listed = async || {
        let (_, printed) = run(&server, &format!("{AS_OBSERVER} clients -wjson"));
        let listing: Value = serde_json::from_str(&printed).map_err(|_| printed.clone())?;
        let mut clients = listing["clients"].as_array().unwrap().iter();
        let app = clients.find(|client| client["user"] == "app").ok_or(&*printed)?;
        assert_eq!([&app["address"], &app["transport"]], [&json!("127.0.0.1"), &json!("plain")]);
        ensure(!printed.contains("typed-password"), &printed)
    };
    eventually("the client is listed", is_listed).await.unwrap();

    // A wrong password at the same address would explain calls without a login, so they go to another member.
    let other = Server::start(tools::ours(), &["--bcrypt-cost=4"]).await.unwrap();
    add_users(&other);
    let count_reported = |metrics: &str| {
        metrics.lines().filter(|it| it.starts_with("keelson_refused_clients") && it.ends_with(" 1")).count()
    };

    // The time for which clients are refused is the subject here.
    for _ in 0..40 {
        let login = json!({"name": "app", "password": "typo"});
        let _refused = server.json("", "auth/authenticate", login).await;
        TcpStream::connect(&tls).unwrap().write_all(b"GET /version HTTP/1.1\r\n\r\n").unwrap();
        assert!(!run(&other, "get a").0);
        let metrics = server.page("/metrics").await.unwrap();
        assert!(!metrics.contains("keelson_refused_client_attempts"), "addresses need a login");
        if count_reported(&metrics) == 2 && count_reported(&other.page("/metrics").await.unwrap()) == 1 {
            break;
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    let findings = doctor();
    for part in ["A client at 127.0.0.1", "wrong password for user app", "plain HTTP at a TLS port"] {
        assert!(findings.contains(part), "{findings}");
    }
    assert!(!findings.contains("unknown user"), "{findings}");

    // The login of `doctor` comes from the same address, and must not end the report.
    let findings = run(&other, &format!("{AS_OBSERVER} doctor -wjson")).1;
    assert!(findings.contains("client-refused") && findings.contains("no login"), "{findings}");
}
