//! Images that a pod got from admission, and not from its template.

use serde_json::Value;

use crate::cluster::object::{Object as _, containers};
use crate::cluster::source::MUTATING_WEBHOOKS;
use crate::custom_resources::links::Link;
use crate::custom_resources::operators;
use crate::evidence::investigation::Investigation;
use crate::evidence::related;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

/// Corrects the advice of the finding at `index`, if it is about such an image.
pub fn correct_advice(cx: &mut Investigation<'_>, pod: &Value, index: usize) -> Option<()> {
    // A pod with a later generation was edited, so its image may not come from admission.
    let problem =
        Some(&cx.findings[index]).filter(|it| it.cause == Cause::ImagePull && pod.int("/metadata/generation") <= 1)?;
    let is_failing = |it: &&Value| {
        problem.summary.contains(&format!(" {} cannot pull image {}", it.text("/name"), it.text("/image")))
    };
    let (container, is_absent) = (containers(pod).find(is_failing)?, problem.summary.contains("does not have it"));
    let link = Link::to_owner(pod)?;
    let owner = related::find(cx, &link, link.group.as_deref()?).filter(|owner| has_template_of(owner, pod))?;
    let image = container.text("/image");
    let original = containers(owner.at("/spec/template")).find(|it| it["name"] == container["name"]);
    let difference = match original.map(|it| it.text("/image")) {
        Some(original) if original == image => return None,
        Some(original) => format!("has image {original}, which admission replaced"),
        None => "lacks this container, which admission added".to_owned(),
    };
    cx.findings[index].fact(format!("The template of {} {difference}", Reference::to(&owner)));
    // If a mirror only changed the registry, the wrong name or tag comes from the template.
    if is_absent && original.is_some_and(|it| it.text("/image").rsplit('/').next() == image.rsplit('/').next()) {
        return None;
    }
    let policies = policies(cx, pod.namespace(), image.split('/').next()?);
    let source = if policies.is_empty() {
        let has_pods = |rule: &Value| rule.items("/resources").any(|it| it == "pods" || it == "*");
        let is_for_pods = |it: &Value| it.items("/webhooks").flat_map(|hook| hook.items("/rules")).any(has_pods);
        let webhooks = cx.select(MUTATING_WEBHOOKS.within(""), &is_for_pods).filter(|all| !all.is_empty());
        let names = webhooks.map(|all| text::list(all.iter().map(|it| it.name())));
        cx.findings[index].facts(names.map(|names| format!("Mutating webhooks for pods: {names}")));
        "the mutating webhook or policy".to_owned()
    } else {
        cx.findings[index].next(policies[0].kubectl("describe"));
        text::list(&policies)
    };
    let problem = &mut cx.findings[index];
    let fix = format!("Correct the image that {source} sets; only new pods get it. If it is right: {}", problem.fix);
    problem.fix(&fix).meta.fix_names_location = true;
    Some(())
}

/// Whether the pod was created from the owner's current template.
fn has_template_of(owner: &Value, pod: &Value) -> bool {
    let labels = &pod["metadata"]["labels"];
    owner.has("/spec/template/spec/containers")
        && match owner.text("/kind") {
            "ReplicaSet" if owner.has("/metadata/ownerReferences/0") => true,
            "Job" => true,
            "StatefulSet" => labels["controller-revision-hash"] == owner.text("/status/updateRevision"),
            "DaemonSet" => {
                labels["pod-template-generation"]
                    == owner.text("/metadata/annotations/deprecated.daemonset.template.generation")
            }
            _ => owner.int("/metadata/generation") == 1,
        }
}

/// The mutating policies that mention a registry.
fn policies(cx: &mut Investigation<'_>, namespace: &str, registry: &str) -> Vec<Reference> {
    let mentions = |policy: &Value| match policy.at("/spec/rules").as_array() {
        Some(rules) => rules.iter().any(|rule| rule["mutate"].to_string().contains(registry)),
        None => policy["spec"].to_string().contains(registry),
    };
    let mut found = Vec::new();
    for kind in related::custom_kinds(cx, &|it| operators::rows_with("mutator", &it.group, &it.kind).next().is_some()) {
        let query = kind.as_kind().within(if kind.namespaced { namespace } else { "" });
        found.extend(cx.select(query, &mentions).unwrap_or_default().iter().map(Reference::to));
    }
    found
}
