//! Evicts pods that use devices with NoExecute taints, at once or when their ResourceClaim's toleration expires
//! (KEP-5055).
//!
//! Unlike upstream, a cancelled eviction gets no event.

use std::sync::Arc;

use api::devices::{allocation, consumers, is_pod, results, tolerates};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::DeviceTaintRule;
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, DeviceTaint, ResourceClaim, ResourceSlice};

use crate::meta::{Meta, after_seconds};
use crate::metrics::{DEVICE_TAINT_DELAY, DEVICE_TAINT_DELETIONS};
use crate::plan::{Guard, Op, Plan, normal, reference};
use crate::pods;

pub struct ObservedState<'a> {
    /// Returns the ResourceSlices of a driver and pool.
    pub slices: &'a dyn Fn(&str, &str) -> Vec<Arc<ResourceSlice>>,
    /// Looks up a pod in the ResourceClaim's namespace.
    pub pod: &'a dyn Fn(&str) -> Option<Arc<Pod>>,
}

/// Evicts a ResourceClaim's pods for the taints in ResourceSlices and DeviceTaintRules.
pub fn plan(claim: &ResourceClaim, observed: &ObservedState, rules: &[Arc<DeviceTaintRule>], now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let devices = allocation(claim).map(results).unwrap_or_default();
    let by_slices = devices.iter().filter_map(|device| eviction_time(device, observed, now)).min();
    let by_rule = evicting_rules(claim, rules, now).min_by_key(|(_, due)| *due);
    // A cached rule may have been deleted or changed, so it is read again if it is the only cause.
    let (due, guard) = match (by_slices, by_rule) {
        (Some(due), _) if due <= now || by_rule.is_none_or(|(_, other)| due <= other) => (due, None),
        (_, Some((rule, due))) => (due, Some(Guard::unchanged(rule))),
        (_, None) => return plan,
    };
    if due > now {
        plan.requeue_at(due, now);
        return plan;
    }
    for pod in consumer_pods(claim, observed.pod) {
        let message = "Device Taint manager: deleting due to NoExecute taint";
        plan.push(pods::set_disruption_target(&pod, "DeletionByDeviceTaintManager", message, now));
        let event = normal(&reference(&*pod), "DeviceTaintManagerEviction", "Marking for deletion");
        plan.push(
            Op::delete(&*pod)
                .on_success(event)
                .with_samples([DEVICE_TAINT_DELETIONS.of(1), DEVICE_TAINT_DELAY.elapsed(due, now)]),
        );
    }
    plan.ops.iter_mut().for_each(|op| op.guard.clone_from(&guard));
    plan.all_independent()
}

/// Returns the scheduled pods that use a claim and are not yet terminating.
pub(crate) fn consumer_pods(claim: &ResourceClaim, pod: &dyn Fn(&str) -> Option<Arc<Pod>>) -> Vec<Arc<Pod>> {
    let users = consumers(claim).iter().filter(|consumer| is_pod(consumer));
    let users = users.filter_map(|consumer| pod(&consumer.name).filter(|pod| pod.uid() == consumer.uid));
    users.filter(|pod| pods::is_active(pod) && !pods::node_name(pod).is_empty()).collect()
}

/// Returns the rules that evict a claim's pods, each with the time at which it does.
pub fn evicting_rules<'a>(
    claim: &ResourceClaim,
    rules: &'a [Arc<DeviceTaintRule>],
    now: Timestamp,
) -> impl Iterator<Item = (&'a DeviceTaintRule, Timestamp)> {
    let evicting = rules.iter().filter(|rule| rule.spec.taint.effect == "NoExecute");
    evicting.filter_map(move |rule| Some((&**rule, due_by_rule(claim, rule, now)?)))
}

/// Returns when a rule evicts a claim's pods, supposing that its effect is `NoExecute`.
pub(crate) fn due_by_rule(claim: &ResourceClaim, rule: &DeviceTaintRule, now: Timestamp) -> Option<Timestamp> {
    let due = |device| {
        let of = rule.spec.taint.clone();
        let taint = DeviceTaint { effect: "NoExecute".into(), key: of.key, time_added: of.time_added, value: of.value };
        tolerated_until(device, &taint, now)
    };
    let devices = results(allocation(claim)?).iter();
    devices.filter(|it| selects(rule, [&it.driver, &it.pool, &it.device])).filter_map(due).min()
}

/// Returns whether a rule selects the device with this driver, pool and name. Without a selector, it selects none.
pub(crate) fn selects(rule: &DeviceTaintRule, device: [&String; 3]) -> bool {
    let Some(selector) = &rule.spec.device_selector else { return false };
    let mut pairs = [&selector.driver, &selector.pool, &selector.device].into_iter().zip(device);
    pairs.all(|(wanted, actual)| wanted.as_ref().is_none_or(|wanted| wanted == actual))
}

pub fn has_no_execute_taint(slice: &ResourceSlice) -> bool {
    let mut taints = slice.spec.devices.iter().flatten().flat_map(|device| device.taints.iter().flatten());
    taints.any(|taint| taint.effect == "NoExecute")
}

/// Returns when the pods that use a device must be evicted, if ever.
fn eviction_time(of: &DeviceRequestAllocationResult, observed: &ObservedState, now: Timestamp) -> Option<Timestamp> {
    let slices = (observed.slices)(&of.driver, &of.pool);
    let newest = slices.iter().map(|slice| slice.spec.pool.generation).max()?;
    let current = slices.iter().filter(|slice| slice.spec.pool.generation == newest);
    let device =
        current.flat_map(|slice| slice.spec.devices.iter().flatten()).find(|device| device.name == of.device)?;
    let until = |taint| tolerated_until(of, taint, now);
    device.taints.iter().flatten().filter(|taint| taint.effect == "NoExecute").filter_map(until).min()
}

/// Returns `None` if the taint is tolerated forever.
fn tolerated_until(of: &DeviceRequestAllocationResult, taint: &DeviceTaint, now: Timestamp) -> Option<Timestamp> {
    let tolerations = of.tolerations.iter().flatten().filter(|toleration| tolerates(toleration, taint));
    let seconds: Vec<i64> = tolerations.map(|toleration| toleration.toleration_seconds).collect::<Option<_>>()?;
    let since = taint.time_added.as_ref().map_or(now, |time| time.0);
    Some(after_seconds(since, seconds.into_iter().min().unwrap_or(0).max(0)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{at, object, pod, writes};

    /// Syncs at second 110 with a taint from second 100. `expected` is whether the pod is evicted, and the requeue
    /// delay.
    fn check(effect: &str, tolerations: Value, expected: (bool, Option<u64>)) {
        let taint = json!({"key": "k", "effect": effect, "timeAdded": "1970-01-01T00:01:40Z"});
        let pool = json!({"name": "p", "generation": 1, "resourceSliceCount": 1});
        let slice = json!({"spec": {"driver": "d", "pool": pool, "devices": [{"name": "x", "taints": [taint]}]}});
        let result = json!({"request": "r", "driver": "d", "pool": "p", "device": "x", "tolerations": tolerations});
        let users = json!([{"resource": "pods", "name": "a", "uid": "uid-a"}, {"resource": "pods", "name": "b", "uid": "earlier"}]);
        let claim = object(
            json!({"spec": {}, "status": {"allocation": {"devices": {"results": [result]}}, "reservedFor": users}}),
        );
        let (slices, pod) = (
            |_: &str, _: &str| vec![Arc::new(object(slice.clone()))],
            |name: &str| Some(pod(name, "o", json!({}), "Running", true)),
        );
        let plan = plan(&claim, &ObservedState { slices: &slices, pod: &pod }, &[], at(110));
        assert_eq!(writes(&plan), Vec::from_iter(expected.0.then_some("delete pods/a")));
        assert_eq!(plan.requeue_after.map(|after| after.as_secs()), expected.1);
    }

    #[test]
    fn a_pod_stays_as_long_as_its_claim_tolerates() {
        let tolerated = |seconds: Value| json!([{"key": "k", "operator": "Exists", "tolerationSeconds": seconds}]);
        check("NoSchedule", json!([]), (false, None));
        check("NoExecute", json!([]), (true, None));
        check("NoExecute", json!([{"key": "other", "operator": "Exists"}]), (true, None));
        check("NoExecute", tolerated(Value::Null), (false, None));
        check("NoExecute", tolerated(json!(30)), (false, Some(20)));
        check("NoExecute", tolerated(json!(10)), (true, None));
    }
}
