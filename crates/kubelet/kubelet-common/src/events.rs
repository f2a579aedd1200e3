//! Records and logs Events about pods, volumes and the node.

use std::sync::Arc;
use std::time::Instant;

use client::recorder::{Recorder, Type, reference};
use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod};
use parking_lot::Mutex;

use crate::log_limiter::LogLimiter;

/// The maximum length of a logged message. Probe output can be much longer.
const MAX_LOGGED_CHARS: usize = 1024;

/// Records Events, if there is an API server. Warnings and Events about the node are also logged.
#[derive(Clone, Debug)]
pub struct Events {
    recorder: Option<Recorder>,
    limiter: Arc<Mutex<LogLimiter>>,
}

impl Events {
    pub fn new(recorder: Option<Recorder>) -> Events {
        Events { recorder, limiter: Arc::default() }
    }

    /// Records an Event about any object, such as the Node, a PV or a PVC.
    pub fn record_for_object(&self, object: &ObjectReference, kind: Type, reason: &str, message: &str) {
        self.record(object, None, kind, reason, message);
    }

    /// Records an Event about the node. As upstream, the node's name is used as its UID.
    pub fn record_for_node(&self, name: &str, kind: Type, reason: &str, message: &str) {
        let mut node = Node::default();
        node.metadata.name = Some(name.to_owned());
        node.metadata.uid = Some(name.to_owned());
        self.record_for_object(&reference(&node), kind, reason, message);
    }

    pub fn pod(&self, pod: &Pod, kind: Type, reason: &str, message: &str) {
        self.record(&reference(pod), None, kind, reason, message);
    }

    /// Records an Event about one container, which its `fieldPath` identifies.
    pub fn container(&self, pod: &Pod, name: &str, kind: Type, reason: &str, message: &str) {
        let mut object = reference(pod);
        object.field_path = Some(field_path(pod, name));
        self.record(&object, Some(name), kind, reason, message);
    }

    /// Logs a container failure for which no Event is recorded, with the same format and rate limit as logged Events.
    pub fn log_failure(&self, pod: &Pod, container: &str, reason: &str, message: &str) {
        self.log(&reference(pod), Some(container), Type::Warning, reason, message);
    }

    fn record(&self, object: &ObjectReference, container: Option<&str>, kind: Type, reason: &str, message: &str) {
        tracing::debug!(pod = object.name.as_deref(), ?kind, reason, message, "recording event");
        if kind == Type::Warning || object.namespace.is_none() {
            self.log(object, container, kind, reason, message);
        }
        if let Some(recorder) = &self.recorder {
            recorder.event(object, kind, reason, message);
        }
    }

    fn log(&self, object: &ObjectReference, container: Option<&str>, kind: Type, reason: &str, message: &str) {
        let [name, uid] = [&object.name, &object.uid].map(|field| field.as_deref().unwrap_or_default());
        // The message's first word is part of the rate limit key. It separates failures that share a reason, such as
        // those of liveness and readiness probes.
        let topic = message.split(' ').next().unwrap_or_default();
        let subject = format!("{uid}/{}/{reason}/{topic:.32}", container.unwrap_or_default());
        let Some(skipped) = self.limiter.lock().admit(subject, Instant::now()) else { return };
        let repeated = (skipped > 0).then_some(skipped);
        let detail = String::from_iter(message.trim_end().chars().take(MAX_LOGGED_CHARS));
        let is_pv = object.kind.as_deref() == Some("PersistentVolume");
        match (object.namespace.as_ref().map(|namespace| format!("{namespace}/{name}")), kind) {
            (Some(pvc), _) if object.kind.as_deref() == Some("PersistentVolumeClaim") => {
                tracing::warn!(pvc, reason, detail, repeated, "volume warning");
            }
            (Some(pod), _) => tracing::warn!(pod, container, reason, detail, uid, repeated, "pod warning"),
            (None, Type::Warning) if is_pv => tracing::warn!(pv = name, reason, detail, repeated, "volume warning"),
            (None, Type::Normal) if is_pv => tracing::info!(pv = name, reason, detail, repeated, "volume event"),
            (None, Type::Warning) => tracing::warn!(node = name, reason, detail, repeated, "node warning"),
            (None, Type::Normal) => tracing::info!(node = name, reason, detail, repeated, "node event"),
        }
    }
}

fn field_path(pod: &Pod, name: &str) -> String {
    let list = if podsync::pod::init_containers(pod).iter().any(|c| c.name == name) {
        "initContainers"
    } else if podsync::pod::containers(pod).iter().any(|c| c.name == name) {
        "containers"
    } else {
        "ephemeralContainers"
    };
    format!("spec.{list}{{{name}}}")
}
