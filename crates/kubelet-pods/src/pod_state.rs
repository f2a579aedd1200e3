//! What the next kubelet must know of a pod's life, and can learn neither from the runtime nor from an API server that was away.
//!
//! None of it is synced, and a write that fails holds nothing up: the pod's status has to do then.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodStatus;
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_config::settings::Settings;
use podsync::{Container, Reason, pod as spec};
use serde::{Deserialize, Serialize};

use crate::entry::{Entry, is_final};

/// The newest instance of a container, by its name.
#[derive(Deserialize, Serialize)]
struct LastInstance(Container);

impl Checkpoint for LastInstance {
    const FOLDER: &str = "instances";
}

/// How far the pod has come.
#[derive(Deserialize, Serialize)]
enum PodState {
    /// Why, and with how many seconds of grace. A container that leaves politely has not succeeded.
    Evicted(Reason, i64),
    /// Its last status; of a static pod, whose source has none, also those before.
    Reached(Box<PodStatus>),
}

impl Checkpoint for PodState {
    const FOLDER: &str = "end";
}

const COURSE: &str = "pod";

fn jot(settings: &Settings, uid: &str, name: &str, record: &impl Checkpoint) {
    if let Err(error) = checkpoint::jot(&settings.pod_dir(uid), name, record) {
        tracing::warn!(error, pod = uid, "failed to checkpoint pod state");
    }
}

/// For [`podsync::Memory::seen`].
pub fn instances(settings: &Settings, uid: &str) -> BTreeMap<String, Container> {
    checkpoint::of_pod(&settings.pod_dir(uid))
        .into_iter()
        .map(|(name, LastInstance(instance))| (name, instance))
        .collect()
}

pub fn keep_instances(settings: &Settings, uid: &str, news: Vec<Container>) {
    news.into_iter().for_each(|instance| jot(settings, uid, &instance.name.clone(), &LastInstance(instance)));
}

/// Before the first signal. A static pod gets another try from the next kubelet.
pub fn keep_eviction(settings: &Settings, entry: &Entry, why: &Reason, grace_seconds: i64) {
    if !spec::is_static(&entry.desired().pod) {
        jot(settings, &entry.uid, COURSE, &PodState::Evicted(why.clone(), grace_seconds));
    }
}

/// Of a pod that is to run. It tells when a static pod has begun, and which of its probes have passed.
pub fn keep_progress(settings: &Settings, entry: &Entry, status: &PodStatus) {
    if spec::is_static(&entry.desired().pod) && !is_final(status) {
        jot(settings, &entry.uid, COURSE, &PodState::Reached(Box::new(status.clone())));
    }
}

/// When all else has gone from the pod's directory. A static pod that the node would not bear gets another try.
pub fn keep_outcome(settings: &Settings, entry: &Entry, status: &PodStatus) {
    let desired = entry.desired();
    let was_borne = *entry.is_admitted.lock() != Some(false) && entry.eviction().is_none();
    if !desired.removed && (was_borne || !spec::is_static(&desired.pod)) {
        jot(settings, &entry.uid, COURSE, &PodState::Reached(Box::new(status.clone())));
    }
}

/// Before the pod's worker begins.
pub fn resume(settings: &Settings, entry: &Entry) {
    match checkpoint::read(&settings.pod_dir(&entry.uid), COURSE) {
        Some(PodState::Evicted(why, grace_seconds)) => entry.evict(why, grace_seconds),
        Some(PodState::Reached(status)) => entry.has_reached(*status),
        None => {}
    }
}

/// Of a pod that is forgotten. What stays is swept later.
pub fn discard(settings: &Settings, uid: &str) {
    if let Err(error) = checkpoint::remove_all::<PodState>(&settings.pod_dir(uid)) {
        tracing::debug!(%error, pod = uid, "failed to remove pod checkpoint");
    }
}
