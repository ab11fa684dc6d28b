//! The known differences between our responses and those of etcd 3.5.30, with their reasons. Most exist
//! because we implement 3.7.1. Some are intended, and described in docs/reference/compat.md.
//!
//! A step of a script names its differences as tags: `range a keys_only=true [keys-only-lease]`. There our
//! response has to be what [`Difference::expected`] makes of the real one, and the two have to differ. All
//! other responses have to be equal.

#[derive(Clone, Copy, Debug)]
pub struct Difference {
    /// The tag in the scripts.
    pub name: &'static str,
    pub origin: Origin,
    pub reason: &'static str,
    /// Our response.
    pub expected: Expected,
}

#[derive(Clone, Copy, Debug)]
pub enum Origin {
    /// Since this version, etcd responds like us.
    Etcd(&'static str),
    /// All versions of etcd respond differently.
    OnPurpose,
    /// We have not implemented this yet.
    NotYet,
}

/// The way to derive our response from the real one.
#[derive(Clone, Copy, Debug)]
pub enum Expected {
    /// A function changes the real response. Its arguments are the call and that response.
    Rewritten(fn(&str, &str) -> String),
    /// It is our response to the previous step.
    LikeTheStepAbove,
}

impl Difference {
    /// Our response to `call`, where 3.5.30 responds `response`. `above` is our response to the previous
    /// step.
    pub fn expected(&self, call: &str, response: &str, above: Option<&str>) -> String {
        match self.expected {
            Expected::Rewritten(rewrite) => rewrite(call, response),
            Expected::LikeTheStepAbove => {
                let name = response.split(':').next().unwrap_or_default();
                let rest = above
                    .and_then(|above| above.split_once(':'))
                    .map_or("", |(_, rest)| rest);
                format!("{name}:{rest}")
            }
        }
    }
}

pub const DIFFERENCES: &[Difference] = &[
    Difference {
        name: "keys-only-lease",
        origin: Origin::Etcd("3.7"),
        reason: "keys_only reads only the key index, which does not contain the lease",
        expected: Expected::Rewritten(|_, response| without_field(response, "lease")),
    },
    Difference {
        name: "sort-option",
        origin: Origin::Etcd("3.6"),
        reason: "an unknown sort order is refused",
        expected: Expected::Rewritten(|_, _| {
            "range: InvalidArgument \"etcdserver: invalid sort option\"".into()
        }),
    },
    Difference {
        name: "range-stream",
        origin: Origin::Etcd("3.7"),
        reason: "the call is new; its merged chunks are the response of Range",
        expected: Expected::LikeTheStepAbove,
    },
    Difference {
        name: "hash-revision",
        origin: Origin::Etcd("3.6"),
        reason: "HashKV returns the revision of the hash",
        expected: Expected::Rewritten(|call, response| {
            let current = || {
                response
                    .split_once("revision=")
                    .map_or("", |(_, rest)| word(rest))
            };
            let revision = call
                .split(' ')
                .nth(1)
                .map_or_else(current, |revision| revision.trim_matches('"'));
            format!("{response} hash_revision={revision}")
        }),
    },
    Difference {
        name: "status-fields",
        origin: Origin::Etcd("3.6"),
        reason: "Status also returns the storage version, the quota and the downgrade",
        expected: Expected::Rewritten(|_, response| {
            let response = response.replace("version=\"3.5.30\"", "version=\"3.7.1\"");
            let (first, rest) = response.split_at(response.find('\n').unwrap_or(response.len()));
            format!("{first} storageVersion=\"3.7.0\" dbSizeQuota=2147483648 downgradeInfo(false \"\"){rest}")
        }),
    },
    Difference {
        name: "snapshot-version",
        origin: Origin::Etcd("3.6"),
        reason: "a snapshot has its storage version",
        expected: Expected::Rewritten(|_, response| format!("{response} version=\"3.7.0\"")),
    },
    Difference {
        name: "version",
        origin: Origin::Etcd("3.6"),
        reason: "the version numbers; /version also returns the storage version",
        expected: Expected::Rewritten(|_, response| {
            response.replace(
                r#"\"etcdserver\":\"3.5.30\",\"etcdcluster\":\"3.5.0\""#,
                r#"\"etcdserver\":\"3.7.1\",\"etcdcluster\":\"3.7.0\",\"storage\":\"3.7.0\""#,
            )
        }),
    },
    Difference {
        name: "server-version",
        origin: Origin::Etcd("3.6"),
        reason: "the version number, as etcdctl prints it",
        expected: Expected::Rewritten(|_, response| response.replace("3.5.30", "3.7.1")),
    },
    Difference {
        name: "nested-txn-quota",
        origin: Origin::Etcd("3.7.1"),
        reason: "the puts of nested transactions count towards the quota",
        expected: Expected::Rewritten(|_, _| {
            "txn: ResourceExhausted \"etcdserver: mvcc: database space exceeded\"".into()
        }),
    },
    Difference {
        name: "learner-error-code",
        origin: Origin::Etcd("3.6"),
        reason: "calls that learners do not support get FailedPrecondition, so clients do not repeat them",
        expected: Expected::Rewritten(|_, response| response.replace("Unavailable", "FailedPrecondition")),
    },
    Difference {
        name: "downgrade-version",
        origin: Origin::Etcd("3.6"),
        reason: "the version number, without the patch version",
        expected: Expected::Rewritten(|_, response| response.replace("3.5.0", "3.7")),
    },
    Difference {
        name: "cluster-version",
        origin: Origin::Etcd("3.6"),
        reason: "the cluster version is lowered when a downgrade begins, not when an older member joins",
        expected: Expected::Rewritten(|_, response| {
            response.replace(
                r#"\"etcdserver\":\"3.5.30\",\"etcdcluster\":\"3.5.0\""#,
                r#"\"etcdserver\":\"3.7.1\",\"etcdcluster\":\"3.6.0\",\"storage\":\"3.6.0\""#,
            )
        }),
    },
    Difference {
        name: "downgrade-response",
        origin: Origin::Etcd("3.6"),
        reason: "requests to begin or cancel a downgrade get a response",
        expected: Expected::Rewritten(|call, _| {
            let (revision, version) = if call.contains("ENABLE") {
                (1, "3.7")
            } else {
                (2, "3.6")
            };
            format!("downgrade: revision={revision} version=\"{version}\"")
        }),
    },
    Difference {
        name: "downgrade-cancel",
        origin: Origin::Etcd("3.6"),
        reason: "cancelling without a downgrade is no error",
        expected: Expected::Rewritten(|_, _| "downgrade: revision=1 version=\"3.7\"".into()),
    },
    Difference {
        name: "root-permission",
        origin: Origin::Etcd("3.6"),
        reason: "the permissions of the role root are returned, although they are not stored",
        expected: Expected::Rewritten(|_, response| {
            format!("{response}\n  READWRITE \"\" range_end=\"\\0\"")
        }),
    },
    Difference {
        name: "auth-status-access",
        origin: Origin::Etcd("3.7"),
        reason: "AuthStatus needs no token",
        expected: Expected::Rewritten(|call, _| {
            if call.contains("etcdctl") {
                "etcdctl: 0\n  | Authentication Status: true\n  | AuthRevision: 12".into()
            } else {
                "auth_status: revision=7 enabled=true authRevision=12".into()
            }
        }),
    },
    Difference {
        name: "maintenance-errors",
        origin: Origin::Etcd("3.7"),
        reason: "Defragment, HashKV and Snapshot return the same permission errors as other calls",
        expected: Expected::Rewritten(|_, response| {
            response
                .replace(
                    "rpc error: code = Unknown desc = auth: permission",
                    "etcdserver: permission",
                )
                .replace("Unknown \"auth: user", "InvalidArgument \"etcdserver: user")
                .replace("Unknown \"auth: invalid", "Unauthenticated \"etcdserver: invalid")
                .replace(
                    "Unknown \"auth: permission",
                    "PermissionDenied \"etcdserver: permission",
                )
        }),
    },
    Difference {
        name: "status-access",
        origin: Origin::Etcd("3.7"),
        reason: "every user may call Status, not only root",
        expected: Expected::Rewritten(|_, _| {
            let fields = "dbSize=+ dbSizeInUse=+ leader=M1 raftTerm=+ raftIndex=+ raftAppliedIndex=+";
            let newer = "storageVersion=\"3.7.0\" dbSizeQuota=2147483648 downgradeInfo(false \"\")";
            format!("status: revision=7 version=\"3.7.1\" {fields} {newer}")
        }),
    },
    Difference {
        name: "watch-permission",
        origin: Origin::Etcd("3.7.1"),
        reason: "a watch without an end needs permission for the whole range, not only for its first key (CVE-2026-73499)",
        expected: Expected::Rewritten(|_, _| {
            let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
            format!("watch: watch_id=-1 revision=17 created canceled cancel_reason={reason:?}")
        }),
    },
    Difference {
        name: "json-status",
        origin: Origin::Etcd("3.6"),
        reason: "as `status-fields`, in JSON",
        expected: Expected::Rewritten(|_, response| {
            let newer = r#","storageVersion":"3.7.0","dbSizeQuota":"2147483648","downgradeInfo":{}}"#;
            let response = response.replace("3.5.30", "3.7.1");
            format!("{}{newer}", response.trim_end_matches('}'))
        }),
    },
    Difference {
        name: "json-auth-status-access",
        origin: Origin::Etcd("3.7"),
        reason: "as `auth-status-access`, in JSON",
        expected: Expected::Rewritten(|_, _| json_ok()),
    },
    Difference {
        name: "json-downgrade",
        origin: Origin::Etcd("3.6"),
        reason: "as `downgrade-cancel`, in JSON",
        expected: Expected::Rewritten(|_, _| json_ok()),
    },
    Difference {
        name: "json-maintenance-errors",
        origin: Origin::Etcd("3.7"),
        reason: "as `maintenance-errors`, in JSON",
        expected: Expected::Rewritten(|_, response| {
            let (status, code) = if response.contains("denied") {
                ("403 Forbidden", "7")
            } else {
                ("400 Bad Request", "3")
            };
            response
                .replace("500 Internal Server Error", status)
                .replace("\"code\":2", &format!("\"code\":{code}"))
                .replace("auth: ", "etcdserver: ")
        }),
    },
    Difference {
        name: "json-bearer",
        origin: Origin::Etcd("3.7.1"),
        reason: "the word `Bearer` may precede a token; for websockets it always does",
        expected: Expected::Rewritten(|call, _| {
            let header = r#"{"cluster_id":"CLUSTER","member_id":"M1","revision":"4","raft_term":"+"}"#;
            if call.starts_with("receive") {
                format!("receive:\n  {{\"result\":{{\"header\":{header},\"created\":true}}}}")
            } else {
                json_ok()
            }
        }),
    },
    Difference {
        name: "txn-errors",
        origin: Origin::Etcd("3.7"),
        reason: "a transaction returns the error of the first operation that fails, whether it is a put or a range",
        expected: Expected::Rewritten(|_, _| {
            "txn: OutOfRange \"etcdserver: mvcc: required revision is a future revision\"".into()
        }),
    },
    Difference {
        name: "duplicate-key",
        origin: Origin::OnPurpose,
        reason: "after a compaction to that revision, etcd members lose the key, or watchers miss the put",
        expected: Expected::Rewritten(|_, _| {
            "txn: InvalidArgument \"etcdserver: duplicate key given in txn request\"".into()
        }),
    },
    Difference {
        name: "foreign-origin",
        origin: Origin::OnPurpose,
        reason: "requests from other origins are refused; etcd executes them and only hides the response (CVE-2018-1098)",
        expected: Expected::Rewritten(|_, _| {
            let head = "json: 403 Forbidden [content-type: text/plain; charset=utf-8] [x-content-type-options: nosniff]";
            let body =
                "a web page of another origin has sent this request, and --cors does not allow that origin";
            format!("{head}\n  {body}\\n")
        }),
    },
];

/// A response in JSON whose body is not compared.
fn json_ok() -> String {
    "json: 200 OK [content-type: application/json] [grpc-metadata-content-type: application/grpc]".into()
}

/// The text up to the first blank or line break.
fn word(text: &str) -> &str {
    text.split([' ', '\n']).next().unwrap_or_default()
}

/// Removes every ` name=…` from a response.
fn without_field(response: &str, name: &str) -> String {
    let start = format!(" {name}=");
    let mut parts = response.split(start.as_str());
    let mut rest = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        rest.push_str(&part[part.find([' ', '\n']).unwrap_or(part.len())..]);
    }
    rest
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::script;

    #[test]
    fn without_field_removes_all_occurrences() {
        assert_eq!(
            without_field("range: count=2\n  \"a\" lease=7 x=1\n  \"b\" lease=8", "lease"),
            "range: count=2\n  \"a\" x=1\n  \"b\""
        );
    }

    #[test]
    fn differences_match_the_tags_of_scripts() {
        let listed: BTreeSet<_> = DIFFERENCES
            .iter()
            .map(|difference| difference.name.to_owned())
            .collect();
        let steps = script::all()
            .into_iter()
            .flat_map(|script| script.steps().unwrap());
        let used: BTreeSet<_> = steps.flat_map(|(_, tags)| tags).collect();
        assert_eq!(listed, used);
    }
}
