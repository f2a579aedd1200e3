//! kube-scheduler: watches the cluster, decides with the pure `scheduling` crate, and binds pods.
//!
//! [`core::Core`] coordinates the scheduling cycles, [`scheduler::run`] drives it, and [`writer::Writer`] sends the API
//! requests. Only the leader runs the loop. A standby keeps its informers current.
//!
//! For preemption, start with the overview in `core/preemption.rs`.

mod algorithm;
mod binding_cycle;
mod cache;
pub mod config;
pub mod core;
mod devices;
pub mod explain;
pub mod extender;
mod fencing;
pub mod flags;
pub mod informers;
pub mod metrics;
mod metrics_collector;
pub mod objects;
mod pod_groups;
mod pod_resources;
mod profiles;
pub mod queue;
pub mod records;
mod report;
pub mod scheduler;
pub mod slots;
#[cfg(test)]
mod testing;
mod volumes;
mod waiting_pods;
pub mod writer;

use std::sync::{Arc, OnceLock};

use anyhow::Context;
use clap::CommandFactory as _;
use client::leader::{self, Election, LeadershipDeadline};
use client::rate::RateLimiter;
use daemon::CancellationToken;
use daemon::health::Health;

use crate::config::{Config, LeaderElection};
use crate::core::Core;
use crate::extender::Extenders;
use crate::fencing::fence_writes;
use crate::flags::Flags;
use crate::informers::Informers;
use crate::metrics::Metrics;
use crate::scheduler::Shared;
use crate::writer::Writer;

const NAME: &str = "kube-scheduler";

/// Validates the flags and the configuration file.
///
/// # Errors
/// Returns the error with which the scheduler would refuse them.
pub fn validate(flags: &Flags) -> anyhow::Result<()> {
    flags.override_election(&mut Config::load(flags.config.as_deref(), flags.features())?.leader_election)?;
    flags.groups().map(drop)
}

/// Runs until the token is cancelled.
pub async fn run(mut flags: Flags, mut config: Config, token: CancellationToken) -> anyhow::Result<()> {
    flags.override_election(&mut config.leader_election)?;
    let features = flags.features();
    let kubeconfig = flags.kubeconfig.clone().or(config.kubeconfig).unwrap_or_default();
    flags.serving.inherit_in_cluster(&kubeconfig);
    let client = client::connect::connect_with_master(&kubeconfig, &flags.master, NAME)?;
    let health = Health::new();
    daemon::z_pages::register(&health, NAME, Flags::command);
    let names = Vec::from_iter(config.profiles.iter().map(|profile| profile.scheduler_name.to_string()));
    let extenders =
        Extenders::connect(&config.extenders, client.clone()).context("failed to set up scheduler extenders")?;
    let metrics = Metrics::new(health.metrics());
    let mut core = Core::new(config.profiles, config.backoff, rand::random(), metrics);
    core.queue.set_flush_period(flags.pod_max_in_unschedulable_pods_duration);
    let core = core.with_decision_recorder(flags.record_decisions_dir.clone().map(records::start).transpose()?);
    let shared = Shared::new(core.with_extenders(config.extenders).with_groups(flags.groups()?));
    metrics_collector::register(health.metrics(), &shared);
    pod_resources::register_handler(&health, kube::Api::all(client.clone()));
    let elect = config.leader_election.leader_elect;
    let starts_informers_now = !elect || !config.delay_cache_until_active;
    if starts_informers_now {
        let seen = shared.clone();
        health.ready("informer-sync", move || {
            if seen.is_synced() { Ok(()) } else { Err("informer caches are not synced".into()) }
        });
    }
    flags.serving.serve(NAME, flags.secure_port, &health, &token).await?;
    daemon::notify::ready();

    let rate = move || flags.writes.rate().or(config.rate.map(|(qps, burst)| RateLimiter::new(qps, burst)));
    let writers = writer_factory(client.clone(), names, extenders, rate);
    let worker =
        Arc::new(Worker { client, shared, features, writers, token: token.clone(), informers: OnceLock::new() });
    if starts_informers_now {
        worker.start_informers();
    }
    if elect {
        let work = |tenure, leading| worker.run_as_leader(tenure, leading);
        run_with_leader_election(&worker.client, &config.leader_election, &flags.candidacy, &token, work).await;
    } else {
        worker.run_scheduler(0, LeadershipDeadline::default(), token).await;
    }
    daemon::notify::stopping();
    // Freeing the caches would take CPU time from a successor on the same host.
    std::mem::forget(worker);
    Ok(())
}

/// Creates the writer for one leadership term.
type WriterFactory = Box<dyn Fn(LeadershipDeadline) -> Writer + Send + Sync>;

fn writer_factory(
    client: kube::Client,
    names: Vec<String>,
    extenders: Extenders,
    rate: impl Fn() -> Option<RateLimiter> + Send + Sync + 'static,
) -> WriterFactory {
    Box::new(move |tenure: LeadershipDeadline| {
        let fence = |client| fence_writes(client, tenure.clone());
        // Events report what has already happened, so they are still written after the term.
        let mut writer = Writer::new(client.clone(), names.iter().map(String::as_str), rate());
        writer.client = fence(client.clone());
        writer.extenders = extenders.map_clients(fence);
        writer
    })
}

/// Runs `work` whenever this instance holds the Lease. Losing it stops the work but not the process, and the informers
/// keep running.
async fn run_with_leader_election<F: Future<Output = ()> + Send>(
    client: &kube::Client,
    config: &LeaderElection,
    candidacy: &leader::candidate::Args,
    token: &CancellationToken,
    work: impl Fn(LeadershipDeadline, CancellationToken) -> F,
) {
    let candidate = candidacy.candidate();
    let election = Election {
        namespace: config.resource_namespace.clone(),
        name: config.resource_name.clone(),
        identity: candidate.identity.clone(),
        lease_duration: config.lease_duration,
        renew_deadline: config.renew_deadline,
        retry_period: config.retry_period,
        doublings: Arc::default(),
        tenure: LeadershipDeadline::default(),
    };
    while !token.is_cancelled() {
        // Each leadership term gets its own `Tenure`, which stays expired once it ends, so that decisions of one term
        // are never written in the next.
        let tenure = LeadershipDeadline::default();
        let term = Election { tenure: tenure.clone(), ..election.clone() };
        let lead = |leading| work(tenure, leading);
        leader::run(client.clone(), term, candidate.solo_lease_duration, token.clone(), lead).await;
    }
}

/// The scheduling loop that the leader runs, and the informers that a standby keeps current.
struct Worker {
    client: kube::Client,
    shared: Arc<Shared>,
    features: features::Features,
    writers: WriterFactory,
    token: CancellationToken,
    informers: OnceLock<Arc<Informers>>,
}

impl Worker {
    async fn run_as_leader(&self, tenure: LeadershipDeadline, leading: CancellationToken) {
        // Wait for the previous leader's bindings, or their capacity would be assigned again.
        self.run_scheduler(client::informer::LATEST_REVISION, tenure, leading).await;
    }

    async fn run_scheduler(&self, revision: u64, tenure: LeadershipDeadline, leading: CancellationToken) {
        if leading.run_until_cancelled(self.start_informers().wait_for_revision(revision)).await.is_some() {
            scheduler::run(self.shared.clone(), Arc::new((self.writers)(tenure)), leading).await;
        }
    }

    /// Starts the informers on the first call.
    fn start_informers(&self) -> &Informers {
        self.informers.get_or_init(|| {
            let informers = Arc::new(informers::start(&self.client, &self.shared, self.features, &self.token));
            let (shared, started) = (self.shared.clone(), informers.clone());
            tokio::spawn(async move {
                started.synced().await;
                shared.set_synced();
            });
            informers
        })
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering};

    use kube::client::Body;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_term_does_not_revive_the_last() {
        static IS_DOWN: AtomicBool = AtomicBool::new(false);
        let service = tower::service_fn(|_: http::Request<Body>| async {
            let lease = if IS_DOWN.load(Ordering::Relaxed) { "" } else { r#"{"metadata": {}}"# };
            Ok::<_, Infallible>(http::Response::new(Body::from(lease.as_bytes().to_vec())))
        });
        let (token, first) = (&CancellationToken::new(), &OnceLock::<LeadershipDeadline>::new());
        let work = |tenure: LeadershipDeadline, leading: CancellationToken| async move {
            if let Err(second) = first.set(tenure) {
                assert!(first.get().is_some_and(LeadershipDeadline::has_lapsed) && !second.has_lapsed());
                return token.cancel();
            }
            IS_DOWN.store(true, Ordering::Relaxed);
            leading.cancelled().await;
            IS_DOWN.store(false, Ordering::Relaxed);
        };
        run_with_leader_election(
            &kube::Client::new(service, "default"),
            &LeaderElection::default(),
            &Default::default(),
            token,
            work,
        )
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_hanging_write_is_cancelled_when_the_lease_is_lost() {
        static IS_DOWN: AtomicBool = AtomicBool::new(false);
        let service = tower::service_fn(|request: http::Request<Body>| async move {
            if request.uri() == "/hangs" {
                std::future::pending::<()>().await;
            }
            let lease = if IS_DOWN.load(Ordering::Relaxed) { "" } else { r#"{"metadata": {}}"# };
            Ok::<_, Infallible>(http::Response::new(Body::from(lease.as_bytes().to_vec())))
        });
        let (client, token) = (&kube::Client::new(service, "default"), &CancellationToken::new());
        let config = &LeaderElection::default();
        let work = |tenure: LeadershipDeadline, _| async move {
            let client = fence_writes(client.clone(), tenure);
            let mut write = pin!(client.send(http::Request::post("/hangs").body(Body::empty()).expect("a request")));
            assert!(timeout(10 * config.lease_duration, &mut write).await.is_err(), "not while it leads");
            IS_DOWN.store(true, Ordering::Relaxed);
            assert!(timeout(config.renew_deadline, write).await.is_ok_and(|answer| answer.is_err()));
            token.cancel();
        };
        run_with_leader_election(client, config, &Default::default(), token, work).await;
    }
}
