//! Recalculates a ResourceQuota's status.
//!
//! Quota admission adds the usage of new objects. This controller releases the usage of deleted ones.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ResourceQuota, ResourceQuotaStatus, Service};
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim};
use registry::amounts::Amounts;
pub use registry::quota::{DEVICE_CLAIMS, QuotaObject, limits_resource};
use registry::quota::{TrackedKind, as_extended, tracked};

use crate::meta::Meta as _;
use crate::plan::{Op, Plan};

/// The delay of a second count, which finds objects that admission had charged but that were not cached yet.
const RECOUNT_DELAY: Duration = Duration::from_secs(2);

/// The objects in the quota's namespace.
pub struct Observed<'a> {
    pub pods: &'a [Arc<Pod>],
    pub services: &'a [Arc<Service>],
    pub claims: &'a [Arc<PersistentVolumeClaim>],
    pub device_claims: &'a [Arc<ResourceClaim>],
    pub device_classes: &'a [Arc<DeviceClass>],
    /// Returns the number of objects of another resource, or `None` if that is not known yet.
    pub count: &'a dyn Fn(&str) -> Option<usize>,
    /// If false, usage is never lowered. An object that admission has charged may not be cached yet, and its share of
    /// the quota must not be granted twice.
    pub may_have_shrunk: bool,
}

pub fn plan(quota: &ResourceQuota, observed: &Observed, sync_period: Duration, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let hard = Amounts::of(quota.spec.as_ref().and_then(|s| s.hard.as_ref()));
    let status = quota.status.as_ref();
    let recorded =
        (Amounts::of(status.and_then(|s| s.hard.as_ref())), Amounts::of(status.and_then(|s| s.used.as_ref())));
    let found = (hard.clone(), used(quota, &hard, &recorded.1, observed, now));
    if found == recorded {
        plan.requeue(sync_period);
        return plan;
    }
    let status = ResourceQuotaStatus { hard: Some(found.0.into()), used: Some(found.1.into()) };
    plan.push(Op::update_status(&ResourceQuota { status: Some(status), ..quota.clone() }));
    plan.requeue(RECOUNT_DELAY.min(sync_period));
    plan
}

/// Computes the usage. A value that cannot be determined is taken from the current status.
fn used(quota: &ResourceQuota, hard: &Amounts, recorded: &Amounts, observed: &Observed, now: Timestamp) -> Amounts {
    let mut used = Amounts::default();
    for name in hard.names() {
        match tracked(name) {
            Some(TrackedKind::Objects(resource)) => {
                let covered = QuotaObject::Object(Cow::Borrowed(resource)).is_covered_by(quota);
                let count = if covered { (observed.count)(resource) } else { Some(0) };
                count.into_iter().for_each(|count| used.set_count(name, count));
            }
            Some(_) => used.set_count(name, 0),
            None => {}
        }
        if let (None, Some(before)) = (used.get(name), recorded.get(name)) {
            used.set(name, before);
        }
    }
    let limits = |whose: TrackedKind<'_>| hard.names().any(|name| whose.is_limited_by(name));
    let mut add = |subject: QuotaObject<'_>| {
        if subject.is_covered_by(quota) {
            let usage = subject.usage(now).filter(|name, _| hard.get(name).is_some());
            used.add(&usage);
        }
    };
    if limits(TrackedKind::Pods) {
        observed.pods.iter().for_each(|pod| add(QuotaObject::Pod(Cow::Borrowed(pod))));
    }
    if limits(TrackedKind::Services) {
        observed.services.iter().for_each(|service| add(QuotaObject::Service(Cow::Borrowed(service))));
    }
    if limits(TrackedKind::Claims) {
        observed.claims.iter().for_each(|claim| add(QuotaObject::Claim(Cow::Borrowed(claim))));
    }
    if limits(TrackedKind::DeviceClaims) {
        let classes = Vec::from_iter(observed.device_classes.iter().map(Arc::as_ref));
        let pods: HashMap<&str, &Pod> = observed.pods.iter().map(|pod| (pod.name(), &**pod)).collect();
        for claim in observed.device_claims {
            let pod = claim.controller().and_then(|owner| pods.get(&*owner.name).copied());
            add(QuotaObject::DeviceClaim(Cow::Borrowed(claim), as_extended(claim, &classes, pod, now)));
        }
    }
    for name in hard.names().filter(|_| !observed.may_have_shrunk) {
        if let Some(charged) = recorded.get(name).filter(|charged| used.get(name) < Some(*charged)) {
            used.set(name, charged);
        }
    }
    used
}

/// Whether the quota's `spec.hard` differs from its `status.hard`.
pub fn has_new_limits(quota: &ResourceQuota) -> bool {
    let wanted = Amounts::of(quota.spec.as_ref().and_then(|s| s.hard.as_ref()));
    wanted != Amounts::of(quota.status.as_ref().and_then(|s| s.hard.as_ref()))
}

/// Whether the status lacks the usage for one of the limits. That is permanent for an unknown resource name.
pub fn lacks_usage(quota: &ResourceQuota) -> bool {
    let wanted = Amounts::of(quota.spec.as_ref().and_then(|s| s.hard.as_ref()));
    let used = Amounts::of(quota.status.as_ref().and_then(|s| s.used.as_ref()));
    wanted.names().any(|name| used.get(name).is_none())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{object, status, writes};

    const PERIOD: Duration = Duration::from_secs(300);

    fn quota(spec: Value, hard: Value, used: Value) -> ResourceQuota {
        object(json!({"metadata": {"name": "q"}, "spec": spec, "status": {"hard": hard, "used": used}}))
    }

    /// Two pods, one of them done, a service, a claim for two GPUs and three secrets; how many Widgets there are is not known.
    fn planned(quota: &ResourceQuota, may_have_shrunk: bool) -> Plan {
        let pod = |phase: &str, priority: &str| {
            let container = json!({"name": "c", "resources": {"requests": {"cpu": "500m"}}});
            let spec = json!({"containers": [container], "priorityClassName": priority});
            Arc::new(object(json!({"spec": spec, "status": {"phase": phase}})))
        };
        let service = Arc::new(object(json!({"spec": {"type": "NodePort", "ports": [{"port": 1}]}})));
        let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "count": 2}});
        let gpus = Arc::new(object(json!({"spec": {"devices": {"requests": [request]}}})));
        let observed = Observed {
            pods: &[pod("Running", "high"), pod("Succeeded", "low")],
            services: &[service],
            claims: &[],
            device_claims: &[gpus],
            device_classes: &[],
            count: &|resource| (resource == "secrets").then_some(3),
            may_have_shrunk,
        };
        plan(quota, &observed, PERIOD, Timestamp::UNIX_EPOCH)
    }

    fn check(spec: Value, recorded: Value, expected: Value) {
        let hard = spec["hard"].clone();
        let planned = planned(&quota(spec, json!({}), recorded), true);
        assert_eq!(status(&planned), Some(json!({"hard": hard, "used": expected})));
        assert_eq!(planned.requeue_after, Some(RECOUNT_DELAY));
    }

    #[test]
    fn existing_objects_are_counted() {
        check(
            json!({"hard": {"pods": "5", "count/pods": "5", "requests.cpu": "2", "services.nodeports": "1", "secrets": "9"}}),
            json!({"pods": "4"}),
            json!({"pods": "1", "count/pods": "2", "requests.cpu": "500m", "services.nodeports": "1", "secrets": "3"}),
        );
        let gpus = "gpu.deviceclass.resource.k8s.io/devices";
        check(json!({"hard": {gpus: "4"}}), json!({}), json!({gpus: "2"}));
        let low = json!([{"scopeName": "PriorityClass", "operator": "In", "values": ["low"]}]);
        let scoped = json!({"hard": {"pods": "5", "count/pods": "5"}, "scopeSelector": {"matchExpressions": low}});
        check(scoped, json!({}), json!({"pods": "0", "count/pods": "1"}));
    }

    #[test]
    fn unknown_usage_keeps_its_recorded_value() {
        let spec = || json!({"hard": {"count/widgets.example.com": "5"}});
        check(spec(), json!({"count/widgets.example.com": "2"}), json!({"count/widgets.example.com": "2"}));
        check(spec(), json!({}), json!({}));
    }

    #[test]
    fn a_status_that_is_right_is_left_alone() {
        let (hard, used) = (json!({"pods": "5"}), json!({"pods": "1"}));
        let right = quota(json!({"hard": hard}), hard, used);
        let plan = planned(&right, true);
        assert_eq!((writes(&plan), status(&plan), plan.requeue_after), (Vec::new(), None, Some(PERIOD)));
        assert!(!has_new_limits(&right) && !lacks_usage(&right));
    }

    #[test]
    fn usage_is_not_lowered_unless_an_object_was_deleted() {
        let hard = json!({"pods": "5", "secrets": "5"});
        let charged = quota(json!({"hard": hard}), hard, json!({"pods": "2", "secrets": "2"}));
        assert_eq!(status(&planned(&charged, false)).expect("written")["used"], json!({"pods": "2", "secrets": "3"}));
    }

    #[test]
    fn a_limit_that_cannot_be_counted_is_new_only_once() {
        let hard = json!({"limits.example.com/gpu": "1"});
        assert!(has_new_limits(&quota(json!({"hard": hard}), json!({}), json!({}))));
        let shown = quota(json!({"hard": hard}), hard, json!({}));
        assert!(lacks_usage(&shown) && !has_new_limits(&shown));
    }
}
