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
pub mod slots;
pub mod writer;

use std::sync::{Arc, OnceLock};

use anyhow::Context;
use client::leader::{self, Election, Tenure};
use client::rate::Rate;
use daemon::CancellationToken;
use daemon::health::Health;

use crate::config::{Config, LeaderElection};
use crate::core::Core;
use crate::extender::Extenders;
use crate::flags::Flags;
use crate::informers::Informers;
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
    let tenure = Tenure::default();
    let fence = |client| {
        let tenure = tenure.clone();
        fenced(client, move || tenure.has_lapsed())
    };
    let writer = Arc::new(Writer::new(fence(client.clone()), names, rate).with_extenders(extenders.behind(fence)));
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
    let worker = Arc::new(Worker { client, shared, writer, token: token.clone(), informers: OnceLock::new() });
    if !elect || !config.delay_cache_until_active {
        worker.watch();
    }
    if elect {
        contend(&worker, &config.leader_election, tenure, &token).await;
    } else {
        worker.work(0, token).await;
    }
    daemon::notify::stopping();
    // To free all that it knows would take the processors from a successor on the same host.
    std::mem::forget(worker);
    Ok(())
}

/// Decisions that still wait for their turn when the lease has run out are not written: the next leader gives the same room away.
fn fenced(client: kube::Client, has_lapsed: impl Fn() -> bool + Clone + Send + 'static) -> kube::Client {
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let (client, has_lapsed) = (client.clone(), has_lapsed.clone());
        async move {
            if request.method() != http::Method::GET && has_lapsed() {
                return Err(kube::Error::Service("this scheduler leads no more".into()));
            }
            client.send(request).await
        }
    });
    kube::Client::new(service, "default")
}

/// Works whenever it holds the lease. Losing it stops the work, not the process: what the informers know stays.
async fn contend(worker: &Arc<Worker>, config: &LeaderElection, tenure: Tenure, token: &CancellationToken) {
    let election = Election {
        namespace: config.resource_namespace.clone(),
        name: config.resource_name.clone(),
        identity: format!("{}_{:032x}", daemon::flags::host_name(), rand::random::<u128>()),
        lease_duration: config.lease_duration,
        renew_deadline: config.renew_deadline,
        retry_period: config.retry_period,
        doublings: Arc::default(),
        tenure,
    };
    while !token.is_cancelled() {
        let (client, worker) = (worker.client.clone(), worker.clone());
        // Else room would be given away that the last leader has filled.
        let work =
            |leading| async move { worker.work(client::informer::revision(&worker.client).await, leading).await };
        leader::run(client, election.clone(), token.clone(), work).await;
    }
}

/// What the leader does, and what a standby keeps warm.
struct Worker {
    client: kube::Client,
    shared: Arc<Shared>,
    writer: Arc<Writer>,
    token: CancellationToken,
    informers: OnceLock<Arc<Informers>>,
}

impl Worker {
    async fn work(&self, revision: u64, leading: CancellationToken) {
        if leading.run_until_cancelled(self.watch().catch_up(revision)).await.is_some() {
            scheduler::run(self.shared.clone(), self.writer.clone(), leading).await;
        }
    }

    /// Starts the informers; once.
    fn watch(&self) -> &Informers {
        self.informers.get_or_init(|| {
            let informers = Arc::new(informers::start(&self.client, &self.shared, &self.token));
            let (shared, started) = (self.shared.clone(), informers.clone());
            tokio::spawn(async move {
                started.synced().await;
                shared.set_synced();
            });
            informers
        })
    }
}
