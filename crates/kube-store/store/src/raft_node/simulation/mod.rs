//! Deterministic simulation of whole clusters in one thread. Members, disks, the network and the clock are simulated,
//! and every event follows from a seed. A failure prints its seed, which replays it.
//!
//! ```text
//! COXSWAIN_SEED=17 cargo test -p store simulation        # one seed
//! hack/test simulation --seeds 10000
//! ```
//!
//! These faults are injected:
//! - Messages are lost, delayed, reordered and duplicated, and networks are partitioned, also in one direction.
//! - Processes are paused, or killed between any two steps ([`cluster`]), which loses unsynced writes.
//! - Disks are slow or full, clocks drift, and leases expire.
//! - Members are added, promoted, removed and replaced, singly and jointly ([`operator`]).
//!
//! After every step, [`checks`] verifies that there is at most one leader per term, that members have the same state
//! after the same entry, that quorums overlap, and that nothing is committed or acknowledged before it is durable. At
//! the end, [`history`] checks what clients and watchers saw, and the cluster must recover with all members agreeing.
//! [`mutants`] shows that these checks find bugs.

mod cases;
mod checks;
mod clients;
mod cluster;
mod disk;
mod faults;
mod injected_bug;
mod member;
mod mutants;
mod network;
mod operator;
mod rng;
mod stats;
mod watcher;

use std::any::Any;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use cluster::Cluster;
use parking_lot::Mutex;
use stats::Stats;

/// The default number of seeds, which is enough to find regressions. An environment variable overrides it.
const SEEDS: u64 = 2_000;
const FIRST_SEED: u64 = 1;

/// The events that must occur in a run with the default number of seeds, for it to prove anything.
const REQUIRED_EVENTS: [&str; 21] = [
    "all killed",
    "changes of members",
    "checkpoints too far behind",
    "crash: between two messages",
    "crash: checkpoint saved, log not cut",
    "crash: decided and applied, nothing sent",
    "crash: in a checkpoint",
    "crash: sent, not written",
    "crash: snapshot sent",
    "crash: snapshot taken, not saved",
    "crash: synced, nobody knows yet",
    "crash: written, not synced",
    "disks full",
    "leader transfers",
    "leases found to have run out",
    "log too far ahead",
    "operations answered",
    "promoted in a joint change",
    "removed members gone",
    "replaced in a joint change",
    "snapshots",
];

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned())).unwrap_or_default()
}

/// Runs a cluster, and turns a panic into an error so that its seed is reported.
fn run_catching_panics(cluster: Cluster) -> Result<Stats, String> {
    let ran = catch_unwind(AssertUnwindSafe(|| cluster.run()));
    ran.unwrap_or_else(|panic| Err(format!("panicked: {}", panic_message(&*panic))))
}

fn run_seed(seed: u64) -> Result<Stats, String> {
    run_catching_panics(Cluster::new(seed, None))
}

/// Runs the seeds in parallel, and returns the first that failed.
fn run_seeds(seeds: std::ops::Range<u64>) -> Result<Stats, (u64, String)> {
    let next = AtomicU64::new(seeds.start);
    let failed: Mutex<Option<(u64, String)>> = Mutex::new(None);
    let all = Mutex::new(Stats::default());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                let mut stats = Stats::default();
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || failed.lock().as_ref().is_some_and(|(known, _)| *known < seed) {
                        break;
                    }
                    match run_seed(seed) {
                        Ok(seen) => stats.merge(&seen),
                        Err(what) => {
                            let mut failed = failed.lock();
                            if failed.as_ref().is_none_or(|(known, _)| seed < *known) {
                                *failed = Some((seed, what));
                            }
                        }
                    }
                }
                all.lock().merge(&stats);
            });
        }
    });
    failed.into_inner().map_or(Ok(all.into_inner()), Err)
}

#[test]
fn seeds() {
    let seeds = match env_number("COXSWAIN_SEED") {
        Some(seed) => seed..seed + 1,
        None => FIRST_SEED..FIRST_SEED + env_number("COXSWAIN_SEEDS").unwrap_or(SEEDS),
    };
    let count = seeds.end - seeds.start;
    let stats = match run_seeds(seeds) {
        Ok(stats) => stats,
        Err((seed, what)) => panic!("seed {seed}: {what}\nreplay with COXSWAIN_SEED={seed}"),
    };
    // Write to stderr directly, because the test harness captures the output of passing tests.
    let mut stderr = std::io::stderr();
    writeln!(stderr, "{count} seeds:{stats}").expect("standard error is open");
    if count >= SEEDS {
        let missing: Vec<_> = REQUIRED_EVENTS.into_iter().filter(|what| stats.count_of(what) == 0).collect();
        assert!(missing.is_empty(), "never happened: {missing:?}");
    }
}

#[test]
fn a_seed_determines_the_run() {
    let stats = |seed| run_seed(seed).expect("a right store");
    assert_eq!(stats(3), stats(3));
    assert_ne!(stats(3), stats(4));
}
