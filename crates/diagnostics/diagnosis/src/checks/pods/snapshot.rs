//! Builds the scheduler's view of the cluster for one pod, without keeping the cluster's pods.
//!
//! Most pods matter only through their requests, which are added to their node's totals. Pods that interact through
//! affinity, spreading, ports or volumes are reduced to those fields, and equal ones share one `Arc`.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Namespace;
use local_volumes::limited::Report;
use scheduling::labels::Labels;
use scheduling::pod::AffinityTerm;
use scheduling::storage::Storage;
use scheduling::{NodeInfo, PodInfo, Snapshot};
use serde_json::Value;

use crate::checks::storage::volume;
use crate::cluster::object::{Object as _, decode};
use crate::cluster::source::{NAMESPACE, NODE, POD, PV, PVC, STORAGE_CLASS, Source, try_list};
use crate::evidence::investigation::Investigation;

const MAX_SNAPSHOTS: usize = 4;
const MAX_NODES: usize = 5000;
const MAX_DISTINCT_PODS: usize = 2000;
const MAX_VOLUMES: usize = 500;

pub fn build(cx: &mut Investigation<'_>, pod: &Value) -> Result<(Snapshot, PodInfo), String> {
    cx.snapshots += 1;
    within_limit(cx.snapshots, MAX_SNAPSHOTS, "differently unschedulable pods")?;
    let running = POD.within("").fields("status.phase!=Succeeded,status.phase!=Failed");
    cx.inventory.map_or(Ok(()), |inventory| inventory.reserve_snapshot(running))?;
    let (source, pod) = (cx.source, pod_info(pod)?);
    let (mut nodes, mut snapshot, mut distinct) = (BTreeMap::new(), Snapshot::default(), Vec::new());
    try_list(source, NODE.within(""), &mut |node| {
        let (name, node) = (node.name(), decode(node)?);
        nodes.insert(name.to_owned(), NodeInfo { images: Arc::default(), ..NodeInfo::new(&node) });
        snapshot.csi.local_room.extend(Report::of(&node.metadata).map(|room| (name.into(), room)));
        within_limit(nodes.len(), MAX_NODES, "nodes")
    })?;

    try_list(source, running, &mut |other| {
        let Some(node) = nodes.get_mut(other.text("/spec/nodeName")) else { return Ok(()) };
        let other = pod_info(other)?;
        node.requested.add(&other.requests.exact);
        if affects_scheduling(&pod, &other) {
            snapshot.add_pod(&node.name, intern(&mut distinct, other));
        } else {
            node.allowed_pods -= 1;
        }
        within_limit(distinct.len(), MAX_DISTINCT_PODS, "distinct pods that affect its placement")
    })?;
    nodes.into_values().for_each(|node| snapshot.set_node(node));

    if pod.pod_affinity.is_some() || distinct.iter().any(|other| other.pod_affinity.is_some()) {
        try_list(source, NAMESPACE.within(""), &mut |namespace| {
            let name = namespace.name();
            if *pod.namespace == *name || distinct.iter().any(|other| *other.namespace == *name) {
                let labels = Labels::from(decode::<Namespace>(namespace)?.metadata.labels.as_ref());
                snapshot.namespaces_mut().insert(name.into(), labels);
            }
            Ok(())
        })?;
    }
    snapshot.storage = storage(source, &pod)?;
    Ok((snapshot, pod))
}

pub fn pod_info(pod: &Value) -> Result<PodInfo, String> {
    let typed = codec::from_value(pod).map_err(|error| format!("failed to decode pod {}: {error}", pod.name()))?;
    Ok(PodInfo::new(&typed))
}

fn within_limit(count: usize, limit: usize, what: &str) -> Result<(), String> {
    if count > limit { Err(format!("the limit is {limit} {what}")) } else { Ok(()) }
}

/// Whether a filter may need more of `other` than its requests.
fn affects_scheduling(pod: &PodInfo, other: &PodInfo) -> bool {
    let selects = |terms: &[AffinityTerm], of: &PodInfo| terms.iter().any(|term| term.selector.matches(&of.labels));
    pod.pod_affinity.as_ref().is_some_and(|own| selects(&own.required, other) || selects(&own.anti_required, other))
        || other.pod_affinity.as_ref().is_some_and(|theirs| selects(&theirs.anti_required, pod))
        || pod.spread.iter().any(|constraint| constraint.hard && constraint.selector.matches(&other.labels))
        || pod.host_ports.iter().any(|port| other.host_ports.iter().any(|used| used.conflicts_with(port)))
        || pod.claims.iter().any(|claim| other.claims.contains(claim))
        || (!pod.disks.is_empty() && !other.disks.is_empty())
}

fn intern(distinct: &mut Vec<Arc<PodInfo>>, pod: PodInfo) -> Arc<PodInfo> {
    fn key(pod: &PodInfo) -> impl PartialEq {
        (&pod.labels, &pod.namespace, pod.terminating, &pod.pod_affinity, &pod.host_ports, &pod.claims)
    }
    if let Some(known) =
        distinct.iter().rfind(|known| key(known) == key(&pod) && known.disks.len() + pod.disks.len() == 0)
    {
        return known.clone();
    }
    let PodInfo { labels, namespace, terminating, pod_affinity, host_ports, claims, disks, .. } = pod;
    let reduced = Arc::new(PodInfo {
        labels,
        namespace,
        terminating,
        pod_affinity,
        host_ports,
        claims,
        disks,
        ..PodInfo::default()
    });
    distinct.push(reduced.clone());
    reduced
}

fn storage(source: &dyn Source, pod: &PodInfo) -> Result<Storage, String> {
    let mut storage = Storage::default();
    for name in &pod.claims {
        let Some(claim) = source.get(PVC, &pod.namespace, name)? else { continue };
        storage.claims.insert((pod.namespace.clone(), name.clone()), Arc::new(decode(&claim)?));
        let (bound, class) = (claim.text("/spec/volumeName"), volume::class_name(&claim));
        if let Some(volume) = source.get(PV, "", bound)? {
            storage.volumes.insert(bound.into(), Arc::new(decode(&volume)?));
        } else if let Some(found) = source.get(STORAGE_CLASS, "", class)? {
            storage.classes.insert(class.into(), Arc::new(decode(&found)?));
        }
    }
    if !storage.classes.is_empty() {
        try_list(source, PV.within(""), &mut |volume| {
            if volume.phase() == "Available" && storage.classes.contains_key(volume::class_name(volume)) {
                storage.volumes.insert(volume.name().into(), Arc::new(decode(volume)?));
            }
            within_limit(storage.volumes.len(), MAX_VOLUMES, "available PersistentVolumes")
        })?;
    }
    Ok(storage)
}
