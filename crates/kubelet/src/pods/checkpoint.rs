//! What the next kubelet must know of a pod's life, and can learn neither from the runtime nor from an API server that was away.
//!
//! None of it is synced, and a write that fails holds nothing up: the pod's status has to do then.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodStatus;
use podsync::{Container, Reason, pod as spec};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::pods::entry::{Entry, is_final};
use crate::records::{self, Record};

/// The newest instance of a container, by its name.
#[derive(Deserialize, Serialize)]
struct Seen(Container);

impl Record for Seen {
    const FOLDER: &str = "instances";
}

/// How far the pod has come.
#[derive(Deserialize, Serialize)]
enum Course {
    /// Why, and with how many seconds of grace. A container that leaves politely has not succeeded.
    Evicted(Reason, i64),
    /// Its last status; of a static pod, whose source has none, also those before.
    Reached(Box<PodStatus>),
}

impl Record for Course {
    const FOLDER: &str = "end";
}

const COURSE: &str = "pod";

fn jot(ctx: &Context, uid: &str, name: &str, record: &impl Record) {
    if let Err(error) = records::jot(&ctx.settings.pod_dir(uid), name, record) {
        tracing::warn!(error, pod = uid, "failed to checkpoint pod state");
    }
}

/// For [`podsync::Memory::seen`].
pub fn instances(ctx: &Context, uid: &str) -> BTreeMap<String, Container> {
    records::of_pod(&ctx.settings.pod_dir(uid)).into_iter().map(|(name, Seen(instance))| (name, instance)).collect()
}

pub fn keep_instances(ctx: &Context, uid: &str, news: Vec<Container>) {
    news.into_iter().for_each(|instance| jot(ctx, uid, &instance.name.clone(), &Seen(instance)));
}

/// Before the first signal. A static pod gets another try from the next kubelet.
pub fn keep_eviction(ctx: &Context, entry: &Entry, why: &Reason, grace_seconds: i64) {
    if !spec::is_static(&entry.desired().pod) {
        jot(ctx, &entry.uid, COURSE, &Course::Evicted(why.clone(), grace_seconds));
    }
}

/// Of a pod that is to run. It tells when a static pod has begun, and which of its probes have passed.
pub fn keep_progress(ctx: &Context, entry: &Entry, status: &PodStatus) {
    if spec::is_static(&entry.desired().pod) && !is_final(status) {
        jot(ctx, &entry.uid, COURSE, &Course::Reached(Box::new(status.clone())));
    }
}

/// When all else has gone from the pod's directory. A static pod that the node would not bear gets another try.
pub fn keep_outcome(ctx: &Context, entry: &Entry, status: &PodStatus) {
    let desired = entry.desired();
    let was_borne = *entry.is_admitted.lock() != Some(false) && entry.eviction().is_none();
    if !desired.removed && (was_borne || !spec::is_static(&desired.pod)) {
        jot(ctx, &entry.uid, COURSE, &Course::Reached(Box::new(status.clone())));
    }
}

/// Before the pod's worker begins.
pub fn resume(ctx: &Context, entry: &Entry) {
    match records::read(&ctx.settings.pod_dir(&entry.uid), COURSE) {
        Some(Course::Evicted(why, grace_seconds)) => entry.evict(why, grace_seconds),
        Some(Course::Reached(status)) => entry.has_reached(*status),
        None => {}
    }
}

/// Of a pod that is forgotten. What stays is swept later.
pub fn discard(ctx: &Context, uid: &str) {
    if let Err(error) = records::remove_all::<Course>(&ctx.settings.pod_dir(uid)) {
        tracing::debug!(%error, pod = uid, "failed to remove pod checkpoint");
    }
}
