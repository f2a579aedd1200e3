//! Decides which daemons of a host may switch next. Pure.

use std::collections::BTreeMap;

use features::Version;
use serde_json::Value;

use crate::versions::Versions;

/// What the hosts of a cluster run, by node name.
#[derive(Clone, Debug, Default)]
pub struct HostVersions {
    /// `None` for an API server that does not answer.
    pub api_servers: BTreeMap<String, Option<Version>>,
    /// Each Node's `kubeletVersion`. A worker cannot list Nodes, and does not need them.
    pub kubelets: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq)]
pub enum NextSwitch {
    Done,
    Switch(Versions),
    /// These hosts must switch first.
    Wait(Vec<String>),
}

/// Returns a Node's name and `kubeletVersion`.
pub fn node_kubelet_version(node: &Value) -> (String, String) {
    let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str().unwrap_or_default();
    (api::meta::name(node).to_owned(), version.to_owned())
}

/// Returns the part of a version that identifies a build of Coxswain.
fn build_id(version: &str) -> Option<&str> {
    version.split_once("+coxswain").map(|(_, build)| build)
}

/// Returns the version of a kubelet of ours. A version change ignores other kubelets, such as virtual ones.
fn emulated(kubelet: &str) -> Option<Version> {
    build_id(kubelet).and(kubelet.parse().ok())
}

impl HostVersions {
    pub fn next(&self, name: &str, is_control_plane: bool, own: Versions, target: Version) -> NextSwitch {
        let (done, mut waiting) = (Versions::all(target), Vec::new());
        if own == done {
            return NextSwitch::Done;
        }
        if is_control_plane && own.others > target {
            return NextSwitch::Switch(Versions { others: target, ..own });
        }
        if is_control_plane && own.api_server < target {
            return NextSwitch::Switch(Versions { api_server: target, ..own });
        }
        if own.others < target {
            waiting.extend(self.api_servers.iter().filter(|(_, at)| **at < Some(target)).map(|(name, _)| name));
        } else if is_control_plane {
            waiting.extend(self.kubelets.iter().filter(|(_, at)| emulated(at) > Some(target)).map(|(name, _)| name));
        }
        waiting.retain(|other| *other != name);
        if waiting.is_empty() {
            NextSwitch::Switch(done)
        } else {
            NextSwitch::Wait(waiting.into_iter().cloned().collect())
        }
    }

    /// Returns the hosts that have a daemon at another version than `target`, control-plane nodes first.
    pub fn hosts_not_at(&self, target: Version) -> Vec<String> {
        let differs =
            |name: &String| self.kubelets.get(name).and_then(|it| emulated(it)).is_some_and(|it| it != target);
        let servers = self.api_servers.iter().filter(|(name, at)| **at != Some(target) || differs(name));
        let workers = self.kubelets.keys().filter(|name| !self.api_servers.contains_key(*name) && differs(name));
        servers.map(|(name, _)| name).chain(workers).cloned().collect()
    }

    /// Returns the hosts that are not known to run the same build as `own`, a program's version.
    pub fn hosts_on_other_builds(&self, own: &str) -> Vec<String> {
        let missing = self.api_servers.keys().filter(|name| !self.kubelets.contains_key(*name));
        let others = self.kubelets.iter().filter(|(_, at)| build_id(at).is_some() && build_id(at) != build_id(own));
        missing.chain(others.map(|(name, _)| name)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use features::Version::{V1_36, V1_37};

    use super::*;

    const NAMES: [&str; 4] = ["cp-1", "cp-2", "cp-3", "worker"];

    fn observe(hosts: &[Versions; 4]) -> HostVersions {
        let all = || NAMES.into_iter().map(str::to_owned).zip(hosts);
        HostVersions {
            api_servers: all().take(3).map(|(name, at)| (name, Some(at.api_server))).collect(),
            kubelets: all().map(|(name, at)| (name, at.others.git_version())).collect(),
        }
    }

    /// Makes one switch, if the order allows it.
    fn step(hosts: &mut [Versions; 4], host: usize, target: Version) -> bool {
        let NextSwitch::Switch(next) = observe(hosts).next(NAMES[host], host < 3, hosts[host], target) else {
            return false;
        };
        hosts[host] = next;
        true
    }

    #[test]
    fn no_daemon_gets_ahead_of_an_api_server_and_two_passes_finish_from_any_interruption() {
        let (mut states, mut index) = (vec![[Versions::all(V1_36); 4]], 0);
        while let Some(&state) = states.get(index) {
            index += 1;
            let oldest_server = state[..3].iter().map(|host| host.api_server).min();
            assert!(state.iter().all(|host| Some(host.others) <= oldest_server), "{state:?}");
            for target in [V1_36, V1_37] {
                for host in 0..4 {
                    let mut next = state;
                    if step(&mut next, host, target) && !states.contains(&next) {
                        states.push(next);
                    }
                }
                let mut hosts = state;
                for host in [0, 1, 2, 3, 0, 1, 2] {
                    while step(&mut hosts, host, target) {}
                }
                assert_eq!(hosts, [Versions::all(target); 4], "{state:?}");
                assert_eq!(observe(&state).hosts_not_at(target).is_empty(), state == hosts);
            }
        }
        assert_eq!(states.len(), 8 + 15);
    }

    #[test]
    fn an_api_server_that_does_not_answer_is_waited_for() {
        let mut peers = observe(&[Versions::all(V1_37); 4]);
        peers.api_servers.insert("cp-2".into(), None);
        assert_eq!(peers.next("worker", false, Versions::all(V1_36), V1_37), NextSwitch::Wait(vec!["cp-2".into()]));
    }

    #[test]
    fn every_host_of_ours_must_run_this_build() {
        let kubelets = [("a", "v1.37.0+coxswain.1.abc"), ("b", "v1.36.0+coxswain"), ("c", "v1.34.1"), ("d", "")];
        let peers = HostVersions {
            api_servers: [("a".to_owned(), None), ("no-node".to_owned(), None)].into(),
            kubelets: kubelets.map(|(name, version)| (name.to_owned(), version.to_owned())).into(),
        };
        assert_eq!(peers.hosts_on_other_builds("v1.36.0+coxswain.1.abc"), ["no-node", "b"]);
    }
}
