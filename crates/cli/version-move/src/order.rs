//! Decides which daemons of a host may switch next. Pure.

use std::collections::BTreeMap;

use features::Version;
use serde_json::Value;

use crate::versions::Versions;

/// What the hosts of a cluster run, by node name.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    /// `None` for an API server that does not answer.
    pub api_servers: BTreeMap<String, Option<Version>>,
    /// Each Node's `kubeletVersion`. A worker cannot list Nodes, and does not need them.
    pub kubelets: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq)]
pub enum Next {
    Done,
    Switch(Versions),
    /// These hosts must switch first.
    Wait(Vec<String>),
}

/// Returns a Node's name and `kubeletVersion`.
pub fn kubelet(node: &Value) -> (String, String) {
    let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str().unwrap_or_default();
    (api::meta::name(node).to_owned(), version.to_owned())
}

/// Returns the part of a version that identifies a build of Coxswain.
fn build(version: &str) -> Option<&str> {
    version.split_once("+coxswain").map(|(_, build)| build)
}

/// Returns the version of a kubelet of ours. A version change ignores other kubelets, such as virtual ones.
fn emulated(kubelet: &str) -> Option<Version> {
    build(kubelet).and(kubelet.parse().ok())
}

impl Peers {
    pub fn next(&self, name: &str, is_control_plane: bool, own: Versions, target: Version) -> Next {
        let (done, mut waiting) = (Versions::all(target), Vec::new());
        if own == done {
            return Next::Done;
        }
        if is_control_plane && own.others > target {
            return Next::Switch(Versions { others: target, ..own });
        }
        if is_control_plane && own.api_server < target {
            return Next::Switch(Versions { api_server: target, ..own });
        }
        if own.others < target {
            waiting.extend(self.api_servers.iter().filter(|(_, at)| **at < Some(target)).map(|(name, _)| name));
        } else if is_control_plane {
            waiting.extend(self.kubelets.iter().filter(|(_, at)| emulated(at) > Some(target)).map(|(name, _)| name));
        }
        waiting.retain(|other| *other != name);
        if waiting.is_empty() { Next::Switch(done) } else { Next::Wait(waiting.into_iter().cloned().collect()) }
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
    pub fn other_releases(&self, own: &str) -> Vec<String> {
        let missing = self.api_servers.keys().filter(|name| !self.kubelets.contains_key(*name));
        let others = self.kubelets.iter().filter(|(_, at)| build(at).is_some() && build(at) != build(own));
        missing.chain(others.map(|(name, _)| name)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use features::Version::{V1_36, V1_37};

    use super::*;

    const NAMES: [&str; 4] = ["cp-1", "cp-2", "cp-3", "worker"];

    fn observe(hosts: &[Versions; 4]) -> Peers {
        let all = || NAMES.into_iter().map(str::to_owned).zip(hosts);
        Peers {
            api_servers: all().take(3).map(|(name, at)| (name, Some(at.api_server))).collect(),
            kubelets: all().map(|(name, at)| (name, at.others.git_version())).collect(),
        }
    }

    /// Makes one switch, if the order allows it.
    fn step(hosts: &mut [Versions; 4], host: usize, target: Version) -> bool {
        let Next::Switch(next) = observe(hosts).next(NAMES[host], host < 3, hosts[host], target) else { return false };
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
        assert_eq!(peers.next("worker", false, Versions::all(V1_36), V1_37), Next::Wait(vec!["cp-2".into()]));
    }

    #[test]
    fn every_host_of_ours_must_run_this_build() {
        let kubelets = [("a", "v1.37.0+coxswain.1.abc"), ("b", "v1.36.0+coxswain"), ("c", "v1.34.1"), ("d", "")];
        let peers = Peers {
            api_servers: [("a".to_owned(), None), ("no-node".to_owned(), None)].into(),
            kubelets: kubelets.map(|(name, version)| (name.to_owned(), version.to_owned())).into(),
        };
        assert_eq!(peers.other_releases("v1.36.0+coxswain.1.abc"), ["no-node", "b"]);
    }
}
