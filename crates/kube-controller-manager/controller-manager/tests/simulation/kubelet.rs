//! Fake kubelets. Pods start after a delay, succeed or fail at random, and disappear some time after their deletion.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::meta;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::clock;
use crate::verbs::{Patch, of};
use crate::world::World;

const LEASES: &str = "kube-node-lease";
const RENEW: Duration = Duration::from_secs(20);
/// The percentage of finishing pods that fail.
const FAILURES: u64 = 15;

pub struct Nodes {
    world: Arc<World>,
    /// Whether each node's kubelet is running.
    running: Mutex<HashMap<String, bool>>,
    /// Notified when a kubelet stops or starts.
    toggled: Notify,
    back: Notify,
}

/// The next transition of a pod.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    Start,
    End,
    Stop,
}

impl Nodes {
    pub fn new(world: &Arc<World>) -> Arc<Self> {
        Arc::new(Self { world: world.clone(), running: Mutex::default(), toggled: Notify::new(), back: Notify::new() })
    }

    pub fn join(&self, name: &str) {
        let node = json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name},
            "annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}}});
        self.world.make("nodes", "", node);
        self.world.make("leases", LEASES, json!({"metadata": {"name": name}, "spec": {"holderIdentity": name}}));
        self.set_running(name, true);
    }

    /// Stops the node's kubelet until the node joins again.
    pub fn switch_off(&self, name: &str) {
        self.running.lock().remove(name);
    }

    /// Stops a random kubelet for up to four minutes.
    pub fn interrupt_any(self: &Arc<Self>) {
        let Some(name) = self.world.rng.pick(&self.names()).cloned() else { return };
        self.world.count("nodes lost");
        self.set_running(&name, false);
        let nodes = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(nodes.world.rng.millis(5_000..240_000)).await;
            nodes.set_running(&name, true);
        });
    }

    pub fn set_running(&self, name: &str, runs: bool) {
        self.running.lock().insert(name.to_owned(), runs);
        self.toggled.notify_one();
        self.back.notify_one();
    }

    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.running.lock().keys().cloned().collect();
        names.sort();
        names
    }

    pub fn runs(&self, name: &str) -> bool {
        self.running.lock().get(name) == Some(&true)
    }

    /// Renews the Leases and reports the nodes as ready.
    pub async fn heartbeat(self: Arc<Self>) {
        loop {
            for name in self.names().iter().filter(|name| self.runs(name)) {
                self.report(name);
            }
            // A kubelet that comes back reports at once.
            tokio::select! { () = tokio::time::sleep(RENEW) => {}, () = self.back.notified() => {} }
        }
    }

    fn report(&self, name: &str) {
        let now = clock::now();
        let api = &mut *self.world.api.lock();
        let mut lease = Value::clone(&api.read(of("leases"), LEASES, name).expect("a lease"));
        lease["spec"]["renewTime"] = meta::format_micro_time(now).into();
        api.store.put(of("leases"), lease);
        let nodes = of("nodes");
        let node = api.read(nodes, "", name).expect("nodes stay");
        let conditions = node["status"]["conditions"].as_array();
        if conditions.is_some_and(|all| all.iter().any(|c| c["type"] == "Ready" && c["status"] == "True")) {
            return;
        }
        let at = meta::format_time(now);
        let ready = json!({"type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": at,
            "lastTransitionTime": at});
        let room = json!({"cpu": "4", "memory": "8Gi", "pods": "30"});
        let status = json!({"status": {"conditions": [ready], "capacity": room, "allocatable": room}});
        api.patch(nodes, ("", name), "status", &Patch::Strategic(status)).expect("a valid status");
    }

    /// Runs the pods.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.world.api.lock().store.follow(of("pods"));
        let mut plans: HashMap<String, (Instant, Step)> = HashMap::new();
        loop {
            changes.mark_unchanged();
            self.sync(&mut plans);
            let next = plans.values().map(|(at, _)| *at).min();
            let due = async {
                match next {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = changes.changed() => changed.expect("the world stands"),
                () = self.toggled.notified() => {}
                () = due => {}
            }
        }
    }

    /// Performs the pod transitions that are due, and schedules the next ones.
    fn sync(&self, plans: &mut HashMap<String, (Instant, Step)>) {
        let pods: Vec<Arc<Value>> = self.world.api.lock().store.list(of("pods")).cloned().collect();
        plans.retain(|uid, _| pods.iter().any(|pod| meta::uid(pod) == uid));
        for pod in pods {
            let node = pod["spec"]["nodeName"].as_str().unwrap_or_default();
            let Some(step) = next_step(&pod).filter(|_| self.runs(node)) else {
                plans.remove(meta::uid(&pod));
                continue;
            };
            let uid = meta::uid(&pod).to_owned();
            let (at, planned) = *plans.entry(uid.clone()).or_insert_with(|| (self.when(step), step));
            if planned != step {
                plans.insert(uid, (self.when(step), step));
            } else if at <= Instant::now() {
                plans.remove(&uid);
                self.take(&pod, step);
            }
        }
    }

    fn when(&self, step: Step) -> Instant {
        let range = match step {
            Step::Start => 100..4_000,
            Step::End => 500..20_000,
            Step::Stop => 50..3_000,
        };
        Instant::now() + self.world.rng.millis(range)
    }

    fn take(&self, pod: &Value, step: Step) {
        let failed = self.world.rng.percent(FAILURES);
        let mut api = self.world.api.lock();
        let (pods, name) = (of("pods"), (meta::namespace(pod), meta::name(pod)));
        let status = match step {
            Step::Start => running(pod),
            Step::End => ended(pod, failed),
            Step::Stop if is_finished(pod) => {
                let now = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": meta::uid(pod)}});
                api.delete(pods, name, &now).expect("the pod is there");
                return;
            }
            Step::Stop => ended(pod, true),
        };
        api.patch(pods, name, "status", &Patch::Strategic(json!({"status": status}))).expect("a valid status");
    }
}

pub fn is_finished(pod: &Value) -> bool {
    matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
}

fn next_step(pod: &Value) -> Option<Step> {
    // After a node was considered unreachable, its kubelet must report its pods as ready again.
    let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    let ready = conditions.into_iter().any(|c| c["type"] == "Ready" && c["status"] == "True");
    let started = pod["status"]["phase"] == "Running" && ready;
    match () {
        () if meta::is_deleting(pod) => {
            // A finished pod that only a finalizer keeps has already had its final deletion.
            let asked = pod["metadata"]["deletionGracePeriodSeconds"] == 0;
            (!(is_finished(pod) && asked)).then_some(Step::Stop)
        }
        () if is_finished(pod) => None,
        () if !started => Some(Step::Start),
        () => (pod["spec"]["restartPolicy"] == "Never").then_some(Step::End),
    }
}

fn running(pod: &Value) -> Value {
    let now = meta::format_time(clock::now());
    let condition = |kind| json!({"type": kind, "status": "True", "lastTransitionTime": now});
    json!({
        "phase": "Running", "startTime": now, "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}],
        "conditions": [condition("Initialized"), condition("Ready"), condition("ContainersReady")],
        "containerStatuses": containers(pod, &json!({"running": {"startedAt": now}}), true),
    })
}

fn ended(pod: &Value, failed: bool) -> Value {
    let now = meta::format_time(clock::now());
    let state = json!({"terminated": {"exitCode": i32::from(failed), "finishedAt": now, "startedAt": now}});
    let not_ready = |kind| json!({"type": kind, "status": "False", "lastTransitionTime": now});
    json!({
        "phase": if failed { "Failed" } else { "Succeeded" },
        "conditions": [not_ready("Ready"), not_ready("ContainersReady")],
        "containerStatuses": containers(pod, &state, false),
    })
}

fn containers(pod: &Value, state: &Value, ready: bool) -> Vec<Value> {
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let status = |container: &Value| {
        json!({"name": container["name"], "image": container["image"], "imageID": "", "restartCount": 0,
            "ready": ready, "started": ready, "state": state})
    };
    containers.map(status).collect()
}
