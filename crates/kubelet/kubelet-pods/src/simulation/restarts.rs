//! Kills the kubelet at every step of a pod's life, and checks that the pod's outcome stays the same.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use podsync::{Reason, labels};
use serde_json::{Value, json};

use super::invariants::{self, condition, phase};
use super::kubelet::{self, Kubelet};
use super::world::{GRACE_SECONDS, INIT, Instance, POST_START, PRE_STOP, SIDECAR, SharedWorld, World};
use super::{faults, temporary_root};
use crate::clock;

const UID: &str = "pod";
/// This is long enough for a pod to start or to stop.
const STAGE: Duration = Duration::from_secs(20);
const SECOND: Duration = Duration::from_secs(1);

fn pod(policy: &str, init: &[&str]) -> Pod {
    let container = |name: &&str| {
        let mut spec = json!({"name": name, "image": "app:1"});
        if *name != INIT {
            let probe = json!({"exec": {"command": ["probe"]}, "periodSeconds": 2, "failureThreshold": 1});
            ["startupProbe", "readinessProbe", "livenessProbe"].iter().for_each(|kind| spec[kind] = probe.clone());
            [POST_START, PRE_STOP].iter().for_each(|hook| spec["lifecycle"][hook] = faults::hook(hook));
        }
        spec["restartPolicy"] = json!((*name == SIDECAR).then_some("Always"));
        spec
    };
    let pod = json!({
        "metadata": {"name": UID, "namespace": "ns", "uid": UID},
        "spec": {
            "restartPolicy": policy, "terminationGracePeriodSeconds": GRACE_SECONDS,
            "initContainers": Value::from_iter(init.iter().map(container)), "containers": [container(&"a")],
        },
        "status": {"phase": "Pending", "qosClass": "BestEffort"},
    });
    serde_json::from_value(pod).expect("a pod")
}

struct Node {
    world: SharedWorld,
    kubelet: Kubelet,
    root: tempfile::TempDir,
}

impl Node {
    fn new(pod: Pod) -> Self {
        let (root, world) = (temporary_root(), World::new(0));
        world.lock().ignores_signals = Some(false);
        if podsync::pod::is_static(&pod) {
            world.lock().manifests.push(pod)
        } else {
            world.lock().store_pod(pod)
        }
        Self { kubelet: Kubelet::start(&world, kubelet::settings(root.path())), world, root }
    }

    fn run_for(self, duration: Duration) -> Self {
        self.kubelet.run_for(duration);
        self
    }

    fn change(self, change: impl FnOnce(&mut World)) -> Self {
        change(&mut self.world.lock());
        self
    }

    fn restart(self, downtime: Duration) -> Self {
        Self { kubelet: self.kubelet.restart(downtime, |_| {}), ..self }
    }

    fn evict(self, reason: &str) -> Self {
        self.kubelet.pods.get(UID).expect("a worker").evict(Reason::new(reason, ""), GRACE_SECONDS);
        self.change(|world| world.is_evicting = true)
    }

    fn delete_ignoring_signals(self) -> Self {
        self.change(|world| world.ignores_signals = Some(true)).change(|world| faults::delete(world, UID))
    }

    #[track_caller]
    fn check(self, holds: impl FnOnce(&World) -> bool) -> Self {
        let world = self.world.lock();
        assert!(world.violation.is_none() && holds(&world), "{}\n{}", world.history.join("\n"), outcome(&world));
        drop(world);
        self
    }

    #[track_caller]
    fn assert_outcome(self, expected: &str) -> Self {
        self.check(|world| outcome(world) == expected)
    }
}

/// The pod's phase and readiness, and for each container that ran its completed hooks and exit code.
fn outcome(world: &World) -> String {
    let pod = world.pods.get(UID);
    let mut words = vec![pod.map_or("Gone", |pod| phase(pod)).to_owned()];
    words.extend(pod.and_then(|pod| condition(pod, "Ready")).map(|ready| ready.type_.clone()));
    for instance in world.instances.iter().filter(|it| it.status.started_at > 0) {
        let state = if instance.is_running() { "running".into() } else { instance.status.exit_code.to_string() };
        words.push(format!("{}({})={state}", instance.name, instance.hooks.join(",")));
    }
    words.join(" ")
}

fn newest(world: &mut World) -> &mut Instance {
    world.instances.last_mut().expect("a container")
}

/// Runs a stage from `prepare` undisturbed. Then repeats it with a short and a long kubelet outage at each runtime
/// change, hook and status write of that run, and at each of its first seconds.
fn restart_at_every_step(prepare: impl Fn() -> Node, expected: &str) {
    let node = prepare().change(|world| world.steps.clear());
    let start = clock::now();
    let steps = std::mem::take(&mut node.run_for(STAGE).assert_outcome(expected).world.lock().steps);
    let steps = steps.iter().map(|at| at.duration_since(start).unsigned_abs());
    for step in steps.chain((1..6).map(|seconds| SECOND * seconds)) {
        for (at, downtime) in [(step, Duration::ZERO), (step + Duration::from_millis(1), STAGE)] {
            prepare().run_for(at).restart(downtime).run_for(STAGE).assert_outcome(expected);
        }
    }
}

fn running(policy: &str, init: &[&str]) -> Node {
    Node::new(pod(policy, init)).run_for(STAGE / 2)
}

#[test]
fn a_start_runs_each_container_and_hook_once() {
    let expected = "Running Ready init()=0 sidecar(postStart)=running a(postStart)=running";
    restart_at_every_step(|| Node::new(pod("Never", &[INIT, SIDECAR])), expected);
}

#[test]
fn a_failed_post_start_hook_stops_its_container() {
    let prepare = || {
        Node::new(pod("Never", &[]))
            .change(|world| (world.fails_post_start, world.ignores_signals) = (true, Some(true)))
    };
    restart_at_every_step(prepare, "Failed a(preStop)=137");
}

#[test]
fn a_deletion_runs_each_hook_once() {
    let expected = "Gone sidecar(postStart,preStop)=137 a(postStart,preStop)=137";
    restart_at_every_step(|| running("Always", &[SIDECAR]).delete_ignoring_signals(), expected);
}

#[test]
fn a_sandbox_that_was_seen_before_it_had_an_address_is_kept() {
    let mut node = Node::new(pod("Never", &[])).change(|world| world.network.reports_addresses_late = true);
    for _ in 0..500 {
        node = node.run_for(SECOND / 100);
        node.kubelet.pods.wake_all();
    }
    node.run_for(STAGE).assert_outcome("Running Ready a(postStart)=running");
}

#[test]
fn a_clean_exit_succeeds_at_shutdown_and_fails_at_eviction() {
    restart_at_every_step(|| running("Never", &[]).evict("Terminated"), "Succeeded a(postStart,preStop)=0");
    restart_at_every_step(|| running("Never", &[]).evict("Evicted"), "Failed a(postStart,preStop)=0");
}

#[test]
fn a_clean_exit_after_a_failed_probe_or_lost_sandbox_is_no_success() {
    let expected = "Running Ready a(postStart,preStop)=0 a(postStart)=running";
    restart_at_every_step(|| running("OnFailure", &[]).change(|world| newest(world).is_unhealthy = true), expected);
    let lose_sandbox = |world: &mut World| world.stop_sandbox(&world.instances[0].sandbox.clone());
    restart_at_every_step(|| running("OnFailure", &[]).change(lose_sandbox), expected);
}

#[test]
fn an_init_container_that_failed_during_an_api_outage_is_reported() {
    let until_init_runs = |mut node: Node| {
        for _ in 0..1000 {
            if node.world.lock().running(UID).any(|it| it.name == INIT) {
                break;
            }
            node = node.run_for(SECOND / 20);
        }
        node.change(|world| newest(world).exits_at = None).run_for(SECOND)
    };
    let lose_sandbox = |world: &mut World| world.stop_sandbox(&world.instances[0].sandbox.clone());
    let failed = until_init_runs(running("OnFailure", &[INIT]).change(lose_sandbox)).change(|world| {
        world.api_down_until = clock::now() + 2 * STAGE;
        world.exit(world.instances.len() - 1, 1);
    });
    until_init_runs(failed).run_for(3 * STAGE).check(|world| {
        let init = invariants::statuses(&world.pods[UID]).next().expect("a status");
        init.restart_count == 2 && init.state.as_ref().is_some_and(|state| state.running.is_some())
    });
}

#[test]
fn a_completed_pod_stays_completed() {
    let prepare = || running("OnFailure", &[SIDECAR]).change(|world| world.exit(1, 0));
    restart_at_every_step(prepare, "Succeeded sidecar(postStart,preStop)=0 a(postStart)=0");
}

#[test]
fn repeated_restarts_extend_neither_a_sleep_hook_nor_the_grace_period() {
    let mut pod = pod("Always", &[]);
    let spec = pod.spec.as_mut().expect("a spec");
    spec.termination_grace_period_seconds = Some(60);
    spec.containers[0].lifecycle =
        serde_json::from_value(json!({PRE_STOP: {"sleep": {"seconds": 25}}})).expect("hooks");
    let mut node = Node::new(pod).run_for(STAGE).delete_ignoring_signals();
    for is_signalled in [false, false, true, true, true] {
        node = node.run_for(SECOND * 11).check(|world| world.instances[0].was_signalled == is_signalled);
        node = node.restart(Duration::ZERO);
    }
    node.run_for(SECOND * 4)
        .assert_outcome("Running Ready a()=running")
        .run_for(SECOND * 8)
        .assert_outcome("Gone a()=137");
}

#[test]
fn a_terminating_pod_is_still_probed_for_readiness() {
    let node = running("Always", &[]).delete_ignoring_signals().run_for(SECOND).restart(Duration::ZERO);
    let node = node.change(|world| newest(world).is_unhealthy = true);
    node.run_for(SECOND * 3).assert_outcome("Running a(postStart,preStop)=running");
}

#[test]
fn probe_results_that_the_api_server_missed_are_kept() {
    let node =
        Node::new(pod("Always", &[])).run_for(SECOND).change(|world| world.api_down_until = clock::now() + STAGE);
    let node = node.run_for(STAGE / 2).restart(STAGE);
    node.run_for(SECOND / 2).assert_outcome("Running Ready a(postStart)=running");
}

#[test]
fn a_pod_that_finished_before_its_deadline_succeeds_after_an_outage() {
    let mut pod = pod("Never", &[]);
    pod.spec.as_mut().expect("a spec").active_deadline_seconds = Some(30);
    let node = Node::new(pod).run_for(STAGE).change(|world| world.exit(0, 0));
    node.restart(STAGE).run_for(STAGE).assert_outcome("Succeeded a(postStart)=0");
}

#[test]
fn containers_without_a_checkpoint_do_not_rerun_hooks() {
    let node = running("Always", &[]);
    std::fs::remove_dir_all(node.root.path().join("pods/pod/plugins/lifecycle")).expect("a checkpoint");
    node.restart(SECOND).run_for(STAGE).assert_outcome("Running Ready a(postStart)=running");
}

#[test]
fn an_eviction_outlives_a_failed_write_and_the_pod_directory() {
    let node = running("Always", &[]).change(|world| world.api_down_until = clock::now() + STAGE);
    let obstacle = node.root.path().join("terminating");
    std::fs::write(&obstacle, "").expect("written");
    let node = node.evict("Evicted").run_for(SECOND);
    std::fs::remove_file(obstacle).expect("removed");
    let node = node.run_for(STAGE / 2);
    std::fs::remove_dir_all(node.root.path().join("pods/pod")).expect("removed");
    node.restart(STAGE).run_for(STAGE).assert_outcome("Failed a(postStart,preStop)=0");
}

fn static_node() -> Node {
    let mut pod = Pod { status: None, ..pod("Never", &[]) };
    pod.metadata.annotations = Some([(labels::CONFIG_SOURCE.into(), "file".into())].into());
    Node::new(pod).change(|world| world.reuses_uids = true).run_for(STAGE / 2)
}

#[test]
fn a_static_pod_is_removed_gracefully_and_runs_again_if_restored() {
    let remove = |is_restored: bool| {
        let node = static_node().change(|world| world.manifests.retain(|_| is_restored));
        node.kubelet.apply_static(Vec::new());
        let manifests = node.world.lock().manifests.clone();
        node.kubelet.apply_static(manifests);
        node
    };
    restart_at_every_step(|| remove(false), "Gone a(postStart,preStop)=0");
    restart_at_every_step(|| remove(true), "Gone a(postStart,preStop)=0 a(postStart)=running");
}

#[test]
fn a_static_pod_runs_again_after_a_shutdown() {
    let node = static_node().evict("Terminated").run_for(STAGE).restart(STAGE);
    node.run_for(STAGE).assert_outcome("Gone a(postStart,preStop)=0 a(postStart)=running");
}

#[test]
fn a_restored_replica_starts_after_its_predecessor_has_used_its_grace() {
    for (uid, restarts) in [(UID, false), ("restored", false), ("restored", true)] {
        let mut restored = pod("Always", &[]);
        restored.metadata.uid = Some(uid.into());
        restored.metadata.owner_references =
            serde_json::from_value(json!([{"kind": "StatefulSet"}])).expect("an owner");
        let node = running("Always", &[]).change(|world| {
            (world.ignores_signals, world.reuses_uids) = (Some(true), true);
            world.remove_pod(UID);
            world.store_pod(restored);
            world.is_evicting = true;
        });
        let node = if restarts { node.restart(SECOND) } else { node };
        let node =
            node.run_for(SECOND * 4).check(|world| world.instances.len() == 1 && world.instances[0].is_running());
        node.run_for(STAGE).check(|world| !world.instances[0].is_running() && world.running(uid).count() == 1);
    }
}

#[test]
fn a_pod_whose_deletion_is_undone_fails_so_that_it_is_replaced() {
    let node = running("Always", &[]).change(|world| world.is_evicting = true);
    let backup = Pod::clone(&node.world.lock().pods[UID]);
    let node = node.delete_ignoring_signals().run_for(SECOND).change(|world| world.store_pod(backup));
    node.run_for(STAGE).change(invariants::check_converged).assert_outcome("Failed a(postStart,preStop)=137");
}
