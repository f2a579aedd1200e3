//! A seeded simulation of one pod under faults. Plans are carried out step by step on a model of the runtime, as the
//! kubelet's worker does, while containers exit, probes fail, sandboxes are lost, and the kubelet or its machine
//! restarts.
//!
//! `COXSWAIN_SEED=7 cargo test -p podsync --test simulation` prints the history of one seed. `COXSWAIN_SEEDS` sets how
//! many to run.

mod faults;
mod invariants;
mod node;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use node::Node;

const SEEDS: u64 = 1_000;
const STORMY_TICKS: u32 = 120;
/// Longer than the back-offs of all containers in sequence.
const CALM_SECONDS: u32 = 2_400;

fn life(node: &mut Node, rng: &mut StdRng) -> Result<(), String> {
    let rate = rng.random_range(0.02..0.3);
    for _ in 0..STORMY_TICKS {
        node.tick();
        match () {
            () if rng.random_bool(rate) => faults::strike(node, rng),
            () if rng.random_bool(0.2) => faults::let_init_succeed(node),
            () => node.progress(rng)?,
        }
        // Several faults can happen between two syncs.
        if rng.random_bool(0.8) {
            node.sync()?;
        }
    }
    (node.is_cut_off, node.obstacle) = (false, None);
    settle(node, rng)?;
    invariants::at_rest(node)?;
    node.delete();
    settle(node, rng)?;
    invariants::at_the_end(node)
}

/// Runs until no operation is in progress and no timer is pending.
fn settle(node: &mut Node, rng: &mut StdRng) -> Result<(), String> {
    let end = node.now + jiff::SignedDuration::from_secs(CALM_SECONDS.into());
    while node.now < end {
        node.tick();
        faults::let_init_succeed(node);
        node.progress(rng)?;
        let wake_at = node.sync()?;
        match wake_at {
            _ if node.is_busy() || node.running_init().is_some() => {}
            Some(at) => node.now = node.now.max(at),
            None => return Ok(()),
        }
    }
    Err("it never comes to rest".to_owned())
}

#[test]
fn invariants_hold_under_faults() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let seeds = number("COXSWAIN_SEED").map_or(0..number("COXSWAIN_SEEDS").unwrap_or(SEEDS), |seed| seed..seed + 1);
    let mut failures = Vec::new();
    for seed in seeds {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut node = Node::new(faults::pod(&mut rng));
        if let Err(broken) = life(&mut node, &mut rng) {
            failures.push((node.story.len(), format!("seed {seed}: {broken}"), node.story));
        }
    }
    failures.sort();
    let all = Vec::from_iter(failures.iter().map(|(_, line, _)| line.as_str())).join("\n");
    assert!(failures.is_empty(), "{all}\nthe shortest:\n{}", failures[0].2.join("\n"));
}
