//! Pod templates that fit on no node, before a pod exists to show it.

use scheduling::NodeInfo;
use serde_json::{Value, json};

use crate::checks::nodes::fit;
use crate::checks::pods::snapshot;
use crate::cluster::object::{Object as _, decode};
use crate::cluster::source::NODE;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;

const MAX_NODES_SHOWN: usize = 5;

pub fn check_cron_job(cx: &mut Investigation<'_>, cron_job: &Value) {
    let spec = cron_job.at("/spec/jobTemplate/spec/template/spec");
    let is_idle = !cron_job.flag("/spec/suspend") && !cron_job.has("/status/active/0");
    // Skip a CronJob that has succeeded with this spec, because a cluster autoscaler may add a node for each run.
    let has_worked = cron_job.has("/status/lastSuccessfulTime") && cron_job.int("/metadata/generation") <= 1;
    if is_idle && !has_worked && spec.is_object() && !spec.has("/nodeName") {
        check(cx, spec);
    }
}

fn check(cx: &mut Investigation<'_>, spec: &Value) -> Option<()> {
    let pod =
        cx.or_unchecked("the pod template", snapshot::pod_info(&json!({"metadata": {}, "spec": with_requests(spec)})))?;
    let (mut may_fit, mut evidence) = (false, Vec::new());
    cx.list(NODE.within(""), &mut |node| {
        if !may_fit {
            let reasons =
                decode(&node).map(|it| fit::permanent_obstacles(&pod, &NodeInfo::new(&it))).unwrap_or_default();
            may_fit = reasons.is_empty();
            evidence
                .extend((evidence.len() < MAX_NODES_SHOWN).then(|| format!("{}: {}", node.name(), reasons.join("; "))));
        }
    })?;
    (!may_fit && !evidence.is_empty()).then(|| {
        cx.suspect(Certainty::Latent, Cause::Unschedulable, "The pod template fits on no node, even an empty one")
            .facts(evidence)
            .fix("Change the template, or add a suitable node before the next run.");
    })
}

/// Requests default to limits in pods, but not in templates.
fn with_requests(template: &Value) -> Value {
    let mut spec = template.clone();
    for list in ["containers", "initContainers"] {
        for (index, container) in template[list].items("").enumerate() {
            for (name, limit) in container.pairs("/resources/limits") {
                let request = container["resources"]["requests"][name].as_str().unwrap_or(limit);
                spec[list][index]["resources"]["requests"][name] = request.into();
            }
        }
    }
    spec
}
