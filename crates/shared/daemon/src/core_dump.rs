//! Excludes a daemon's memory, and so its Secrets and keys, from core dumps, however it was started.
//!
//! `RLIMIT_CORE` does not apply when `core_pattern` is a pipe, and `PR_SET_DUMPABLE` would hide much of `/proc/PID`
//! from the daemon's own user. `coredump_filter` applies to every dump and has no other effect. Child processes inherit
//! it. Containers do not, because the runtime starts them.

const FILTER: &str = "/proc/self/coredump_filter";

/// Call this after logging is set up. A failure is not fatal, because a kernel without core dumps has no filter.
pub fn omit_memory() {
    if let Err(error) = std::fs::write(FILTER, "0") {
        tracing::warn!(%error, "failed to write {FILTER}; core dumps may contain secrets");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_kind_of_memory_is_dumped() {
        omit_memory();
        assert_eq!(std::fs::read_to_string(FILTER).expect("the filter").trim(), "00000000");
    }
}
