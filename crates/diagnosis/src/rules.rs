//! The table of checks. A check reaches the checks of other objects only through [`Investigation::follow`].

use serde_json::Value;

use crate::investigation::{Check, Investigation};
use crate::object::Object as _;
use crate::{conditions, deletion, disruption, ingress, job, node, pod, service, volume, workload};

/// The main check of each API group and kind.
const RULES: &[(&str, &str, Check)] = &[
    ("", "Pod", pod::check),
    ("", "Node", node::check),
    ("", "Service", service::check),
    ("", "Endpoints", service::check_endpoints),
    ("", "PersistentVolumeClaim", volume::check_claim),
    ("", "PersistentVolume", volume::check_volume),
    ("", "Namespace", |cx, _| cx.note("is active. The objects in it were not examined")),
    ("", "ReplicationController", workload::check),
    ("apps", "Deployment", workload::check_deployment),
    ("apps", "ReplicaSet", workload::check),
    ("apps", "StatefulSet", workload::check),
    ("apps", "DaemonSet", workload::check),
    ("batch", "Job", job::check),
    ("batch", "CronJob", job::check_cron_job),
    ("discovery.k8s.io", "EndpointSlice", service::check_endpoints),
    ("networking.k8s.io", "Ingress", ingress::check),
    ("policy", "PodDisruptionBudget", disruption::check_budget),
];

pub fn apply(cx: &mut Investigation<'_>, object: &Value) {
    if object.is_deleted() {
        return deletion::check(cx, object);
    }
    let (group, kind) = (object.group(), object.text("/kind"));
    match RULES.iter().find(|rule| (rule.0, rule.1) == (group, kind)) {
        Some((.., check)) => check(cx, object),
        None => conditions::check(cx, object),
    }
}
