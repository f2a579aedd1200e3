//! Upstream flags and configuration fields that are not implemented. Those that tune upstream's internals are accepted
//! with a warning. Those that enable a missing feature accept only the value that disables it.

use anyhow::ensure;
use serde_json::Value;

const BOOLEAN: &[&str] = &["true", "false"];

const IGNORED_FLAGS: &[(&str, &[&str])] = &[
    ("contention-profiling", BOOLEAN),
    ("cpu-manager-reconcile-period", &[]),
    ("event-burst", &[]),
    ("event-qps", &[]),
    ("fail-cgroupv1", BOOLEAN),
    ("file-check-frequency", &[]),
    ("hairpin-mode", &[]),
    ("http-check-frequency", &[]),
    ("kernel-memcg-notification", BOOLEAN),
    ("kube-api-burst", &[]),
    ("kube-api-content-type", &[]),
    ("kube-api-qps", &[]),
    ("kube-reserved-cgroup", &[]),
    ("kubelet-cgroups", &[]),
    ("manifest-url-header", &[]),
    ("max-open-files", &[]),
    ("maximum-dead-containers", &[]),
    ("maximum-dead-containers-per-container", &[]),
    ("minimum-container-ttl-duration", &[]),
    ("pod-cidr", &[]),
    ("pod-infra-container-image", &[]),
    ("registry-burst", &[]),
    ("registry-qps", &[]),
    ("runtime-cgroups", &[]),
    ("runtime-request-timeout", &[]),
    ("streaming-connection-idle-timeout", &[]),
    ("sync-frequency", &[]),
    ("system-cgroups", &[]),
    ("system-reserved-cgroup", &[]),
    ("volume-plugin-dir", &[]),
    ("volume-stats-agg-period", &[]),
    // cAdvisor
    ("application-metrics-count-limit", &[]),
    ("boot-id-file", &[]),
    ("container-hints", &[]),
    ("containerd", &[]),
    ("containerd-namespace", &[]),
    ("enable-load-reader", BOOLEAN),
    ("event-storage-age-limit", &[]),
    ("event-storage-event-limit", &[]),
    ("global-housekeeping-interval", &[]),
    ("housekeeping-interval", &[]),
    ("log-cadvisor-usage", BOOLEAN),
    ("machine-id-file", &[]),
    ("storage-driver-buffer-duration", &[]),
    ("storage-driver-db", &[]),
    ("storage-driver-host", &[]),
    ("storage-driver-password", &[]),
    ("storage-driver-secure", BOOLEAN),
    ("storage-driver-table", &[]),
    ("storage-driver-user", &[]),
];

const ATTACH_REFUSAL: &str = "only the controller manager attaches volumes";
const SERVER_REFUSAL: &str = "the kubelet API is always served";
const LOCK_FILE_REFUSAL: &str = "lock files are not implemented; run the kubelet under flock(1)";
const MANIFEST_URL_REFUSAL: &str = "static pods are read only from staticPodPath";
const QOS_RESERVED_REFUSAL: &str = "the alpha feature QOSReserved is not implemented";
const RUN_ONCE_REFUSAL: &str = "run-once mode was removed from Kubernetes";

const REFUSED_FLAGS: &[(&str, &[&str], &str)] = &[
    ("enable-controller-attach-detach", &["true"], ATTACH_REFUSAL),
    ("enable-server", &["true"], SERVER_REFUSAL),
    ("exit-on-lock-contention", &["false"], LOCK_FILE_REFUSAL),
    ("experimental-allocatable-ignore-eviction", &["false"], "allocatable always excludes the eviction thresholds"),
    ("experimental-mounter-path", &[], "volumes are mounted with the host's mount command"),
    ("lock-file", &[], LOCK_FILE_REFUSAL),
    ("manifest-url", &[], MANIFEST_URL_REFUSAL),
    ("qos-reserved", &[], QOS_RESERVED_REFUSAL),
    ("runonce", &["false"], RUN_ONCE_REFUSAL),
];

pub fn flags() -> Vec<clap::Arg> {
    [daemon::flags::ignored(IGNORED_FLAGS), daemon::flags::refused(REFUSED_FLAGS), daemon::flags::common()].concat()
}

/// Ignored fields: polling periods, rate limits, profiling, and the cgroups of daemons, which systemd manages.
const IGNORED_FIELDS: &[&str] = &[
    "configMapAndSecretChangeDetectionStrategy",
    "containerLogMaxWorkers",
    "contentType",
    "cpuManagerReconcilePeriod",
    "enableContentionProfiling",
    "enableDebugFlagsHandler",
    "enableProfilingHandler",
    "eventBurst",
    "eventRecordQPS",
    "failCgroupV1",
    "fileCheckFrequency",
    "hairpinMode",
    "httpCheckFrequency",
    "iptablesDropBit",
    "iptablesMasqueradeBit",
    "kernelMemcgNotification",
    "kubeAPIBurst",
    "kubeAPIQPS",
    "kubeReservedCgroup",
    "kubeletCgroups",
    "maxOpenFiles",
    "podInfraContainerImage",
    "registryBurst",
    "registryPullQPS",
    "runtimeCgroups",
    "runtimeRequestTimeout",
    "streamingConnectionIdleTimeout",
    "syncFrequency",
    "systemCgroups",
    "systemReservedCgroup",
    "volumeStatsAggPeriod",
];

/// Ignored fields that only apply to a refused or missing feature.
const DEPENDENT: &[&str] = &["podCIDR", "showHiddenMetricsForVersion", "staticPodURLHeader", "volumePluginDir"];

/// Each field with its only supported value in JSON, and the reason.
const REFUSED_FIELDS: &[(&str, &str, &str)] = &[
    ("defaultPodSysctls", "{}", "the alpha feature DefaultPodSysctls is not implemented"),
    ("enableControllerAttachDetach", "true", ATTACH_REFUSAL),
    ("enableServer", "true", SERVER_REFUSAL),
    ("qosReserved", "{}", QOS_RESERVED_REFUSAL),
    ("readOnlyPort", "0", "the kubelet API always requires authentication"),
    ("runOnce", "false", RUN_ONCE_REFUSAL),
    ("staticPodURL", r#""""#, MANIFEST_URL_REFUSAL),
    ("userNamespaces", r#"{"idsPerPod":65536}"#, "user namespaces have a fixed size"),
];

pub enum FieldSupport {
    Supported,
    Ignored,
    /// The field is unset, or has the value that describes what the kubelet does anyway.
    NoOp,
}

pub fn classify(field: &str, value: &Value) -> anyhow::Result<FieldSupport> {
    let text = value.to_string();
    let is_unset = matches!(&*text, "null" | "{}" | "0" | r#""""# | r#""0s""#);
    if let Some((_, only, reason)) = REFUSED_FIELDS.iter().find(|(name, ..)| *name == field) {
        ensure!(is_unset || text == *only, "{text} is not supported ({reason}); the only supported value is {only}");
        return Ok(FieldSupport::NoOp);
    }
    Ok(match IGNORED_FIELDS.contains(&field) || DEPENDENT.contains(&field) {
        false => FieldSupport::Supported,
        true if is_unset || value == false => FieldSupport::NoOp,
        true => FieldSupport::Ignored,
    })
}
