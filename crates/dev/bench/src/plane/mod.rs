//! Benchmarks a whole control plane with hollow nodes on one machine: how many pods per second it creates, schedules
//! and starts.
//!
//! The rows are:
//! - `loads`: each workload of [`scheduling`].
//! - `binding`: the basic workload with nodes that are only objects, as in upstream's `scheduler_perf`.
//! - `deployments`: from the first request for a Deployment until all pods of all of them are available.
//! - `replicasets`: from the start of the controller manager until the pods of existing ReplicaSets are created.
//! - `failover`: from stopping a leader until the standby has acted.
//! - `flood`: the effect of unauthenticated floods on an authenticated client.

mod failover;
mod flood;
mod scheduling;
mod watch;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::api::connection::{ApiRequest, Connection};
use crate::api::server::Server;
use crate::growth::{self, Point};
use crate::interrupts::run_until_signal;
use crate::process::{Process, Usage};
use crate::scheduler::loads::LOADS;

const WRITERS: usize = 128;
/// How long the daemons' idle usage is measured at the end.
const IDLE_PERIOD: Duration = Duration::from_secs(5);
const QUIET_PERIOD: Duration = Duration::from_millis(500);
const CREATED_PODS: &str = "/api/v1/pods?watch=1";
const BOUND_PODS: &str = "/api/v1/pods?watch=1&fieldSelector=spec.nodeName!%3D";
const APPS_API_PATH: &str = "/apis/apps/v1/namespaces/default";
const NAMESPACE: &str = "/api/v1/namespaces/default";

/// Benchmark a control plane with hollow (simulated) nodes
#[derive(Debug, Parser)]
#[command(name = "plane-bench")]
pub struct Flags {
    /// Directory that contains the control-plane binaries and `hollow`
    #[arg(long, value_name = "DIR")]
    bin: PathBuf,
    /// Directory for the store's temporary data
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Comma-separated node counts; each is benchmarked separately
    #[arg(long, value_delimiter = ',', default_value = "100,1000,5000")]
    nodes: Vec<usize>,
    /// Number of Deployments to create at once
    #[arg(long, default_value_t = 1_000)]
    deployments: usize,
    /// Number of replicas per Deployment
    #[arg(long, default_value_t = 10)]
    replicas: usize,
    /// Benchmarks to run: binding, loads (or one workload), deployments, replicasets, failover, flood (default: all)
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Timeout for each benchmark, in seconds
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Fail if a flood raises an authenticated client's p99 latency by this factor or more
    #[arg(long, value_name = "RATIO")]
    max_slowdown: Option<f64>,
    /// Write an SVG chart of time per pod against node count to this file
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
}

type BenchmarkFn = fn(&Flags, usize) -> futures::future::LocalBoxFuture<'_, Result<Value>>;

const ROWS: &[(&str, BenchmarkFn)] = &[
    ("binding", |flags, nodes| Box::pin(scheduling::measure(flags, nodes, &LOADS[0], false))),
    ("deployments", |flags, nodes| Box::pin(deployments(flags, nodes))),
    ("replicasets", |flags, nodes| Box::pin(replica_sets(flags, nodes))),
    ("failover", |flags, nodes| Box::pin(failover::measure(flags, nodes))),
    ("flood", |flags, _| Box::pin(flood::measure(flags))),
];

/// Runs all planned benchmarks. On a termination signal, it cleans up and ends early.
pub async fn run(flags: Flags) -> Result<()> {
    let wanted = |name: &str| flags.only.is_empty() || flags.only.iter().any(|only| only == name);
    for only in &flags.only {
        let mut known = ROWS.iter().map(|(name, _)| *name).chain(LOADS.iter().map(|load| load.name)).chain(["loads"]);
        ensure!(known.any(|name| name == only), "--only: unknown benchmark {only:?}");
    }
    run_until_signal(Box::pin(async {
        let mut points = Vec::new();
        for &nodes in &flags.nodes {
            for (name, row) in ROWS.iter().filter(|(name, _)| wanted(name)) {
                points.extend(report(name, nodes, row(&flags, nodes).await?));
            }
            for load in LOADS.iter().filter(|load| wanted("loads") || wanted(load.name)) {
                points.extend(report(load.name, nodes, scheduling::measure(&flags, nodes, load, true).await?));
            }
        }
        let Some(file) = &flags.chart else { return Ok(()) };
        ensure!(!points.is_empty(), "--chart: no selected benchmark measures pods per second");
        let chart = growth::svg("time of the whole control plane for one pod, in µs", "nodes", &points);
        std::fs::write(file, chart).with_context(|| format!("cannot write {}", file.display()))
    }))
    .await
}

fn report(name: &str, nodes: usize, mut line: Value) -> Option<Point<'_>> {
    (line["bench"], line["nodes"]) = (json!(name), json!(nodes));
    println!("{line}");
    let rate = line["ours"].as_f64().filter(|_| line["unit"] == "pods/s")?;
    Some(Point { name, size: nodes, figure: 1e6 / rate })
}

/// The API server, its store, and nodes.
struct Plane<'a> {
    flags: &'a Flags,
    server: Server,
    connections: Vec<Connection>,
    hollow: Option<Process>,
}

impl<'a> Plane<'a> {
    async fn start(flags: &'a Flags, nodes: usize) -> Result<Plane<'a>> {
        let server = Server::start(&flags.bin, &flags.dir).await?;
        let connections = server.connections(WRITERS).await?;
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        post(&connections[0], &format!("{NAMESPACE}/serviceaccounts"), &account).await?;
        let hollow = server
            .start_daemon(&flags.bin.join("hollow"), &[format!("--nodes={nodes}"), "--prefix=node".to_owned()])?;
        let plane = Plane { flags, server, connections, hollow: Some(hollow) };
        let ready = |node: &Value| node["status"]["allocatable"]["pods"].is_string();
        plane.wait_for_objects("/api/v1/nodes", nodes, ready).await.context("the nodes failed to register")?;
        Ok(plane)
    }

    fn start_daemon(&self, name: &str) -> Result<Process> {
        self.start_daemon_with(name, &["--leader-elect=false"])
    }

    fn start_daemon_with(&self, name: &str, flags: &[&str]) -> Result<Process> {
        let accounts = (name == "kube-controller-manager").then_some("--use-service-account-credentials=true");
        let flags: Vec<String> =
            flags.iter().chain(&accounts).chain(&["--secure-port=0"]).map(ToString::to_string).collect();
        self.server.start_daemon(&self.flags.bin.join(name), &flags)
    }

    /// Waits until a watch has delivered `count` new objects. They are not parsed, to leave the CPU to the daemons.
    async fn wait_for_added(&self, watch: &str, count: usize) -> Result<()> {
        let limit = Duration::from_secs(self.flags.seconds);
        let all = watch::wait_for_added(&self.connections[0], watch, count);
        tokio::time::timeout(limit, all)
            .await
            .with_context(|| format!("timed out after {limit:?} waiting for {watch}"))?
    }

    /// Waits until `count` objects of a collection meet the condition.
    async fn wait_for_objects(&self, path: &str, count: usize, condition: fn(&Value) -> bool) -> Result<()> {
        let limit = Duration::from_secs(self.flags.seconds);
        let all = watch::until(&self.connections[0], path, count, condition);
        tokio::time::timeout(limit, all)
            .await
            .with_context(|| format!("timed out after {limit:?} waiting for {path}"))?
    }

    async fn post_all(&self, path: &str, count: usize, object: impl Fn(usize) -> Value) -> Result<()> {
        let posting = (0..count).map(|n| {
            let (connection, object) = (&self.connections[n % self.connections.len()], object(n));
            async move { post(connection, path, &object).await }
        });
        stream::iter(posting).buffer_unordered(WRITERS).try_collect().await
    }

    /// How many requests the API server has answered, apart from those for Leases.
    async fn request_count(&self) -> Result<f64> {
        let text = self.connections[0].text(ApiRequest::get("/metrics")).await?;
        let counted = text.lines().filter(|line| line.starts_with("apiserver_request_total"));
        let counted =
            counted.filter(|line| !line.contains(r#"resource="leases""#) && !line.contains(r#",resource="""#));
        Ok(counted.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    /// Returns the number of requests once it is stable, because Events are written well after their cause.
    async fn requests_when_idle(&self) -> Result<f64> {
        let (begun, mut before) = (Instant::now(), -1.0);
        loop {
            let now = self.request_count().await?;
            if now <= std::mem::replace(&mut before, now) {
                return Ok(now);
            }
            ensure!(
                begun.elapsed().as_secs() < self.flags.seconds,
                "timed out waiting for the control plane to become idle"
            );
            tokio::time::sleep(QUIET_PERIOD).await;
        }
    }

    /// Creates the Deployments, and waits until all of their pods are available.
    async fn deploy(&self) -> Result<()> {
        let (path, flags) = (format!("{APPS_API_PATH}/deployments"), self.flags);
        self.post_all(&path, flags.deployments, |n| workload(n, flags.replicas)).await?;
        let available = |found: &Value| found["status"]["availableReplicas"] == found["spec"]["replicas"];
        self.wait_for_objects(&path, flags.deployments, available).await
    }

    /// What every process has used so far.
    fn usage(&self, daemons: &[(&'static str, &Process)]) -> Result<UsageByProcess> {
        let mut used = UsageByProcess::from([
            ("kube-apiserver", self.server.usage()?),
            ("kube-store", self.server.store_usage()?),
            ("bench", Usage::of(std::process::id())?),
        ]);
        for (name, process) in daemons.iter().copied().chain(self.hollow.iter().map(|hollow| ("hollow", hollow))) {
            used.insert(name, process.usage()?);
        }
        Ok(used)
    }

    async fn start_phase(&self) -> Result<PhaseStart> {
        Ok(PhaseStart { requests: self.requests_when_idle().await?, used: self.usage(&[])?, at: Instant::now() })
    }

    /// Returns the result of a row that has just ended.
    async fn line(&self, begun: PhaseStart, pods: usize, daemons: &[(&'static str, &Process)]) -> Result<Value> {
        let (seconds, used) = (begun.at.elapsed().as_secs_f64(), self.usage(daemons)?);
        let round = |value: f64| (value * 100.0).round() / 100.0;
        let requests = (self.requests_when_idle().await? - begun.requests) / pods as f64;
        let memory: BTreeMap<_, _> = used.iter().map(|(name, used)| (name, used.peak_memory_bytes >> 20)).collect();
        Ok(json!({
            "pods": pods, "seconds": round(seconds), "ours": (pods as f64 / seconds).round(), "unit": "pods/s",
            "requests_per_pod": round(requests), "cpu_us_per_pod": cpu_us_per_operation(&begun.used, &used, pods), "peak_memory_mib": memory,
        }))
    }
}

type UsageByProcess = BTreeMap<&'static str, Usage>;

struct PhaseStart {
    at: Instant,
    requests: f64,
    used: UsageByProcess,
}

/// Returns each process's CPU time per operation, in microseconds.
fn cpu_us_per_operation(before: &UsageByProcess, after: &UsageByProcess, count: usize) -> BTreeMap<&'static str, u128> {
    let earlier = |name: &str| before.get(name).map_or(Duration::ZERO, |used| used.cpu);
    after.iter().map(|(name, used)| (*name, (used.cpu - earlier(name)).as_micros() / count as u128)).collect()
}

async fn post(connection: &Connection, path: &str, object: &Value) -> Result<()> {
    connection.send(ApiRequest::json(Method::POST, path, object.to_string())).await
}

fn template(app: &str) -> Value {
    let requests = json!({"cpu": "10m", "memory": "32Mi"});
    let container = json!({"name": "main", "image": "main", "resources": {"requests": requests}});
    json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [container], "tolerations": tolerations()}})
}

/// New nodes are tainted until a controller has seen that they are ready, and most rows run no controller.
fn tolerations() -> Value {
    json!([{"operator": "Exists"}])
}

/// A Deployment or a ReplicaSet.
fn workload(n: usize, replicas: usize) -> Value {
    let name = format!("web-{n}");
    let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template(&name)});
    json!({"metadata": {"name": name}, "spec": spec})
}

async fn deployments(flags: &Flags, nodes: usize) -> Result<Value> {
    let plane = Plane::start(flags, nodes).await?;
    let (scheduler, manager) = (plane.start_daemon("kube-scheduler")?, plane.start_daemon("kube-controller-manager")?);
    let daemons = [("kube-scheduler", &scheduler), ("kube-controller-manager", &manager)];
    // Wait until the controllers have finished their work for the new nodes.
    plane.wait_for_objects("/api/v1/nodes", nodes, |node| node["spec"]["taints"].is_null()).await?;
    let mut begun = plane.start_phase().await?;
    begun.used = plane.usage(&daemons)?;
    plane.deploy().await?;
    let mut line = plane.line(begun, flags.deployments * flags.replicas, &daemons).await?;
    let before = plane.usage(&daemons)?;
    tokio::time::sleep(IDLE_PERIOD).await;
    line["cpu_us_per_second_at_rest"] =
        json!(cpu_us_per_operation(&before, &plane.usage(&daemons)?, IDLE_PERIOD.as_secs() as usize));
    Ok(line)
}

async fn replica_sets(flags: &Flags, nodes: usize) -> Result<Value> {
    let (plane, pods) = (Plane::start(flags, nodes).await?, flags.deployments * flags.replicas);
    plane.post_all(&format!("{APPS_API_PATH}/replicasets"), flags.deployments, |n| workload(n, flags.replicas)).await?;
    let begun = plane.start_phase().await?;
    let manager =
        plane.start_daemon_with("kube-controller-manager", &["--leader-elect=false", "--controllers=replicaset"])?;
    plane.wait_for_added(CREATED_PODS, pods).await?;
    plane.line(begun, pods, &[("kube-controller-manager", &manager)]).await
}
