//! Compares decoded objects with the samples of Kubernetes.

use kube_object::{fields, without_owners};
use serde_json::Value;

/// Kubernetes has a sample of each kind with all its fields, as protobuf and as JSON.
#[test]
#[ignore = "needs Go and the module k8s.io/api: cargo xtask compare"]
fn fields_are_those_of_the_samples_of_kubernetes() {
    let mut notice = include_str!("../descriptors/NOTICE").split([' ', ',']);
    let module = format!("k8s.io/api@{}", notice.find(|word| word.starts_with("v0.")).unwrap());
    let downloaded = std::process::Command::new("go")
        .args(["mod", "download", "-json", &module])
        .output()
        .expect("this test needs `go`; install it, as `.ci/run` does");
    assert!(downloaded.status.success(), "cannot get {module}: {downloaded:?}");
    let downloaded: Value = serde_json::from_slice(&downloaded.stdout).unwrap();
    let samples = format!("{}/testdata/HEAD", downloaded["Dir"].as_str().unwrap());
    let (mut compared, mut different) = (0, Vec::new());
    for entry in std::fs::read_dir(samples).unwrap() {
        let path = entry.unwrap().path();
        let Ok(protobuf) = std::fs::read(path.with_extension("pb")) else {
            continue;
        };
        // Skip the samples of request types, which are never stored and have no metadata.
        let json = fields(&std::fs::read(&path).unwrap()).filter(|json| json["metadata"]["name"].is_string());
        if let Some(json) = json.filter(|_| path.extension().is_some_and(|it| it == "json")) {
            compared += 1;
            let (edited, mut orphan) = (without_owners(&protobuf).unwrap(), json.clone());
            orphan["metadata"].as_object_mut().unwrap().remove("ownerReferences");
            if fields(&protobuf) != Some(json) || fields(&edited) != Some(orphan) {
                different.push((path, fields(&protobuf).unwrap_or_default().to_string()));
            }
        }
    }
    println!("{compared} kinds");
    assert!(compared > 100 && different.is_empty(), "{different:#?}");
}
