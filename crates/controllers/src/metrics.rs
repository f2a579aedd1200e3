//! What single controllers count, under upstream's names (https://kubernetes.io/docs/reference/instrumentation/metrics/).
//!
//! A sample travels with a plan or with one of its writes, and is taken once that has been carried out.

use jiff::Timestamp;

/// A counter or a histogram.
#[derive(Debug, PartialEq)]
pub struct Metric {
    pub name: &'static str,
    pub help: &'static str,
    /// Of a histogram.
    pub buckets: Option<Buckets>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Buckets {
    /// The first bound, the factor from one to the next, and how many there are.
    Growing(f64, f64, u16),
    Listed(&'static [f64]),
}

use Buckets::{Growing, Listed};

const MILLISECONDS: Option<Buckets> = Some(Growing(0.001, 2.0, 15));
const ENDPOINTS: Option<Buckets> = Some(Growing(2.0, 2.0, 15));
const EVICTION: Option<Buckets> =
    Some(Listed(&[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 30.0, 60.0, 120.0, 180.0, 240.0]));
const STORAGE: Option<Buckets> =
    Some(Listed(&[0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0]));
const USUAL: Option<Buckets> = Some(Listed(&[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0]));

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

    pub fn count(&'static self, count: usize) -> Sample {
        self.of(count as f64)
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
    JOB_SYNC_DURATION "job_controller_job_sync_duration_seconds" Some(Growing(0.004, 2.0, 15)), "How long that took";
    JOBS_FINISHED "job_controller_jobs_finished_total" None, "Jobs that have ended";
    JOB_PODS_FINISHED "job_controller_job_pods_finished_total" None, "Pods of Jobs that have ended and are counted";
    JOB_PODS_CREATED "job_controller_job_pods_creation_total" None, "Pods made for Jobs";
    JOB_INDEXES "job_controller_job_finished_indexes_total" None, "Indexes of Jobs that have ended";
    JOB_POLICY "job_controller_pod_failures_handled_by_failure_policy_total" None, "Failed pods that a rule was about";
    JOB_FINALIZERS "job_controller_terminated_pods_tracking_finalizer_total" None, "Ended pods seen with the finalizer, and without";
    JOBS_OF_OTHERS "job_controller_jobs_by_external_controller_total" None, "Jobs that somebody else manages";
    JOB_SKIPS "job_controller_stale_sync_skips_total" None, "Plans put off until a cache has shown a write";
    DAEMON_SET_SKIPS "daemonset_controller_stale_sync_skips_total" None, "Plans put off until a cache has shown a write";
    REPLICA_SET_SKIPS "replicaset_controller_stale_sync_skips_total" None, "Plans put off until a cache has shown a write";
    STATEFUL_SET_SKIPS "statefulset_controller_stale_sync_skips_total" None, "Plans put off until a cache has shown a write";
    DELETION_AGE "replicaset_controller_sorting_deletion_age_ratio" Some(Growing(0.25, 2.0, 6)),
        "The age of a ready pod that is scaled away, by that of the youngest";
    CRON_SKEW "cronjob_controller_job_creation_skew_duration_seconds" Some(Growing(1.0, 2.0, 10)),
        "From when a Job was due until it was made";
    TTL_DELAY "ttl_after_finished_controller_job_deletion_duration_seconds" Some(Growing(0.1, 2.0, 14)),
        "From when a Job's time was over until it was deleted";
    NODE_EVICTIONS "node_collector_evictions_total" None, "Nodes whose pods were told to leave";
    TAINT_DELETIONS "taint_eviction_controller_pod_deletions_total" None, "Pods deleted for a taint of their node";
    DEVICE_TAINT_DELETIONS "device_taint_eviction_controller_pod_deletions_total" None, "Pods deleted for a taint of a device";
    FORCED_DELETIONS "pod_gc_collector_force_delete_pods_total" None, "Pods that were deleted by force";
    FORCED_DELETION_ERRORS "pod_gc_collector_force_delete_pod_errors_total" None, "Those that could not be";
    NODE_CHECK "node_collector_update_node_health_duration_seconds" Some(Growing(0.001, 4.0, 8)), "How long a look at a node took";
    TAINT_DELAY "taint_eviction_controller_pod_deletion_duration_seconds" EVICTION, "From when a pod had to leave until it was told";
    DEVICE_TAINT_DELAY "device_taint_eviction_controller_pod_deletion_duration_seconds" EVICTION, "The same for a device";
    DISCOVERY_ERRORS "garbagecollector_controller_resources_sync_error_total" None, "Times that not all kinds were discovered";
    SLICE_ADDED "endpoint_slice_controller_endpoints_added_per_sync" ENDPOINTS, "Endpoints that one plan added";
    SLICE_REMOVED "endpoint_slice_controller_endpoints_removed_per_sync" ENDPOINTS, "Endpoints that it removed";
    SLICE_WRITES "endpoint_slice_controller_endpointslices_changed_per_sync" USUAL, "Slices that it wrote";
    MIRROR_ADDED "endpoint_slice_mirroring_controller_endpoints_added_per_sync" ENDPOINTS, "Endpoints that one plan added";
    MIRROR_REMOVED "endpoint_slice_mirroring_controller_endpoints_removed_per_sync" ENDPOINTS, "Endpoints that it removed";
    MIRROR_UPDATED "endpoint_slice_mirroring_controller_endpoints_updated_per_sync" ENDPOINTS, "Endpoints that it changed";
    MIRROR_SKIPPED "endpoint_slice_mirroring_controller_addresses_skipped_per_sync" ENDPOINTS, "Addresses that it left out";
    MIRROR_DURATION "endpoint_slice_mirroring_controller_endpoints_sync_duration" MILLISECONDS, "How long it took, in seconds";
    SLICE_CHANGES "endpoint_slice_controller_changes" None, "Writes of EndpointSlices";
    EPHEMERAL_CLAIMS "ephemeral_volume_controller_create_total" None, "Claims made for ephemeral volumes";
    EPHEMERAL_ERRORS "ephemeral_volume_controller_create_failures_total" None, "Those that could not be made";
    DEVICE_CLAIMS "resourceclaim_controller_creates_total" None, "ResourceClaims made from templates";
    MIRROR_CHANGES "endpoint_slice_mirroring_controller_changes" None, "Writes of mirrored EndpointSlices";
    SLICE_SYNCS "endpoint_slice_controller_syncs" None, "Times that a Service's slices were looked at";
    NODE_NETWORKS "node_ipam_controller_cidrset_cidrs_allocations_total" None, "Networks given to nodes";
    NODE_RELEASES "node_ipam_controller_cidrset_cidrs_releases_total" None, "Networks of nodes that have gone";
    ROOT_CA_SYNCS "root_ca_cert_publisher_sync_total" None, "Times that a namespace's authority was looked at";
    ROOT_CA_DURATION "root_ca_cert_publisher_sync_duration_seconds" MILLISECONDS, "How long that took";
    LATE_CLASSES "retroactive_storageclass_total" None, "Claims that got a default class which came after them";
    LATE_CLASS_ERRORS "retroactive_storageclass_errors_total" None, "Those that could not be written";
    FORCED_DETACHES "attach_detach_controller_attachdetach_controller_forced_detaches" None, "Volumes taken while they were mounted";
    VOLUME_OPERATIONS "volume_operation_total_seconds" STORAGE, "From when a volume was to be made or deleted until it was";
    VOLUME_ERRORS "volume_operation_errors_total" None, "Volumes that could not be asked for, made or deleted";
    ATTACHING "storage_operation_duration_seconds" STORAGE, "From when a volume was to be attached or detached until it was";
    COMPUTATIONS "horizontal_pod_autoscaler_controller_metric_computation_total" None, "Times that one metric was weighed";
    COMPUTATION_DURATION "horizontal_pod_autoscaler_controller_metric_computation_duration_seconds" MILLISECONDS,
        "How long it took to read it";
    AUTOSCALINGS "horizontal_pod_autoscaler_controller_reconciliations_total" None, "Times that an autoscaler was looked at";
    AUTOSCALING_DURATION "horizontal_pod_autoscaler_controller_reconciliation_duration_seconds" MILLISECONDS,
        "How long that took";
}
