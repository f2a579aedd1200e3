//! Upstream's flags that have no effect here, and those that are refused.

use clap::Arg;

const ANY_VALUE: &[&str] = &[];
const BOOLEAN: &[&str] = &["true", "false"];

/// These tune Go or parts of upstream's implementation that do not exist here. Each logs one warning.
const IGNORED: &[(&str, &[&str])] = &[
    ("audit-log-batch-buffer-size", ANY_VALUE),
    ("audit-log-batch-max-size", ANY_VALUE),
    ("audit-log-batch-max-wait", ANY_VALUE),
    ("audit-log-batch-throttle-burst", ANY_VALUE),
    ("audit-log-batch-throttle-enable", BOOLEAN),
    ("audit-log-batch-throttle-qps", ANY_VALUE),
    ("audit-log-truncate-max-batch-size", ANY_VALUE),
    ("contention-profiling", BOOLEAN),
    ("coordinated-leadership-lease-duration", ANY_VALUE),
    ("coordinated-leadership-renew-deadline", ANY_VALUE),
    ("coordinated-leadership-retry-period", ANY_VALUE),
    ("debug-socket-path", ANY_VALUE),
    ("default-watch-cache-size", ANY_VALUE),
    ("delete-collection-workers", ANY_VALUE),
    ("enable-aggregator-routing", BOOLEAN),
    ("etcd-count-metric-poll-period", ANY_VALUE),
    ("etcd-db-metric-poll-interval", ANY_VALUE),
    ("kubelet-read-only-port", ANY_VALUE),
    ("kubelet-timeout", ANY_VALUE),
    ("lease-reuse-duration-seconds", ANY_VALUE),
    ("permit-address-sharing", BOOLEAN),
    ("profiling", BOOLEAN),
    ("shutdown-watch-termination-grace-period", ANY_VALUE),
    ("storage-initialization-timeout", ANY_VALUE),
    ("storage-media-type", ANY_VALUE),
    ("watch-cache-sizes", ANY_VALUE),
];

const NO_EMULATION_REASON: &str = "enable a newer API with its feature gate instead";

/// Each flag with its accepted values, and the reason for refusing others.
const REFUSED: &[(&str, &[&str], &str)] = &[
    ("admission-control", &[], "it is deprecated; use --enable-admission-plugins and --disable-admission-plugins"),
    ("aggregator-reject-forwarding-redirect", &["true"], "redirects from aggregated API servers are always rejected"),
    ("audit-log-format", &["json"], "the legacy format is not implemented"),
    ("audit-log-version", &["audit.k8s.io/v1"], "there is no other version"),
    ("audit-webhook-version", &["audit.k8s.io/v1"], "there is no other version"),
    ("emulation-forward-compatible", &["false"], NO_EMULATION_REASON),
    ("enable-garbage-collector", &["true"], "deletion always honors the propagation policy"),
    ("enable-logs-handler", &["false"], "the host's /var/log is not served"),
    ("enable-priority-and-fairness", &["true"], "API Priority and Fairness cannot be disabled"),
    ("kubelet-port", &["10250"], "each kubelet's port is read from its Node"),
    ("kubernetes-service-node-port", &["0"], "the kubernetes Service is always of type ClusterIP"),
    ("max-connection-bytes-per-sec", &["0"], "streams cannot be throttled"),
    ("runtime-config-emulation-forward-compatible", &["false"], NO_EMULATION_REASON),
    ("service-account-lookup", &["true"], "tokens of deleted ServiceAccounts and Secrets are always rejected"),
    ("storage-backend", &["etcd3"], "there is no other backend"),
];

pub fn args() -> Vec<Arg> {
    [daemon::flags::ignored(IGNORED), daemon::flags::refused(REFUSED), daemon::flags::common()].concat()
}
