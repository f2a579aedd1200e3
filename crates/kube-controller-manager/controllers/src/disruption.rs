//! PodDisruptionBudget: how many pods may be evicted right now.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, OwnerReference, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::meta::{Meta, Rounding, delay_end, scaled_value, time};
use crate::plan::{Event, Op, Plan, normal, reference, warning};
use crate::{pods, selector};

/// An eviction that was granted and did not lead to a deletion within this time no longer counts.
const DELETION_TIMEOUT_SECONDS: i64 = 120;
/// The retry interval after an owner's scale could not be read. No watch event signals that it is readable again.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const SYNC_FAILED: &str = "SyncFailed";
const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

pub struct ObservedState<'a> {
    pub budget: &'a PodDisruptionBudget,
    /// The pods in the PDB's namespace.
    pub pods: &'a [Arc<Pod>],
    /// Returns the UID and desired replicas of the workload behind a pod's controller, or the error from reading them.
    pub scale: &'a dyn Fn(&OwnerReference) -> Option<Scale>,
}

pub type Scale = Result<(String, i32), String>;

struct ExpectedCounts {
    expected: i32,
    desired: i32,
}

pub fn plan(observed: &ObservedState, now: jiff::Timestamp) -> Plan {
    let mut plan = Plan::default();
    let (budget, Some(spec)) = (observed.budget, &observed.budget.spec) else { return plan };
    let pods: Vec<&Arc<Pod>> = observed
        .pods
        .iter()
        .filter(|pod| spec.selector.as_ref().is_some_and(|s| selector::matches(s, pod.meta().labels.as_ref())))
        .collect();
    if pods.is_empty() {
        plan.events.push(normal(&reference(budget), "NoPods", "No matching pods found"));
    }
    let disrupted = still_disrupted(budget, &pods, now, &mut plan);
    let status = match expected_counts(observed, &pods, &mut plan) {
        Ok(counts) => {
            let is_healthy =
                |pod: &Pod| pods::is_active(pod) && pods::is_ready(pod) && !disrupted.contains_key(pod.name());
            let healthy = i32::try_from(pods.iter().filter(|pod| is_healthy(pod)).count()).unwrap_or(i32::MAX);
            build_status(budget, healthy, &counts, disrupted, now)
        }
        Err(why) => {
            let message = format!("Failed to calculate the number of expected pods: {why}");
            plan.events.push(warning(&reference(budget), "CalculateExpectedPodCountFailed", message));
            plan.requeue(RETRY_INTERVAL);
            // Allow no disruptions, and keep the other fields.
            PodDisruptionBudgetStatus {
                conditions: Some(conditions(budget, ["False", SYNC_FAILED, &why], now)),
                disruptions_allowed: Some(0),
                ..budget.status.clone().unwrap_or_default()
            }
        }
    };
    if budget.status.as_ref() != Some(&status) {
        plan.push(Op::update_status(&PodDisruptionBudget { status: Some(status), ..budget.clone() }));
    }
    plan
}

/// Returns a warning if several PDBs select the pod, which makes evicting it impossible.
pub fn multiple_pdbs_warning(pod: &Pod, budgets: &[Arc<PodDisruptionBudget>]) -> Option<Event> {
    let first = budgets.iter().map(|budget| budget.name()).min().filter(|_| budgets.len() > 1)?;
    let (namespace, name) = (pod.namespace(), pod.name());
    let message =
        format!("Pod {namespace:?}/{name:?} matches multiple PodDisruptionBudgets.  Chose {first:?} arbitrarily.");
    Some(warning(&reference(pod), "MultiplePodDisruptionBudgets", message))
}

/// Whether the PDB is relative to the desired replicas of the pods' workloads.
pub fn needs_workload_scales(budget: &PodDisruptionBudget) -> bool {
    let is_percentage = |spec: &PodDisruptionBudgetSpec| matches!(spec.min_available, Some(IntOrString::String(_)));
    budget.spec.as_ref().is_some_and(|spec| spec.max_unavailable.is_some() || is_percentage(spec))
}

fn expected_counts(observed: &ObservedState, pods: &[&Arc<Pod>], plan: &mut Plan) -> Result<ExpectedCounts, String> {
    use IntOrString::{Int, String as Text};
    let spec = observed.budget.spec.clone().unwrap_or_default();
    if let Some(max) = &spec.max_unavailable {
        let expected = expected_scale(observed, pods, plan)?;
        let desired = (expected - scaled_value(max, expected, Rounding::Up)).max(0);
        return Ok(ExpectedCounts { expected, desired });
    }
    match &spec.min_available {
        Some(Int(count)) => {
            Ok(ExpectedCounts { expected: i32::try_from(pods.len()).unwrap_or(i32::MAX), desired: *count })
        }
        Some(text @ Text(_)) => {
            let expected = expected_scale(observed, pods, plan)?;
            Ok(ExpectedCounts { expected, desired: scaled_value(text, expected, Rounding::Up) })
        }
        None => Ok(ExpectedCounts { expected: 0, desired: 0 }),
    }
}

/// Sums the desired replicas of the pods' workloads, counting each workload once.
fn expected_scale(observed: &ObservedState, pods: &[&Arc<Pod>], plan: &mut Plan) -> Result<i32, String> {
    let mut scales: HashMap<String, i32> = HashMap::new();
    for pod in pods {
        let Some(owner) = pod.controller() else { continue };
        let (uid, scale) =
            (observed.scale)(owner).ok_or_else(|| format!("found no controllers for pod \"{}\"", pod.name()))??;
        scales.insert(uid, scale);
    }
    if pods.iter().any(|pod| pod.controller().is_none()) {
        let selector = selector::go_string(observed.budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()));
        let message = format!(
            "Pods selected by this PodDisruptionBudget (selector: {selector}) were found to be unmanaged. As a result, the status of \
             the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods please set \
             \".spec.minAvailable\" field of the PDB to an integer value."
        );
        plan.events.push(warning(&reference(observed.budget), "UnmanagedPods", message));
    }
    Ok(scales.into_values().fold(0, i32::saturating_add))
}

fn still_disrupted(
    budget: &PodDisruptionBudget,
    pods: &[&Arc<Pod>],
    now: jiff::Timestamp,
    plan: &mut Plan,
) -> BTreeMap<String, Time> {
    let recorded = budget.status.iter().flat_map(|status| status.disrupted_pods.iter().flatten());
    let mut kept = BTreeMap::new();
    for (name, since) in recorded {
        let Some(pod) = pods.iter().find(|pod| pod.name() == name && !pod.deleting()) else { continue };
        let until = delay_end(since.0, DELETION_TIMEOUT_SECONDS, now);
        if until > now {
            plan.requeue_at(until, now);
            kept.insert(name.clone(), since.clone());
        } else {
            let message =
                format!("Pod was expected by PDB {}/{} to be deleted but it wasn't", budget.namespace(), budget.name());
            plan.events.push(warning(&reference(pod.as_ref()), "NotDeleted", message));
        }
    }
    kept
}

fn build_status(
    budget: &PodDisruptionBudget,
    healthy: i32,
    counts: &ExpectedCounts,
    disrupted: BTreeMap<String, Time>,
    now: jiff::Timestamp,
) -> PodDisruptionBudgetStatus {
    let allowed = if counts.expected <= 0 { 0 } else { (healthy - counts.desired).max(0) };
    let fields = if allowed > 0 { ["True", "SufficientPods", ""] } else { ["False", "InsufficientPods", ""] };
    PodDisruptionBudgetStatus {
        conditions: Some(conditions(budget, fields, now)),
        current_healthy: Some(healthy),
        desired_healthy: Some(counts.desired),
        disrupted_pods: (!disrupted.is_empty()).then_some(disrupted),
        disruptions_allowed: Some(allowed),
        expected_pods: Some(counts.expected),
        observed_generation: budget.meta().generation,
    }
}

fn conditions(budget: &PodDisruptionBudget, fields: [&str; 3], now: jiff::Timestamp) -> Vec<Condition> {
    let [status, reason, message] = fields;
    let mut conditions = budget.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    let since = conditions
        .iter()
        .find(|old| old.type_ == DISRUPTION_ALLOWED && old.status == status)
        .map_or_else(|| time(now), |old| old.last_transition_time.clone());
    conditions.retain(|condition| condition.type_ != DISRUPTION_ALLOWED);
    conditions.push(Condition {
        type_: DISRUPTION_ALLOWED.into(),
        status: status.into(),
        reason: reason.into(),
        message: message.into(),
        observed_generation: match reason {
            SYNC_FAILED => budget.status.as_ref().and_then(|status| status.observed_generation),
            _ => budget.meta().generation,
        },
        last_transition_time: since,
    });
    conditions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object, status};
    use serde_json::{Value, json};

    fn check(spec: Value, ready: &[bool], expected: (i64, i64, i64)) {
        let mut full = json!({"selector": {"matchLabels": {"app": "web"}}});
        full.as_object_mut().expect("an object").extend(spec.as_object().expect("an object").clone());
        let budget: PodDisruptionBudget = object(json!({"metadata": {"name": "b", "namespace": "ns"}, "spec": full}));
        let pods: Vec<Arc<Pod>> = ready
            .iter()
            .enumerate()
            .map(|(index, ready)| {
                crate::testing::pod(&format!("p{index}"), "o", json!({"app": "web"}), "Running", *ready)
            })
            .collect();
        let scale = |_: &OwnerReference| Some(Ok(("o".to_owned(), 4)));
        let status =
            status(&plan(&ObservedState { budget: &budget, pods: &pods, scale: &scale }, at(0))).expect("written");
        let number = |field: &str| status[field].as_i64().expect("a number");
        assert_eq!((number("disruptionsAllowed"), number("desiredHealthy"), number("expectedPods")), expected);
    }

    #[test]
    fn budgets() {
        check(json!({"minAvailable": 2}), &[true, true, true], (1, 2, 3));
        check(json!({"minAvailable": 2}), &[true, true, false], (0, 2, 3));
        check(json!({"minAvailable": "50%"}), &[true, true, true, true], (2, 2, 4));
        check(json!({"maxUnavailable": 1}), &[true, true, true, true], (1, 3, 4));
        check(json!({"maxUnavailable": "30%"}), &[true, true, true, false], (1, 2, 4));
        check(json!({"maxUnavailable": 0}), &[true, true, true, true], (0, 4, 4));
    }

    #[test]
    fn an_unmanaged_pod_is_skipped_and_an_unknown_owner_is_an_error() {
        let spec = json!({"selector": {}, "maxUnavailable": 1});
        let budget: PodDisruptionBudget =
            object(json!({"metadata": {"name": "b"}, "spec": spec, "status": {"expectedPods": 1}}));
        let pods = [crate::testing::pod("p", "o", json!({}), "Running", true), Arc::default()];
        for (scale, reason) in [(Some(1), "SufficientPods"), (None, "SyncFailed")] {
            let scale = |_: &OwnerReference| Some(Ok(("o".to_owned(), scale?)));
            let plan = plan(&ObservedState { budget: &budget, pods: &pods, scale: &scale }, at(0));
            assert_eq!(status(&plan).expect("written")["conditions"][0]["reason"], reason);
            assert_eq!(status(&plan).expect("written")["expectedPods"], 1);
            assert_eq!(plan.events[0].reason == "UnmanagedPods", reason != "SyncFailed");
        }
    }

    #[test]
    fn huge_replica_counts_do_not_overflow() {
        let budget: PodDisruptionBudget =
            object(json!({"metadata": {"name": "b"}, "spec": {"selector": {}, "maxUnavailable": 1}}));
        let pods = ["a", "b"].map(|name| crate::testing::pod(name, name, json!({}), "Running", true));
        let scale = |owner: &OwnerReference| Some(Ok((owner.uid.clone(), i32::MAX)));
        let plan = plan(&ObservedState { budget: &budget, pods: &pods, scale: &scale }, at(0));
        assert_eq!(status(&plan).expect("written")["expectedPods"], i32::MAX);
    }
}
