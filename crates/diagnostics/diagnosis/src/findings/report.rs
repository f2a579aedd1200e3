//! The verdicts, causes and object references of a diagnosis.

use std::fmt;

use serde::Serialize;
use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::cluster::source::Kind;
use crate::syntax::text;

/// The overall result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Verdict {
    /// Every check ran and passed.
    Healthy,
    /// At least one cause was found.
    Problem,
    /// No cause was found, but the object is not ready or a check could not run.
    Unknown,
}

/// A check that could not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SkippedCheck {
    pub what: String,
    pub reason: String,
}

/// The category of a finding. Scripts match these names, which docs/troubleshooting.md describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Cause {
    Unschedulable,
    SchedulingGated,
    NoScheduler,
    ImagePull,
    CrashLoop,
    OOMKilled,
    ContainerFailed,
    ContainerStart,
    InitContainer,
    LivenessProbe,
    ReadinessProbe,
    StartupProbe,
    ReadinessGate,
    MissingConfigMap,
    MissingSecret,
    MissingKey,
    MissingPVC,
    MissingService,
    MissingIngressClass,
    UnboundPVC,
    VolumeFailed,
    PodSetup,
    PodFailed,
    JobFailed,
    Quota,
    PodSecurity,
    Webhook,
    CreateRejected,
    RolloutPaused,
    NoEndpoints,
    WrongPort,
    NoLoadBalancer,
    NetworkPolicy,
    DNSBlocked,
    Finalizer,
    StuckTerminating,
    DisruptionBudget,
    NodeNotReady,
    NodePressure,
    WrongClock,
    Condition,
    Certificate,
    DNSFailure,
    FieldConflict,
    Forbidden,
    HTTPError,
    LogErrors,
    Misconfigured,
    MissingReference,
    NeverFinishes,
    NeverRuns,
    NoController,
    NoEffect,
    PortClosed,
    ResourceStarvation,
    Restarting,
    StaleConfiguration,
    VolumeNodeLost,
    DuplicatePodIP,
    PodNetwork,
    VolumeOverRequest,
}

/// Identifies an object. `Display` gives the `KIND/NAME` that kubectl accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Reference {
    pub api_version: String,
    pub kind: String,
    /// Empty for cluster-scoped objects.
    pub namespace: String,
    pub name: String,
}

impl Reference {
    pub(crate) fn to(object: &Value) -> Self {
        let [api_version, kind, namespace, name] =
            [object.text("/apiVersion"), object.text("/kind"), object.namespace(), object.name()].map(str::to_owned);
        Self { api_version, kind, namespace, name }
    }

    pub(crate) fn named(kind: Kind<'_>, namespace: &str, name: &str) -> Self {
        Self { api_version: kind.api_version(), kind: kind.kind.into(), namespace: namespace.into(), name: name.into() }
    }

    /// The workload whose template a pod comes from.
    pub(crate) fn workload(pod: &Value) -> Option<Self> {
        let owner = pod.items("/metadata/ownerReferences").next()?;
        let (name, hash) = (owner.text("/name"), pod.text("/metadata/labels/pod-template-hash"));
        let (kind, name) =
            name.strip_suffix(&format!("-{hash}")).map_or((owner.text("/kind"), name), |name| ("Deployment", name));
        Some(Self {
            api_version: owner.scalar("/apiVersion"),
            kind: kind.into(),
            namespace: pod.namespace().into(),
            name: name.into(),
        })
    }

    pub(crate) fn workload_or_pod(pod: &Value) -> Self {
        Self::workload(pod).unwrap_or_else(|| Self::to(pod))
    }

    /// For example, `pod/a in default`.
    pub(crate) fn with_namespace(&self) -> String {
        if self.namespace.is_empty() { self.to_string() } else { format!("{self} in {}", self.namespace) }
    }

    /// Whether the kind is a custom resource.
    pub(crate) fn is_custom(&self) -> bool {
        self.api_version.split_once('/').is_some_and(|(group, _)| group.contains('.') && !group.ends_with(".k8s.io"))
    }

    pub(crate) fn kubectl(&self, verb: &str) -> String {
        text::kubectl(verb, &self.to_string(), &self.namespace)
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind.to_lowercase();
        match self.api_version.split_once('/') {
            Some((group, _)) if group.contains('.') => write!(f, "{kind}.{group}/{}", self.name),
            _ => write!(f, "{kind}/{}", self.name),
        }
    }
}
