//! The controllers' counters and histograms, with upstream's names
//! (https://kubernetes.io/docs/reference/instrumentation/metrics/).
//!
//! A sample is attached to a plan or to one of its writes, and is recorded once that has been executed.

use jiff::Timestamp;

/// A counter or a histogram.
#[derive(Debug, PartialEq)]
pub struct Metric {
    pub name: &'static str,
    pub help: &'static str,
    /// `None` for a counter.
    pub buckets: Option<Buckets>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Buckets {
    /// The first bound, the factor from one to the next, and how many there are.
    Exponential(f64, f64, u16),
    Listed(&'static [f64]),
}

use Buckets::{Exponential, Listed};

const LATENCY_BUCKETS: Option<Buckets> = Some(Exponential(0.001, 2.0, 15));
const ENDPOINT_BUCKETS: Option<Buckets> = Some(Exponential(2.0, 2.0, 15));
const EVICTION_BUCKETS: Option<Buckets> =
    Some(Listed(&[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 30.0, 60.0, 120.0, 180.0, 240.0]));
const STORAGE_BUCKETS: Option<Buckets> =
    Some(Listed(&[0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0]));
const DEFAULT_BUCKETS: Option<Buckets> = Some(Listed(&[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0]));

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
    pub fn elapsed(&'static self, since: Timestamp, now: Timestamp) -> Sample {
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
    JOB_SYNCS "job_controller_job_syncs_total" None, "Number of Job syncs";
    JOB_SYNC_DURATION "job_controller_job_sync_duration_seconds" Some(Exponential(0.004, 2.0, 15)),
        "Job sync duration in seconds";
    JOBS_FINISHED "job_controller_jobs_finished_total" None, "Number of finished Jobs";
    JOB_PODS_FINISHED "job_controller_job_pods_finished_total" None, "Number of finished pods counted in Job status";
    JOB_PODS_CREATED "job_controller_job_pods_creation_total" None, "Number of pods created for Jobs";
    JOB_INDEXES "job_controller_job_finished_indexes_total" None, "Number of finished indexes of Indexed Jobs";
    JOB_POLICY "job_controller_pod_failures_handled_by_failure_policy_total" None,
        "Number of failed pods matched by a pod failure policy rule";
    JOB_FINALIZERS "job_controller_terminated_pods_tracking_finalizer_total" None,
        "Number of terminated pods seen with the Job tracking finalizer, or with it removed";
    EXTERNAL_JOBS "job_controller_jobs_by_external_controller_total" None,
        "Number of Jobs managed by an external controller";
    JOB_SKIPS "job_controller_stale_sync_skips_total" None,
        "Number of syncs skipped because the informer cache was stale";
    DAEMON_SET_SKIPS "daemonset_controller_stale_sync_skips_total" None,
        "Number of syncs skipped because the informer cache was stale";
    REPLICA_SET_SKIPS "replicaset_controller_stale_sync_skips_total" None,
        "Number of syncs skipped because the informer cache was stale";
    STATEFUL_SET_SKIPS "statefulset_controller_stale_sync_skips_total" None,
        "Number of syncs skipped because the informer cache was stale";
    DELETION_AGE "replicaset_controller_sorting_deletion_age_ratio" Some(Exponential(0.25, 2.0, 6)),
        "Ratio of the age of a ready pod deleted in a scale-down to the age of the youngest pod";
    CRON_SKEW "cronjob_controller_job_creation_skew_duration_seconds" Some(Exponential(1.0, 2.0, 10)),
        "Seconds between a CronJob's scheduled time and the creation of its Job";
    TTL_DELAY "ttl_after_finished_controller_job_deletion_duration_seconds" Some(Exponential(0.1, 2.0, 14)),
        "Seconds between the expiry of a Job's TTL and its deletion";
    NODE_EVICTIONS "node_collector_evictions_total" None, "Number of node evictions";
    TAINT_DELETIONS "taint_eviction_controller_pod_deletions_total" None,
        "Number of pods deleted because of a NoExecute node taint";
    DEVICE_TAINT_DELETIONS "device_taint_eviction_controller_pod_deletions_total" None,
        "Number of pods deleted because of a NoExecute device taint";
    FORCED_DELETIONS "pod_gc_collector_force_delete_pods_total" None,
        "Number of pods force-deleted by the pod garbage collector";
    FORCED_DELETION_ERRORS "pod_gc_collector_force_delete_pod_errors_total" None,
        "Number of errors when force-deleting pods";
    NODE_HEALTH_DURATION "node_collector_update_node_health_duration_seconds" Some(Exponential(0.001, 4.0, 8)),
        "Seconds taken to update the health of one node";
    TAINT_DELAY "taint_eviction_controller_pod_deletion_duration_seconds" EVICTION_BUCKETS,
        "Seconds between a node taint taking effect on a pod and the pod's deletion";
    DEVICE_TAINT_DELAY "device_taint_eviction_controller_pod_deletion_duration_seconds" EVICTION_BUCKETS,
        "Seconds between a device taint taking effect on a pod and the pod's deletion";
    DISCOVERY_ERRORS "garbagecollector_controller_resources_sync_error_total" None,
        "Number of API discovery errors in the garbage collector";
    SLICE_ADDED "endpoint_slice_controller_endpoints_added_per_sync" ENDPOINT_BUCKETS,
        "Number of endpoints added per Service sync";
    SLICE_REMOVED "endpoint_slice_controller_endpoints_removed_per_sync" ENDPOINT_BUCKETS,
        "Number of endpoints removed per Service sync";
    SLICE_WRITES "endpoint_slice_controller_endpointslices_changed_per_sync" DEFAULT_BUCKETS,
        "Number of EndpointSlices changed per Service sync";
    MIRROR_ADDED "endpoint_slice_mirroring_controller_endpoints_added_per_sync" ENDPOINT_BUCKETS,
        "Number of endpoints added per Endpoints sync";
    MIRROR_REMOVED "endpoint_slice_mirroring_controller_endpoints_removed_per_sync" ENDPOINT_BUCKETS,
        "Number of endpoints removed per Endpoints sync";
    MIRROR_UPDATED "endpoint_slice_mirroring_controller_endpoints_updated_per_sync" ENDPOINT_BUCKETS,
        "Number of endpoints updated per Endpoints sync";
    MIRROR_SKIPPED "endpoint_slice_mirroring_controller_addresses_skipped_per_sync" ENDPOINT_BUCKETS,
        "Number of addresses skipped per Endpoints sync";
    MIRROR_DURATION "endpoint_slice_mirroring_controller_endpoints_sync_duration" LATENCY_BUCKETS,
        "Endpoints mirroring sync duration in seconds";
    SLICE_CHANGES "endpoint_slice_controller_changes" None, "Number of EndpointSlice changes";
    EPHEMERAL_CLAIMS "ephemeral_volume_controller_create_total" None, "Number of PVC creations for ephemeral volumes";
    EPHEMERAL_ERRORS "ephemeral_volume_controller_create_failures_total" None,
        "Number of failed PVC creations for ephemeral volumes";
    DEVICE_CLAIMS "resourceclaim_controller_creates_total" None, "Number of ResourceClaim creations from templates";
    MIRROR_CHANGES "endpoint_slice_mirroring_controller_changes" None, "Number of mirrored EndpointSlice changes";
    SLICE_SYNCS "endpoint_slice_controller_syncs" None, "Number of EndpointSlice syncs";
    CIDR_ALLOCATIONS "node_ipam_controller_cidrset_cidrs_allocations_total" None, "Number of node CIDR allocations";
    CIDR_RELEASES "node_ipam_controller_cidrset_cidrs_releases_total" None, "Number of node CIDR releases";
    ROOT_CA_SYNCS "root_ca_cert_publisher_sync_total" None, "Number of kube-root-ca.crt ConfigMap syncs";
    ROOT_CA_DURATION "root_ca_cert_publisher_sync_duration_seconds" LATENCY_BUCKETS,
        "kube-root-ca.crt ConfigMap sync duration in seconds";
    TRUST_BUNDLE_SYNCS "clustertrustbundle_publisher_sync_total" None, "Number of syncs of the API server's ClusterTrustBundle";
    TRUST_BUNDLE_DURATION "clustertrustbundle_publisher_sync_duration_seconds" LATENCY_BUCKETS,
        "Sync duration of the API server's ClusterTrustBundle in seconds";
    RETROACTIVE_CLASSES "retroactive_storageclass_total" None,
        "Number of retroactive default StorageClass assignments to PVCs";
    RETROACTIVE_CLASS_ERRORS "retroactive_storageclass_errors_total" None,
        "Number of failed retroactive StorageClass assignments";
    FORCED_DETACHES "attach_detach_controller_attachdetach_controller_forced_detaches" None,
        "Number of forced detaches of volumes that were still mounted";
    VOLUME_OPERATIONS "volume_operation_total_seconds" STORAGE_BUCKETS,
        "End-to-end duration of volume provisioning or deletion in seconds";
    VOLUME_ERRORS "volume_operation_errors_total" None, "Number of volume provisioning and deletion errors";
    ATTACH_DURATION "storage_operation_duration_seconds" STORAGE_BUCKETS,
        "Duration of volume attach and detach operations in seconds";
    COMPUTATIONS "horizontal_pod_autoscaler_controller_metric_computation_total" None,
        "Number of HorizontalPodAutoscaler metric computations";
    COMPUTATION_DURATION "horizontal_pod_autoscaler_controller_metric_computation_duration_seconds" LATENCY_BUCKETS,
        "Seconds taken to fetch one HorizontalPodAutoscaler metric";
    HPA_RECONCILIATIONS "horizontal_pod_autoscaler_controller_reconciliations_total" None,
        "Number of HorizontalPodAutoscaler reconciliations";
    AUTOSCALING_DURATION "horizontal_pod_autoscaler_controller_reconciliation_duration_seconds" LATENCY_BUCKETS,
        "HorizontalPodAutoscaler reconciliation duration in seconds";
}
