//! Compresses objects in memory, using an earlier, similar object as the dictionary.
//!
//! Replicas of a workload differ in little more than names, UIDs and times. Each object can be unpacked by itself, and
//! a dictionary is freed with its last user. Large objects need none: see [`CompressedJson`] and [`VersionDelta`]. No
//! packed form is ever written to disk or sent to a peer.

mod delta;
mod dense;
mod splice;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::sync::Arc;

pub use self::dense::CompressedJson;
pub use self::splice::VersionDelta;

/// Smaller objects gain nothing, and positions in larger ones do not fit into 16 bits.
const COMPRESSIBLE_SIZES: Range<usize> = 256..60_000;
/// The number of sets of dictionaries that are offered to new objects.
const DICTIONARY_SETS: u64 = 256;
/// Dictionaries per set, so that workloads whose objects have the same size do not displace each other.
const DICTIONARIES_PER_SET: usize = 4;
/// A new dictionary is added whenever the objects compressed with one have taken this many times its size. Dictionaries
/// thus follow changes in the workload.
const DICTIONARY_RENEWAL_FACTOR: usize = 8;

/// The bytes are boxed, so that each object holds a thin pointer.
type Dictionary = Arc<Box<[u8]>>;

/// Compressed bytes.
#[derive(Debug)]
pub struct Packed {
    dictionary: Dictionary,
    /// The original size, then the differences. Empty if the object is the dictionary.
    block: Box<[u8]>,
}

impl Packed {
    /// Returns the original bytes.
    pub fn unpack(&self) -> Vec<u8> {
        let mut block = &self.block[..];
        if block.is_empty() {
            return self.dictionary.to_vec();
        }
        let size = delta::read_varint(&mut block);
        delta::decode(block, &self.dictionary, size)
    }

    /// Returns the number of original bytes.
    pub fn size(&self) -> usize {
        if self.block.is_empty() { self.dictionary.len() } else { delta::read_varint(&mut &self.block[..]) }
    }
}

/// Chooses dictionaries and compresses objects.
#[derive(Debug, Default)]
pub struct Packer {
    /// Each set ends with the most recently used dictionary.
    slots: BTreeMap<u64, Vec<CandidateDictionary>>,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct CandidateDictionary {
    dictionary: Dictionary,
    index: delta::DictionaryIndex,
    /// Compressed bytes since this dictionary last caused a renewal.
    produced: usize,
}

impl Packer {
    /// Frees the dictionaries that no object uses.
    pub fn forget_unused(&mut self) {
        self.slots.retain(|_, set| {
            set.retain(|candidate| Arc::strong_count(&candidate.dictionary) > 1);
            !set.is_empty()
        });
    }

    /// Compresses an object against one of the same group, such as its kind, and of about the same size.
    /// Returns `None` if it is too small or too large.
    pub fn pack(&mut self, group: &[u8], object: &[u8]) -> Option<Packed> {
        let size = Some(object.len()).filter(|size| COMPRESSIBLE_SIZES.contains(size))?;
        let set = self.slots.entry(dictionary_set_of(group, size)).or_default();
        let fitting = (0..set.len()).filter(|way| set[*way].dictionary.len().abs_diff(size) <= size / 8);
        if let Some(way) = fitting.max_by_key(|way| set[*way].index.similarity(object)) {
            let CandidateDictionary { dictionary, index, produced } = &mut set[way];
            self.buffer.clear();
            delta::write_varint(&mut self.buffer, size);
            delta::encode(object, dictionary, index, &mut self.buffer);
            // An object that compresses badly adds more here, and so is likelier to cross the limit and become a
            // dictionary.
            *produced += self.buffer.len();
            if self.buffer.len() <= size / 2 && *produced < DICTIONARY_RENEWAL_FACTOR * size {
                let packed = Packed { dictionary: dictionary.clone(), block: self.buffer[..].into() };
                set[way..].rotate_left(1);
                return Some(packed);
            }
            *produced = 0;
        }
        if set.len() == DICTIONARIES_PER_SET {
            set.remove(0);
        }
        let dictionary = Dictionary::new(object.into());
        set.push(CandidateDictionary {
            dictionary: dictionary.clone(),
            index: delta::DictionaryIndex::new(object),
            produced: 0,
        });
        Some(Packed { dictionary, block: Box::default() })
    }
}

/// Returns the dictionary set for an object. Sizes share a set if their four highest bits are equal.
fn dictionary_set_of(group: &[u8], size: usize) -> u64 {
    let mut hasher = DefaultHasher::new();
    (group, size.ilog2(), size >> (size.ilog2() - 3)).hash(&mut hasher);
    hasher.finish() % DICTIONARY_SETS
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
        for size in [COMPRESSIBLE_SIZES.start, 1000, 4096, 32_767, 32_768, COMPRESSIBLE_SIZES.end - 1] {
            for changes in [0, 1, size / 50, size] {
                assert!(round_trip(&mut rng, size, changes, 20) <= 1.0);
            }
        }
        assert!([0, COMPRESSIBLE_SIZES.end].iter().all(|size| Packer::default().pack(b"", &vec![0; *size]).is_none()));
    }

    #[test]
    fn alternating_workloads_of_one_size_keep_their_dictionaries() {
        let (mut rng, mut packer) = (StdRng::seed_from_u64(3), Packer::default());
        let templates = [(); DICTIONARIES_PER_SET].map(|()| Vec::from_iter((0..3000).map(|_| rng.random::<u8>())));
        for (n, template) in templates.iter().cycle().take(100).enumerate() {
            let packed = packer.pack(b"pods", template).expect("a supported size");
            assert_eq!(
                (packed.size(), (1..10).contains(&packed.block.len())),
                (3000, n >= DICTIONARIES_PER_SET),
                "object {n}"
            );
        }
    }

    #[test]
    fn unused_dictionaries_are_forgotten() {
        let mut packer = Packer::default();
        let [kept, dropped] = [1000, 5000].map(|size| packer.pack(b"", &vec![0; size]).expect("a supported size"));
        let dictionary = Arc::downgrade(&dropped.dictionary);
        drop(dropped);
        packer.forget_unused();
        assert_eq!((Arc::strong_count(&kept.dictionary), dictionary.strong_count()), (2, 0));
    }

    #[test]
    fn replicas_take_less_than_a_tenth() {
        assert!(round_trip(&mut StdRng::seed_from_u64(2), 3000, 10, 1000) < 0.1);
    }
}
