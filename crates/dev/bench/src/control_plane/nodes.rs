//! Starts hollow nodes and reads their counters. Each group of nodes is one `hollow` process.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::watch::Object;
use super::{ControlPlane, Counters, SECOND};
use crate::cluster::free_ports;
use crate::process::Process;

const READY_TIMEOUT: Duration = Duration::from_secs(600);
const STATS_TIMEOUT: Duration = Duration::from_secs(30);
/// Starting nodes fails after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Clone, Copy, PartialEq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum NodeMode {
    /// Each node has its own connection, identity and watches, and uses protobuf, like a kubelet
    Separate,
    /// All nodes share one administrator's connection and one pod watch, and record no Events
    Shared,
}

pub(super) struct HollowNodeGroup {
    pub process: Process,
    nodes: usize,
    /// Only separately connected nodes have counters.
    stats: Option<SocketAddr>,
}

async fn stats(address: SocketAddr) -> Result<Value> {
    let request = async {
        let (mut socket, mut text) = (TcpStream::connect(address).await?, String::new());
        socket.write_all(b"GET /stats HTTP/1.0\r\nHost: hollow\r\n\r\n").await?;
        socket.read_to_string(&mut text).await?;
        anyhow::Ok(serde_json::from_str(text.split_once("\r\n\r\n").context("the response has no body")?.1)?)
    };
    timeout(STATS_TIMEOUT, request).await.context("hollow is overloaded")?.context("cannot read hollow's counters")
}

impl ControlPlane {
    /// Adds nodes in the mode of `--node-mode`.
    pub async fn start_nodes(&self, count: usize, renew_seconds: u64) -> Result<()> {
        self.start_nodes_in(self.options.node_mode, count, renew_seconds).await
    }

    /// Adds hollow nodes named `node-N`, and waits until all nodes are connected, ready and untainted.
    pub async fn start_nodes_in(&self, mode: NodeMode, count: usize, renew_seconds: u64) -> Result<()> {
        let (first, dir) = (self.node_count(), self.dir.path());
        let mut command = Command::new(self.options.hollow_binary()?);
        command.arg("--kubeconfig").arg(dir.join("admin.conf")).arg("--prefix=node");
        command.args([format!("--nodes={count}"), format!("--renew-seconds={renew_seconds}")]);
        command.args((first > 0).then(|| format!("--first-index={first}")));
        let stats = if mode == NodeMode::Separate { free_ports(1)?.pop() } else { None };
        if let Some(address) = stats {
            command.arg("--client-ca-cert-file").arg(dir.join("ca.crt"));
            command.arg("--client-ca-key-file").arg(dir.join("ca.key"));
            command.arg(format!("--stats-address={address}")).args(&self.options.hollow_flag);
        }
        let log = if first == 0 { "hollow.log".to_owned() } else { format!("hollow-{first}.log") };
        let process = Process::start(command, &self.logs.join(log))?;
        self.hollow.borrow_mut().push(HollowNodeGroup { process, nodes: count, stats });
        self.wait_for_nodes().await
    }

    /// Waits until all nodes are connected, ready and untainted.
    pub async fn wait_for_nodes(&self) -> Result<()> {
        let (mut best, mut since, total) = (0, Instant::now(), self.node_count());
        while !self.nodes_are_healthy().await {
            let counters = self.node_counters().await.unwrap_or_default();
            let healthy = counters.get("healthy_nodes");
            let progress = healthy + counters.get("registered_nodes");
            if progress > best {
                (best, since) = (progress, Instant::now());
            }
            ensure!(since.elapsed() < STALL_TIMEOUT, "only {healthy} of {total} nodes have their Lease and watches");
            sleep(SECOND / 4).await;
        }
        let is_ready = |node: &Object| node.has_condition("Ready") && node.spec.taints.is_empty();
        let ready = timeout(READY_TIMEOUT, self.api.until("/api/v1/nodes", total, is_ready)).await;
        ready.with_context(|| format!("not all {total} nodes were ready and untainted after {READY_TIMEOUT:?}"))?
    }

    /// Whether every separately connected node has its watches open and succeeded in its last Lease renewal.
    pub async fn nodes_are_healthy(&self) -> bool {
        let separate: usize = self.hollow.borrow().iter().filter(|it| it.stats.is_some()).map(|it| it.nodes).sum();
        self.node_counters().await.is_ok_and(|counters| counters.get("healthy_nodes") >= separate as u64)
    }

    pub fn node_count(&self) -> usize {
        self.hollow.borrow().iter().map(|group| group.nodes).sum()
    }

    fn stats_addresses(&self) -> Vec<SocketAddr> {
        self.hollow.borrow().iter().filter_map(|group| group.stats).collect()
    }

    /// Returns the sums over all separately connected nodes.
    pub async fn node_counters(&self) -> Result<Counters> {
        let mut total = Counters::default();
        for address in self.stats_addresses() {
            total.merge(&serde_json::from_value(stats(address).await?["counters"].take())?);
        }
        Ok(total)
    }

    /// Returns hollow's description of its settings and of what it does not simulate, or null for shared nodes.
    pub async fn node_settings(&self) -> Result<Value> {
        let Some(address) = self.stats_addresses().pop() else { return Ok(Value::Null) };
        let mut stats = stats(address).await?;
        Ok(["settings", "left_out"].into_iter().map(|key| (key, stats[key].take())).collect())
    }

    /// Stops the hollow kubelets. Their Node objects remain.
    pub fn stop_kubelets(&self) {
        self.hollow.take();
    }

    pub fn hollow_cpu(&self) -> Result<Duration> {
        self.hollow.borrow().iter().map(|group| Ok(group.process.usage()?.cpu)).sum()
    }

    pub fn hollow_memory_bytes(&self) -> Result<u64> {
        self.hollow.borrow().iter().map(|group| Ok(group.process.usage()?.memory_bytes)).sum()
    }
}
