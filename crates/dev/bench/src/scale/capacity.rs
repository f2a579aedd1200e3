//! Finds the most nodes that a control plane sustains, by growing one cluster until a step fails.
//!
//! A step runs rollouts twice. The first period judges latencies and Events, and the second the recovery from kills.
//! Events are not judged during kills, because upstream's recorders discard them on server errors at any size. Memory
//! is only reported, because a step is too short for Events to expire.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde_json::{Value, json};

use super::report::{RunMeasurements, require_passed};
use super::{Churn, ScaleRun, Settings, churn, faults, fill};
use crate::control_plane::{Distribution, MAX_PODS_PER_NODE, Options, SECOND, positive, rounded};
use crate::interrupts::run_until_signal;

/// Find the most nodes that each side sustains, by growing one cluster per side until a step fails
#[derive(Debug, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    options: Options,
    /// Directory with the other side's control plane, such as upstream's with etcd
    #[arg(long, value_name = "DIR")]
    peer: Option<PathBuf>,
    /// Measure only this side
    #[arg(long, value_name = "SIDE", value_parser = ["ours", "peer"], requires_if("peer", "peer"))]
    only: Option<String>,
    #[command(flatten)]
    sizes: Sizes,
}

#[derive(Debug, Serialize, clap::Args)]
struct Sizes {
    /// Increasing numbers of nodes to try with --bin
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "500,1000,2000,3000,4000,5000", value_parser = positive::<usize>())]
    steps: Vec<usize>,
    /// Increasing numbers of nodes to try with --peer
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "100,200,400,600,800,1000", value_parser = positive::<usize>())]
    peer_steps: Vec<usize>,
    /// Number of pods per node
    #[arg(long, default_value_t = 30, value_parser = positive::<usize>())]
    pods_per_node: usize,
    /// Number of Services, at every size
    #[arg(long, default_value_t = 200)]
    services: usize,
    /// Pods to replace per second, at every size. The slower side must manage it in a small cluster
    #[arg(long, default_value_t = 2, value_parser = positive::<u32>())]
    rate: u32,
    /// Duration of each step's rollouts before the kills
    #[arg(long, default_value_t = 60, value_parser = positive::<u64>())]
    seconds: u64,
    /// How often a step is tried if only latencies fail. In a short step, one slow request can decide the p99
    #[arg(long, default_value_t = 2, value_parser = positive::<usize>())]
    attempts: usize,
    #[command(flatten)]
    #[serde(flatten)]
    settings: Settings,
}

#[derive(Default, Serialize)]
struct CapacityResult {
    sustained_nodes: Option<usize>,
    /// Null if every step passed, which makes `sustained_nodes` a lower bound.
    failed_nodes: Option<usize>,
    reason: Option<String>,
    /// Memory, CPU and recovery times of the largest step that passed.
    sustained: Value,
}

/// Prints the checks of each step, and a `capacity` line at the end.
///
/// # Errors
///
/// Fails if the flags are invalid, a control plane does not start, or a side does not sustain its first step.
pub async fn run(flags: Flags) -> Result<()> {
    let Sizes { steps, peer_steps, pods_per_node, settings, seconds, .. } = &flags.sizes;
    ensure!(pods_per_node + pods_per_node / 4 < MAX_PODS_PER_NODE, "--pods-per-node leaves no room for rollouts");
    ensure!(*seconds >= 3 * settings.sample_seconds, "--seconds must be at least three times --sample-seconds");
    let mut sides = Vec::new();
    for (side, dir, steps) in [("ours", Some(&flags.options.bin), steps), ("peer", flags.peer.as_ref(), peer_steps)] {
        ensure!(steps.is_sorted_by(|a, b| a < b), "the steps must increase, but are {steps:?}");
        if let Some(dir) = dir.filter(|_| flags.only.as_ref().is_none_or(|only| only == side)) {
            sides.push((side, Distribution::from_directory(dir)?, steps));
        }
    }
    let machine = flags.options.check_environment()?;
    println!("{}", json!({"bench": "setup", "machine": machine, "sizes": flags.sizes, "options": flags.options}));
    run_until_signal(Box::pin(async {
        let (mut line, mut failed) = (json!({"bench": "capacity"}), Vec::new());
        for (side, distribution, steps) in &sides {
            println!("{}", json!({"bench": "side", "side": side, "daemons": distribution}));
            let outcome = Box::pin(find_capacity(&flags, side, distribution, steps)).await.context(*side)?;
            failed.extend(outcome.sustained_nodes.is_none().then_some(*side));
            line[side] = json!(outcome);
        }
        println!("{}", with_ratios(line));
        ensure!(failed.is_empty(), "the first step was not sustained by: {}", failed.join(", "));
        Ok(())
    }))
    .await
}

/// Adds the capacity ratios. The peer's limit lies between two steps, so only the ratio to its failed step is certain.
fn with_ratios(mut line: Value) -> Value {
    for (name, field) in [("ratio", "sustained_nodes"), ("ratio_at_least", "failed_nodes")] {
        let both = line["ours"]["sustained_nodes"].as_f64().zip(line["peer"][field].as_f64());
        line[name] = both.map(|(ours, peer)| rounded(ours / peer)).into();
    }
    line
}

async fn find_capacity(
    flags: &Flags,
    side: &str,
    distribution: &Distribution,
    steps: &[usize],
) -> Result<CapacityResult> {
    let run = ScaleRun::start(distribution, &flags.options, &flags.sizes.settings, &format!("capacity-{side}")).await?;
    let mut outcome = CapacityResult::default();
    for &nodes in steps {
        let result = run.run_monitored(Box::pin(run_step(&run, &flags.sizes, nodes))).await;
        let (reason, summary) = (result.err().map(|error| format!("{error:#}")), run.record.borrow().summary());
        let line = json!({"bench": "step", "side": side, "nodes": nodes, "summary": summary, "reason": reason,
            "ok": reason.is_none()});
        println!("{line}");
        if reason.is_some() {
            return Ok(CapacityResult { failed_nodes: Some(nodes), reason, ..outcome });
        }
        (outcome.sustained_nodes, outcome.sustained) = (Some(nodes), summary);
    }
    Ok(outcome)
}

async fn run_step(run: &ScaleRun<'_>, sizes: &Sizes, nodes: usize) -> Result<()> {
    let reset = || {
        run.record.replace_with(|old| RunMeasurements { quota_bytes: old.quota_bytes, ..RunMeasurements::default() })
    };
    reset();
    fill::grow(run, nodes, nodes * sizes.pods_per_node, sizes.services).await?;
    // Pods are listed rarely, because that fixed load would cost the slower of the two control planes a larger share.
    let ends_early = !sizes.settings.keep_going;
    let plan = |duration, kills| Churn { duration, rate: sizes.rate, list_period: 10 * SECOND, kills, ends_early };
    // This period never ends early, because that would fail the step before its remaining attempts.
    let steady = Churn { ends_early: false, ..plan(Duration::from_secs(sizes.seconds), Vec::new()) };
    let mut checks = run_and_check(run, &steady, |_| true).await?;
    for _ in 1..sizes.attempts {
        if only_latency_failed(&checks) {
            eprintln!("{nodes} nodes missed a latency objective; trying again");
            reset();
            checks = run_and_check(run, &steady, |_| true).await?;
        }
    }
    require_passed(&checks)?;
    if sizes.settings.no_kills {
        return Ok(());
    }
    let (mut record, kills) =
        (reset(), plan(Duration::ZERO, faults::kill_schedule(run, Duration::ZERO, Duration::ZERO)));
    let checks = run_and_check(run, &kills, |line| !is_latency(line) && line["bench"] != "events").await;
    // The summary has the memory and CPU use of the first period.
    record.kills = run.record.take().kills;
    run.record.replace(record);
    require_passed(&checks?)
}

/// Runs one period of rollouts, and prints and returns the checks that apply to it.
async fn run_and_check(run: &ScaleRun<'_>, plan: &Churn, applies: fn(&Value) -> bool) -> Result<Vec<Value>> {
    let result = Box::pin(churn::run(run, plan)).await;
    let checks: Vec<_> = run.record.borrow().checks().into_iter().filter(applies).collect();
    checks.iter().for_each(|line| println!("{line}"));
    result.map(|()| checks)
}

fn is_latency(check: &Value) -> bool {
    check["bench"] == "client-latency" || check["bench"] == "server-latency"
}

fn only_latency_failed(checks: &[Value]) -> bool {
    let mut failed = checks.iter().filter(|line| line["ok"] == false).peekable();
    failed.peek().is_some() && failed.all(is_latency)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certain_ratio_needs_a_step_that_the_peer_failed() {
        let ratios = |peer: Value| {
            let line = with_ratios(json!({"ours": {"sustained_nodes": 2000}, "peer": peer}));
            [line["ratio"].as_f64(), line["ratio_at_least"].as_f64()]
        };
        assert_eq!(ratios(json!({"sustained_nodes": 200, "failed_nodes": 400})), [Some(10.0), Some(5.0)]);
        assert_eq!(ratios(json!({"sustained_nodes": 200})), [Some(10.0), None]);
        assert_eq!(ratios(Value::Null), [None, None]);
    }

    #[test]
    fn a_lost_write_gets_no_second_attempt() {
        let retries = |latency: bool, durability: bool| {
            only_latency_failed(&[
                json!({"bench": "client-latency", "ok": latency}),
                json!({"bench": "durability", "ok": durability}),
            ])
        };
        assert_eq!([retries(false, true), retries(false, false), retries(true, true)], [true, false, false]);
    }
}
