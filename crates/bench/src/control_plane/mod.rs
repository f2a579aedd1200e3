//! Runs the four control-plane daemons, ours or upstream's, on loopback with TLS, RBAC and leader election.

mod client;
mod distribution;
mod launch;
pub mod metrics;
pub mod requests;
pub mod watch;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::builder::RangedU64ValueParser;
use rustls::ClientConfig;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use self::Daemon::{ApiServer, ControllerManager, Scheduler, Store};
pub use self::client::{Client, WRITERS};
pub use self::distribution::Distribution;
use crate::api::connection::Ask;
use crate::connection::Connection;
use crate::disk::Disk;
use crate::pb::etcdserverpb::StatusResponse;
use crate::process::{Process, Usage};

const POLL: Duration = Duration::from_millis(20);
const START_TIMEOUT: Duration = Duration::from_secs(300);
const STOP_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_FLAG_VALUE: u64 = 10_000_000;
/// The capacity of a hollow node.
pub const MAX_PODS_PER_NODE: usize = 110;
/// The kubelet's default interval between Lease renewals.
pub const HEARTBEAT_SECONDS: u64 = 10;
pub const SECOND: Duration = Duration::from_secs(1);

/// The daemons, in start order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Daemon {
    Store,
    ApiServer,
    ControllerManager,
    Scheduler,
}

pub type PerDaemon<T> = BTreeMap<Daemon, T>;

impl Daemon {
    pub const ALL: [Daemon; 4] = [Store, ApiServer, ControllerManager, Scheduler];

    pub fn name(self) -> &'static str {
        match self {
            Store => "store",
            ApiServer => "kube-apiserver",
            ControllerManager => "kube-controller-manager",
            Scheduler => "kube-scheduler",
        }
    }
}

/// Parses a flag that is a count or a number of seconds.
pub fn positive<T: TryFrom<u64>>() -> RangedU64ValueParser<T> {
    RangedU64ValueParser::new().range(1..=MAX_FLAG_VALUE)
}

/// Rounds to three decimals for output.
pub fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

pub fn mib(bytes: u64) -> f64 {
    rounded(bytes as f64 / f64::from(1 << 20))
}

#[derive(Debug, clap::Args)]
pub struct Directories {
    /// Directory with Coxswain's control-plane binaries and `hollow`
    #[arg(long, value_name = "DIR")]
    pub bin: PathBuf,
    /// Directory for temporary data; it should be on a real disk
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Keep the daemons' logs in this directory
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
}

impl Directories {
    fn temporary(&self) -> Result<tempfile::TempDir> {
        let created = tempfile::Builder::new().prefix("cluster-bench.").tempdir_in(std::path::absolute(&self.dir)?);
        created.with_context(|| format!("--dir: cannot create a directory in {}", self.dir.display()))
    }

    /// Checks the directories and describes the machine.
    pub fn examine(&self) -> Result<Value> {
        ensure!(self.bin.join("hollow").is_file(), "--bin: {} does not contain hollow", self.bin.display());
        let disk = Disk::probe(self.temporary()?.path())?;
        let load = std::fs::read_to_string("/proc/loadavg")?.split(' ').next().and_then(|n| n.parse::<f64>().ok());
        Ok(json!({"cpus": std::thread::available_parallelism()?, "load_average": load,
            "fsync_ms": rounded(disk.sync.as_secs_f64() * 1e3), "disk_in_memory": disk.in_memory}))
    }
}

/// A running control plane. Dropping it kills its processes and removes its data.
pub struct ControlPlane {
    pub api: Client,
    /// Time from starting the store until a controller created the default ServiceAccount.
    pub start_time: Duration,
    addresses: PerDaemon<SocketAddr>,
    admin: Arc<ClientConfig>,
    store_connection: RefCell<Option<Connection>>,
    hollow_binary: PathBuf,
    hollow: RefCell<Option<Process>>,
    daemons: RefCell<PerDaemon<Process>>,
    logs: PathBuf,
    /// Declared last, so that it is removed after the processes have exited.
    dir: tempfile::TempDir,
}

impl ControlPlane {
    /// Starts each daemon once its server is ready, so that no time is lost in connection backoff.
    /// `name` is the subdirectory of `--logs`.
    pub async fn start(
        distribution: &Distribution,
        directories: &Directories,
        name: &str,
        flags: &[(Daemon, &str)],
    ) -> Result<Self> {
        let dir = directories.temporary()?;
        let logs = directories.logs.as_deref().unwrap_or(dir.path()).join(name);
        std::fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
        let launch = launch::prepare(distribution, dir.path(), flags)?;
        let admin = Arc::new(launch.admin);
        let mut plane = Self {
            api: Client::new(launch.addresses[&ApiServer], admin.clone()),
            start_time: Duration::ZERO,
            addresses: launch.addresses,
            admin,
            hollow_binary: directories.bin.join("hollow"),
            hollow: RefCell::default(),
            store_connection: RefCell::default(),
            daemons: RefCell::default(),
            logs,
            dir,
        };
        let started = Instant::now();
        for (daemon, command) in launch.commands {
            let process = Process::start(command, &plane.log(daemon))?;
            plane.daemons.get_mut().insert(daemon, process);
            if matches!(daemon, Store | ApiServer) {
                let ready = plane.supervise(START_TIMEOUT, plane.wait_ready(daemon)).await;
                ready.with_context(|| format!("{} did not become ready", daemon.name()))?;
            }
        }
        let account = plane.api.until("/api/v1/namespaces/default/serviceaccounts", 1, |_| true);
        plane.supervise(START_TIMEOUT, account).await.context("the default ServiceAccount was not created")?;
        plane.start_time = started.elapsed();
        Ok(plane)
    }

    /// Returns a client with its own connection to a daemon's HTTPS port.
    pub fn client(&self, daemon: Daemon) -> Client {
        Client::new(self.addresses[&daemon], self.admin.clone())
    }

    /// Waits until the store or the API server serves requests.
    async fn wait_ready(&self, daemon: Daemon) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT - SECOND;
        loop {
            let ready = match daemon {
                Store => crate::cluster::serves(self.addresses[&Store], None).await,
                _ => self.api.send(Ask::get("/readyz")).await,
            };
            if ready.is_ok() || Instant::now() > deadline {
                return ready;
            }
            sleep(POLL).await;
        }
    }

    /// Runs `work`, and fails if it exceeds the limit or a process exits.
    pub async fn supervise<T>(&self, limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut work = Box::pin(timeout(limit, work));
        loop {
            let result = timeout(SECOND, &mut work).await;
            self.check_hollow()?;
            if let Some((daemon, error)) = self.exited() {
                return Err(error.context(daemon.name()));
            }
            if let Ok(result) = result {
                return result.with_context(|| format!("timed out after {limit:?}"))?;
            }
        }
    }

    /// Returns a daemon that has exited, with the end of its log.
    pub fn exited(&self) -> Option<(Daemon, anyhow::Error)> {
        self.daemons
            .borrow_mut()
            .iter_mut()
            .find_map(|(daemon, process)| Some((*daemon, process.check_running().err()?)))
    }

    pub fn check_hollow(&self) -> Result<()> {
        self.hollow.borrow_mut().as_mut().map_or(Ok(()), Process::check_running).context("hollow")
    }

    /// Stops the daemons with SIGTERM, clients before their servers.
    pub async fn stop(self) -> Result<()> {
        self.stop_kubelets();
        // A server waits for its open connections.
        drop((self.api, self.store_connection));
        for (daemon, process) in self.daemons.into_inner().into_iter().rev() {
            let stopped = tokio::time::timeout(STOP_TIMEOUT, process.stop()).await;
            stopped.with_context(|| format!("{} did not exit after SIGTERM", daemon.name()))??;
        }
        Ok(())
    }

    /// Sends SIGKILL to a daemon and starts it again at once.
    pub fn restart(&self, daemon: Daemon) -> Result<()> {
        self.daemons.borrow_mut().get_mut(&daemon).context("the daemon was never started")?.restart()
    }

    /// Starts hollow nodes named `node-N` and waits until they are ready and untainted.
    pub async fn start_nodes(&self, count: usize, renew_seconds: u64) -> Result<()> {
        let mut command = Command::new(&self.hollow_binary);
        command.arg("--kubeconfig").arg(self.dir.path().join("admin.conf")).arg("--prefix=node");
        command.args([format!("--nodes={count}"), format!("--renew-seconds={renew_seconds}")]);
        self.hollow.replace(Some(Process::start(command, &self.logs.join("hollow.log"))?));
        self.api.until("/api/v1/nodes", count, |node| node.has_condition("Ready") && node.spec.taints.is_empty()).await
    }

    /// Stops the hollow kubelets. Their Node objects remain.
    pub fn stop_kubelets(&self) {
        self.hollow.take();
    }

    /// Creates namespaces named `bench-N` and waits until they accept pods.
    pub async fn create_namespaces(&self, count: usize) -> Result<()> {
        let create = |n| requests::post("/api/v1/namespaces", &json!({"metadata": {"name": format!("bench-{n}")}}));
        self.api.send_all(count, &create).await?;
        let all = self.api.count("/api/v1/namespaces").await?;
        self.api.until("/api/v1/serviceaccounts?fieldSelector=metadata.name%3Ddefault", all, |_| true).await
    }

    pub fn usage(&self) -> Result<PerDaemon<Usage>> {
        self.daemons.borrow().iter().map(|(daemon, process)| Ok((*daemon, process.usage()?))).collect()
    }

    /// Returns the CPU time of the hollow kubelets, or zero if they are not running.
    pub fn hollow_cpu(&self) -> Result<Duration> {
        self.hollow.borrow().as_ref().map_or(Ok(Duration::ZERO), |hollow| Ok(hollow.usage()?.cpu))
    }

    pub fn log(&self, daemon: Daemon) -> PathBuf {
        self.logs.join(format!("{}.log", daemon.name()))
    }

    pub async fn store_status(&self) -> Result<StatusResponse> {
        let connection = match self.store_connection.take() {
            Some(connection) => connection,
            None => Box::pin(Connection::open(self.addresses[&Store], None)).await?,
        };
        let status = connection.status().await?;
        self.store_connection.replace(Some(connection));
        Ok(status)
    }

    pub async fn store_quota_bytes(&self) -> Result<u64> {
        let text = crate::api::server::store_metrics(self.addresses[&Store]).await?;
        Ok(metrics::total(&text, "etcd_server_quota_backend_bytes").context("the store reports no quota")? as u64)
    }

    /// Returns how many Events each daemon has dropped since it started. Upstream's daemons do not count them.
    pub async fn dropped_events(&self) -> Result<PerDaemon<u64>> {
        let mut dropped = PerDaemon::new();
        for daemon in [ControllerManager, Scheduler] {
            let text = self.client(daemon).metrics().await.context(daemon.name())?;
            dropped.extend(metrics::total(&text, "coxswain_events_dropped_total").map(|count| (daemon, count as u64)));
        }
        Ok(dropped)
    }
}
