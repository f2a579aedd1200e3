//! Limits the free memory that glibc's allocator keeps, for the daemons that run on every node.
#![allow(unsafe_code)]

/// Larger blocks are mapped one by one. This is the default, but glibc raises it after each such block is freed.
const MMAP_THRESHOLD_BYTES: i32 = 128 << 10;

/// Makes all threads share one arena. Call it before starting any.
pub fn configure() {
    for (option, value) in [(nix::libc::M_ARENA_MAX, 1), (nix::libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)] {
        // SAFETY: it takes no pointers, and glibc checks the values.
        unsafe { nix::libc::mallopt(option, value) };
    }
}

/// Returns the free pages in the middle of the heap to the kernel.
pub fn trim() {
    // SAFETY: it takes no pointers, and locks the heap.
    unsafe { nix::libc::malloc_trim(0) };
}
