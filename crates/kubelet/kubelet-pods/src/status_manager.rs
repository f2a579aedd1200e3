//! Writes a pod's latest status to the API server. Statuses that are superseded before they are written are dropped.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions};
use kubelet_common::deps::HasApi;
use podsync::conditions::RESIZE_CONDITIONS;
use podsync::pod as spec;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock;
use crate::entry::{OWN_CONDITIONS, PodEntry};

const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// How long after a spec change a loss of readiness is held back. A container that is replaced faster leaves its pod
/// Ready, as clients of upstream's kubelet expect.
const UNREADY_DELAY: Duration = Duration::from_secs(1);

/// Returns the pod's API object: the pod itself, or its mirror pod if it has one.
pub fn api_object(entry: &PodEntry) -> Option<Arc<Pod>> {
    let desired = entry.desired();
    if spec::is_static(&desired.pod) { desired.mirror } else { Some(desired.pod) }
}

/// Remembers when the spec of a Ready pod changed.
#[derive(Default)]
struct ReadinessDelay {
    /// The generation that the previous status observed, if that status was Ready.
    ready_at: Option<i64>,
    deadline: Option<Instant>,
}

impl ReadinessDelay {
    /// Returns the time until which this status waits for a newer one.
    fn hold_until(&mut self, status: &PodStatus, now: Instant) -> Option<Instant> {
        let is_ready = status.conditions.iter().flatten().any(|it| it.type_ == "Ready" && it.status == "True");
        if self.ready_at.is_some_and(|old| status.observed_generation > Some(old)) {
            self.deadline = Some(now + UNREADY_DELAY);
        }
        self.ready_at = status.observed_generation.filter(|_| is_ready);
        self.deadline.filter(|deadline| !is_ready && *deadline > now && status.phase.as_deref() == Some("Running"))
    }
}

/// Writes each new status, and retries until it is stored or replaced. Runs as long as the sender lives.
pub async fn run(deps: Arc<dyn HasApi>, entry: Arc<PodEntry>, mut states: watch::Receiver<Option<PodStatus>>) {
    let (mut pause, mut readiness_delay) = (RETRY_FIRST, ReadinessDelay::default());
    while states.changed().await.is_ok() {
        loop {
            let Some(status) = states.borrow_and_update().clone() else { break };
            let delay = readiness_delay.hold_until(&status, Instant::now());
            if let Some(deadline) = delay.filter(|_| entry.desired().pod.metadata.deletion_timestamp.is_none())
                && matches!(tokio::time::timeout_at(deadline, states.changed()).await, Ok(Ok(())))
            {
                continue;
            }
            match Box::pin(write(deps.api(), &entry, &status)).await {
                Ok(()) => break,
                Err(error) => {
                    tracing::warn!(%error, pod = entry.uid, "failed to update pod status");
                    tokio::time::sleep(pause.mul_f64(0.5 + clock::jitter())).await;
                    if states.has_changed().is_err() {
                        return;
                    }
                    pause = (pause * 2).min(RETRY_MAX);
                }
            }
        }
        pause = RETRY_FIRST;
    }
}

/// Writes the status, unless the pod was deleted or replaced by one with the same name.
pub async fn write(api: Option<&kube::Client>, entry: &PodEntry, status: &PodStatus) -> kube::Result<()> {
    let _guard = entry.status_write.lock().await;
    let (Some(client), Some(pod)) = (api, api_object(entry)) else { return Ok(()) };
    // If a deleted pod exists again after a store restore, this status does not describe it.
    if entry.desired().removed && !spec::is_static(&pod) {
        return Ok(());
    }
    let api: Api<Pod> = Api::namespaced(client.clone(), spec::namespace(&pod));
    // Read the pod first, because writing its status would hide a store restore that the informer has not seen yet.
    if let Some(tracked) = entry.sandbox.get().filter(|_| !entry.sandbox.is_stale()) {
        let stored = api.get_opt(spec::name(&pod)).await?;
        if tracked.is_unknown_to_api(&entry.desired().pod, stored.as_ref()) {
            // The worker sends another status, without the address.
            entry.sandbox.set_stale(&tracked);
            entry.wake();
            return Ok(());
        }
    }
    let first = {
        let written = entry.written.lock();
        let newer = written.as_ref().filter(|(_, at)| *at > resource_version(&pod)).map(|(status, _)| status);
        newer.or(pod.status.as_ref()).and_then(|stored| podsync::status::with_unreported_exits(&pod, stored, status))
    };
    if let Some(first) = first.map(Box::new) {
        send(&api, entry, &pod, &first).await?;
    }
    send(&api, entry, &pod, status).await
}

async fn send(api: &Api<Pod>, entry: &PodEntry, pod: &Pod, status: &PodStatus) -> kube::Result<()> {
    let patch = Patch::Strategic(patch(pod, status));
    match api.patch_status(spec::name(pod), &PatchParams::default(), &patch).await {
        Ok(stored) => {
            entry.sandbox.confirm_reported(&stored);
            // If the server changed the status while storing it, it is not treated as overwritten, which would repeat
            // the write forever.
            let is_unchanged = !status_differs(&stored, status);
            *entry.written.lock() = is_unchanged.then(|| (status.clone(), resource_version(&stored)));
            Ok(())
        }
        // An invalid status is not retried, because it would be refused again.
        Err(kube::Error::Api(refusal)) if refusal.code == 422 && !client::is_replaced(&refusal) => {
            tracing::warn!(pod = entry.uid, refusal.message, "API server rejected pod status as invalid");
            Ok(())
        }
        Err(kube::Error::Api(refusal)) if matches!(refusal.code, 404 | 409 | 422) => {
            tracing::debug!(pod = entry.uid, refusal.message, "skipped pod status update: pod not found or changed");
            Ok(())
        }
        other => other.map(drop),
    }
}

fn resource_version(pod: &Pod) -> u64 {
    pod.metadata.resource_version.as_deref().and_then(|v| v.parse().ok()).unwrap_or_default()
}

/// Lets [`was_overwritten`] notice a store restore, which takes a pod from version `old` back to the older `new`.
pub(crate) fn handle_store_restore(entry: &PodEntry, old: &Pod, new: &Pod) {
    if resource_version(new) < resource_version(old)
        && let Some((_, written_at)) = &mut *entry.written.lock()
    {
        *written_at = 0;
    }
}

/// Returns whether another client has changed the status that the kubelet wrote.
pub fn was_overwritten(entry: &PodEntry, status: &PodStatus) -> bool {
    let Some(stored) = api_object(entry) else { return false };
    let written = entry.written.lock();
    // If the cached object is not newer than our write, the informer just has not seen that write yet.
    let known = written.as_ref().is_some_and(|(last, at)| last == status && resource_version(&stored) > *at);
    known && status_differs(&stored, status)
}

/// Returns whether the stored status differs in the fields that the kubelet owns. Other clients add their own
/// conditions.
fn status_differs(stored: &Pod, status: &PodStatus) -> bool {
    let stored_status = stored.status.clone().unwrap_or_default();
    let conditions = |status: &PodStatus| -> Vec<(String, String)> {
        let all = status.conditions.iter().flatten();
        let mut own: Vec<_> = all
            .filter(|c| OWN_CONDITIONS.contains(&c.type_.as_str()) && c.type_ != "PodScheduled")
            .map(|c| (c.type_.clone(), c.status.clone()))
            .collect();
        own.sort();
        own
    };
    let rest = |status: &PodStatus| {
        let owned = PodStatus {
            phase: status.phase.clone(),
            reason: status.reason.clone(),
            message: status.message.clone(),
            host_ip: status.host_ip.clone(),
            pod_ip: status.pod_ip.clone(),
            pod_ips: status.pod_ips.clone(),
            container_statuses: status.container_statuses.clone(),
            init_container_statuses: status.init_container_statuses.clone(),
            ..PodStatus::default()
        };
        normalized(serde_json::to_value(owned).unwrap_or_default())
    };
    conditions(&stored_status) != conditions(status) || rest(&stored_status) != rest(status)
}

/// Normalizes a value as the API server does: empty fields are dropped, and times have whole seconds.
fn normalized(value: Value) -> Value {
    let empty = |v: &Value| match v {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
        _ => false,
    };
    match value {
        Value::Object(map) => map.into_iter().map(|(k, v)| (k, normalized(v))).filter(|(_, v)| !empty(v)).collect(),
        Value::Array(list) => list.into_iter().map(normalized).collect(),
        Value::String(text) => match text.parse::<jiff::Timestamp>() {
            Ok(time) => jiff::Timestamp::from_second(time.as_second()).unwrap_or(time).to_string().into(),
            Err(_) => text.into(),
        },
        other => other,
    }
}

fn has_condition(status: &PodStatus, condition: &str) -> bool {
    status.conditions.iter().flatten().any(|c| c.type_ == condition)
}

/// Builds the status patch. Unset fields are sent as null and address lists are replaced whole, because a strategic
/// merge patch keeps whatever it does not mention.
fn patch(pod: &Pod, status: &PodStatus) -> Value {
    let mut body = codec::to_value(status).unwrap_or_default();
    for field in ["reason", "message", "podIP", "initContainerStatuses", "ephemeralContainerStatuses"] {
        if body.get(field).is_none() {
            body[field] = Value::Null;
        }
    }
    for condition in body["conditions"].as_array_mut().into_iter().flatten() {
        for field in ["reason", "message"] {
            if condition.get(field).is_none() {
                condition[field] = Value::Null;
            }
        }
    }
    // Finished resize conditions are deleted even if the cached pod lacks them, because the cache may be outdated.
    let finished = RESIZE_CONDITIONS.iter().filter(|condition| !has_condition(status, condition));
    let finished = finished.map(|condition| json!({"$patch": "delete", "type": condition}));
    if let Some(conditions) = body["conditions"].as_array_mut() {
        conditions.extend(finished);
    }
    for field in ["podIPs", "hostIPs"] {
        if let Some(list) = body.get_mut(field).and_then(Value::as_array_mut) {
            list.push(json!({"$patch": "replace"}));
        }
    }
    if status.pod_ips.is_none() {
        body["podIPs"] = Value::Null;
    }
    json!({"metadata": {"uid": pod.metadata.uid}, "status": body})
}

/// Deletes the Pod object with a grace period of zero. This is the last step of a pod's deletion.
pub async fn delete(api: Option<&kube::Client>, pod: &Pod) -> kube::Result<()> {
    let Some(client) = api else { return Ok(()) };
    let api: Api<Pod> = Api::namespaced(client.clone(), spec::namespace(pod));
    let params = DeleteParams {
        grace_period_seconds: Some(0),
        preconditions: Some(Preconditions { uid: pod.metadata.uid.clone(), resource_version: None }),
        ..DeleteParams::default()
    };
    match api.delete(spec::name(pod), &params).await {
        Err(kube::Error::Api(refusal)) if matches!(refusal.code, 404 | 409) => Ok(()),
        other => other.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overwritten_status_is_detected() {
        let own: PodStatus = serde_json::from_value(json!({"phase": "Running", "podIP": "10.0.0.1",
            "conditions": [{"type": "Ready", "status": "True"}],
            "containerStatuses": [{"name": "c", "ready": true, "restartCount": 0, "image": "i", "imageID": "",
                "state": {"running": {"startedAt": "2026-01-02T03:04:05.6Z"}}}]}))
        .expect("a status");
        let entry = |version: &str, change: fn(&mut Value)| {
            let mut status = serde_json::to_value(&own).expect("encodes");
            status["conditions"].as_array_mut().expect("a list").push(json!({"type": "gate", "status": "True"}));
            status["containerStatuses"][0]["state"]["running"]["startedAt"] = "2026-01-02T03:04:05Z".into();
            change(&mut status);
            let pod = json!({"metadata": {"name": "p", "uid": "u", "resourceVersion": version}, "status": status});
            let entry = PodEntry::new(Arc::new(serde_json::from_value(pod).expect("a pod")));
            *entry.written.lock() = Some((own.clone(), 7));
            entry
        };
        let check = |version: &str, change: fn(&mut Value), expected: bool| {
            assert_eq!(was_overwritten(&entry(version, change), &own), expected);
        };
        check("8", |_| {}, false);
        check("8", |status| status["phase"] = "Pending".into(), true);
        check("7", |status| status["phase"] = "Pending".into(), false);
        check("8", |status| status["conditions"][0]["status"] = "False".into(), true);
        check("8", |status| status["containerStatuses"][0]["ready"] = false.into(), true);
    }

    #[test]
    fn the_patch_clears_removed_fields() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "uid": "u"},
            "status": {"podIPs": [{"ip": "10.0.0.1"}]}}))
        .expect("a pod");
        let status: PodStatus = serde_json::from_value(json!({"phase": "Running", "podIPs": [{"ip": "10.0.0.2"}],
            "hostIPs": [{"ip": "10.1.0.2"}],
            "conditions": [{"type": "Ready", "status": "True"}]}))
        .expect("a status");
        let body = patch(&pod, &status);
        assert_eq!(body["metadata"]["uid"], "u");
        assert_eq!(body["status"]["podIPs"], json!([{"ip": "10.0.0.2"}, {"$patch": "replace"}]));
        assert_eq!(body["status"]["hostIPs"], json!([{"ip": "10.1.0.2"}, {"$patch": "replace"}]));
        assert_eq!(body["status"]["conditions"][0]["reason"], Value::Null);
        let finished = json!({"$patch": "delete", "type": "PodResizeInProgress"});
        assert!(body["status"]["conditions"].as_array().is_some_and(|all| all.contains(&finished)), "{body}");
        assert!(body["status"].as_object().is_some_and(|s| s.get("reason").is_some_and(Value::is_null)));
    }

    #[test]
    fn only_readiness_lost_just_after_a_spec_change_is_held_back() {
        let (start, mut readiness_delay) = (Instant::now(), ReadinessDelay::default());
        let at = |millis| start + Duration::from_millis(millis);
        for (millis, generation, ready, expected) in [
            (0, 1, "False", None),
            (10, 1, "True", None),
            (20, 1, "False", None),
            (30, 1, "True", None),
            (100, 2, "True", None),
            (200, 2, "False", Some(1100)),
            (1100, 2, "False", None),
            (1200, 3, "False", None),
            (1300, 3, "True", None),
            (2000, 4, "False", Some(3000)),
        ] {
            let conditions = json!([{"type": "Ready", "status": ready}]);
            let status = json!({"phase": "Running", "observedGeneration": generation, "conditions": conditions});
            let status = serde_json::from_value(status).expect("a status");
            assert_eq!(readiness_delay.hold_until(&status, at(millis)), expected.map(at), "{millis}");
        }
    }
}
