//! Decides the order in which a node's containers stop, and how long each pod has.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Pod};
use podsync::{labels, pod as spec};
use serde::de::DeserializeOwned;

const DEFAULT_GRACE_SECONDS: i64 = 30;
/// The time between the stop signal and SIGKILL that a kubelet allows even after the grace period.
const MINIMUM_GRACE_SECONDS: i64 = 2;
/// The priority of `system-cluster-critical`.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// Critical pods, such as DNS servers and CSI drivers, stop after the pods that may need them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShutdownPhase {
    Regular,
    Critical,
}

/// The running containers of one pod.
#[derive(Debug)]
pub struct PodStop {
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub sandbox_id: String,
    pub phase: ShutdownPhase,
    pub grace: Duration,
    minimum_seconds: i64,
    /// Each group is signalled when those before it have exited: the main containers, then the sidecars in reverse.
    pub groups: Vec<Vec<ContainerStop>>,
}

#[derive(Debug)]
pub struct ContainerStop {
    pub id: String,
    /// Only the name and the ports are set.
    pub spec: Container,
    pub pre_stop: Option<LifecycleHandler>,
}

impl PodStop {
    /// The seconds until SIGKILL for a container that is signalled `elapsed` after the pod began to stop.
    pub fn seconds_left(&self, elapsed: Duration) -> i64 {
        self.grace.as_secs().saturating_sub(elapsed.as_secs()).cast_signed().max(self.minimum_seconds)
    }
}

/// Groups running containers by pod.
///
/// A container's annotations describe it if its pod is not in `api_pods`. Those of older kubelets lack the sidecar
/// index and the priority.
pub fn plan_pod_stops(running: &[cri::v1::Container], api_pods: &[Pod], grace_seconds: Option<u32>) -> Vec<PodStop> {
    let mut by_sandbox = BTreeMap::<_, Vec<_>>::new();
    for container in running {
        by_sandbox.entry(&container.pod_sandbox_id).or_default().push(container);
    }
    by_sandbox.values().map(|containers| plan_pod_stop(containers, api_pods, grace_seconds)).collect()
}

fn plan_pod_stop(containers: &[&cri::v1::Container], api_pods: &[Pod], grace_seconds: Option<u32>) -> PodStop {
    let first = containers[0];
    let pod = api_pods.iter().find(|pod| spec::uid(pod) == label(first, labels::POD_UID));
    let own_grace = pod.map(spec::grace_period).or_else(|| annotation(first, labels::POD_TERMINATION_GRACE_PERIOD));
    let grace = duration(grace_seconds.map(i64::from).or(own_grace));
    let priority = pod.and_then(|pod| pod.spec.as_ref()?.priority).or_else(|| annotation(first, labels::POD_PRIORITY));
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for container in containers {
        let name = label(container, labels::CONTAINER_NAME);
        let sidecar =
            pod.and_then(|pod| spec::sidecar_index(pod, name)).or_else(|| annotation(container, labels::SIDECAR_INDEX));
        let ports = annotation(container, labels::CONTAINER_PORTS);
        groups.entry(sidecar.map(Reverse)).or_default().push(ContainerStop {
            id: container.id.clone(),
            spec: Container { name: name.to_owned(), ports, ..Container::default() },
            pre_stop: annotation(container, labels::PRE_STOP_HANDLER).filter(|_| !grace.is_zero()),
        });
    }
    PodStop {
        name: format!("{}/{}", label(first, labels::POD_NAMESPACE), label(first, labels::POD_NAME)),
        sandbox_id: first.pod_sandbox_id.clone(),
        phase: if priority >= Some(CRITICAL_PRIORITY) { ShutdownPhase::Critical } else { ShutdownPhase::Regular },
        grace,
        minimum_seconds: if grace_seconds == Some(0) { 0 } else { MINIMUM_GRACE_SECONDS },
        groups: groups.into_values().collect(),
    }
}

/// The grace period for processes whose pod is unknown.
pub fn longest_grace(api_pods: &[Pod], grace_seconds: Option<u32>) -> Duration {
    duration(grace_seconds.map(i64::from).or_else(|| api_pods.iter().map(spec::grace_period).max()))
}

fn duration(seconds: Option<i64>) -> Duration {
    Duration::from_secs(seconds.unwrap_or(DEFAULT_GRACE_SECONDS).clamp(0, u32::MAX.into()).unsigned_abs())
}

fn label<'a>(container: &'a cri::v1::Container, key: &str) -> &'a str {
    container.labels.get(key).map_or("", String::as_str)
}

fn annotation<T: DeserializeOwned>(container: &cri::v1::Container, key: &str) -> Option<T> {
    serde_json::from_str(container.annotations.get(key)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(name: &str, annotations: &[(&str, &str)]) -> cri::v1::Container {
        cri::v1::Container {
            id: name.into(),
            labels: [(labels::CONTAINER_NAME.into(), name.into()), (labels::POD_UID.into(), "u".into())].into(),
            annotations: annotations.iter().map(|&(key, value)| (key.into(), value.into())).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn the_api_and_the_annotations_give_the_same_order() {
        let api_pod = serde_json::json!({"metadata": {"uid": "u"}, "spec": {
            "priority": CRITICAL_PRIORITY, "terminationGracePeriodSeconds": 70, "containers": [],
            "initContainers": [{"name": "x", "restartPolicy": "Always"}, {"name": "y", "restartPolicy": "Always"}]}});
        let api_pods = [serde_json::from_value(api_pod).expect("a pod")];
        let bare = ["a", "x", "y", "b"].map(|name| container(name, &[]));
        let annotated = [
            container("a", &[(labels::POD_PRIORITY, "2000000000"), (labels::POD_TERMINATION_GRACE_PERIOD, "70")]),
            container("x", &[(labels::SIDECAR_INDEX, "0")]),
            container("y", &[(labels::SIDECAR_INDEX, "1")]),
            container("b", &[]),
        ];
        for pod in [plan_pod_stops(&bare, &api_pods, None).remove(0), plan_pod_stops(&annotated, &[], None).remove(0)] {
            let order = pod.groups.iter().map(|group| String::from_iter(group.iter().map(|it| it.id.as_str())));
            assert_eq!(Vec::from_iter(order), ["ab", "y", "x"]);
            assert_eq!((pod.phase, pod.grace.as_secs()), (ShutdownPhase::Critical, 70));
        }
    }

    #[test]
    fn the_flag_replaces_the_grace_period() {
        // The pod's period, the flag, the seconds left after 5 s, and whether the hook runs.
        for (own, flag, left, has_hook) in [
            ("60", None, 55, true),
            ("60", Some(90), 85, true),
            ("60", Some(1), 2, true),
            ("60", Some(0), 0, false),
            ("0", None, 2, false),
            ("-1", None, 2, false),
            ("invalid", None, 25, true),
        ] {
            let annotations = [(labels::POD_TERMINATION_GRACE_PERIOD, own), (labels::PRE_STOP_HANDLER, "{}")];
            let pod = plan_pod_stops(&[container("a", &annotations)], &[], flag).remove(0);
            let found = (pod.seconds_left(Duration::from_secs(5)), pod.groups[0][0].pre_stop.is_some());
            assert_eq!(found, (left, has_hook), "{own} {flag:?}");
        }
    }
}
