//! Inputs that cannot be derived from the upstream tree. Review them when moving to a new Kubernetes version.

/// The alpha and beta packages that Coxswain serves. Stable packages are always included.
pub(crate) const PRERELEASE_PACKAGES: &[&str] = &[
    // Workload and PodGroup, for gang scheduling.
    "api.scheduling.v1alpha2",
];

/// How the names of beta types begin that a later version serves as `v1`. Their rows use the `v1` package.
pub(crate) const PROMOTED_TYPES: &[&str] = &[
    "api.certificates.v1beta1.ClusterTrustBundle",
    "api.certificates.v1beta1.PodCertificateRequest",
    "api.resource.v1beta2.DeviceTaintRule",
    "api.resource.v1beta2.DeviceTaintSelector",
    "api.storagemigration.v1beta1.StorageVersionMigration",
];

/// The gates of added and removed fields that have no `+featureGate` marker.
pub(crate) const GATES_WITHOUT_MARKER: &[(&str, &str, &str)] = &[
    ("api.authentication.v1.TokenRequestSpec", "attestations", "APIServerWebhookAuthenticationToken"),
    ("api.autoscaling.v2.HorizontalPodAutoscalerCondition", "observedGeneration", "HPAGeneration"),
    ("api.core.v1.NodeAllocatableResourceClaimStatus", "mapping", "DRANodeAllocatableResources"),
    ("api.core.v1.NodeAllocatableResourceClaimStatus", "overhead", "DRANodeAllocatableResources"),
    ("api.core.v1.NodeAllocatableResourceClaimStatus", "resources", "DRANodeAllocatableResources"),
    ("api.storage.v1.CSINode", "status", "CSIVolumeHealth"),
];

/// Fields of the oldest version that the API server drops while their gate is off, except from stored objects.
pub(crate) const OLDER_GATED_FIELDS: &[(&str, &str, &str)] = &[
    ("api.core.v1.PodStatus", "nodeAllocatableResourceClaimStatuses", "DRANodeAllocatableResources"),
    ("api.core.v1.VolumeProjection", "clusterTrustBundle", "ClusterTrustBundleProjection"),
    ("api.core.v1.VolumeProjection", "podCertificate", "PodCertificateRequest"),
    ("api.storage.v1.CSIDriverSpec", "preventPodSchedulingIfMissing", "VolumeLimitScaling"),
];

/// Messages that need no row in `tags.txt`.
pub(crate) const SKIPPED_MESSAGES: &[&str] = &[
    // Conversion webhooks use only JSON.
    "apiextensions-apiserver.pkg.apis.apiextensions.v1.ConversionRequest",
    "apiextensions-apiserver.pkg.apis.apiextensions.v1.ConversionResponse",
    "apiextensions-apiserver.pkg.apis.apiextensions.v1.ConversionReview",
    // These have custom JSON encodings, which the protobuf crate implements in code.
    "apiextensions-apiserver.pkg.apis.apiextensions.v1.JSON",
    "apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrArray",
    "apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrBool",
    "apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrStringArray",
];

/// Lists and maps with `omitempty` for which validation distinguishes empty from absent.
pub(crate) const KEPT_WHEN_EMPTY: &[(&str, &str)] = &[
    // An absent list is defaulted, and an empty one is rejected.
    ("api.autoscaling.v2.HPAScalingRules", "policies"),
    // Validation forbids these fields even when they are empty.
    ("apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps", "dependencies"),
];

/// Types that Coxswain publishes as enums although they have no `+enum` marker. Their values still come from Go.
pub(crate) const UNMARKED_ENUMS: &[&str] = &[
    "api.admissionregistration.v1.ParameterNotFoundActionType",
    "api.autoscaling.v2.MetricSourceType",
    "api.autoscaling.v2.ScalingPolicySelect",
    "api.core.v1.PodSELinuxChangePolicy",
];

/// Strings that Coxswain publishes with the default `""` although they have no `+default` marker.
pub(crate) const EMPTY_BY_DEFAULT: &[(&str, &str)] = &[
    // The empty name identifies the default runtime handler.
    ("api.core.v1.NodeRuntimeHandler", "name"),
];
