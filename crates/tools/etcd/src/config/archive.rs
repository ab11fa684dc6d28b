//! Validates the `--archive-*` flags and builds the archive's configuration.

use std::time::Duration;

use bucket::Location;
use diagnostics::secrets::KEY_AS_FILE;
use settings::ArchiveConfig;

use super::Invalid;
use crate::flags::Flags;

const INTERVALS: std::ops::RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_hours(1);

/// Stands in for a secret key that was passed to `--archive-key-file` instead of a path. The placeholder
/// still looks like a key, so the archive recognizes the mistake and refuses to use it.
const MASKED_KEY: &str = "AGE-SECRET-KEY-***";

pub fn archive(flags: &Flags) -> Result<Option<ArchiveConfig>, Invalid> {
    if flags.archive_url.is_empty() {
        return Ok(None);
    }
    let invalid = |field, problem: &str| Invalid::Archive(field, problem.to_owned());
    let location = Location::parse(&flags.archive_url).map_err(|problem| invalid("archive_url", &problem))?;
    let key_file = Some(&flags.archive_key_file).filter(|path| !path.is_empty());
    match (key_file, flags.archive_unencrypted, location) {
        (Some(_), true, _) => {
            return Err(invalid(
                "archive_unencrypted",
                "it contradicts --archive-key-file; remove one of them",
            ));
        }
        (None, false, Location::Cloud(_)) => {
            let problem = "the data would leave this machine unencrypted; create a key with `etcdutl archive \
                           keygen` and set --archive-key-file, or set --archive-unencrypted";
            return Err(invalid("archive_url", problem));
        }
        _ => {}
    }
    if !INTERVALS.contains(&flags.archive_interval) {
        return Err(invalid("archive_interval", "it must be between 10ms and 1h"));
    }
    let retention = human_time::parse_duration(&flags.archive_retention).ok().filter(|it| it.as_secs() > 0);
    Ok(Some(ArchiveConfig {
        url: flags.archive_url.trim().to_owned(),
        key_file: key_file.map(|path| if path == KEY_AS_FILE { MASKED_KEY } else { path }.into()),
        interval: flags.archive_interval,
        retention: retention.ok_or_else(|| {
            invalid("archive_retention", "it must be a time of at least a second, such as 7d or 12h")
        })?,
    }))
}
