//! Replaces the PVC with one that is bound to the target. Each step follows from the objects, so it can be repeated.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use api::meta;
use local_volumes::moves::{INCOMING, Move};
use serde_json::{Value, json};

use super::kubelets::Kubelets;
use super::objects::{self, checkpoint, claim_path, say, volume_path};
use super::pods;
use super::state::{self, Job};

/// Long enough for an API server to restart, and for a ResourceQuota to notice the deleted PVC.
const PATIENCE: Duration = Duration::from_secs(90);
/// If a controller keeps recreating the PVC first, its PVC is accepted: it has the data, although it names the old class.
const MAX_DELETIONS: usize = 5;

#[derive(Debug, PartialEq)]
enum Step {
    /// Reserve the target for any PVC of that name. A StatefulSet that recreates the PVC first then gets the data too.
    Reserve,
    Delete,
    Create,
    /// Let pods use the target.
    Release,
    Wait,
    Done,
    /// The PVC is bound to a PV that is no part of the move.
    Foreign,
}

fn next(state: &Move, source: &str, target: &Value, claim: Option<&Value>, insists: bool) -> Step {
    let (reserved_for, phase) = (target["spec"]["claimRef"]["uid"].as_str(), &target["status"]["phase"]);
    if meta::annotation(target, INCOMING).is_none() {
        return Step::Done;
    }
    if reserved_for.is_some() && reserved_for != claim.map(meta::uid) {
        return Step::Reserve;
    }
    let Some(claim) = claim else { return Step::Create };
    let volume = claim["spec"]["volumeName"].as_str().unwrap_or_default();
    let has_other_class = insists && claim["spec"]["storageClassName"] != state.class;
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

/// Takes a job from `Switching` to the point where pods can use the target.
pub fn run(kubelets: &Kubelets, job: &Job<'_>) -> anyhow::Result<()> {
    say(&format!("{}: replacing the PVC", job.key));
    let (mut last_error, mut deletions) = (None, 0);
    let switched = objects::wait(PATIENCE, "the new PVC to be bound", || {
        loop {
            let step = advance(kubelets, job, deletions < MAX_DELETIONS).map_err(|error| {
                if last_error.is_none() && !state::is_conflict(&error) {
                    say(&format!("warning: {error:#}; retrying"));
                }
                last_error = Some(error);
            });
            match step {
                Ok(Step::Done) => return Ok(Some(())),
                Ok(Step::Foreign) => bail!("a PVC of that name is bound to another PersistentVolume; delete it"),
                // A deleted PVC is recreated without delay, before a controller can do so.
                Ok(Step::Delete) if deletions < MAX_DELETIONS => deletions += 1,
                Ok(Step::Release) => {}
                _ => return Ok(None),
            }
        }
    });
    switched.map_err(|error| match last_error {
        Some(cause) => anyhow!("{error}; the last error was: {cause:#}"),
        None => error,
    })
}

/// Takes one step. Unless `insists`, a PVC of any class is accepted.
fn advance(kubelets: &Kubelets, job: &Job<'_>, insists: bool) -> anyhow::Result<Step> {
    let (api, state) = (job.api, &job.state);
    let (claim_path, target_path) = (claim_path(&job.key), volume_path(&state.target));
    let (target, claim) = (api.get(&target_path)?, api.find(&claim_path)?);
    let (step, version) =
        (next(state, job.source_name(), &target, claim.as_ref(), insists), meta::resource_version(&target));
    let (wanted, uid) =
        (state.claim.as_ref().context("the move has no record of its PVC")?, claim.as_ref().map(meta::uid));
    match step {
        Step::Reserve => {
            let patch = json!({"metadata": {"resourceVersion": version}, "spec": {"claimRef": {"uid": null}}});
            api.merge(&target_path, &patch)?;
        }
        Step::Delete => {
            api.delete_uid(&claim_path, uid.unwrap_or_default())?;
            checkpoint("terminate");
            // Pods that wait for the move would keep the finalizer. None of them can have the volume mounted.
            let released = api.merge(&claim_path, &json!({"metadata": {"uid": uid, "finalizers": null}}));
            if released.is_err() && api.find(&claim_path)?.as_ref().map(meta::uid) == uid {
                released?;
            }
        }
        Step::Create => drop(api.post(claim_path.rsplit_once('/').unwrap_or_default().0, wanted)?),
        Step::Release => {
            if let Some(class) =
                claim.as_ref().map(|it| &it["spec"]["storageClassName"]).filter(|it| **it != state.class)
            {
                say(&format!(
                    "warning: a controller recreated PVC {}, which therefore still names class {class}",
                    job.key
                ));
            }
            // Otherwise this command would own all fields, and a later server-side apply would conflict.
            api.merge(&claim_path, &json!({"metadata": {"managedFields": wanted["metadata"]["managedFields"]}}))?;
            // Without this, a PVC that is deleted before its next pod starts leaves an orphaned volume.
            if let Err(error) = kubelets.call::<()>(&state.node, &state.target, "record") {
                say(&format!("warning: node {} records the new PVC only when a pod starts: {error:#}", state.node));
            }
            pods::delete_misplaced(api, &job.key, &state.node)?;
            let metadata = json!({"resourceVersion": version, "annotations": {INCOMING: null}});
            let spec = json!({"persistentVolumeReclaimPolicy": state.policy.as_deref().unwrap_or("Retain")});
            api.merge(&target_path, &json!({"metadata": metadata, "spec": spec}))?;
        }
        Step::Wait | Step::Done | Step::Foreign => return Ok(step),
    }
    checkpoint(&format!("{step:?}"));
    Ok(step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_is_reserved_before_the_pvc_goes_and_released_only_to_a_bound_one() {
        let state = serde_json::from_value(json!({"target": "new", "class": "c"})).expect("a move");
        let claim = |uid: &str, volume: &str, class: &str, phase: &str| {
            Some(json!({"metadata": {"uid": uid}, "spec": {"volumeName": volume, "storageClassName": class},
                "status": {"phase": phase}}))
        };
        let old = || claim("1", "old", "c", "Bound");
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
            (Some("3"), "Bound", claim("4", "new", "c", "Pending"), Step::Reserve),
            (None, "Available", claim("3", "other", "former", "Bound"), Step::Foreign),
        ] {
            let mut target = json!({"metadata": {"annotations": {INCOMING: "old"}}, "status": {"phase": phase},
                "spec": {"claimRef": {"uid": reserved_for}}});
            assert_eq!(next(&state, "old", &target, claim.as_ref(), true), expected, "{target} {claim:?}");
            target["metadata"] = json!({});
            assert_eq!(next(&state, "old", &target, claim.as_ref(), true), Step::Done, "pods may be using it");
        }
    }
}
