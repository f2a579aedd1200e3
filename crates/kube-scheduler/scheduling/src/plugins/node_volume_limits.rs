//! NodeVolumeLimits: rejects nodes where a pod's volumes would exceed a CSI driver's attach limit in the CSINode.
//!
//! A driver with `preventPodSchedulingIfMissing` must also be listed in the CSINode.

use std::collections::{BTreeMap, BTreeSet};

use api::volumes::{class_of, is_bound, volume_name};

use crate::event::Event;
use crate::framework::{Cycle, Filter, Plugin, PreFilter};
use crate::migration;
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::rejection::Rejection;
use crate::storage::{CsiState, Storage};

pub struct NodeVolumeLimits;

/// Volume handles by driver. A volume that is used twice is attached once.
type HandlesByDriver<'a> = BTreeMap<&'a str, BTreeSet<String>>;

struct VolumeLimitFilter<'a> {
    storage: &'a Storage,
    csi: &'a CsiState,
    wanted: HandlesByDriver<'a>,
}

/// Returns the driver and handle of a PVC's volume, or a placeholder handle if it is unbound.
fn pvc_handle<'a>(storage: &'a Storage, pod: &PodInfo, name: &str) -> Option<(&'a str, String)> {
    let claim = storage.claim(pod, name)?;
    if is_bound(claim) {
        return pv_handle(storage, volume_name(claim));
    }
    let class = storage.classes.get(class_of(claim))?;
    Some((migration::driver(&class.provisioner), format!("{}/{name}", pod.namespace)))
}

fn pv_handle<'a>(storage: &'a Storage, volume: &str) -> Option<(&'a str, String)> {
    migration::pv_driver_and_handle(storage.volumes.get(volume)?)
}

fn add_handles<'a>(storage: &'a Storage, pod: &'a PodInfo, into: &mut HandlesByDriver<'a>) {
    let own = pod.migrated.iter().map(|(driver, handle)| (&**driver, handle.to_string()));
    for (driver, handle) in pod.claims.iter().filter_map(|name| pvc_handle(storage, pod, name)).chain(own) {
        into.entry(driver).or_default().insert(handle);
    }
}

impl Plugin for NodeVolumeLimits {
    fn pre_filter<'a>(&'a self, cycle: Cycle<'a>) -> PreFilter<'a> {
        let (storage, csi) = (&cycle.snapshot.storage, &cycle.snapshot.csi);
        if storage.limits.is_empty() && csi.required.is_empty() {
            return PreFilter::Skip;
        }
        let mut limits = VolumeLimitFilter { storage, csi, wanted: HandlesByDriver::new() };
        add_handles(storage, cycle.pod, &mut limits.wanted);
        if limits.wanted.is_empty() { PreFilter::Skip } else { PreFilter::Check(Box::new(limits)) }
    }

    fn queueing_hint(&self, _pod: &PodInfo, event: Event<'_>) -> bool {
        let freed = event.deleted_pod().is_some_and(|gone| !gone.claims.is_empty() || !gone.migrated.is_empty());
        freed || matches!(event, Event::NodeAdded(_) | Event::ClaimChanged { .. } | Event::VolumesChanged)
    }
}

impl Filter for VolumeLimitFilter<'_> {
    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        if let Some(driver) = self.wanted.keys().find(|driver| self.csi.lacks_required_driver(driver, &node.name)) {
            return Err(Rejection::unschedulable(format!("{driver} CSI driver is not installed on the node")));
        }
        let Some(limits) = self.storage.limits.get(&*node.name) else { return Ok(()) };
        let mut attached = HandlesByDriver::new();
        node.pods.iter().for_each(|pod| add_handles(self.storage, pod, &mut attached));
        // A volume counts against the limit until it is detached, which may be long after its pod was deleted.
        let attachments = self.storage.attachments.get(&*node.name).into_iter().flat_map(BTreeMap::values);
        for (driver, handle) in attachments.filter_map(|volume| pv_handle(self.storage, volume)) {
            attached.entry(driver).or_default().insert(handle);
        }
        let none = BTreeSet::new();
        let exceeds = |(driver, wanted): (&&str, &BTreeSet<String>)| {
            let current = attached.get(driver).unwrap_or(&none);
            let more = wanted.difference(current).count();
            more > 0 && limits.get(*driver).is_some_and(|limit| current.len() + more > *limit)
        };
        if self.wanted.iter().any(exceeds) {
            return Err(Rejection::unschedulable("node(s) exceed max volume count"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use crate::plugins::testing::{cluster, verdicts};
    use crate::testing::{node, pod};

    #[test]
    fn filter() {
        let claiming = |name: &str, claims: &[&str]| {
            let volume = |claim: &&str| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
            pod(name, json!({"spec": {"volumes": claims.iter().map(volume).collect::<Vec<_>>()}}))
        };
        let check = |limit: usize, claims: &[&str], fits: bool| {
            let mut snapshot = cluster([node("a", json!({}))], [("a", claiming("other", &["x"]))]);
            let storage = &mut snapshot.storage;
            for name in ["x", "y", "z"] {
                let claim = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": {"volumeName": name}});
                let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
                storage.claims.insert(("default".into(), name.into()), claim);
                let volume = json!({"spec": {"csi": {"driver": "d", "volumeHandle": name}}});
                storage.volumes.insert(name.into(), Arc::new(serde_json::from_value(volume).expect("a volume")));
            }
            storage.attachments.insert("a".into(), ["x", "y"].map(|name| (name.into(), name.into())).into());
            storage.limits.insert("a".into(), [("d".into(), limit)].into());
            let got = verdicts("NodeVolumeLimits", Value::Null, &snapshot, &claiming("p", claims));
            assert_eq!(got[0].is_none(), fits, "{limit} {claims:?}");
        };
        check(3, &["z"], true);
        check(2, &["z"], false);
        check(2, &["x"], true);
        check(2, &[], true);
        check(0, &["x"], true);
    }

    #[test]
    fn a_driver_can_require_to_be_installed() {
        let user =
            pod("p", json!({"spec": {"volumes": [{"name": "v", "awsElasticBlockStore": {"volumeID": "vol-1"}}]}}));
        let mut snapshot = cluster(["a", "b", "c"].map(|name| node(name, json!({}))), []);
        snapshot.csi.installed =
            [("a".into(), vec!["ebs.csi.aws.com".into()]), ("b".into(), vec!["other".into()])].into();
        snapshot.csi.required.insert("other".into());
        assert_eq!(verdicts("NodeVolumeLimits", Value::Null, &snapshot, &user), [None, None, None]);
        snapshot.csi.required.insert("ebs.csi.aws.com".into());
        let missing = Some("ebs.csi.aws.com CSI driver is not installed on the node".to_owned());
        assert_eq!(verdicts("NodeVolumeLimits", Value::Null, &snapshot, &user), [None, missing.clone(), missing]);
    }

    #[test]
    fn a_disk_of_an_old_type_takes_a_slot_of_its_driver() {
        let with = |name, id| {
            pod(name, json!({"spec": {"volumes": [{"name": "v", "awsElasticBlockStore": {"volumeID": id}}]}}))
        };
        let mut snapshot = cluster([node("a", json!({}))], [("a", with("other", "aws://east/vol-1"))]);
        snapshot.storage.limits.insert("a".into(), [("ebs.csi.aws.com".into(), 1)].into());
        let fits = |id| verdicts("NodeVolumeLimits", Value::Null, &snapshot, &with("p", id))[0].is_none();
        assert_eq!(["vol-1", "vol-2"].map(fits), [true, false]);
    }
}
