//! Follows the sections of the guide, with the commands and variables that it shows.

use docs_tests::members::{text, words};
use docs_tests::programs::Programs;
use docs_tests::read;
use libtest_mimic::Failed;
use regex::Regex;
use serde_json::{Value, json};

use super::platform::{Project, TLS_SECRET};
use super::{GUIDE, Outcome, PASSWORD, THREE_MEMBERS, play, project, template, template_of_pages};

/// Two members lose their volumes, and start before the survivor.
pub(super) fn lost_majority(programs: &Programs) -> Outcome {
    let section = Section::read("Recover from a lost majority")?;
    let force = section.assignment("ETCD_FORCE_NEW_CLUSTER")?;
    let joining = section.variables()?;
    let add = section.command("member set")?;
    let commands = format!(
        "{THREE_MEMBERS}
        eventually prints acknowledged etcdctl --endpoints=etcd1:2379 get key
        halt TERM etcd1
        halt KILL etcd2 etcd3
        rm -r volumes/etcd2 volumes/etcd3
        deploy etcd2 etcd3
        for name in etcd2 etcd3; do
            await $name prints 'only when all members' curl http://$name:2381/health
            fails etcdctl --endpoints=$name:2379 --dial-timeout=1s --command-timeout=1s get key
        done

        halt KILL etcd2 etcd3
        deploy etcd1
        eventually prints 'etcd_debugging_mvcc_current_revision 2' curl http://etcd1:2381/metrics
        set_variables etcd1 {force}
        restart_members etcd1
        set_variables etcd1 ETCD_FORCE_NEW_CLUSTER=
        restart_members etcd1
        set_variables 'etcd2 etcd3' {joining}
        deploy etcd2 etcd3
        eventually {add}
        ready_members etcd2 etcd3
        halt KILL etcd1
        eventually prints acknowledged etcdctl --endpoints=etcd2:2379 get key
        "
    );
    play(programs, &project("3")?, &commands)
}

/// With one member, the gateway also has to skip two that it can't reach.
pub(super) fn outside(programs: &Programs) -> Outcome {
    let project = Project::new(&[template("1")?, template("gateway")?], PASSWORD);
    assert_eq!(project.forwarded_ports(), ["gateway:2379"]);
    let outside = project.instruction("Endpoint outside the project")?;
    let section = Section::read("Connect from outside")?;
    let fetch_ca = section.command("tls ca")?;
    let status = section.command("endpoint status")?.replace("ENDPOINT", &outside);
    let commands = format!(
        r#"
        deploy etcd1 gateway
        ready_members etcd1
        {fetch_ca}
        eventually prints '(60)' curl -sS --cacert ca.crt {outside}/version
        set_variables etcd1 ETCD_TLS_EXTRA_NAMES=${{address[gateway]}}
        restart_members etcd1

        eventually {status} --password="${{root#root:}}"
        eventually prints 'user name is empty' etcdctl --endpoints={outside} --cacert=ca.crt get key
        prints etcd_server_has_leader curl --cacert ca.crt {outside}/metrics
        prints '404 page not found' curl --cacert ca.crt {outside}/members
        fails curl -fsS http://gateway:2379/version
        curl -fsS --cacert ca.crt https://etcd1.zeabur.internal:2382/version
        "#
    );
    play(programs, &project, &commands)
}

pub(super) fn patroni(programs: &Programs) -> Outcome {
    let section = Section::read("Give Patroni its own user")?;
    // These commands can't be repeated, so they need time for a busy machine.
    let create = section.commands().collect::<Vec<_>>().join("\n");
    let commands = format!(
        "set_variables etcd1 ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m
        deploy etcd1
        ready_members etcd1
        {create}
        export ETCDCTL_ENDPOINTS=etcd1:2379 ETCDCTL_USER=patroni:OWN_PASSWORD
        eventually prints ' http://etcd1.zeabur.internal:2379, ' etcdctl member list
        eventually etcdctl put /service/pg/leader patroni1
        eventually prints 'permission denied' etcdctl get /other
        "
    );
    play(programs, &project("1")?, &commands)
}

/// Goes back to before a mistake. One member has also lost its volume.
pub(super) fn archive(programs: &Programs) -> Outcome {
    let section = Section::read("Restore the archive")?;
    let save = Section::read("Save a backup")?.command("archive restore")?;
    let rehearse = section.command("--output")?.replace("TIME", "$time");
    let get = section.command("etcdctl get")?.replace("KEY", "key");
    let waiting = section.variables()?;
    let restore = section.command("-- etcdutl archive restore")?.replace("TIME", "$time");
    let restored = section.assignment("ETCD_DATA_DIR")?;
    let choose = section.command("archive choose")?;
    let commands = format!(
        r#"
        mkdir bucket
        etcdutl archive keygen archive.key
        set_variables 'etcd1 etcd2 etcd3' ETCD_ARCHIVE_URL=s3://BUCKET/PREFIX \
            KEELSON_ARCHIVE_KEY=$(grep ^AGE-SECRET-KEY- archive.key)
        {THREE_MEMBERS}
        is_archived() {{
            rm -f backup.db
            {save} && prints $1 etcdctl get key --from=backup.db
        }}
        eventually is_archived acknowledged
        fails grep -r acknowledged bucket
        has_moment() {{
            rm -f moment.db
            time=$(date -Iseconds --date='1 second ago')
            etcdctl --endpoints=etcd3:2379 put heartbeat 1 && {rehearse} && prints acknowledged {get}
        }}
        eventually has_moment
        eventually etcdctl --endpoints=etcd3:2379 put key mistake
        eventually is_archived mistake

        halt KILL $members
        rm -r volumes/etcd2
        set_variables "$members" {waiting}
        deploy $members
        {restore} | tee printed
        grep Created printed
        for name in etcd2 etcd3; do
            eval "zeabur service exec --name $name -- $(grep -e --name=$name printed)"
        done

        halt TERM $members
        set_variables "$members" {restored}
        deploy $members
        ready_members $members
        eventually prints acknowledged etcdctl --endpoints=etcd2:2379 get key
        eventually {choose}
        eventually etcdctl --endpoints=etcd2:2379 archive status
        "#
    );
    play(programs, &project("3")?, &commands.replace("s3://BUCKET/PREFIX", "file://$PWD/bucket"))
}

pub(super) fn backup_file(programs: &Programs) -> Outcome {
    let project = Project::new(&[template("3")?, template("gateway")?], PASSWORD);
    let endpoint = project.instruction("Endpoint outside the project")?;
    let fetch_ca = Section::read("Connect from outside")?.command("tls ca")?;
    let save = Section::read("Save a backup")?.command("snapshot save")?.replace("ENDPOINT", &endpoint);
    let steps = Section::read("Restore the archive")?;
    let waiting = steps.variables()?;
    let restored = steps.assignment("ETCD_DATA_DIR")?;

    // The imitation's images have no files, so the containers read the backup where it was saved.
    let restore = Section::read("Restore a backup file")?.command("snapshot restore")?;
    let restore = restore.replace("/backup.db", "../../backup.db");
    let restore = Regex::new("(--name.|urls=https://)etcd1")?.replace_all(&restore, "${1}$$name");
    let commands = format!(
        r#"set_variables 'etcd1 etcd2 etcd3' ETCD_TLS_EXTRA_NAMES=${{address[gateway]}}
        {THREE_MEMBERS}
        deploy gateway
        for name in etcd1 etcd2; do
            eventually prints acknowledged etcdctl --endpoints=$name:2379 get key
        done
        {fetch_ca}
        halt TERM etcd1
        eventually env -u ETCDCTL_USER {save} --password="${{root#root:}}"
        eventually etcdctl --endpoints=etcd2:2379 put key later

        halt TERM etcd2 etcd3
        set_variables "$members" {waiting}
        deploy $members
        for name in $members; do prints 'restored snapshot' {restore}; done

        halt TERM $members
        set_variables "$members" {restored}
        deploy $members
        ready_members $members
        eventually prints acknowledged etcdctl --endpoints=etcd2:2379 get key
        prints later etcdctl get key --from=volumes/etcd2/data
        "#
    );
    play(programs, &project, &commands)
}

pub(super) fn turn_on_tls(programs: &Programs) -> Outcome {
    let section = Section::read("Turn on TLS")?;
    let both_schemes = section.variables()?.replace("=SECRET", &format!("={TLS_SECRET}"));
    let list = section.command("member list")?;
    let update = section.command("member update")?.replace("ID", "$id").replace("//etcd1", "//$name");
    let only_tls = section.assignment("ETCD_LISTEN_PEER_URLS")?;
    let existing = section.assignment("ETCD_INITIAL_CLUSTER_STATE")?;
    let health = Section::read("Run a tool without a shell")?.command("endpoint health")?;
    let commands = format!(
        r#"{THREE_MEMBERS}
        prints peerURLs curl http://etcd1:2380/members
        set_variables "$members" {both_schemes} ETCD_AUTO_REPLACE_DELAY=1s
        restart_members $members

        eventually {list} >list
        for name in $members; do
            id=$(grep "started, $name" list | cut -d, -f1)
            eventually {update}
            set_variables $name {only_tls} {existing} ETCD_INITIAL_ADVERTISE_PEER_URLS=https://$name:2380 \
                ETCD_INITIAL_CLUSTER=$(printf '%s=https://%s:2380\n' etcd{{1,1,2,2,3,3}} | paste -sd,)
        done
        restart_members $members

        eventually {health}
        fails curl -fsS http://etcd1:2380/members
        zeabur service exec --name etcd1 -- etcdutl tls ca >ca.crt

        halt KILL etcd2
        rm -r volumes/etcd2
        deploy etcd2
        ready_members etcd2
        eventually prints acknowledged etcdctl --endpoints=https://etcd2:2379 --cacert=ca.crt get key
        "#
    );
    play(programs, &Project::new(&[template_for_etcd()?], PASSWORD), &commands)
}

/// The first member also goes back to etcd once.
pub(super) fn swap_image(programs: &Programs) -> Outcome {
    let section = Section::read("Swap the image in an existing cluster")?;
    let health = section.command("curl")?;
    let variables = section.variables()?;
    let convert = Section::read("Go back to etcd")?.find("CMD (.*)")?;
    let convert = serde_json::from_str::<Vec<String>>(&convert)?.join(" ").replace("3.5", "$version");
    let commands = format!(
        r#"
        all_are_healthy() {{ test "$({health} | grep -o '"health":"true"' | wc -l)" = 3; }}
        swap() {{
            halt TERM $1
            eventually etcdctl --endpoints=etcd1:2379,etcd2:2379,etcd3:2379 put $1 written-meanwhile
            set_variables $1 {variables}
            image_command[$1]=etcd
            deploy $1
            eventually all_are_healthy
            ls volumes/$1/*/member/snap/db.imported
            eventually prints acknowledged etcdctl --endpoints=$1:2379 get key
            eventually prints written-meanwhile etcdctl --endpoints=$1:2379 get $1
        }}
        image_command=([etcd1]=go-etcd [etcd2]=go-etcd [etcd3]=go-etcd)
        deploy etcd1 etcd2 etcd3
        eventually all_are_healthy
        eventually etcdctl --endpoints=etcd1:2379 put key acknowledged
        swap etcd1

        halt TERM etcd1
        version=$(go-etcd --version | sed -En 's/^etcd Version: (3\.[0-9]+).*/\1/p')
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

        for name in etcd1 etcd2 etcd3; do swap $name; done

        halt KILL etcd1 etcd2 etcd3
        rm -r volumes/etcd2 volumes/etcd3
        deploy etcd2 etcd3
        await etcd2 prints 'only when all members' curl http://etcd2:2381/health
        "#
    );
    play(programs, &Project::new(&[template_for_etcd()?], ""), &commands)
}

/// Three services like those of templates for etcd. They have variables instead of flags, short hostnames,
/// and neither a password nor TLS.
fn template_for_etcd() -> Result<Value, Failed> {
    let mut template = template_of_pages()?;
    for service in template["spec"]["services"].as_array_mut().ok_or("no services")? {
        let command = words(&service["spec"]["source"]["command"].take());
        for (flag, value) in command.iter().filter_map(|word| word.strip_prefix("--")?.split_once('=')) {
            let variable = format!("ETCD_{}", flag.replace('-', "_").to_uppercase());
            service["spec"]["env"][variable] = json!({"default": value.replace(".zeabur.internal", "")});
        }
        service["spec"]["healthCheck"] = json!({"type": "TCP", "port": "metrics"});
    }
    Ok(template)
}

/// The text below a heading of the guide, with root's login and the list of three members filled in.
struct Section(String);

impl Section {
    fn read(heading: &str) -> Result<Self, Failed> {
        let guide = read(GUIDE)?;
        let section = guide.split("\n## ").find(|section| section.lines().next() == Some(heading));
        let section = section.ok_or(format!("the guide lacks the section {heading:?}"))?;

        let members = &template("3")?["spec"]["services"][0]["spec"]["env"]["ETCD_INITIAL_CLUSTER"];
        let section = Regex::new(r"\bMEMBERS\b")?.replace_all(section, text(&members["default"]));
        Ok(Self(section.replace("\\\n", "").replace("root:PASSWORD", "\"$root\"")))
    }

    fn commands(&self) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(|line| line.trim_start().strip_prefix("$ "))
    }

    /// The first command that contains these words.
    fn command(&self, words: &str) -> Result<String, Failed> {
        let found = self.commands().find(|command| command.contains(words));
        Ok(found.ok_or(format!("the guide lacks `{words}`"))?.to_owned())
    }

    /// The block of variables, as one line.
    fn variables(&self) -> Result<String, Failed> {
        Ok(self.find("```ini([^`]+)")?.replace('\n', " "))
    }

    /// The variable with the value that a sentence gives it.
    fn assignment(&self, variable: &str) -> Result<String, Failed> {
        self.find(&format!("`({variable}=[^`]+)`"))
    }

    /// The first group of the pattern.
    fn find(&self, pattern: &str) -> Result<String, Failed> {
        let found = Regex::new(pattern)?.captures(&self.0).ok_or(format!("the guide lacks `{pattern}`"))?;
        Ok(found[1].to_owned())
    }
}
