//! Exit codes and output of the binary. None of these tests starts a server.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use serde_json::Value;

fn etcd(args: &[&str], env: &[(&str, &str)]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcd"));
    command.args(args).env_clear().envs(env.iter().copied());
    command.output().expect("the program is there")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("what it prints is text")
}

/// The lines of the log. Each line on standard error has to be one.
fn log(output: &Output) -> Vec<Value> {
    assert_eq!(text(&output.stdout), "");
    let lines = text(&output.stderr);
    let line = |line: &str| {
        let value: Value = serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line}"));
        for key in ["level", "ts", "caller", "msg"] {
            assert!(value[key].as_str().is_some_and(|text| !text.is_empty()), "no {key}: {line}");
        }
        value
    };
    lines.lines().map(line).collect()
}

fn last(output: &Output) -> Value {
    log(output).pop().expect("it has logged something")
}

#[test]
fn version_has_the_four_lines_of_etcd_and_then_keelsons_version() {
    let output = etcd(&["--version"], &[]);
    assert_eq!(output.status.code(), Some(0));
    let text = text(&output.stdout);
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines[4..], [concat!("Keelson Version: ", env!("CARGO_PKG_VERSION"))]);
    assert_eq!(lines[0], "etcd Version: 3.7.5");
    for (line, begin) in lines[1..].iter().zip(["Git SHA: ", "Go Version: ", "Go OS/Arch: linux/"]) {
        assert!(line.starts_with(begin) && line.len() > begin.len(), "{line}");
    }
}

#[test]
fn help_goes_to_both_outputs() {
    for flag in ["-h", "--help", "-help"] {
        let output = etcd(&[flag], &[]);
        assert_eq!(output.status.code(), Some(0));
        assert!(text(&output.stderr).starts_with("Usage:\n\n  etcd [flags]\n"));
        assert!(text(&output.stdout).contains("\nMember:\n  --name 'default'\n"));
    }
}

#[test]
fn command_line_error_exits_with_2_and_plain_text() {
    let output = etcd(&["--nope"], &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).starts_with("flag provided but not defined: -nope\nUsage:\n"));
    let output = etcd(&["--max-wals=x"], &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        text(&output.stderr).starts_with(
            "invalid value \"x\" for flag -max-wals: parse error; write a whole number\nUsage:\n"
        )
    );
}

#[test]
fn invalid_setting_exits_with_1_and_a_warning() {
    for (args, error) in [
        (&["extra"][..], "\"extra\" is not a valid flag"),
        (&["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (
            &["--log-level=loud"],
            "unrecognized level: \"loud\" (--log-level takes debug, info, warn, error, dpanic, panic, fatal)",
        ),
    ] {
        let output = etcd(args, &[]);
        assert_eq!(output.status.code(), Some(1));
        let line = last(&output);
        assert_eq!((&line["level"], &line["msg"]), (&"warn".into(), &"failed to verify flags".into()));
        assert_eq!(line["error"], error);
    }
    let output = etcd(&[], &[("ETCD_MAX_WALS", "zz")]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(
        last(&output)["error"],
        "invalid value \"zz\" for ETCD_MAX_WALS: parse error; write a whole number"
    );
}

#[test]
fn invalid_setting_from_a_variable_names_the_variable() {
    for (name, value) in [
        ("ETCD_HEARTBEAT_INTERVAL", "0"),
        ("ETCD_LOG_LEVEL", "loud"),
        ("ETCD_INITIAL_CLUSTER", "xxx"),
        ("ETCD_INITIAL_CLUSTER", "other=http://127.0.0.1:1"),
    ] {
        let output = etcd(&["check-config"], &[(name, value), ("ETCD_MAX_WALS", "7")]);
        let log = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{log}");
        assert!(log.contains(&format!(" (set in the environment: {name})")), "{log}");
    }
}

#[test]
fn odd_settings_with_which_etcd_starts_cause_a_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    // A member with data does not need `--initial-cluster`.
    let segment = dir.path().join("0000000000000000-0000000000000000.wal");
    std::fs::write(segment, "").expect("it is written");
    let wal = format!("--wal-dir={}", dir.path().display());
    for args in [
        &["--raft-read-timeout=-1s"][..],
        &["--auto-compaction-retention=1h", "--auto-compaction-mode=revision"],
        &["--advertise-client-urls=http://u:s3cret@a:1"],
        &["--cors=http://*.example.com:80"],
        &["--name=a\r"],
        &["--peer-cert-allowed-hostname=b", "--peer-cert-allowed-cn=a"],
        &["--distributed-tracing-address=a b", "--enable-distributed-tracing"],
        &["--initial-cluster=a=,b=", &wal],
    ] {
        let output = etcd(&[&["check-config"], args].concat(), &[]);
        let (log, flag) = (text(&output.stderr), args[0].split('=').next().expect("a name"));
        assert!(log.contains(&format!("probably a mistake\",\"flag\":\"{flag}\"")), "{log}");
        assert!(!log.contains("s3cret") && !text(&output.stdout).contains("s3cret"));
        assert!(output.status.success() || args.contains(&&*wal), "{log}");
    }
}

#[test]
fn invalid_config_file_exits_with_1_and_names_the_line() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("etcd.yml");
    let shown = path.display().to_string();
    let refusal = |text: &str| {
        std::fs::write(&path, text).expect("it is written");
        let output = etcd(&[&format!("--config-file={shown}")], &[]);
        assert_eq!(output.status.code(), Some(1));
        last(&output)["error"].as_str().expect("a text").to_owned()
    };
    assert_eq!(
        refusal("name: a\nmax-txn-ops: many\n"),
        format!("{shown}: line 2: max-txn-ops: invalid value \"many\": parse error; write a whole number")
    );
    assert_eq!(
        refusal("name: a\n\nheartbeat-interval: 0\n"),
        format!("{shown}: line 3: --heartbeat-interval must be >0 (set to 0ms)")
    );
    for (file, lines) in [
        (
            "listen-client-urls: https://127.0.0.1:1\nadvertise-client-urls: https://127.0.0.1:1\n\
             client-transport-security:\n  cert-file: /nowhere/c.pem\n  key-file: /nowhere/c\n",
            "line 5",
        ),
        (
            "listen-client-urls: http://127.0.0.1:1\n\nlisten-client-http-urls: http://127.0.0.1:1\n",
            "line 1, line 3",
        ),
        ("initial-cluster: b=http://127.0.0.1:1\n", "line 1"),
        ("auth-token: 'jwt,sign-method=RS256,pub-key=/nowhere'\n", "line 1"),
    ] {
        std::fs::write(&path, file).expect("it is written");
        let output = etcd(&["check-config", &format!("--config-file={shown}")], &[]);
        let log = text(&output.stderr);
        let line: Value = serde_json::from_str(log.lines().last().expect("a line")).expect("it is JSON");
        let error = line["error"].as_str().expect("a text");
        assert!(error.starts_with(&format!("{shown}: {lines}: ")), "{error}");
    }
    let output = etcd(&[], &[("ETCD_CONFIG_FILE", "/nowhere")]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(
        last(&output)["error"],
        "open /nowhere: No such file or directory (os error 2) (--config-file)"
    );
}

#[test]
fn flag_and_variable_conflict_exits_with_1_and_is_fatal() {
    let output = etcd(&["--name=a"], &[("ETCD_NAME", "b")]);
    assert_eq!(output.status.code(), Some(1));
    let line = last(&output);
    assert_eq!(line["level"], "fatal");
    assert_eq!(
        line["msg"],
        "conflicting environment variable is shadowed by corresponding command-line flag \
         (either unset environment variable or disable flag))"
    );
    assert_eq!((&line["environment-variable"], &line["flag"]), (&"ETCD_NAME".into(), &"--name".into()));
}

#[test]
fn missing_advertise_url_is_logged_twice_as_by_etcd() {
    let output = etcd(&["--listen-client-urls=http://127.0.0.1:2379"], &[]);
    assert_eq!(output.status.code(), Some(1));
    let messages: Vec<_> = log(&output).iter().map(|line| line["msg"].clone()).collect();
    assert!(
        messages.ends_with(&["failed to verify flags".into(), "advertise client URLs are not set".into()])
    );
}

#[test]
fn log_goes_to_its_output_and_reports_variables() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("log");
    let outputs = format!("--log-outputs={}", path.display());
    let env = [("ETCD_PRE_VOTE", "false"), ("ETCD_STRANGE", "secret")];
    let args =
        [&outputs, "--election-timeout=1", "--discovery-user=u:secret", "--discovery-password", "secret"];
    let output = etcd(&args, &env);
    assert_eq!((text(&output.stderr), text(&output.stdout)), (String::new(), String::new()));
    let log = std::fs::read_to_string(path).expect("the log is there");
    assert!(log.contains("\"variable-name\":\"ETCD_PRE_VOTE\",\"variable-value\":\"false\""));
    assert!(log.contains("\"unrecognized environment variable\",\"environment-variable\":\"ETCD_STRANGE\""));
    assert!(log.contains("\"failed to verify flags\""));
    assert!(!log.contains("secret"));
}

#[test]
fn port_in_use_is_fatal_before_data_is_created() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", taken.local_addr().expect("it is bound"));
    let dir = tempfile::tempdir().expect("a folder");
    let data = dir.path().join("data");
    let data_dir = format!("--data-dir={}", data.display());
    let output = etcd(&[&data_dir, &format!("--listen-peer-urls={url}")], &[]);
    assert_eq!(output.status.code(), Some(1));
    let line = last(&output);
    assert_eq!((&line["level"], &line["msg"]), (&"fatal".into(), &"failed to start etcd".into()));
    let error = line["error"].as_str().expect("a text");
    assert!(error.contains("bind: address already in use (--listen-peer-urls: "), "{error}");
    assert!(!data.exists());
}

/// Runs `check-config` and returns the settings from its JSON output.
fn checked(args: &[&str], env: &[(&str, &str)]) -> (Output, Vec<Value>) {
    let output = etcd(&[&["check-config", "-w", "json"], args].concat(), env);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let settings = report["settings"].as_array().cloned().unwrap_or_default();
    (output, settings)
}

#[test]
fn check_config_shows_values_and_sources_and_creates_nothing() {
    let dir = tempfile::tempdir().expect("a folder");
    let [data, log] = ["data", "log"].map(|name| dir.path().join(name));
    let args = [
        format!("--data-dir={}", data.display()),
        format!("--log-outputs={}", log.display()),
        "--raft-read-timeout=1s".into(),
        "--discovery-user=u:s3cret".into(),
        "--auto-tls".into(),
        "--listen-client-urls=https://127.0.0.1:2379".into(),
        "--advertise-client-urls=https://a:2379".into(),
    ];
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    let env = [("ETCD_NAME", "m1"), ("ETCD_DISCOVERY_PASSWORD", "s3cret")];
    let (output, settings) = checked(&args, &env);
    assert_eq!(output.status.code(), Some(0));
    let setting = |name: &str| settings.iter().find(|row| row["name"] == name).expect("it is there");
    assert_eq!((&setting("name")["value"], &setting("name")["source"]), (&"m1".into(), &"variable".into()));
    assert_eq!(setting("name")["variable"], "ETCD_NAME");
    assert_eq!(setting("initial-cluster")["value"], "m1=http://localhost:2380");
    assert_eq!(setting("initial-cluster")["completed"], true);
    assert_eq!(
        (&setting("raft-read-timeout")["value"], &setting("raft-read-timeout")["source"]),
        (&"5s".into(), &"flag".into())
    );
    assert_eq!(
        (&setting("max-wals")["value"], &setting("max-wals")["source"]),
        (&"5".into(), &"default".into())
    );
    assert_eq!(setting("discovery-password")["value"], "***");
    let all = text(&output.stdout) + &text(&output.stderr);
    assert!(!all.contains("s3cret"), "{all}");
    assert!(!data.exists() && !log.exists());
}

#[test]
fn check_config_names_the_line_of_a_file_in_a_table() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("etcd.yml");
    let shown = path.display().to_string();
    std::fs::write(&path, "name: m1\n\nmax-wals: 3\n").expect("it is written");
    let output = etcd(&["check-config", "--all", &format!("--config-file={shown}")], &[]);
    assert_eq!(output.status.code(), Some(0));
    let table = text(&output.stdout);
    let columns = |name: &str| {
        let line = table.lines().find(|line| line.starts_with(name)).expect("it is there");
        line.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(columns("SETTING"), ["SETTING", "VALUE", "FROM"]);
    assert_eq!(columns("max-wals"), ["max-wals".to_owned(), "3".into(), format!("{shown}:3")]);
    assert_eq!(columns("data-dir"), ["data-dir", "m1.etcd", "default,", "completed"]);
}

#[test]
fn check_config_prints_only_the_changed_settings_and_a_verdict() {
    let output = etcd(&["check-config", "--max-wals=3"], &[("ETCD_NAME", "m1")]);
    let expected = "\
SETTING   VALUE  FROM
name      m1     ETCD_NAME
max-wals  3      flag

The other settings have their defaults, which --all prints.
The check has passed. The member \"m1\" would start without data in m1.etcd.
";
    assert_eq!((output.status.code(), &*text(&output.stdout)), (Some(0), expected));
    assert!(text(&etcd(&["check-config"], &[]).stdout).starts_with("All settings have their defaults"));

    // The rows fail before the settings are known, in a conflict, before the table, and after the table.
    for flag in [
        "--config-file=/nowhere",
        "--name=m2",
        "--heartbeat-interval=0",
        "--initial-cluster=other=http://a:1",
    ] {
        let output = etcd(&["check-config", flag], &[("ETCD_NAME", "m1")]);
        let verdict = text(&output.stdout).lines().last().unwrap_or_default().to_owned();
        assert!(output.status.code() == Some(1) && verdict.starts_with("The check has failed"), "{flag}");

        let json = etcd(&["check-config", "-w", "json", flag], &[("ETCD_NAME", "m1")]);
        assert!(json.status.code() == Some(1) && !text(&json.stdout).contains("The check"), "{flag}");
    }
}

#[test]
fn check_config_reports_the_test_of_the_archive() {
    let dir = tempfile::tempdir().expect("a directory");
    let url = format!("--archive-url=file://{}", dir.path().display());
    let has_passed =
        |args: &[&str]| text(&checked(args, &[]).0.stderr).contains("the test of the archive has passed");
    assert!(has_passed(&[&url]));
    assert!(!has_passed(&[&url, "--archive-key-file=/nowhere"]));
    assert!(!has_passed(&[]));
}

#[test]
fn check_config_finds_the_errors_of_a_start() {
    for (args, error) in [
        (&["--heartbeat-interval=0"][..], "--heartbeat-interval must be >0 (set to 0ms)"),
        (
            &["--log-level=loud"],
            "unrecognized level: \"loud\" (--log-level takes debug, info, warn, error, dpanic, panic, fatal)",
        ),
        (
            &["--initial-cluster=x=http://a:1"],
            "couldn't find local name \"default\" in the initial cluster configuration",
        ),
        (
            &["--listen-metrics-urls=https://127.0.0.1:1"],
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url \
             https://127.0.0.1:1; or set KEELSON_TLS_SECRET or --tls-secret-file, and remove this port's \
             certificate flags, such as --client-cert-auth and --trusted-ca-file",
        ),
        (
            &["--listen-client-http-urls=http://localhost:2379"],
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url \
             http://localhost:2379",
        ),
    ] {
        let (output, _) = checked(args, &[]);
        assert_eq!(output.status.code(), Some(1));
        let log = text(&output.stderr);
        let line: Value = serde_json::from_str(log.lines().last().expect("a line")).expect("it is JSON");
        assert_eq!(line["msg"], "failed to verify flags");
        assert_eq!(line["level"], "fatal");
        assert_eq!(line["error"], error);
    }
    let (output, _) = checked(&["--auth-token=jwt,sign-method=RS256,priv-key=/nowhere"], &[]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(checked(&["--nope"], &[]).0.status.code(), Some(2));
    assert_eq!(etcd(&["check-config", "-w", "xml"], &[]).status.code(), Some(2));
}

#[test]
fn tls_secret_that_peer_auto_tls_overrides_gives_a_warning() {
    let secret = [("KEELSON_TLS_SECRET", "6f1c0e5b9a7d43c2b8e0f4a19d3c7b52")];
    for (flag, warns) in [("--peer-auto-tls", true), ("--peer-client-cert-auth", false)] {
        let (output, _) = checked(&[flag, "--listen-peer-urls=https://127.0.0.1:1"], &secret);
        assert!(output.status.success(), "{flag}");
        assert_eq!(text(&output.stderr).contains("it overrides the TLS secret"), warns, "{flag}");
    }
}

#[test]
fn healthcheck_fails_without_a_server() {
    let output = etcd(&["healthcheck", "http://127.0.0.1:1"], &[]);
    assert_eq!(output.status.code(), Some(1));
    let text = text(&output.stderr);
    assert!(
        text.starts_with("unhealthy: 127.0.0.1:1 does not respond: ")
            && text.ends_with("is the server running there?\n"),
        "{text}"
    );
}

#[test]
fn gateway_refuses_its_own_address_as_endpoint() {
    let own = ["--listen-addr", "127.0.0.1:23001", "--endpoints=http://127.0.0.1:23001"];
    let output = etcd(&[&["gateway", "start"][..], &own].concat(), &[]);
    assert_eq!(output.status.code(), Some(1));
    let said = "should not resolve to the gateway listen addr (127.0.0.1:23001)\n";
    assert!(text(&output.stderr).ends_with(said));
}

#[test]
fn proxies_log_their_command_line_without_passwords() {
    for proxy in ["gateway", "grpc-proxy"] {
        // The port is invalid, so that the proxy ends.
        for endpoints in
            [&["--endpoints=http://root:canary@127.0.0.1:x"][..], &["--endpoints", "root:canary@127.0.0.1:x"]]
        {
            let output = etcd(&[&[proxy, "start"], endpoints].concat(), &[]);
            let log = text(&output.stderr);
            assert!(log.contains("Running: ") && log.contains("127.0.0.1:x"), "{log}");
            assert!(!log.contains("canary"), "{log}");
        }
    }
}

/// `check-config` accepts an invalid `--initial-cluster` only if it finds the member's log.
#[test]
fn data_is_found_in_a_directory_whose_name_is_not_utf8() {
    let root = tempfile::tempdir().unwrap();
    let wal = root.path().join(OsStr::from_bytes(b"\xff.etcd/member/wal"));
    std::fs::create_dir_all(&wal).unwrap();
    std::fs::write(wal.join("0000000000000000-0000000000000000.wal"), "").unwrap();
    let finds_data = |flags: &[u8], variable: &[u8]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_etcd"));
        command.args(["check-config", "--initial-cluster=invalid"]).current_dir(&root);
        command.args(flags.split(|byte| *byte == b' ').map(OsStr::from_bytes));
        command.env_clear();
        if !variable.is_empty() {
            command.env("ETCD_DATA_DIR", OsStr::from_bytes(variable));
        }
        command.output().unwrap().status.success()
    };

    assert!(!finds_data(b"--data-dir=\xfe.etcd", b""));
    assert!(finds_data(b"--data-dir=\xfe.etcd -data-dir \xff.etcd", b""));
    assert!(finds_data(b"--wal-dir=\xff.etcd/member/wal", b""));
    assert!(finds_data(b"--name=\xff", b""));
    assert!(finds_data(b"--name=a", b"\xff.etcd"));
}

#[test]
fn check_config_names_data_next_to_the_default_directory_without_claiming_a_start() {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(root.path().join("old.etcd/member/wal")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcd"));
    let output = command.arg("check-config").current_dir(&root).env_clear().output().unwrap();

    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && log.contains("old.etcd") && !log.contains("starting"), "{log}");
}

/// Runs `check-config` so that the permissions of files apply, also for root. Returns its last log line.
fn check_without_privileges(flag: &str) -> String {
    let mut command = Command::new("setpriv");
    if rustix::process::geteuid().is_root() {
        command.arg("--bounding-set=-dac_override,-dac_read_search");
    }
    let output = command.args([env!("CARGO_BIN_EXE_etcd"), "check-config", flag]).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    text(&output.stderr).lines().last().unwrap().to_owned()
}

#[test]
fn check_says_how_to_give_access_to_the_data_or_the_secret() {
    let root = tempfile::tempdir().unwrap();
    let (data, secret) = (root.path().join("data"), root.path().join("secret"));
    let check_secret = || check_without_privileges(&format!("--tls-secret-file={}", secret.display()));

    let missing = check_secret();
    assert!(missing.contains("No such file") && !missing.contains("readable"), "{missing}");

    fs::write(&secret, "").unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o000)).unwrap();
    let denied = check_secret();
    assert!(denied.contains("make the file readable"), "{denied}");

    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o000)).unwrap();
    let denied = check_without_privileges(&format!("--data-dir={}", data.display()));
    fs::set_permissions(&data, Permissions::from_mode(0o700)).unwrap();
    assert!(denied.contains("with mode 0") && denied.contains("`chmod u+rwX`"), "{denied}");
}
