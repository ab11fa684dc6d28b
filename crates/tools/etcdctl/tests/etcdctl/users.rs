//! `user add` with `--read` and `--readwrite`, and the ways to give a new password.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use testkit::{Server, tools};
use tokio::runtime::Runtime;

use crate::servers::output;

/// A server with authentication.
struct ServerWithRoot {
    server: Server,
}

impl ServerWithRoot {
    fn start() -> Self {
        let runtime = Runtime::new().unwrap();
        let server = runtime.block_on(Server::start(tools::ours(), &["--bcrypt-cost=4"])).unwrap();
        let member = Self { server };
        member.root("user add root:pw").unwrap();
        member.root("auth enable").unwrap();
        member
    }

    /// Returns the standard output of a command that succeeds, and the standard error of one that fails.
    fn run(&self, login: &str, line: &str) -> Result<String, String> {
        let line = format!("--user={login} --dial-timeout=60s --command-timeout=60s {line}");
        let output =
            output(&format!("--endpoints={}", self.server.endpoint()), &Vec::from_iter(line.split(' ')));
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    fn root(&self, line: &str) -> Result<String, String> {
        self.run("root:pw", line)
    }
}

#[test]
fn user_add_limits_the_user_to_its_prefixes() {
    let member = ServerWithRoot::start();
    let printed =
        member.root("user add app:pw --readwrite=/a/ --read=/b/ --readwrite=/c/ --read=/c/").unwrap();
    assert_eq!(
        printed,
        "Role app created\n\
         Role app may read and write keys that begin with /a/\n\
         Role app may read keys that begin with /b/\n\
         Role app may read and write keys that begin with /c/\n\
         User app created\nRole app is granted to user app\n"
    );
    for line in ["put /a/k v", "put /c/k v", "get /b/ --prefix"] {
        member.run("app:pw", line).unwrap();
    }
    for line in ["put /b/k v", "get /a0"] {
        assert!(member.run("app:pw", line).unwrap_err().contains("permission denied"), "{line}");
    }
}

#[test]
fn user_add_finishes_an_interrupted_run() {
    let member = ServerWithRoot::start();
    let calls = [
        "role add NAME",
        "role grant-permission NAME read /a/ --prefix",
        "role grant-permission NAME readwrite /b/ --prefix",
        "user add NAME:pw",
        "user grant-role NAME NAME",
    ];
    for done in 1..=calls.len() {
        let name = format!("after{done}");
        for call in &calls[..done] {
            member.root(&call.replace("NAME", &name)).unwrap();
        }
        member.root(&format!("user add {name}:pw --read=/a/ --readwrite=/b/")).unwrap();
        member.run(&format!("{name}:pw"), "get /a/k").unwrap();
        member.run(&format!("{name}:pw"), "put /b/k v").unwrap();
    }
}

#[test]
fn user_add_changes_nothing_of_other_users_and_roles() {
    let member = ServerWithRoot::start();
    for line in
        ["user add app:pw --read=/a/", "user add alice:pw", "role add team", "user grant-role alice team"]
    {
        member.root(line).unwrap();
    }
    let revision = member.root("auth status").unwrap();
    for (line, cause) in [
        ("user add new:pw --readwrite=", "a prefix is empty"),
        ("user add new:pw --readwrite=/a/ --read=", "a prefix is empty"),
        ("user add new:pw --readwrite --password=s3cret", "a prefix begins with --"),
        ("user add new:pw --read=--s3cret", "a prefix begins with --"),
        ("user add root:pw --read=/a/", "the role root permits all keys"),
        ("user add app:pw --readwrite=/a/", "role app already exists with other permissions"),
        ("user add app:pw --read=/a/ --read=/b/", "role app already exists with other permissions"),
        ("user add team:pw --read=/a/", "role team already exists with other permissions"),
        ("user add app:other --read=/a/", "It has another password"),
        ("user add alice:pw --read=/a/", "user name already exists"),
    ] {
        let error = member.root(line).unwrap_err();
        assert!(error.contains(cause) && !error.contains("s3cret"), "{line}: {error}");
    }
    assert_eq!(member.root("auth status").unwrap(), revision);

    let again = "user add app:pw --readwrite=/a/";
    assert!(member.root(again).unwrap_err().contains("If you decide that nobody needs the role"));
    for line in ["role delete app", "user delete app", again] {
        member.root(line).unwrap();
    }
}

#[test]
fn user_passwd_refuses_empty_input_and_takes_a_flag() {
    let member = ServerWithRoot::start();
    for flag in ["--interactive=false", "--new-user-password="] {
        let error = member.root(&format!("user passwd root {flag}")).unwrap_err();
        assert!(error.contains("empty password"), "{flag}: {error}");
    }

    let error = member.root("user passwd root --new-user-password --interactive=false").unwrap_err();
    assert!(error.contains("looks like another flag"), "{error}");

    assert_eq!(member.root("user passwd root --new-user-password=new").unwrap(), "Password updated\n");
    member.run("root:new", "user list").unwrap();
    assert!(member.root("user list").unwrap_err().contains("authentication failed"));
}

#[test]
fn user_add_refuses_a_flag_as_the_password() {
    let member = ServerWithRoot::start();
    let error = member.root("user add app --new-user-password --interactive=false").unwrap_err();
    assert!(error.contains("looks like another flag"), "{error}");
    assert_eq!(member.root("user list").unwrap(), "root\n");
}

#[test]
fn user_add_refuses_an_empty_password_for_root() {
    let error = ServerWithRoot::start().root("user add root:").unwrap_err();
    assert!(error.contains("empty password"), "{error}");
}

#[test]
fn user_add_warns_about_likely_mistakes() {
    let member = ServerWithRoot::start();
    let endpoint = format!("--endpoints={}", member.server.endpoint());
    for (user, flag, warning) in [
        ("a:pw", "--readwrite=/a/,/b/", Some("repeat the flag")),
        ("b:pw", "--read=/a/*", Some("needs no wildcard")),
        ("c:pw", "--read=/${APP}/", Some("was not expanded")),
        ("d:${PASSWORD}", "--read=/a/", Some("unexpanded variable")),
        ("e:", "--read=/a/", Some("the password is empty")),
        ("f", "--no-password", None),
        ("g:pw", "--read=/a/", None),
    ] {
        let words =
            ["--user=root:pw", "--dial-timeout=60s", "--command-timeout=60s", "user", "add", user, flag];
        let output = output(&endpoint, &words);
        let notes = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{notes}");
        assert_eq!(notes.contains(warning.unwrap_or("Warning")), warning.is_some(), "{user}: {notes}");
    }
}

#[test]
fn password_that_is_not_utf8_is_not_printed() {
    let lines: [&[u8]; 4] = [
        b"user add app:s3cret\xe9",
        b"user passwd app --new-user-password=s3cret\xe9",
        b"--user=app:s3cret\xe9 user list",
        b"--user=app --password=s3cret\xe9 user list",
    ];
    let member = ServerWithRoot::start();
    for line in lines {
        let output = Command::new(env!("CARGO_BIN_EXE_etcdctl"))
            .arg(format!("--endpoints={}", member.server.endpoint()))
            .args(line.split(|byte| *byte == b' ').map(OsStr::from_bytes))
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("UTF-8") && !error.contains("s3cret"), "{error}");
    }
}
