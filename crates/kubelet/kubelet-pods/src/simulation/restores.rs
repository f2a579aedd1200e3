//! Restores the API from a backup, and checks which sandboxes are replaced.
//!
//! The invariants forbid stopping a sandbox that the CNI plugin knows, and creating one while it does not know another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::Change;
use k8s_openapi::api::core::v1::Pod;
use podsync::{labels, restore};
use serde_json::json;

use super::invariants::{self, condition, phase};
use super::kubelet::{self, Kubelet};
use super::network::Plugin;
use super::temporary_root;
use super::world::{GRACE_SECONDS, SharedWorld, World};
use crate::clock;

const STAGE_DURATION: Duration = Duration::from_secs(20);
const SECOND: Duration = Duration::from_secs(1);
const API_PLUGINS: [Plugin; 2] = [Plugin::Whereabouts, Plugin::Calico];

type Objects = BTreeMap<String, Arc<Pod>>;

struct Backup {
    pods: Objects,
    allocations: BTreeMap<String, String>,
}

fn pod(name: &str, policy: &str) -> Pod {
    let pod = json!({
        "metadata": {"name": name, "namespace": "ns", "uid": name},
        "spec": {
            "restartPolicy": policy, "terminationGracePeriodSeconds": GRACE_SECONDS,
            "containers": [{"name": "a", "image": "app:1"}],
        },
        "status": {"phase": "Pending", "qosClass": "BestEffort"},
    });
    serde_json::from_value(pod).expect("a pod")
}

fn lose_sandbox(world: &mut World, uid: &str) {
    world.stop_sandbox(&world.ready_sandbox(uid).expect("a sandbox").clone());
}

/// Restores the API from `backup`. Returns the pods from before the restore, which the informer still has.
fn restore(world: &mut World, backup: &Backup) -> Objects {
    world.log("* restore");
    if world.network.plugin != Plugin::HostLocal {
        world.network.allocations.clone_from(&backup.allocations);
    }
    std::mem::replace(&mut world.pods, backup.pods.clone())
}

fn relist(world: &mut World, mut cached: Objects) {
    for (uid, new) in world.pods.clone() {
        match cached.remove(&uid) {
            Some(old) if old == new => {}
            Some(old) => world.notify(Change::Updated { old, new }),
            None => world.notify(Change::Added(new)),
        }
    }
    cached.into_values().for_each(|old| world.notify(Change::Deleted(old)));
}

struct Node {
    world: SharedWorld,
    kubelet: Kubelet,
    root: tempfile::TempDir,
}

impl Node {
    fn new(plugin: Plugin, pods: impl IntoIterator<Item = Pod>) -> Self {
        let (root, world) = (temporary_root(), World::new(0));
        world.lock().network.plugin = plugin;
        world.lock().ignores_signals = Some(true);
        for pod in pods {
            if podsync::pod::is_static(&pod) { world.lock().manifests.push(pod) } else { world.lock().store_pod(pod) }
        }
        Self { kubelet: Kubelet::start(&world, kubelet::settings(root.path())), world, root }
    }

    /// Applies `change`, and lets the kubelet react.
    fn run(&self, change: impl FnOnce(&mut World)) {
        change(&mut self.world.lock());
        self.kubelet.run_for(STAGE_DURATION);
    }

    fn restart(self, meanwhile: impl FnOnce(&mut World)) -> Self {
        Self { kubelet: self.kubelet.restart(SECOND, meanwhile), ..self }
    }

    fn backup(&self) -> Backup {
        let world = self.world.lock();
        Backup { pods: world.pods.clone(), allocations: world.network.allocations.clone() }
    }

    fn restore(&self, backup: &Backup) {
        let world = &mut self.world.lock();
        let cached = restore(world, backup);
        relist(world, cached);
    }

    /// Removes the checkpoints that earlier releases did not write.
    fn remove_newer_checkpoints(&self) {
        for dir in std::fs::read_dir(self.root.path().join("pods")).expect("a directory").flatten() {
            std::fs::remove_dir_all(dir.path().join("plugins/sandbox")).expect("a checkpoint");
        }
    }

    fn sandbox(&self, uid: &str) -> Option<String> {
        self.world.lock().ready_sandbox(uid).cloned()
    }

    #[track_caller]
    fn check(&self, holds: impl FnOnce(&World) -> bool) {
        let world = self.world.lock();
        assert!(world.violation.is_none() && holds(&world), "{:?}\n{}", world.network.plugin, world.history.join("\n"));
    }

    /// Checks that all pods run, and that the API and the CNI plugin know their addresses.
    #[track_caller]
    fn check_converged(&self) {
        self.run(|_| {});
        self.run(invariants::check_converged);
        self.check(|world| {
            world.pods.iter().all(|(uid, pod)| {
                let ip = pod.status.as_ref().and_then(|status| status.pod_ip.as_ref());
                let owner = ip.and_then(|ip| world.network.allocations.get(ip));
                owner.is_some() && owner == world.ready_sandbox(uid)
            })
        });
    }
}

/// After the backup, `renewed` gets a new sandbox with its old address, and `newer` is created. `kept` is unchanged.
fn changed_since_backup(plugin: Plugin) -> (Node, Backup) {
    let node = Node::new(plugin, ["kept", "renewed"].map(|name| pod(name, "Always")));
    node.run(|_| {});
    let backup = node.backup();
    node.run(|world| lose_sandbox(world, "renewed"));
    node.check(|world| world.network.allocations.keys().eq(backup.allocations.keys()));
    node.run(|world| world.store_pod(pod("newer", "Always")));
    (node, backup)
}

#[test]
fn only_sandboxes_that_the_plugin_forgot_are_replaced() {
    for plugin in [Plugin::HostLocal, Plugin::Whereabouts, Plugin::Calico] {
        for restart_after in [None, Some(0), Some(100), Some(2000), Some(5500)] {
            let (mut node, backup) = changed_since_backup(plugin);
            let [kept, renewed] = ["kept", "renewed"].map(|uid| node.sandbox(uid));
            node.restore(&backup);
            node.world.lock().store_pod(pod("next", "Always"));
            if let Some(millis) = restart_after {
                node.kubelet.run_for(Duration::from_millis(millis));
                node = node.restart(|_| {});
            }
            node.check_converged();
            assert_eq!(node.sandbox("kept"), kept);
            assert_eq!(node.sandbox("renewed") == renewed, plugin == Plugin::HostLocal);
        }
    }
}

#[test]
fn a_restore_is_noticed_before_the_informer_relists() {
    let crash = |world: &mut World| {
        let index = world.instances.iter().position(|it| it.uid == "renewed" && it.is_running());
        world.exit(index.expect("a container"), 1);
    };
    let triggers: [fn(&mut World); 2] = [crash, |world| lose_sandbox(world, "kept")];
    for (plugin, trigger) in API_PLUGINS.into_iter().flat_map(|plugin| triggers.map(|it| (plugin, it))) {
        let (node, backup) = changed_since_backup(plugin);
        let (renewed, watch) = (node.sandbox("renewed"), node.world.lock().watch.take());
        let cached = restore(&mut node.world.lock(), &backup);
        node.run(trigger);
        node.check(|world| world.ready_sandbox("renewed") != renewed.as_ref());
        node.world.lock().watch = watch;
        relist(&mut node.world.lock(), cached);
        node.check_converged();
    }
}

#[test]
fn sandboxes_of_an_earlier_release_survive_the_upgrade_but_not_a_restore() {
    for plugin in API_PLUGINS {
        let (node, backup) = changed_since_backup(plugin);
        node.remove_newer_checkpoints();
        let node = node.restart(|world| world.expects_idle = true);
        node.check_converged();
        let node = node.restart(|world| {
            world.expects_idle = false;
            restore(world, &backup);
        });
        node.check_converged();
    }
    let (node, backup) = changed_since_backup(Plugin::Calico);
    node.remove_newer_checkpoints();
    node.restart(|world| drop(restore(world, &backup))).check_converged();
}

#[test]
fn an_api_outage_and_a_kubelet_restart_replace_no_new_sandbox() {
    for (plugin, millis) in API_PLUGINS.into_iter().flat_map(|plugin| (0..16).map(move |step| (plugin, step * 30))) {
        let node = Node::new(plugin, [pod("new", "Never")]);
        node.kubelet.run_for(Duration::from_millis(millis));
        node.run(|world| world.api_down_until = clock::now() + 4 * STAGE_DURATION);
        let node = node.restart(|_| {});
        node.kubelet.run_for(3 * STAGE_DURATION);
        node.check_converged();
        node.check(|world| world.network.addresses.len() == 1);
    }
}

#[test]
fn a_pod_that_cannot_restart_fails_even_if_it_exits_cleanly() {
    for plugin in API_PLUGINS {
        let node = Node::new(plugin, [pod("job", "Never")]);
        let backup = node.backup();
        node.run(|world| world.ignores_signals = Some(false));
        node.restore(&backup);
        node.run(|_| {});
        node.check(|world| {
            let pod = &world.pods["job"];
            let reason = pod.status.as_ref().and_then(|status| status.reason.as_deref());
            (phase(pod), reason) == ("Failed", Some(restore::ADDRESS_LOST))
                && condition(pod, "DisruptionTarget").is_some()
                && world.instances[0].has_succeeded()
        });
    }
}

#[test]
fn a_stale_pod_gives_up_its_address_at_once_and_stops_within_the_cap() {
    let mut slow = pod("slow", "Always");
    slow.spec.as_mut().expect("a spec").termination_grace_period_seconds = Some(1800);
    let node = Node::new(Plugin::Calico, [slow]);
    let backup = node.backup();
    node.run(|_| {});
    node.restore(&backup);
    node.run(|_| {});
    node.check(|world| {
        let (pod, is_running) = (&world.pods["slow"], world.instances[0].is_running());
        is_running && condition(pod, "Ready").is_none() && pod.status.as_ref().is_some_and(|it| it.pod_ip.is_none())
    });
    node.check_converged();
}

#[test]
fn a_pod_on_the_host_network_keeps_its_sandbox() {
    let mut host = pod("host", "Always");
    host.spec.as_mut().expect("a spec").host_network = Some(true);
    let node = Node::new(Plugin::Calico, [host]);
    let backup = node.backup();
    node.run(|_| {});
    node.restore(&backup);
    node.run(|world| world.expects_idle = true);
    node.check(|world| phase(&world.pods["host"]) == "Running");
}

#[test]
fn a_static_pod_survives_the_deletion_of_its_mirror_but_not_a_restore() {
    let mirror = || {
        let mut mirror = pod("static", "Always");
        mirror.metadata.annotations = Some([(labels::CONFIG_MIRROR.into(), "hash".into())].into());
        mirror
    };
    let mut manifest = Pod { status: None, ..pod("static", "Always") };
    let annotations = [(labels::CONFIG_SOURCE, "file"), (labels::CONFIG_HASH, "hash")];
    manifest.metadata.annotations = Some(annotations.map(|(key, value)| (key.into(), value.into())).into());
    let node = Node::new(Plugin::Whereabouts, [manifest, mirror()]);
    let backup = node.backup();
    node.run(|_| {});
    let first = node.sandbox("static");
    node.run(|world| {
        super::faults::delete(world, "static");
        world.remove_pod("static");
    });
    node.run(|world| world.store_pod(mirror()));
    node.check(|world| world.ready_sandbox("static") == first.as_ref() && phase(&world.pods["static"]) == "Running");
    node.restore(&backup);
    node.check_converged();
    assert_ne!(node.sandbox("static"), first);
}
