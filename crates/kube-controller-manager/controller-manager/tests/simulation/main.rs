//! All controllers and the scheduler on a cluster that is simulated: many seeds, each a few minutes in which everything
//! goes wrong, and then a time in which the cluster must come to rest as it was asked to be.
//!
//! ```text
//! COXSWAIN_SEED=17 cargo test -p controller-manager --test simulation        # one seed
//! COXSWAIN_SEEDS=10000 cargo test --release -p controller-manager --test simulation
//! ```
//!
//! The controllers, the scheduler and their clients are the real ones. Simulated are the API server ([`rules`], [`server`]),
//! the kubelets ([`kubelet`]), the people ([`scenes`]) and time. What goes wrong: daemons are killed between any two
//! writes, requests and answers are lost, watches lag behind by seconds, end or begin anew, nodes are silent for minutes,
//! one sort of write is refused for a while ([`admission`]).
//! What is checked: all workloads come to what was asked for and nothing is left over ([`goals`]), nothing is written any
//! more after that, and on the way no slot was ever filled twice and nothing was counted twice ([`history`]).
//!
//! Of a single seed all that was written is told. A seed replays exactly: also the order in which hash maps are walked follows
//! from it ([`chance`]).

mod admission;
#[allow(unsafe_code)]
mod chance;
mod clock;
mod devices;
mod dice;
mod failover;
mod goals;
mod history;
mod kubelet;
#[allow(unsafe_code)]
mod processes;
mod rights;
mod rules;
mod scenes;
mod server;
mod store;
mod world;

use std::io::Write as _;
use std::time::Duration;

use scenes::Scene;
use world::{Daemon, Figures, World};

/// 300 of each scene.
const SEEDS: u64 = 2_400;
/// The fewest seeds in which everything in [`MUST_HAPPEN`] is expected. Plain `hack/test` runs a sample of this size.
const SAMPLE: u64 = 301;
/// How long a cluster may take to come to rest: longer than the longest back-off.
const TO_REST: Duration = Duration::from_secs(30 * 60);
/// How long it is watched then, twice: at first there may be something that controllers look at once more.
const AT_REST: Duration = Duration::from_secs(60);

/// What a run of this many seeds must have seen, else it shows nothing.
const MUST_HAPPEN: [&str; 20] = [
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

async fn live(seed: u64) -> Result<Figures, String> {
    clock::start();
    let world = World::new(seed);
    scenes::found(&world);
    let nodes = kubelet::Nodes::new(&world);
    let kubelets = [tokio::spawn(nodes.clone().beat()), tokio::spawn(nodes.clone().run())];
    let daemons = [Daemon::keep(&world, world::controllers), Daemon::keep(&world, world::schedulers)];
    world.scene.play(&world, &nodes).await;
    world.calm();
    // A lag that has begun goes on, and may yet cost a node its readiness (seed 9775).
    tokio::time::sleep(Duration::from_millis(server::LONGEST_LAG_MS)).await;
    let rested = world::settles(TO_REST, || goals::missing(&world)).await;
    let stayed = stays(&world).await;
    if number("COXSWAIN_SEED").is_some() {
        std::io::stderr()
            .write_all(history::story(&world.api.lock().store.log).as_bytes())
            .expect("standard error is open");
    }
    history::broken(&world.api.lock())?;
    world.api.lock().store.review(world.scene.forbids)?;
    let bound = devices::bound(&world.api.lock())?;
    (0..bound).for_each(|_| world.count("pods given devices"));
    rested.map_err(|missing| format!("does not come to rest:\n  {}", missing.join("\n  ")))?;
    world.count("came to rest");
    stayed?;
    drop(daemons);
    kubelets.iter().for_each(tokio::task::JoinHandle::abort);
    Ok(world.figures())
}

/// At rest nobody writes but the kubelets, who say that they live.
async fn stays(world: &World) -> Result<(), String> {
    tokio::time::sleep(AT_REST).await;
    let before = world.api.lock().store.log.len();
    tokio::time::sleep(AT_REST).await;
    let written = history::story(&world.api.lock().store.log[before..]);
    if written.is_empty() { Ok(()) } else { Err(format!("at rest, but this is written:\n{written}")) }
}

fn check(seed: u64) -> processes::Outcome {
    run(live(seed))
}

/// In simulated time. Only a process of its own may: how many runtimes there were before is a part of chance.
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
    let figures = match processes::run_all(seeds, check) {
        Ok(figures) => figures,
        Err((seed, what)) => panic!("{}: {what}\nreplay with COXSWAIN_SEED={seed}", Scene::of(seed).name),
    };
    // Past what the test runner keeps to itself as long as all is well.
    writeln!(std::io::stderr(), "{count} seeds: {figures:?}").expect("standard error is open");
    if count >= SAMPLE {
        let missing: Vec<_> = MUST_HAPPEN.into_iter().filter(|what| !figures.contains_key(*what)).collect();
        assert!(missing.is_empty(), "never happened: {missing:?}");
    }
}

#[test]
fn a_seed_replays_what_happened() {
    let figures = |seed| processes::run_all(seed..seed + 1, check).expect("a right cluster");
    assert_eq!(figures(7), figures(7));
    assert_ne!(figures(7), figures(15));
}

/// Returns the short names of the controllers that run in 1.36, the version of the simulated API server.
fn simulated() -> impl Iterator<Item = &'static str> {
    const GATED: &[&str] =
        &["kube-apiserver-serving-clustertrustbundle-publisher-controller", "podcertificaterequest-cleaner-controller"];
    controller_manager::controllers::names().into_iter().map(|(_, name)| name).filter(|name| !GATED.contains(name))
}

#[test]
fn every_controller_has_a_scene() {
    for name in simulated() {
        assert!(scenes::SCENES.iter().any(|scene| scene.is_about(name)), "{name}");
    }
}

#[test]
#[ignore = "it tries the scenes, not the controllers: `hack/test controllers`"]
fn a_controller_that_is_left_out_is_missed() {
    let is_spare = |&name: &&'static str| {
        let without = move |seed| {
            world::LEFT_OUT.get_or_init(|| name);
            if Scene::of(seed).is_about(name) { check(seed) } else { Ok(Figures::new()) }
        };
        processes::run_all(1..700, without).is_ok()
    };
    assert_eq!(Vec::from_iter(simulated().filter(is_spare)), [""; 0]);
}
