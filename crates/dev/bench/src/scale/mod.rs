//! Fills one control plane to upstream's published limits, then rolls out Deployments while its daemons are killed.
//!
//! The daemons keep their default limits, except for the store's quota and the lifetime of Events.

pub mod capacity;
mod churn;
mod durability;
mod events;
mod faults;
mod fill;
mod latency;
mod report;
mod sampler;
mod saved;
mod workload;

use std::cell::{Cell, RefCell};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use self::durability::AcknowledgedWrites;
use self::report::{RunMeasurements, require_passed};
use crate::control_plane::{
    ControlPlane, Daemon, Distribution, MAX_PODS_PER_NODE, NodeMode, Options, PerDaemon, PodShape, SECOND, positive,
    rounded,
};
use crate::interrupts::run_until_signal;

/// The app of the pods whose startup is timed.
const STARTUP_APP: &str = "startup";
const MINIMAL_LOAD_MEMORY_LIMIT_MIB: u32 = 3 * 1024;
const MIN_EVENT_TTL_SECONDS: i64 = 60;

/// Run a large cluster of hollow nodes through rollouts and daemon kills; fails if a check does
#[derive(Debug, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    options: Options,
    /// Run the control plane in this directory instead, such as upstream's with etcd
    #[arg(long, value_name = "DIR")]
    peer: Option<PathBuf>,
    /// Limit for the daemons' total RSS (default: 3072 with minimal pods on shared nodes, otherwise none)
    #[arg(long, value_name = "MIB", value_parser = positive::<u32>())]
    memory_limit_mib: Option<u32>,
    /// Only fill the cluster, and save its store in this new or empty directory
    #[arg(long, value_name = "DIR", conflicts_with = "from_store")]
    save_store: Option<PathBuf>,
    /// Start from a copy of a saved store instead of filling the cluster. The sizes must be those that it was saved with
    #[arg(long, value_name = "DIR")]
    from_store: Option<PathBuf>,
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
    /// Duration of the rollouts. The kills are in the first third, and memory must be flat once Events expire
    #[arg(long, default_value_t = 1_800, value_parser = positive::<u64>())]
    seconds: u64,
    /// Pods to replace per second
    #[arg(long, default_value_t = 20, value_parser = positive::<u32>())]
    rate: u32,
    #[command(flatten)]
    #[serde(flatten)]
    settings: Settings,
}

// The flags that `scale` and `capacity` share. A doc comment would replace their descriptions in --help.
#[derive(Debug, Serialize, clap::Args)]
struct Settings {
    /// Number of replicas per Deployment
    #[arg(long, default_value_t = 15, value_parser = positive::<usize>())]
    replicas: usize,
    /// Timeout for filling the cluster. Filling stops as soon as its rate shows that it cannot finish in time
    #[arg(long, default_value_t = 7_200, value_parser = positive::<u64>())]
    timeout_seconds: u64,
    /// How long the API server keeps Events
    #[arg(long = "event-ttl", value_name = "DURATION", default_value = "5m", value_parser = event_ttl)]
    event_ttl_seconds: u64,
    /// Quota of each store
    #[arg(long, default_value_t = 8, value_parser = positive::<u64>())]
    quota_gib: u64,
    /// Do not kill the stores and the API server
    #[arg(long)]
    no_kills: bool,
    /// Continue the rollouts even if the run can no longer pass
    #[arg(long)]
    keep_going: bool,
    /// Interval between samples of memory, CPU and store size
    #[arg(long, default_value_t = 10, value_parser = positive::<u64>())]
    sample_seconds: u64,
    /// How long latencies remain excluded after a kill, once writes succeed and the nodes are back
    #[arg(long, default_value_t = 30, value_parser = positive::<u64>())]
    recovery_seconds: u64,
}

fn event_ttl(text: &str) -> Result<u64> {
    let seconds = text.parse::<jiff::SignedDuration>().context("expected a duration such as 5m")?.as_secs();
    ensure!(seconds >= MIN_EVENT_TTL_SECONDS, "must be at least {MIN_EVENT_TTL_SECONDS}s");
    Ok(seconds.unsigned_abs())
}

/// The plan for one period of rollouts.
struct Churn {
    duration: Duration,
    /// Pods to replace per second.
    rate: u32,
    /// Interval between lists of a namespace's pods.
    list_period: Duration,
    /// The daemons to kill, each with its earliest time.
    kills: Vec<(Daemon, Duration)>,
    /// Whether to fail as soon as the checks can no longer pass.
    ends_early: bool,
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
struct ScaleRun<'a> {
    plane: ControlPlane,
    settings: &'a Settings,
    /// The number of each Deployment's namespace.
    namespaces: RefCell<Vec<usize>>,
    filled_pods: Cell<usize>,
    started_rollouts: Cell<usize>,
    started: Instant,
    phase: Cell<Phase>,
    acknowledged: RefCell<AcknowledgedWrites>,
    record: RefCell<RunMeasurements>,
}

impl<'a> ScaleRun<'a> {
    async fn start(distribution: &Distribution, options: &Options, settings: &'a Settings, name: &str) -> Result<Self> {
        Self::start_from(None, distribution, options, settings, name).await
    }

    async fn start_from(
        saved: Option<&Path>,
        distribution: &Distribution,
        options: &Options,
        settings: &'a Settings,
        name: &str,
    ) -> Result<Self> {
        let quota = format!("--quota-backend-bytes={}", settings.quota_gib << 30);
        let ttl = format!("--event-ttl={}s", settings.event_ttl_seconds);
        let flags = [(Daemon::Store, quota.as_str()), (Daemon::ApiServer, ttl.as_str())];
        let plane = Box::pin(ControlPlane::start_from(saved, distribution, options, name, &flags)).await?;
        let record = RunMeasurements { quota_bytes: plane.store_quota_bytes().await?, ..RunMeasurements::default() };
        Ok(Self {
            plane,
            settings,
            namespaces: RefCell::default(),
            filled_pods: Cell::default(),
            started_rollouts: Cell::default(),
            started: Instant::now(),
            phase: Cell::new(Phase::Nodes),
            acknowledged: RefCell::default(),
            record: record.into(),
        })
    }

    /// Runs `work` while sampling the daemons, restarting those that exit, and watching for NotReady nodes.
    async fn run_monitored(&self, work: impl Future<Output = Result<()>>) -> Result<()> {
        tokio::select! {
            result = work => result,
            failed = Box::pin(sampler::run(self)) => failed,
            failed = Box::pin(faults::watch_nodes(self)) => failed,
            failed = faults::supervise(self) => failed,
        }
    }

    fn deployments(&self) -> usize {
        self.namespaces.borrow().len()
    }

    fn namespace_of(&self, deployment: usize) -> usize {
        self.namespaces.borrow()[deployment]
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.settings.timeout_seconds)
    }

    /// Returns the seconds since the control plane became ready.
    fn now(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    fn enter_phase(&self, phase: Phase) {
        self.phase.set(phase);
        println!("{}", json!({"bench": "phase", "phase": phase, "at_seconds": rounded(self.now())}));
    }
}

/// Prints samples as JSON lines while it runs, then one line per check and a summary. Returns an error if
/// any check fails.
pub async fn run(flags: Flags) -> Result<()> {
    let sizes = &flags.sizes;
    let (pods, nodes) = (sizes.pods.next_multiple_of(sizes.settings.replicas), sizes.nodes);
    ensure!(
        pods + pods / 4 < nodes * MAX_PODS_PER_NODE,
        "{pods} pods and their rollouts do not fit on --nodes={nodes}"
    );
    let distribution = Distribution::from_directory(flags.peer.as_ref().unwrap_or(&flags.options.bin))?;
    let machine = flags.options.check_environment()?;
    let setup = json!({"bench": "setup", "machine": machine, "sizes": sizes, "options": flags.options,
        "daemons": distribution});
    println!("{setup}");
    if let Some(dir) = &flags.save_store {
        return run_until_signal(Box::pin(saved::save(&flags, &distribution, dir))).await;
    }
    run_until_signal(Box::pin(measure(&flags, &distribution))).await
}

async fn measure(flags: &Flags, distribution: &Distribution) -> Result<()> {
    let Flags { sizes, options, .. } = flags;
    let run = match &flags.from_store {
        Some(dir) => Box::pin(saved::resume(flags, distribution, dir)).await?,
        None => ScaleRun::start(distribution, options, &sizes.settings, "scale").await?,
    };
    let duration = Duration::from_secs(sizes.seconds);
    let kills = faults::kill_schedule(&run, duration / 10, duration / 5);
    let plan =
        Churn { duration, rate: sizes.rate, list_period: 2 * SECOND, kills, ends_early: !sizes.settings.keep_going };
    let phases = async {
        if flags.from_store.is_none() {
            fill::grow(&run, sizes.nodes, sizes.pods, sizes.services).await?;
        }
        Box::pin(churn::run(&run, &plan)).await
    };
    let outcome = run.run_monitored(Box::pin(phases)).await;

    // An aborted run still reports what it has measured.
    let is_minimal = options.pod_shape == PodShape::Minimal && options.node_mode == NodeMode::Shared;
    let limit = flags.memory_limit_mib.or(is_minimal.then_some(MINIMAL_LOAD_MEMORY_LIMIT_MIB));
    let record = run.record.borrow();
    let mut checks = record.checks();
    checks.extend([record.memory_check(limit), record.memory_growth(sizes.settings.event_ttl_seconds as f64)]);
    checks.iter().for_each(|line| println!("{line}"));
    println!("{}", log_lines(&run.plane)?);
    let (outcome, mut summary) = (outcome.and_then(|()| require_passed(&checks)), record.summary());
    summary["bench"] = "summary".into();
    summary["ok"] = outcome.is_ok().into();
    summary["reason"] = outcome.as_ref().err().map(|error| format!("{error:#}")).into();
    println!("{summary}");
    outcome.with_context(|| format!("{} nodes with {} pods were not sustained", sizes.nodes, sizes.pods))
}

fn log_lines(plane: &ControlPlane) -> Result<Value> {
    let count = |daemon| {
        let mut lines = BufReader::new(std::fs::File::open(plane.log(daemon))?).split(b'\n');
        Ok((daemon, lines.try_fold(0, |count, line| line.map(|_| count + 1))?))
    };
    let lines: Result<PerDaemon<u64>> = plane.daemons().map(count).collect();
    Ok(json!({"bench": "logs", "lines": lines.context("cannot read a daemon's log")?}))
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command};

    use super::*;

    #[test]
    fn the_defaults_of_both_commands_parse() {
        let parses = |command: Command, more: &[&str]| {
            command.try_get_matches_from(["bench", "--bin=x"].iter().chain(more)).is_ok()
        };
        let capacity = || capacity::Flags::augment_args(Command::new("capacity"));
        assert!(parses(Flags::augment_args(Command::new("scale")), &["--hollow-flag", "--token-requests=false"]));
        assert!(parses(capacity(), &["--only=ours"]));
        assert!(!parses(capacity(), &["--only=peer"]));
    }

    #[test]
    fn the_event_ttl_is_a_duration_of_at_least_a_minute() {
        assert_eq!(
            ["5m", "1h", "59s", "-5m", "5"].map(|text| event_ttl(text).ok()),
            [Some(300), Some(3600), None, None, None]
        );
    }
}
