//! kube-scheduler: informers in, decisions by the pure `scheduling` crate, bindings out.
//!
//! [`core::Core`] holds all state and decides; [`scheduler::run`] drives it; [`writer::Writer`] talks to the API
//! server. Only the leader runs the loop; the informers of a standby are warm.

pub mod config;
pub mod core;
pub mod explain;
pub mod extender;
pub mod flags;
pub mod informers;
pub mod metrics;
pub mod objects;
mod pod_resources;
pub mod queue;
pub mod records;
pub mod scheduler;
pub mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use client::leader::{self, Election};
use client::rate::Rate;
use daemon::CancellationToken;
use daemon::health::Health;

use crate::config::{Config, LeaderElection};
use crate::core::Core;
use crate::extender::Extenders;
use crate::flags::Flags;
use crate::metrics::Metrics;
use crate::scheduler::Shared;
use crate::writer::Writer;

const NAME: &str = "kube-scheduler";

/// Runs until the token is cancelled.
pub async fn run(flags: Flags, mut config: Config, token: CancellationToken) -> anyhow::Result<()> {
    flags.elect(&mut config.leader_election)?;
    let kubeconfig = flags.kubeconfig.as_ref().or(config.kubeconfig.as_ref());
    let kubeconfig = kubeconfig.context("no kubeconfig: give --kubeconfig or clientConnection.kubeconfig")?;
    let client = client::connect(kubeconfig, NAME)?;
    let health = Health::new();
    let names = config.profiles.iter().map(|p| &*p.scheduler_name);
    let rate = flags.writes.rate().or(config.rate.map(|(qps, burst)| Rate::new(qps, burst)));
    let extenders = Extenders::connect(&config.extenders, client.clone()).context("extenders")?;
    let writer = Arc::new(Writer::new(client.clone(), names, rate).with_extenders(extenders));
    let metrics = Metrics::new(health.metrics());
    let core = Core::new(config.profiles, config.backoff, rand::random(), metrics.clone());
    let core = core.with_records(flags.record_decisions_dir.clone().map(records::start).transpose()?);
    let shared = Shared::new(core.with_extenders(config.extenders).with_groups(flags.groups()?));
    metrics.collect_from(health.metrics(), &shared);
    pod_resources::serve(&health, kube::Api::all(client.clone()));
    let seen = shared.clone();
    health.ready("informer-sync", move || if seen.is_synced() { Ok(()) } else { Err("not synced".into()) });
    flags.serving.serve(NAME, flags.secure_port, &health, &token).await?;
    daemon::notify::ready();

    let elect = config.leader_election.leader_elect;
    let worker = Arc::new(Worker { client, shared, writer, token: token.clone(), watching: AtomicBool::new(false) });
    if !elect || !config.delay_cache_until_active {
        worker.watch();
    }
    if elect {
        contend(&worker, &config.leader_election, &token).await;
    } else {
        worker.work(token).await;
    }
    daemon::notify::stopping();
    Ok(())
}

/// Works whenever it holds the lease. Losing it stops the work, not the process: what the informers know stays.
async fn contend(worker: &Arc<Worker>, config: &LeaderElection, token: &CancellationToken) {
    let election = Election {
        namespace: config.resource_namespace.clone(),
        name: config.resource_name.clone(),
        identity: format!("{}_{:032x}", daemon::flags::host_name(), rand::random::<u128>()),
        lease_duration: config.lease_duration,
        renew_deadline: config.renew_deadline,
        retry_period: config.retry_period,
        doublings: Arc::default(),
    };
    while !token.is_cancelled() {
        let (client, worker) = (worker.client.clone(), worker.clone());
        let work = |leading| async move { worker.work(leading).await };
        leader::run(client, election.clone(), token.clone(), work).await;
    }
}

/// What the leader does, and what a standby keeps warm.
struct Worker {
    client: kube::Client,
    shared: Arc<Shared>,
    writer: Arc<Writer>,
    token: CancellationToken,
    watching: AtomicBool,
}

impl Worker {
    async fn work(&self, leading: CancellationToken) {
        self.watch();
        tokio::select! { () = self.shared.synced() => {}, () = leading.cancelled() => return }
        scheduler::run(self.shared.clone(), self.writer.clone(), leading).await;
    }

    /// Starts the informers; once.
    fn watch(&self) {
        if self.watching.swap(true, Ordering::AcqRel) {
            return;
        }
        let informers = informers::start(&self.client, &self.shared, &self.token);
        let shared = self.shared.clone();
        tokio::spawn(async move {
            informers.synced().await;
            shared.set_synced();
        });
    }
}
