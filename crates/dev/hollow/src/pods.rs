//! Pods that start as soon as they have a node, and are gone as soon as they are deleted.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use client::queue::Outcome;
use client::{Informer, Key, Queue};
use daemon::CancellationToken;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Client;
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions, Request};
use kube::runtime::watcher;
use serde_json::{Value, json};

use crate::pod::{Container, Pod};

const WORKERS: usize = 64;

/// The next status change of a pod.
#[derive(Debug, PartialEq)]
enum StatusChange {
    Start,
    End(Duration),
    /// The pod was marked as not ready while its node was unreachable.
    Recover,
    Kill,
    Go,
}

struct Pods {
    client: Client,
    copy: Informer<Pod>,
    run_for: Duration,
    addresses: AtomicU32,
}

pub async fn run(client: Client, nodes: HashSet<String>, run_for: Duration, token: CancellationToken) {
    let queue: Queue<Key> = Queue::new();
    let waker = queue.clone();
    let assigned = watcher::Config::default().fields("spec.nodeName!=");
    let informer = Informer::builder(Api::<Pod>::all(client.clone()), assigned)
        .on_change(move |change| enqueue(&waker, &nodes, change.object()))
        .start(token.clone());
    // The random start makes it unlikely that another process, or an earlier one, assigns the same pod IPs.
    let addresses = AtomicU32::new(Timestamp::now().subsec_nanosecond().unsigned_abs());
    let pods = Arc::new(Pods { client, copy: informer, run_for, addresses });
    queue.run(WORKERS, &token, move |key| pods.clone().sync(key)).await;
}

fn enqueue(queue: &Queue<Key>, nodes: &HashSet<String>, pod: &Pod) {
    if nodes.contains(&pod.spec.node_name) {
        queue.add(Key::of(pod));
    }
}

fn next_step(pod: &Pod, run_for: Duration) -> Option<StatusChange> {
    let phase = pod.status.phase.as_str();
    let over = matches!(phase, "Succeeded" | "Failed");
    if pod.metadata.deletion_timestamp.is_some() {
        let asked = pod.metadata.deletion_grace_period_seconds == Some(0);
        return if over { (!asked).then_some(StatusChange::Go) } else { Some(StatusChange::Kill) };
    }
    let mut conditions = pod.status.conditions.iter();
    match phase {
        _ if over => None,
        "Running" if conditions.any(|it| it.r#type == "Ready" && it.status == "False") => Some(StatusChange::Recover),
        "Running" => (pod.spec.restart_policy != "Always").then_some(StatusChange::End(run_for)),
        _ => Some(StatusChange::Start),
    }
}

impl Pods {
    async fn sync(self: Arc<Self>, key: Key) -> Outcome {
        let Some(pod) = self.copy.get(&key) else { return Outcome::Done };
        let started = pod.status.start_time.as_ref().map(|at| at.0);
        let done = match next_step(&pod, self.run_for) {
            None => return Outcome::Done,
            Some(StatusChange::Start) => self.patch_status(&pod, self.running_status(&pod)).await,
            Some(StatusChange::End(run_for)) => {
                let ran = started.map_or(Duration::ZERO, |at| Timestamp::now().duration_since(at).unsigned_abs());
                if ran < run_for {
                    return Outcome::After(run_for - ran);
                }
                self.patch_status(&pod, terminated_status(&pod, 0)).await
            }
            Some(StatusChange::Recover) => {
                self.patch_status(&pod, json!({"conditions": [true_condition("Ready")]})).await
            }
            Some(StatusChange::Kill) => self.patch_status(&pod, terminated_status(&pod, 137)).await,
            Some(StatusChange::Go) => self.remove(&pod).await,
        };
        match done {
            Ok(()) => Outcome::Done,
            // The pod was deleted, or replaced by another with the same name.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) || client::is_replaced(&status) => {
                Outcome::Done
            }
            Err(error) => {
                tracing::debug!(%key, %error, "failed to sync pod; retrying");
                Outcome::Retry
            }
        }
    }

    fn api(&self, pod: &Pod) -> (Api<Pod>, String) {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        (Api::namespaced(self.client.clone(), namespace), pod.metadata.name.clone().unwrap_or_default())
    }

    async fn patch_status(&self, pod: &Pod, status: Value) -> kube::Result<()> {
        let (api, name) = self.api(pod);
        let patch = Value::from_iter([("metadata", json!({"uid": pod.metadata.uid})), ("status", status)]);
        let request = Request::new(api.resource_url()).patch_subresource(
            "status",
            &name,
            &PatchParams::default(),
            &Patch::Strategic(patch),
        );
        self.client.request_text(request.map_err(kube::Error::BuildRequest)?).await.map(drop)
    }

    async fn remove(&self, pod: &Pod) -> kube::Result<()> {
        let (api, name) = self.api(pod);
        let preconditions = Preconditions { uid: pod.metadata.uid.clone(), resource_version: None };
        let now = DeleteParams {
            grace_period_seconds: Some(0),
            preconditions: Some(preconditions),
            ..DeleteParams::default()
        };
        api.delete(&name, &now).await.map(drop)
    }

    fn running_status(&self, pod: &Pod) -> Value {
        let [_, a, b, c] = self.addresses.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let address = format!("10.{a}.{b}.{c}");
        let now = Time(Timestamp::now());
        json!({
            "phase": "Running", "startTime": now, "podIP": address, "podIPs": [{"ip": address}],
            "conditions": [true_condition("Initialized"), true_condition("Ready"), true_condition("ContainersReady")],
            "containerStatuses": containers(pod, &json!({"running": {"startedAt": now}}), true),
        })
    }
}

fn true_condition(kind: &str) -> Value {
    json!({"type": kind, "status": "True", "lastTransitionTime": Time(Timestamp::now())})
}

fn terminated_status(pod: &Pod, code: i32) -> Value {
    let (phase, reason) = if code == 0 { ("Succeeded", "Completed") } else { ("Failed", "Error") };
    let now = Time(Timestamp::now());
    let state = json!({"terminated": {"exitCode": code, "reason": reason, "startedAt": now, "finishedAt": now}});
    let condition =
        |kind: &str| json!({"type": kind, "status": "False", "reason": "PodCompleted", "lastTransitionTime": now});
    json!({
        "phase": phase, "conditions": [condition("Ready"), condition("ContainersReady")],
        "containerStatuses": containers(pod, &state, false),
    })
}

fn containers(pod: &Pod, state: &Value, ready: bool) -> Vec<Value> {
    let status = |Container { name, image }: &Container| {
        json!({"name": name, "image": image, "imageID": "", "restartCount": 0,
            "ready": ready, "started": ready, "state": state})
    };
    pod.spec.containers.iter().map(status).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_step_follows_from_the_pod() {
        let check = |pod: Value, expected: Option<StatusChange>| {
            let pod: Pod = serde_json::from_value(pod.clone()).expect("a pod");
            assert_eq!(next_step(&pod, Duration::ZERO), expected, "{pod:?}");
        };
        let spec = |policy: &str| json!({"containers": [], "restartPolicy": policy});
        check(json!({"spec": spec("Always")}), Some(StatusChange::Start));
        check(json!({"spec": spec("Always"), "status": {"phase": "Running"}}), None);
        check(json!({"spec": spec("Never"), "status": {"phase": "Running"}}), Some(StatusChange::End(Duration::ZERO)));
        check(json!({"spec": spec("Never"), "status": {"phase": "Succeeded"}}), None);
        let going =
            |seconds: i64| json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": seconds});
        check(json!({"metadata": going(30), "status": {"phase": "Running"}}), Some(StatusChange::Kill));
        check(json!({"metadata": going(30), "status": {"phase": "Failed"}}), Some(StatusChange::Go));
        check(
            json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "False"}]}}),
            Some(StatusChange::Recover),
        );
        check(json!({"metadata": going(0), "status": {"phase": "Succeeded"}}), None);
    }

    #[test]
    fn pods_of_other_nodes_are_left_alone() {
        let (queue, nodes) = (Queue::new(), HashSet::from(["own".to_owned()]));
        for (node, depth) in [("other", 0), ("own", 1)] {
            let pod: Pod =
                serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": {"nodeName": node}})).expect("a pod");
            enqueue(&queue, &nodes, &pod);
            assert_eq!(queue.depth(), depth);
        }
    }
}
