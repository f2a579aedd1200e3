//! Replaces the PVC with one that is bound to the target, in the steps of `local_volumes::switch`.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use api::meta;
use local_volumes::moves::MOVE_SOURCE_ANNOTATION;
use local_volumes::switch::{ACCEPTED, Step, next};
use serde_json::json;

use super::pods;
use super::state::{self, Job};
use crate::objects::{self, claim_path, print_progress, step_finished, volume_path};

/// Long enough for an API server to restart, and for a ResourceQuota to notice the deleted PVC.
const TIMEOUT: Duration = Duration::from_secs(90);
/// If a controller keeps recreating the PVC first, its PVC is accepted: it has the data, although it names the old class.
const MAX_DELETIONS: usize = 5;

/// Takes a job from `Switching` to the point where pods can use the target.
pub fn run(job: &Job<'_>) -> anyhow::Result<()> {
    print_progress(&format!("{}: replacing the PVC", job.key));
    let (mut last_error, mut deletions) = (None, 0);
    let switched = objects::wait(TIMEOUT, "the new PVC to be bound", || {
        loop {
            let step = run_next_step(job, deletions < MAX_DELETIONS).map_err(|error| {
                if last_error.is_none() && !state::is_conflict(&error) {
                    print_progress(&format!("warning: {error:#}; retrying"));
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

/// Makes the source's node record that its copy is stale, so that no restore can start pods on it.
pub fn mark_source_stale(job: &Job<'_>) -> anyhow::Result<()> {
    let (node, volume, mut last_error) = (job.source_node(), job.source_name(), None);
    let is_gone = |path: &str| job.api.find(path).is_ok_and(|found| found.is_none());
    let recorded = objects::wait(TIMEOUT, &format!("node {node} to record that its copy is stale"), || {
        last_error = objects::refresh_node_record(job.api, node, volume).err();
        Ok((last_error.is_none() || is_gone(&format!("/api/v1/nodes/{node}")) || is_gone(&volume_path(volume)))
            .then_some(()))
    });
    recorded.map_err(|error| anyhow!("{error}: {:#}", last_error.unwrap_or_else(|| anyhow!("no response"))))
}

/// Takes one step. Unless `requires_class` is set, a PVC of any class is accepted.
fn run_next_step(job: &Job<'_>, requires_class: bool) -> anyhow::Result<Step> {
    let (api, state) = (job.api, &job.state);
    let (claim_path, target_path) = (claim_path(&job.key), volume_path(&state.target));
    let (target, claim) = (api.get(&target_path)?, api.find(&claim_path)?);
    let (step, version) =
        (next(state, job.source_name(), &target, claim.as_ref(), requires_class), meta::resource_version(&target));
    let (wanted, uid) =
        (state.claim.as_ref().context("the move has no record of its PVC")?, claim.as_ref().map(meta::uid));
    match step {
        Step::Reserve => {
            let patch = json!({"metadata": {"resourceVersion": version}, "spec": {"claimRef": {"uid": null}}});
            api.merge(&target_path, &patch)?;
        }
        Step::Delete => {
            api.delete_unchanged(&claim_path, claim.as_ref().context("the PVC is gone")?)?;
            step_finished("terminate");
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
                print_progress(&format!(
                    "warning: a controller recreated PVC {}, which therefore still names class {class}",
                    job.key
                ));
            }
            // Otherwise this command would own all fields, and a later server-side apply would conflict.
            let metadata = json!({"uid": uid, "managedFields": wanted["metadata"]["managedFields"],
                "annotations": {ACCEPTED: state.target}});
            api.merge(&claim_path, &json!({"metadata": metadata}))?;
            // Without this, a PVC that is deleted at once leaves an orphaned volume.
            if let Err(error) = objects::refresh_node_record(api, &state.node, &state.target) {
                print_progress(&format!("warning: node {} records the new PVC later: {error:#}", state.node));
            }
            pods::delete_misplaced(api, &job.key, &state.node)?;
            let metadata = json!({"resourceVersion": version, "annotations": {MOVE_SOURCE_ANNOTATION: null}});
            let spec = json!({"persistentVolumeReclaimPolicy": state.policy.as_deref().unwrap_or("Retain")});
            api.merge(&target_path, &json!({"metadata": metadata, "spec": spec}))?;
        }
        Step::Wait | Step::Done | Step::Foreign => return Ok(step),
    }
    step_finished(&format!("{step:?}"));
    Ok(step)
}
