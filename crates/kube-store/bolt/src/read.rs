//! Reads a database as of its last committed transaction.

use bytes::{Buf, Bytes};

use crate::error::Error;
use crate::format::{BRANCH, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, Header, IS_BUCKET, LEAF, Meta, PAGE_BYTES};

/// A deeper tree would not fit on any disk, so it is treated as corruption.
const MAX_DEPTH: usize = 32;

#[derive(Debug, Clone)]
pub struct Database {
    file: Bytes,
    meta: Meta,
}

/// An entry of a leaf page: its flags, key and value.
type Entry = (u32, Bytes, Bytes);

impl Database {
    pub fn open(file: Bytes) -> Result<Database, Error> {
        let first = Meta::parse(&file);
        // If the first meta page is corrupt, the page size is unknown, so assume the usual one.
        let size = first.map_or(PAGE_BYTES, |meta| meta.page_bytes as usize);
        let second = file.get(size..).and_then(Meta::parse);
        let meta = first.into_iter().chain(second).max_by_key(|meta| meta.transaction).ok_or(Error::NotBolt)?;
        Ok(Database { file, meta })
    }

    /// Returns a bucket's entries in key order. A missing bucket has none.
    pub fn bucket(&self, name: &str) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let buckets = self.read_tree(self.meta.root)?;
        let Some((.., value)) = buckets.into_iter().find(|(kind, key, _)| kind & IS_BUCKET != 0 && key == name) else {
            return Ok(Vec::new());
        };
        let damaged = Error::Damaged { page: self.meta.root };
        let root = value.clone().try_get_u64_le().map_err(|_| damaged)?;
        let entries = if root == 0 {
            // A small bucket is stored inline, in its value.
            let page = value.get(BUCKET_BYTES..).map(|page| value.slice_ref(page)).ok_or(damaged)?;
            entries(&page).ok_or(damaged)?
        } else {
            self.read_tree(root)?
        };
        Ok(entries.into_iter().map(|(_, key, value)| (key, value)).collect())
    }

    fn read_tree(&self, root: u64) -> Result<Vec<Entry>, Error> {
        let mut found = Vec::new();
        // A valid tree visits each page at most once, so this bounds the walk.
        let mut left = self.meta.pages;
        self.walk(root, MAX_DEPTH, &mut left, &mut found)?;
        Ok(found)
    }

    fn walk(&self, id: u64, depth: usize, left: &mut u64, found: &mut Vec<Entry>) -> Result<(), Error> {
        let damaged = Error::Damaged { page: id };
        let page = self.page(id).ok_or(damaged)?;
        *left = left.checked_sub(1).ok_or(damaged)?;
        match Header::parse(&page).ok_or(damaged)?.kind {
            LEAF => found.extend(entries(&page).ok_or(damaged)?),
            BRANCH if depth > 0 => {
                for below in children(&page).ok_or(damaged)? {
                    self.walk(below, depth - 1, left, found)?;
                }
            }
            _ => return Err(damaged),
        }
        Ok(())
    }

    /// Returns a page together with its overflow pages.
    fn page(&self, id: u64) -> Option<Bytes> {
        let size = self.meta.page_bytes as usize;
        let begin = usize::try_from(id).ok()?.checked_mul(size)?;
        let header = Header::parse(self.file.get(begin..)?).filter(|header| header.id == id)?;
        let length = usize::try_from(header.overflow).ok()?.checked_add(1)?.checked_mul(size)?;
        let page = self.file.get(begin..begin.checked_add(length)?)?;
        Some(self.file.slice_ref(page))
    }
}

/// Returns the rest of the page from each element on, because an element's offsets are relative to it.
fn elements(page: &Bytes) -> Option<impl Iterator<Item = &[u8]>> {
    let count = usize::from(Header::parse(page)?.count);
    let begins = (HEADER_BYTES..).step_by(ELEMENT_BYTES).take(count);
    (HEADER_BYTES + count * ELEMENT_BYTES <= page.len()).then(|| begins.map(|begin| &page[begin..]))
}

fn entries(page: &Bytes) -> Option<Vec<Entry>> {
    let entry = |element: &[u8]| {
        let mut fields = element;
        let kind = fields.get_u32_le();
        let [at, key, value] = [(); 3].map(|()| fields.get_u32_le() as usize);
        let (key, value) = element.get(at..)?.get(..key.checked_add(value)?)?.split_at(key);
        Some((kind, page.slice_ref(key), page.slice_ref(value)))
    };
    elements(page)?.map(entry).collect()
}

/// Returns the IDs of a branch page's children.
fn children(page: &Bytes) -> Option<Vec<u64>> {
    Some(elements(page)?.map(|element| (&element[ELEMENT_BYTES / 2..]).get_u64_le()).collect())
}
