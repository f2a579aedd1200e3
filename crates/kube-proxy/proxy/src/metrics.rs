//! Metrics with kube-proxy's names.

use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};
use proxyrules::{Mode, RuleSet, Stats, Table};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct IpFamilyLabel {
    ip_family: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct TableLabels {
    table: &'static str,
    ip_family: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct TrafficPolicyLabels {
    traffic_policy: &'static str,
    ip_family: &'static str,
}

type Durations = Family<IpFamilyLabel, Histogram>;

/// Clones share the same metrics.
#[derive(Debug, Clone)]
pub struct Metrics {
    sync: Durations,
    full_sync: Durations,
    partial_sync: Durations,
    network_programming: Durations,
    last_sync: Family<IpFamilyLabel, Gauge>,
    last_queued: Family<IpFamilyLabel, Gauge>,
    restore_failures: Family<IpFamilyLabel, Counter>,
    partial_restore_failures: Family<IpFamilyLabel, Counter>,
    nftables_failures: Family<IpFamilyLabel, Counter>,
    rules: Family<TableLabels, Gauge>,
    rules_last: Family<TableLabels, Gauge>,
    service_changes: Family<IpFamilyLabel, Counter>,
    services_pending: Family<IpFamilyLabel, Gauge>,
    endpoint_changes: Family<IpFamilyLabel, Counter>,
    endpoints_pending: Family<IpFamilyLabel, Gauge>,
    no_local_endpoints: Family<TrafficPolicyLabels, Gauge>,
}

fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

fn sync_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 15))
}

/// Returns a histogram with buckets from 0.25 seconds to about five minutes.
fn programming_histogram() -> Histogram {
    let fine = [0.25, 0.5];
    let seconds = (1..60).map(f64::from);
    let minutes = (12..=60).step_by(5).map(|step| f64::from(step) * 5.0);
    Histogram::new(fine.into_iter().chain(seconds).chain(minutes))
}

impl Metrics {
    pub fn register(registry: &mut Registry) -> Self {
        let root = registry.sub_registry_with_prefix("kubeproxy");
        let mut durations = |name: &str, help: &str, histogram: fn() -> Histogram| {
            let family = Durations::new_with_constructor(histogram);
            root.register(name, help, family.clone());
            family
        };
        let sync = durations("sync_proxy_rules_duration_seconds", "SyncProxyRules latency in seconds", sync_histogram);
        let help = "SyncProxyRules latency of full resyncs";
        let full_sync = durations("sync_full_proxy_rules_duration_seconds", help, sync_histogram);
        let help = "SyncProxyRules latency of partial syncs";
        let partial_sync = durations("sync_partial_proxy_rules_duration_seconds", help, sync_histogram);
        let help = "In cluster network programming latency in seconds";
        let network_programming = durations("network_programming_duration_seconds", help, programming_histogram);
        let r = registry.sub_registry_with_prefix("kubeproxy_sync_proxy_rules");
        Self {
            sync,
            full_sync,
            partial_sync,
            network_programming,
            last_sync: add(r, "last_timestamp_seconds", "The last time proxy rules were synced"),
            last_queued: add(r, "last_queued_timestamp_seconds", "The last time a sync of proxy rules was queued"),
            restore_failures: add(r, "iptables_restore_failures", "Cumulative proxy iptables restore failures"),
            partial_restore_failures: add(
                r,
                "iptables_partial_restore_failures",
                "Cumulative proxy iptables partial restore failures",
            ),
            nftables_failures: add(r, "nftables_sync_failures", "Cumulative proxy nftables sync failures"),
            rules: add(r, "iptables_total", "Total number of iptables rules owned by kube-proxy"),
            rules_last: add(r, "iptables_last", "Number of iptables rules written by kube-proxy in last sync"),
            service_changes: add(r, "service_changes", "Cumulative proxy rules Service changes"),
            services_pending: add(r, "service_changes_pending", "Pending proxy rules Service changes"),
            endpoint_changes: add(r, "endpoint_changes", "Cumulative proxy rules Endpoint changes"),
            endpoints_pending: add(r, "endpoint_changes_pending", "Pending proxy rules Endpoint changes"),
            no_local_endpoints: add(
                r,
                "no_local_endpoints",
                "Number of services with a Local traffic policy and no endpoints",
            ),
        }
    }

    pub fn for_family(&self, family: proxyrules::Family) -> FamilyMetrics {
        FamilyMetrics { all: self.clone(), family: family.address_type() }
    }
}

/// Records metrics with the `ip_family` label of one IP family.
#[derive(Debug, Clone)]
pub struct FamilyMetrics {
    all: Metrics,
    family: &'static str,
}

impl FamilyMetrics {
    fn key(&self) -> IpFamilyLabel {
        IpFamilyLabel { ip_family: self.family }
    }

    pub fn service_changed(&self) {
        self.all.service_changes.get_or_create(&self.key()).inc();
        self.all.services_pending.get_or_create(&self.key()).inc();
    }

    pub(crate) fn endpoints_changed(&self) {
        self.all.endpoint_changes.get_or_create(&self.key()).inc();
        self.all.endpoints_pending.get_or_create(&self.key()).inc();
    }

    pub(crate) fn record_sync_queued(&self, now_seconds: i64) {
        self.all.last_queued.get_or_create(&self.key()).set(now_seconds);
    }

    pub(crate) fn clear_pending(&self) {
        self.all.services_pending.get_or_create(&self.key()).set(0);
        self.all.endpoints_pending.get_or_create(&self.key()).set(0);
    }

    pub fn record_sync(&self, took: Duration, full: bool, now_seconds: i64) {
        let kind = if full { &self.all.full_sync } else { &self.all.partial_sync };
        kind.get_or_create(&self.key()).observe(took.as_secs_f64());
        self.all.sync.get_or_create(&self.key()).observe(took.as_secs_f64());
        self.all.last_sync.get_or_create(&self.key()).set(now_seconds);
    }

    pub(crate) fn write_failed(&self, mode: Mode, full: bool) {
        if mode == Mode::Nftables {
            self.all.nftables_failures.get_or_create(&self.key()).inc();
            return;
        }
        self.all.restore_failures.get_or_create(&self.key()).inc();
        if !full {
            self.all.partial_restore_failures.get_or_create(&self.key()).inc();
        }
    }

    pub(crate) fn record_programming_latency(&self, seconds_after_trigger: f64) {
        self.all.network_programming.get_or_create(&self.key()).observe(seconds_after_trigger);
    }

    pub fn record_rule_counts(&self, rules: &RuleSet, restore: &str) {
        let mut written = [0usize; 3];
        let mut table = 0;
        for line in restore.lines() {
            if let Some(name) = line.strip_prefix('*') {
                table = Table::ALL.iter().position(|table| table.as_str() == name).unwrap_or(0);
            }
            written[table] += usize::from(line.starts_with("-A "));
        }
        for (table, written) in Table::ALL.into_iter().zip(written) {
            let key = TableLabels { table: table.as_str(), ip_family: self.family };
            self.all.rules.get_or_create(&key).set(to_gauge_value(rules.rule_count(table)));
            self.all.rules_last.get_or_create(&key).set(to_gauge_value(written));
        }
    }

    pub fn record_stats(&self, stats: &Stats) {
        for (traffic_policy, number) in [("internal", stats.no_local_internal), ("external", stats.no_local_external)] {
            let key = TrafficPolicyLabels { traffic_policy, ip_family: self.family };
            self.all.no_local_endpoints.get_or_create(&key).set(to_gauge_value(number));
        }
    }
}

fn to_gauge_value(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
