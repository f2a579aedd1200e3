//! The fields of pages. Numbers are little-endian.

use bytes::{Buf, BufMut};

pub const PAGE_BYTES: usize = 4096;
/// The page header: the page's ID, its type, its number of entries and its number of overflow pages.
pub const HEADER_BYTES: usize = 16;
/// An element: an entry's flags or child page, the offset of its key, and the lengths of its key and value.
pub const ELEMENT_BYTES: usize = 16;
/// A bucket's value: its root page and its sequence counter.
pub const BUCKET_BYTES: usize = 16;

pub const BRANCH: u16 = 0x01;
pub const LEAF: u16 = 0x02;
const META: u16 = 0x04;
pub const FREELIST: u16 = 0x10;
/// Marks an entry that is a bucket.
pub const IS_BUCKET: u32 = 0x01;

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
const CHECKSUMMED_BYTES: usize = 56;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    pub id: u64,
    pub kind: u16,
    pub count: u16,
    pub overflow: u32,
}

impl Header {
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.id);
        out.put_u16_le(self.kind);
        out.put_u16_le(self.count);
        out.put_u32_le(self.overflow);
    }

    pub fn parse(mut page: &[u8]) -> Option<Header> {
        Some(Header {
            id: page.try_get_u64_le().ok()?,
            kind: page.try_get_u16_le().ok()?,
            count: page.try_get_u16_le().ok()?,
            overflow: page.try_get_u32_le().ok()?,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Meta {
    pub page_bytes: u32,
    /// The root page of the tree of buckets.
    pub root: u64,
    pub free: u64,
    /// The number of pages in the file.
    pub pages: u64,
    pub transaction: u64,
}

impl Meta {
    /// Encodes the meta page, which is page 0 for an even transaction ID and page 1 for an odd one.
    pub fn encode_page(&self) -> Vec<u8> {
        let mut page = Vec::with_capacity(PAGE_BYTES);
        Header { id: self.transaction % 2, kind: META, count: 0, overflow: 0 }.encode_into(&mut page);
        for word in [MAGIC, VERSION, self.page_bytes, 0] {
            page.put_u32_le(word);
        }
        for word in [self.root, 0, self.free, self.pages, self.transaction] {
            page.put_u64_le(word);
        }
        page.put_u64_le(fnv(&page[HEADER_BYTES..]));
        page.resize(PAGE_BYTES, 0);
        page
    }

    pub fn parse(page: &[u8]) -> Option<Meta> {
        let mut fields = page.get(HEADER_BYTES..)?;
        let checked = fields.get(..CHECKSUMMED_BYTES)?;
        let [magic, version, page_bytes, _] = [(); 4].map(|()| fields.get_u32_le());
        let [root, _, free, pages, transaction] = [(); 5].map(|()| fields.get_u64_le());
        let intact = fields.try_get_u64_le().ok()? == fnv(checked);
        let usable = page_bytes.is_power_of_two() && page_bytes as usize >= 512;
        (magic == MAGIC && version == VERSION && intact && usable).then_some(Meta {
            page_bytes,
            root,
            free,
            pages,
            transaction,
        })
    }
}

/// The 64-bit FNV-1a hash.
fn fnv(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
