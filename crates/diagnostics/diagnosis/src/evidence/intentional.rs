//! States that look like faults, but that an operator or the user chose.

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::cluster::source::{CRON_JOB, DEPLOYMENT, POD, STATEFUL_SET};
use crate::custom_resources::{operators, status};
use crate::evidence::investigation::Investigation;
use crate::evidence::related;

const PRIMARY: [&str; 4] = ["primary", "master", "leader", "writer"];
const REPLICA_ROLE_NAMES: [&str; 6] = ["replica", "standby", "secondary", "slave", "follower", "reader"];
const HOST_DAEMONS: [&str; 4] = ["etcd", "kube-controller-manager", "kube-proxy", "kube-scheduler"];

/// Whether a Service exists only to let Prometheus find a daemon that many clusters run outside pods.
pub fn is_host_daemon_service(service: &Value) -> bool {
    service.namespace() == "kube-system"
        && service.is_headless()
        && service.pairs("/spec/selector").iter().any(|(_, value)| HOST_DAEMONS.contains(value))
}

/// Whether a selector belongs to a workload that is scaled to zero, or to a CronJob.
pub fn is_scaled_to_zero(cx: &mut Investigation<'_>, namespace: &str, selector: &api::selector::Selector) -> bool {
    let is_match = |it: &Value| {
        (it.at("/spec/replicas") == 0 && it.at("/spec/template").is_selected_by(selector))
            || it.at("/spec/jobTemplate/spec/template").is_selected_by(selector)
    };
    let mut lists = [DEPLOYMENT, STATEFUL_SET, CRON_JOB].into_iter();
    lists.any(|kind| cx.select(kind.within(namespace), &is_match).is_some_and(|found| !found.is_empty()))
}

/// Whether a Service is expected to have no pods: its operator is healthy, or it selects the standby replicas of
/// a database that has only a primary.
pub fn is_expected_empty(cx: &mut Investigation<'_>, service: &Value) -> bool {
    let (roles, rest): (Vec<_>, Vec<_>) =
        service.pairs("/spec/selector").into_iter().partition(|it| REPLICA_ROLE_NAMES.contains(&it.1));
    if let Some(owner) = related::owner(cx, service) {
        let is_idle = status::is_suspended(&owner) || !roles.iter().chain(&rest).any(|it| PRIMARY.contains(&it.1));
        return is_idle && status::has_state(&owner) && status::failures(&owner).is_empty();
    }
    let [(role, _)] = roles[..] else { return false };
    let labels = Vec::from_iter(rest.iter().map(|(key, value)| format!("{key}={value}"))).join(",");
    let pods = cx.select(POD.within(service.namespace()).labels(&labels), &|pod| !pod.is_finished());
    matches!(pods.as_deref(), Some([pod]) if PRIMARY.contains(&pod["metadata"]["labels"][role].text("")))
}

/// Whether an operator moves the pods of a PodDisruptionBudget itself when their node is cordoned, as CloudNativePG
/// does with a primary that has a replica.
pub fn is_operator_managed_pdb(cx: &mut Investigation<'_>, budget: &Value) -> bool {
    let is_owned = operators::has_custom_owner(budget);
    let is_for_primary = budget.pairs("/spec/selector/matchLabels").iter().any(|it| PRIMARY.contains(&it.1));
    budget.int("/status/currentHealthy") >= budget.int("/status/expectedPods").max(1)
        && (is_owned || budget.has("/spec/selector/matchLabels/cnpg.io~1cluster"))
        && is_for_primary
        && related::owner(cx, budget).is_none_or(|owner| owner.at("/spec/instances") != 1)
}
