//! `recover`: compares what is left of a cluster that has lost its quorum, and makes a new cluster from the
//! most complete copy.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use data_dir::recover::assessment::{Assessment, Completeness, DifferentClusters, assess};
use data_dir::recover::{Found, read};
use data_dir::restore;
use initial_cluster::{Url, parse_initial_cluster};
use serde_json::json;
use types::print::{self, Format};

use crate::arguments::Recover;
use crate::progress::Progress;
use crate::{Failure, initial_cluster_failure, restore_failure};

/// A directory for temporary files, which is removed in the end.
struct Scratch(PathBuf);

impl Scratch {
    /// The copies may be large, so they are made where the new data directory will be.
    fn create(data_dir: &str) -> Result<Self, Failure> {
        let name = format!("etcdutl-recover-{}", std::process::id());
        let parent = match data_dir {
            "" => std::env::temp_dir(),
            dir => Path::new(dir).parent().unwrap_or(Path::new("")).to_owned(),
        };
        let path = parent.join(name);
        let created = std::fs::create_dir_all(&parent).and_then(|()| std::fs::create_dir(&path));
        created.map_err(|error| Failure::new(1, format!("cannot create {}: {error}", path.display())))?;
        Ok(Scratch(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}

/// The copies that could be read, and the errors of the others.
struct Sources {
    found: Vec<(PathBuf, Found)>,
    failed: Vec<(PathBuf, String)>,
}

pub fn recover(flags: Recover, format: Format) -> Result<String, Failure> {
    if flags.sources.is_empty() {
        return Err(Failure::arguments(
            "recover requires at least one data directory or backup",
        ));
    }
    if !matches!(format, Format::Simple | Format::Table | Format::Json) {
        return Err(Failure::feature(format.unsupported()));
    }
    if flags.bump_revision == 0 {
        return Err(Failure::arguments("--bump-revision must be above 0").advice(Some(
            "Otherwise watches and caches of the old cluster would not notice that writes are missing.",
        )));
    }
    flags
        .sources
        .iter()
        .try_for_each(|source| crate::check_no_stream(source))?;
    let initial_cluster = parse_initial_cluster(&flags.initial_cluster).map_err(initial_cluster_failure)?;
    let advertise_peer =
        Url::parse_list(&flags.initial_advertise_peer_urls).map_err(initial_cluster_failure)?;

    let scratch = Scratch::create(&flags.data_dir)?;
    let sources = read_all(&flags.sources, &scratch);
    let copies: Vec<_> = sources
        .found
        .iter()
        .map(|(_, found)| found.copy.clone())
        .collect();
    let assessment = assess(&copies).map_err(|DifferentClusters(one, other)| {
        Failure::new(
            1,
            format!("the data is from different clusters ({one:x} and {other:x})"),
        )
        .advice(Some("Name only data of the cluster to recover."))
    })?;
    let Some(assessment) = assessment else {
        let reasons = sources.failed.iter().map(|(_, reason)| format!("\n  {reason}"));
        return Err(Failure::new(
            1,
            format!("nothing can be recovered:{}", reasons.collect::<String>()),
        ));
    };
    let best = &sources.found[assessment.best].1;
    let mut created = None;
    if !flags.data_dir.is_empty() {
        let request = restore::Restore {
            backup: best.backup.clone(),
            data_dir: flags.data_dir.clone().into(),
            wal_dir: Some(flags.wal_dir)
                .filter(|dir| !dir.is_empty())
                .map(PathBuf::from),
            name: flags.name,
            initial_cluster,
            token: flags.initial_cluster_token,
            advertise_peer,
            // It was checked when it was read.
            skip_hash_check: true,
            bump_revision: Some(flags.bump_revision),
            now: SystemTime::now(),
        };
        let mut progress = Progress::default();
        let restored = restore::restore(&request, &mut |what, done, total| {
            progress.update(what, done, total)
        });
        drop(progress);
        restored.map_err(|error| restore_failure(&error))?;
        created = Some((
            flags.data_dir,
            best.copy.revision.saturating_add_unsigned(flags.bump_revision),
        ));
    }
    Ok(match format {
        Format::Json => to_json(&sources, &assessment, created),
        _ => to_text(&sources, &assessment, created),
    })
}

fn read_all(paths: &[PathBuf], scratch: &Scratch) -> Sources {
    let mut sources = Sources {
        found: Vec::new(),
        failed: Vec::new(),
    };
    for (number, path) in paths.iter().enumerate() {
        eprintln!("Reading {}", path.display());
        match read(path, &scratch.0.join(number.to_string())) {
            Ok(found) => sources.found.push((path.clone(), found)),
            Err(error) => sources.failed.push((path.clone(), error.to_string())),
        }
    }
    sources
}

/// The time at which a copy was last written, as in logs.
fn written(found: &Found) -> Option<String> {
    let since_1970 = |time: SystemTime| time.duration_since(UNIX_EPOCH).ok();
    found.written.and_then(since_1970).map(log_format::timestamp)
}

fn to_text(sources: &Sources, assessment: &Assessment, created: Option<(String, i64)>) -> String {
    let row = |(path, found): &(PathBuf, Found)| {
        let copy = &found.copy;
        vec![
            path.display().to_string(),
            copy.owner
                .map_or("backup".into(), |(_, member)| format!("{member:x}")),
            copy.last.0.to_string(),
            copy.last.1.to_string(),
            copy.revision.to_string(),
            copy.keys.to_string(),
            written(found).unwrap_or_default(),
        ]
    };
    let rows: Vec<_> = sources.found.iter().map(row).collect();
    let header = [
        "SOURCE",
        "MEMBER",
        "TERM",
        "INDEX",
        "REVISION",
        "KEYS",
        "LAST WRITTEN",
    ];
    let mut text = print::table(&header, &rows);
    for (path, reason) in &sources.failed {
        text += &format!("{} was left out: {reason}\n", path.display());
    }
    let (path, best) = &sources.found[assessment.best];
    text += &format!(
        "\nThe most complete copy is {}, at revision {}.\n",
        path.display(),
        best.copy.revision
    );
    let since = written(best).map_or(String::new(), |time| format!(" after {time}"));
    text += &match &assessment.completeness {
        Completeness::Whole => {
            "It has every acknowledged write, because a majority of the members was read.\n".to_owned()
        }
        Completeness::MembersMissing { found, voters } => format!(
            "Writes{since} may be missing: {found} of {voters} voting members were read, and the others may \
             have acknowledged more.\n"
        ),
        Completeness::Backup => format!("Writes{since} are missing: no member's log was read.\n"),
    };
    let uncertain = best.copy.last.1.saturating_sub(best.copy.committed);
    if uncertain > 0 {
        text += &format!(
            "It includes {uncertain} log entries at the end that may have been acknowledged or not.\n"
        );
    }
    match created {
        Some((data_dir, revision)) => {
            text += &format!(
                "Created {data_dir}. Revisions continue after {revision}, and all before are compacted.\n"
            );
        }
        None => text += "Nothing was created: use --data-dir to make a new cluster from it.\n",
    }
    text
}

fn to_json(sources: &Sources, assessment: &Assessment, created: Option<(String, i64)>) -> String {
    let copy = |(path, found): &(PathBuf, Found)| {
        json!({
            "source": path,
            "member": found.copy.owner.map(|(_, member)| member),
            "term": found.copy.last.0,
            "index": found.copy.last.1,
            "committed": found.copy.committed,
            "revision": found.copy.revision,
            "keys": found.copy.keys,
            "lastWritten": written(found),
        })
    };
    let completeness = match assessment.completeness {
        Completeness::Whole => "whole",
        Completeness::MembersMissing { .. } => "members-missing",
        Completeness::Backup => "backup",
    };
    let failed = |(path, reason): &(PathBuf, String)| json!({"source": path, "error": reason});
    let result = json!({
        "copies": sources.found.iter().map(copy).collect::<Vec<_>>(),
        "failed": sources.failed.iter().map(failed).collect::<Vec<_>>(),
        "best": sources.found[assessment.best].0,
        "completeness": completeness,
        "dataDir": created.as_ref().map(|created| &created.0),
        "revision": created.map(|created| created.1),
    });
    format!("{result}\n")
}
