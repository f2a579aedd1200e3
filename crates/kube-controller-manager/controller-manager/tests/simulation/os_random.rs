//! Replaces the operating system's randomness with values derived from the seed, so that a replay has the same hash map
//! iteration order and the same backoff jitter.

use std::ffi::{c_uint, c_void};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::rng::splitmix;

static STATE: AtomicU64 = AtomicU64::new(UNSEEDED);
/// Until a seed is set, every draw is the same, so that the order of the test harness's threads does not matter.
const UNSEEDED: u64 = 0;

/// Seeds this process, which runs one simulation.
pub fn seed(seed: u64) {
    STATE.store(seed, Ordering::Relaxed);
}

/// Overrides the C library's `getrandom`, which the standard library and other crates look up by name.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, _flags: c_uint) -> isize {
    // SAFETY: the caller guarantees that the buffer is valid.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
    let drawn = || if STATE.load(Ordering::Relaxed) == UNSEEDED { UNSEEDED } else { splitmix(&STATE) };
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&drawn().to_ne_bytes()[..chunk.len()]);
    }
    isize::try_from(length).unwrap_or(isize::MAX)
}
