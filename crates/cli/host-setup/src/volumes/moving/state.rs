//! The transitions of one move. Each is a compare-and-swap on the source PV.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::PersistentVolume;
use local_volumes::moves::{self, MOVE, Move, Phase};
use serde_json::{Value, json};

use super::manifests;
use super::objects::{self, checkpoint, claim_key, claim_path, decode, find, say, volume_path};
use crate::rest::Api;
use crate::volumes::VOLUMES;

/// How long the controller manager may take to act.
pub const CONTROLLER_PATIENCE: Duration = Duration::from_secs(60);
/// A write is repeated this often if the PV controller changes the PV meanwhile.
const ATTEMPTS: usize = 10;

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
pub fn unfinished<'a>(api: &'a Api, keys: &BTreeSet<String>) -> anyhow::Result<Vec<Job<'a>>> {
    let mut jobs = Vec::new();
    for source in objects::list::<PersistentVolume>(api, VOLUMES)? {
        let (Some(key), Some(state)) = (claim_key(&source).filter(|key| keys.contains(key)), Move::of(&source)) else {
            continue;
        };
        let state =
            state.with_context(|| format!("a PersistentVolume of PVC {key} has an invalid annotation {MOVE}"))?;
        jobs.extend((state.phase != Phase::Moved).then_some(Job { api, key, source, state, target: None }));
    }
    Ok(jobs)
}

/// Has nodes delete the partial copies of these PVCs whose source PV is gone, and returns their names.
pub fn discard_abandoned(api: &Api, keys: &BTreeSet<String>) -> anyhow::Result<Vec<String>> {
    let (volumes, mut names) = (objects::list::<PersistentVolume>(api, VOLUMES)?, Vec::new());
    for target in volumes.iter().filter(|volume| claim_key(volume).is_some_and(|key| keys.contains(&key))) {
        let source = target.metadata.annotations.as_ref().and_then(|all| all.get(moves::INCOMING));
        let is_abandoned = source.is_some() && volumes.iter().all(|it| it.metadata.name.as_ref() != source);
        // A copy that is reserved for its PVC is complete, and may be the only one.
        if let Some(name) =
            target.metadata.name.clone().filter(|_| is_abandoned && moves::reserved_name(target).is_none())
        {
            let metadata = json!({"resourceVersion": target.metadata.resource_version});
            api.merge(
                &volume_path(&name),
                &json!({"metadata": metadata, "spec": {"persistentVolumeReclaimPolicy": "Delete"}}),
            )?;
            names.push(name);
        }
    }
    Ok(names)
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
    fn write(&mut self, state: Option<Move>, spec: &Value) -> anyhow::Result<()> {
        let path = volume_path(self.source_name());
        let read = |volume: &PersistentVolume| (volume.metadata.uid.clone(), Move::of(volume).and_then(Result::ok));
        let text = state.as_ref().map(|state| json!(state).to_string());
        for attempt in 1.. {
            let live: PersistentVolume = decode(&self.api.get(&path)?)?;
            ensure!(read(&live) == read(&self.source), "another command has taken over the move");
            let metadata = json!({"resourceVersion": live.metadata.resource_version, "annotations": {MOVE: text}});
            match self.api.merge(&path, &json!({"metadata": metadata, "spec": spec})) {
                Err(error) if is_conflict(&error) && attempt < ATTEMPTS => continue,
                written => self.source = decode(&written?)?,
            }
            break;
        }
        self.state = state.unwrap_or_else(|| self.state.clone());
        checkpoint("state");
        Ok(())
    }

    fn enter(&mut self, phase: Phase) -> anyhow::Result<()> {
        let mut state = self.state.clone();
        state.phase = phase;
        self.write(Some(state), &json!({}))
    }

    /// Starts the move or takes it over, and creates its target PV.
    pub fn begin(&mut self) -> anyhow::Result<()> {
        self.state.run = uuid::Uuid::new_v4().to_string();
        self.enter(Phase::Copying)?;
        let path = volume_path(&self.state.target);
        if self.api.find(&path)?.is_none() {
            self.api.post(VOLUMES, &json!(self.target))?;
            checkpoint("target");
        }
        // This also shows that the controller manager runs, which the switch depends on.
        objects::wait(CONTROLLER_PATIENCE, "kube-controller-manager to see the new PersistentVolume", || {
            Ok((self.api.get(&path)?["status"]["phase"] == "Released").then_some(()))
        })
    }

    /// Keeps new pods from starting.
    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.enter(Phase::Paused)
    }

    /// Lets pods start on the source again.
    pub fn resume(&mut self) -> anyhow::Result<()> {
        let resumed = self.enter(Phase::Copying);
        resumed.inspect_err(|error| say(&format!("warning: pods of PVC {} stay paused: {error:#}", self.key)))
    }

    /// Decides for the copy. The same write sets `Retain`, so that deleting the PVC cannot delete the source.
    pub fn commit(&mut self) -> anyhow::Result<()> {
        let claim = self.api.find(&claim_path(&self.key))?.unwrap_or_default();
        let uid = api::volumes::claim_ref(&self.source).and_then(|of| of.uid.as_deref());
        ensure!(uid == Some(api::meta::uid(&claim)) && !api::meta::is_deleting(&claim), "the PVC was deleted");
        let target = self.api.get(&volume_path(&self.state.target))?;
        let is_kept = target["spec"]["persistentVolumeReclaimPolicy"] == "Retain" && !api::meta::is_deleting(&target);
        ensure!(is_kept, "the new PersistentVolume {} is being deleted", self.state.target);
        let (mut state, source) = (self.state.clone(), self.api.get(&volume_path(self.source_name()))?);
        state.policy = source["spec"]["persistentVolumeReclaimPolicy"].as_str().map(str::to_owned);
        (state.phase, state.claim) = (Phase::Switching, Some(manifests::claim(&claim, &self.state)));
        self.write(Some(state), &json!({"persistentVolumeReclaimPolicy": "Retain"}))
    }

    /// Marks the source as a stale copy, and has its node delete it on request.
    pub fn retire(&mut self, delete: bool) -> anyhow::Result<()> {
        let mut state = self.state.clone();
        (state.phase, state.claim) = (Phase::Moved, None);
        self.write(Some(state), &if delete { json!({"persistentVolumeReclaimPolicy": "Delete"}) } else { json!({}) })
    }

    /// Has the target's node delete the partial copy, and forgets the move.
    pub fn abort(&mut self) -> anyhow::Result<()> {
        self.enter(Phase::Aborting)?;
        let path = volume_path(&self.state.target);
        if find::<PersistentVolume>(self.api, &path)?.is_some_and(|target| moves::is_incoming(&target)) {
            let deleted = self.api.merge(&path, &json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}));
            deleted.context("failed to discard the partial copy")?;
            checkpoint("discard");
        }
        self.write(None, &json!({}))
    }
}
