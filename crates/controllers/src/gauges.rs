//! How things stand with zones and volumes, under upstream's names (https://kubernetes.io/docs/reference/instrumentation/metrics/).

use std::collections::BTreeMap;
use std::sync::Arc;

use api::volumes::is_bound;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};

use crate::meta::Meta;
use crate::node_lifecycle::{is_ready, zone_of};

#[derive(Debug, Default)]
pub struct Observed {
    pub nodes: Vec<Arc<Node>>,
    pub volumes: Vec<Arc<PersistentVolume>>,
    pub claims: Vec<Arc<PersistentVolumeClaim>>,
}

/// By the value of the gauge's one label.
type Counts = BTreeMap<String, i64>;

#[derive(Debug)]
pub struct Gauge {
    pub name: &'static str,
    pub label: &'static str,
    pub help: &'static str,
    pub read: fn(&Observed) -> Counts,
}

const fn gauge(name: &'static str, label: &'static str, help: &'static str, read: fn(&Observed) -> Counts) -> Gauge {
    Gauge { name, label, help, read }
}

pub const ALL: &[Gauge] = &[
    gauge("node_collector_zone_size", "zone", "Nodes", |of| nodes(of, |_| true)),
    gauge("node_collector_unhealthy_nodes_in_zone", "zone", "Nodes that are not ready", |of| {
        nodes(of, |node| !is_ready(node))
    }),
    gauge("node_collector_zone_health", "zone", "Percent of the nodes that are ready", health),
    gauge("pv_collector_bound_pv_count", "storage_class", "Volumes that are bound", |of| volumes(of, true)),
    gauge("pv_collector_unbound_pv_count", "storage_class", "Volumes that are not", |of| volumes(of, false)),
    gauge("pv_collector_bound_pvc_count", "namespace", "Claims that are bound", |of| claims(of, true)),
    gauge("pv_collector_unbound_pvc_count", "namespace", "Claims that are not", |of| claims(of, false)),
];

/// A label of which nothing counts has a zero.
fn count(all: impl Iterator<Item = (String, bool)>) -> Counts {
    let mut counts = Counts::new();
    all.for_each(|(label, counts_too)| *counts.entry(label).or_default() += i64::from(counts_too));
    counts
}

fn nodes(of: &Observed, counts: fn(&Node) -> bool) -> Counts {
    count(of.nodes.iter().map(|node| (zone_of(node), counts(node))))
}

fn health(of: &Observed) -> Counts {
    let zones = nodes(of, is_ready).into_iter().zip(nodes(of, |_| true).into_values());
    zones.map(|((zone, ready), all)| (zone, 100 * ready / all)).collect()
}

fn volumes(of: &Observed, bound: bool) -> Counts {
    count(of.volumes.iter().map(|volume| {
        let class = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.clone());
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        (class.unwrap_or_default(), (phase == Some("Bound")) == bound)
    }))
}

fn claims(of: &Observed, bound: bool) -> Counts {
    count(of.claims.iter().map(|claim| (claim.namespace().to_owned(), is_bound(claim) == bound)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn zones_and_volumes_are_counted() {
        let node =
            |ready: &str| json!({"metadata": {}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        let volume = json!({"metadata": {}, "spec": {"storageClassName": "fast"}, "status": {"phase": "Bound"}});
        let observed = Observed {
            nodes: serde_json::from_value(json!(["True", "True", "True", "Unknown"].map(node))).expect("nodes"),
            volumes: serde_json::from_value(json!([volume])).expect("volumes"),
            claims: serde_json::from_value(json!([{"metadata": {"namespace": "a"}}])).expect("claims"),
        };
        let read: Vec<Counts> = ALL.iter().map(|gauge| (gauge.read)(&observed)).collect();
        let expected = json!([{"": 4}, {"": 1}, {"": 75}, {"fast": 1}, {"fast": 0}, {"a": 0}, {"a": 1}]);
        assert_eq!(json!(read), expected);
    }
}
