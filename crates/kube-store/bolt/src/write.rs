//! Writes a database sequentially.
//!
//! The first pages point to the last, so the whole layout is planned from the lengths of the keys and values before
//! anything is written.

use std::ops::Range;

use bytes::BufMut;

use crate::format::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, FREELIST, HEADER_BYTES, Header, IS_BUCKET, LEAF, Meta, PAGE_BYTES,
};

/// The size of a leaf. With a single page, up to half of it would be wasted when the next entry does not fit.
const LEAF_BYTES: usize = 4 * PAGE_BYTES;
/// The first data page, after two meta pages and the freelist.
const FIRST_DATA_PAGE: u64 = 3;

/// The entries of a bucket, in key order.
pub trait Entries {
    fn count(&self) -> usize;
    fn key(&self, n: usize) -> Vec<u8>;
    fn value_bytes(&self, n: usize) -> usize;
    fn put_value(&self, n: usize, out: &mut Vec<u8>);
}

impl Entries for Vec<(Vec<u8>, Vec<u8>)> {
    fn count(&self) -> usize {
        self.len()
    }

    fn key(&self, n: usize) -> Vec<u8> {
        self[n].0.clone()
    }

    fn value_bytes(&self, n: usize) -> usize {
        self[n].1.len()
    }

    fn put_value(&self, n: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self[n].1);
    }
}

pub struct Bucket {
    pub name: &'static str,
    pub entries: Box<dyn Entries + Send>,
}

/// A planned page, including its overflow pages.
#[derive(Debug)]
struct Page {
    id: u64,
    /// Its size in pages, including overflow pages.
    span: u64,
    content: PageContent,
}

#[derive(Debug)]
enum PageContent {
    /// A leaf with these entries of a bucket.
    Entries {
        bucket: usize,
        range: Range<usize>,
    },
    /// A branch with these children, as indexes into the planned pages.
    Children(Range<usize>),
    Buckets,
}

/// An iterator over the chunks of the file.
pub struct Writer {
    buckets: Vec<Bucket>,
    pages: Vec<Page>,
    /// The root page of each bucket.
    roots: Vec<u64>,
    next: usize,
}

impl Writer {
    pub fn new(mut buckets: Vec<Bucket>) -> Writer {
        buckets.sort_by_key(|bucket| bucket.name);
        let mut writer = Writer { buckets, pages: Vec::new(), roots: Vec::new(), next: 0 };
        for bucket in 0..writer.buckets.len() {
            let root = writer.plan_tree(bucket);
            writer.roots.push(root);
        }
        let names = writer.buckets.iter().map(|bucket| ELEMENT_BYTES + bucket.name.len() + BUCKET_BYTES);
        let bytes = HEADER_BYTES + names.sum::<usize>();
        writer.plan_page(bytes, PageContent::Buckets);
        writer
    }

    pub fn file_size(&self) -> u64 {
        self.next_page_id() * PAGE_BYTES as u64
    }

    fn next_page_id(&self) -> u64 {
        self.pages.last().map_or(FIRST_DATA_PAGE, |page| page.id + page.span)
    }

    fn plan_page(&mut self, bytes: usize, content: PageContent) {
        let span = bytes.div_ceil(PAGE_BYTES) as u64;
        self.pages.push(Page { id: self.next_page_id(), span, content });
    }

    /// Plans the pages of a bucket from the leaves up, and returns the ID of its root.
    fn plan_tree(&mut self, bucket: usize) -> u64 {
        let mut level = self.pages.len();
        let entries = &self.buckets[bucket].entries;
        let bytes = |n| entries.key(n).len() + entries.value_bytes(n);
        // An empty bucket has a page, too.
        let leaves = if entries.count() == 0 {
            vec![(0..0, HEADER_BYTES)]
        } else {
            split_into_pages(0..entries.count(), LEAF_BYTES, bytes)
        };
        for (range, bytes) in leaves {
            self.plan_page(bytes, PageContent::Entries { bucket, range });
        }
        while self.pages.len() - level > 1 {
            let children = level..self.pages.len();
            level = self.pages.len();
            for (range, bytes) in split_into_pages(children, PAGE_BYTES, |n| self.first_key(n).len()) {
                self.plan_page(bytes, PageContent::Children(range));
            }
        }
        self.pages[level].id
    }

    fn first_key(&self, page: usize) -> Vec<u8> {
        match &self.pages[page].content {
            PageContent::Entries { bucket, range } => self.buckets[*bucket].entries.key(range.start),
            PageContent::Children(range) => self.first_key(range.start),
            PageContent::Buckets => Vec::new(),
        }
    }

    fn meta_and_freelist_pages(&self) -> Vec<u8> {
        let root = self.pages.last().expect("the buckets' page is always there").id;
        let meta = |transaction| Meta {
            page_bytes: PAGE_BYTES as u32,
            root,
            free: 2,
            pages: self.next_page_id(),
            transaction,
        };
        let mut begin = [meta(0).encode_page(), meta(1).encode_page()].concat();
        Header { id: 2, kind: FREELIST, count: 0, overflow: 0 }.encode_into(&mut begin);
        begin.resize(FIRST_DATA_PAGE as usize * PAGE_BYTES, 0);
        begin
    }

    fn encode_page(&self, page: &Page) -> Vec<u8> {
        let mut out = PageEncoder::new(match &page.content {
            PageContent::Entries { range, .. } | PageContent::Children(range) => range.len(),
            PageContent::Buckets => self.buckets.len(),
        });
        let kind = match &page.content {
            PageContent::Entries { bucket, range } => {
                let entries = &self.buckets[*bucket].entries;
                range.clone().for_each(|n| out.push_entry(0, &entries.key(n), |value| entries.put_value(n, value)));
                LEAF
            }
            PageContent::Children(range) => {
                range.clone().for_each(|n| out.push_child(&self.first_key(n), self.pages[n].id));
                BRANCH
            }
            PageContent::Buckets => {
                for (bucket, root) in self.buckets.iter().zip(&self.roots) {
                    out.push_entry(IS_BUCKET, bucket.name.as_bytes(), |value| {
                        value.put_u64_le(*root);
                        value.put_u64_le(0);
                    });
                }
                LEAF
            }
        };
        out.finish(page, kind)
    }
}

impl Iterator for Writer {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let piece = match self.next {
            0 => Some(self.meta_and_freelist_pages()),
            n => self.pages.get(n - 1).map(|page| self.encode_page(page)),
        };
        self.next += 1;
        piece
    }
}

/// Splits items into pages of up to `limit` bytes, and returns each range with its size. A page takes at least two
/// items, even if they exceed the limit.
fn split_into_pages(all: Range<usize>, limit: usize, bytes: impl Fn(usize) -> usize) -> Vec<(Range<usize>, usize)> {
    let mut parts: Vec<(Range<usize>, usize)> = Vec::new();
    for n in all {
        let more = ELEMENT_BYTES + bytes(n);
        // Take at least two items. With one child per page, long keys would add tree levels forever.
        match parts.last_mut().filter(|(range, filled)| range.len() < 2 || filled + more <= limit) {
            Some((range, filled)) => (range.end, *filled) = (n + 1, *filled + more),
            None => parts.push((n..n + 1, HEADER_BYTES + more)),
        }
    }
    parts
}

/// A page's elements, followed by the keys and values that they point to.
struct PageEncoder {
    count: usize,
    elements: Vec<u8>,
    data: Vec<u8>,
}

impl PageEncoder {
    fn new(count: usize) -> PageEncoder {
        PageEncoder { count, elements: Vec::with_capacity(count * ELEMENT_BYTES), data: Vec::new() }
    }

    /// Returns the offset from the next element to its key.
    fn key_offset(&self) -> u32 {
        to_u32(self.count * ELEMENT_BYTES - self.elements.len() + self.data.len())
    }

    fn push_entry(&mut self, kind: u32, key: &[u8], put_value: impl FnOnce(&mut Vec<u8>)) {
        let at = self.key_offset();
        self.data.extend_from_slice(key);
        let begin = self.data.len();
        put_value(&mut self.data);
        for word in [kind, at, to_u32(key.len()), to_u32(self.data.len() - begin)] {
            self.elements.put_u32_le(word);
        }
    }

    fn push_child(&mut self, key: &[u8], id: u64) {
        self.elements.put_u32_le(self.key_offset());
        self.elements.put_u32_le(to_u32(key.len()));
        self.elements.put_u64_le(id);
        self.data.extend_from_slice(key);
    }

    fn finish(self, page: &Page, kind: u16) -> Vec<u8> {
        let length = page.span as usize * PAGE_BYTES;
        let mut out = Vec::with_capacity(length);
        let count = u16::try_from(self.count).expect("pages are far smaller");
        Header { id: page.id, kind, count, overflow: to_u32(page.span as usize - 1) }.encode_into(&mut out);
        out.extend_from_slice(&self.elements);
        out.extend_from_slice(&self.data);
        assert!(out.len() <= length, "planned by the same lengths");
        out.resize(length, 0);
        out
    }
}

fn to_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("an entry is far smaller than 4 GiB")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::error::Error;
    use crate::read::Database;

    type Plain = Vec<(Vec<u8>, Vec<u8>)>;

    fn file(buckets: &[(&'static str, Plain)]) -> Bytes {
        let bucket = |(name, entries): &(&'static str, Plain)| Bucket { name, entries: Box::new(entries.clone()) };
        let writer = Writer::new(buckets.iter().map(bucket).collect());
        let bytes = writer.file_size();
        let file: Vec<u8> = writer.flatten().collect();
        assert_eq!(file.len() as u64, bytes);
        file.into()
    }

    fn check(entries: Plain) {
        let small = vec![(b"a".to_vec(), b"b".to_vec())];
        let database = Database::open(file(&[("z", small.clone()), ("key", entries.clone()), ("none", vec![])]));
        let database = database.expect("just written");
        let read = |name| -> Plain {
            let found = database.bucket(name).expect("just written");
            found.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
        };
        assert!(read("key") == entries, "{} entries", entries.len());
        assert_eq!([read("z"), read("none"), read("other")], [small, vec![], vec![]]);
    }

    #[test]
    fn trees_of_every_depth_round_trip() {
        for count in [0, 1, 2, 1_000, 200_000] {
            check((0..count).map(|n: u32| (n.to_be_bytes().to_vec(), vec![7; n as usize % 90])).collect());
        }
        check((0..9_u8).map(|n| (vec![n; 5_000], vec![n; 100_000])).collect());
    }

    proptest! {
        #[test]
        fn whatever_was_written_is_read(
            entries in prop::collection::btree_map(prop::collection::vec(any::<u8>(), 1..40), 0_usize..30_000, 0..60)
        ) {
            let entries: BTreeMap<Vec<u8>, usize> = entries;
            check(entries.into_iter().map(|(key, length)| (key, vec![1; length])).collect());
        }

        /// Reading may return wrong data, but must terminate and must not panic.
        #[test]
        fn a_damaged_file_does_no_harm(at in 0_usize..10 * PAGE_BYTES, with in any::<[u8; 4]>()) {
            let entries = (0..2_000_u32).map(|n| (n.to_be_bytes().to_vec(), vec![7; 9])).collect();
            let mut damaged = file(&[("key", entries)]).to_vec();
            damaged[at..at + 4].copy_from_slice(&with);
            if let Ok(database) = Database::open(damaged.into()) {
                let _ = database.bucket("key");
            }
        }
    }

    #[test]
    fn a_tree_with_a_loop_ends() {
        let entries = (0..2_000_u32).map(|n| (n.to_be_bytes().to_vec(), vec![7; 20])).collect();
        let mut file = file(&[("key", entries)]).to_vec();
        let branch = file.chunks(PAGE_BYTES).position(|page| Header::parse(page).is_some_and(|h| h.kind == BRANCH));
        let branch = branch.expect("more than one page of entries");
        let first = branch * PAGE_BYTES + HEADER_BYTES + 8;
        file[first..first + 8].copy_from_slice(&(branch as u64).to_le_bytes());
        let read = Database::open(file.into()).expect("its first pages are whole").bucket("key");
        assert_eq!(read, Err(Error::Damaged { page: branch as u64 }));
        assert_eq!(Database::open(Bytes::from_static(&[0; 9_000])).map(|_| ()), Err(Error::NotBolt));
    }
}
