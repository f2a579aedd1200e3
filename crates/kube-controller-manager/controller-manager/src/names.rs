//! The controller names that `--controllers` treats specially, and those of the controllers without a row in `TABLE`.

pub const NAMESPACE: (&str, &str) = ("namespace-controller", "namespace");
pub const AUTOSCALER: (&str, &str) = ("horizontal-pod-autoscaler-controller", "horizontalpodautoscaling");
pub const MIGRATOR: (&str, &str) = (crate::storage_migration::NAME, "svm");
pub const GARBAGE_COLLECTOR: (&str, &str) = ("garbage-collector-controller", "garbagecollector");

/// The controllers that need a feature gate, by name and alias.
pub const FEATURE_GATED_CONTROLLERS: &[(&[&str], features::Gate)] = &[
    (&["kube-apiserver-serving-clustertrustbundle-publisher-controller"], features::Gate::ClusterTrustBundle),
    (&["podcertificaterequest-cleaner-controller"], features::Gate::PodCertificateRequest),
    (&[MIGRATOR.0, MIGRATOR.1], features::Gate::StorageVersionMigrator),
];

/// Controllers that `--controllers=*` does not enable, because they are only needed with bootstrap tokens.
pub const DISABLED_BY_DEFAULT: [&str; 2] = ["bootstrap-signer-controller", "token-cleaner-controller"];

/// The names and aliases of upstream controllers that do not exist here. `--controllers` may disable them.
pub const UPSTREAM_ONLY: &[&str] = &[
    "cloud-node-lifecycle",
    "cloud-node-lifecycle-controller",
    "node-route-controller",
    "resourcepoolstatusrequest-controller",
    "route",
    "selinux-warning-controller",
    "storage-version-gc",
    "storageversion-garbage-collector-controller",
    "validatingadmissionpolicy-status-controller",
];
