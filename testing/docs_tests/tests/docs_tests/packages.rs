//! Tests of packages: they are built as the documentation says, inspected, installed and started.
//!
//! Each test is a script in `tests/packages`. The scripts need root and the tools of other platforms, which
//! most machines lack. `cargo xtask deploy` installs the tools and builds the static binaries
//! (`KEELSON_STATIC` is their directory).

use std::process::Command;

use docs_tests::programs::Programs;
use docs_tests::{needs, repository};
use libtest_mimic::{Failed, Trial};

/// Timeout for a script. The slowest compresses three binaries and boots a machine.
const PATIENCE_SECS: &str = "600";

/// A script and what it needs of the machine.
struct Script {
    trial: &'static str,
    file: &'static str,
    tools: &'static [&'static str],
    static_programs: bool,
}

const SCRIPTS: [Script; 6] = [
    Script {
        trial: "static_programs_run_in_a_root_with_nothing_else",
        file: "root.sh",
        tools: &["dnsmasq", "openssl"],
        static_programs: true,
    },
    Script {
        trial: "the_image_is_built_without_a_registry_and_runs",
        file: "image.sh",
        tools: &["podman", "buildah", "runc"],
        static_programs: true,
    },
    Script {
        trial: "the_debian_package_is_installed_and_its_unit_runs",
        file: "deb.sh",
        tools: &["dh", "lintian", "systemd-nspawn"],
        static_programs: true,
    },
    Script {
        trial: "the_rpm_is_installed_and_its_unit_runs",
        file: "rpm.sh",
        tools: &["rpmbuild", "systemd-nspawn"],
        static_programs: false,
    },
    Script {
        trial: "the_book_is_rendered_without_dead_links",
        file: "book.sh",
        tools: &["mdbook", "python3"],
        static_programs: false,
    },
    Script {
        trial: "bash_zsh_and_fish_complete_command_lines_and_man_shows_the_pages",
        file: "shells.sh",
        tools: &["zsh", "fish", "groff"],
        static_programs: false,
    },
];

/// `lacks` says why the scripts can't run on this machine, if so.
pub(crate) fn trials(
    programs: &'static Result<Programs, String>,
    lacks: &Option<String>,
) -> [Trial; SCRIPTS.len()] {
    let lacks = lacks.clone().or_else(not_root);
    SCRIPTS.map(|script| {
        let no_static = || {
            if script.static_programs { no_static_programs() } else { None }
        };
        let lacks = lacks.clone().or_else(|| needs::programs(script.tools)).or_else(no_static);
        needs::trial(script.trial, lacks, move || run(programs.as_ref().map_err(Failed::from)?, script.file))
    })
}

fn not_root() -> Option<String> {
    let id = Command::new("id").arg("-u").output().ok()?;
    (id.stdout != b"0\n").then(|| "it takes root".to_owned())
}

fn no_static_programs() -> Option<String> {
    match std::env::var_os("KEELSON_STATIC") {
        Some(_) => None,
        None => Some("KEELSON_STATIC names no folder with static programs".to_owned()),
    }
}

/// Runs a script in the repository, with mounts of its own, an empty folder `$HERE`, and our programs in
/// `$PROGRAMS`.
fn run(programs: &Programs, file: &str) -> Result<(), Failed> {
    let folder = tempfile::tempdir().map_err(|error| error.to_string())?;
    let mut command = Command::new("timeout");
    command
        .args(["-k", "5", PATIENCE_SECS, "unshare", "--mount", "bash", "-eEuo", "pipefail", "-x"])
        .arg(repository("testing/docs_tests/tests/packages").join(file))
        .current_dir(repository(""))
        .env("HERE", folder.path())
        .env("PROGRAMS", programs.path());
    let output = command.output().map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{file}: {}\n{}\n{}", output.status, text(&output.stdout), text(&output.stderr)).into())
    }
}
