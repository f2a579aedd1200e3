//! What single controllers count, under upstream's names (https://kubernetes.io/docs/reference/instrumentation/metrics/).
//!
//! A sample travels with a write of a plan, and is taken once that has gone through.

use jiff::Timestamp;

/// A counter or a histogram.
#[derive(Debug, PartialEq)]
pub struct Metric {
    pub name: &'static str,
    pub help: &'static str,
    /// Of a histogram: the first bound, the factor from one to the next, and how many there are.
    pub buckets: Option<(f64, f64, u16)>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    pub metric: &'static Metric,
    pub labels: Vec<(&'static str, String)>,
    pub value: f64,
}

impl Metric {
    pub fn of(&'static self, value: impl Into<f64>) -> Sample {
        Sample { metric: self, labels: Vec::new(), value: value.into() }
    }

    /// The seconds from `since` until `now`.
    pub fn lapse(&'static self, since: Timestamp, now: Timestamp) -> Sample {
        self.of(now.duration_since(since).as_secs_f64().max(0.0))
    }
}

impl Sample {
    #[must_use]
    pub fn with(mut self, label: &'static str, value: &str) -> Self {
        self.labels.push((label, value.to_owned()));
        self
    }
}

macro_rules! metrics {
    ($($constant:ident $name:literal $buckets:expr, $help:literal;)*) => {
        $(pub static $constant: Metric = Metric { name: $name, help: $help, buckets: $buckets };)*

        pub static ALL: &[&Metric] = &[$(&$constant),*];
    };
}

metrics! {
    JOB_SYNCS "job_controller_job_syncs_total" None, "Times that a Job was looked at";
    JOB_SYNC_DURATION "job_controller_job_sync_duration_seconds" Some((0.004, 2.0, 15)), "How long that took";
    JOBS_FINISHED "job_controller_jobs_finished_total" None, "Jobs that have ended";
    JOB_PODS_FINISHED "job_controller_job_pods_finished_total" None, "Pods of Jobs that have ended and are counted";
    JOB_PODS_CREATED "job_controller_job_pods_creation_total" None, "Pods made for Jobs";
    JOB_INDEXES "job_controller_job_finished_indexes_total" None, "Indexes of Jobs that have ended";
    CRON_SKEW "cronjob_controller_job_creation_skew_duration_seconds" Some((1.0, 2.0, 10)),
        "From when a Job was due until it was made";
    TTL_DELAY "ttl_after_finished_controller_job_deletion_duration_seconds" Some((0.1, 2.0, 14)),
        "From when a Job's time was over until it was deleted";
    NODE_EVICTIONS "node_collector_evictions_total" None, "Nodes whose pods were told to leave";
    TAINT_DELETIONS "taint_eviction_controller_pod_deletions_total" None, "Pods deleted for a taint of their node";
    DEVICE_TAINT_DELETIONS "device_taint_eviction_controller_pod_deletions_total" None, "Pods deleted for a taint of a device";
    FORCED_DELETIONS "pod_gc_collector_force_delete_pods_total" None, "Pods that were deleted by force";
    SLICE_CHANGES "endpoint_slice_controller_changes" None, "Writes of EndpointSlices";
    EPHEMERAL_CLAIMS "ephemeral_volume_controller_create_total" None, "Claims made for ephemeral volumes";
    DEVICE_CLAIMS "resourceclaim_controller_creates_total" None, "ResourceClaims made from templates";
    MIRROR_CHANGES "endpoint_slice_mirroring_controller_changes" None, "Writes of mirrored EndpointSlices";
    SLICE_SYNCS "endpoint_slice_controller_syncs" None, "Times that a Service's slices were looked at";
    NODE_NETWORKS "node_ipam_controller_cidrset_cidrs_allocations_total" None, "Networks given to nodes";
    ROOT_CA_SYNCS "root_ca_cert_publisher_sync_total" None, "Writes of the authority into namespaces";
    LATE_CLASSES "retroactive_storageclass_total" None, "Claims that got a default class which came after them";
    AUTOSCALINGS "horizontal_pod_autoscaler_controller_reconciliations_total" None, "Times that an autoscaler was looked at";
    AUTOSCALING_DURATION "horizontal_pod_autoscaler_controller_reconciliation_duration_seconds" Some((0.001, 2.0, 15)),
        "How long that took";
}
