//! Tests of `deploy/zeabur`, its guide, and the service on the ports pages, on an imitation of the
//! [`platform`].
//!
//! | variable | effect |
//! |---|---|
//! | `KEELSON_ZEABUR_TEMPLATES` | another directory with the templates, such as a release |
//! | `KEELSON_ZEABUR_SCHEMA` | the directory `schema` of the repository `zeabur/zeabur`, to validate them |
//! | `KEELSON_ZEABUR_PAUSE` | seconds between the starts of services, up to 90 |

mod platform;

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use docs_tests::members::{text, yaml};
use docs_tests::page::{Block, Kind};
use docs_tests::programs::Programs;
use docs_tests::{needs, read, repository, sandbox};
use libtest_mimic::{Failed, Trial};
use regex::Regex;
use serde_json::{Value, json};

use platform::{Project, items, quoted};

type Outcome = Result<(), Failed>;
type Scenario = (&'static str, fn(&Programs) -> Outcome);

const TEMPLATES: [&str; 4] = ["1", "3", "5", "gateway"];

/// It has characters that a shell, a URL or a variable reference could mistake.
const PASSWORD: &str = "open se$ame's: &1";

const PORTS_GUIDE: &str = include_str!("zeabur/ports-guide.sh");

const GUIDE: &str = "docs/operating/zeabur.md";

const SCENARIOS: [Scenario; 9] = [
    ("zeabur_members_start_apart_and_restart_at_once", start_and_restart),
    ("zeabur_templates_serve_the_ports_guide", templates_serve),
    ("zeabur_service_of_the_ports_pages_forms_a_cluster", ports_pages),
    ("zeabur_member_with_a_lost_volume_rejoins", lost_volume),
    ("zeabur_lost_majority_waits_and_is_recovered", lost_majority),
    ("zeabur_member_refuses_an_empty_password", empty_password),
    ("zeabur_outside_clients_reach_only_the_client_port", outside),
    ("zeabur_members_fill_an_archive_and_are_restored", archive),
    ("zeabur_backup_file_is_saved_and_restored", backup_file),
];

/// `lacks` says why the servers can't run on this machine, if so.
pub(crate) fn trials(programs: &'static Result<Programs, String>, lacks: &Option<String>) -> Vec<Trial> {
    let tools = ["curl", "lsof", "netstat", "python3"];
    let lacks = lacks.clone().or_else(|| needs::programs(&tools));
    let scenarios = SCENARIOS.map(|(name, run)| {
        needs::trial(name, lacks.clone(), move || run(programs.as_ref().map_err(Failed::from)?))
    });
    let schema = Trial::test("zeabur_templates_fit_the_published_schema", schema)
        .with_kind("needs KEELSON_ZEABUR_SCHEMA")
        .with_ignored_flag(env::var_os("KEELSON_ZEABUR_SCHEMA").is_none());
    let files = [
        Trial::test("zeabur_forwards_no_port_of_a_member", no_forwarding),
        Trial::test("zeabur_templates_name_this_version_of_the_image", image),
        Trial::test("zeabur_templates_are_translated", translation),
        Trial::test("zeabur_guide_is_translated", guide_translation),
        schema,
    ];
    let swap = needs::trial_with_etcd("zeabur_image_of_etcd_is_swapped_member_by_member", move || {
        swap_image(programs.as_ref().map_err(Failed::from)?)
    });
    files.into_iter().chain(scenarios).chain([swap]).collect()
}

fn template_path(name: &str) -> PathBuf {
    let directory = env::var_os("KEELSON_ZEABUR_TEMPLATES");
    let directory = directory.map_or_else(|| repository("deploy/zeabur"), PathBuf::from);
    directory.join(format!("keelson-{name}.yaml"))
}

fn template(name: &str) -> Result<Value, Failed> {
    Ok(yaml(&fs::read_to_string(template_path(name))?)?)
}

fn project(name: &str) -> Result<Project, Failed> {
    Ok(Project::new(&[template(name)?], PASSWORD))
}

/// The service on a ports page as a template for three members, made as the page describes.
fn template_of_page(page: &str) -> Result<Value, Failed> {
    let page = read(page)?;
    let block = Regex::new("(?s)```yaml\n(.*?)```")?.captures(&page);
    let block = block.ok_or("the page has no service")?;
    let own_name = Regex::new("(--name=|advertise-[a-z]+-urls=http://)etcd1")?;
    let mut services = Vec::new();
    for name in ["etcd1", "etcd2", "etcd3"] {
        let spec = yaml(&own_name.replace_all(&block[1], format!("${{1}}{name}")))?;
        services.push(json!({"name": name, "template": "PREBUILT_V2", "spec": spec}));
    }
    let (metadata, spec) = (json!({"name": "etcd"}), json!({"services": services}));
    Ok(json!({"apiVersion": "zeabur.com/v1", "kind": "Template", "metadata": metadata, "spec": spec}))
}

/// The service of the ports pages, which is the same in both languages.
fn template_of_pages() -> Result<Value, Failed> {
    let english = template_of_page("docs/reference/ports.md")?;
    assert_eq!(english, template_of_page("docs/zh-TW/ports.md")?);
    Ok(english)
}

/// Runs commands in the project. `$root` is root's login.
fn play(programs: &Programs, project: &Project, commands: &str) -> Outcome {
    let prelude = format!("{}\nroot=root:{}", project.script()?, quoted(PASSWORD));
    let block = Block {
        line: 0,
        kind: Kind::Run,
        commands: format!("trap 'echo \"failed: $BASH_COMMAND\" >&2' ERR\n{commands}"),
        output: None,
    };
    Ok(sandbox::run(programs, &prelude, &[block])?)
}

fn no_forwarding() -> Outcome {
    for template in [template("1")?, template("3")?, template("5")?, template_of_pages()?] {
        let forwarded = Project::new(&[template], PASSWORD).forwarded_ports();
        assert!(forwarded.is_empty(), "reachable from the Internet: {forwarded:?}");
    }
    Ok(())
}

/// Zeabur substitutes no variables in the image.
fn image() -> Outcome {
    let literal = Regex::new(concat!("^[a-z0-9./:_-]+:", env!("CARGO_PKG_VERSION"), "$"))?;
    for name in TEMPLATES {
        for service in items(&template(name)?["spec"]["services"]) {
            let image = text(&service["spec"]["source"]["image"]);
            assert!(literal.is_match(&image), "{name}: {image}");
        }
    }
    Ok(())
}

/// The translation asks for the same variables, and has the same commands, paths and ports.
fn translation() -> Outcome {
    let literal = Regex::new(r"`[^`]+`|(?m)^    \S.*|/livez|23\d\d")?;
    let facts = |part: &Value| -> Vec<String> {
        let readme = text(&part["readme"]);
        let literals = literal.find_iter(&readme).map(|found| found.as_str().to_owned());
        let variables = items(&part["variables"]).map(|it| format!("{} {}", it["key"], it["type"]));
        literals.chain(variables).collect()
    };
    for name in TEMPLATES {
        let template = template(name)?;
        assert_eq!(facts(&template["spec"]), facts(&template["localization"]["zh-TW"]));
    }
    Ok(())
}

/// Both languages have the same commands, variables and messages.
fn guide_translation() -> Outcome {
    let code = Regex::new("(?s)```.*?```|`[^`]+`")?;
    let code_of = |page| -> Result<Vec<String>, Failed> {
        let mut found: Vec<_> = code.find_iter(&read(page)?).map(|it| it.as_str().to_owned()).collect();
        found.sort();
        Ok(found)
    };
    assert_eq!(code_of(GUIDE)?, code_of("docs/zh-TW/zeabur.md")?);
    Ok(())
}

fn schema() -> Outcome {
    let directory = PathBuf::from(env::var("KEELSON_ZEABUR_SCHEMA")?);
    let parse = |name: &str| -> Result<Value, Failed> {
        Ok(serde_json::from_slice(&fs::read(directory.join(name))?)?)
    };
    // The validator would download the schema of services, unless the other one contains it.
    let mut schema = parse("template.json")?;
    schema["definitions"]["Service"] = parse("prebuilt.json")?;
    let work = tempfile::tempdir()?;
    let (schema_file, page_file) = (work.path().join("schema.json"), work.path().join("page.json"));
    fs::write(&schema_file, schema.to_string())?;
    fs::write(&page_file, template_of_pages()?.to_string())?;
    let output = Command::new("check-jsonschema")
        .arg("--schemafile")
        .args([schema_file, page_file])
        .args(TEMPLATES.map(template_path))
        .output()
        .map_err(|error| format!("check-jsonschema: {error}; run `pip install check-jsonschema`"))?;
    let report = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&report));
    Ok(())
}

/// A later service has no hostname yet. The earlier ones wait for it, and need their routes meanwhile.
fn start_and_restart(programs: &Programs) -> Outcome {
    let pause = env::var("KEELSON_ZEABUR_PAUSE").map_or(Ok(0), |seconds| seconds.parse::<u32>())?;
    let commands = format!(
        r#"
        export ETCDCTL_USER=$root
        for name in etcd3 etcd1; do
            launch $name
            await $name probe http://$name:2381/livez
            fails curl -sS http://$name:2381/livez
            route $name
            await $name prints '"health":"false"' curl http://$name:2381/health
            sleep {pause}
        done
        await etcd1 prints 'only when all members' curl http://etcd1:2381/health
        deploy etcd2
        ready_members etcd1 etcd2 etcd3
        eventually etcdctl --endpoints=etcd3:2379 put key acknowledged

        for signal in TERM KILL; do
            halt $signal etcd1 etcd2 etcd3
            deploy etcd1 etcd2 etcd3
            ready_members etcd1 etcd2 etcd3
            eventually prints acknowledged etcdctl --endpoints=etcd2:2379 get key
        done

        # Any two members serve without the third.
        halt KILL etcd1 etcd2 etcd3
        deploy etcd2 etcd3
        eventually etcdctl --endpoints=etcd2:2379 put other 1
        "#
    );
    play(programs, &project("3")?, &commands)
}

fn templates_serve(programs: &Programs) -> Outcome {
    for count in [1, 3, 5] {
        let project = project(&count.to_string())?;
        assert_eq!(project.instruction("First password of user root")?, PASSWORD);
        let try_it = project.instruction("Try it")?;
        let commands = format!(
            r#"
            members=$(seq -f etcd%g {count})
            deploy $members
            ready_members $members
            for name in $members; do
                eventually prints 'user name is empty' etcdctl --endpoints=$name:2379 get mykey
            done
            test {count} -gt 1 || fails curl -sS http://etcd1:2380/version
            eventually {try_it} --password="${{root#root:}}" >status
            test "$(grep -o 'etcd[1-5].zeabur.internal:2379' status | sort -u | wc -l)" = {count}
            export ETCDCTL_USER=$root
            {PORTS_GUIDE}
            fails grep -F "${{root#root:}}" ./*.log
            "#
        );
        play(programs, &project, &commands)?;
    }
    Ok(())
}

fn ports_pages(programs: &Programs) -> Outcome {
    let commands = format!(
        r#"
        members='etcd1 etcd2 etcd3'
        deploy $members
        ready_members $members
        {PORTS_GUIDE}
        echo password | etcdctl user add root --interactive=false
        etcdctl auth enable
        halt TERM $members
        deploy $members
        eventually etcdctl --user=root:password put key value
        eventually prints myvalue etcdctl --user=root:password get mykey
        "#
    );
    play(programs, &Project::new(&[template_of_pages()?], ""), &commands)
}

/// The beginning of a scenario with three members and a key.
const THREE_MEMBERS: &str = "
    export ETCDCTL_USER=$root
    deploy etcd1 etcd2 etcd3
    ready_members etcd1 etcd2 etcd3
    eventually etcdctl --endpoints=etcd3:2379 put key acknowledged
";

fn lost_volume(programs: &Programs) -> Outcome {
    let project = project("3")?.with_variable("ETCD_AUTO_REPLACE_DELAY", "1s");
    let commands = format!(
        "{THREE_MEMBERS}
        eventually etcdctl --endpoints=etcd3:2379 member list >members
        old=$(grep etcd1 members | cut -d, -f1)
        halt KILL etcd1
        rm -r volumes/etcd1
        deploy etcd1
        ready_members etcd1
        # The new member has to vote now.
        halt KILL etcd2
        eventually etcdctl --endpoints=etcd1:2379 put other 1
        eventually prints acknowledged etcdctl --endpoints=etcd1:2379 get key
        eventually etcdctl --endpoints=etcd3:2379 member list >members
        grep etcd1 members
        fails grep $old members
        "
    );
    play(programs, &project, &commands)
}

/// The first group of the pattern in the guide, with the list of three members filled in.
fn find_in_guide(pattern: &str) -> Result<String, Failed> {
    let guide = read(GUIDE)?;
    let found = Regex::new(pattern)?.captures(&guide).ok_or(format!("the guide lacks `{pattern}`"))?;
    let members = &template("3")?["spec"]["services"][0]["spec"]["env"]["ETCD_INITIAL_CLUSTER"];
    Ok(found[1].replace("MEMBERS", &text(&members["default"])))
}

/// The guide's command that begins with these words.
fn command_of_guide(beginning: &str) -> Result<String, Failed> {
    find_in_guide(&format!(r"\$ ({beginning}.*)"))
}

/// The guide's list that makes a service run this subcommand of `etcdutl`, as one line.
fn service_command_of_guide(subcommand: &str) -> Result<String, Failed> {
    let list = find_in_guide(&format!(r#"(\["etcdutl", "{subcommand}"[^`]+)"#))?;
    Ok(serde_json::from_str::<Vec<String>>(&list)?.join(" "))
}

/// The settings with which the guide starts the members after a restore.
fn after_restore(project: Project) -> Result<String, Failed> {
    let directory = find_in_guide("`ETCD_DATA_DIR=([^`]+)`")?;
    Ok(project.with_variable("ETCD_DATA_DIR", &directory).settings()?)
}

fn lost_majority(programs: &Programs) -> Outcome {
    let with = |name, value| Ok::<_, Failed>(project("3")?.with_variable(name, value).settings()?);
    let (forced, joining) = (with("ETCD_FORCE_NEW_CLUSTER", "true")?, with("ETCD_JOIN_TIMEOUT", "1h")?);
    let usual = project("3")?.settings()?;
    let add = command_of_guide("etcdctl member set")?.replace("ENDPOINT", "etcd3:2379");
    let commands = format!(
        "{THREE_MEMBERS}
        halt KILL etcd1 etcd2 etcd3
        rm -r volumes/etcd1 volumes/etcd2
        deploy etcd1 etcd2
        for name in etcd1 etcd2; do
            await $name prints 'only when all members' curl http://$name:2381/health
            fails etcdctl --endpoints=$name:2379 --dial-timeout=1s --command-timeout=1s get key
        done

        halt KILL etcd1 etcd2
        deploy etcd3
        eventually prints 'etcd_debugging_mvcc_current_revision 2' curl http://etcd3:2381/metrics
        halt TERM etcd3
        {forced}
        deploy etcd3
        ready_members etcd3
        halt TERM etcd3
        {usual}
        deploy etcd3
        {joining}
        deploy etcd1 etcd2
        unset ETCDCTL_USER
        {add} --password=\"${{root#root:}}\"
        ready_members etcd1 etcd2
        halt KILL etcd3
        eventually prints acknowledged etcdctl --endpoints=etcd1:2379 --user=\"$root\" get key
        "
    );
    play(programs, &project("3")?, &commands)
}

fn empty_password(programs: &Programs) -> Outcome {
    let commands = "
        launch etcd1
        fails wait $(cat etcd1.pid)
        grep 'contains no password' etcd1.log
    ";
    play(programs, &Project::new(&[template("3")?], ""), commands)
}

/// Does what the guide says for clients outside the project.
fn outside(programs: &Programs) -> Outcome {
    let mut single = template("1")?;
    single["spec"]["services"][0]["spec"]["portForwarding"]["enabled"] = true.into();
    assert_eq!(Project::new(&[single], PASSWORD).forwarded_ports(), ["etcd1:2379"]);

    let project = Project::new(&[template("3")?, template("gateway")?], PASSWORD);
    assert_eq!(project.forwarded_ports(), ["gateway:2379"]);
    let outside = project.instruction("Endpoint outside the project")?;
    let commands = format!(
        "{THREE_MEMBERS}
        deploy gateway
        halt KILL etcd1
        eventually prints acknowledged etcdctl --endpoints={outside} get key
        unset ETCDCTL_USER
        eventually prints 'user name is empty' etcdctl --endpoints={outside} get key
        prints etcd_server_has_leader curl {outside}/metrics
        prints peerURLs curl http://etcd2:2380/members
        prints '404 page not found' curl {outside}/members
        "
    );
    play(programs, &project, &commands)
}

/// The variables are those of the guide.
fn archive(programs: &Programs) -> Outcome {
    let work = tempfile::tempdir()?;
    let (key_file, bucket) = (work.path().join("key"), work.path().join("bucket"));
    let mut keygen = Command::new(programs.path().join("etcdutl"));
    assert!(keygen.args(["archive", "keygen"]).arg(&key_file).output()?.status.success());
    fs::create_dir(&bucket)?;
    let keys = fs::read_to_string(&key_file)?;
    let key = keys.lines().find(|line| line.starts_with("AGE-SECRET-KEY-"));
    let (key_file, bucket) = (key_file.display(), bucket.display());
    let url = format!("file://{bucket}");
    let archiving = || -> Result<Project, Failed> {
        let project = project("3")?.with_variable("KEELSON_ARCHIVE_KEY", key.ok_or("no key")?);
        Ok(project.with_variable("ETCD_ARCHIVE_URL", &url))
    };
    let restore = service_command_of_guide("archive")?.replace("s3://BUCKET/PREFIX", &url);
    let save = command_of_guide("etcdutl archive restore")?.replace("s3://BUCKET/PREFIX", &url);
    let get = command_of_guide("etcdctl get")?.replace("KEY", "key");
    let project = archiving()?;
    let restoring = archiving()?.with_command(&restore).settings()?;
    let restored = after_restore(archiving()?)?;
    let commands = format!(
        "{THREE_MEMBERS}
        cp {key_file} archive.key
        is_archived() {{
            rm -f backup.db
            {save} && prints acknowledged {get}
        }}
        eventually is_archived
        fails grep -r acknowledged {bucket}

        halt KILL etcd1 etcd2 etcd3
        rm -r volumes/etcd1 volumes/etcd2
        {restoring}
        for name in etcd1 etcd2 etcd3; do
            launch $name
            wait $(cat $name.pid)
            grep Created $name.log
            # The platform restarts a container that has ended.
            launch $name
            wait $(cat $name.pid)
        done
        {restored}
        deploy etcd1 etcd2 etcd3
        ready_members etcd1 etcd2 etcd3
        eventually prints acknowledged etcdctl --endpoints=etcd1:2379 get key
        "
    );
    play(programs, &project, &commands)
}

fn backup_file(programs: &Programs) -> Outcome {
    let with_gateway = Project::new(&[template("3")?, template("gateway")?], PASSWORD);
    let endpoint = with_gateway.instruction("Endpoint outside the project")?;
    let save = command_of_guide("etcdctl snapshot save")?.replace("ENDPOINT", &endpoint);
    // The imitation has no images, so the containers read the file where it was saved.
    let restore = service_command_of_guide("snapshot")?.replace("/backup.db", "../../backup.db");
    let restoring = project("3")?.with_command(&restore).settings()?;
    let restored = after_restore(project("3")?)?;
    let commands = format!(
        r#"{THREE_MEMBERS}
        deploy gateway
        for name in etcd1 etcd2; do
            eventually prints acknowledged etcdctl --endpoints=$name:2379 get key
        done
        eventually env -u ETCDCTL_USER {save} --password="${{root#root:}}"
        eventually etcdctl --endpoints=etcd1:2379 put key later

        halt TERM etcd1 etcd2 etcd3
        {restoring}
        for name in etcd1 etcd2 etcd3; do
            launch $name
            wait $(cat $name.pid)
            grep 'restored snapshot' $name.log
            launch $name
            fails wait $(cat $name.pid)
        done
        {restored}
        deploy etcd1 etcd2 etcd3
        ready_members etcd1 etcd2 etcd3
        eventually prints acknowledged etcdctl --endpoints=etcd2:2379 get key
        prints later etcdctl get key --from=volumes/etcd1/data
        "#
    );
    play(programs, &with_gateway, &commands)
}

/// The services are like those of templates for etcd: they have no password, and the default health check.
fn swap_image(programs: &Programs) -> Outcome {
    let mut template = template_of_pages()?;
    for service in template["spec"]["services"].as_array_mut().ok_or("no services")? {
        service["spec"]["healthCheck"] = json!({"type": "TCP", "port": "client"});
        let command = service["spec"]["source"]["command"].as_array_mut().ok_or("no command")?;
        command.retain(|word| word != "--wait-for-all-bootstrap-members");
    }
    let swapped = Project::new(std::slice::from_ref(&template), "").settings()?;
    for service in template["spec"]["services"].as_array_mut().ok_or("no services")? {
        let command = service["spec"]["source"]["command"].as_array_mut().ok_or("no command")?;
        command[0] = "go-etcd".into();
    }

    let health = command_of_guide("curl")?;
    let commands = format!(
        r#"
        all_are_healthy() {{ test "$({health} | grep -o '"health":"true"' | wc -l)" = 3; }}
        deploy etcd1 etcd2 etcd3
        eventually all_are_healthy
        eventually etcdctl --endpoints=etcd1:2379 put key acknowledged

        {swapped}
        for name in etcd1 etcd2 etcd3; do
            halt TERM $name
            eventually etcdctl --endpoints=etcd1:2379,etcd2:2379,etcd3:2379 put $name written-meanwhile
            deploy $name
            eventually all_are_healthy
            ls volumes/$name/*/member/snap/db.imported
            eventually prints acknowledged etcdctl --endpoints=$name:2379 get key
            eventually prints written-meanwhile etcdctl --endpoints=$name:2379 get $name
        done
        "#
    );
    play(programs, &Project::new(&[template], ""), &commands)
}
