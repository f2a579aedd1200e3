//! The labels and annotations on sandboxes and containers. The kubelet reads its state back from them after a restart,
//! and other tools depend on these names.

pub const POD_NAME: &str = "io.kubernetes.pod.name";
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
pub const POD_UID: &str = "io.kubernetes.pod.uid";
pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";

pub const CONTAINER_HASH: &str = "io.kubernetes.container.hash";
/// The resources that the container was created with.
pub const CONTAINER_RESOURCES: &str = "io.kubernetes.container.resources";
/// The time of the last `RestartAllContainers` action before the container was created ([`crate::Container::round`]),
/// in RFC 3339.
pub const RESTART_ALL_TIME: &str = "io.coxswain.container.round";
pub const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
pub const TERMINATION_MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";
pub const TERMINATION_MESSAGE_POLICY: &str = "io.kubernetes.container.terminationMessagePolicy";
pub const PRE_STOP_HANDLER: &str = "io.kubernetes.container.preStopHandler";
pub const POD_DELETION_GRACE_PERIOD: &str = "io.kubernetes.pod.deletionGracePeriod";
pub const POD_TERMINATION_GRACE_PERIOD: &str = "io.kubernetes.pod.terminationGracePeriod";
pub const CONTAINER_PORTS: &str = "io.kubernetes.container.ports";
/// A sidecar's position among the init containers. With [`POD_PRIORITY`], it orders a shutdown without the API server.
pub const SIDECAR_INDEX: &str = "io.coxswain.container.sidecarIndex";
/// The `spec.priority` of the container's pod.
pub const POD_PRIORITY: &str = "io.coxswain.pod.priority";

/// Where a pod came from: `api`, or `file` for a static pod.
pub const CONFIG_SOURCE: &str = "kubernetes.io/config.source";
pub const CONFIG_SEEN: &str = "kubernetes.io/config.seen";
pub const CONFIG_HASH: &str = "kubernetes.io/config.hash";
pub const CONFIG_MIRROR: &str = "kubernetes.io/config.mirror";
