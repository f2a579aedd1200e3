//! The metrics of all layers, with upstream's names, labels and buckets.

pub(crate) mod requests;

use std::collections::HashSet;
use std::time::Instant;

use api::table::{Resource, Table};
use apiserver_admission::metrics::AdmissionMetrics;
use apiserver_admission::metrics::pod_security::PodSecurityMetrics;
use apiserver_auth::metrics::AuthMetrics;
use apiserver_model::metrics::{Counters, Gauges, Histograms, family, histograms, register_client_requests};
use apiserver_request::flow_control::metrics::FlowMetrics;

use self::requests::Requests;

/// The latency buckets of requests to this server and to the store.
const LATENCY_BUCKETS: &[f64] = &[
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0,
    45.0, 60.0,
];

pub struct Metrics {
    pub requests: Requests,
    pub flows: FlowMetrics,
    pub access: AuthMetrics,
    pub admission: AdmissionMetrics,
    pub pod_security: PodSecurityMetrics,
    store: Histograms<3>,
    store_size: Gauges<1>,
    unavailable: Counters<2>,
}

impl Metrics {
    pub fn register(registry: &daemon::metrics::Metrics) -> Self {
        registry.register(register_client_requests);
        registry.register(apiserver_model::metrics::validation::register);
        registry.register(|r| Self {
            requests: Requests::register(r),
            flows: FlowMetrics::register(r),
            access: AuthMetrics::register(r),
            admission: AdmissionMetrics::register(r),
            pod_security: PodSecurityMetrics::register(r),
            store: histograms(
                r,
                "etcd_request_duration_seconds",
                "Latency of etcd write requests in seconds",
                ["operation", "group", "resource"],
                LATENCY_BUCKETS,
            ),
            store_size: family(
                r,
                "apiserver_storage_size_bytes",
                "Size of the etcd database in bytes",
                ["storage_cluster_id"],
            ),
            unavailable: family(
                r,
                // The registry appends `_total` again. The name without that suffix is a gauge in `state_collector`.
                "aggregator_unavailable_apiservice_total".trim_end_matches("_total"),
                "Number of times an APIService was found unavailable",
                ["name", "reason"],
            ),
        })
    }

    /// Removes the series of the resources that only the `old` table has.
    pub(crate) fn remove_deleted_resources(&self, old: &Table, new: &Table) {
        let is_kept = |row: &Resource| new.by_plural(&row.group, &row.version, &row.plural).is_some();
        let mut gone: HashSet<_> =
            old.rows().iter().filter(|row| !is_kept(row)).map(|row| (&*row.group, &*row.plural)).collect();
        if !gone.is_empty() {
            // Another version may still be served.
            new.rows().iter().for_each(|row| _ = gone.remove(&(&*row.group, &*row.plural)));
            let is_gone = |group: &str, resource: &str| gone.contains(&(group, resource));
            self.requests.remove_resources(&is_gone);
            self.store.remove_resources(&is_gone);
        }
    }

    pub fn record_store_write(&self, operation: &'static str, row: &Resource, start: Instant) {
        self.store.of([operation.into(), row.group.clone(), row.plural.clone()]).observe(start.elapsed().as_secs_f64());
    }

    /// Records the sizes of all stores, starting with the main one.
    pub(crate) fn store_sizes(&self, sizes: &[Option<i64>]) {
        if sizes.contains(&None) {
            self.store_size.clear();
        }
        for (index, bytes) in sizes.iter().enumerate() {
            if let Some(bytes) = bytes {
                self.store_size.of([format!("etcd-{index}").into()]).set(*bytes);
            }
        }
    }

    pub fn count_unavailable_apiservice(&self, service: &str, reason: &'static str) {
        self.unavailable.of([service.to_owned().into(), reason.into()]).inc();
    }
}
