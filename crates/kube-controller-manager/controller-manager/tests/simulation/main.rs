//! Runs all controllers and the scheduler on a simulated cluster. Each seed injects faults for a few minutes, and then
//! the cluster must converge to its desired state.
//!
//! ```text
//! COXSWAIN_SEED=17 cargo test -p controller-manager --test simulation        # one seed
//! COXSWAIN_SEEDS=10000 cargo test --release -p controller-manager --test simulation
//! ```
//!
//! The controllers, the scheduler and their clients are real. The API server ([`verbs`], [`server`]), the kubelets
//! ([`kubelet`]), the users ([`scenarios`]) and time are simulated.
//!
//! Faults: daemons are killed between any two writes, requests and responses are lost, watches lag, end or expire,
//! nodes are unreachable for minutes, the clock is set, and one class of write is refused for a while ([`admission`]).
//!
//! Checks: all workloads converge and nothing is left over ([`convergence`]), nothing is written after that, and no
//! surplus pod was ever created or counted ([`history`]).
//!
//! A run of a single seed prints all writes. A seed replays exactly, including hash map order ([`os_random`]).

mod admission;
mod clock;
mod convergence;
mod devices;
mod failover;
mod history;
mod kubelet;
#[allow(unsafe_code)]
mod os_random;
#[allow(unsafe_code)]
mod processes;
mod rbac;
mod rng;
mod scenarios;
mod server;
mod store;
mod verbs;
mod world;

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use scenarios::Scenario;
use world::{Counters, Daemon, World};

/// 300 seeds for each scenario.
const SEEDS: u64 = 2_400;
/// The fewest seeds in which everything in [`MUST_HAPPEN`] is expected. Plain `hack/test` runs a sample of this size.
const SAMPLE: u64 = 301;
/// The time limit for convergence. It exceeds the longest backoff.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The length of each of two periods after convergence. Controllers may still resync in the first one.
const QUIET_PERIOD: Duration = Duration::from_secs(60);

/// The events that a run of [`SAMPLE`] seeds must include to be meaningful.
const MUST_HAPPEN: [&str; 21] = [
    "clock steps",
    "detachments that outlived their leader",
    "conflicts",
    "leaders killed beside a standby",
    "leaders that handed over",
    "writes done, but said to have failed",
    "writes not admitted",
    "answers lost",
    "namespaces deleted",
    "nodes lost",
    "pods deleted",
    "pods given devices",
    "processes killed after a write",
    "requests lost",
    "templates changed",
    "watches begun anew",
    "watches ended",
    "watches late by seconds",
    "workloads deleted",
    "workloads scaled",
    "came to rest",
];

async fn simulate(seed: u64) -> Result<Counters, String> {
    clock::start();
    let world = World::new(seed);
    scenarios::create_namespaces(&world);
    let nodes = kubelet::Nodes::new(&world);
    let kubelets = [tokio::spawn(nodes.clone().heartbeat()), tokio::spawn(nodes.clone().run())];
    let daemons = [Daemon::keep(&world, world::controllers), Daemon::keep(&world, world::schedulers)];
    tokio::spawn(step_clock(world.clone(), seed));
    world.scenario.play(&world, &nodes).await;
    world.stop_faults();
    // A watch delay that has already begun continues, and can still make a node unready (seed 9775).
    tokio::time::sleep(Duration::from_millis(server::LONGEST_LAG_MS)).await;
    let converged = world::converge(CONVERGENCE_TIMEOUT, || convergence::missing(&world)).await;
    let quiet = check_quiet(&world).await;
    if number("COXSWAIN_SEED").is_some() {
        std::io::stderr()
            .write_all(history::format_log(&world.api.lock().store.log).as_bytes())
            .expect("standard error is open");
    }
    history::check(&world.api.lock())?;
    world.api.lock().store.review(world.scenario.forbids)?;
    let bound = devices::bound(&world.api.lock())?;
    (0..bound).for_each(|_| world.count("pods given devices"));
    converged.map_err(|missing| format!("does not come to rest:\n  {}", missing.join("\n  ")))?;
    world.count("came to rest");
    quiet?;
    drop(daemons);
    kubelets.iter().for_each(tokio::task::JoinHandle::abort);
    Ok(world.counters())
}

/// In some seeds, keeps setting the clock to the true time, or to an hour or a year before or after it. Scenarios with
/// schedules or expiry dates are left out, because those rightly follow the clock.
async fn step_clock(world: Arc<World>, seed: u64) {
    let rng = rng::Rng::new(seed);
    while seed.is_multiple_of(15) && !["jobs", "accounts"].contains(&world.scenario.name) {
        tokio::time::sleep(rng.millis(0..90_000)).await;
        if !world.has_faults() {
            return;
        }
        clock::set_error(*rng.pick(&[0, 1, -1, 365 * 24, -365 * 24]).expect("not empty"));
        world.count("clock steps");
    }
}

/// Checks that a converged cluster has no writes except Lease renewals.
async fn check_quiet(world: &World) -> Result<(), String> {
    tokio::time::sleep(QUIET_PERIOD).await;
    let before = world.api.lock().store.log.len();
    tokio::time::sleep(QUIET_PERIOD).await;
    let written = history::format_log(&world.api.lock().store.log[before..]);
    if written.is_empty() { Ok(()) } else { Err(format!("at rest, but this is written:\n{written}")) }
}

fn check(seed: u64) -> processes::Outcome {
    run(simulate(seed))
}

/// Runs in simulated time. Call it only in a forked process, because the number of earlier runtimes affects randomness.
fn run<T>(world: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(world)
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

#[test]
fn all_scenes() {
    let seeds = match number("COXSWAIN_SEED") {
        Some(seed) => seed..seed + 1,
        None => number("COXSWAIN_FIRST_SEED").unwrap_or(1)..1 + number("COXSWAIN_SEEDS").unwrap_or(SEEDS),
    };
    let count = seeds.end - seeds.start;
    let counters = match processes::run_all(seeds, check) {
        Ok(counters) => counters,
        Err((seed, what)) => panic!("{}: {what}\nreplay with COXSWAIN_SEED={seed}", Scenario::of(seed).name),
    };
    // Bypasses the test harness's output capture.
    writeln!(std::io::stderr(), "{count} seeds: {counters:?}").expect("standard error is open");
    if count >= SAMPLE {
        let missing: Vec<_> = MUST_HAPPEN.into_iter().filter(|what| !counters.contains_key(*what)).collect();
        assert!(missing.is_empty(), "never happened: {missing:?}");
    }
}

#[test]
fn a_seed_replays_what_happened() {
    let counters = |seed| processes::run_all(seed..seed + 1, check).expect("a right cluster");
    assert_eq!(counters(7), counters(7));
    assert_ne!(counters(7), counters(15));
}

/// Returns the short names of the controllers that run in 1.36, the version of the simulated API server.
fn simulated() -> impl Iterator<Item = &'static str> {
    const GATED: &[&str] =
        &["kube-apiserver-serving-clustertrustbundle-publisher-controller", "podcertificaterequest-cleaner-controller"];
    controller_manager::controllers::names().into_iter().map(|(_, name)| name).filter(|name| !GATED.contains(name))
}

#[test]
fn every_controller_has_a_scenario() {
    for name in simulated() {
        assert!(scenarios::SCENARIOS.iter().any(|scenario| scenario.covers(name)), "{name}");
    }
}

#[test]
#[ignore = "it tries the scenes, not the controllers: `hack/test controllers`"]
fn a_controller_that_is_left_out_is_missed() {
    let is_not_missed = |&name: &&'static str| {
        let without = move |seed| {
            world::LEFT_OUT.get_or_init(|| name);
            if Scenario::of(seed).covers(name) { check(seed) } else { Ok(Counters::new()) }
        };
        processes::run_all(1..700, without).is_ok()
    };
    assert_eq!(Vec::from_iter(simulated().filter(is_not_missed)), [""; 0]);
}
