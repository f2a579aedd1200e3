//! Encodes an object as its differences from a dictionary. Both are shorter than 64 KiB.
//!
//! A block is a series of steps: a count, that many literal bytes, and a copy. The last step has no copy. A copy is
//! `length << 2 | source`, followed by an offset unless the source is [`COPY_AT_SAME_OFFSET`]. All numbers are varints.

/// The shortest copy, and the number of bytes that are hashed to find one.
const MIN_MATCH_BYTES: usize = 8;
/// A copy without an offset. It continues in the dictionary, as if the bytes since the last such copy had replaced
/// equally many there.
const COPY_AT_SAME_OFFSET: usize = 0;
const FROM_DICTIONARY: usize = 1;
/// The copy repeats an earlier part of the object, and may overlap itself.
const FROM_OBJECT: usize = 2;
/// The size of the hash table that finds repetitions within an object.
const OBJECT_HASH_SLOTS: usize = 1024;
/// The search step grows by one after this many literals, so that random data is passed quickly.
const LITERALS_PER_STEP_INCREASE: usize = 128;
const SIMILARITY_SAMPLES: usize = 64;

/// Finds words in a dictionary. It is built once and serves many objects.
#[derive(Debug)]
pub struct DictionaryIndex {
    /// A position for each hash. The length is a power of two.
    positions: Box<[u16]>,
    /// A Bloom filter of all words, with 16 bits for each of `positions`.
    filter: Box<[u16]>,
}

impl DictionaryIndex {
    pub fn new(dictionary: &[u8]) -> Self {
        let slots = (dictionary.len() / 2).next_power_of_two();
        let (mut positions, mut filter) = (vec![0; slots], vec![0; slots]);
        for (at, window) in dictionary.windows(MIN_MATCH_BYTES).enumerate() {
            let (slot, bit) = locate(read_u64(window, 0).unwrap_or(0), slots);
            positions[slot] = at as u16;
            filter[slot] |= bit;
        }
        Self { positions: positions.into(), filter: filter.into() }
    }

    /// Estimates how well the dictionary fits an object. Higher is better.
    pub fn similarity(&self, object: &[u8]) -> usize {
        let samples = (0..SIMILARITY_SAMPLES).filter_map(|n| read_u64(object, n * object.len() / SIMILARITY_SAMPLES));
        samples.map(|word| locate(word, self.filter.len())).filter(|(slot, bit)| self.filter[*slot] & bit != 0).count()
    }
}

fn read_u64(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..)?.first_chunk().copied().map(u64::from_le_bytes)
}

/// Hashes a word to a slot of a table, and to one of 16 bits.
fn locate(word: u64, slots: usize) -> (usize, u16) {
    let hash = (word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (60 - slots.trailing_zeros())) as usize;
    (hash >> 4, 1 << (hash & 15))
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let mut length = 0;
    for (a, b) in a.as_chunks::<16>().0.iter().zip(b.as_chunks::<16>().0) {
        let difference = u128::from_le_bytes(*a) ^ u128::from_le_bytes(*b);
        if difference != 0 {
            return length + difference.trailing_zeros() as usize / 8;
        }
        length += 16;
    }
    length + a[length..].iter().zip(&b[length..]).take_while(|(a, b)| a == b).count()
}

/// Appends the block of `object` to `out`.
pub fn encode(object: &[u8], dictionary: &[u8], index: &DictionaryIndex, out: &mut Vec<u8>) {
    let mut seen = [u16::MAX; OBJECT_HASH_SLOTS];
    // The object is encoded up to `done`, which corresponds to `aligned` in the dictionary.
    let (mut at, mut done, mut aligned) = (0, 0, 0);
    while let Some(wanted) = read_u64(object, at) {
        let indexed = index.positions[locate(wanted, index.positions.len()).0];
        let earlier = std::mem::replace(&mut seen[locate(wanted, OBJECT_HASH_SLOTS).0], at as u16);
        let (mut length, mut best) = (0, None);
        for (source, bytes, from) in [
            (COPY_AT_SAME_OFFSET, dictionary, aligned + at - done),
            (FROM_DICTIONARY, dictionary, usize::from(indexed)),
            (FROM_OBJECT, object, usize::from(earlier)),
        ] {
            // A candidate can be longer than the best so far only if it also matches the next byte.
            if read_u64(bytes, from) == Some(wanted) && bytes.get(from + length) == object.get(at + length) {
                let found = common_prefix(&bytes[from..], &object[at..]);
                if found > length {
                    (length, best) = (found, Some((source, bytes, from)));
                }
            }
        }
        let Some((source, bytes, mut from)) = best else {
            at += 1 + (at - done) / LITERALS_PER_STEP_INCREASE;
            continue;
        };
        while at > done && from > 0 && object[at - 1] == bytes[from - 1] {
            (at, from, length) = (at - 1, from - 1, length + 1);
        }
        write_varint(out, at - done);
        out.extend_from_slice(&object[done..at]);
        write_varint(out, (length << 2) | source);
        if source != COPY_AT_SAME_OFFSET {
            write_varint(out, from);
        }
        at += length;
        aligned = if source == FROM_OBJECT { aligned + at - done } else { from + length };
        done = at;
    }
    write_varint(out, object.len() - done);
    out.extend_from_slice(&object[done..]);
}

/// Decodes a block that [`encode`] produced from `size` bytes with the same dictionary.
pub fn decode(mut block: &[u8], dictionary: &[u8], size: usize) -> Vec<u8> {
    let (mut out, mut aligned) = (Vec::with_capacity(size), 0);
    loop {
        let literals = read_varint(&mut block);
        out.extend_from_slice(&block[..literals]);
        (block, aligned) = (&block[literals..], aligned + literals);
        if block.is_empty() {
            return out;
        }
        let copy = read_varint(&mut block);
        let (length, source) = (copy >> 2, copy & 3);
        let from = if source == COPY_AT_SAME_OFFSET { aligned } else { read_varint(&mut block) };
        if source == FROM_OBJECT {
            let end = out.len() + length;
            while out.len() < end {
                out.extend_from_within(from..out.len().min(from + end - out.len()));
            }
            aligned += length;
        } else {
            aligned = from + length;
            out.extend_from_slice(&dictionary[from..aligned]);
        }
    }
}

pub fn write_varint(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads a varint and advances `block` past it.
pub fn read_varint(block: &mut &[u8]) -> usize {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = block[0];
        *block = &block[1..];
        number |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return number;
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn any_mix_of_copies_runs_and_new_bytes_round_trips() {
        for seed in 0..3000 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let highest = [0, 1, 3, 255][rng.random_range(0..4)];
            let dictionary: Vec<u8> = (0..rng.random_range(1..900)).map(|_| rng.random_range(0..=highest)).collect();
            let mut object = Vec::<u8>::new();
            for _ in 0..rng.random_range(0..12) {
                let (length, skip) = (rng.random_range(0..300), rng.random_range(0..dictionary.len()));
                let part: Vec<u8> = match rng.random_range(0..4) {
                    0 => dictionary.iter().skip(skip).take(length).copied().collect(),
                    1 => dictionary.iter().skip(object.len()).take(length).copied().collect(),
                    2 => {
                        object[object.len().saturating_sub(skip % 40)..].iter().cycle().take(length).copied().collect()
                    }
                    _ => (0..length).map(|_| rng.random()).collect(),
                };
                object.extend(part);
            }
            let mut block = Vec::new();
            encode(&object, &dictionary, &DictionaryIndex::new(&dictionary), &mut block);
            assert!(decode(&block, &dictionary, object.len()) == object, "seed {seed}");
        }
    }
}
