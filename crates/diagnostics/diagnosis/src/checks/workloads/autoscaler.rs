//! HorizontalPodAutoscalers.

use serde_json::Value;

use crate::checks::custom::conditions;
use crate::cluster::object::Object as _;
use crate::cluster::source::{DEPLOYMENT, HPA, REPLICA_SET, STATEFUL_SET};
use crate::cluster::table::Key;
use crate::evidence::investigation::Investigation;
use crate::evidence::missing;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

pub fn autoscalers_of(cx: &mut Investigation<'_>, workload: &Value) -> Vec<Value> {
    let scales = |it: &Value| {
        it.at("/spec/scaleTargetRef/kind") == &workload["kind"]
            && it.text("/spec/scaleTargetRef/name") == workload.name()
    };
    cx.select_by(HPA.within(workload.namespace()), &[Key::Uses(workload.name())], &scales).unwrap_or_default()
}

pub fn check(cx: &mut Investigation<'_>, autoscaler: &Value) {
    if cx.optional(|cx| check_target(cx, autoscaler)) {
        return;
    }
    conditions::check(cx, autoscaler);
    // Deliberate scaling limits are reported only if the user named the autoscaler.
    let is_target = cx.is_requested_object();
    let (name, most) = (autoscaler.name(), autoscaler.int("/spec/maxReplicas"));
    for (direction, certainty) in [("scaleUp", Certainty::Latent), ("scaleDown", Certainty::Advice)] {
        if autoscaler.at("/spec/behavior")[direction]["selectPolicy"] == "Disabled"
            && (is_target || direction == "scaleUp")
        {
            cx.suspect(
                certainty,
                Cause::Misconfigured,
                &format!("Autoscaler {name} sets behavior.{direction}.selectPolicy: Disabled"),
            )
            .fix(match direction {
                "scaleUp" => "Remove the setting to let it scale up.",
                _ => "Remove the setting to let it scale down.",
            });
        }
    }
    let is_held = |it: &&Value| matches!(it.text("/reason"), "ScalingDisabled" | "ScaleUpLimit" | "ScaleUpStabilized");
    if let Some(condition) = autoscaler.items("/status/conditions").find(is_held).filter(|_| is_target) {
        cx.suspect(
            Certainty::Advice,
            Cause::Misconfigured,
            &format!("Autoscaler {name} is held back from adding pods"),
        )
        .fact(text::condition(condition))
        .fix("Check spec.behavior. A target with zero replicas is never scaled up.");
    }
    if let Some(condition) = autoscaler
        .condition("ScalingLimited", "True")
        .filter(|it| it["reason"] == "TooManyReplicas" && autoscaler.at("/spec/minReplicas") != most)
    {
        cx.suspect(
            Certainty::Latent,
            Cause::ResourceStarvation,
            &format!("Autoscaler {name} needs more than its maxReplicas of {most}"),
        )
        .fact(text::condition(condition))
        .fix("Raise maxReplicas or the pods' requests.");
    } else if autoscaler.at("/spec/minReplicas") == most {
        cx.note("has a fixed size: minReplicas equals maxReplicas");
    }
}

fn check_target(cx: &mut Investigation<'_>, autoscaler: &Value) -> Option<()> {
    let wanted = autoscaler.at("/spec/scaleTargetRef");
    let kind = [DEPLOYMENT, STATEFUL_SET, REPLICA_SET]
        .into_iter()
        .find(|it| wanted["kind"] == it.kind && wanted.group() == it.group)?;
    let target = missing::require(cx, Cause::MissingReference, kind, autoscaler.namespace(), wanted.text("/name"))?;
    let (reference, all) = (Reference::to(&target), autoscalers_of(cx, &target));
    if all.len() > 1 {
        let names = text::list(all.iter().map(|it| it.name()));
        cx.report(
            Cause::FieldConflict,
            &format!("HorizontalPodAutoscalers {names} all set the replicas of {reference}"),
        )
        .group_by(target.uid())
        .fix("Keep one autoscaler, and give it all the metrics.");
    }
    let pod = target.at("/spec/template/spec");
    autoscaler.items("/spec/metrics").for_each(|metric| _ = check_utilization_reachable(cx, &metric["resource"], pod));
    // A LimitRange can add the requests that the template lacks.
    if autoscaler.condition("ScalingActive", "True").is_some() {
        return None;
    }
    let certainty = autoscaler.condition("ScalingActive", "False").map_or(Certainty::Latent, |_| Certainty::Certain);
    for metric in autoscaler.items("/spec/metrics").filter(|it| it.text("/resource/target/type") == "Utilization") {
        let resource = metric.text("/resource/name");
        let lacks = |of: &&Value| ["requests", "limits"].iter().all(|field| of["resources"][field][resource].is_null());
        if let Some(container) = pod.items("/containers").find(lacks).filter(|_| lacks(&pod)) {
            let summary =
                format!("Autoscaler {} cannot compute utilization: missing request for {resource}", autoscaler.name());
            cx.suspect(certainty, Cause::Condition, &summary)
                .fact(format!("Container {} of {reference} has no {resource} request", container.text("/name")))
                .blame([reference.clone()])
                .fix(&format!("Set resources.requests.{resource} in every container."));
        }
    }
    Some(())
}

/// Reports a utilization target that the pods cannot exceed because of their limits.
fn check_utilization_reachable(cx: &mut Investigation<'_>, metric: &Value, pod: &Value) -> Option<()> {
    let resource = metric["name"].as_str()?;
    let total = |field: &str| {
        pod.items("/containers").map(|it| it["resources"][field][resource].quantity("")).sum::<Option<f64>>()
    };
    let limit = total("limits")?;
    let share = metric
        .quantity("/target/averageUtilization")
        .map(|percent| percent / 100.0 * total("requests").unwrap_or(limit));
    if share.or(metric.quantity("/target/averageValue"))? >= limit {
        cx.suspect(
            Certainty::Latent,
            Cause::Misconfigured,
            &format!("The pods' {resource} limit keeps them from exceeding the autoscaler's target"),
        )
        .fact(format!("Target: {}", metric["target"]))
        .fix("Lower the target, or raise the limit.");
    }
    Some(())
}
