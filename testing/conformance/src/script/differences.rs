//! The steps of scripts in which we respond differently from etcd 3.7.5 on purpose.
//!
//! A step names its differences as tags: `user_change_password a "" [empty-password]`. There our
//! response has to be what [`Difference::rewrite`] makes of the recorded one, and the two have to differ. All
//! other responses have to be equal.

#[derive(Clone, Copy, Debug)]
pub struct Difference {
    /// The tag in the scripts.
    pub name: &'static str,
    /// The words with which docs/reference/compat.md lists it.
    pub listed_as: &'static str,
    /// Makes our response from that of etcd.
    pub rewrite: fn(&str) -> String,
}

pub const DIFFERENCES: &[Difference] = &[
    Difference {
        name: "duplicate-key",
        listed_as: "A transaction that puts a key and also deletes it",
        rewrite: |_| "txn: InvalidArgument \"etcdserver: duplicate key given in txn request\"".into(),
    },
    Difference {
        name: "foreign-origin",
        listed_as: "Requests and websockets from origins that `--cors` does not allow get 403",
        rewrite: |_| {
            let head = "json: 403 Forbidden [content-type: text/plain; charset=utf-8] \
                        [x-content-type-options: nosniff]";
            let body =
                "a web page of another origin has sent this request, and --cors does not allow that origin";
            format!("{head}\n  {body}\\n")
        },
    },
    Difference {
        name: "no-hash",
        listed_as: "A `hashedPassword` that is no bcrypt hash is refused",
        rewrite: |_| {
            let text = "etcdserver: hashedPassword is not a bcrypt hash in Base64";
            format!("user_change_password: InvalidArgument {text:?}")
        },
    },
    Difference {
        name: "empty-password",
        listed_as: "`UserChangePassword` rejects an empty password",
        rewrite: |_| {
            let text = "etcdserver: the new password is empty, which would lock the user out";
            format!("user_change_password: InvalidArgument {text:?}")
        },
    },
    Difference {
        name: "empty-login",
        listed_as: "A login with an empty password always fails",
        rewrite: |_| {
            let text = "etcdserver: authentication failed, invalid user ID or password";
            format!("authenticate: InvalidArgument {text:?}")
        },
    },
    Difference {
        name: "added-hash",
        listed_as: "`UserAdd` without a password stores `hashedPassword`",
        rewrite: |response| {
            let refused =
                "InvalidArgument \"etcdserver: authentication failed, invalid user ID or password\"";
            let ours = if response.contains(refused) { "revision=5 token=simple" } else { refused };
            format!("authenticate: {ours}")
        },
    },
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::script;

    #[test]
    fn differences_match_the_tags_of_scripts() {
        let listed = BTreeSet::from_iter(DIFFERENCES.iter().map(|it| it.name.to_owned()));
        let steps = script::all().into_iter().flat_map(|script| script.steps().unwrap());
        let used: BTreeSet<_> = steps.flat_map(|(_, tags)| tags).collect();
        assert_eq!(listed, used);
    }

    #[test]
    fn differences_are_marked_as_noticeable_in_the_manual() {
        let page = include_str!("../../../../docs/reference/compat.md");
        for Difference { name, listed_as, .. } in DIFFERENCES {
            assert!(page.contains(&format!("* ◆ {listed_as}")), "{name}");
        }
    }
}
