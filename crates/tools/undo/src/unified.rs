//! The difference between two values as text.

use std::time::Duration;

use kube_object::Secrets;
use similar::TextDiff;
use types::print::size;

use crate::kubernetes::is_secret;
use crate::note::is_obeyed;

/// The search for the shortest diff gives up after this time, and settles for a longer diff.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the hunks of a unified diff, or a one-line explanation if no text diff can be shown. Returns an
/// empty string for equal values. Control characters other than tabs and line ends are escaped. Kubernetes
/// objects are compared as YAML.
pub fn unified_diff(key: &[u8], before: &[u8], after: &[u8], secrets: Secrets) -> String {
    if before == after {
        return String::new();
    }
    let as_text = |value: &[u8]| {
        let is_hidden =
            kube_object::is_encrypted(value) || secrets == Secrets::Masked && is_secret(key, value);
        str::from_utf8(value).ok().filter(|text| !text.contains('\0') && !is_hidden).map(str::to_owned)
    };
    let [old, new] = kube_object::both_as_yaml(key, [before, after], secrets);
    let (Some(old), Some(new)) = (old.or_else(|| as_text(before)), new.or_else(|| as_text(after))) else {
        let is_encrypted = [before, after].into_iter().any(kube_object::is_encrypted);
        let [before, after] = [before, after].map(|value| size(value.len() as u64));
        let kind = if is_encrypted { "Encrypted" } else { "Binary" };
        return format!("{kind} values differ: {before} before, {after} after\n");
    };
    if old == new {
        return "Only managed fields, masked data or the encoding differ\n".to_owned();
    }
    // Most values do not end with a newline. Show the diff's remark about a missing newline only if just one
    // of the two values lacks it.
    let has_remark = !old.is_empty() && !new.is_empty() && old.ends_with('\n') != new.ends_with('\n');
    let [old, new] = [old, new].map(|text| {
        if has_remark || text.is_empty() || text.ends_with('\n') {
            escaped(&text)
        } else {
            escaped(&text) + "\n"
        }
    });
    let diff = TextDiff::configure().timeout(SEARCH_TIMEOUT).diff_lines(&old, &new);
    diff.unified_diff().to_string()
}

fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_obeyed(character) && !matches!(character, '\n' | '\t') {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unified_diff_shows_changed_lines_as_harmless_text() {
        let diff = |before: &[u8], after: &[u8]| unified_diff(b"k", before, after, Secrets::Masked);
        assert_eq!(diff(b"a\nb", b"a\nc"), "@@ -1,2 +1,2 @@\n a\n-b\n+c\n");
        assert_eq!(diff(b"", b"\x1b[2J\r"), "@@ -0,0 +1 @@\n+\\u{1b}[2J\\r\n");
        assert_eq!(diff(b"a\n", b"a"), "@@ -1 +1 @@\n-a\n+a\n\\ No newline at end of file\n");
        assert_eq!(diff(b"\xff", b"ab"), "Binary values differ: 1 B before, 2 B after\n");
        assert_eq!(diff(b"\xff", b"\xff"), "");
    }
}
