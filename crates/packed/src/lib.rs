//! Compresses objects in memory, using an earlier, similar object as the LZ4 dictionary.
//!
//! Replicas of a workload differ in little more than names, UIDs and times. Each object can be unpacked by itself, and
//! a dictionary is freed with its last user. The packed form is never written to disk or sent to a peer.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::sync::Arc;

use lz4_flex::block::{compress_into_with_dict, decompress_with_dict, get_maximum_output_size};

/// Smaller objects gain nothing, and larger ones do not fit into LZ4's window beside their dictionary.
const SIZES: Range<usize> = 256..60_000;
/// The number of dictionaries that are offered to new objects.
const SLOTS: u64 = 512;
/// A dictionary is replaced once its users take this many times its size, so that it follows the workload.
const RENEWAL: usize = 8;

/// Compressed bytes.
#[derive(Debug)]
pub struct Packed {
    dictionary: Arc<[u8]>,
    /// Empty if the object is the dictionary.
    block: Box<[u8]>,
    size: usize,
}

impl Packed {
    /// Returns the original bytes.
    pub fn unpack(&self) -> Vec<u8> {
        if self.block.is_empty() {
            return self.dictionary.to_vec();
        }
        decompress_with_dict(&self.block, self.size, &self.dictionary).expect("compressed with this dictionary")
    }

    /// Returns the number of original bytes.
    pub fn size(&self) -> usize {
        self.size
    }
}

/// Chooses dictionaries and compresses objects.
#[derive(Debug, Default)]
pub struct Packer {
    /// Each dictionary, with the compressed bytes that were produced with it.
    dictionaries: BTreeMap<u64, (Arc<[u8]>, usize)>,
    buffer: Vec<u8>,
}

impl Packer {
    /// Compresses an object against one of the same group, such as its kind, and of about the same size.
    /// Returns `None` if it is too small or too large.
    pub fn pack(&mut self, group: &[u8], object: &[u8]) -> Option<Packed> {
        let size = Some(object.len()).filter(|size| SIZES.contains(size))?;
        let slot = slot(group, size);
        if let Some((dictionary, produced)) = self.dictionaries.get_mut(&slot)
            && *produced < RENEWAL * size
            && dictionary.len().abs_diff(size) <= size / 8
        {
            self.buffer.resize(self.buffer.len().max(get_maximum_output_size(size)), 0);
            let length = compress_into_with_dict(object, &mut self.buffer, dictionary).ok()?;
            if length <= size / 2 {
                *produced += length;
                return Some(Packed { dictionary: dictionary.clone(), block: self.buffer[..length].into(), size });
            }
        }
        let dictionary = Arc::<[u8]>::from(object);
        self.dictionaries.insert(slot, (dictionary.clone(), 0));
        Some(Packed { dictionary, block: Box::default(), size })
    }
}

/// Sizes share a slot if they agree in their four highest bits.
fn slot(group: &[u8], size: usize) -> u64 {
    let mut hasher = DefaultHasher::new();
    (group, size.ilog2(), size >> (size.ilog2() - 3)).hash(&mut hasher);
    hasher.finish() % SLOTS
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    /// Packs copies of a random template, each with so many changed bytes. Returns their compressed share.
    fn round_trip(rng: &mut StdRng, size: usize, changes: usize, count: usize) -> f64 {
        let (template, mut packer) =
            (Vec::from_iter((0..size).map(|_| rng.random_range(b'a'..=b'z'))), Packer::default());
        let all = Vec::from_iter((0..count).map(|_| {
            let mut object = template.clone();
            (0..changes).for_each(|_| object[rng.random_range(0..size)] = rng.random());
            (packer.pack(b"pods", &object).expect("a supported size"), object)
        }));
        drop(packer);
        assert!(all.iter().all(|(packed, object)| packed.unpack() == *object), "size {size}, changes {changes}");
        let bytes = all.iter().map(|(packed, _)| if packed.block.is_empty() { size } else { packed.block.len() });
        bytes.sum::<usize>() as f64 / (size * count) as f64
    }

    #[test]
    fn objects_round_trip_and_never_grow() {
        let mut rng = StdRng::seed_from_u64(1);
        for size in [SIZES.start, 1000, 4096, 32_767, 32_768, SIZES.end - 1] {
            for changes in [0, 1, size / 50, size] {
                assert!(round_trip(&mut rng, size, changes, 20) <= 1.0);
            }
        }
        assert!([0, SIZES.end].iter().all(|size| Packer::default().pack(b"", &vec![0; *size]).is_none()));
    }

    #[test]
    fn replicas_take_less_than_a_tenth() {
        assert!(round_trip(&mut StdRng::seed_from_u64(2), 3000, 10, 1000) < 0.1);
    }
}
