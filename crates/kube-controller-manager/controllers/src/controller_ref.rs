//! Adoption and release of objects, like upstream's `ControllerRefManager`. A controller adopts orphans that match its
//! selector, and releases objects that no longer do.

use std::sync::Arc;

use serde_json::json;

use crate::meta::{Meta, Object, controller_reference};
use crate::plan::{Guard, Op, PatchType, Target};
use crate::pods::TRACKING_FINALIZER;
use crate::selector::Labels;

/// The objects that belong to the owner, and the patches that adopt or release objects.
pub struct ClaimedObjects<T> {
    pub owned: Vec<Arc<T>>,
    pub ops: Vec<Op>,
}

/// Claims `candidates` for `owner`. Objects being adopted already count, so that a controller never creates a
/// replacement for something it is about to own.
pub fn claim<O: Object, T: Object>(
    owner: &O,
    candidates: &[Arc<T>],
    matches: impl Fn(Option<&Labels>) -> bool,
) -> ClaimedObjects<T> {
    let mut found = ClaimedObjects { owned: Vec::new(), ops: Vec::new() };
    for candidate in candidates {
        let matching = matches(candidate.meta().labels.as_ref());
        match candidate.controller() {
            Some(reference) if reference.uid != owner.uid() => {}
            Some(_) if matching => found.owned.push(candidate.clone()),
            Some(_) if !owner.deleting() => found.ops.push(release(owner, candidate.as_ref())),
            Some(_) => {}
            None if matching && !owner.deleting() && !candidate.deleting() => {
                found.ops.push(adopt(owner, candidate.as_ref()));
                found.owned.push(candidate.clone());
            }
            None => {}
        }
    }
    found
}

fn adopt<O: Object, T: Object>(owner: &O, object: &T) -> Op {
    let mut patch = json!({"metadata": {"uid": object.meta().uid, "ownerReferences": [controller_reference(owner)]}});
    if O::KIND == "Job" {
        // With a stale cache, a repeated adoption would add the finalizer again, and the pod would be counted twice.
        patch["metadata"]["resourceVersion"] = json!(object.meta().resource_version);
        patch["metadata"]["finalizers"] = json!([TRACKING_FINALIZER]);
    }
    Op::patch(Target::of(object), PatchType::Strategic, patch)
        .guarded(Guard::Alive { target: Target::of(owner), uid: owner.uid().to_owned() })
}

fn release<O: Object, T: Object>(owner: &O, object: &T) -> Op {
    let mut patch = json!({"metadata": {
        "uid": object.meta().uid,
        "ownerReferences": [{"$patch": "delete", "uid": owner.uid()}],
    }});
    if object.meta().finalizers.iter().flatten().any(|finalizer| finalizer == TRACKING_FINALIZER) {
        // No Job will count a released pod, so nothing else would remove the finalizer.
        patch["metadata"]["$deleteFromPrimitiveList/finalizers"] = json!([TRACKING_FINALIZER]);
    }
    Op::patch(Target::of(object), PatchType::Strategic, patch)
}
