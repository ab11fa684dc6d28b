//! The command `export`: prints the keys of a prefix as a file that `apply` reads.

use undo::Selection;
use undo::key_file::{BYTES_MAX, KEYS_MAX, write};

use super::context::{Context, bytes, one_argument};
use super::document::Buffered;
use super::moments::{self, Responses};
use super::split_time;
use crate::arguments::Export;
use crate::failure::{ExitReason, Failure};
use crate::output::{Format, count, quoted, size};

pub async fn run(context: &Context, export: &Export) -> Result<(), Failure> {
    split_time::refuse(&[("at", &export.past.at)], &export.words, true)?;
    let prefix = bytes(one_argument(&export.words, "export command needs one argument as prefix")?);
    if !matches!(context.style.format, Format::Simple | Format::Yaml) {
        let advice = "For other formats, use `etcdctl get --prefix`.";
        return Err(Failure::new(ExitReason::Feature, "export prints only YAML").advice(advice));
    }
    context.read_piped_password()?;

    // Unlike `ls`, this needs the permission for the whole prefix. Otherwise the file would pass for all of
    // it, and `apply --prune` would delete the rest.
    let selection = Selection::prefix(&prefix);
    let (source, moment) =
        moments::source_and_moment(context, &export.past, export.rev, Responses::Pages).await?;
    let mut pages = moments::announced(&source, &selection, moment).await?.pages(false);

    let mut out = Buffered::default();
    let start = write::start(&prefix);
    let mut file_bytes = (start.len() + write::END.len()) as u64;
    let (mut exported, mut leased) = (0, 0);
    out.write(start)?;
    while let Some(page) = pages.next().await? {
        for pair in page.kvs {
            if pair.lease != 0 {
                leased += 1;
                continue;
            }
            let entry = write::entry(&pair.key, &pair.value);
            exported += 1;
            file_bytes += entry.len() as u64;
            out.write(entry)?;
        }
    }
    out.write(write::END)?;
    out.flush()?;

    if leased > 0 {
        eprintln!("Left out: {} with a lease. `etcdctl ls --long` shows leases.", count(leased, "key"));
    } else if exported == 0 {
        eprintln!("No key begins with {}.", quoted(&prefix));
    }
    if exported > KEYS_MAX || file_bytes > BYTES_MAX {
        let bytes = size(BYTES_MAX);
        eprintln!("Warning: apply reads at most {bytes} and {KEYS_MAX} keys. Export longer prefixes for it.");
    }
    Ok(())
}
