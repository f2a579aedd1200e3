//! PodGroupProtection keeps a PodGroup from being deleted while it has pods. PodGroupWorkloadExists requires its
//! template to exist. https://kubernetes.io/docs/concepts/workloads/podgroup-api/lifecycle/

use api::{ApiError, meta};
use apiserver_model::object::add_finalizer;
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

fn is_new_group(a: &Attributes<'_>) -> bool {
    a.operation == Operation::Create && a.subresource.is_empty() && a.kind.is("scheduling.k8s.io", "podgroups")
}

/// Adds the protection finalizer to a new PodGroup.
pub async fn admit(a: &Attributes<'_>, group: &mut Value) -> Result<(), ApiError> {
    if is_new_group(a) {
        add_finalizer(group, "scheduling.k8s.io/podgroup-protection");
    }
    Ok(())
}

/// Requires the Workload and template of a new PodGroup to exist.
pub async fn validate(a: &Attributes<'_>, group: &Value) -> Result<(), ApiError> {
    let reference = is_new_group(a).then(|| group.pointer("/spec/podGroupTemplateRef/workload")).flatten();
    let Some(reference) = reference.filter(|reference| reference.is_object()) else { return Ok(()) };
    let [name, template] =
        ["workloadName", "podGroupTemplateName"].map(|of| reference[of].as_str().unwrap_or_default());
    // The Workload may just have been created through another server.
    a.listers.caches().wait_until_fresh().await?;
    let key = format!("{}/{name}", meta::namespace(group));
    let why = match a.listers.caches().get("workloads").and_then(|all| all.get(&key)).map(|found| found.value()) {
        None => format!("Workload {name:?} not found"),
        Some(workload) if meta::is_deleting(&workload) => format!("Workload {name:?} is being deleted"),
        Some(workload) if has_template(&workload, template) => return Ok(()),
        Some(_) => format!("PodGroupTemplate {template:?} not found in Workload {name:?}"),
    };
    Err(a.forbidden(meta::name_or_prefix(group), &why))
}

fn has_template(workload: &Value, template: &str) -> bool {
    workload["spec"]["podGroupTemplates"].as_array().into_iter().flatten().any(|own| own["name"] == template)
}
