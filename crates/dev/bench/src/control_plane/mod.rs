//! Runs the four control-plane daemons, ours or upstream's, on loopback with TLS, RBAC and leader election.

mod client;
mod counters;
mod distribution;
pub(crate) mod events;
mod launch;
mod memory_guard;
pub(crate) mod metrics;
mod nodes;
mod options;
mod perf;
mod pod_shape;
pub(crate) mod requests;
pub(crate) mod watch;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::builder::RangedU64ValueParser;
use rustls::ClientConfig;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use self::Daemon::{ApiServer, ControllerManager, Scheduler, SecondStore, Store};
pub use self::client::{Client, WRITERS};
pub use self::counters::Counters;
pub use self::distribution::Distribution;
pub use self::nodes::NodeMode;
pub use self::options::Options;
pub use self::pod_shape::PodShape;
use crate::api::connection::ApiRequest;
use crate::connection::Connection;
use crate::pb::etcdserverpb::StatusResponse;
use crate::process::{Process, Usage};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const START_TIMEOUT: Duration = Duration::from_secs(300);
const STOP_TIMEOUT: Duration = Duration::from_secs(300);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(180);
const DRAIN_POLL: Duration = Duration::from_secs(5);
const MAX_FLAG_VALUE: u64 = 10_000_000;
/// The capacity of a hollow node.
pub const MAX_PODS_PER_NODE: usize = 110;
/// The kubelet's default interval between Lease renewals.
pub const HEARTBEAT_SECONDS: u64 = 10;
pub const SECOND: Duration = Duration::from_secs(1);

/// The daemons, in start order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Daemon {
    Store,
    /// Holds Events and Leases, with --second-store
    SecondStore,
    ApiServer,
    ControllerManager,
    Scheduler,
}

pub type PerDaemon<T> = BTreeMap<Daemon, T>;

impl Daemon {
    /// The daemons that every control plane has.
    pub const ALL: [Daemon; 4] = [Store, ApiServer, ControllerManager, Scheduler];

    pub fn name(self) -> &'static str {
        match self {
            Store => "store",
            SecondStore => "second-store",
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

fn copy_stores(from: &Path, to: &Path, has_second: bool) -> Result<()> {
    let mut copy = Command::new("cp");
    copy.args(["-a", "--", "store"].into_iter().chain(has_second.then_some("second"))).arg(std::path::absolute(to)?);
    let copied = copy.current_dir(from).status().is_ok_and(|status| status.success());
    ensure!(copied, "cannot copy the stores from {} to {}", from.display(), to.display());
    Ok(())
}

/// A running control plane. Dropping it kills its processes and removes its data.
pub struct ControlPlane {
    pub api: Client,
    /// Time from starting the store until a controller created the default ServiceAccount.
    pub start_time: Duration,
    addresses: PerDaemon<SocketAddr>,
    admin: Arc<ClientConfig>,
    pub options: Options,
    name: String,
    store_connections: RefCell<PerDaemon<Connection>>,
    counted: RefCell<counters::CountersByProcess>,
    hollow: RefCell<Vec<nodes::HollowNodeGroup>>,
    daemons: RefCell<PerDaemon<Process>>,
    /// The controller manager's command, until it is started on saved data.
    deferred_controller_manager: RefCell<Option<Command>>,
    logs: PathBuf,
    /// Declared last, so that it is removed after the processes have exited.
    dir: tempfile::TempDir,
}

impl ControlPlane {
    /// Starts each daemon once its server is ready, so that no time is lost in connection backoff.
    /// `name` is the subdirectory of `--logs`.
    pub async fn start(
        distribution: &Distribution,
        options: &Options,
        name: &str,
        flags: &[(Daemon, &str)],
    ) -> Result<Self> {
        Self::start_from(None, distribution, options, name, flags).await
    }

    /// Like [`Self::start`], on a copy of the data that [`Self::save`] left in `saved`. The controller manager then waits
    /// for [`Self::start_controllers`], because it would find the nodes missing.
    pub async fn start_from(
        saved: Option<&Path>,
        distribution: &Distribution,
        options: &Options,
        name: &str,
        flags: &[(Daemon, &str)],
    ) -> Result<Self> {
        memory_guard::raise_oom_score();
        let dir = options.create_temp_dir()?;
        let logs = options.logs.as_deref().unwrap_or(dir.path()).join(name);
        std::fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
        let mut launch = launch::prepare(distribution, options, dir.path(), flags)?;
        saved.map(|saved| copy_stores(saved, dir.path(), options.second_store)).transpose()?;
        let admin = Arc::new(launch.admin);
        let mut plane = Self {
            api: Client::new(launch.addresses[&ApiServer], admin.clone()),
            start_time: Duration::ZERO,
            addresses: launch.addresses,
            admin,
            options: options.clone(),
            name: name.to_owned(),
            counted: RefCell::default(),
            hollow: RefCell::default(),
            store_connections: RefCell::default(),
            daemons: RefCell::default(),
            deferred_controller_manager: RefCell::new(saved.and_then(|_| launch.commands.remove(&ControllerManager))),
            logs,
            dir,
        };
        let started = Instant::now();
        for (daemon, command) in launch.commands {
            let process = Process::start(command, &plane.log(daemon))?;
            plane.daemons.get_mut().insert(daemon, process);
            if matches!(daemon, Store | SecondStore | ApiServer) {
                let ready = plane.supervise(START_TIMEOUT, plane.wait_ready(daemon)).await;
                ready.with_context(|| format!("{} did not become ready", daemon.name()))?;
            }
        }
        let account = plane.api.until("/api/v1/namespaces/default/serviceaccounts", 1, |_| true);
        plane.supervise(START_TIMEOUT, account).await.context("the default ServiceAccount was not created")?;
        plane.start_time = started.elapsed();
        if options.second_store {
            // The controller manager has written its Lease by now. An empty store has revision 1.
            let revision = plane.store_status(SecondStore).await?.header.map_or(0, |header| header.revision);
            ensure!(revision > 1, "--second-store: this API server ignores --etcd-servers-overrides");
        }
        Ok(plane)
    }

    /// Starts the controller manager after [`Self::start_from`].
    pub fn start_controllers(&self) -> Result<()> {
        let command = self.deferred_controller_manager.take().context("the controller manager was already started")?;
        self.daemons.borrow_mut().insert(ControllerManager, Process::start(command, &self.log(ControllerManager))?);
        Ok(())
    }

    /// Returns a client with its own connection to a daemon's HTTPS port.
    pub fn client(&self, daemon: Daemon) -> Client {
        Client::new(self.addresses[&daemon], self.admin.clone())
    }

    /// Opens a connection that authenticates with a bearer token instead of a certificate.
    pub async fn connect_with_token(&self, token: &str) -> Result<crate::api::connection::Connection> {
        let mut tls = daemon::tls::client_config(&self.dir.path().join("ca.crt"), None)?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let opening = crate::api::connection::Connection::open(self.addresses[&ApiServer], Arc::new(tls));
        Ok(Box::pin(opening).await?.with_token(token))
    }

    /// Waits until a store or the API server serves requests.
    pub async fn wait_ready(&self, daemon: Daemon) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT - SECOND;
        loop {
            let ready = match daemon {
                Store | SecondStore => crate::cluster::check_serving(self.addresses[&daemon], None).await,
                _ => self.api.send(ApiRequest::get("/readyz")).await,
            };
            if ready.is_ok() || Instant::now() > deadline {
                return ready;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs `work`, and fails if it exceeds the limit, a process exits or memory runs low.
    pub async fn supervise<T>(&self, limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut work = Box::pin(timeout(limit, work));
        loop {
            let result = timeout(SECOND, &mut work).await;
            self.check_hollow_and_memory()?;
            if let Some((daemon, error)) = self.exited_daemon() {
                return Err(error.context(daemon.name()));
            }
            if let Ok(result) = result {
                return result.with_context(|| format!("timed out after {limit:?}"))?;
            }
        }
    }

    /// Returns a daemon that has exited, with the end of its log.
    pub fn exited_daemon(&self) -> Option<(Daemon, anyhow::Error)> {
        self.daemons
            .borrow_mut()
            .iter_mut()
            .find_map(|(daemon, process)| Some((*daemon, process.check_running().err()?)))
    }

    /// Fails if hollow has exited, or if the machine is close to running out of memory.
    pub fn check_hollow_and_memory(&self) -> Result<()> {
        memory_guard::check()?;
        self.hollow.borrow_mut().iter_mut().try_for_each(|group| group.process.check_running()).context("hollow")
    }

    /// Stops the daemons with SIGTERM, clients before their servers.
    pub async fn stop(self) -> Result<()> {
        self.stop_daemons().await.map(drop)
    }

    /// Stops the daemons, and copies the stores' data into a directory.
    pub async fn save(self, to: &Path) -> Result<()> {
        let has_second = self.options.second_store;
        copy_stores(self.stop_daemons().await?.path(), to, has_second)
    }

    async fn stop_daemons(self) -> Result<tempfile::TempDir> {
        self.stop_kubelets();
        // Close the connections first, because a server that is shutting down waits for them.
        drop((self.api, self.store_connections));
        for (daemon, process) in self.daemons.into_inner().into_iter().rev() {
            let stopped = tokio::time::timeout(STOP_TIMEOUT, process.stop()).await;
            stopped.with_context(|| format!("{} did not exit after SIGTERM", daemon.name()))??;
        }
        Ok(self.dir)
    }

    /// Sends SIGKILL to a daemon and starts it again at once.
    pub fn restart(&self, daemon: Daemon) -> Result<()> {
        self.daemons.borrow_mut().get_mut(&daemon).context("the daemon was never started")?.restart()
    }

    /// Creates namespaces named `bench-N` and waits until they accept pods.
    pub async fn create_namespaces(&self, numbers: Range<usize>) -> Result<()> {
        let create = |n| {
            let name = format!("bench-{}", numbers.start + n);
            requests::post("/api/v1/namespaces", &json!({"metadata": {"name": name}}))
        };
        self.api.send_all(numbers.len(), &create).await?;
        let all = self.api.count("/api/v1/namespaces").await?;
        self.api.until("/api/v1/serviceaccounts?fieldSelector=metadata.name%3Ddefault", all, |_| true).await
    }

    pub fn usage(&self) -> Result<PerDaemon<Usage>> {
        self.daemons.borrow().iter().map(|(daemon, process)| Ok((*daemon, process.usage()?))).collect()
    }

    pub fn resident_mib(&self) -> Result<PerDaemon<f64>> {
        Ok(self.usage()?.into_iter().map(|(daemon, usage)| (daemon, mib(usage.memory_bytes))).collect())
    }

    pub fn anonymous_mib(&self) -> Result<PerDaemon<f64>> {
        self.daemons.borrow().iter().map(|(daemon, process)| Ok((*daemon, mib(process.anonymous_bytes()?)))).collect()
    }

    pub fn daemons(&self) -> impl Iterator<Item = Daemon> {
        self.addresses.keys().copied()
    }

    pub fn log(&self, daemon: Daemon) -> PathBuf {
        self.logs.join(format!("{}.log", daemon.name()))
    }

    async fn store_status(&self, store: Daemon) -> Result<StatusResponse> {
        let kept = self.store_connections.borrow_mut().remove(&store);
        let mut status = None;
        if let Some(connection) = kept {
            // The connection is broken if the store has restarted.
            status = connection.status().await.ok().map(|status| (status, connection));
        }
        let (status, connection) = match status {
            Some(found) => found,
            None => {
                let connection = Box::pin(Connection::open(self.addresses[&store], None)).await?;
                (connection.status().await?, connection)
            }
        };
        self.store_connections.borrow_mut().insert(store, connection);
        Ok(status)
    }

    pub async fn store_statuses(&self) -> Result<Vec<StatusResponse>> {
        let stores = self.daemons().filter(|daemon| matches!(daemon, Store | SecondStore));
        futures::future::try_join_all(stores.map(|store| self.store_status(store))).await
    }

    /// Returns the sum of the stores' revisions, which counts writes.
    pub async fn revision(&self) -> Result<i64> {
        let headers = self.store_statuses().await?.into_iter().map(|status| status.header);
        headers.map(|header| Ok(header.context("the store's status has no header")?.revision)).sum()
    }

    /// Waits until little more than heartbeats is written, so that queued Events do not count towards later work.
    pub async fn drain_writes(&self) -> Result<()> {
        // The margin is for node status updates and leader election.
        let limit = 1.1 * self.node_count() as f64 / HEARTBEAT_SECONDS as f64 + 5.0;
        let started = Instant::now();
        while started.elapsed() < DRAIN_TIMEOUT {
            let (before, at) = (self.revision().await?, Instant::now());
            sleep(DRAIN_POLL).await;
            if (self.revision().await? - before) as f64 / at.elapsed().as_secs_f64() <= limit {
                return Ok(());
            }
        }
        eprintln!("warning: the daemons were still busy writing after {DRAIN_TIMEOUT:?}");
        Ok(())
    }

    pub async fn store_quota_bytes(&self) -> Result<u64> {
        let text = crate::api::server::store_metrics(self.addresses[&Store]).await?;
        Ok(metrics::total(&text, "etcd_server_quota_backend_bytes").context("the store reports no quota")? as u64)
    }

    /// Returns the nodes' counters, and the Events dropped and pods evicted by the daemons since their first start.
    pub async fn counters(&self) -> Result<Counters> {
        const METRICS: [(&str, &str); 2] = [
            ("events_dropped", "coxswain_events_dropped_total"),
            ("evicted_pods", "taint_eviction_controller_pod_deletions_total"),
        ];
        for daemon in [ControllerManager, Scheduler] {
            let pid = self.daemons.borrow()[&daemon].id();
            let text = self.client(daemon).metrics().await.context(daemon.name())?;
            let read =
                |(name, metric)| Some((format!("{}/{name}", daemon.name()), metrics::total(&text, metric)? as u64));
            self.counted.borrow_mut().0.insert(pid, Counters(METRICS.into_iter().filter_map(read).collect()));
        }
        let mut total = self.node_counters().await?;
        total.merge(&self.counted.borrow().total());
        Ok(total)
    }
}
