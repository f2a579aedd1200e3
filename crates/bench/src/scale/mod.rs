//! Fills one control plane to upstream's published limits, then rolls out Deployments while its daemons are killed.
//!
//! The daemons keep their default limits, including the store's quota.

mod durability;
mod faults;
mod latency;
mod report;
mod sampler;
mod workload;

use std::cell::{Cell, RefCell};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::FutureExt;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use self::durability::Acknowledged;
use self::report::Record;
use crate::control_plane::{
    ControlPlane, Daemon, Directories, Distribution, MAX_PODS_PER_NODE, PerDaemon, positive, rounded,
};
use crate::interrupts::unless_stopped;

/// Upstream's limit for one namespace.
const PODS_PER_NAMESPACE: usize = 3_000;

/// Run a large cluster of hollow nodes through rollouts and daemon kills; fails if a check does
#[derive(Debug, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    directories: Directories,
    /// Run the control plane in this directory instead, such as upstream's with etcd
    #[arg(long, value_name = "DIR")]
    peer: Option<PathBuf>,
    /// Timeout for filling the cluster, and again for finishing the last rollouts
    #[arg(long, default_value_t = 3_600, value_parser = positive::<u64>())]
    timeout_seconds: u64,
    #[command(flatten)]
    sizes: Sizes,
}

#[derive(Debug, Serialize, clap::Args)]
struct Sizes {
    /// Number of hollow nodes
    #[arg(long, default_value_t = 5_000, value_parser = positive::<usize>())]
    nodes: usize,
    /// Number of pods, rounded up to whole Deployments
    #[arg(long, default_value_t = 150_000, value_parser = positive::<usize>())]
    pods: usize,
    /// Number of Services; each selects the pods of one Deployment
    #[arg(long, default_value_t = 10_000)]
    services: usize,
    /// Number of replicas per Deployment
    #[arg(long, default_value_t = 15, value_parser = positive::<usize>())]
    replicas: usize,
    /// Duration of the rollouts. The kills are in the first third, and memory must be flat for the rest
    #[arg(long, default_value_t = 1_800, value_parser = positive::<u64>())]
    seconds: u64,
    /// Pods to replace per second
    #[arg(long, default_value_t = 50, value_parser = positive::<u32>())]
    rate: u32,
    /// Interval between samples of memory, CPU and store size
    #[arg(long, default_value_t = 10, value_parser = positive::<u64>())]
    sample_seconds: u64,
    /// How long latencies remain excluded after the first successful write that follows a kill
    #[arg(long, default_value_t = 30, value_parser = positive::<u64>())]
    recovery_seconds: u64,
}

impl Sizes {
    fn deployments(&self) -> usize {
        self.pods.div_ceil(self.replicas)
    }

    fn namespaces(&self) -> usize {
        self.pods.div_ceil(PODS_PER_NAMESPACE)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Phase {
    Nodes,
    Pods,
    Rollouts,
    Verify,
}

/// State shared by the tasks of a run, which all run on one thread.
struct Run<'a> {
    plane: ControlPlane,
    sizes: &'a Sizes,
    started: Instant,
    phase: Cell<Phase>,
    acknowledged: RefCell<Acknowledged>,
    record: RefCell<Record>,
}

impl Run<'_> {
    /// Returns the seconds since the control plane became ready.
    fn now(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    fn enter(&self, phase: Phase) {
        self.phase.set(phase);
        println!("{}", json!({"bench": "phase", "phase": phase, "at_seconds": rounded(self.now())}));
    }
}

/// Prints samples as JSON lines while it runs, then one line per check. Returns an error if any check fails.
pub async fn run(flags: Flags) -> Result<()> {
    let sizes = &flags.sizes;
    let (pods, nodes) = (sizes.deployments() * sizes.replicas, sizes.nodes);
    ensure!(
        pods + pods / 4 < nodes * MAX_PODS_PER_NODE,
        "{pods} pods and their rollouts do not fit on --nodes={nodes}"
    );
    let distribution = Distribution::examine(flags.peer.as_ref().unwrap_or(&flags.directories.bin))?;
    let machine = flags.directories.examine()?;
    println!("{}", json!({"bench": "setup", "machine": machine, "sizes": sizes, "daemons": distribution}));
    unless_stopped(Box::pin(measure(&flags, &distribution))).await
}

async fn measure(flags: &Flags, distribution: &Distribution) -> Result<()> {
    let plane = Box::pin(ControlPlane::start(distribution, &flags.directories, "scale", &[])).await?;
    let record = Record { quota_bytes: plane.store_quota_bytes().await?, ..Record::default() };
    let run = Run {
        plane,
        sizes: &flags.sizes,
        started: Instant::now(),
        phase: Cell::new(Phase::Nodes),
        acknowledged: RefCell::default(),
        record: record.into(),
    };
    let outcome = tokio::select! {
        result = Box::pin(phases(&run, Duration::from_secs(flags.timeout_seconds))) => result,
        failed = Box::pin(sampler::run(&run)) => failed,
        failed = faults::supervise(&run) => failed,
    };
    // An aborted run still reports what it has measured.
    let checks = run.record.borrow().checks();
    checks.iter().for_each(|line| println!("{line}"));
    println!("{}", log_lines(&run.plane)?);
    outcome?;
    let failed = checks.iter().filter(|line| line["ok"] == false).filter_map(|line| line["bench"].as_str());
    let mut failed: Vec<_> = failed.collect();
    failed.dedup();
    ensure!(failed.is_empty(), "failed checks: {}", failed.join(", "));
    Ok(())
}

async fn phases(run: &Run<'_>, limit: Duration) -> Result<()> {
    timeout(limit, workload::fill(run)).await.context("timed out filling the cluster")??;
    run.enter(Phase::Rollouts);
    let duration = Duration::from_secs(run.sizes.seconds);
    run.record.borrow_mut().window = run.now()..run.now() + duration.as_secs_f64();
    let load = async {
        tokio::try_join!(workload::run(run).map(Ok), Box::pin(faults::kill_daemons(run)))?;
        run.enter(Phase::Verify);
        workload::finish_rollouts(run).await
    };
    let finished = timeout(duration + limit, Box::pin(load)).await.context("timed out finishing the rollouts");
    // A lost Deployment is one reason why rollouts would not finish.
    let verified = timeout(limit, durability::verify(run)).await.context("timed out verifying the writes");
    finished?.and(verified?)
}

fn log_lines(plane: &ControlPlane) -> Result<Value> {
    let count = |daemon| {
        let mut lines = BufReader::new(std::fs::File::open(plane.log(daemon))?).split(b'\n');
        Ok((daemon, lines.try_fold(0, |count, line| line.map(|_| count + 1))?))
    };
    let lines: Result<PerDaemon<u64>> = Daemon::ALL.into_iter().map(count).collect();
    Ok(json!({"bench": "logs", "lines": lines.context("cannot read a daemon's log")?}))
}
