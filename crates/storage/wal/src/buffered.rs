//! Buffered reading of a file, with only as much memory as the largest record needs.

use std::io;
use std::ops::Range;

use disk::File;

use crate::frame;

/// Bytes read at a time, unless a record is larger.
const BUFFER_BYTES: u64 = 128 << 10;

pub(crate) struct BufferedFile<'a> {
    file: &'a dyn File,
    len: u64,
    buffer: Vec<u8>,
    /// Offset of `buffer` in the file.
    start: u64,
}

impl<'a> BufferedFile<'a> {
    pub(crate) fn new(file: &'a dyn File) -> io::Result<Self> {
        Ok(BufferedFile { file, len: file.len()?, buffer: Vec::new(), start: 0 })
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Returns at least `min_len` bytes of the file from offset `at`, or fewer if the file ends first.
    pub(crate) fn get(&mut self, at: u64, min_len: u64) -> io::Result<&[u8]> {
        let left = self.len.saturating_sub(at);
        let end = self.start + self.buffer.len() as u64;
        if at < self.start || end.saturating_sub(at) < min_len.min(left) {
            let wanted = usize::try_from(min_len.max(BUFFER_BYTES).min(left));
            let wanted = wanted.map_err(|_| io::ErrorKind::OutOfMemory)?;
            self.buffer.try_reserve_exact(wanted.saturating_sub(self.buffer.len()))?;
            self.buffer.resize(wanted, 0);
            let read = self.file.read_at(&mut self.buffer, at)?;
            self.buffer.truncate(read);
            self.start = at;
        }
        let skipped = usize::try_from(at - self.start).unwrap_or(usize::MAX);
        Ok(self.buffer.get(skipped..).unwrap_or_default())
    }

    /// Whether the file has only zeros from offset `at` on. Reserved space that was never written is not
    /// read, which would fill the page cache with up to a whole segment of zeros.
    pub(crate) fn is_zero_from(&mut self, at: u64) -> io::Result<bool> {
        self.is_zero(at..self.file.written_len()?)
    }

    /// Whether a range of the file contains only zeros. The range may reach past the end of the file.
    pub(crate) fn is_zero(&mut self, mut range: Range<u64>) -> io::Result<bool> {
        loop {
            let some = self.get(range.start, 1)?;
            let wanted = usize::try_from(range.end.saturating_sub(range.start)).unwrap_or(usize::MAX);
            let some = &some[..some.len().min(wanted)];
            if some.is_empty() || !frame::is_zero(some) {
                return Ok(some.is_empty());
            }
            range.start += some.len() as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::path::Path;

    use disk::Disk;
    use sim_disk::SimDisk;

    use super::*;

    #[test]
    fn buffered_file_returns_the_bytes_of_the_file() {
        let disk = SimDisk::new();
        let file = disk.create(Path::new("/f")).unwrap();
        let len = 2 * BUFFER_BYTES + 100;
        let mut whole: Vec<u8> = (0..len).map(|at| (at / 7 % 251) as u8 + 1).collect();
        whole[BUFFER_BYTES as usize - 10..][..30].fill(0);
        file.write_at(&[IoSlice::new(&whole)], 0).unwrap();
        let mut buffered = BufferedFile::new(&*file).unwrap();
        let ends = [0, 1, BUFFER_BYTES - 1, BUFFER_BYTES, BUFFER_BYTES + 5, len - 3, len];
        for at in ends {
            for min_len in [0, 1, 50, BUFFER_BYTES + 1, u64::MAX] {
                let some = buffered.get(at, min_len).unwrap();
                assert!(some.len() as u64 >= min_len.min(len - at), "{min_len} bytes at {at}");
                assert_eq!(some, &whole[at as usize..][..some.len()]);
            }
        }
        assert_eq!(buffered.get(len + 9, 1).unwrap(), b"");
        let zeros = BUFFER_BYTES - 10..BUFFER_BYTES + 20;
        assert!(buffered.is_zero(zeros.clone()).unwrap() && buffered.is_zero(len..len + 9).unwrap());
        assert!(!buffered.is_zero(zeros.start - 1..zeros.end).unwrap());
        assert!(!buffered.is_zero(zeros.start..zeros.end + 1).unwrap());
    }
}
