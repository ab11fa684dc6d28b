//! Reads a bucket of a bbolt file in key order.
//!
//! Files may be damaged, so nothing in them is trusted: page numbers, positions and sizes are checked against
//! the file before use, and no page may be its own ancestor. Reading needs memory for one page or one
//! read-ahead window per level of the tree.

use std::sync::Arc;
use std::{io, iter};

use bytes::Bytes;
use disk::File;
use thiserror::Error;

use crate::layout::{
    BUCKET_FLAG, BUCKET_VALUE, ELEMENT, LABEL, MAGIC, PAGE_HEADER, PageKind, VERSION, fnv1a,
};
use crate::window::Window;

/// The page sizes that bbolt may use.
const PAGE_SIZES: std::ops::RangeInclusive<u64> = 1024..=16 << 20;
/// Size of the fields of a meta page after the page header, including their checksum.
const META: usize = 64;
/// Limit for the depth of a tree. No tree that fits on a disk is deeper, because every branch has at least
/// two children.
const DEPTH_MAX: usize = 64;

/// Why a file can't be read.
#[derive(Debug, Error)]
pub enum ReadError {
    #[error("cannot read the database file: {0}")]
    Io(#[from] io::Error),
    #[error("not a bbolt database, or both of its meta pages are damaged")]
    NoMeta,
    /// A page violates the format.
    #[error("the database file is damaged: page {page}: {what}")]
    Damaged { page: u64, what: &'static str },
    #[error("the database has no bucket {0:?}")]
    NoBucket(String),
}

pub struct Reader {
    file: Arc<dyn File>,
    file_len: u64,
    page_size: u64,
    root: u64,
    /// Page numbers at or above this value are invalid.
    high_water: u64,
}

/// A page with its overflow pages. `parse` has checked that `bytes` is large enough for `count` element
/// headers.
struct Page {
    id: u64,
    kind: PageKind,
    count: usize,
    bytes: Bytes,
}

struct Element {
    is_bucket: bool,
    key: Bytes,
    value: Bytes,
}

impl Reader {
    /// Opens a file, using the newest of its valid meta pages.
    pub fn open(file: Arc<dyn File>) -> Result<Self, ReadError> {
        let first = read(&*file, 0, PAGE_HEADER + META)?;
        let second_at = iter::successors(Some(*PAGE_SIZES.start()), |size| Some(size * 2))
            .take_while(|size| PAGE_SIZES.contains(size));
        let metas = iter::once(0).chain(second_at).filter_map(|offset| {
            let page =
                if offset == 0 { first.clone() } else { read(&*file, offset, PAGE_HEADER + META).ok()? };
            parse_meta(&page[PAGE_HEADER..]).filter(|meta| offset == 0 || offset == meta.page_size)
        });
        let newest = metas.max_by_key(|meta| meta.txid).ok_or(ReadError::NoMeta)?;
        let file_len = file.len()?;
        Ok(Reader {
            file,
            file_len,
            page_size: newest.page_size,
            root: newest.root,
            high_water: newest.high_water,
        })
    }

    /// The size of the database. The file may be longer, because bbolt grows it in advance.
    pub fn bytes(&self) -> u64 {
        self.high_water.saturating_mul(self.page_size)
    }

    /// Returns the label, a number that `Writer::set_label` stored in both meta pages. Returns `None` if
    /// there is no label, or if bbolt has changed the file since, because each bbolt commit overwrites one of
    /// the two meta pages.
    pub fn label(&self) -> Result<Option<u64>, ReadError> {
        let label = |page| {
            read(&*self.file, page * self.page_size - LABEL as u64, LABEL).map(|bytes| u64_at(&bytes, 0))
        };
        let (first, second) = (label(1)?, label(2)?);
        Ok((first == second && first != 0).then_some(first))
    }

    /// Names of all buckets, in byte order.
    pub fn buckets(&self) -> Result<Vec<Bytes>, ReadError> {
        let mut names = Vec::new();
        for element in self.walk(self.page(self.root, &mut Window::default())?) {
            let element = element?;
            if element.is_bucket {
                names.push(element.key);
            }
        }
        Ok(names)
    }

    /// Keys and values of a bucket, in key order.
    pub fn bucket(
        &self,
        name: &str,
    ) -> Result<impl Iterator<Item = Result<(Bytes, Bytes), ReadError>> + use<'_>, ReadError> {
        self.bucket_from(name, b"")
    }

    /// Keys and values of a bucket in key order, starting at the first key at or above `start`.
    pub fn bucket_from(
        &self,
        name: &str,
        start: &[u8],
    ) -> Result<impl Iterator<Item = Result<(Bytes, Bytes), ReadError>> + use<'_>, ReadError> {
        for element in self.walk(self.page(self.root, &mut Window::default())?) {
            let element = element?;
            if element.is_bucket && element.key == name.as_bytes() {
                let mut rows = self.walk(self.bucket_root(&element.value)?);
                rows.seek(start)?;
                return Ok(rows.map(|element| element.map(|element| (element.key, element.value))));
            }
        }
        Err(ReadError::NoBucket(name.to_owned()))
    }

    /// Returns the root page of a bucket: a page of the file, or an inline page after the bucket's header.
    fn bucket_root(&self, value: &Bytes) -> Result<Page, ReadError> {
        let damaged = |what| ReadError::Damaged { page: self.root, what };
        let root = value.first_chunk::<8>().ok_or(damaged("a bucket without a root"))?;
        match u64::from_le_bytes(*root) {
            0 if value.len() >= BUCKET_VALUE + PAGE_HEADER => Page::parse(value.slice(BUCKET_VALUE..)),
            0 => Err(damaged("an inline bucket without its page")),
            root => self.page(root, &mut Window::default()),
        }
    }

    fn page(&self, id: u64, window: &mut Window) -> Result<Page, ReadError> {
        let damaged = |what| ReadError::Damaged { page: id, what };
        if id >= self.high_water {
            return Err(damaged("past the end of the file"));
        }
        let offset = id.checked_mul(self.page_size).ok_or(damaged("past the end of the file"))?;
        let mut read = |len: usize| {
            // A damaged size must not cause a huge allocation.
            if offset.saturating_add(len as u64) > self.file_len {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            window.get(offset, len, |len| self.file.read_to_vec_at(len, offset))
        };

        let header = read(self.page_size as usize)?;
        if u64_at(&header, 0) != id {
            return Err(damaged("has the number of another page"));
        }
        let pages = u64::from(u32_at(&header, 12)) + 1;
        if pages > self.high_water - id {
            return Err(damaged("extends past the end of the file"));
        }
        let size = usize::try_from(pages * self.page_size).map_err(|_| damaged("too large"))?;
        Page::parse(read(size)?)
    }

    fn walk(&self, root: Page) -> Walk<'_> {
        Walk { reader: self, path: vec![(root, 0)], window: Window::default() }
    }
}

impl Page {
    fn parse(bytes: Bytes) -> Result<Self, ReadError> {
        let id = u64_at(&bytes, 0);
        let damaged = |what| ReadError::Damaged { page: id, what };
        let kind = match u16::from_le_bytes([bytes[8], bytes[9]]) {
            1 => PageKind::Branch,
            2 => PageKind::Leaf,
            _ => return Err(damaged("neither a branch nor a leaf")),
        };
        let count = usize::from(u16::from_le_bytes([bytes[10], bytes[11]]));
        if PAGE_HEADER + count * ELEMENT > bytes.len() {
            return Err(damaged("too small for its number of elements"));
        }
        Ok(Page { id, kind, count, bytes })
    }

    fn child(&self, number: usize) -> u64 {
        u64_at(&self.bytes, PAGE_HEADER + number * ELEMENT + 8)
    }

    /// Returns the index of the first element whose key satisfies `is_past`, or the number of elements if
    /// none does.
    fn count_until(&self, is_past: impl Fn(&[u8]) -> bool) -> Result<usize, ReadError> {
        for number in 0..self.count {
            let at = PAGE_HEADER + number * ELEMENT;
            let fields = match self.kind {
                PageKind::Branch => [0, 4],
                _ => [4, 8],
            };
            let [position, len] = fields.map(|field| u32_at(&self.bytes, at + field) as usize);
            let key = self.bytes.get(at + position..at + position + len);
            if is_past(key.ok_or(self.overrun())?) {
                return Ok(number);
            }
        }
        Ok(self.count)
    }

    fn overrun(&self) -> ReadError {
        ReadError::Damaged { page: self.id, what: "an element extends past the end of the page" }
    }

    fn element(&self, number: usize) -> Result<Element, ReadError> {
        let at = PAGE_HEADER + number * ELEMENT;
        let [flags, position, key_len, value_len] =
            [0, 4, 8, 12].map(|field| u32_at(&self.bytes, at + field) as usize);
        let key = at + position;
        let (value, end) = (key + key_len, key + key_len + value_len);
        if end > self.bytes.len() {
            return Err(self.overrun());
        }
        Ok(Element {
            is_bucket: flags & BUCKET_FLAG as usize != 0,
            key: self.bytes.slice(key..value),
            value: self.bytes.slice(value..end),
        })
    }
}

/// A position in a tree: the pages on the path from the root, and the next element of each.
struct Walk<'a> {
    reader: &'a Reader,
    path: Vec<(Page, usize)>,
    window: Window,
}

impl Iterator for Walk<'_> {
    type Item = Result<Element, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (page, next) = self.path.last_mut()?;
            if *next == page.count {
                self.path.pop();
                continue;
            }
            let number = *next;
            *next += 1;
            match page.kind {
                PageKind::Leaf => return Some(page.element(number)),
                _ => {
                    let child = page.child(number);
                    let descended = self.descend(child);
                    if let Err(error) = descended {
                        self.path.clear();
                        return Some(Err(error));
                    }
                }
            }
        }
    }
}

impl Walk<'_> {
    /// Moves from the root to the first key at or above `start`.
    fn seek(&mut self, start: &[u8]) -> Result<(), ReadError> {
        while let Some((page, next)) = self.path.last_mut() {
            if page.kind == PageKind::Leaf || page.count == 0 {
                *next = page.count_until(|key| key >= start)?;
                break;
            }
            // An element's key is the first key of its child page, so descend into the last child whose key
            // is not above `start`.
            *next = page.count_until(|key| key > start)?.max(1);
            let child = page.child(*next - 1);
            self.descend(child)?;
        }
        Ok(())
    }

    fn descend(&mut self, child: u64) -> Result<(), ReadError> {
        let damaged = |what| Err(ReadError::Damaged { page: child, what });
        if self.path.len() >= DEPTH_MAX {
            return damaged("the tree is deeper than a valid one can be");
        }
        if self.path.iter().any(|(page, _)| page.id == child) {
            return damaged("is its own ancestor");
        }
        self.path.push((self.reader.page(child, &mut self.window)?, 0));
        Ok(())
    }
}

struct Meta {
    page_size: u64,
    root: u64,
    high_water: u64,
    txid: u64,
}

fn parse_meta(bytes: &[u8]) -> Option<Meta> {
    let page_size = u64::from(u32_at(bytes, 8));
    let valid = u32_at(bytes, 0) == MAGIC
        && u32_at(bytes, 4) == VERSION
        && PAGE_SIZES.contains(&page_size)
        && page_size.is_power_of_two()
        && u64_at(bytes, META - 8) == fnv1a(&bytes[..META - 8]);
    valid.then(|| Meta {
        page_size,
        root: u64_at(bytes, 16),
        high_water: u64_at(bytes, 40),
        txid: u64_at(bytes, 48),
    })
}

/// Reads exactly `len` bytes of a meta page.
fn read(file: &dyn File, offset: u64, len: usize) -> Result<Bytes, ReadError> {
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes.into())
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
