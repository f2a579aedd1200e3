//! The table of checks. A check reaches the checks of other objects only through [`Investigation::follow`].

use serde_json::Value;

use crate::changes::field_conflict;
use crate::checks::admission::{quota, webhook};
use crate::checks::containers::rbac;
use crate::checks::custom::{conditions, monitor, resource};
use crate::checks::network::{isolation, selectors, service};
use crate::checks::nodes::{disruption, network_plugin, node};
use crate::checks::operators::{controller, mutation, producer};
use crate::checks::pods::pod;
use crate::checks::routing::{certificate, gateway, ingress, route_rules};
use crate::checks::storage::{volume, volume_node};
use crate::checks::workloads::{autoscaler, cron, job, lost_pods, rollout, surge, template, workload};
use crate::checks::{deletion, dependents};
use crate::cluster::object::Object as _;
use crate::custom_resources::operators;
use crate::evidence::investigation::{Check, Investigation};
use crate::findings::report::Reference;
use CheckStage::{Fallback, Main, Optional};

#[derive(PartialEq)]
enum CheckStage {
    /// Decides whether the object is healthy. A kind without such a check is judged by its conditions.
    Main,
    /// Looks for more evidence, as far as the user's permissions allow.
    Optional,
    /// Like `Optional`, but only for the object that the user named, and only if no cause was found.
    Fallback,
}

/// The stage, API group and kinds of each check.
const RULES: &[(CheckStage, &str, &[&str], Check)] = &[
    (Main, "", &["Pod"], pod::check),
    (Main, "", &["Node"], node::check),
    (Main, "", &["Service"], service::check),
    (Main, "", &["Endpoints"], service::check_endpoints),
    (Main, "", &["PersistentVolumeClaim"], volume::check_claim),
    (Main, "", &["PersistentVolume"], volume::check_volume),
    (Main, "", &["Namespace"], |cx, _| cx.note("is active")),
    (Main, "", &["ReplicationController"], workload::check),
    (Main, "apps", &["Deployment"], workload::check_deployment),
    (Main, "apps", &["ReplicaSet", "StatefulSet", "DaemonSet"], workload::check),
    (Main, "autoscaling", &["HorizontalPodAutoscaler"], autoscaler::check),
    (Main, "batch", &["Job"], job::check),
    (Main, "batch", &["CronJob"], job::check_cron_job),
    (Main, "discovery.k8s.io", &["EndpointSlice"], service::check_endpoints),
    (Main, "gateway.networking.k8s.io", &["Gateway"], gateway::check),
    (Main, "gateway.networking.k8s.io", &["HTTPRoute", "GRPCRoute"], gateway::check_route),
    (Main, "monitoring.coreos.com", &["ServiceMonitor", "PodMonitor"], monitor::check),
    (Main, "networking.k8s.io", &["Ingress"], ingress::check),
    (Main, "policy", &["PodDisruptionBudget"], disruption::check_budget),
    (Optional, "", &["PersistentVolume"], volume_node::check),
    (Optional, "", &["ReplicationController"], lost_pods::check),
    (Optional, "", &["ResourceQuota"], quota::check),
    (Optional, "", &["Secret"], certificate::check_validity),
    (Optional, "admissionregistration.k8s.io", &["MutatingWebhookConfiguration"], webhook::check),
    (Optional, "admissionregistration.k8s.io", &["ValidatingWebhookConfiguration"], webhook::check),
    (Optional, "apps", &["Deployment"], field_conflict::check_scaling),
    (Optional, "apps", &["ReplicaSet", "StatefulSet", "DaemonSet"], lost_pods::check),
    (Optional, "apps", &["StatefulSet", "DaemonSet"], rollout::check_update),
    (Optional, "apps", &["StatefulSet"], rollout::check_service),
    (Optional, "apps", &["DaemonSet"], rollout::check_nodes),
    (Optional, "batch", &["CronJob"], cron::check),
    (Optional, "batch", &["CronJob"], template::check_cron_job),
    (Optional, "gateway.networking.k8s.io", &["HTTPRoute"], route_rules::check_route),
    (Optional, "networking.k8s.io", &["Ingress"], route_rules::check_ingress),
    (Optional, "networking.k8s.io", &["Ingress"], ingress::check_overlap),
    (Optional, "networking.k8s.io", &["NetworkPolicy"], selectors::check),
    (Optional, "networking.k8s.io", &["NetworkPolicy"], isolation::check_policy),
    (Optional, "policy", &["PodDisruptionBudget"], selectors::check),
    (Optional, "policy", &["PodDisruptionBudget"], disruption::check_overlap),
    (Optional, "rbac.authorization.k8s.io", &["RoleBinding", "ClusterRoleBinding"], rbac::check_binding),
    (Fallback, "", &["Pod"], volume::check_usage),
    (Fallback, "apps", &["Deployment", "StatefulSet", "DaemonSet"], volume::check_usage),
    (Fallback, "", &["Pod"], dependents::check_workload),
    (Fallback, "", &["Service"], dependents::check_service),
    (Fallback, "apps", &["Deployment", "StatefulSet", "DaemonSet"], dependents::check_workload),
    (Fallback, "apps", &["Deployment", "StatefulSet", "DaemonSet"], producer::check_managing_resources),
];

pub fn apply(cx: &mut Investigation<'_>, object: &Value) {
    let first = cx.findings.len();
    run_checks(cx, object);
    find_root_causes(cx, object, first);
}

/// Checks whether a rollout, a mutating webhook, an operator or a CNI plugin caused the findings from index `first` on.
/// Any such cause is moved before them.
pub fn find_root_causes(cx: &mut Investigation<'_>, object: &Value, first: usize) {
    let end = cx.findings.len();
    for index in first..end {
        if !std::mem::replace(&mut cx.findings[index].meta.has_root_cause_search, true) {
            if cx.findings[index].object == Reference::to(object) {
                cx.optional(|cx| {
                    surge::correct_advice(cx, object, index).or_else(|| mutation::correct_advice(cx, object, index))
                });
            }
            producer::find_root_cause(cx, index);
            if matches!(object.text("/kind"), "Pod" | "Node") {
                network_plugin::find_root_cause(cx, object, index);
            }
        }
    }
    cx.findings[first..].rotate_left(end - first);
}

fn run_checks(cx: &mut Investigation<'_>, object: &Value) {
    let is_custom = !operators::is_built_in(object.group());
    if object.is_deleted() {
        // A custom resource's finalizers are usually removed by its controller, so check whether that is down.
        if cx.finds_cause(|cx| deletion::check(cx, object)) && is_custom {
            controller::check(cx, object);
        }
        return;
    }
    let (group, kind) = (object.group(), object.text("/kind"));
    let checks =
        |stage| RULES.iter().filter(move |it| it.0 == stage && it.1 == group && it.2.contains(&kind)).map(|it| it.3);
    let default: Check = if is_custom { resource::check } else { conditions::check };
    let mut found = cx.finds_cause(|cx| checks(Main).next().unwrap_or(default)(cx, object));
    found |= cx.optional(|cx| checks(Optional).for_each(|check| check(cx, object)));
    if !found && cx.is_requested_object() {
        cx.optional(|cx| checks(Fallback).for_each(|check| check(cx, object)));
    }
}
