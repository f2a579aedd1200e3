//! Rollouts that are stuck because the surge pod needs resources that the old pods use, and `maxUnavailable` is 0.

use controllers::meta::{Rounding, scaled_value};
use serde_json::{Value, json};

use crate::checks::nodes::fit;
use crate::checks::pods::snapshot;
use crate::cluster::object::{Object as _, containers, decode};
use crate::cluster::source::{DEPLOYMENT, NODE, POD, REPLICA_SET};
use crate::evidence::investigation::Investigation;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

/// Corrects the advice of the finding at `index`, which is about the pod or ReplicaSet `object`.
pub fn correct_advice(cx: &mut Investigation<'_>, object: &Value, index: usize) -> Option<()> {
    let problem = &cx.findings[index];
    let (cause, error) = (problem.cause, problem.evidence.first()?);
    let is_shortage = match cause {
        Cause::Unschedulable => !problem.meta.is_effect,
        Cause::Quota => is_within_quota(error) == Some(true),
        _ => error.contains("Multi-Attach error"),
    };
    let reference = Reference::workload(object).filter(|it| is_shortage && it.kind == "Deployment")?;
    let deployment = cx.get(DEPLOYMENT, &reference.namespace, &reference.name).found().filter(waits_for_surge)?;
    let selector = deployment.selector().to_string();
    let is_active = |set: &Value| set.is_owned_by(&deployment) && set.int("/spec/replicas") > 0;
    let sets = cx.select(REPLICA_SET.within(object.namespace()).labels(&selector), &is_active)?;
    let (new, old): (Vec<_>, Vec<_>) =
        sets.iter().partition(|set| set.name() == object.name() || object.is_owned_by(set));
    let (new, old) = (new.first()?, old.first().filter(|_| old.len() == 1)?);
    if scheduling_fields(new) != scheduling_fields(old) || (cause != Cause::Quota && !can_replace(cx, new, old)?) {
        return None;
    }
    let wanted = deployment.int("/spec/replicas");
    let effect = if wanted == 1 { "its only pod stops" } else { "an old pod stops" };
    let place = format!("in spec.strategy.rollingUpdate of {reference}, so that {effect} first");
    let problem = &mut cx.findings[index];
    problem
        .fact(format!("maxUnavailable comes to 0 of {}, so no old pod stops", text::count(wanted as usize, "replica")));
    if cause == Cause::Quota {
        problem.fix(&format!("Raise the quota by one pod, or set maxUnavailable: 1 {place}."));
    } else {
        problem.summary = "The rollout is stuck: the new pod can run only in the place of an old one".to_owned();
        problem.fix(&format!("Set maxUnavailable: 1 {place}.")).next(reference.kubectl("describe"));
    }
    Some(())
}

/// Whether the existing pods fit in the quota, according to an error such as `used: pods=2, limited: pods=2`.
fn is_within_quota(error: &str) -> Option<bool> {
    let (used, limited) = error.split_once(" used: ")?.1.split_once(", limited: ")?;
    let amount = |item: &str| json!(item.split_once('=')?.1.trim()).quantity("");
    Some(used.split(',').zip(limited.split(',')).all(|(used, limit)| amount(used) <= amount(limit)))
}

fn waits_for_surge(deployment: &Value) -> bool {
    let wanted = deployment.int("/spec/replicas");
    let limit = decode(deployment.at("/spec/strategy/rollingUpdate/maxUnavailable"));
    limit.is_ok_and(|limit| scaled_value(&limit, wanted as i32, Rounding::Down) == 0)
        && deployment.int("/status/availableReplicas") >= wanted
        && deployment.int("/status/updatedReplicas") < deployment.int("/status/replicas")
}

/// Returns the fields of a ReplicaSet's template that affect scheduling or quota.
fn scheduling_fields(set: &Value) -> Vec<&Value> {
    let template = set.at("/spec/template");
    let placement = ["affinity", "topologySpreadConstraints", "resources"].map(|field| &template["spec"][field]);
    let claims = template.items("/spec/volumes").filter_map(|volume| volume.get("persistentVolumeClaim"));
    let ports = containers(template).flat_map(|it| it.items("/ports")).filter_map(|port| port.get("hostPort"));
    containers(template).map(|it| &it["resources"]).chain(placement).chain(claims).chain(ports).collect()
}

/// Whether the nodes of the old pods accept new ones.
fn can_replace(cx: &mut Investigation<'_>, new: &Value, old: &Value) -> Option<bool> {
    let info = snapshot::pod_info(&json!({"metadata": {}, "spec": new.at("/spec/template/spec")})).ok()?;
    let selector = old.selector().to_string();
    let pods = cx.select(POD.within(old.namespace()).labels(&selector), &|it| it.is_owned_by(old) && it.is_ready())?;
    for pod in &pods {
        let node = cx.get(NODE, "", pod.text("/spec/nodeName")).found()?;
        let node = scheduling::NodeInfo::new(&decode(&node).ok()?);
        if node.unschedulable || fit::label_and_taint_reasons(&info, &node) != Default::default() {
            return Some(false);
        }
    }
    Some(!pods.is_empty())
}
