//! Tests of `--kubernetes-namespace`, with objects in the formats that the API server stores.

use prost::encoding::bytes::encode;
use serde_json::json;

use crate::moments::Cluster;

/// A protobuf message whose fields are strings or messages.
fn message(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    fields
        .iter()
        .for_each(|(number, bytes)| encode(*number, &bytes.to_vec(), &mut out));
    out
}

/// `metadata` has further fields of ObjectMeta. The UID is the name.
fn built_in(kind: &str, namespace: &str, name: &str, metadata: &[(u32, &[u8])], spec: &[u8]) -> Vec<u8> {
    let names = [
        (1, name.as_bytes()),
        (3, namespace.as_bytes()),
        (5, name.as_bytes()),
    ];
    let object = message(&[(1, &message(&[&names, metadata].concat())), (2, spec)]);
    let type_meta = message(&[(1, b"v1"), (2, kind.as_bytes())]);
    [
        &b"k8s\0"[..],
        &message(&[(1, &type_meta), (2, &object), (3, b""), (4, b"")]),
    ]
    .concat()
}

fn widget(name: &str, owner: &str) -> Vec<u8> {
    let metadata =
        json!({"name": name, "namespace": "shop", "uid": name, "ownerReferences": [{"uid": owner}]});
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata})
        .to_string()
        .into()
}

/// Creates the namespaces `shop` and `other`, and deletes the former as its controller does.
fn delete_shop(cluster: &Cluster) {
    let object = |kind, name| built_in(kind, "shop", name, &[], b"");
    let owned = |kind, name, owner: &str| {
        built_in(
            kind,
            "shop",
            name,
            &[(13, &message(&[(4, owner.as_bytes())]))],
            b"",
        )
    };
    let selector = message(&[(2, &message(&[(1, b"app"), (2, b"web")]))]);
    let objects = [
        ("deployments/shop/web", object("Deployment", "web")),
        (
            "endpointslices/shop/web-x",
            owned("EndpointSlice", "web-x", "web"),
        ),
        ("events/shop/e", object("Event", "e")),
        ("example.com/widgets/shop/a", widget("a", "b")),
        ("example.com/widgets/shop/b", widget("b", "web-1")),
        ("pods/shop/alone", object("Pod", "alone")),
        ("pods/shop/web-1-a", owned("Pod", "web-1-a", "web-1")),
        ("replicasets/shop/web-1", owned("ReplicaSet", "web-1", "web")),
        ("secrets/shop/password", b"k8s:enc:aescbc:v1:key1:\xff".to_vec()),
        (
            "serviceaccounts/shop/default",
            object("ServiceAccount", "default"),
        ),
        ("services/endpoints/shop/manual", object("Endpoints", "manual")),
        ("services/endpoints/shop/web", object("Endpoints", "web")),
        ("services/specs/shop/manual", object("Service", "manual")),
        (
            "services/specs/shop/web",
            built_in("Service", "shop", "web", &[], &selector),
        ),
        ("namespaces/shop", built_in("Namespace", "", "shop", &[], b"")),
    ];
    let objects = objects.map(|(path, value)| (format!("/registry/{path}"), value));
    cluster.put(
        "/registry/pods/other/shop",
        built_in("Pod", "other", "shop", &[], b""),
    );
    for (key, value) in objects.iter().rev() {
        cluster.put(key, value);
    }
    cluster.put(
        "/registry/namespaces/shop",
        built_in("Namespace", "", "shop", &[(9, b"\x08\x01")], b""),
    );
    for (key, _) in &objects {
        cluster.delete(key);
    }
    cluster.delete("/registry/pods/other/shop");
}

const PLAN: &str = "\
create  Namespace shop
create  ServiceAccount shop/default
create  Deployment shop/web
create  Pod shop/alone
create  Secret shop/password
create  Endpoints shop/manual
create  Service shop/manual
create  Service shop/web
create  ReplicaSet shop/web-1
create  Widget shop/b
create  Widget shop/a
Back to revision 17 of the archive: 11 to create, 0 to update, 0 to delete.
Left to the controllers: 4 objects, such as pods, endpoints and events.
This takes several transactions, so it is not atomic. If it is interrupted, it can be repeated.
";

#[test]
fn kubernetes_namespace_comes_back_from_the_archive() {
    let cluster = Cluster::with_archive();
    delete_shop(&cluster);
    cluster.compact_into_archive();
    let undo = ["undo", "--kubernetes-namespace=shop", "--yes"];
    let text = cluster.stdout(&undo);
    assert!(text.starts_with(PLAN), "{text}");
    // Each widget follows an owner that has an owner itself.
    assert!(text.contains("Wrote 11 keys in 3 transactions"), "{text}");
    assert_eq!(cluster.stdout(&["ls", "/registry/"]).lines().count(), 11);
    assert!(
        cluster
            .stdout(&undo)
            .starts_with("Nothing to write to go back to revision 17")
    );
}

#[test]
fn kubernetes_objects_are_named_in_history_and_compared_by_field() {
    let cluster = Cluster::start(&[]);
    delete_shop(&cluster);
    let plan = cluster.stdout(&["undo", "--kubernetes-namespace=shop", "--dry-run"]);
    assert_eq!(plan, PLAN.replace(" of the archive", ""));
    let history = cluster.stdout(&["history", "--kubernetes-namespace=shop"]);
    for line in [
        "PUT    v2     Namespace shop (being deleted)",
        "DELETE        Deployment shop/web",
        "DELETE        Widget shop/a",
    ] {
        assert!(history.contains(line) && !history.contains("other"), "{history}");
    }
    assert_eq!(
        cluster.stdout(&["diff", "/registry/namespaces/shop", "--rev=17", "--to-rev=18"]),
        "changed Namespace shop\n@@ -2,4 +2,6 @@\n   1: \"shop\"\n   3: \"\"\n   5: \"shop\"\n+  9:\n+    1: 1\n 2: \"\"\n"
    );
    let missing = cluster.failure(1, &["undo", "--kubernetes-namespace=other"]);
    assert!(
        missing.contains("no deletion of the namespace other was found"),
        "{missing}"
    );
}
