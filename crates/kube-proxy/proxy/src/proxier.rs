//! The sync loop that writes the rules to the kernel, one per IP family.
//!
//! A change only marks the model as dirty and wakes the loop. A sync covers all changes since the last one. The first
//! runs at once, and later ones at most once per minimum sync period. A sync normally writes only what changed in the
//! model. The kernel's rules can diverge from the model, so a full sync runs hourly, after a failure, and when the
//! check for flushed rules fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use netfilter::{Error, LastCheck, conntrack};
use parking_lot::Mutex;
use proxyrules::{Frontend, Mode, Model, ObservedChains, ServiceKey, SliceKey, StaleFlow, SyncCommands};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cleanup;
use crate::health::ProxyHealth;
use crate::kernel::KernelRules;
use crate::metrics::FamilyMetrics;
use crate::service_health::ServiceHealth;

/// The interval of full syncs. Another program may remove single rules, which the check for flushed rules misses.
const FULL_SYNC_PERIOD: Duration = Duration::from_secs(3600);
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// The most trigger times that are kept between two syncs for the latency metric. Further changes are not measured.
const MAX_TRIGGER_TIMES: usize = 1000;
const TRIGGER_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// The minimum interval between syncs, and the interval of the check for flushed rules.
#[derive(Debug, Clone, Copy)]
pub struct Periods {
    pub min_sync: Duration,
    pub flush_check: Duration,
}

pub struct Proxier {
    model: Mutex<Model>,
    wake: Notify,
    full_wanted: AtomicBool,
    is_other_mode_removed: AtomicBool,
    trigger_times: Mutex<Vec<Timestamp>>,
    /// Stale conntrack flows, kept until their deletion succeeds, because the model reports each only once.
    stale_flows: Mutex<BTreeSet<StaleFlow>>,
    /// The UDP frontends of the rules that were found at startup, until their stale flows are deleted.
    inherited_frontends: Mutex<BTreeSet<Frontend>>,
    started: Timestamp,
    kernel: KernelRules,
    periods: Periods,
    health: Arc<ProxyHealth>,
    metrics: FamilyMetrics,
}

impl Proxier {
    pub fn new(config: proxyrules::Config, periods: Periods, health: Arc<ProxyHealth>, metrics: FamilyMetrics) -> Self {
        Self {
            kernel: KernelRules { mode: config.mode, family: config.family },
            model: Mutex::new(Model::new(config)),
            wake: Notify::new(),
            full_wanted: AtomicBool::new(true),
            is_other_mode_removed: AtomicBool::new(false),
            trigger_times: Mutex::default(),
            stale_flows: Mutex::default(),
            inherited_frontends: Mutex::default(),
            started: Timestamp::now(),
            periods,
            health,
            metrics,
        }
    }

    pub fn service_changed(&self, key: &ServiceKey, service: Option<&Service>) {
        self.metrics.service_changed();
        self.change(|model| match service {
            Some(service) => model.apply_service(service),
            None => model.delete_service(key),
        });
    }

    pub fn slice_changed(&self, slice: &EndpointSlice, deleted: bool) {
        self.metrics.endpoints_changed();
        if !deleted {
            self.record_trigger_time(slice);
        }
        self.change(|model| if deleted { model.delete_slice(&SliceKey::of(slice)) } else { model.apply_slice(slice) });
    }

    /// Applies a new configuration after the Node has changed.
    pub(crate) fn node_changed(&self, config: proxyrules::Config) {
        if *self.model.lock().config() != config {
            self.model.lock().set_config(config);
            self.full_wanted.store(true, Ordering::Release);
            self.request_sync();
        }
    }

    fn change(&self, apply: impl FnOnce(&mut Model)) {
        let dirty = {
            let mut model = self.model.lock();
            apply(&mut model);
            model.is_dirty()
        };
        if dirty {
            self.request_sync();
        }
    }

    fn request_sync(&self) {
        let now = Timestamp::now();
        self.metrics.record_sync_queued(now.as_second());
        self.health.mark_update_queued(self.family(), now);
        self.wake.notify_one();
    }

    pub fn family(&self) -> proxyrules::Family {
        self.kernel.family
    }

    fn record_trigger_time(&self, slice: &EndpointSlice) {
        let annotations = slice.metadata.annotations.as_ref();
        let Some(annotation) = annotations.and_then(|annotations| annotations.get(TRIGGER_ANNOTATION)) else { return };
        let mut trigger_times = self.trigger_times.lock();
        if trigger_times.len() < MAX_TRIGGER_TIMES {
            // A change from before this process started says nothing about its latency.
            trigger_times.extend(annotation.parse::<Timestamp>().ok().filter(|time| *time > self.started));
        }
    }

    /// Runs until the token is cancelled. The rules stay in the kernel afterwards.
    pub async fn run(&self, service_health: &ServiceHealth, token: CancellationToken) {
        self.load_old_udp_frontends().await;
        let mut failures = 0;
        let mut last_full = Instant::now();
        let mut next_check = last_full + self.periods.flush_check;
        loop {
            let started = Instant::now();
            let full = self.full_wanted.swap(false, Ordering::AcqRel) || last_full.elapsed() >= FULL_SYNC_PERIOD;
            match self.sync(full, failures, service_health).await {
                Ok(()) => {
                    failures = 0;
                    if full {
                        last_full = started;
                        daemon::heap::trim();
                    }
                }
                Err(error) => {
                    failures += 1;
                    self.full_wanted.store(true, Ordering::Release);
                    let error = &error as &dyn std::error::Error;
                    tracing::error!(error, full, "failed to sync proxy rules; will retry");
                }
            }
            let next = async {
                let woken = self.wait_for_work(failures, &mut next_check, service_health);
                // While syncs fail, the next full sync may be overdue, and only the retry delay must apply.
                let since = if failures == 0 { last_full } else { started };
                let _ = tokio::time::timeout_at(since + FULL_SYNC_PERIOD, woken).await;
                tokio::time::sleep_until(started + self.periods.min_sync).await;
            };
            tokio::select! { () = token.cancelled() => return, () = next => {} }
        }
    }

    /// Reads the UDP frontends of the old rules, which include Services that were deleted while no kube-proxy ran.
    async fn load_old_udp_frontends(&self) {
        // Mark a sync as pending, so that the health check fails if the command below hangs.
        self.health.mark_update_queued(self.family(), Timestamp::now());
        for mode in Mode::ALL {
            match (KernelRules { mode, ..self.kernel }).udp_frontends().await {
                Ok(frontends) => self.inherited_frontends.lock().extend(frontends),
                Err(error) => tracing::warn!(%error, mode = mode.as_str(), "failed to read existing proxy rules"),
            }
        }
    }

    /// Returns when a sync is needed. Changes do not postpone `next_check`, because a partial sync can succeed although
    /// the rules were flushed.
    async fn wait_for_work(&self, failures: u32, next_check: &mut Instant, service_health: &ServiceHealth) {
        if failures > 0 {
            let delay = RETRY_FIRST.saturating_mul(1 << failures.min(10)).min(RETRY_MAX);
            return tokio::time::sleep(delay).await;
        }
        let mut last_check = LastCheck::default();
        loop {
            tokio::select! {
                () = self.wake.notified() => return,
                () = tokio::time::sleep_until(*next_check) => {}
            }
            *next_check = Instant::now() + self.periods.flush_check;
            // Retry the health check servers, because a port that was in use may be free now.
            service_health.reconcile_servers().await;
            let probe = self.model.lock().flush_check();
            match last_check.unless_unchanged(self.kernel.is_intact(&probe)).await {
                Ok(true) => {}
                Ok(false) => {
                    tracing::warn!("proxy rules were flushed by another process; restoring them");
                    self.full_wanted.store(true, Ordering::Release);
                    return;
                }
                Err(error) => tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to check whether proxy rules were flushed"
                ),
            }
        }
    }

    /// Reads the kernel's state. If syncs to the nftables table keep failing, another program has probably changed it,
    /// so it is reported as absent and gets recreated.
    async fn read_kernel_rules(&self, failures: u32) -> Result<ObservedChains, Error> {
        if self.kernel.mode == Mode::Nftables && failures > 1 {
            return Ok(ObservedChains::default());
        }
        self.kernel.read_existing().await
    }

    async fn sync(&self, full: bool, failures: u32, service_health: &ServiceHealth) -> Result<(), Error> {
        let started = Instant::now();
        // Mark every sync as pending, so that one that fails or hangs makes the health check fail.
        self.health.mark_update_queued(self.family(), Timestamp::now());
        let observed = if full { Some(self.read_kernel_rules(failures).await?) } else { None };
        let trigger_times = std::mem::take(&mut *self.trigger_times.lock());
        self.metrics.clear_pending();
        let sync = {
            let mut model = self.model.lock();
            match &observed {
                Some(observed) => model.full_sync(observed),
                None => model.sync(),
            }
        };
        self.apply(&sync, full).await?;
        let now = Timestamp::now();
        self.record_sync(&sync, started.elapsed(), full, now, &trigger_times);
        let ports: Vec<_> = {
            let model = self.model.lock();
            service_health.set_addresses(model.config().family, model.config().node_port_addresses.clone());
            model.health_check_ports().map(|(key, check)| (key.clone(), check.clone())).collect()
        };
        service_health.sync(self.family(), ports).await;
        Ok(())
    }

    async fn apply(&self, sync: &SyncCommands, full: bool) -> Result<(), Error> {
        self.stale_flows.lock().extend(sync.stale_flows.iter().cloned());
        self.kernel.write(sync).await.inspect_err(|_| self.metrics.write_failed(self.kernel.mode, full))?;
        // Remove the other mode's rules before deleting flows, because those rules could recreate the flows.
        if full && !self.is_other_mode_removed.load(Ordering::Acquire) && cleanup::other_modes(self.kernel).await {
            self.is_other_mode_removed.store(true, Ordering::Release);
        }
        let reported = self.stale_flows.lock().clone();
        if full || !reported.is_empty() || !self.inherited_frontends.lock().is_empty() {
            let filter = self.model.lock().flow_filter(reported).with_old_frontends(&self.inherited_frontends.lock());
            let is_ipv6 = self.family() == proxyrules::Family::V6;
            match conntrack::delete_udp(is_ipv6, move |to, replier| filter.is_stale(to, replier)).await {
                Ok(flows) => {
                    self.stale_flows.lock().clear();
                    self.inherited_frontends.lock().clear();
                    tracing::debug!(flows, "deleted stale UDP conntrack entries");
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to delete stale UDP conntrack entries; will retry at the next sync");
                }
            }
        }
        Ok(())
    }

    fn record_sync(
        &self,
        sync: &SyncCommands,
        took: Duration,
        full: bool,
        now: Timestamp,
        trigger_times: &[Timestamp],
    ) {
        let model = self.model.lock();
        // Changes that arrived during this sync have already woken the loop for another one.
        self.health.mark_updated(model.config().family, now);
        self.metrics.record_sync(took, full, now.as_second());
        let Some(text) = &sync.restore else { return };
        let stats = model.stats();
        self.metrics.record_stats(&stats);
        if let Some(rules) = model.rules() {
            self.metrics.record_rule_counts(rules, text);
        }
        for trigger in trigger_times {
            self.metrics.record_programming_latency(now.duration_since(*trigger).as_secs_f64().max(0.0));
        }
        let (ports, endpoints) = (stats.service_ports, stats.endpoints);
        tracing::debug!(full, bytes = text.len(), ports, endpoints, ?took, "synced proxy rules");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_that_does_not_end_is_unhealthy_though_nothing_was_queued() {
        netfilter::testing::in_namespace(async || {
            let config = proxyrules::Config::new(proxyrules::Family::V4, "n");
            let metrics = daemon::metrics::Metrics::default().register(crate::metrics::Metrics::register);
            let (metrics, health) = (metrics.for_family(config.family), Arc::new(ProxyHealth::new(Duration::ZERO)));
            let periods = Periods { min_sync: RETRY_FIRST, flush_check: RETRY_FIRST };
            let proxier = Proxier::new(config, periods, health.clone(), metrics);
            let service_health = ServiceHealth::new(health.clone());
            let sync = std::pin::pin!(proxier.sync(true, 0, &service_health));
            let _ = sync.poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
            assert!(!health.is_healthy(Timestamp::now()));
        });
    }
}
