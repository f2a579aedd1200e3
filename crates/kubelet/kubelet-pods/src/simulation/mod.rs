//! Runs the real pod workers and PLEG against a fake container runtime and API server, under seeded faults.
//!
//! ```text
//! COXSWAIN_SEED=17 cargo test -p kubelet-pods simulation::seeds -- --nocapture   # one seed, with its history
//! COXSWAIN_SEEDS=1000 cargo test -p kubelet-pods simulation::seeds
//! ```
//!
//! Time is paused. A kubelet restart drops the Tokio runtime, so only checkpoint files and the fakes survive it.

mod api_server;
mod faults;
mod invariants;
mod kubelet;
mod network;
mod restarts;
mod restores;
mod runtime;
mod world;

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::faults::Fault;
use self::kubelet::Kubelet;
use self::network::Plugin;
use self::world::{SharedWorld, World};

const SEEDS: u64 = 30;
const FAULTS_PER_SEED: usize = 25;
/// This is longer than a relist, a grace period and the back-offs of all containers in sequence.
const CONVERGENCE_TIME: Duration = Duration::from_secs(180);
/// How long an idle kubelet is observed. It is long enough to include one relist.
const IDLE_CHECK_TIME: Duration = Duration::from_secs(35);

/// Creates the kubelet's root directory, in memory if possible, because synced checkpoints are slow on a disk.
fn temporary_root() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a temporary directory")
}

/// Runs until a new resize is in progress, or for a second. Resizes are too short for restarts to interrupt by chance.
fn begin_resize(kubelet: &Kubelet, world: &SharedWorld, rng: &mut StdRng) {
    let active = world.lock().pods.iter().find(|(_, pod)| !invariants::has_ended(pod)).map(|(uid, _)| uid.clone());
    let Some(uid) = active else { return };
    faults::resize(&mut world.lock(), &uid, rng);
    for _ in (0..100).take_while(|_| !world.lock().in_flight.contains(&"update_container_resources")) {
        kubelet.run_for(Duration::from_millis(10));
    }
}

/// Injects faults, lets the node converge, restarts the idle kubelet, and deletes all pods.
fn simulate(seed: u64) -> SharedWorld {
    let root = temporary_root();
    let mut rng = StdRng::seed_from_u64(seed);
    let world = World::new(seed);
    // These faults include no store restore, so no CNI plugin may cause a sandbox to be replaced as stale.
    world.lock().network.plugin = match seed % 3 {
        0 => Plugin::HostLocal,
        1 => Plugin::Whereabouts,
        _ => Plugin::Calico,
    };
    faults::create_pod(&mut world.lock(), &mut rng);
    faults::create_pod(&mut world.lock(), &mut rng);
    let mut kubelet = Kubelet::start(&world, kubelet::settings(root.path()));
    let steps_clock = seed % 2 == 1;
    for _ in 0..FAULTS_PER_SEED {
        kubelet.run_for(faults::random_pause(&mut rng));
        if rng.random_bool(0.15) {
            if rng.random_bool(0.2) {
                begin_resize(&kubelet, &world, &mut rng);
            }
            kubelet = kubelet.restart(faults::random_pause(&mut rng), |world| {
                if rng.random_bool(0.5) {
                    faults::inject(world, &mut rng);
                } else if rng.random_bool(0.2) {
                    faults::reboot(world);
                }
                if steps_clock && rng.random_bool(0.5) {
                    faults::step_clock(world, &mut rng);
                }
            });
        } else if steps_clock && rng.random_bool(0.15) {
            faults::step_clock(&mut world.lock(), &mut rng);
        } else {
            faults::inject(&mut world.lock(), &mut rng);
        }
    }
    kubelet.run_for(CONVERGENCE_TIME);
    invariants::check_converged(&mut world.lock());

    world.lock().expects_idle = true;
    kubelet = kubelet.restart(Duration::ZERO, |_| {});
    kubelet.run_for(IDLE_CHECK_TIME);
    invariants::check_converged(&mut world.lock());
    world.lock().expects_idle = false;

    let remaining = Vec::from_iter(world.lock().pods.keys().cloned());
    remaining.iter().for_each(|uid| faults::delete(&mut world.lock(), uid));
    kubelet.run_for(IDLE_CHECK_TIME);
    invariants::check_cleaned_up(&mut world.lock(), &kubelet.leftover_pod_state());
    world
}

#[test]
fn seeds() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let (single, count) = (number("COXSWAIN_SEED"), number("COXSWAIN_SEEDS").unwrap_or(SEEDS));
    let (mut happened, mut failures) = (BTreeSet::new(), Vec::new());
    for seed in single.map_or(0..count, |seed| seed..seed + 1) {
        let world = simulate(seed);
        let mut world = world.lock();
        if single.is_some() {
            println!("{}", world.history.join("\n"));
        }
        failures.extend(world.violation.take().map(|violation| format!("COXSWAIN_SEED={seed}: {violation}")));
        happened.append(&mut world.faults);
    }
    assert!(failures.is_empty(), "replay a seed to see its history:\n{}", failures.join("\n"));
    if single.is_none() && count >= SEEDS {
        let missing = Vec::from_iter(Fault::ALL.iter().filter(|fault| !happened.contains(fault)));
        assert!(missing.is_empty(), "faults that never happened: {missing:?}");
    }
}

#[test]
fn a_seed_replays_the_same_history() {
    let [first, second] = [1, 1].map(simulate);
    assert_eq!(first.lock().history, second.lock().history);
}
