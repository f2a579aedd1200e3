//! A seeded random number generator.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub fn splitmix(state: &AtomicU64) -> u64 {
    const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut z = state.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// The generator that the whole simulation shares. The simulation has only one thread.
pub struct Rng(AtomicU64);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }

    pub fn next_u64(&self) -> u64 {
        splitmix(&self.0)
    }

    pub fn within(&self, range: Range<u64>) -> u64 {
        range.start + self.next_u64() % (range.end - range.start)
    }

    pub fn pick<'a, T>(&self, of: &'a [T]) -> Option<&'a T> {
        let len = u64::try_from(of.len()).expect("usize fits u64");
        (len > 0).then(|| &of[usize::try_from(self.within(0..len)).expect("below a usize")])
    }

    pub fn one<T: Copy, const N: usize>(&self, of: [T; N]) -> T {
        *self.pick(&of).expect("there are some")
    }

    pub fn percent(&self, percent: u64) -> bool {
        self.within(0..100) < percent
    }

    pub fn millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.within(range))
    }
}
