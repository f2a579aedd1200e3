//! An outside program written against the releases in `docs/compatibility.md`. It only has to compile: nothing runs.
//!
//! It checks what cargo-semver-checks misses: re-exports from other crates, and the types of parameters and results.
//! If it stops compiling, fix the library, not this program. Add to it after each release.

// Deprecated items must keep working.
#![allow(deprecated)]
#![allow(dead_code, unused_imports, clippy::borrowed_box, clippy::large_futures, clippy::type_complexity)]

mod api_server;
mod entry_points;
mod node;
mod reexports;
mod scheduling_cycle;

/// Stands for an argument of the given type.
fn any<T>() -> T {
    unreachable!("this program is only compiled")
}
