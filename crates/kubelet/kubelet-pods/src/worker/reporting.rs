//! Publishes a pod's status, and records the events and metrics of its changes.

use std::collections::BTreeMap;

use client::recorder::Type;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kubelet_devices::dra;
use podsync::{Plan, PodRuntime, Reason, pod as spec, transitions};
use tokio::sync::watch;

use super::Worker;
use crate::{pod_state, status_manager};

/// The last status and events that a worker reported, kept to avoid repeating them.
pub(super) struct LastReported {
    /// The channel to the task that writes the status to the API server.
    pub status: watch::Sender<Option<PodStatus>>,
    /// The UID of the Pod object, or mirror pod, that the status was published for.
    target_uid: Option<String>,
    /// The back-off of the last event, by container name.
    pub back_offs: BTreeMap<String, Reason>,
    /// The sandbox ID of the last `SandboxChanged` event.
    lost_sandbox: Option<String>,
    /// The sandbox ID of the last event about a lost pod IP.
    pub stale_sandbox: Option<String>,
}

impl LastReported {
    pub fn new(status: watch::Sender<Option<PodStatus>>) -> Self {
        Self { status, target_uid: None, back_offs: BTreeMap::new(), lost_sandbox: None, stale_sandbox: None }
    }
}

impl Worker {
    pub(super) fn report_transitions(&self, pod: &Pod, runtime: &PodRuntime, new: &PodStatus, plan: &Plan) {
        let Some(old) = &pod.status else { return };
        for (kind, exit) in transitions::terminations(old, new) {
            let reason = exit.reason.as_deref().unwrap_or_default();
            self.deps.metrics().record_termination(kind, exit.exit_code, reason);
            let is_failure = reason == "OOMKilled" || (exit.exit_code != 0 && !self.lifecycle.is_terminating());
            let id = exit.container_id.as_deref().unwrap_or_default();
            if let Some(container) = runtime.containers.iter().find(|it| is_failure && id.ends_with(&it.id)) {
                let message = format!("Container exited with code {}", exit.exit_code);
                self.deps.events().log_failure(pod, &container.name, reason, &message);
            }
        }
        if let Some(event) = transitions::resize_event(pod, old, new).filter(|_| !plan.stops_pod) {
            self.deps.events().pod(pod, Type::Normal, &event.reason, &event.message);
        }
    }

    /// Returns the status to publish. A terminal phase frees the pod's ResourceClaims for other pods, so it is withheld
    /// until the DRA drivers have unprepared the devices.
    pub(super) fn status_to_publish(&self, status: &PodStatus) -> PodStatus {
        let is_withheld =
            spec::has_terminal_phase(status) && dra::has_checkpoints(self.deps.settings(), &self.entry.uid);
        let stored_phase =
            is_withheld.then(|| self.entry.desired().pod.status.as_ref().and_then(|it| it.phase.clone()));
        PodStatus { phase: stored_phase.unwrap_or_else(|| status.phase.clone()), ..status.clone() }
    }

    pub(super) fn publish(&mut self, status: &PodStatus) {
        let target = status_manager::api_object(&self.entry).and_then(|pod| pod.metadata.uid.clone());
        let known = self.reported.status.borrow().as_ref() == Some(status) && self.reported.target_uid == target;
        if !known || status_manager::was_overwritten(&self.entry, status) {
            if !self.lifecycle.is_terminating() {
                pod_state::save_progress(self.deps.settings(), &self.entry, status);
            }
            self.reported.target_uid = target;
            self.reported.status.send_replace(Some(status.clone()));
        }
    }

    /// Records the events of a back-off, once per back-off.
    pub(super) fn report_back_off(&mut self, pod: &Pod, name: &str, reason: &Reason) {
        if self.reported.back_offs.insert(name.to_owned(), reason.clone()).as_ref() == Some(reason) {
            return;
        }
        let events = self.deps.events();
        if reason.reason == "CrashLoopBackOff" {
            let text = format!("Back-off restarting failed container {name} in pod {}", spec::full_name(pod));
            events.container(pod, name, Type::Warning, "BackOff", &text);
        } else {
            let image = spec::container(pod, name).and_then(|c| c.image).unwrap_or_default();
            events.container(pod, name, Type::Normal, "BackOff", &format!("Back-off pulling image {image:?}"));
            events.container(pod, name, Type::Warning, "Failed", &format!("Error: {}", reason.reason));
        }
    }

    /// Records a `SandboxChanged` event, once per sandbox.
    pub(super) fn report_lost_sandbox(&mut self, pod: &Pod, id: String) {
        if self.reported.lost_sandbox.as_ref() != Some(&id) {
            let text = "Pod sandbox changed, it will be killed and re-created.";
            self.deps.events().pod(pod, Type::Normal, "SandboxChanged", text);
            self.reported.lost_sandbox = Some(id);
        }
    }
}
