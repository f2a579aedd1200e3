//! Upstream's fields that set nothing here. Those that tune what this kubelet does otherwise, or not at all, are taken with a
//! warning. Those that promise something to pods or to the node's owner are taken only with values that ask for what is so.

use anyhow::ensure;
use serde_json::Value;

/// Periods of polls, limits of rates, profiles, and the cgroups of daemons, which are systemd's business.
const IDLE: [&str; 35] = [
    "configMapAndSecretChangeDetectionStrategy",
    "containerLogMaxWorkers",
    "contentType",
    "cpuManagerReconcilePeriod",
    "enableContentionProfiling",
    "enableDebugFlagsHandler",
    "enableProfilingHandler",
    "enableSystemLogQuery",
    "eventBurst",
    "eventRecordQPS",
    "failCgroupV1",
    "featureGates",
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
    "makeIPTablesUtilChains",
    "maxOpenFiles",
    "memoryThrottlingFactor",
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

/// They go with something that is refused or not there.
const DEPENDENT: [&str; 7] = [
    "podCIDR",
    "showHiddenMetricsForVersion",
    "staticPodURLHeader",
    "topologyManagerPolicyOptions",
    "topologyManagerScope",
    "tracing",
    "volumePluginDir",
];

/// With the one value that each may have, in JSON.
const SETTLED: [(&str, &str); 13] = [
    ("cpuCFSQuotaPeriod", r#""100ms""#),
    ("cpuManagerPolicyOptions", "{}"),
    ("enableControllerAttachDetach", "true"),
    ("enableServer", "true"),
    ("memoryManagerPolicy", r#""None""#),
    ("memorySwap", r#"{"swapBehavior":"NoSwap"}"#),
    ("qosReserved", "{}"),
    ("readOnlyPort", "0"),
    ("reservedMemory", "[]"),
    ("runOnce", "false"),
    ("staticPodURL", r#""""#),
    ("topologyManagerPolicy", r#""none""#),
    ("userNamespaces", r#"{"idsPerPod":65536}"#),
];

pub enum Field {
    Ours,
    Idle,
    /// It asks for nothing, or for what is so.
    Met,
}

pub fn judge(field: &str, value: &Value) -> anyhow::Result<Field> {
    let text = value.to_string();
    let is_unset = matches!(&*text, "null" | "{}" | "0" | r#""""# | r#""0s""#);
    if let Some((_, only)) = SETTLED.iter().find(|(name, _)| *name == field) {
        ensure!(is_unset || text == *only, "{text} is not supported; the only supported value is {only}");
        return Ok(Field::Met);
    }
    Ok(match IDLE.contains(&field) || DEPENDENT.contains(&field) {
        false => Field::Ours,
        true if is_unset || value == false => Field::Met,
        true => Field::Idle,
    })
}
