//! Runs controllers against a small fake cluster in random order, with crashes between any two writes, and checks
//! invariants after every step. A failure names its seed.

mod daemon_set;
mod deployment;
mod garbage;
mod job;
mod stateful_set;
mod world;

/// Runs a scenario with several seeds.
fn for_seeds(scenario: fn(u64)) {
    for seed in 0..12 {
        let outcome = std::panic::catch_unwind(|| scenario(seed));
        assert!(outcome.is_ok(), "seed {seed} failed");
    }
}
