//! Holds a large object as ranges of an earlier version and the bytes between them.
//!
//! The store does this with a key's previous version. The sharing lasts only until it restarts.

use std::ops::Range;

use memchr::memmem;

/// The length of the sample by which a shared range is found.
const PROBE_BYTES: usize = 256;
/// Limits the recursion of the comparison. Each level halves what is left to compare, and takes linear time.
const MAX_DEPTH: usize = 5;
/// At most one byte in this many may differ from the base, because a delta keeps all of its base in memory.
const MAX_DIFFERENCE_DIVISOR: usize = 8;

/// The differences of an object from a base, which the caller keeps.
#[derive(Debug, Default)]
pub struct VersionDelta {
    own: Vec<u8>,
    /// Each step copies a number of the delta's own bytes, and then a range of the base.
    steps: Vec<(usize, Range<usize>)>,
}

impl VersionDelta {
    /// Returns `None` if the two differ in more than an eighth.
    pub fn new(base: &[u8], object: &[u8]) -> Option<Self> {
        let limit = base.len() / MAX_DIFFERENCE_DIVISOR;
        if base.len().abs_diff(object.len()) > limit {
            return None;
        }
        let mut parts = Vec::new();
        append_diff(base, 0..base.len(), object, MAX_DEPTH, &mut parts);
        (parts.iter().map(|(own, _)| own.len()).sum::<usize>() <= limit).then(|| Self {
            own: Vec::from_iter(parts.iter().map(|(own, _)| *own)).concat(),
            steps: parts.into_iter().map(|(own, range)| (own.len(), range)).collect(),
        })
    }

    /// Returns the object. `base` must be the one that was given to [`Self::new`].
    pub fn apply(&self, base: &[u8]) -> Vec<u8> {
        let (mut object, mut own) = (Vec::with_capacity(self.size()), &self.own[..]);
        for (count, range) in &self.steps {
            object.extend_from_slice(&own[..*count]);
            object.extend_from_slice(&base[range.clone()]);
            own = &own[*count..];
        }
        object
    }

    /// Returns the length of the object.
    pub fn size(&self) -> usize {
        self.steps.iter().map(|(count, range)| count + range.len()).sum()
    }
}

/// Appends the parts that turn a range of the base into `new`.
fn append_diff<'a>(
    base: &[u8],
    range: Range<usize>,
    new: &'a [u8],
    depth: usize,
    parts: &mut Vec<(&'a [u8], Range<usize>)>,
) {
    let prefix = common_prefix(&base[range.clone()], new);
    let suffix = common_suffix(&base[range.start + prefix..range.end], &new[prefix..]);
    let (start, end, new) = (range.start + prefix, range.end - suffix, &new[prefix..new.len() - suffix]);
    parts.extend((prefix > 0).then_some((&[][..], range.start..start)));
    let middle = start.midpoint(end);
    let probe = base[middle..end].get(..PROBE_BYTES).filter(|_| depth > 0);
    // Schemas repeat long passages, so the nearest match is the likeliest.
    let found = probe.and_then(|probe| memmem::find_iter(new, probe).min_by_key(|at| at.abs_diff(new.len() / 2)));
    if let Some(at) = found {
        append_diff(base, start..middle, &new[..at], depth - 1, parts);
        append_diff(base, middle..end, &new[at..], depth - 1, parts);
    }
    parts.push((if found.is_some() { &[] } else { new }, end..range.end));
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let whole = a.as_chunks::<PROBE_BYTES>().0.iter().zip(b.as_chunks::<PROBE_BYTES>().0).take_while(|(a, b)| a == b);
    let done = whole.count() * PROBE_BYTES;
    done + a[done..].iter().zip(&b[done..]).take_while(|(a, b)| a == b).count()
}

fn common_suffix(a: &[u8], b: &[u8]) -> usize {
    let whole = a.rchunks_exact(PROBE_BYTES).zip(b.rchunks_exact(PROBE_BYTES)).take_while(|(a, b)| a == b);
    let done = whole.count() * PROBE_BYTES;
    done + a[..a.len() - done].iter().rev().zip(b[..b.len() - done].iter().rev()).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn edited_objects_round_trip_and_two_edits_cost_only_their_own_bytes() {
        for seed in 0..300 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let (symbols, size) = (*[1, 2, 255].choose(rng).expect("not empty"), rng.random_range(0..20_000));
            let base = Vec::from_iter((0..size).map(|_| rng.random_range(0..symbols)));
            let (mut object, edits) = (base.clone(), rng.random_range(0..8));
            for _ in 0..edits {
                let at = rng.random_range(0..=object.len());
                let (end, inserted) = (object.len().min(at + rng.random_range(0..40)), rng.random_range(0..40));
                object.splice(at..end, vec![255_u8; inserted]);
            }
            let splice = VersionDelta::new(&base, &object);
            if let Some(splice) = &splice {
                assert!(splice.apply(&base) == object && splice.size() == object.len(), "seed {seed}");
            }
            let is_easy = edits <= 2 && symbols == 255 && size > 8000;
            assert!(!is_easy || splice.is_some_and(|splice| splice.own.len() < 3 * PROBE_BYTES), "seed {seed}");
        }
    }

    #[test]
    fn an_object_that_needs_little_of_the_base_is_refused() {
        let base = Vec::from_iter((0..10_000).map(|n| u8::try_from(n % 251).expect("small")));
        assert!(
            VersionDelta::new(&base, &base[..5000]).is_none() && VersionDelta::new(&base, &[255; 10_000]).is_none()
        );
    }
}
