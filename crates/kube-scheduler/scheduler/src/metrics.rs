//! The scheduler's metrics, under upstream's names.

use std::time::{Duration, Instant};

use daemon::metrics::Metrics as Registry;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Metric;
use scheduling::schedule::FinishedStage;

use crate::queue::{Popped, Queue, State};

type Labels<const N: usize> = [(&'static str, String); N];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PluginLabels {
    extension_point: &'static str,
    plugin: &'static str,
    profile: String,
}

/// Cheap to clone: every clone counts into the same metrics.
#[derive(Clone)]
pub struct Metrics {
    attempts: Family<Labels<2>, Counter>,
    group_attempts: Family<Labels<2>, Counter>,
    attempt_duration: Family<Labels<2>, Histogram>,
    algorithm_duration: Histogram,
    point_duration: Family<Labels<3>, Histogram>,
    sli_duration: Family<Labels<1>, Histogram>,
    attempts_per_pod: Histogram,
    preemption_attempts: Counter,
    preemption_victims: Histogram,
    plugin_runs: Family<PluginLabels, Counter>,
    plugin_duration: Family<[(&'static str, &'static str); 3], Histogram>,
    event_duration: Family<Labels<1>, Histogram>,
    evictions: Family<Labels<1>, Counter>,
    eviction_duration: Family<Labels<1>, Histogram>,
    volume_errors: Family<Labels<1>, Counter>,
    group_duration: Family<Labels<2>, Histogram>,
    group_algorithm: Histogram,
    permit_wait: Family<Labels<1>, Histogram>,
    hint_duration: Family<[(&'static str, &'static str); 3], Histogram>,
    after_flush: Counter,
    claim_creations: Family<Labels<1>, Counter>,
    device_waits: Family<Labels<3>, Counter>,
    device_wait_duration: Family<Labels<3>, Histogram>,
    tasks: Family<Labels<1>, Gauge>,

    /// The series of `scheduler_pending_pods`, kept here because they are set in every cycle.
    queue_gauges: [(State, Gauge); 4],
    incoming: Family<Labels<2>, Counter>,
}

fn attempt_buckets() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 15))
}

fn point_buckets() -> Histogram {
    Histogram::new(exponential_buckets(0.0001, 2.0, 12))
}

fn plugin_buckets() -> Histogram {
    Histogram::new(exponential_buckets(1e-5, 1.5, 20))
}

fn device_buckets() -> Histogram {
    Histogram::new(exponential_buckets(0.1, 2.0, 14))
}

fn sli_buckets() -> Histogram {
    Histogram::new(exponential_buckets(0.01, 2.0, 20))
}

/// Registers a metric with the prefix `scheduler_`. Counter names omit `_total`, which the encoder adds.
fn register<M: Metric + Clone>(registry: &Registry, name: &str, metric: M, help: &str) -> M {
    registry.register(|r| r.register(format!("scheduler_{name}"), help, metric.clone()));
    metric
}

impl Metrics {
    #[rustfmt::skip]
    pub fn new(registry: &Registry) -> Self {
        let pending: Family<Labels<1>, Gauge> =
            register(registry, "pending_pods", Family::default(), "Number of pending pods, by the queue type");
        let queue_gauges = [State::Active, State::Backoff, State::Unschedulable, State::Gated]
            .map(|place| (place, pending.get_or_create_owned(&[("queue", queue_name(place).to_owned())])));
        Metrics {
            attempts: register(registry, "schedule_attempts", Family::default(),
                "Number of attempts to schedule pods, by the result. 'unschedulable' means a pod could not be \
                 scheduled, while 'error' means an internal scheduler problem"),
            group_attempts: register(registry, "podgroup_schedule_attempts", Family::default(),
                "Number of attempts to schedule pod groups, by the result"),
            attempt_duration: register(registry, "scheduling_attempt_duration_seconds", Family::new_with_constructor(attempt_buckets),
                "Scheduling attempt latency in seconds (scheduling algorithm + binding)"),
            algorithm_duration: register(registry, "scheduling_algorithm_duration_seconds", attempt_buckets(),
                "Scheduling algorithm latency in seconds"),
            point_duration: register(registry, "framework_extension_point_duration_seconds", Family::new_with_constructor(point_buckets),
                "Latency in seconds of running all plugins of an extension point"),
            sli_duration: register(registry, "pod_scheduling_sli_duration_seconds", Family::new_with_constructor(sli_buckets),
                "E2e latency for a pod being scheduled, from the time the pod enters the scheduling queue"),
            attempts_per_pod: register(registry, "pod_scheduling_attempts", Histogram::new(exponential_buckets(1.0, 2.0, 5)),
                "Number of attempts to successfully schedule a pod"),
            preemption_attempts: register(registry, "preemption_attempts", Counter::default(),
                "Total preemption attempts in the cluster till now"),
            preemption_victims: register(registry, "preemption_victims", Histogram::new(exponential_buckets(1.0, 2.0, 7)),
                "Number of selected preemption victims"),
            plugin_runs: register(registry, "plugin_evaluation", Family::default(),
                "Number of times a plugin was evaluated for a pod"),
            plugin_duration: register(registry, "plugin_execution_duration_seconds", Family::new_with_constructor(plugin_buckets),
                "Seconds a plugin took across all nodes, sampled every tenth scheduling cycle"),
            event_duration: register(registry, "event_handling_duration_seconds", Family::new_with_constructor(point_buckets),
                "Informer event handling latency in seconds"),
            evictions: register(registry, "preemption_goroutines_execution", Family::default(),
                "Number of preemption tasks run to evict victims"),
            eviction_duration: register(registry, "preemption_goroutines_duration_seconds", Family::new_with_constructor(sli_buckets),
                "Seconds taken to evict preemption victims"),
            volume_errors: register(registry, "volume_scheduling_stage_error", Family::default(),
                "Number of volume scheduling errors"),
            group_duration: register(registry, "podgroup_scheduling_attempt_duration_seconds", Family::new_with_constructor(attempt_buckets),
                "Pod group scheduling attempt latency in seconds"),
            group_algorithm: register(registry, "podgroup_scheduling_algorithm_duration_seconds", attempt_buckets(),
                "Pod group scheduling algorithm latency in seconds"),
            permit_wait: register(registry, "permit_wait_duration_seconds", Family::new_with_constructor(attempt_buckets),
                "Seconds a pod waited at the Permit extension point"),
            hint_duration: register(registry, "queueing_hint_execution_duration_seconds", Family::new_with_constructor(plugin_buckets),
                "Queueing hint duration in seconds, sampled for the first waiting pod per event"),
            after_flush: register(registry, "pod_scheduled_after_flush", Counter::default(),
                "Number of pods scheduled after a periodic queue flush rather than a queueing hint"),
            claim_creations: register(registry, "resourceclaim_creates", Family::default(),
                "Number of ResourceClaim creations for extended resources"),
            device_waits: register(registry, "dra_bindingconditions_allocations", Family::default(),
                "Number of device allocations that waited for binding conditions"),
            device_wait_duration: register(registry, "dra_bindingconditions_wait_duration_seconds", Family::new_with_constructor(device_buckets),
                "Seconds spent waiting for device binding conditions"),
            tasks: register(registry, "goroutines", Family::default(),
                "Number of running tasks that write scheduling results, such as bindings"),
            incoming: register(registry, "queue_incoming_pods", Family::default(),
                "Number of pods added to scheduling queues by event and queue type"),
            queue_gauges,
        }
    }

    pub(crate) fn record_attempt(&self, result: &str, profile: &str, elapsed: Duration) {
        let labels = [("result", result.to_owned()), ("profile", profile.to_owned())];
        self.attempts.get_or_create(&labels).inc();
        self.attempt_duration.get_or_create(&labels).observe(elapsed.as_secs_f64());
    }

    pub(crate) fn record_group_attempt(&self, result: &str, profile: &str, elapsed: Duration) {
        let labels = [("profile", profile.to_owned()), ("result", result.to_owned())];
        self.group_attempts.get_or_create(&labels).inc();
        self.group_duration.get_or_create(&labels).observe(elapsed.as_secs_f64());
    }

    pub(crate) fn record_group_algorithm(&self, elapsed: Duration) {
        self.group_algorithm.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn record_permit_wait(&self, result: &str, waited: Duration) {
        self.permit_wait.get_or_create(&[("result", result.to_owned())]).observe(waited.as_secs_f64());
    }

    /// Runs and times a plugin's queueing hint, and returns its result.
    pub(crate) fn time_hint(
        &self,
        plugin: &'static str,
        event: &'static str,
        ask: impl Fn(&'static str) -> bool,
    ) -> bool {
        let (begun, requeues) = (Instant::now(), ask(plugin));
        let labels = [("event", event), ("hint", if requeues { "Queue" } else { "QueueSkip" }), ("plugin", plugin)];
        self.hint_duration.get_or_create(&labels).observe(begun.elapsed().as_secs_f64());
        requeues
    }

    pub(crate) fn record_claim_creation(&self, succeeded: bool) {
        self.claim_creations
            .get_or_create(&[("status", if succeeded { "success" } else { "failure" }.to_owned())])
            .inc();
    }

    pub(crate) fn record_device_wait(&self, profile: &str, driver: &str, status: &str, waited: Duration) {
        let labels = [("driver", driver.to_owned()), ("profile", profile.to_owned()), ("status", status.to_owned())];
        self.device_waits.get_or_create(&labels).inc();
        self.device_wait_duration.get_or_create(&labels).observe(waited.as_secs_f64());
    }

    pub(crate) fn record_algorithm(&self, elapsed: Duration) {
        self.algorithm_duration.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn record_extension_point(&self, point: &str, status: &str, profile: &str, elapsed: Duration) {
        let labels = [("extension_point", point), ("profile", profile), ("status", status)];
        self.point_duration
            .get_or_create(&labels.map(|(name, value)| (name, value.to_owned())))
            .observe(elapsed.as_secs_f64());
    }

    /// Returns the callback that times the stages of a scheduling cycle that starts now.
    pub(crate) fn stage_timer(&self, profile: &str, times_plugins: bool) -> impl FnMut(FinishedStage) + use<'_> {
        let mut run = PluginLabels { extension_point: "", plugin: "", profile: profile.to_owned() };
        let [mut point_begun, mut plugin_begun] = [Instant::now(); 2];
        move |FinishedStage { point, plugin, status }| {
            let Some(plugin) = plugin else {
                self.record_extension_point(point, status, &run.profile, point_begun.elapsed());
                [point_begun, plugin_begun] = [Instant::now(); 2];
                return;
            };
            let took = times_plugins.then(|| plugin_begun.elapsed());
            // Filters are interleaved on each node, so they are counted but not timed.
            let filters = (point == "PreFilter" && status == "Success").then_some("Filter");
            for point in (status != "Skip").then_some(point).into_iter().chain(filters) {
                (run.extension_point, run.plugin) = (point, plugin);
                self.plugin_runs.get_or_create(&run).inc();
            }
            if let Some(took) = took {
                let labels = [("extension_point", point), ("plugin", plugin), ("status", status)];
                self.plugin_duration.get_or_create(&labels).observe(took.as_secs_f64());
                plugin_begun = Instant::now();
            }
        }
    }

    /// Returns the event handling histograms of a kind, for additions, updates and deletions.
    pub(crate) fn event_histograms(&self, kind: &str) -> [Histogram; 3] {
        ["Add", "Update", "Delete"]
            .map(|how| self.event_duration.get_or_create_owned(&[("event", format!("{kind}{how}"))]))
    }

    pub(crate) fn running_tasks_gauge(&self) -> Gauge {
        self.tasks.get_or_create_owned(&[("operation", "binding".to_owned())])
    }

    pub(crate) fn record_volume_error(&self) {
        self.volume_errors.get_or_create(&[("operation", "bind".to_owned())]).inc();
    }

    pub(crate) fn record_eviction(&self, all: bool, elapsed: Duration) {
        let labels = [("result", if all { "success" } else { "error" }.to_owned())];
        self.evictions.get_or_create(&labels).inc();
        self.eviction_duration.get_or_create(&labels).observe(elapsed.as_secs_f64());
    }

    pub(crate) fn record_scheduled(&self, popped: &Popped, now: Instant) {
        self.after_flush.inc_by(popped.was_flushed.into());
        self.attempts_per_pod.observe(f64::from(popped.attempts));
        let attempts =
            [("attempts", if popped.attempts < 15 { popped.attempts.to_string() } else { "15+".to_owned() })];
        self.sli_duration.get_or_create(&attempts).observe((now - popped.since).as_secs_f64());
    }

    pub(crate) fn record_preemption(&self, victims: usize) {
        self.preemption_attempts.inc();
        if victims > 0 {
            self.preemption_victims.observe(victims as f64);
        }
    }

    /// Counts pods that entered a queue because of `event`.
    pub(crate) fn record_incoming_pods(&self, event: &str, queue_gauges: &[State]) {
        for place in queue_gauges {
            // Upstream has a separate `gated` label only in `scheduler_pending_pods`.
            let place = if *place == State::Gated { State::Unschedulable } else { *place };
            let labels = [("queue", queue_name(place).to_owned()), ("event", event.to_owned())];
            self.incoming.get_or_create(&labels).inc();
        }
    }

    pub(crate) fn update_queue_gauges(&self, queue: &mut Queue) {
        queue.unreported_moves.drain(..).for_each(|(event, place)| self.record_incoming_pods(event, &[place]));
        for (place, gauge) in &self.queue_gauges {
            gauge.set(queue.count(*place) as i64);
        }
    }
}

fn queue_name(place: State) -> &'static str {
    match place {
        State::Active | State::InFlight => "active",
        State::Backoff => "backoff",
        State::Unschedulable => "unschedulable",
        State::Gated => "gated",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gated_pod_comes_in_as_unschedulable() {
        let metrics = Metrics::new(&Registry::default());
        metrics.record_incoming_pods("Add", &[State::Gated]);
        let labels = [("queue", "unschedulable".to_owned()), ("event", "Add".to_owned())];
        assert_eq!(metrics.incoming.get_or_create(&labels).get(), 1);
    }
}
