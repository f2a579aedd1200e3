//! Ordinals, names, and the storage of a StatefulSet's pods.

use std::ops::Range;

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::json;

use crate::meta::{Meta, controller_reference};
use crate::plan::{Op, PatchType, Target, normal, reference, warning};
use crate::pods;
use crate::revision::HASH_LABEL;

const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

pub fn ordinals(spec: &StatefulSetSpec) -> Range<i32> {
    let start = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or_default();
    start..start.saturating_add(spec.replicas.unwrap_or(1))
}

pub(crate) fn pod_name(set: &str, ordinal: i32) -> String {
    format!("{set}-{ordinal}")
}

/// Returns the ordinal if the pod's name has the form `SET-ORDINAL`.
pub fn ordinal_of(set: &str, pod: &str) -> Option<i32> {
    let digits = pod.strip_prefix(set)?.strip_prefix('-')?;
    let canonical = digits == "0" || !digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit());
    if canonical { digits.parse().ok() } else { None }
}

/// Builds the pod of an ordinal from the template of `revision`.
pub fn pod(set: &StatefulSet, template: &PodTemplateSpec, revision: &str, ordinal: i32) -> Pod {
    let name = pod_name(set.name(), ordinal);
    let mut pod = pods::from_template(template, set);
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(POD_NAME_LABEL.into(), name.clone());
    labels.insert(POD_INDEX_LABEL.into(), ordinal.to_string());
    labels.insert(HASH_LABEL.into(), revision.into());
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(name.clone());
    spec.subdomain = set.spec.service_name.clone().filter(|name| !name.is_empty());
    add_pvc_volumes(set, ordinal, spec.volumes.get_or_insert_default());
    spec.volumes = spec.volumes.take().filter(|volumes| !volumes.is_empty());
    pod.metadata.name = Some(name);
    pod
}

/// Restores the pod's name and index labels, by which Services select single pods.
pub(super) fn repair_labels(set: &StatefulSet, pod: &Pod, ordinal: i32) -> Option<Op> {
    let labels = json!({POD_NAME_LABEL: pod.name(), POD_INDEX_LABEL: ordinal.to_string()});
    (pod.label(POD_NAME_LABEL) != Some(pod.name())).then(|| {
        let patch = json!({"metadata": {"uid": pod.uid(), "labels": labels}});
        let subject = format!("update Pod {} in StatefulSet {}", pod.name(), set.name());
        Op::patch(Target::of(pod), PatchType::Merge, patch)
            .on_success(normal(&reference(set), "SuccessfulUpdate", format!("{subject} successful")))
            .on_failure(warning(&reference(set), "FailedUpdate", format!("{subject} failed error: {{error}}")))
    })
}

/// Puts a volume for each of the ordinal's PVCs first, replacing any volume with the name of a claim template.
fn add_pvc_volumes(set: &StatefulSet, ordinal: i32, volumes: &mut Vec<Volume>) {
    for template in set.spec.volume_claim_templates.iter().flatten().rev() {
        volumes.retain(|volume| volume.name != template.name());
        volumes.insert(
            0,
            Volume {
                name: template.name().to_owned(),
                persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                    claim_name: claim_name(template, set, ordinal),
                    read_only: None,
                }),
                ..Volume::default()
            },
        );
    }
}

fn claim_name(template: &PersistentVolumeClaim, set: &StatefulSet, ordinal: i32) -> String {
    format!("{}-{}-{ordinal}", template.name(), set.name())
}

/// Builds the PVCs of an ordinal. They outlive the pod, and the StatefulSet unless its retention policy deletes them.
pub fn claims(set: &StatefulSet, spec: &StatefulSetSpec, ordinal: i32) -> Vec<PersistentVolumeClaim> {
    let policy = spec.persistent_volume_claim_retention_policy.as_ref();
    let with_set = policy.and_then(|policy| policy.when_deleted.as_deref()) == Some("Delete");
    let owner = with_set.then(|| OwnerReference { controller: Some(true), ..controller_reference(set) });
    let build = |template: &PersistentVolumeClaim| {
        let mut claim = template.clone();
        claim.metadata.name = Some(claim_name(template, set, ordinal));
        claim.metadata.namespace = set.meta().namespace.clone();
        let labels = claim.metadata.labels.get_or_insert_default();
        labels.extend(spec.selector.match_labels.clone().unwrap_or_default());
        if let Some(owner) = owner.clone().filter(|_| template.controller().is_none()) {
            claim.metadata.owner_references.get_or_insert_default().push(owner);
        }
        claim.status = None;
        claim
    };
    spec.volume_claim_templates.iter().flatten().map(build).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(pod: &str, expected: Option<i32>) {
        assert_eq!(ordinal_of("web", pod), expected, "{pod}");
    }

    #[test]
    fn ordinals_in_names() {
        check("web-0", Some(0));
        check("web-12", Some(12));
        check("web-012", None);
        check("web-", None);
        check("web-a", None);
        check("web-1-2", None);
        check("webs-1", None);
        check("web--1", None);
    }
}
