//! The transitions of one move. Each is a compare-and-swap on the source PV.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use host_setup::rest::Api;
use k8s_openapi::api::core::v1::PersistentVolume;
use local_volumes::moves::{self, DEADLINE, MOVE, Move, Phase, TAKEN_OVER_MESSAGE};
use serde_json::{Value, json};

use super::manifests;
use crate::inventory::PV_API_PATH;
use crate::objects::{self, claim_key, claim_path, decode, find, step_finished, volume_path};

/// How long the controller manager may take to act.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(60);
/// A write is repeated this often if the PV controller changes the PV meanwhile.
const MAX_CONFLICT_ATTEMPTS: usize = 10;
/// Several heartbeats fit in [`moves::TAKEOVER_AFTER`].
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The move of one PVC.
pub struct Job<'a> {
    pub api: &'a Api,
    /// The PVC, as `NAMESPACE/NAME`.
    pub key: String,
    /// The source PV, with the annotation that this run last read or wrote.
    pub source: PersistentVolume,
    pub state: Move,
    /// The PV to create, if it does not exist.
    pub target: Option<PersistentVolume>,
}

/// Returns the moves of these PVCs that an earlier run did not finish.
pub fn unfinished_moves<'a>(api: &'a Api, keys: &BTreeSet<String>) -> anyhow::Result<Vec<Job<'a>>> {
    let mut jobs = Vec::new();
    for source in objects::list::<PersistentVolume>(api, PV_API_PATH)? {
        let (Some(key), Some(state)) = (claim_key(&source).filter(|key| keys.contains(key)), Move::of(&source)) else {
            continue;
        };
        let state =
            state.with_context(|| format!("a PersistentVolume of PVC {key} has an invalid annotation {MOVE}"))?;
        jobs.extend((state.phase != Phase::Moved).then_some(Job { api, key, source, state, target: None }));
    }
    Ok(jobs)
}

/// Turns the partial copies of these PVCs whose source PV is gone into orphans. Returns the name and a message for each.
pub fn orphan_abandoned_copies(api: &Api, keys: &BTreeSet<String>) -> anyhow::Result<Vec<(String, String)>> {
    let (volumes, mut kept) = (objects::list::<PersistentVolume>(api, PV_API_PATH)?, Vec::new());
    for target in volumes.iter().filter(|volume| claim_key(volume).is_some_and(|key| keys.contains(&key))) {
        let source = target.metadata.annotations.as_ref().and_then(|all| all.get(moves::MOVE_SOURCE_ANNOTATION));
        let is_abandoned = source.is_some() && volumes.iter().all(|it| it.metadata.name.as_ref() != source);
        // A copy that is reserved for its PVC is complete, and keeps its PV.
        if is_abandoned && moves::reserved_pvc_name(target).is_none() && target.metadata.deletion_timestamp.is_none() {
            kept.push((target.metadata.name.clone().unwrap_or_default(), orphan_target_pv(api, target, "it is gone")?));
        }
    }
    Ok(kept)
}

/// Deletes a target's PV but not its data, which may be all that is left. `why` is the problem with its source.
fn orphan_target_pv(api: &Api, target: &PersistentVolume, why: &str) -> anyhow::Result<String> {
    let name = target.metadata.name.as_deref().unwrap_or_default();
    api.delete_uid(&volume_path(name), target.metadata.uid.as_deref().unwrap_or_default())?;
    Ok(format!(
        "Kept the copy {name} on node {} as an orphan, because its source could not be confirmed: {why}\nThe copy may \
         be incomplete. On that node, `volumes adopt {name}` uses it, and `volumes remove {name}` deletes it.",
        local_volumes::node_name(target).unwrap_or_default()
    ))
}

/// Runs `work`, and meanwhile keeps the PV controller from taking over the moves of these source PVs.
pub fn with_heartbeat<T>(api: &Api, sources: &[String], work: impl FnOnce() -> T) -> T {
    let (running, stopped) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while stopped.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // If these fail for long, the controller takes over, and this run's next transition fails.
                let patch = json!({"metadata": {"annotations": {DEADLINE: null}}});
                sources.iter().for_each(|name| drop(api.merge(&volume_path(name), &patch)));
            }
        });
        let _running = running;
        work()
    })
}

/// Commits the moves of a group, so that all of them are finished if the first is.
pub fn commit_together(jobs: &mut [Job<'_>]) -> anyhow::Result<()> {
    if let [leader, others @ ..] = jobs {
        others.iter_mut().try_for_each(|job| job.commit_with_leader(leader.source_name()))?;
    }
    jobs.iter_mut().try_for_each(Job::commit)
}

pub fn is_conflict(error: &anyhow::Error) -> bool {
    error.to_string().contains(": 409 Conflict")
}

impl Job<'_> {
    pub fn source_name(&self) -> &str {
        self.source.metadata.name.as_deref().unwrap_or_default()
    }

    pub fn source_node(&self) -> &str {
        local_volumes::node_name(&self.source).unwrap_or_default()
    }

    /// Replaces the annotation, or removes it for `None`, unless another run has changed it. `spec` is a patch.
    fn write_state(&mut self, state: Option<Move>, spec: &Value) -> anyhow::Result<()> {
        let path = volume_path(self.source_name());
        let read = |volume: &PersistentVolume| (volume.metadata.uid.clone(), Move::of(volume).and_then(Result::ok));
        let text = state.as_ref().map(|state| json!(state).to_string());
        for attempt in 1.. {
            let live: PersistentVolume = decode(&self.api.get(&path)?)?;
            ensure!(read(&live) == read(&self.source), TAKEN_OVER_MESSAGE);
            let metadata = json!({"resourceVersion": live.metadata.resource_version, 
                "annotations": {MOVE: text, DEADLINE: null}});
            match self.api.merge(&path, &json!({"metadata": metadata, "spec": spec})) {
                Err(error) if is_conflict(&error) && attempt < MAX_CONFLICT_ATTEMPTS => continue,
                written => self.source = decode(&written?)?,
            }
            break;
        }
        self.state = state.unwrap_or_else(|| self.state.clone());
        step_finished("state");
        Ok(())
    }

    fn set_phase(&mut self, phase: Phase) -> anyhow::Result<()> {
        self.write_state(Some(self.state.with_phase(phase)), &json!({}))
    }

    /// Starts the move or takes it over, and creates its target PV.
    pub fn begin(&mut self, run: &str) -> anyhow::Result<()> {
        run.clone_into(&mut self.state.run);
        self.set_phase(Phase::Copying)?;
        let path = volume_path(&self.state.target);
        if self.api.find(&path)?.is_none() {
            self.api.post(PV_API_PATH, &json!(self.target))?;
            step_finished("target");
        }
        // This also shows that the controller manager runs, which the switch depends on.
        objects::wait(CONTROLLER_TIMEOUT, "kube-controller-manager to see the new PersistentVolume", || {
            Ok((self.api.get(&path)?["status"]["phase"] == "Released").then_some(()))
        })
    }

    /// Keeps new pods from starting.
    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.set_phase(Phase::Paused)
    }

    /// Lets pods start on the source again.
    pub fn resume(&mut self) -> anyhow::Result<()> {
        self.set_phase(Phase::Copying)
    }

    /// Checks that the PVC and the target are still there, and returns the state with the new PVC.
    fn verified_state(&self) -> anyhow::Result<Move> {
        let claim = self.api.find(&claim_path(&self.key))?.unwrap_or_default();
        let uid = api::volumes::claim_ref(&self.source).and_then(|of| of.uid.as_deref());
        ensure!(uid == Some(api::meta::uid(&claim)) && !api::meta::is_deleting(&claim), "the PVC was deleted");
        let target = self.api.get(&volume_path(&self.state.target))?;
        let is_kept = target["spec"]["persistentVolumeReclaimPolicy"] == "Retain" && !api::meta::is_deleting(&target);
        ensure!(is_kept, "the new PersistentVolume {} is being deleted", self.state.target);
        let mut state = self.state.with_phase(Phase::Paused);
        state.claim = Some(manifests::replacement_pvc(&claim, &self.state));
        Ok(state)
    }

    /// Marks this copy as verified, and makes it commit when the move of the source PV `leader` does.
    fn commit_with_leader(&mut self, leader: &str) -> anyhow::Result<()> {
        let mut state = self.verified_state()?;
        state.follows = Some(leader.to_owned());
        self.write_state(Some(state), &json!({}))
    }

    /// Commits the move to the copy. The same write sets `Retain`, so that deleting the PVC cannot delete the source.
    pub fn commit(&mut self) -> anyhow::Result<()> {
        let (mut state, source) = (self.verified_state()?, self.api.get(&volume_path(self.source_name()))?);
        state.policy = source["spec"]["persistentVolumeReclaimPolicy"].as_str().map(str::to_owned);
        state.phase = Phase::Switching;
        self.write_state(Some(state), &json!({"persistentVolumeReclaimPolicy": "Retain"}))?;
        step_finished("commit");
        Ok(())
    }

    /// Marks the source as a stale copy, and has its node delete it on request.
    pub fn retire_source(&mut self, delete: bool) -> anyhow::Result<()> {
        let live: PersistentVolume = decode(&self.api.get(&volume_path(self.source_name()))?)?;
        let retired = self.state.with_phase(Phase::Moved);
        // The PV controller may have finished the move meanwhile.
        if Move::of(&live).and_then(Result::ok).as_ref() == Some(&retired) {
            self.source = live;
        }
        self.write_state(
            Some(retired),
            &if delete { json!({"persistentVolumeReclaimPolicy": "Delete"}) } else { json!({}) },
        )
    }

    /// Whether the source still belongs to its PVC. Otherwise its node may have deleted it, or be about to.
    pub fn has_claim(&self) -> anyhow::Result<bool> {
        Ok(objects::bound_pvc_and_pv(self.api, &self.key)?.is_some_and(|(claim, volume)| {
            claim.metadata.deletion_timestamp.is_none() && volume.metadata.uid == self.source.metadata.uid
        }))
    }

    /// Fails unless the source is bound, and its node confirms that it has the current data.
    fn confirm_source(&self) -> anyhow::Result<()> {
        ensure!(self.has_claim()?, "its PVC was deleted");
        objects::refresh_node_record(self.api, self.source_node(), self.source_name())
    }

    /// Forgets the move, and has the target's node delete the partial copy. If the target `may_have_data` and the source
    /// cannot be confirmed, the copy is kept, and a message is returned.
    pub fn abort(&mut self, may_have_data: bool) -> anyhow::Result<Option<String>> {
        self.set_phase(Phase::Aborting)?;
        let (path, mut kept) = (volume_path(&self.state.target), None);
        if let Some(target) = find::<PersistentVolume>(self.api, &path)?.filter(moves::is_move_target) {
            let is_retained = json!(target.spec)["persistentVolumeReclaimPolicy"] == "Retain";
            if may_have_data
                && is_retained
                && let Err(error) = self.confirm_source()
            {
                kept = Some(orphan_target_pv(self.api, &target, &format!("{error:#}"))?);
            } else if target.metadata.deletion_timestamp.is_none() {
                let deleted = self.api.merge(&path, &json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}));
                deleted.context("failed to discard the partial copy")?;
            }
            step_finished("discard");
        }
        self.write_state(None, &json!({})).map(|()| kept)
    }
}
