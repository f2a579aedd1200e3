//! PodGroupProtection: a PodGroup is held while it has pods. PodGroupWorkloadExists: the template that it is made from is there.
//! https://kubernetes.io/docs/concepts/workloads/podgroup-api/lifecycle/

use api::{ApiError, meta};
use serde_json::Value;

use super::storage_protection::hold;
use super::{Attributes, Operation};

fn is_new_group(a: &Attributes<'_>) -> bool {
    a.operation == Operation::Create && a.subresource.is_empty() && a.kind.is("scheduling.k8s.io", "podgroups")
}

pub fn protect(a: &Attributes<'_>, group: &mut Value) {
    if is_new_group(a) {
        hold(group, "scheduling.k8s.io/podgroup-protection");
    }
}

pub async fn check(a: &Attributes<'_>, group: &Value) -> Result<(), ApiError> {
    let reference = is_new_group(a).then(|| group.pointer("/spec/podGroupTemplateRef/workload")).flatten();
    let Some(reference) = reference.filter(|reference| reference.is_object()) else { return Ok(()) };
    let [name, template] =
        ["workloadName", "podGroupTemplateName"].map(|of| reference[of].as_str().unwrap_or_default());
    // It may have been made a moment ago, through another server.
    a.api.caches.fresh().await?;
    let key = format!("{}/{name}", meta::namespace(group));
    let why = match a.api.caches.get("workloads").and_then(|all| all.get(&key)).map(|found| found.value()) {
        None => format!("Workload {name:?} not found"),
        Some(workload) if meta::is_deleting(&workload) => format!("Workload {name:?} is being deleted"),
        Some(workload) if has(&workload, template) => return Ok(()),
        Some(_) => format!("PodGroupTemplate {template:?} not found in Workload {name:?}"),
    };
    Err(a.refuse(meta::name_or_prefix(group), &why))
}

fn has(workload: &Value, template: &str) -> bool {
    workload["spec"]["podGroupTemplates"].as_array().into_iter().flatten().any(|own| own["name"] == template)
}
