//! Swap limits of containers under `LimitedSwap` (KEP-2400).

use k8s_openapi::api::core::v1::{Container, Pod};

use crate::qos::{self, Qos};
use crate::reason::Reason;
use crate::resize::ResizeRequest;
use crate::resources::{container_limits, memory_request};
use crate::{pod, victim};

/// Only containers of non-critical Burstable pods swap, and only if their memory request differs from their limit.
fn may_swap(pod: &Pod, container: &Container) -> bool {
    victim::is_evictable(pod)
        && qos::class(pod) == Qos::Burstable
        && memory_request(container) != container_limits(container).memory_bytes
}

/// Returns the bytes of swap a container may use: the same share of the node's swap that it requests of its memory.
pub fn limit(pod: &Pod, container: &Container, node_memory_bytes: i64, node_swap_bytes: i64) -> i64 {
    let request = memory_request(container);
    if !may_swap(pod, container) || !(1..=node_memory_bytes).contains(&request) {
        return 0;
    }
    i64::try_from(i128::from(request) * i128::from(node_swap_bytes) / i128::from(node_memory_bytes)).unwrap_or(0)
}

/// Refuses a resize that changes the memory request of a container with swap, unless the container restarts for it.
pub fn check_resize(ResizeRequest { desired, allocated }: &ResizeRequest) -> Option<Reason> {
    let [new, old] = [desired, allocated].map(pod::init_and_regular_containers);
    let is_infeasible = new.zip(old).any(|(new, old)| {
        let mut policies = new.resize_policy.iter().flatten();
        let restarts = policies.any(|it| it.resource_name == "memory" && it.restart_policy == "RestartContainer");
        memory_request(new) != memory_request(old) && !restarts && (may_swap(desired, new) || may_swap(allocated, old))
    });
    is_infeasible.then(|| Reason::new("Infeasible", "In-place resize of containers with swap is not supported."))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::pod_of;

    fn requesting(request: &str, priority: i32, policy: &str) -> Pod {
        let resources = json!({"requests": {"memory": request}, "limits": {"memory": "2Gi"}});
        let policies = json!([{"resourceName": "memory", "restartPolicy": policy}]);
        pod_of(json!({"priority": priority, "containers": [{"resources": resources, "resizePolicy": policies}]}))
    }

    #[test]
    fn swap_is_proportional_to_the_memory_request() {
        for (request, priority, mebibytes) in
            [("1Gi", 0, 256), ("2Gi", 0, 0), ("0", 0, 0), ("5Gi", 0, 0), ("1Gi", 2_000_000_000, 0)]
        {
            let pod = requesting(request, priority, "NotRequired");
            assert_eq!(
                limit(&pod, &pod::containers(&pod)[0], 4 << 30, 1 << 30),
                mebibytes << 20,
                "{request} {priority}"
            );
        }
    }

    #[test]
    fn a_new_memory_request_needs_a_restart() {
        for (request, policy, is_refused) in
            [("2Gi", "NotRequired", true), ("2Gi", "RestartContainer", false), ("1Gi", "NotRequired", false)]
        {
            let resize_request =
                ResizeRequest { desired: requesting(request, 0, policy), allocated: requesting("1Gi", 0, policy) };
            assert_eq!(check_resize(&resize_request).is_some(), is_refused, "{request} {policy}");
        }
    }
}
