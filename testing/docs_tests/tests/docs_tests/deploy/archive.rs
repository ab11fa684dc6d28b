//! The settings for an archive in the files of Compose and Kubernetes.

use docs_tests::members::{Member, documents, start, text};
use docs_tests::programs::Programs;
use docs_tests::{read, sandbox};
use serde_json::Value;

use super::{Told, commands, compose_with};

const KEY_FILE: &str = "ETCD_ARCHIVE_KEY_FILE";
const URL: &str = "file:///proc/self/cwd/archive";

pub(crate) fn compose_archives(programs: &Programs) -> Told {
    let members = compose_with("deploy/compose/archive.yml", "archive-key")?;
    fill_and_restore(programs, members, "/run/secrets/archive-key")
}

pub(crate) fn pods_archive(programs: &Programs) -> Told {
    let set = &documents(&read("deploy/kubernetes/statefulset.yaml")?)?[3];
    let pod = &set["spec"]["template"]["spec"];
    let find = |list: &Value, path: &str, wanted: &str| {
        let mut items = list.as_array().into_iter().flatten();
        let found = items.find(|item| item.pointer(path).is_some_and(|value| value == wanted));
        found.cloned().ok_or(format!("{wanted} is missing"))
    };
    let volume = find(&pod["volumes"], "/secret/secretName", "etcd-archive-key")?;
    let container = &pod["containers"][0];
    let mount = find(&container["volumeMounts"], "/name", &text(&volume["name"]))?;
    find(&container["envFrom"], "/secretRef/name", "etcd-archive")?;
    let key_path = format!("{}/archive.key", text(&mount["mountPath"]));
    fill_and_restore(programs, Member::of_stateful_set(set), &key_path)
}

/// `key_path` is where the platform puts the key.
fn fill_and_restore(programs: &Programs, mut members: Vec<Member>, key_path: &str) -> Told {
    for member in &mut members {
        assert_eq!(member.env[KEY_FILE], key_path, "{}", member.host);
        member.env.insert(KEY_FILE.into(), "archive.key".into());
        member.env.insert("ETCD_ARCHIVE_URL".into(), URL.into());
    }
    let prelude =
        format!("mkdir archive && etcdutl archive keygen archive.key >/dev/null\n{}", start(&members));
    let script = format!(
        "export ETCDCTL_ENDPOINTS=http://{}:2379 ETCDCTL_USER=root:secret\n\
         until etcdctl put archived 1; do sleep 0.2; done\n\
         until etcdutl archive restore {URL} --archive-key-file archive.key --output backup && grep -q \
         archived backup; do\n\
         \x20 rm -f backup; sleep 0.2\n\
         done\n\
         fails grep -r archived archive\n",
        members[0].host
    );
    Ok(sandbox::run(programs, &prelude, &commands(&script))?)
}
