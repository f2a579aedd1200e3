//! The pages of a B-tree. Each starts with its type, a spare byte and its number of keys.

use crate::error::Error;

/// Receives a key and its value.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) + 'a;

pub(crate) const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// The sizes of a table's keys and values, if they are fixed. For variable sizes, each page lists the end offset of
/// every key or value, in four bytes each.
#[derive(Clone, Copy, Default)]
pub(crate) struct Widths {
    pub key: Option<usize>,
    pub value: Option<usize>,
}

pub(crate) struct Pointer {
    /// From the lowest bit: 20 bits of index, 20 of region, 19 reserved, and 5 for the logarithm of the size.
    page: u64,
    checksum: [u8; 16],
}

impl Pointer {
    fn parse_at(bytes: &[u8], page: usize, checksum: usize) -> Result<Self, Error> {
        Ok(Self { page: u64::from_le_bytes(read_array(bytes, page)?), checksum: read_array(bytes, checksum)? })
    }

    /// Reads the root of a tree. The byte at `flag` is zero if the tree is empty.
    pub fn parse_root(bytes: &[u8], flag: usize, at: usize) -> Result<Option<Self>, Error> {
        let [flag] = read_array(bytes, flag)?;
        (flag != 0).then(|| Self::parse_at(bytes, at, at + 8)).transpose()
    }

    pub(crate) fn region(&self) -> u64 {
        (self.page >> 20) & 0xf_ffff
    }

    /// Returns the position within the region, in pages of the smallest size.
    pub fn index(&self) -> u64 {
        (self.page << (self.page >> 59)) & 0xf_ffff
    }

    /// Returns the size, in pages of the smallest size.
    pub fn page_count(&self) -> usize {
        1 << (self.page >> 59)
    }

    fn verify(&self, page: &[u8], used: usize) -> Result<(), Error> {
        if page.get(..used).map(checksum) == Some(self.checksum) { Ok(()) } else { Err(Error::Corrupt) }
    }
}

pub fn checksum(bytes: &[u8]) -> [u8; 16] {
    twox_hash::XxHash3_128::oneshot(bytes).to_le_bytes()
}

pub(crate) fn read_array<const N: usize>(bytes: &[u8], at: usize) -> Result<[u8; N], Error> {
    bytes.get(at..).and_then(|rest| rest.first_chunk()).copied().ok_or(Error::Corrupt)
}

pub fn read_u32(bytes: &[u8], at: usize) -> Result<usize, Error> {
    Ok(u32::from_le_bytes(read_array(bytes, at)?) as usize)
}

fn key_count(page: &[u8], kind: u8) -> Result<usize, Error> {
    let [found, _, low, high] = read_array(page, 0)?;
    let keys = usize::from(u16::from_le_bytes([low, high]));
    if found == kind && keys > 0 { Ok(keys) } else { Err(Error::Corrupt) }
}

/// Verifies a branch: eight bytes, the children's checksums, their page numbers, the keys' ends and the keys.
pub fn read_branch(page: &[u8], pointer: &Pointer, widths: Widths, children: &mut Vec<Pointer>) -> Result<(), Error> {
    let keys = key_count(page, BRANCH)?;
    let (numbers, rest) = (8 + 16 * (keys + 1), 8 + 24 * (keys + 1));
    let used = match widths.key {
        Some(width) => rest + width * keys,
        None => read_u32(page, rest + 4 * (keys - 1))?,
    };
    pointer.verify(page, used)?;
    for n in 0..=keys {
        children.push(Pointer::parse_at(page, numbers + 8 * n, 8 + 16 * n)?);
    }
    Ok(())
}

/// Verifies and visits a leaf: four bytes, the keys' ends, the values' ends, the keys and the values.
pub fn visit_leaf(page: &[u8], pointer: &Pointer, widths: Widths, visitor: &mut Visitor<'_>) -> Result<(), Error> {
    let count = key_count(page, LEAF)?;
    let list_bytes = |width: Option<usize>| if width.is_some() { 0 } else { 4 * count };
    let end = |width: Option<usize>, list: usize, start: usize, n: usize| match width {
        Some(width) => Ok(start + width * (n + 1)),
        None => read_u32(page, list + 4 * n),
    };
    let value_list = 4 + list_bytes(widths.key);
    let first_key = value_list + list_bytes(widths.value);
    let first_value = end(widths.key, 4, first_key, count - 1)?;
    pointer.verify(page, end(widths.value, value_list, first_value, count - 1)?)?;
    let (mut key, mut value) = (first_key, first_value);
    for n in 0..count {
        let (key_end, value_end) = (end(widths.key, 4, first_key, n)?, end(widths.value, value_list, first_value, n)?);
        visitor(page.get(key..key_end).ok_or(Error::Corrupt)?, page.get(value..value_end).ok_or(Error::Corrupt)?);
        (key, value) = (key_end, value_end);
    }
    Ok(())
}
