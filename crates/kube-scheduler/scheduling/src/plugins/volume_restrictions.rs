//! VolumeRestrictions: only one pod may use a ReadWriteOncePod PVC, and only one pod per node a writable inline disk.

use crate::event::Event;
use crate::framework::{Cycle, Filter, Plugin, PreFilter};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::rejection::Rejection;

const IN_USE: &str =
    "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";

pub struct VolumeRestrictions;

/// The pod's ReadWriteOncePod PVCs.
struct RestrictionsFilter<'a> {
    pod: &'a PodInfo,
    claims: Vec<&'a str>,
    /// The number of other pods that use one of them, on any node.
    users: usize,
}

impl RestrictionsFilter<'_> {
    fn shares_pvc_with(&self, other: &PodInfo) -> bool {
        other.uid != self.pod.uid
            && other.namespace == self.pod.namespace
            && other.claims.iter().any(|claim| self.claims.contains(&&**claim))
    }
}

impl Plugin for VolumeRestrictions {
    fn pre_filter<'a>(&'a self, cycle: Cycle<'a>) -> PreFilter<'a> {
        let Cycle { snapshot, pod } = cycle;
        let exclusive = |name: &&str| {
            let claim = snapshot.storage.claim(pod, name);
            let modes = claim.and_then(|claim| claim.spec.as_ref()?.access_modes.as_ref());
            modes.is_some_and(|modes| modes.iter().any(|mode| mode == "ReadWriteOncePod"))
        };
        let claims: Vec<&str> = pod.claims.iter().map(|name| &**name).filter(exclusive).collect();
        if claims.is_empty() && pod.disks.is_empty() {
            return PreFilter::Skip;
        }
        let mut found = RestrictionsFilter { pod, claims, users: 0 };
        found.users =
            snapshot.nodes().iter().flat_map(|node| &node.pods).filter(|other| found.shares_pvc_with(other)).count();
        PreFilter::Check(Box::new(found))
    }

    fn queueing_hint(&self, pod: &PodInfo, event: Event<'_>) -> bool {
        let was_conflicting =
            |gone: &PodInfo| gone.claims.iter().any(|claim| pod.claims.contains(claim)) || has_conflict(pod, gone);
        event.deleted_pod().is_some_and(was_conflicting)
            || matches!(event, Event::ClaimChanged { .. } | Event::NodeAdded(_))
    }
}

fn has_conflict(one: &PodInfo, other: &PodInfo) -> bool {
    one.uid != other.uid && one.disks.iter().any(|disk| other.disks.iter().any(|theirs| disk.conflicts_with(theirs)))
}

impl Filter for RestrictionsFilter<'_> {
    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        if node.pods.iter().any(|other| has_conflict(self.pod, other)) {
            return Err(Rejection::unschedulable("node(s) had no available disk"));
        }
        if self.users > 0 { Err(Rejection::unschedulable(IN_USE)) } else { Ok(()) }
    }

    fn add_pod(&mut self, pod: &PodInfo, _node: &NodeInfo) {
        self.users += usize::from(self.shares_pvc_with(pod));
    }

    fn remove_pod(&mut self, pod: &PodInfo, _node: &NodeInfo) {
        self.users -= usize::from(self.shares_pvc_with(pod));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::IN_USE;
    use crate::plugins::testing::{cluster, verdicts};
    use crate::testing::{node, pod};

    #[test]
    fn filter() {
        let claiming = |name: &str, claim: &str| {
            pod(name, json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}}))
        };
        let check = |mode: &str, claim: &str, expected: Option<&str>| {
            let nodes = [node("a", json!({})), node("b", json!({}))];
            let mut snapshot = cluster(nodes, [("a", claiming("other", "x"))]);
            let claim_of_mode = json!({"spec": {"accessModes": [mode]}});
            let found = Arc::new(serde_json::from_value(claim_of_mode).expect("a claim"));
            snapshot.storage.claims.insert(("default".into(), claim.into()), found);
            let got = verdicts("VolumeRestrictions", Value::Null, &snapshot, &claiming("p", claim));
            assert_eq!(got.iter().map(Option::as_deref).collect::<Vec<_>>(), [expected; 2], "{mode} {claim}");
        };
        check("ReadWriteOncePod", "x", Some(IN_USE));
        check("ReadWriteOncePod", "y", None);
        check("ReadWriteOnce", "x", None);
    }
}
