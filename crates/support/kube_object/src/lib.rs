//! Reads the objects that Kubernetes stores, and shows them as YAML.
//!
//! A built-in object is stored as `k8s\0` followed by the protobuf message `runtime.Unknown`, and a custom
//! resource as JSON. Protobuf does not store field names, so they come from the descriptors of the Kubernetes
//! Authors: see `descriptors/NOTICE`.
//!
//! Values are untrusted. A value that can't be decoded is treated as not being a Kubernetes object.

mod edit;
mod fields;
mod object;
mod secrets;
mod yaml;

use serde_json::Value;

pub use edit::{differ_only_in_status, scheduled_until, with_finalizers_of, with_status_of, without_owners};
pub use fields::fields;
pub use object::{Object, Owner, has_stored_encoding, is_encrypted, is_transformed};
pub use secrets::Secrets;
use yaml::to_yaml;

/// Formats the object as kubectl shows it, without `managedFields`. Returns `None` if the value is not a
/// Kubernetes object.
pub fn as_yaml(key: &[u8], value: &[u8], secrets: Secrets) -> Option<String> {
    let [_, text] = both_as_yaml(key, [&[], value], secrets);
    text
}

/// Like [`as_yaml`], for an earlier and a later version of a value. In the later version, a masked Secret
/// value that has changed is shown as `(masked, changed)`.
pub fn both_as_yaml(key: &[u8], values: [&[u8]; 2], secrets: Secrets) -> [Option<String>; 2] {
    let [mut earlier, mut later] = values.map(|value| shown_fields(key, value));
    if secrets == Secrets::Masked {
        later.iter_mut().for_each(|later| secrets::mask(later, earlier.as_ref()));
        earlier.iter_mut().for_each(|earlier| secrets::mask(earlier, None));
    }
    [earlier, later].map(|object| Some(to_yaml(&object?)))
}

fn shown_fields(key: &[u8], value: &[u8]) -> Option<Value> {
    let mut object = Object::stored(key, value).and_then(|_| fields(value))?;
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields");
    Some(object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn message(fields: &[(u32, &[u8])]) -> Vec<u8> {
        let mut out = Vec::new();
        for (number, bytes) in fields {
            prost::encoding::bytes::encode(*number, &bytes.to_vec(), &mut out);
        }
        out
    }

    fn built_in(api_version: &str, kind: &str, fields: &[(u32, &[u8])]) -> Vec<u8> {
        let managed = message(&[(1, b"kubectl")]);
        let metadata = message(&[(1, b"web"), (2, b""), (8, b"\x08\x3c"), (17, &managed)]);
        let object = [message(&[(1, &metadata)]), message(fields)].concat();
        let type_meta = message(&[(1, api_version.as_bytes()), (2, kind.as_bytes())]);
        [&b"k8s\0"[..], &message(&[(1, &type_meta), (2, &object)])].concat()
    }

    const METADATA: &str = "metadata:\n  creationTimestamp: \"1970-01-01T00:01:00Z\"\n  name: web\n";

    #[test]
    fn built_in_object_has_the_names_of_its_fields() {
        let volume =
            message(&[(1, b"cache"), (2, &message(&[(2, &message(&[(2, &message(&[(1, b"1Gi")]))]))]))]);
        let template = message(&[(2, &message(&[(1, &volume)]))]);
        // No replicas, which is shown, and not paused, which is the default.
        let spec = [&b"\x08\x00\x38\x00"[..], &message(&[(3, &template), (99, b"new")])].concat();
        let expected = "spec:\n  field 99: new\n  replicas: 0\n  template:\n    spec:\n      volumes:\n      \
                        - emptyDir:\n          sizeLimit: 1Gi\n        name: cache\n";
        assert_eq!(
            as_yaml(b"k", &built_in("apps/v1", "Deployment", &[(2, &spec)]), Secrets::Masked).unwrap(),
            format!("apiVersion: apps/v1\nkind: Deployment\n{METADATA}{expected}")
        );
    }

    #[test]
    fn status_of_another_version_replaces_only_the_status() {
        let job = |spec: &[u8], status: &[u8]| built_in("batch/v1", "Job", &[(2, spec), (3, status)]);
        // The fields are `parallelism`, and `active` or `succeeded`.
        let (then, now) = (job(b"\x08\x01", b"\x20\x01"), job(b"\x08\x02", b"\x28\x01"));
        let merged = with_status_of(&then, &now).unwrap();
        assert_eq!(merged, job(b"\x08\x01", b"\x28\x01"));
        let others = [&then, &now, &merged];
        assert_eq!(others.map(|it| differ_only_in_status(b"k", [it, &merged])), [true, false, false]);
        assert_eq!(with_status_of(&merged, &now), None);
    }

    #[test]
    fn object_with_the_present_status_has_the_next_generation() {
        let deployment = |generation: u8, replicas: u8| {
            let metadata = [&message(&[(1, b"web")])[..], &[7 << 3, generation]].concat();
            let raw = message(&[(1, &metadata), (2, &[8, replicas]), (3, &[8, generation])]);
            let type_meta = message(&[(1, b"apps/v1"), (2, b"Deployment")]);
            [&b"k8s\0"[..], &message(&[(1, &type_meta), (2, &raw)])].concat()
        };
        let merged = with_status_of(&deployment(2, 3), &deployment(5, 0)).unwrap();
        assert!(differ_only_in_status(b"k", [&deployment(2, 3), &merged]));
        let merged = fields(&merged).unwrap();
        assert_eq!([&merged["metadata"]["generation"], &merged["status"]["observedGeneration"]], [6, 5]);
    }

    #[test]
    fn cron_job_is_scheduled_until_a_time_in_both_encodings() {
        for value in [built_in("batch/v1", "CronJob", &[]), br#"{"kind":"CronJob"}"#.to_vec()] {
            let job = fields(&scheduled_until(&value, 60).unwrap()).unwrap();
            assert_eq!(job["status"], json!({"lastScheduleTime": "1970-01-01T00:01:00Z"}));
        }
    }

    #[test]
    fn object_without_owners_keeps_its_other_fields() {
        let claim = |owners: &[(u32, &[u8])]| {
            let metadata = message(&[&[(1, &b"data"[..])], owners, &[(14, b"protection")]].concat());
            let raw = message(&[(1, &metadata), (2, b"\x1a\x01v"), (99, b"new")]);
            let type_meta = message(&[(1, b"v1"), (2, b"PersistentVolumeClaim")]);
            [&b"k8s\0"[..], &message(&[(1, &type_meta), (2, &raw)])].concat()
        };
        assert_eq!(without_owners(&claim(&[(13, b"\x22\x01a")])), Some(claim(&[])));
    }

    #[test]
    fn object_gets_only_the_finalizers_that_it_lacks() {
        let service = |finalizers: &[(u32, &[u8])]| {
            let metadata = message(&[&[(1, &b"web"[..])], finalizers].concat());
            let type_meta = message(&[(1, b"v1"), (2, b"Service")]);
            [&b"k8s\0"[..], &message(&[(1, &type_meta), (2, &message(&[(1, &metadata)]))])].concat()
        };
        let one = service(&[(14, b"a")]);
        let both = service(&[(14, b"a"), (14, b"b")]);
        assert_eq!(with_finalizers_of(&both, &one, None), None);
        assert_eq!(with_finalizers_of(&one, &both, Some(&both)), None);
        assert_eq!(with_finalizers_of(&one, &both, None), Some(both));
    }

    #[test]
    fn unknown_kind_has_named_metadata_and_numbered_fields() {
        assert_eq!(
            as_yaml(b"k", &built_in("future/v9", "Thing", &[(2, b"\x08\x07")]), Secrets::Masked).unwrap(),
            format!("apiVersion: future/v9\nfield 2:\n  field 1: 7\nkind: Thing\n{METADATA}")
        );
    }

    #[test]
    fn secret_is_masked_but_shows_what_has_changed() {
        let secret = |password: &[u8]| {
            let [password, user] = [(&b"pw"[..], password), (b"user", b"ann")]
                .map(|(name, value)| message(&[(1, name), (2, value)]));
            built_in("v1", "Secret", &[(2, &password), (2, &user)])
        };
        let (old, new) = (secret(b"hunter2"), secret(b"hunter3"));
        let [before, after] = both_as_yaml(b"k", [&old, &new], Secrets::Masked).map(Option::unwrap);
        assert!(before.contains("data:\n  pw: (masked)\n  user: (masked)\n"), "{before}");
        assert!(after.contains("data:\n  pw: (masked, changed)\n  user: (masked)\n"), "{after}");
        assert!(as_yaml(b"k", &old, Secrets::Shown).unwrap().contains("pw: aHVudGVyMg=="));

        let annotations =
            json!({"kubectl.kubernetes.io/last-applied-configuration": "{hunter2}", "copy": "hunter2"});
        let json = json!({
            "kind": "Secret", "metadata": {"name": "k", "annotations": annotations},
            "stringData": {"pw": "hunter2"}
        });
        let text = as_yaml(b"/k", json.to_string().as_bytes(), Secrets::Masked).unwrap();
        assert!(!text.contains("hunter2"), "{text}");
    }

    #[test]
    fn damaged_object_causes_no_panic() {
        let whole = built_in("apps/v1", "Deployment", &[(2, b"\x08\x03\x1a\x02\x12\x00")]);
        let mut read = 0;
        for at in 0..whole.len() {
            for byte in [0, 0x0b, 0x7f, 0xff] {
                let mut damaged = whole.clone();
                damaged[at] = byte;
                read += usize::from(as_yaml(b"k", &damaged, Secrets::Masked).is_some());
            }
        }
        assert!(read > 0 && read < 4 * whole.len());
    }
}
