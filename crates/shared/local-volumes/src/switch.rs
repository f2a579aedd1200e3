//! The steps that replace the PVC of a move with one that is bound to the target.
//!
//! Each follows from the objects, and is written with a precondition on them. The command and the PV controller can
//! therefore repeat a step, or take steps at the same time.

use api::meta;
use serde_json::Value;

use crate::moves::{MOVE_SOURCE_ANNOTATION, Move};

/// Annotation of the new PVC, with the name of the target. It is set before the target is released, so that a
/// delayed `volumes move` cannot delete a PVC that is in use.
pub const ACCEPTED: &str = "local.coxswain.io/moved-to";

/// The next step of a move that is `Switching`.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Reserve the target for any PVC of that name. A StatefulSet that recreates the PVC first then gets the data too.
    Reserve,
    /// Delete the PVC, unless it has changed, and remove its finalizers.
    Delete,
    /// Create the PVC.
    Create,
    /// Mark the PVC as [`ACCEPTED`], and let pods use the target.
    Release,
    /// Wait for the PV controller to bind the PVC.
    Wait,
    /// Pods may be using the target.
    Done,
    /// The PVC is bound to a PV that is no part of the move.
    Foreign,
}

/// Returns the next step. Unless `requires_class`, a PVC of any class is accepted.
pub fn next(state: &Move, source: &str, target: &Value, claim: Option<&Value>, requires_class: bool) -> Step {
    let (reserved_for, phase) = (target["spec"]["claimRef"]["uid"].as_str(), &target["status"]["phase"]);
    if meta::annotation(target, MOVE_SOURCE_ANNOTATION).is_none() {
        return Step::Done;
    }
    if reserved_for.is_some() && reserved_for != claim.map(meta::uid) {
        return Step::Reserve;
    }
    let Some(claim) = claim else { return Step::Create };
    let volume = claim["spec"]["volumeName"].as_str().unwrap_or_default();
    let is_accepted = meta::annotation(claim, ACCEPTED) == Some(&state.target);
    let has_other_class = requires_class && !is_accepted && claim["spec"]["storageClassName"] != state.class;
    if ![source, &state.target, ""].contains(&volume) {
        Step::Foreign
    } else if volume == source || meta::is_deleting(claim) || has_other_class {
        // The phase shows that the controller knows of the reservation, and so will not provision an empty volume.
        if phase == "Released" { Step::Wait } else { Step::Delete }
    } else if reserved_for.is_some() && phase == "Bound" && claim["status"]["phase"] == "Bound" {
        Step::Release
    } else {
        Step::Wait
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_target_is_reserved_before_the_pvc_goes_and_released_only_to_a_bound_one() {
        let state = serde_json::from_value(json!({"target": "new", "class": "c"})).expect("a move");
        let claim = |uid: &str, volume: &str, class: &str, phase: &str| {
            Some(json!({"metadata": {"uid": uid}, "spec": {"volumeName": volume, "storageClassName": class},
                "status": {"phase": phase}}))
        };
        let old = || claim("1", "old", "c", "Bound");
        let mut accepted = claim("3", "new", "former", "Bound");
        accepted.iter_mut().for_each(|claim| claim["metadata"]["annotations"] = json!({ACCEPTED: "new"}));
        for (reserved_for, phase, claim, expected) in [
            (Some("none"), "Released", old(), Step::Reserve),
            (Some("none"), "Released", None, Step::Reserve),
            (None, "Released", old(), Step::Wait),
            (None, "Available", old(), Step::Delete),
            (None, "Available", None, Step::Create),
            (None, "Available", claim("2", "new", "c", "Pending"), Step::Wait),
            (Some("2"), "Bound", claim("2", "new", "c", "Pending"), Step::Wait),
            (Some("2"), "Bound", claim("2", "new", "c", "Bound"), Step::Release),
            // A StatefulSet was faster.
            (None, "Available", claim("3", "", "c", "Pending"), Step::Wait),
            (Some("3"), "Bound", claim("3", "new", "former", "Bound"), Step::Delete),
            (Some("3"), "Bound", accepted, Step::Release),
            (Some("3"), "Bound", claim("4", "new", "c", "Pending"), Step::Reserve),
            (None, "Available", claim("3", "other", "former", "Bound"), Step::Foreign),
        ] {
            let mut target = json!({"metadata": {"annotations": {MOVE_SOURCE_ANNOTATION: "old"}}, "status": {"phase": phase},
                "spec": {"claimRef": {"uid": reserved_for}}});
            assert_eq!(next(&state, "old", &target, claim.as_ref(), true), expected, "{target} {claim:?}");
            target["metadata"] = json!({});
            assert_eq!(next(&state, "old", &target, claim.as_ref(), true), Step::Done, "pods may be using it");
        }
    }
}
