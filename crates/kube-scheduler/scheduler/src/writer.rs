//! Sends the scheduler's API requests: conditions, evictions and events. Pods are bound in `binding_cycle`.

mod devices;
mod groups;

use std::collections::HashMap;

use api::volumes::{BY_CONTROLLER, SELECTED_NODE};
use client::Recorder;
use client::rate::RateLimiter;
use client::recorder::{Action, Type};
use jiff::Timestamp;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::core::{Request, request};
use scheduling::PodInfo;
use scheduling::post_filter::Nomination;
use serde_json::{Value, json};

use crate::extender::Extenders;
use crate::report::Report;
use crate::volumes::VolumeSelection;

/// The longest note that events.k8s.io accepts.
const MAX_EVENT_NOTE: usize = 1024;

pub struct Writer {
    pub(crate) client: kube::Client,
    recorders: HashMap<Box<str>, Recorder>,
    rate: Option<RateLimiter>,
    pub extenders: Extenders,
}

/// The result of a binding.
#[derive(Debug, PartialEq, Eq)]
pub enum BindResult {
    Bound,
    /// The pod was deleted or is already bound, so there is nothing to retry.
    Gone,
    Failed,
}

impl Writer {
    pub fn new<'a>(client: kube::Client, schedulers: impl Iterator<Item = &'a str>, rate: Option<RateLimiter>) -> Self {
        let recorder =
            |name| Recorder::new(client.clone(), name, Some(&format!("{name}-{}", daemon::flags::host_name())));
        let recorders = schedulers.map(|name| (name.into(), recorder(name))).collect();
        let extenders = Extenders::none(client.clone());
        Writer { client, recorders, rate, extenders }
    }

    pub(crate) fn pods(&self, pod: &PodInfo) -> Api<core::Pod> {
        Api::namespaced(self.client.clone(), &pod.namespace)
    }

    /// Sends a request about a pod without decoding the response.
    async fn send(
        &self,
        pod: &PodInfo,
        build: impl FnOnce(Request) -> Result<http::Request<Vec<u8>>, request::Error>,
    ) -> kube::Result<()> {
        let request = build(Request::new(self.pods(pod).resource_url())).map_err(kube::Error::BuildRequest)?;
        self.client.request_text(request).await.map(drop)
    }

    /// Waits for the client rate limit, if there is one.
    pub(crate) async fn throttle(&self) {
        if let Some(rate) = &self.rate {
            rate.acquire().await;
        }
    }

    pub(crate) fn event(&self, scheduler: &PodInfo, about: &PodInfo, kind: Type, reason: &str, note: String) {
        if let Some(recorder) = self.recorders.get(&scheduler.scheduler_name) {
            let (action, related) = match reason {
                "Scheduled" => ("Binding", None),
                "Preempted" => ("Preempting", Some(reference(scheduler))),
                _ => ("Scheduling", None),
            };
            recorder.event_with_action(
                &reference(about),
                kind,
                reason,
                truncate_note(note),
                Some(Action { action, related }),
            );
        }
    }

    /// Publishes the node of a pod that waits to be bound, so that no autoscaler removes it or adds another (KEP-5278).
    async fn set_nominated_node(&self, pod: &PodInfo, node: &str) {
        if *pod.nominated_node != *node {
            self.patch_status(pod, json!({"nominatedNodeName": node})).await;
        }
    }

    /// Sets `claimRef` on the chosen PVs, and the selected node on the PVCs that need provisioning.
    pub(crate) async fn bind_volumes(&self, selection: &VolumeSelection) -> Result<(), String> {
        for (_, volume) in &selection.volumes {
            let core::PersistentVolume { metadata, spec, .. } = &**volume;
            let (name, claim) =
                (metadata.name.as_deref().unwrap_or_default(), spec.as_ref().map(|spec| &spec.claim_ref));
            let metadata = json!({"resourceVersion": metadata.resource_version, "annotations": {BY_CONTROLLER: "yes"}});
            let patch = Patch::Merge(json!({"metadata": metadata, "spec": {"claimRef": claim}}));
            self.throttle().await;
            let volumes = Api::<core::PersistentVolume>::all(self.client.clone());
            if let Err(error) = volumes.patch(name, &PatchParams::default(), &patch).await {
                tracing::warn!(
                    pod = selection.pod.key(), volume = name, %error,
                    "failed to set claimRef on PersistentVolume"
                );
                return Err(error_message(&error));
            }
        }
        let claims = Api::<core::PersistentVolumeClaim>::namespaced(self.client.clone(), &selection.pod.namespace);
        for (claim, version) in selection.claims.iter().zip(&selection.versions) {
            let metadata = json!({"resourceVersion": version, "annotations": {SELECTED_NODE: &*selection.node}});
            let patch = Patch::Merge(json!({"metadata": metadata}));
            self.throttle().await;
            if let Err(error) = claims.patch(claim, &PatchParams::default(), &patch).await {
                tracing::warn!(pod = selection.pod.key(), %claim, %error, "failed to set selected node on PVC");
                return Err(error_message(&error));
            }
        }
        self.set_nominated_node(&selection.pod, &selection.node).await;
        Ok(())
    }

    /// Reports a failed attempt, evicts its victims, and clears the nominated node of the pods that lose theirs.
    ///
    /// Returns false if an eviction failed.
    pub async fn report_failure(&self, report: &Report) -> bool {
        let (pod, mut evicted) = (&report.pod, true);
        self.event(pod, pod, Type::Warning, "FailedScheduling", report.message.clone());
        for victim in &report.victims {
            if let Nomination::Set(node) = &report.nomination {
                evicted &= self.evict(pod, victim, node).await;
            }
        }
        for demoted in &report.demoted {
            self.patch_status(demoted, json!({"nominatedNodeName": null})).await;
        }
        if let Some(patch) = unschedulable_patch(report, Timestamp::now()) {
            self.patch_status(pod, patch).await;
        }
        evicted
    }

    /// Marks the victim with DisruptionTarget and deletes it. Returns false if that must be retried.
    async fn evict(&self, preemptor: &PodInfo, victim: &PodInfo, node: &str) -> bool {
        if victim.terminating {
            return true;
        }
        let message = format!("{}: preempting to accommodate a higher priority pod", preemptor.scheduler_name);
        let condition = json!({
            "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler", "message": message,
            "lastTransitionTime": Time(Timestamp::now()), "observedGeneration": victim.generation,
        });
        // A Job's pod failure policy needs the condition to tell preemption from a failure of the workload.
        if !self.patch_status(victim, json!({"conditions": [condition]})).await {
            return false;
        }
        self.throttle().await;
        let preconditions = Preconditions { uid: Some(victim.uid.to_string()), resource_version: None };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        match self.send(victim, |pods| pods.delete(&victim.name, &params)).await {
            Ok(_) => {
                let note = format!("Preempted by pod {} on node {node}", preemptor.uid);
                self.event(preemptor, victim, Type::Normal, "Preempted", note);
                tracing::info!(pod = victim.key(), by = preemptor.key(), node, "preempted pod");
            }
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            Err(error) => {
                tracing::warn!(pod = victim.key(), %error, "failed to preempt pod");
                return false;
            }
        }
        true
    }

    /// Returns false if the patch must be retried. The UID protects a newer pod of the same name.
    async fn patch_status(&self, pod: &PodInfo, status: Value) -> bool {
        self.throttle().await;
        let patch = json!({"metadata": {"uid": &*pod.uid}, "status": status});
        let result = self
            .send(pod, |pods| {
                pods.patch_subresource("status", &pod.name, &PatchParams::default(), &Patch::Strategic(patch))
            })
            .await;
        match result {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) || client::is_replaced(&status) => {}
            Err(error) => {
                tracing::warn!(pod = pod.key(), %error, "failed to update pod status");
                return false;
            }
        }
        true
    }
}

pub(crate) fn error_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

/// Returns the status patch for a pod that was not scheduled, or `None` if its status is up to date.
fn unschedulable_patch(report: &Report, now: Timestamp) -> Option<Value> {
    let pod = &report.pod;
    let nomination = match &report.nomination {
        Nomination::Set(node) if **node != *pod.nominated_node => Some(json!(&**node)),
        Nomination::Clear if !pod.nominated_node.is_empty() => Some(Value::Null),
        _ => None,
    };
    let existing = pod.waiting.as_ref().filter(|w| *w.reason == *report.reason && *w.message == *report.message);
    if existing.is_some() && nomination.is_none() {
        return None;
    }
    let mut condition = json!({
        "type": "PodScheduled", "status": "False", "reason": report.reason, "message": report.message,
        "lastProbeTime": null,
        "lastTransitionTime": Time(pod.waiting.as_ref().and_then(|w| w.since).unwrap_or(now)),
    });
    if let Some(generation) = pod.generation {
        condition["observedGeneration"] = json!(generation);
    }
    let mut status = json!({"conditions": [condition]});
    if let Some(node) = nomination {
        status["nominatedNodeName"] = node;
    }
    Some(status)
}

fn reference(pod: &PodInfo) -> core::ObjectReference {
    core::ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("Pod".into()),
        namespace: Some(pod.namespace.to_string()),
        name: Some(pod.name.to_string()),
        uid: Some(pod.uid.to_string()),
        ..core::ObjectReference::default()
    }
}

fn truncate_note(mut note: String) -> String {
    const ELLIPSIS: &str = " ...";
    if note.len() > MAX_EVENT_NOTE {
        note.truncate(note.floor_char_boundary(MAX_EVENT_NOTE - ELLIPSIS.len()));
        note += ELLIPSIS;
    }
    note
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use scheduling::pod::UnscheduledCondition;

    fn report(pod: PodInfo, nomination: Nomination) -> Report {
        let (pod, message) = (Arc::new(pod), "0/1 nodes are available: 1 Insufficient cpu.".into());
        Report { nomination, ..Report::new(pod, "Unschedulable", message) }
    }

    fn existing() -> Option<Box<UnscheduledCondition>> {
        let message = "0/1 nodes are available: 1 Insufficient cpu.".into();
        Some(Box::new(UnscheduledCondition {
            reason: "Unschedulable".into(),
            message,
            since: Some(Timestamp::UNIX_EPOCH),
        }))
    }

    #[test]
    fn an_unchanged_condition_is_not_patched() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a time");
        let patch = unschedulable_patch(&report(PodInfo::default(), Nomination::Keep), now).expect("something new");
        assert_eq!(patch["conditions"][0]["lastTransitionTime"], "2026-01-01T00:00:00Z");
        let known = || PodInfo { waiting: existing(), ..PodInfo::default() };
        assert_eq!(unschedulable_patch(&report(known(), Nomination::Keep), now), None);
        assert_eq!(unschedulable_patch(&report(known(), Nomination::Clear), now), None);
        let patch = unschedulable_patch(&report(known(), Nomination::Set("n".into())), now).expect("a nomination");
        assert_eq!(patch["nominatedNodeName"], "n");
        // The condition stays false, so its `lastTransitionTime` does not change.
        assert_eq!(patch["conditions"][0]["lastTransitionTime"], "1970-01-01T00:00:00Z");
        let nominated = PodInfo { nominated_node: "n".into(), ..known() };
        let patch = unschedulable_patch(&report(nominated, Nomination::Clear), now).expect("a change");
        assert!(patch.as_object().is_some_and(|p| p.contains_key("nominatedNodeName")), "{patch}");
    }

    #[test]
    fn long_notes_are_cut() {
        let note = truncate_note("é".repeat(MAX_EVENT_NOTE));
        assert!(note.len() <= MAX_EVENT_NOTE && note.ends_with("é ..."), "{}", note.len());
        assert_eq!(truncate_note("short".into()), "short");
    }
}
