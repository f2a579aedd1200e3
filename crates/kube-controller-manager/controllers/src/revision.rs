//! ControllerRevisions: the history of templates that DaemonSets and StatefulSets keep.
//!
//! A revision's data is a patch of the template, which `kubectl rollout undo` applies unchanged. Revisions with equal
//! data are the same, so returning to an earlier template gives its revision the highest number.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use serde_json::{Value, json};

use crate::meta::{Meta, Object, controller_reference};
use crate::plan::Op;
use crate::selector::Labels;
use crate::{hash, template};

pub const HASH_LABEL: &str = "controller-revision-hash";

/// The revision for a template, and the write that creates or renumbers it, if needed.
pub struct EnsuredRevision {
    pub revision: ControllerRevision,
    pub op: Option<Op>,
}

fn template_data(template: &PodTemplateSpec) -> Value {
    let mut template = codec::to_value(template).expect("a template has string keys only");
    template["$patch"] = Value::from("replace");
    json!({"spec": {"template": template}})
}

pub fn number(revision: &ControllerRevision) -> i64 {
    revision.revision.unwrap_or_default()
}

/// Decodes a revision's pod template.
pub(crate) fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let mut template = revision.data.0.get("spec")?.get("template")?.clone();
    template.as_object_mut()?.remove("$patch");
    codec::from_value(&template).ok()
}

/// Finds or creates the revision of `template`, and gives it the highest number. Returns `None` on a name collision:
/// the caller then increments the collision count and retries.
pub fn ensure<O: Object>(
    owner: &O,
    template: &PodTemplateSpec,
    history: &[Arc<ControllerRevision>],
    collision_count: Option<i32>,
    name_taken: &dyn Fn(&str) -> bool,
) -> Option<EnsuredRevision> {
    let data = template_data(template);
    let newest = history.iter().filter_map(|revision| revision.revision).max().unwrap_or_default();
    let wanted = template::canonical(data.clone());
    let equal = history
        .iter()
        .filter(|revision| has_same_data(&revision.data.0, &data, &wanted))
        .max_by_key(|revision| revision.revision);
    // A default added by a newer release must not restart a StatefulSet's pods.
    let equal = equal.or_else(|| {
        let last = history.iter().find(|revision| O::KIND == "StatefulSet" && number(revision) == newest)?;
        let mut stored = template_of(last)?;
        registry::defaults::template::template(&mut stored);
        template::same(&stored, template).then_some(last)
    });
    if let Some(found) = equal {
        let mut revision = (**found).clone();
        let op = (number(&revision) < newest).then(|| {
            revision.revision = Some(newest.saturating_add(1));
            Op::update(&revision)
        });
        return Some(EnsuredRevision { revision, op });
    }
    let revision = new_revision(owner, template, data, newest.saturating_add(1), collision_count);
    if name_taken(revision.name()) {
        return None;
    }
    let op = Some(Op::create(&revision));
    Some(EnsuredRevision { revision, op })
}

fn has_same_data(stored: &Value, data: &Value, canonical: &Value) -> bool {
    stored == data || template::canonical(stored.clone()) == *canonical
}

fn new_revision<O: Object>(
    owner: &O,
    template: &PodTemplateSpec,
    data: Value,
    number: i64,
    collision_count: Option<i32>,
) -> ControllerRevision {
    let hash = hash::compute(&data, collision_count);
    let mut labels: Labels = template.metadata.as_ref().and_then(|meta| meta.labels.clone()).unwrap_or_default();
    let label = if O::KIND == "StatefulSet" { "controller.kubernetes.io/hash" } else { HASH_LABEL };
    labels.insert(label.into(), hash.clone());
    ControllerRevision {
        metadata: ObjectMeta {
            name: Some(format!("{}-{hash}", owner.name())),
            namespace: owner.meta().namespace.clone(),
            labels: Some(labels),
            annotations: owner.meta().annotations.clone(),
            owner_references: Some(vec![controller_reference(owner)]),
            ..ObjectMeta::default()
        },
        data: RawExtension(data),
        revision: Some(number),
    }
}

/// Deletes the oldest revisions beyond the limit, except the `live` ones. A negative limit keeps all.
pub fn prune_history(
    history: &[Arc<ControllerRevision>],
    live: &dyn Fn(&ControllerRevision) -> bool,
    limit: i32,
) -> Vec<Op> {
    let mut unused: Vec<&Arc<ControllerRevision>> = history.iter().filter(|revision| !live(revision)).collect();
    unused.sort_by_key(|revision| revision.revision);
    let surplus = unused.len().saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
    unused.into_iter().take(surplus).map(|revision| Op::delete(revision.as_ref())).collect()
}

/// Returns the `controller-revision-hash` label that the pods of a revision have.
pub(crate) fn hash_of(revision: &ControllerRevision) -> &str {
    revision.label(HASH_LABEL).unwrap_or_default()
}
