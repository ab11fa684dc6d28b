//! The byte layout of pages, shared by reader and writer.

/// Page size of the files that this crate writes. bbolt uses the same size on all common machines.
pub(crate) const PAGE_SIZE: usize = 4096;

pub(crate) const PAGE_HEADER: usize = 16;
/// Size of an element header, which is the same in leaf and branch pages.
pub(crate) const ELEMENT: usize = 16;
/// Size of the value that represents a bucket in its parent bucket: root page number and sequence number.
pub(crate) const BUCKET_VALUE: usize = 16;

pub(crate) const MAGIC: u32 = 0xED0C_DAED;
pub(crate) const VERSION: u32 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u16)]
pub(crate) enum PageKind {
    Branch = 0x01,
    Leaf = 0x02,
    Meta = 0x04,
    Freelist = 0x10,
}

/// Leaf element flag: the value is a bucket.
pub(crate) const BUCKET_FLAG: u32 = 1;

pub(crate) fn page_header(out: &mut Vec<u8>, id: u64, kind: PageKind, count: u16, overflow: u32) {
    out.extend_from_slice(&id.to_le_bytes());
    out.extend_from_slice(&(kind as u16).to_le_bytes());
    out.extend_from_slice(&count.to_le_bytes());
    out.extend_from_slice(&overflow.to_le_bytes());
}

/// Size of the label, a number that Keelson stores in the unused end of each meta page.
pub(crate) const LABEL: usize = 8;

/// Builds a meta page. The two meta pages of a file differ only in their page number and transaction ID.
pub(crate) fn meta_page(id: u64, root: u64, freelist: u64, high_water: u64, label: u64) -> Vec<u8> {
    let mut page = Vec::with_capacity(PAGE_SIZE);
    page_header(&mut page, id, PageKind::Meta, 0, 0);
    page.extend_from_slice(&MAGIC.to_le_bytes());
    page.extend_from_slice(&VERSION.to_le_bytes());
    page.extend_from_slice(&(PAGE_SIZE as u32).to_le_bytes());
    page.extend_from_slice(&0u32.to_le_bytes());
    for number in [root, 0, freelist, high_water, id] {
        page.extend_from_slice(&number.to_le_bytes());
    }
    let checksum = fnv1a(&page[PAGE_HEADER..]);
    page.extend_from_slice(&checksum.to_le_bytes());
    page.resize(PAGE_SIZE - LABEL, 0);
    page.extend_from_slice(&label.to_le_bytes());
    page
}

/// FNV-1a, 64 bits.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn fnv1a_matches_published_values() {
        assert_eq!(super::fnv1a(b""), 0xcbf29ce484222325);
        assert_eq!(super::fnv1a(b"foobar"), 0x85944171f73967e8);
    }
}
