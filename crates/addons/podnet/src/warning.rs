//! Reports a lasting problem of this node in the log and as an Event.

use std::time::{Duration, Instant};

use client::recorder::{Recorder, Type};
use k8s_openapi::api::core::v1::ObjectReference;

/// A lasting problem is reported again at this interval, before its Event expires.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10 * 60);

pub struct NodeWarning {
    recorder: Recorder,
    node: ObjectReference,
    reason: &'static str,
    reported: Option<(String, Instant)>,
}

impl NodeWarning {
    pub fn new(recorder: &Recorder, node_name: &str, reason: &'static str) -> Self {
        // As in the kubelet's Events, the name stands for the UID. `kubectl events --for` selects by API version too.
        let (kind, name) = (Some("Node".to_owned()), Some(node_name.to_owned()));
        let api_version = Some("v1".to_owned());
        let node = ObjectReference { api_version, kind, uid: name.clone(), name, ..ObjectReference::default() };
        Self { recorder: recorder.clone(), node, reason, reported: None }
    }

    /// Reports `problem` unless it was reported recently. `None` means that it is resolved.
    pub fn set(&mut self, problem: Option<String>) {
        self.reported.take_if(|(message, at)| problem.as_ref() != Some(message) || at.elapsed() >= REPEAT_INTERVAL);
        if let (Some(message), None) = (problem, &self.reported) {
            tracing::warn!(reason = self.reason, "{message}");
            self.recorder.event(&self.node, Type::Warning, self.reason, &message);
            self.reported = Some((message, Instant::now()));
        }
    }
}
