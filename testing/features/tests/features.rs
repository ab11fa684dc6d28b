//! Checks that cargo compiles each dependency once, whichever of the usual commands run.

use std::collections::BTreeSet;
use std::process::Command;

const PROGRAMS: [&str; 3] = ["--package=etcd", "--package=etcdctl", "--package=etcdutl"];

#[test]
fn demo_has_the_features_of_the_tests() {
    let of_demo = crates_with_features(&["--edges=normal,build"]);
    let of_tests = crates_with_features(&["--edges=normal,build,dev"]);

    let compiled_twice = Vec::from_iter(of_demo.difference(&of_tests));
    assert!(
        compiled_twice.is_empty(),
        "tests use more features of these crates; add them to testing/features: {compiled_twice:#?}"
    );
}

#[test]
fn programs_have_the_same_features() {
    let of_all = crates_with_features(&[&PROGRAMS[..], &["--edges=normal,build"]].concat());

    for program in PROGRAMS {
        let of_program = crates_with_features(&[program, "--edges=normal,build"]);
        let compiled_twice = Vec::from_iter(of_program.difference(&of_all));
        assert!(
            compiled_twice.is_empty(),
            "{program} lacks features of these crates; add them to program_features: {compiled_twice:#?}"
        );
    }
}

#[test]
fn installed_programs_have_no_test_clock() {
    let crates = crates_with_features(&[&PROGRAMS[..], &["--edges=normal"]].concat());
    let tokio = crates.iter().find(|line| line.starts_with("tokio v")).expect("the programs use tokio");
    assert!(!tokio.contains("test-util"), "{tokio}");
}

/// One line for each crate that cargo would compile, with its features.
fn crates_with_features(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--color=never", "--prefix=none", "--format={p} [{f}]"])
        .args(selection)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .output()
        .expect("cargo runs, it runs this test");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8_lossy(&output.stdout);
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}
