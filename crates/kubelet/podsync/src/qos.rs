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

const QOS_RESOURCES: [&str; 2] = ["cpu", "memory"];

/// Returns the request and the limit in thousandths. A missing limit is 0.
fn request_and_limit(resources: Option<&ResourceRequirements>, name: &str) -> (Option<i64>, i64) {
    let Some(resources) = resources else { return (None, 0) };
    let milli = |list| quantity::get(list, name).map(quantity::milli);
    (milli(resources.requests.as_ref()), milli(resources.limits.as_ref()).unwrap_or(0))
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
    let pod_level = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let all = match pod_level.filter(|resources| resources.limits.is_some() || resources.requests.is_some()) {
        Some(resources) => vec![Some(resources)],
        None => pod::init_and_regular_containers(pod).map(|container| container.resources.as_ref()).collect(),
    };
    let mut amounts =
        all.into_iter().flat_map(|resources| QOS_RESOURCES.map(|name| request_and_limit(resources, name)));
    if amounts.clone().all(|(request, limit)| request <= Some(0) && limit <= 0) {
        Qos::BestEffort
    } else if amounts.all(|(request, limit)| limit > 0 && request.is_none_or(|request| request == limit)) {
        Qos::Guaranteed
    } else {
        Qos::Burstable
    }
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
