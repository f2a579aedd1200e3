//! The `EvictionInProgress` condition of a DeviceTaintRule. For the effect `None`, it previews what `NoExecute` would evict.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::devices::{allocation, results};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::DeviceTaintRule;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::device_taint_eviction::{consumer_pods, due_by_rule, selects};
use crate::meta::{Meta, delay_end, time};
use crate::plan::{Op, Plan};

const IN_PROGRESS: &str = "EvictionInProgress";
/// The shortest time between two updates for one generation.
const MIN_UPDATE_INTERVAL_SECONDS: i64 = 10;

/// The objects that a rule can affect. They are read only when the condition may need an update.
pub trait ClusterView {
    fn claims(&self) -> Vec<Arc<ResourceClaim>>;
    /// Returns the ResourceSlices of each pool.
    fn pools(&self) -> Vec<Vec<Arc<ResourceSlice>>>;
    fn pod(&self, namespace: &str, name: &str) -> Option<Arc<Pod>>;
}

/// Updates the condition. `evicted` counts the pods that this process has deleted because of the rule.
pub fn plan(rule: &DeviceTaintRule, cluster: &dyn ClusterView, evicted: usize, now: Timestamp) -> Plan {
    let (mut plan, effect) = (Plan::default(), rule.spec.taint.effect.as_str());
    let mut conditions = rule.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let current = conditions.find(|it| it.type_ == IN_PROGRESS && it.observed_generation == rule.metadata.generation);
    if let Some(current) = current {
        let due = delay_end(current.last_transition_time.0, MIN_UPDATE_INTERVAL_SECONDS, now);
        if effect != "NoExecute" {
            return plan;
        } else if due > now {
            plan.requeue_at(due, now);
            return plan;
        }
    }
    // The count of evictions is lost in a restart, so the stored condition also shows whether eviction has started.
    let has_started = evicted > 0 || current.is_some_and(|it| it.reason != "NotStarted");
    let (reason, mut message) = match effect {
        "NoExecute" => match pending_evictions(rule, cluster, now) {
            (0, _) => (if has_started { "Completed" } else { "NotStarted" }, String::new()),
            (pods, namespaces) => {
                let pods = pluralize(pods, "pod needs", "pods need");
                ("PodsPendingEviction", format!("{pods} to be evicted in {namespaces}."))
            }
        },
        "None" => ("NoEffect", preview_evictions(rule, cluster, now)),
        _ => ("OtherEffect", "Eviction only happens for the NoExecute effect.".to_owned()),
    };
    if evicted > 0 {
        let both = format!("{message} {} evicted since starting the controller.", pluralize(evicted, "pod", "pods"));
        both.trim_start().clone_into(&mut message);
    }
    if current.is_some_and(|it| it.reason == reason && (it.message == message || message.is_empty())) {
        return plan;
    }
    let mut updated = rule.clone();
    let conditions = updated.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|it| it.type_ != IN_PROGRESS);
    conditions.push(Condition {
        type_: IN_PROGRESS.to_owned(),
        status: if reason == "PodsPendingEviction" { "True" } else { "False" }.to_owned(),
        reason: reason.to_owned(),
        message,
        observed_generation: rule.metadata.generation,
        last_transition_time: time(now),
    });
    plan.push(Op::update_status(&updated));
    plan
}

/// Counts the pods that the rule evicts now or later if its effect is `NoExecute`, and describes their namespaces.
fn pending_evictions(rule: &DeviceTaintRule, cluster: &dyn ClusterView, now: Timestamp) -> (usize, String) {
    let (mut pods, mut namespaces) = (BTreeSet::new(), BTreeSet::new());
    for claim in cluster.claims().iter().filter(|claim| due_by_rule(claim, rule, now).is_some()) {
        for pod in consumer_pods(claim, &|name| cluster.pod(claim.namespace(), name)) {
            pods.insert(pod.uid().to_owned());
            namespaces.insert(claim.namespace().to_owned());
        }
    }
    (pods.len(), pluralize(namespaces.len(), "namespace", "different namespaces"))
}

fn preview_evictions(rule: &DeviceTaintRule, cluster: &dyn ClusterView, now: Timestamp) -> String {
    let mut published = 0;
    for pool in cluster.pools() {
        let newest = pool.iter().map(|slice| slice.spec.pool.generation).max();
        for spec in pool.iter().map(|slice| &slice.spec).filter(|spec| Some(spec.pool.generation) == newest) {
            let devices = spec.devices.iter().flatten();
            published += devices.filter(|device| selects(rule, [&spec.driver, &spec.pool.name, &device.name])).count();
        }
    }
    let claims = cluster.claims();
    let devices = claims.iter().filter_map(|claim| allocation(claim)).flat_map(results);
    let allocated = devices.filter(|it| selects(rule, [&it.driver, &it.pool, &it.device])).count();
    let (pods, namespaces) = pending_evictions(rule, cluster, now);
    format!(
        "{} selected. {} selected. {} would be evicted in {namespaces} if the effect was NoExecute. This information \
         will not be updated again. Recreate the DeviceTaintRule to trigger an update.",
        pluralize(published, "published device", "published devices"),
        pluralize(allocated, "allocated device", "allocated devices"),
        pluralize(pods, "pod", "pods"),
    )
}

fn pluralize(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::device_taint_eviction::{self, ObservedState};
    use crate::testing::{at, object, pod, status, writes, written};

    /// One pod in this phase uses device `x`, and tolerates the key `slow` for 30 seconds.
    struct OnePod(&'static str);

    impl ClusterView for OnePod {
        fn claims(&self) -> Vec<Arc<ResourceClaim>> {
            let tolerations = json!([{"key": "slow", "operator": "Exists", "tolerationSeconds": 30}]);
            let result = json!({"driver": "d", "pool": "p", "device": "x", "tolerations": tolerations});
            let users = json!([{"resource": "pods", "name": "a", "uid": "uid-a"}]);
            let status = json!({"allocation": {"devices": {"results": [result]}}, "reservedFor": users});
            vec![Arc::new(object(json!({"spec": {}, "status": status})))]
        }

        fn pools(&self) -> Vec<Vec<Arc<ResourceSlice>>> {
            let slice = |generation: i64| {
                let pool = json!({"name": "p", "generation": generation});
                Arc::new(object(
                    json!({"spec": {"driver": "d", "pool": pool, "devices": [{"name": "x"}, {"name": "y"}]}}),
                ))
            };
            vec![vec![slice(1), slice(2)]]
        }

        fn pod(&self, _namespace: &str, name: &str) -> Option<Arc<Pod>> {
            Some(pod(name, "o", json!({}), self.0, true))
        }
    }

    fn rule(selector: Value, key: &str, effect: &str) -> DeviceTaintRule {
        let taint = json!({"key": key, "effect": effect, "timeAdded": at(0).to_string()});
        object(
            json!({"metadata": {"name": "r", "generation": 1}, "spec": {"deviceSelector": selector, "taint": taint}}),
        )
    }

    fn message(plan: &Plan) -> String {
        let condition = &status(plan).expect("a status")["conditions"][0];
        ["status", "reason", "message"].map(|field| condition[field].as_str().unwrap_or_default()).join(" ")
    }

    #[test]
    fn a_rule_evicts_from_the_devices_that_it_selects() {
        let check = |rule: DeviceTaintRule, expected: (bool, Option<u64>)| {
            let cluster = OnePod("Running");
            let observed = ObservedState { slices: &|_, _| Vec::new(), pod: &|name| cluster.pod("", name) };
            let plan = device_taint_eviction::plan(&cluster.claims()[0], &observed, &[Arc::new(rule)], at(10));
            assert!(plan.ops.iter().all(|op| op.guard.is_some()));
            assert_eq!((!writes(&plan).is_empty(), plan.requeue_after.map(|after| after.as_secs())), expected);
        };
        check(rule(json!({}), "k", "NoExecute"), (true, None));
        check(rule(json!({"driver": "d", "pool": "p", "device": "x"}), "k", "NoExecute"), (true, None));
        check(rule(json!({}), "slow", "NoExecute"), (false, Some(20)));
        for selector in [Value::Null, json!({"driver": "e"}), json!({"pool": "q"}), json!({"device": "y"})] {
            check(rule(selector, "k", "NoExecute"), (false, None));
        }
        check(rule(json!({}), "k", "NoSchedule"), (false, None));
        check(rule(json!({}), "k", "None"), (false, None));
    }

    #[test]
    fn the_condition_follows_the_evictions_at_a_limited_rate() {
        let first = plan(&rule(json!({}), "slow", "NoExecute"), &OnePod("Running"), 0, at(0));
        assert_eq!(message(&first), "True PodsPendingEviction 1 pod needs to be evicted in 1 namespace.");
        let (pending, done) = (written(&first.ops[0]), OnePod("Failed"));
        assert!(plan(&pending, &OnePod("Running"), 0, at(20)).is_empty());
        let early = plan(&pending, &done, 1, at(9));
        assert!(early.ops.is_empty() && early.requeue_after.is_some());
        let last = plan(&pending, &done, 1, at(30));
        assert_eq!(message(&last), "False Completed 1 pod evicted since starting the controller.");
        assert!(plan(&written(&last.ops[0]), &done, 0, at(50)).is_empty(), "after a restart");
    }

    #[test]
    fn the_effect_none_is_previewed_once() {
        let first = plan(&rule(json!({}), "k", "None"), &OnePod("Running"), 0, at(0));
        let expected = "False NoEffect 2 published devices selected. 1 allocated device selected. 1 pod would be";
        assert!(message(&first).starts_with(expected), "{}", message(&first));
        assert!(plan(&written(&first.ops[0]), &OnePod("Failed"), 0, at(50)).is_empty());
    }
}
