//! The QoS class of a pod, which determines its cgroup and its OOM score.

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};

use crate::{pod, quantity};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Qos {
    Guaranteed,
    Burstable,
    BestEffort,
}

impl Qos {
    pub fn name(self) -> &'static str {
        match self {
            Qos::Guaranteed => "Guaranteed",
            Qos::Burstable => "Burstable",
            Qos::BestEffort => "BestEffort",
        }
    }
}

const COMPUTE: [&str; 2] = ["cpu", "memory"];

fn amount(resources: Option<&ResourceRequirements>, limits: bool, name: &str) -> i64 {
    let list = resources.and_then(|r| if limits { r.limits.as_ref() } else { r.requests.as_ref() });
    quantity::get(list, name).map_or(0, quantity::milli)
}

/// Returns the class in the pod's status, or else computes it from the pod's resources.
pub fn class(pod: &Pod) -> Qos {
    match pod.status.as_ref().and_then(|status| status.qos_class.as_deref()) {
        Some("Guaranteed") => Qos::Guaranteed,
        Some("Burstable") => Qos::Burstable,
        Some("BestEffort") => Qos::BestEffort,
        _ => compute(pod),
    }
}

/// Computes the class. A pod is Guaranteed if it, or each container, has CPU and memory limits equal to its requests.
fn compute(pod: &Pod) -> Qos {
    let whole = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let whole = whole.filter(|resources| resources.limits.is_some() || resources.requests.is_some());
    let containers = pod::containers(pod).iter().chain(pod::init_containers(pod)).filter(|_| whole.is_none());
    let parts: Vec<Option<&ResourceRequirements>> =
        whole.into_iter().map(Some).chain(containers.map(|container| container.resources.as_ref())).collect();
    let all = || parts.iter().copied();
    let asks = |c: Option<&ResourceRequirements>| {
        COMPUTE.iter().any(|name| amount(c, true, name) > 0 || amount(c, false, name) > 0)
    };
    if !all().any(asks) {
        return Qos::BestEffort;
    }
    let exact = |c: Option<&ResourceRequirements>| {
        COMPUTE.iter().all(|name| {
            let (limit, request) = (amount(c, true, name), amount(c, false, name));
            let is_unsaid = quantity::get(c.and_then(|r| r.requests.as_ref()), name).is_none();
            limit > 0 && (request == limit || is_unsaid)
        })
    };
    if all().all(exact) { Qos::Guaranteed } else { Qos::Burstable }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::pod_of;
    use serde_json::json;

    #[test]
    fn classes() {
        let check = |resources: serde_json::Value, expected: Qos| {
            let pod = pod_of(json!({"containers": [{"name": "c", "image": "i", "resources": resources}]}));
            assert_eq!(class(&pod), expected, "{pod:?}");
        };
        let limits = json!({"cpu": "1", "memory": "1Gi"});
        let mut whole = pod_of(json!({"containers": [{"name": "c", "image": "i"}], "resources": {"limits": limits}}));
        assert_eq!(class(&whole), Qos::Guaranteed);
        whole.status.get_or_insert_default().qos_class = Some("Burstable".into());
        assert_eq!(class(&whole), Qos::Burstable, "it does not change");
        check(json!({}), Qos::BestEffort);
        check(json!({"requests": {"cpu": "1"}}), Qos::Burstable);
        check(json!({"limits": {"cpu": "1"}}), Qos::Burstable);
        check(json!({"limits": {"cpu": "1", "memory": "1Gi"}}), Qos::Guaranteed);
        let lower = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1", "memory": "1Mi"}});
        check(lower, Qos::Burstable);
        check(json!({"limits": limits, "requests": {"cpu": "0"}}), Qos::Burstable);
    }
}
