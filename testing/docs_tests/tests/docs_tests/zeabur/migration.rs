//! Follows the page on migration to its end, with the commands and variables that it shows.

use std::time::Duration;

use docs_tests::members::words;
use docs_tests::programs::Programs;
use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::guide::{READS_NOTHING, VERSION_OF_ETCD, conversion_to_etcd, with_local_bucket};
use super::platform::{Project, TLS_SECRET};
use super::section::{MIGRATION, OPERATIONS, Section};
use super::{Outcome, PASSWORD, plain_template, play, play_within};

/// The page has three rolling restarts, and the checks add the loss of a volume.
const PATIENCE: Duration = Duration::from_secs(600);

pub(super) fn from_etcd(programs: &Programs) -> Outcome {
    migrate(programs, "go-etcd")
}

/// The same steps need no real etcd if the members already run Keelson.
pub(super) fn from_keelson(programs: &Programs) -> Outcome {
    migrate(programs, "etcd")
}

fn migrate(programs: &Programs, first_program: &str) -> Outcome {
    let steps = [
        starting(first_program)?,
        closing_the_ports()?,
        "for name in $members; do swap $name; done".to_owned(),
        downloading_the_backup()?,
        turning_on_tls()?,
        giving_patroni_the_certificate()?,
        applying_the_final_settings()?,
        requiring_passwords()?,
        checking_the_result()?,
    ];
    play_within(PATIENCE, programs, &project()?, &with_local_bucket(&steps.join("\n")))
}

/// The first member goes back to etcd while the others still run it. Later, a majority loses its volumes.
pub(super) fn swap_and_go_back(programs: &Programs) -> Outcome {
    let (start, convert) = (starting("go-etcd")?, conversion_to_etcd()?);
    let commands = format!(
        r#"{start}
        swap etcd1
        ls volumes/etcd1/*/member/snap/db.imported

        eventually may_stop etcd1
        halt TERM etcd1
        {VERSION_OF_ETCD}
        image_command[etcd1]="{convert}"
        launch etcd1
        wait $(cat etcd1.pid)
        grep Converted etcd1.log
        # The platform restarts a container that has ended.
        launch etcd1
        wait $(cat etcd1.pid) || true
        image_command[etcd1]=go-etcd
        deploy etcd1
        eventually prints written-meanwhile etcdctl --endpoints=etcd1:2379 get etcd1

        for name in $members; do swap $name; done

        halt KILL $members
        rm -r volumes/etcd2 volumes/etcd3
        deploy etcd2 etcd3
        await etcd2 prints 'only when all members' curl http://etcd2:2381/health
        "#
    );
    play(programs, &project()?, &commands)
}

/// Starts the cluster with some keys, and defines `may_stop NAME` and `swap NAME` as the page describes.
fn starting(first_program: &str) -> Result<String, Failed> {
    let section = Section::read(MIGRATION, "Swap the image")?;
    let may_stop = section.command("ok-to-stop")?.replace("etcd1", "$1");
    let variables = section.variables()?;
    Ok(format!(
        r#"
        members='etcd1 etcd2 etcd3'
        may_stop() {{ {may_stop}; }}
        swap() {{
            eventually may_stop $1
            halt TERM $1
            eventually etcdctl --endpoints=etcd1:2379,etcd2:2379,etcd3:2379 put $1 written-meanwhile
            set_variables $1 {variables}
            image_command[$1]=etcd
            deploy $1
            eventually prints acknowledged etcdctl --endpoints=$1:2379 get key
            eventually prints written-meanwhile etcdctl --endpoints=$1:2379 get $1
        }}
        for name in $members; do image_command[$name]={first_program}; done
        deploy $members tools
        eventually etcdctl --endpoints=etcd1:2379 put key acknowledged
        lease=$(eventually etcdctl --endpoints=etcd1:2379 lease grant 3600 | cut -d' ' -f2)
        eventually etcdctl --endpoints=etcd1:2379 put /service/pg/leader pg1 --lease=$lease
        "#
    ))
}

fn closing_the_ports() -> Result<String, Failed> {
    let section = Section::read(MIGRATION, "Close the ports and save a backup")?;
    let close = section.command("port-forward")?.replace("etcd1", "$name");
    let save = section.command("snapshot save")?.replace(" /backup/", " backup/");
    Ok(format!(
        r#"
        test "${{#forwarded[@]}}" = 3
        for name in $members; do {close}; done
        test -z "${{forwarded[*]}}"
        eventually {save}
        "#
    ))
}

/// Uses a bucket and a key of its own, because the cluster gets its archive later.
fn downloading_the_backup() -> Result<String, Failed> {
    let section = Section::read(OPERATIONS, "Download the backup from before a migration")?;
    let restore = section.command("snapshot restore")?.replace(" /backup/", " backup/");
    let variables = section.variables()?.replace("/etc/keelson/", "../../");
    let (check, download) = (section.command("archive check")?, section.command("archive restore")?);
    let commands = format!(
        "
        mkdir first-bucket
        etcdutl archive keygen archive.key
        {restore}
        set_variables tools {variables}
        halt TERM tools
        deploy tools
        eventually {check}
        {download}
        prints acknowledged etcdctl get key --from=backup.db
        fails grep -r acknowledged first-bucket
        halt TERM tools
        "
    );
    Ok(commands.replace("s3://BUCKET/PREFIX", "file://$PWD/first-bucket").replace("archive.key", "first.key"))
}

fn turning_on_tls() -> Result<String, Failed> {
    let section = Section::read(MIGRATION, "Turn on TLS")?;
    let variables = variables_of_each_member(&section)?;
    let may_stop = section.command("ok-to-stop")?.replace("etcd1", "$1");
    let update = section.command("member update")?.replace("etcd1", "$name");
    Ok(format!(
        "
        may_stop() {{ {may_stop}; }}
        prints peerURLs curl http://etcd1:2380/members
        for name in $members; do set_variables $name {variables}; done
        one_by_one $members
        for name in $members; do eventually {update}; done
        "
    ))
}

/// Defines `with_tls`, which connects with the settings that the page gives Patroni.
fn giving_patroni_the_certificate() -> Result<String, Failed> {
    let section = Section::read(MIGRATION, "Give Patroni the certificate")?;
    let fetch_ca = section.command("tls ca")?;
    let settings = section.variables()?.replace("/etc/keelson/", "");
    assert!(!settings.contains("PASSWORD"), "the member list still has URLs without TLS");
    Ok(format!(
        r#"
        {fetch_ca}
        {settings}
        KEELSON_ENDPOINTS=$ETCD3_PROTOCOL://${{ETCD3_HOSTS//,/,$ETCD3_PROTOCOL://}}
        with_tls() {{ etcdctl --endpoints=$KEELSON_ENDPOINTS --cacert=$ETCD3_CACERT "$@"; }}
        eventually with_tls endpoint health
        "#
    ))
}

fn applying_the_final_settings() -> Result<String, Failed> {
    let section = Section::read(MIGRATION, "Apply the final settings")?;
    let keygen = section.command("keygen")?;
    // The imitation has no Config Editor, so the containers read the key where it was created.
    let variables = variables_of_each_member(&section)?.replace("/etc/keelson/", "../../");
    Ok(format!(
        "
        mkdir bucket
        {keygen}
        for name in $members; do set_variables $name {variables}; done
        one_by_one $members
        ready_members $members
        "
    ))
}

/// Defines `as_patroni`, which also logs in, and `patroni_lists_only_tls`.
fn requiring_passwords() -> Result<String, Failed> {
    let section = Section::read(MIGRATION, "Require passwords")?;
    let settings = section.variables()?;
    // These commands can't be repeated, so they need time for a busy machine.
    let patient = |command| format!("{command} --dial-timeout=1m --command-timeout=1m\n");
    let commands = String::from_iter(section.all_commands().into_iter().map(patient));
    Ok(format!(
        r#"
        # Patroni switches to the URLs in this list, which old versions read before they log in.
        patroni_lists_only_tls() {{
            for url in ${{KEELSON_ENDPOINTS//,/ }}; do
                curl -fsS --cacert $ETCD3_CACERT $url/v3/cluster/member/list -d '{{}}' >list || return
                count=$(grep -o '"clientURLs":\["https://etcd..zeabur.internal:2379"\]' list | wc -l)
                [ $count = 3 ] || {{ cat list >&2; return 1; }}
            done
        }}
        eventually patroni_lists_only_tls
        {settings}
        as_patroni() {{ with_tls --user=$ETCD3_USERNAME:$ETCD3_PASSWORD "$@"; }}
        {commands}
        "#
    ))
}

/// Runs the page's own checks, and then checks each protection that the page promises.
fn checking_the_result() -> Result<String, Failed> {
    let section = Section::read(MIGRATION, "Check the result")?;
    let list_keys = section.command("--keys-only")?;
    let (check_archive, doctor) = (section.command("archive check")?, section.command("doctor")?);
    let reads_nothing = READS_NOTHING.replace(":2382", ":2379");
    Ok(format!(
        r#"
        eventually prints /service/pg/leader {list_keys}
        eventually {check_archive}
        doctor() {{ {doctor} "$@"; }}
        eventually check_cluster
        doctor -w json >findings || true
        grep '"findings"' findings
        fails grep -E 'open-peer-port|plain-client-url|peer-scheme-differs|flag-differs|several-vers' findings

        # Patroni has kept its lock, and can use only its own keys. Other services can read nothing.
        eventually patroni_lists_only_tls
        eventually prints 'keepalived with TTL(3600)' as_patroni lease keep-alive --once $lease
        eventually as_patroni put /service/pg/members/pg1 running
        eventually prints 'permission denied' as_patroni get key
        {reads_nothing}
        for name in $members; do
            fails curl -fsS http://$name:2380/members
            eventually prints 'etcd_server_has_leader 1' curl -sS http://$name.zeabur.internal:2379/metrics
            grep '"auto-compaction-retention":"1h' $name.log
        done
        fails grep -F -e "${{root#root:}}" -e OWN_PASSWORD -e {TLS_SECRET} -e YOUR_SECRET_KEY ./*.log

        # The archive is encrypted, and has the keys from before the migration.
        fails grep -r acknowledged bucket
        etcdutl archive restore s3://BUCKET/PREFIX --archive-key-file=archive.key --output=restored.db
        prints acknowledged etcdctl get key --from=restored.db

        # A member that loses its volume rejoins.
        set_variables etcd2 ETCD_AUTO_REPLACE_DELAY=1s
        halt KILL etcd2
        rm -r volumes/etcd2
        deploy etcd2
        ready_members etcd2
        eventually prints acknowledged \
            etcdctl --endpoints=https://etcd2.zeabur.internal:2379 --cacert=ca.crt --user="$root" get key
        "#
    ))
}

/// The section's variables for the member `$name`.
fn variables_of_each_member(section: &Section) -> Result<String, Failed> {
    let variables = section.variables()?.replace("=SECRET", &format!("={TLS_SECRET}"));
    Ok(variables
        .replace("URLS=http://etcd1", "URLS=http://$name")
        .replace("URLS=https://etcd1", "URLS=https://$name"))
}

/// The service `tools`, and three members like those of templates for etcd. They have variables instead of
/// flags, short hostnames and forwarded ports, and no compaction, password or TLS.
fn project() -> Result<Project, Failed> {
    let mut template = plain_template()?;
    for service in template["spec"]["services"].as_array_mut().ok_or("no services")? {
        let command = words(&service["spec"]["source"]["command"].take());
        let flags = command.iter().filter_map(|word| word.strip_prefix("--")?.split_once('='));
        for (flag, value) in flags.filter(|(flag, _)| !flag.contains("compaction")) {
            let variable = format!("ETCD_{}", flag.replace('-', "_").to_uppercase());
            service["spec"]["env"][variable] = json!({"default": value.replace(".zeabur.internal", "")});
        }
        service["spec"]["healthCheck"] = json!({"type": "TCP", "port": "metrics"});
        service["spec"]["portForwarding"] = Value::Null;
    }
    let volumes = json!([{"id": "backup", "dir": "/backup"}]);
    let tools = json!({"spec": {"services": [{"name": "tools", "spec": {"volumes": volumes}}]}});
    Ok(Project::new(&[template, tools], PASSWORD))
}
