//! Follows the guide with real Patroni and PostgreSQL. That takes minutes, so these trials exist only under
//! `cargo xtask patroni`.
//!
//! `KEELSON_PATRONI` is a directory with Python's packages for each version, in a directory of its name.
//! `KEELSON_PREVIOUS` has the programs of the previous release.

use std::env;
use std::time::Duration;

use docs_tests::programs::Programs;
use libtest_mimic::{Failed, Trial};

use super::guide::{READS_NOTHING, adding_a_member};
use super::platform::{Project, TLS_SECRET, quoted};
use super::section::{NEW_CLUSTER, OPERATIONS, Section};
use super::{Outcome, PASSWORD, play_within, template};

/// This version is in Spilo 3.2. It lists the members before it logs in.
const OLD: &str = "3.2.2";
const VERSIONS: [&str; 3] = [OLD, "4.1.6", "5.0.0"];

/// A failover alone waits for a lease of 30 seconds.
const PATIENCE: Duration = Duration::from_secs(900);

pub(super) fn trials(programs: &'static Result<Programs, String>) -> Vec<Trial> {
    if env::var_os("KEELSON_PATRONI").is_none() {
        return Vec::new();
    }

    let mut trials = Vec::new();
    for version in VERSIONS {
        trials.push(Trial::test(format!("patroni_runs_on_a_new_cluster {version}"), move || {
            new_cluster(programs.as_ref().map_err(Failed::from)?, version)
        }));
        trials.push(Trial::test(format!("patroni_runs_through_an_upgrade {version}"), move || {
            upgrade(programs.as_ref().map_err(Failed::from)?, version)
        }));
    }
    trials
}

/// Runs commands with the functions of `patroni.sh`.
fn play(programs: &Programs, project: &Project, version: &str, commands: &str) -> Outcome {
    let section = Section::read(NEW_CLUSTER, "Connect Patroni")?;
    let script = format!(
        "packages={}/{version}
        as_spilo={}
        settings=({})
        fetch_ca() {{ {}; }}
        list_keys() {{ {}; }}
        members='etcd1 etcd2 etcd3'
        {}
        {commands}",
        quoted(&env::var("KEELSON_PATRONI")?),
        version == OLD,
        section.variables()?,
        section.command("tls ca")?,
        Section::read(NEW_CLUSTER, "Check the result")?.command("--keys-only")?,
        include_str!("patroni.sh"),
    );
    play_within(PATIENCE, programs, project, &script)
}

fn new_cluster(programs: &Programs, version: &str) -> Outcome {
    let project = Project::new(&[template("cluster")?, template("member")?], PASSWORD);
    let endpoints = &project.exposed()?["KEELSON_ENDPOINTS"];
    let first_round = Section::read(OPERATIONS, "Rotate the TLS secret")?.assignment("KEELSON_TLS_SECRET")?;
    let first_round = first_round.replace("OLD", "$old").replace("NEW", "$new");
    let add = adding_a_member("etcd4")?;
    let commands = format!(
        r#"
        deploy $members
        eventually check_cluster
        fetch_ca
        start_database
        KEELSON_ENDPOINTS={endpoints}
        {READS_NOTHING}
        fail_over

        lose_volume() {{
            halt KILL $1
            rm -r volumes/$1
            deploy $1
            ready_members $1
            eventually check_cluster
        }}
        primary_stays lose_volume $(member_of_primary)

        old={TLS_SECRET} new=$(openssl rand -hex 32)
        round() {{
            set_variables "$members" $1
            primary_stays one_by_one $members
        }}
        round {first_round}
        fetch_ca
        restart_database
        round KEELSON_TLS_SECRET=$new,$old
        # By default, a second volume that is lost within an hour needs an operator.
        set_variables 'etcd1 etcd2 etcd3 etcd4' ETCD_AUTO_REPLACE_INTERVAL=0s
        round KEELSON_TLS_SECRET=$new
        fetch_ca
        restart_database
        eventually check_cluster

        set_variables etcd4 KEELSON_TLS_SECRET=$new
        {add}
        primary_stays lose_volume etcd1
        has_all_rows
        fails grep -E 'etcd server http://' pg?.log
        "#
    );
    play(programs, &project, version, &commands)
}

/// The members begin with the previous release, and get today's image one at a time.
fn upgrade(programs: &Programs, version: &str) -> Outcome {
    let project = Project::new(&[template("cluster")?], PASSWORD);
    let endpoints = &project.exposed()?["KEELSON_ENDPOINTS"];
    let previous = quoted(&env::var("KEELSON_PREVIOUS")?);
    let commands = format!(
        r"
        for name in $members; do image_command[$name]={previous}/etcd; done
        deploy $members
        eventually check_cluster
        # Patroni keeps this copy of the CA throughout.
        zeabur service exec --name etcd1 -- {previous}/etcdutl tls ca >ca.crt
        start_database

        for name in $members; do
            image_command[$name]=etcd
            primary_stays one_by_one $name
        done
        eventually check_cluster

        KEELSON_ENDPOINTS={endpoints}
        {READS_NOTHING}
        fail_over
        has_all_rows
        fails grep -E 'etcd server http://' pg?.log
        "
    );
    play(programs, &project, version, &commands)
}
