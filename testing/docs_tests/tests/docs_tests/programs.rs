//! Tests of what the binaries need from the machine.

use std::path::Path;
use std::process::Command;

use docs_tests::programs::Programs;
use libtest_mimic::{Failed, Trial};

pub(crate) fn trial(programs: &'static Result<Programs, String>) -> Trial {
    Trial::test("no_program_has_names_looked_up_by_the_c_library", move || {
        check_lookups(programs.as_ref().map_err(Failed::from)?);
        Ok(())
    })
}

/// The C library's way loads what the machine's `nsswitch.conf` names, which a static program can't. The
/// client for object storage links it, so the programs run with a `getaddrinfo` that ends them.
fn check_lookups(programs: &Programs) {
    const TRAPPED: Option<i32> = Some(99);
    let directory = tempfile::tempdir().expect("a directory");
    let source = "#include <unistd.h>\nint getaddrinfo(void) { _exit(99); }\n";
    std::fs::write(directory.path().join("trap.c"), source).expect("it is writable");
    let run = |program: &Path, words: &str| {
        let mut command = Command::new(program);
        command.args(words.split(' ')).current_dir(directory.path());
        command.env("LD_PRELOAD", directory.path().join("trap.so"));
        command.envs([
            ("AWS_ENDPOINT_URL", "http://localhost:1"),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "key"),
            ("NO_PROXY", "*"),
        ]);
        command.output().expect("it starts")
    };
    assert!(run(Path::new("cc"), "-shared -fPIC -o trap.so trap.c").status.success());
    assert_eq!(run(Path::new("getent"), "ahosts localhost").status.code(), TRAPPED);
    for (program, words) in [
        ("etcd", "check-config --archive-url=s3://bucket --archive-unencrypted"),
        ("etcdctl", "--endpoints=localhost:1 --dial-timeout=1s get key"),
        ("etcdutl", "archive list s3://bucket"),
    ] {
        let output = run(&programs.path().join(program), words);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() != TRAPPED && error.contains("localhost:1"), "{program}: {error}");
    }
}
