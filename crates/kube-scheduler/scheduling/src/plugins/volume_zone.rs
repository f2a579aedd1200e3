//! VolumeZone: a pod whose PV has zone or region labels fits only nodes in those zones or regions.

use std::sync::Arc;

use api::volumes::{is_bound, volume_name};
use k8s_openapi::api::core::v1::PersistentVolume;

use crate::event::Event;
use crate::framework::{Cycle, Filter, Plugin, PreFilter};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::rejection::Rejection;

const CONFLICT_REASON: &str = "node(s) had no available volume zone";
/// The topology labels, each with its beta name.
const LABELS: [(&str, &str); 2] = [
    ("topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"),
    ("topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region"),
];
/// Separates the zones in the label of a multi-zone volume.
const SEPARATOR: &str = "__";

pub struct VolumeZone;

/// The label values that the pod's PVs require of a node. Each has the label's name on the PV, and its current name as
/// a fallback.
struct RequiredZoneLabels<'a>(Vec<((&'static str, &'static str), &'a str)>);

fn zone_labels(volume: &PersistentVolume) -> impl Iterator<Item = ((&'static str, &'static str), &str)> {
    let labels = volume.metadata.labels.as_ref();
    let asked = LABELS.into_iter().flat_map(|(present, old)| [(present, present), (old, present)]);
    asked
        .filter_map(move |names| Some((names, labels?.get(names.0)?.as_str())))
        .filter(|(_, values)| !values.split(SEPARATOR).any(str::is_empty))
}

impl Plugin for VolumeZone {
    fn pre_filter<'a>(&'a self, cycle: Cycle<'a>) -> PreFilter<'a> {
        let Cycle { snapshot, pod } = cycle;
        let storage = &snapshot.storage;
        let bound = pod.claims.iter().filter_map(|name| storage.claim(pod, name).filter(|claim| is_bound(claim)));
        let volumes = bound.filter_map(|claim| storage.volumes.get(volume_name(claim)));
        let found: Vec<_> = volumes.flat_map(|volume: &Arc<PersistentVolume>| zone_labels(volume)).collect();
        if found.is_empty() { PreFilter::Skip } else { PreFilter::Check(Box::new(RequiredZoneLabels(found))) }
    }

    fn queueing_hint(&self, _pod: &PodInfo, event: Event<'_>) -> bool {
        event.node_changed(|node| &node.labels) || matches!(event, Event::ClaimChanged { .. } | Event::VolumesChanged)
    }
}

impl Filter for RequiredZoneLabels<'_> {
    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        let label = |name: &str| node.labels.get(name);
        let has_any = LABELS.iter().any(|names| label(names.0).or_else(|| label(names.1)).is_some());
        let reaches = |(names, values): &((&str, &str), &str)| {
            let here = label(names.0).or_else(|| label(names.1));
            here.is_some_and(|here| values.split(SEPARATOR).any(|value| value == here))
        };
        // A node without topology labels passes, because single-zone clusters need none.
        if !has_any || self.0.iter().all(reaches) { Ok(()) } else { Err(Rejection::unresolvable(CONFLICT_REASON)) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::CONFLICT_REASON;
    use crate::plugins::testing::{cluster, verdicts};
    use crate::testing::{labelled, node, pod};

    #[test]
    fn filter() {
        let check = |labels: Value, expected: [Option<&str>; 3]| {
            let zone = |name: &str, zone: &str| labelled(name, json!({"topology.kubernetes.io/zone": zone}));
            let mut snapshot = cluster([zone("a", "east"), zone("b", "west"), node("c", json!({}))], []);
            let claim = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": {"volumeName": "v"}});
            let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
            snapshot.storage.claims.insert(("default".into(), "x".into()), claim);
            let volume = json!({"metadata": {"name": "v", "labels": labels}});
            snapshot.storage.volumes.insert("v".into(), Arc::new(serde_json::from_value(volume).expect("a volume")));
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "x"}}]);
            let got = verdicts("VolumeZone", Value::Null, &snapshot, &pod("p", json!({"spec": {"volumes": volumes}})));
            assert_eq!(got.iter().map(Option::as_deref).collect::<Vec<_>>(), expected, "{labels}");
        };
        check(json!({}), [None; 3]);
        check(json!({"topology.kubernetes.io/zone": ""}), [None; 3]);
        let both = json!({"topology.kubernetes.io/zone": "east", "failure-domain.beta.kubernetes.io/zone": "west"});
        check(both, [Some(CONFLICT_REASON), Some(CONFLICT_REASON), None]);
        check(json!({"topology.kubernetes.io/zone": "east"}), [None, Some(CONFLICT_REASON), None]);
        check(json!({"failure-domain.beta.kubernetes.io/zone": "west"}), [Some(CONFLICT_REASON), None, None]);
        check(json!({"topology.kubernetes.io/zone": "west__east"}), [None; 3]);
    }
}
