//! Compares our control plane with upstream's.
//!
//! Every round of a scenario gets a new control plane, only one runs at a time, and the side that goes first
//! alternates. Both sides get the same requests, and the same flags except for those in the `setup` line.
//! Separately connected nodes use protobuf, and the benchmark's own client uses JSON.

mod api_scenarios;
mod crd_set;
mod meter;
mod node_scenarios;
pub(crate) mod operator_scenarios;
mod pod_scenarios;
mod report;
pub mod steady;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::LocalBoxFuture;
use serde::Serialize;
use serde_json::json;

use self::crd_set::CrdSet;
use self::report::{Comparison, Figures, Row};
use crate::control_plane::Daemon::{self, ApiServer, ControllerManager, Store};
use crate::control_plane::{ControlPlane, Distribution, MAX_PODS_PER_NODE, Options, positive};
use crate::interrupts::run_until_signal;

/// Flags for both sides.
const SHARED_FLAGS: &[(Daemon, &str)] = &[
    (Store, "--quota-backend-bytes=8589934592"),
    // Without client rate limits, the default concurrency would turn bursts into 429 responses.
    (ApiServer, "--max-requests-inflight=3000"),
    (ApiServer, "--max-mutating-requests-inflight=1000"),
    // Our default; upstream's is 5.
    (ControllerManager, "--concurrent-replicaset-syncs=64"),
    // Nodes that send no heartbeats (see `NO_HEARTBEATS`) must not be marked as unreachable.
    (ControllerManager, "--node-monitor-grace-period=48h"),
];
/// A Lease renewal interval that turns heartbeats off. Their fixed load would cost the slower control plane more.
const NO_HEARTBEATS: u64 = 24 * 60 * 60;

/// Compare Coxswain's control plane with upstream's
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// Directory with etcd (3.5.13 or later), kube-apiserver, kube-controller-manager and kube-scheduler, or with
    /// another build of Coxswain. Without it, only --bin is measured
    #[arg(long, value_name = "DIR")]
    peer: Option<PathBuf>,
    /// Gateway API's HTTPRoute CRD (default: httproutes.yaml in the peer directory)
    #[arg(long, value_name = "FILE")]
    crd: Option<PathBuf>,
    /// Directory with YAML files of operators' CRDs, including cert-manager's Certificate. Without it, the rows from
    /// crd-create on are not measured
    #[arg(long, value_name = "DIR")]
    crd_dir: Option<PathBuf>,
    /// Stop the daemons with SIGTERM instead of SIGKILL, so that instrumented builds can write their profiles
    #[arg(long)]
    graceful_stop: bool,
    #[command(flatten)]
    options: Options,
    /// Comma-separated rows to measure (default: all)
    #[arg(long, value_name = "ROW", value_delimiter = ',')]
    only: Vec<Row>,
    /// Write an SVG chart of the ratios to this file
    #[arg(long, value_name = "FILE", requires = "peer")]
    chart: Option<PathBuf>,
    /// Timeout for one round of one scenario
    #[arg(long, default_value_t = 1_800, value_parser = positive::<u64>())]
    timeout_seconds: u64,
    #[command(flatten)]
    sizes: Sizes,
}

#[derive(Debug, Serialize, clap::Args)]
struct Sizes {
    /// Number of rounds on each side
    #[arg(long, default_value_t = 3, value_parser = positive::<usize>())]
    rounds: usize,
    /// Number of pods to create, list and schedule
    #[arg(long, default_value_t = 10_000, value_parser = positive::<usize>())]
    pods: usize,
    /// Number of nodes for scheduling, preemption (one preemptor per node) and rollout
    #[arg(long, default_value_t = 1_000, value_parser = positive::<usize>())]
    nodes: usize,
    /// Number of separately connected nodes for lease-renewal, node-memory and watch-event
    #[arg(long, default_value_t = 1_000, value_parser = positive::<usize>())]
    connected_nodes: usize,
    /// How long Lease renewals are measured
    #[arg(long, default_value_t = 60, value_parser = positive::<u64>())]
    lease_seconds: u64,
    /// Number of server-side applies and of HTTPRoute creates
    #[arg(long, default_value_t = 5_000, value_parser = positive::<usize>())]
    writes: usize,
    /// Number of watchers for watch-fan-out
    #[arg(long, default_value_t = 1_000, value_parser = positive::<usize>())]
    watchers: usize,
    /// Number of Deployments to roll out
    #[arg(long, default_value_t = 1_000, value_parser = positive::<usize>())]
    deployments: usize,
    /// Number of replicas per Deployment
    #[arg(long, default_value_t = 3, value_parser = positive::<usize>())]
    replicas: usize,
    /// Number of CRDs, which are those of --crd-dir repeated under other groups
    #[arg(long, default_value_t = 300, value_parser = positive::<usize>())]
    crds: usize,
    /// Number of Certificates to create and patch
    #[arg(long, default_value_t = 3_000, value_parser = positive::<usize>())]
    custom_resources: usize,
    /// Number of Helm release Secrets, of 100 kB each
    #[arg(long, default_value_t = 1_000, value_parser = positive::<usize>())]
    releases: usize,
    /// How long idle CPU is measured
    #[arg(long, default_value_t = 60, value_parser = positive::<u64>())]
    idle_seconds: u64,
    /// How long daemons are left idle before memory and idle CPU are measured
    #[arg(long, default_value_t = 30, value_parser = positive::<u64>())]
    settle_seconds: u64,
}

impl Flags {
    fn wants(&self, row: Row) -> bool {
        let is_possible = self.crd_dir.is_some() || row < Row::CrdCreate;
        self.only.is_empty() && is_possible || self.only.contains(&row)
    }

    fn wants_any(&self, rows: &[Row]) -> bool {
        rows.iter().any(|row| self.wants(*row))
    }

    fn crd(&self) -> PathBuf {
        self.crd.clone().unwrap_or_else(|| self.peer.as_ref().unwrap_or(&self.options.bin).join("httproutes.yaml"))
    }

    fn validate(&self) -> Result<()> {
        let Sizes { pods, nodes, deployments, replicas, .. } = self.sizes;
        // A rollout adds a quarter of the replicas, rounded up.
        for (row, pods) in [(Row::Scheduling, pods), (Row::Rollout, deployments * (replicas + replicas.div_ceil(4)))] {
            ensure!(!self.wants(row) || pods < nodes * MAX_PODS_PER_NODE, "{pods} pods do not fit on --nodes={nodes}");
        }
        ensure!(
            !self.wants(Row::Httproute) || self.crd().is_file(),
            "{} is missing: copy config/crd/standard/gateway.networking.k8s.io_httproutes.yaml there from a \
             Gateway API release, or select other rows with --only",
            self.crd().display()
        );
        if self.wants_any(OPERATOR_ROWS) || self.wants_any(SPREAD_ROWS) {
            let set = CrdSet::read(self.crd_dir.as_deref().context("the selected rows need --crd-dir")?)?;
            ensure!(
                self.sizes.crds >= 2 * set.len(),
                "--crds must be at least twice the {} CRDs in --crd-dir",
                set.len()
            );
        }
        if let Some(chart) = &self.chart {
            let has_directory = std::path::absolute(chart)?.parent().is_some_and(|dir| dir.is_dir());
            ensure!(has_directory && !chart.is_dir(), "--chart: cannot create {}", chart.display());
        }
        Ok(())
    }
}

/// Rows that are measured on the same control plane.
struct Scenario {
    name: &'static str,
    rows: &'static [Row],
    run: for<'a> fn(&'a ControlPlane, &'a Flags) -> LocalBoxFuture<'a, Result<Figures>>,
}

const OPERATOR_ROWS: &[Row] = &[
    Row::CrdCreate,
    Row::CrdFirstWrite,
    Row::CustomCreate,
    Row::CustomStatus,
    Row::LeaderRenewal,
    Row::OpenapiDocument,
    Row::OpenapiReread,
    Row::CrdMemory,
    Row::CrdAnonymousMemory,
    Row::SecretCreate,
    Row::HelmUpgrade,
    Row::HelmMemory,
    Row::HelmAnonymousMemory,
];

const SPREAD_ROWS: &[Row] = &[Row::SpreadCreate, Row::SpreadStatus, Row::SpreadSecret];

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "idle",
        rows: &[Row::Start, Row::IdleMemory, Row::IdleAnonymousMemory, Row::IdleCpu],
        run: |plane, flags| Box::pin(api_scenarios::measure_idle(plane, flags)),
    },
    Scenario {
        name: "pods",
        rows: &[
            Row::PodCreate,
            Row::Memory,
            Row::AnonymousMemory,
            Row::ListJson,
            Row::ListProtobuf,
            Row::ListTable,
            Row::WatchFanOut,
        ],
        run: |plane, flags| Box::pin(api_scenarios::measure_pod_requests(plane, flags)),
    },
    Scenario {
        name: "heartbeats",
        rows: &[Row::LeaseRenewal, Row::NodeMemory, Row::NodeAnonymousMemory, Row::LeaseP99],
        run: |plane, flags| Box::pin(node_scenarios::heartbeats(plane, flags)),
    },
    Scenario {
        name: "watch-event",
        rows: &[Row::WatchEvent],
        run: |plane, flags| Box::pin(node_scenarios::watch_events(plane, &flags.sizes)),
    },
    Scenario {
        name: "apply",
        rows: &[Row::Apply],
        run: |plane, flags| Box::pin(api_scenarios::measure_apply(plane, flags)),
    },
    Scenario {
        name: "httproute",
        rows: &[Row::Httproute],
        run: |plane, flags| Box::pin(api_scenarios::http_routes(plane, flags)),
    },
    Scenario {
        name: "scheduling",
        rows: &[Row::Scheduling],
        run: |plane, flags| Box::pin(pod_scenarios::scheduling(plane, &flags.sizes)),
    },
    Scenario {
        name: "preemption",
        rows: &[Row::Preemption],
        run: |plane, flags| Box::pin(pod_scenarios::preemption(plane, &flags.sizes)),
    },
    Scenario {
        name: "rollout",
        rows: &[Row::Rollout],
        run: |plane, flags| Box::pin(pod_scenarios::rollout(plane, &flags.sizes)),
    },
    Scenario {
        name: "operators",
        rows: OPERATOR_ROWS,
        run: |plane, flags| Box::pin(operator_scenarios::measure_operator_load(plane, flags)),
    },
    Scenario {
        name: "spread",
        rows: SPREAD_ROWS,
        run: |plane, flags| Box::pin(operator_scenarios::measure_spread_writes(plane, flags)),
    },
];

/// Prints one JSON line per row. If a scenario fails or loses Events, the others still run and an error is returned at
/// the end.
pub async fn run(flags: Flags) -> Result<()> {
    let mut sides = vec![("ours", Distribution::from_directory(&flags.options.bin)?)];
    if let Some(peer) = &flags.peer {
        sides.push(("peer", Distribution::from_directory(peer)?));
    }
    flags.validate()?;
    let setup = json!({"bench": "setup", "machine": flags.options.check_environment()?, "sizes": flags.sizes,
        "ours": sides[0].1, "peer": sides.get(1).map(|side| &side.1), "options": flags.options,
        "shared_flags": SHARED_FLAGS});
    println!("{setup}");
    run_until_signal(Box::pin(compare_all(&flags, &sides))).await
}

async fn compare_all(flags: &Flags, sides: &[(&str, Distribution)]) -> Result<()> {
    let (mut bars, mut failed, mut lossy) = (Vec::new(), Vec::new(), Vec::new());
    for scenario in SCENARIOS.iter().filter(|scenario| flags.wants_any(scenario.rows)) {
        match run_rounds(scenario, flags, sides).await {
            Ok([ours, peer]) => {
                for &row in scenario.rows.iter().filter(|row| flags.wants(**row)) {
                    let comparison = Comparison::new(row, &ours, &peer);
                    println!("{}", comparison.line());
                    lossy.extend((!comparison.stored_all_events()).then(|| row.name()));
                    bars.extend(comparison.chart_bar(&flags.sizes));
                }
            }
            Err(error) => {
                println!("{}", json!({"bench": scenario.name, "error": format!("{error:#}")}));
                failed.push(scenario.name);
            }
        }
    }
    ensure!(failed.is_empty(), "failed scenarios: {}", failed.join(", "));
    if let (Some(file), Some((_, peer))) = (&flags.chart, sides.get(1)) {
        let title = format!("Coxswain against {}: how many times better", peer.release());
        crate::run::write(file, &crate::chart::ratio_chart(&title, &bars))?;
    }
    ensure!(
        lossy.is_empty(),
        "a side lost Events, and so did less work, in: {}. Lower --deployments or --pods for a fair comparison",
        lossy.join(", ")
    );
    Ok(())
}

async fn run_rounds(scenario: &Scenario, flags: &Flags, sides: &[(&str, Distribution)]) -> Result<[Vec<Figures>; 2]> {
    let mut results = [Vec::new(), Vec::new()];
    for round in 0..flags.sizes.rounds {
        for side in [round % 2, 1 - round % 2].into_iter().filter(|side| *side < sides.len()) {
            let name = format!("{}-{}-{}", scenario.name, sides[side].0, round + 1);
            eprintln!("running {name}");
            let measuring = async {
                let plane = ControlPlane::start(&sides[side].1, &flags.options, &name, SHARED_FLAGS).await?;
                let timeout = Duration::from_secs(flags.timeout_seconds);
                let figures = plane.supervise(timeout, (scenario.run)(&plane, flags)).await?;
                if flags.graceful_stop {
                    plane.stop().await?;
                }
                anyhow::Ok(figures)
            };
            results[side].push(Box::pin(measuring).await.map_err(|error| error.context(name))?);
        }
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn every_row_is_in_one_scenario() {
        let rows: Vec<Row> = SCENARIOS.iter().flat_map(|scenario| scenario.rows).copied().collect();
        assert_eq!(rows, Row::value_variants());
    }
}
