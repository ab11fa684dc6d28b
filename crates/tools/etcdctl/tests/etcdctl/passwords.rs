//! A password means the same in a file and in a pipe, however an editor has saved it.

use std::process::Output;

use crate::servers::{etcdctl, output, server, with_input};

const REFUSAL: &str = "authentication failed";

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn password_from_a_saved_file_is_the_one_that_is_typed() {
    let (_runtime, _server, endpoint) = server();
    let piped = |words: &[&str], input: &[u8]| {
        let mut command = etcdctl(&endpoint, words);
        command.args(["--dial-timeout=60s", "--command-timeout=60s"]);
        with_input(command, input)
    };
    let succeeds = |words: &[&str], input: &[u8]| {
        let done = piped(words, input);
        assert!(done.status.success(), "{words:?}, {input:x?}: {done:?}");
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let file_flag = format!("--password-file={}", file.path().display());
    let text = "\u{feff}pä\r\n";
    let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));

    succeeds(&["user", "add", "root", "--interactive=false"], text.as_bytes());
    assert!(output(&endpoint, &["auth", "enable"]).status.success());
    for saved in [text.as_bytes(), &utf16] {
        std::fs::write(file.path(), saved).unwrap();
        succeeds(&["user", "passwd", "root", "--user=root:pä"], &saved.repeat(2));
        succeeds(&["user", "passwd", "root", "--interactive=false", "--user=root", &file_flag], saved);
        succeeds(&["get", "a", "--user=root"], saved);
    }

    // A password that contains the mark can only be given literally, and the refusal says so.
    let marked = piped(&["user", "passwd", "root", "--user=root:pä", "--new-user-password=\u{feff}pä"], b"");
    assert!(marked.status.success() && stderr(&marked).contains("byte-order mark"), "{marked:?}");
    let refused = stderr(&piped(&["get", "a", "--user=root"], text.as_bytes()));
    assert!(refused.contains(REFUSAL) && refused.contains("log in with --password="), "{refused}");
    let repair = ["user", "passwd", "root", "--interactive=false", "--user=root", "--password=\u{feff}pä"];
    succeeds(&repair, text.as_bytes());
    let refused = stderr(&piped(&["get", "a", "--user=root:pä\r"], b""));
    assert!(refused.contains(REFUSAL) && refused.contains("carriage return"), "{refused}");
    succeeds(&["get", "a", "--user=root:pä"], b"");
}

#[test]
fn empty_password_is_named_as_the_cause_of_a_missing_login() {
    const HINT: &str = "The password was empty";
    let (_runtime, _server, endpoint) = server();
    let get = |flags: &[&str]| {
        let mut command = etcdctl(&endpoint, &["get", "a"]);
        command.args(flags);
        with_input(command, b"\n")
    };
    assert!(get(&["--user=root"]).status.success(), "authentication is still disabled");
    assert!(output(&endpoint, &["user", "add", "root:secret"]).status.success());
    assert!(output(&endpoint, &["auth", "enable"]).status.success());

    for flag in ["--user=root", "--user=root:"] {
        let refused = stderr(&get(&[flag]));
        assert!(refused.contains("user name is empty") && refused.contains(HINT), "{flag}: {refused}");
    }
    let anonymous = stderr(&get(&[]));
    assert!(anonymous.contains("user name is empty") && !anonymous.contains(HINT), "{anonymous}");
}
