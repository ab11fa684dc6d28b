//! Reads ahead in a file while its pages are visited in order.
//!
//! The leaves of a backup follow each other, so one system call can read many. In a file that etcd has
//! changed often, they are scattered, and reading ahead would be wasted. So the size of a read doubles while
//! each read continues the last one, and starts again at one page after a jump.

use std::io;

use bytes::Bytes;

/// Larger reads would not stay in the processor's cache.
const READ_AHEAD_MAX: usize = 64 << 10;

/// The bytes of the last read.
#[derive(Default)]
pub(crate) struct Window {
    offset: u64,
    bytes: Bytes,
}

impl Window {
    /// Returns `len` bytes at `offset`. `read` gets a length, and reads up to that many bytes at `offset`.
    pub(crate) fn get(
        &mut self,
        offset: u64,
        len: usize,
        read: impl Fn(usize) -> io::Result<Vec<u8>>,
    ) -> io::Result<Bytes> {
        let start = offset.checked_sub(self.offset).filter(|start| *start <= self.bytes.len() as u64);
        let ahead = match start.map(|start| start as usize) {
            Some(start) if len <= self.bytes.len() - start => {
                return Ok(self.bytes.slice(start..start + len));
            }
            Some(_) => READ_AHEAD_MAX.min(2 * self.bytes.len()),
            None => 0,
        };

        // A bad sector further on may belong to a page that is not needed.
        let bytes = if ahead > len { read(ahead).or_else(|_| read(len))? } else { read(len)? };
        if bytes.len() < len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        *self = Window { offset, bytes: bytes.into() };
        Ok(self.bytes.slice(..len))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    const PAGE: usize = 4096;
    const PAGES: usize = 200;

    /// Visits pages of a file, and returns the length of each read.
    fn reads_for(pages: impl Iterator<Item = usize>) -> Vec<usize> {
        let file: Vec<u8> = (0..PAGES).flat_map(|page| [page as u8; PAGE]).collect();
        let reads = RefCell::new(vec![]);
        let mut window = Window::default();
        for page in pages {
            let rest = &file[page * PAGE..];
            let read = |len: usize| {
                reads.borrow_mut().push(len);
                Ok(rest[..len.min(rest.len())].to_vec())
            };
            assert!(window.get((page * PAGE) as u64, PAGE, read).unwrap() == rest[..PAGE]);
        }
        reads.into_inner()
    }

    #[test]
    fn window_reads_ahead_only_while_pages_follow_each_other() {
        assert!(reads_for(0..PAGES).len() < PAGES / 10);
        assert_eq!(reads_for((0..PAGES).map(|n| n * 7 % PAGES)), [PAGE; PAGES]);
    }

    #[test]
    fn window_fails_only_if_the_requested_bytes_are_unreadable() {
        let mut window = Window::default();
        let one_page = |len| if len > PAGE { Err(io::Error::other("bad sector")) } else { Ok(vec![1; len]) };
        window.get(0, PAGE, one_page).unwrap();
        window.get(PAGE as u64, PAGE, one_page).unwrap();

        let truncated = window.get(0, PAGE, |_| Ok(vec![1; PAGE - 1]));
        assert_eq!(truncated.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
