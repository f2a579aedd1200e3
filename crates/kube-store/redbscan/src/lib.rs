//! Reads version 3 of redb's file format, verifying each page before it is used.
//!
//! redb verifies a file in two passes of its own, on one thread. Here verifying and reading are one pass, and a table's
//! leaves can be divided among threads. Nothing is repaired: after any [`Error`], leave the file to redb.
//!
//! The header has two commit slots. A slot points to two trees of table definitions, the user's and redb's own. Every
//! pointer carries the XXH3 checksum of its page. Numbers are little-endian.

mod error;
mod page;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

pub use self::error::Error;
pub use self::page::Visitor;
use self::page::{Pointer, Widths, checksum, read_array, read_u32};

const MAGIC: &[u8] = b"redb\x1a\n\xa9\r\n";
const FORMAT_VERSION: u8 = 3;
const PAGE_BYTES: usize = 4096;
const HEADER_BYTES: usize = 64;
const SLOT_BYTES: usize = 128;
/// Flags in the header.
const SECOND_SLOT_IS_PRIMARY: u8 = 1;
const RECOVERY_REQUIRED: u8 = 2;
const TWO_PHASE_COMMIT: u8 = 4;
/// The type of a table that is not a multimap.
const NORMAL_TABLE: u8 = 3;
/// The most adjacent pages that are read at once. It is small enough that they stay in the CPU's cache.
const MAX_PAGES_PER_READ: usize = 32;

/// Fills a buffer from an offset of the file.
pub type ReadAt<'a> = dyn Fn(u64, &mut [u8]) -> io::Result<()> + Sync + 'a;

/// Returns the tables of a file by name. All but their leaves are verified; [`Table::visit_leaves`] does the rest.
/// The file must not change while they are in use.
pub fn open<'a>(read: &'a ReadAt<'a>) -> Result<BTreeMap<String, Table<'a>>, Error> {
    let mut header = [0; HEADER_BYTES + 2 * SLOT_BYTES];
    read(0, &mut header)?;
    let flags = header[MAGIC.len()];
    let slot = &header[HEADER_BYTES + usize::from(flags & SECOND_SLOT_IS_PRIMARY) * SLOT_BYTES..][..SLOT_BYTES];
    if !header.starts_with(MAGIC) || read_u32(&header, 12)? != PAGE_BYTES || slot[0] != FORMAT_VERSION {
        return Err(Error::Unsupported);
    }
    // Without a two-phase commit, redb's recovery may choose the other slot.
    if flags & !(SECOND_SLOT_IS_PRIMARY | RECOVERY_REQUIRED) != TWO_PHASE_COMMIT {
        return Err(Error::NotTwoPhase);
    }
    let (covered, expected) = slot.split_at(SLOT_BYTES - 16);
    if checksum(covered) != expected {
        return Err(Error::Corrupt);
    }
    let file = File { read, region_header: read_u32(&header, 16)? as u64, region_data: read_u32(&header, 20)? as u64 };
    let (user, system) = (Pointer::parse_root(slot, 1, 8)?, Pointer::parse_root(slot, 2, 40)?);
    for table in file.tables(system)?.values() {
        table.visit_leaves(0..table.leaf_count(), &mut |_, _| {})?;
    }
    file.tables(user)
}

/// A redb file, which has one page for the header, followed by regions of equal size.
#[derive(Clone, Copy)]
struct File<'a> {
    read: &'a ReadAt<'a>,
    /// The sizes of a region's header and of its data, in pages.
    region_header: u64,
    region_data: u64,
}

impl<'a> File<'a> {
    fn offset(&self, page: &Pointer) -> u64 {
        let pages = 1 + page.region() * (self.region_header + self.region_data) + self.region_header + page.index();
        pages.saturating_mul(PAGE_BYTES as u64)
    }

    fn tables(self, root: Option<Pointer>) -> Result<BTreeMap<String, Table<'a>>, Error> {
        let (list, mut definitions) = (self.find_leaves(root, Widths::default(), 0)?, Vec::new());
        list.visit_leaves(0..list.leaf_count(), &mut |name, definition| {
            definitions.push((String::from_utf8_lossy(name).into_owned(), definition.to_vec()));
        })?;
        definitions.into_iter().map(|(name, definition)| Ok((name, self.parse_table(&definition)?))).collect()
    }

    /// Parses a table definition: its type and length, and then the root, key width and value width, each after a flag.
    fn parse_table(self, definition: &[u8]) -> Result<Table<'a>, Error> {
        if definition.first() != Some(&NORMAL_TABLE) {
            return Err(Error::Unsupported);
        }
        let width = |at: usize| read_u32(definition, at + 1).map(|width| (definition[at] != 0).then_some(width));
        let widths = Widths { key: width(42)?, value: width(47)? };
        self.find_leaves(
            Pointer::parse_root(definition, 9, 10)?,
            widths,
            u64::from_le_bytes(read_array(definition, 1)?),
        )
    }

    /// Finds the leaves of a B-tree by descending one level at a time. All leaves are on the same level.
    fn find_leaves(self, root: Option<Pointer>, widths: Widths, entries: u64) -> Result<Table<'a>, Error> {
        let (mut level, mut buffer) = (Vec::from_iter(root), Vec::new());
        loop {
            let mut children = Vec::new();
            for pointer in &level {
                buffer.resize(pointer.page_count() * PAGE_BYTES, 0);
                (self.read)(self.offset(pointer), &mut buffer)?;
                if children.is_empty() && buffer[0] == page::LEAF {
                    break;
                }
                page::read_branch(&buffer, pointer, widths, &mut children)?;
            }
            if children.is_empty() {
                return Ok(Table { file: self, leaves: level, widths, entries });
            }
            level = children;
        }
    }
}

/// The leaves of a table, in key order.
pub struct Table<'a> {
    file: File<'a>,
    leaves: Vec<Pointer>,
    widths: Widths,
    entries: u64,
}

impl Table<'_> {
    pub fn leaf_count(&self) -> usize {
        self.leaves.len()
    }

    /// Returns the number of entries that the table's definition states.
    pub fn entry_count(&self) -> u64 {
        self.entries
    }

    /// Verifies some leaves and passes their entries to `visitor`, in order. Panics if there are no such leaves.
    pub fn visit_leaves(&self, leaves: Range<usize>, visitor: &mut Visitor<'_>) -> Result<(), Error> {
        let mut buffer = Vec::new();
        let adjacent =
            |a: &Pointer, b: &Pointer| a.region() == b.region() && a.index() + a.page_count() as u64 == b.index();
        for run in self.leaves[leaves].chunk_by(adjacent).flat_map(|run| run.chunks(MAX_PAGES_PER_READ)) {
            let bytes = run.iter().map(Pointer::page_count).sum::<usize>() * PAGE_BYTES;
            buffer.resize(buffer.len().max(bytes), 0);
            (self.file.read)(self.file.offset(&run[0]), &mut buffer[..bytes])?;
            let mut rest = &buffer[..];
            for pointer in run {
                let leaf;
                (leaf, rest) = rest.split_at(pointer.page_count() * PAGE_BYTES);
                page::visit_leaf(leaf, pointer, self.widths, visitor)?;
            }
        }
        Ok(())
    }
}
