//! The commands that `undo` prints, quoted for a shell. They name revisions, because a time such as `10m ago` moves.

use std::os::unix::ffi::OsStrExt;

use types::print::without_user;

use crate::arguments::{Keys, Undo};
use crate::run::context::Context;

/// The command that continues an undo to a revision.
pub fn repeat(context: &Context, undo: &Undo, revision: i64) -> String {
    let past = &undo.past;
    let mut flags = vec![flag("rev", revision.to_string())];
    flags.extend(past.from.as_ref().map(|place| match place.contains("://") {
        true => flag("from", without_user(place)),
        false => flag("from", place),
    }));
    let key_file = past.archive_key_file.as_ref();
    flags.extend(key_file.map(|path| flag("archive-key-file", path.as_os_str().as_bytes())));
    flags.extend(past.history.as_ref().map(|name| flag("history", name)));
    flags.extend(undo.deleted_only.then(|| "--deleted-only".into()));
    command(context, &undo.keys, flags)
}

/// The command that takes back an undo which began after a revision.
pub fn reverse(context: &Context, undo: &Undo, revision: i64) -> String {
    command(context, &undo.keys, vec![flag("rev", revision.to_string())])
}

fn command(context: &Context, keys: &Keys, flags: Vec<String>) -> String {
    let mut words = vec!["etcdctl".to_owned()];
    words.extend(
        context
            .connection_flags()
            .iter()
            .map(|flag| quote(flag.as_bytes())),
    );
    words.push("undo".into());
    words.extend(flags);
    words.extend(keys.prefix.then(|| "--prefix".into()));
    words.extend(keys.from_key.then(|| "--from-key".into()));
    words.extend(
        keys.pattern
            .as_ref()
            .map(|pattern| flag("match", pattern.as_bytes())),
    );
    words.extend(
        keys.kubernetes_namespace
            .as_ref()
            .map(|name| flag("kubernetes-namespace", name)),
    );
    if keys.kubernetes_prefix != past::kubernetes::DEFAULT_PREFIX {
        words.push(flag("kubernetes-prefix", &keys.kubernetes_prefix));
    }
    if keys.words.iter().any(|key| key.as_bytes().starts_with(b"-")) {
        words.push("--".into());
    }
    words.extend(keys.words.iter().map(|key| quote(key.as_bytes())));
    words.join(" ")
}

fn flag(name: &str, value: impl AsRef<[u8]>) -> String {
    format!("--{name}={}", quote(value.as_ref()))
}

/// Bytes that a terminal can't show are escaped within `$'…'`.
fn quote(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-=:,+@".contains(byte);
    match str::from_utf8(word) {
        Ok(text) if !word.is_empty() && word.iter().all(is_plain) => text.to_owned(),
        Ok(text) if !text.chars().any(char::is_control) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => {
            let escaped = word.iter().map(|byte| match is_plain(byte) {
                true => char::from(*byte).to_string(),
                false => format!("\\{byte:03o}"),
            });
            format!("$'{}'", String::from_iter(escaped))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_quotes_keys_for_the_shell() {
        assert_eq!(quote(b"/app/a"), "/app/a");
        assert_eq!(quote(b""), "''");
        assert_eq!(quote(b"it's $(x) *"), r"'it'\''s $(x) *'");
        assert_eq!(quote(b"a\n\xff'1"), r"$'a\012\377\0471'");
    }
}
