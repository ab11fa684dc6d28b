//! The commands `ls`, `tree` and `du`, which etcd's etcdctl lacks.

mod quotas;

use proto::etcdserverpb::RangeResponse;
use proto::mvccpb::KeyValue;
use undo::Selection;

use super::context::{self, Context, bytes, one_argument};
use super::moments;
use super::pages::Pages;
use crate::arguments::{Du, Ls, Tree};
use crate::failure::Failure;
use crate::key_tree::{KeyTree, printable};
use crate::output::{Output, size};
use crate::ranges;
use quotas::Quotas;

pub async fn ls(context: &Context, ls: &Ls) -> Result<(), Failure> {
    let selection = Selection::prefix(&prefix(&ls.words)?);
    let mut pages = moments::state(context, &selection, &ls.past, ls.rev).await?.pages(!ls.long);
    let mut whole = RangeResponse::default();
    while let Some(page) = pages.next().await? {
        if context.is_simple() {
            let lines = page.kvs.iter().map(|pair| line(pair, ls.long, context.style.hex));
            context::print(lines.collect::<String>())?;
        } else {
            whole.header = page.header;
            whole.count += page.kvs.len() as i64;
            whole.kvs.extend(page.kvs);
        }
    }
    if context.is_simple() { Ok(()) } else { context.show(&Output::Get(whole)) }
}

fn line(pair: &KeyValue, long: bool, in_hex: bool) -> String {
    let key = printable(&pair.key, in_hex);
    if !long {
        format!("{key}\n")
    } else {
        let lease = match pair.lease {
            0 => "-".to_owned(),
            lease => format!("{lease:016x}"),
        };
        let (revision, version, size) = (pair.mod_revision, pair.version, size(pair.value.len() as u64));
        format!("{revision:>10} {version:>8} {size:>8} {lease:>16}  {key}\n")
    }
}

/// Returns the prefix argument. Without one, returns the empty prefix, which selects all keys.
fn prefix(words: &[std::ffi::OsString]) -> Result<Vec<u8>, Failure> {
    match words {
        [] => Ok(Vec::new()),
        words => Ok(bytes(one_argument(words, "at most one argument is taken, a prefix")?)),
    }
}

pub async fn tree(context: &Context, tree: &Tree) -> Result<(), Failure> {
    let prefix = prefix(&tree.words)?;
    let state = moments::state(context, &Selection::prefix(&prefix), &tree.past, tree.rev).await?;
    let mut root = KeyTree::new(&prefix, tree.depth.max(0) as usize);
    let mut pages = state.pages(true);
    while let Some(page) = pages.next().await? {
        for pair in page.kvs {
            root.add(&pair.key, tree.separator.as_bytes(), pair.key.len() as u64);
        }
    }
    context.show(&Output::Tree(root))
}

pub async fn du(context: &Context, du: &Du) -> Result<(), Failure> {
    let prefix = prefix(&du.words)?;
    let client = context.connect().await?;
    let mut root = KeyTree::new(&prefix, du.depth.max(1) as usize);
    let mut quotas = Quotas::request(context, &client, &prefix).await;

    let mut pages = Pages::new(&client, ranges::under(&prefix), 0, false);
    while let Some(page) = pages.next().await? {
        for pair in page.kvs {
            let bytes = (pair.key.len() + pair.value.len()) as u64;
            root.add_from_first_name(&pair.key, du.separator.as_bytes(), bytes);
            quotas.add(&pair);
        }
    }

    let mut usages = root.usages();
    for usage in &mut usages {
        usage.quota = quotas.take(&usage.prefix);
    }
    context.show(&Output::Usage(usages))?;
    quotas.note_nearly_full(context.style.hex);
    Ok(())
}
