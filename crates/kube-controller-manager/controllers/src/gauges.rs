//! Gauges that are computed from the informer caches, with upstream's names
//! (https://kubernetes.io/docs/reference/instrumentation/metrics/).
//!
//! Unlike upstream's, the gauges of desired EndpointSlices and VolumeAttachments count objects that are already
//! written.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::devices::{POD_CLAIM_NAME, allocation};
use api::volumes::{class_of, is_bound};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::api::storage::v1::VolumeAttachment;

use crate::endpoint_slice::{CONTROLLER as SLICED, MANAGED_BY, SERVICE_NAME};
use crate::endpoint_slice_mirroring::{CONTROLLER as MIRRORED, MAX_PER_SUBSET};
use crate::meta::Meta;
use crate::node_ipam::Pool;
use crate::node_lifecycle::{is_ready, zone_of};
use crate::resource_claim::has_admin_access;
use crate::stateful_set::max_unavailable;
use crate::volume::metrics::{csi_plugin, is_attached, plugin};

#[derive(Debug, Default)]
pub struct ObservedState {
    pub nodes: Vec<Arc<Node>>,
    pub volumes: Vec<Arc<PersistentVolume>>,
    pub claims: Vec<Arc<PersistentVolumeClaim>>,
    pub attachments: Vec<Arc<VolumeAttachment>>,
    pub device_claims: Vec<Arc<ResourceClaim>>,
    pub services: Vec<Arc<Service>>,
    pub slices: Vec<Arc<EndpointSlice>>,
    pub stateful_sets: Vec<Arc<StatefulSet>>,
    pub autoscalers: Vec<Arc<HorizontalPodAutoscaler>>,
    pub pools: Vec<Pool>,
    pub max_endpoints: usize,
    /// The controllers that run.
    pub running: Vec<&'static str>,
}

/// A gauge's values by label values.
type SeriesValues = BTreeMap<Vec<String>, f64>;

#[derive(Debug)]
pub struct Gauge {
    pub name: &'static str,
    pub labels: &'static [&'static str],
    pub help: &'static str,
    pub read: fn(&ObservedState) -> SeriesValues,
}

macro_rules! gauges {
    ($($name:literal $labels:expr, $help:literal, $read:expr;)*) => {
        pub const ALL: &[Gauge] = &[$(Gauge { name: $name, labels: &$labels, help: $help, read: $read }),*];
    };
}

const PVC_LABELS: [&str; 3] = ["namespace", "storage_class", "volume_attributes_class"];
const STATEFUL_SET_LABELS: [&str; 3] = ["pod_management_policy", "statefulset_name", "statefulset_namespace"];

gauges! {
    "node_collector_zone_size" ["zone"], "Number of nodes per zone", |of| nodes_by_zone(of, |_| true);
    "node_collector_unhealthy_nodes_in_zone" ["zone"],
        "Number of nodes that are not Ready, per zone", |of| nodes_by_zone(of, |node| !is_ready(node));
    "node_collector_zone_health" ["zone"], "Percentage of Ready nodes per zone", zone_health;
    "node_ipam_controller_cirdset_max_cidrs" ["clusterCIDR"],
        "Maximum number of node CIDRs", |of| cidr_pools(of, |_, all| all);
    "node_ipam_controller_cidrset_usage_cidrs" ["clusterCIDR"],
        "Fraction of node CIDRs allocated", |of| cidr_pools(of, |taken, all| taken / all);
    "pv_collector_bound_pv_count" ["storage_class"], "Number of bound PersistentVolumes", |of| pv_counts(of, true);
    "pv_collector_unbound_pv_count" ["storage_class"], "Number of unbound PersistentVolumes", |of| pv_counts(of, false);
    "pv_collector_total_pv_count" ["plugin_name", "volume_mode"], "Total number of PersistentVolumes", pvs_by_plugin;
    "pv_collector_bound_pvc_count" PVC_LABELS, "Number of bound PVCs", |of| pvc_counts(of, true);
    "pv_collector_unbound_pvc_count" PVC_LABELS, "Number of unbound PVCs", |of| pvc_counts(of, false);
    "attachdetach_controller_total_volumes" ["plugin_name", "state"],
        "Number of desired and actual volume attachments", attachments_by_state;
    "storage_count_attachable_volumes_in_use" ["node", "volume_plugin"], "Number of attachable volumes in use",
        |of| sum(of.attachments.iter().map(|one| row([&one.spec.node_name, &csi_plugin(&one.spec.attacher)], !one.deleting())));
    "resourceclaim_controller_resource_claims" ["admin_access", "allocated", "source"],
        "Number of ResourceClaims", device_claims;
    "endpoint_slice_controller_num_endpoint_slices" [],
        "Number of managed EndpointSlices", |of| total(slices(of, SLICED).count());
    "endpoint_slice_controller_endpoints_desired" [],
        "Number of endpoints in managed EndpointSlices", |of| total(slices(of, SLICED).map(endpoint_count).sum());
    "endpoint_slice_controller_desired_endpoint_slices" [],
        "Number of EndpointSlices needed with optimal packing", |of| ideal_slice_count(of, SLICED, of.max_endpoints);
    "endpoint_slice_controller_services_count_by_traffic_distribution" ["traffic_distribution"],
        "Number of Services by spec.trafficDistribution",
        |of| sum(of.services.iter().filter_map(|one| Some(row([one.spec.as_ref()?.traffic_distribution.as_ref()?], 1))));
    "endpoint_slice_mirroring_controller_num_endpoint_slices" [],
        "Number of mirrored EndpointSlices", |of| total(slices(of, MIRRORED).count());
    "endpoint_slice_mirroring_controller_endpoints_desired" [],
        "Number of endpoints in mirrored EndpointSlices", |of| total(slices(of, MIRRORED).map(endpoint_count).sum());
    "endpoint_slice_mirroring_controller_desired_endpoint_slices" [],
        "Number of mirrored EndpointSlices needed with optimal packing", |of| ideal_slice_count(of, MIRRORED, MAX_PER_SUBSET);
    "statefulset_controller_statefulset_max_unavailable" STATEFUL_SET_LABELS,
        "Maximum number of unavailable pods allowed during a StatefulSet rolling update",
        |of| stateful_sets(of, |spec, _| max_unavailable(spec) as f64);
    "statefulset_controller_statefulset_unavailable_replicas" STATEFUL_SET_LABELS, "Number of unavailable StatefulSet replicas",
        |of| stateful_sets(of, |spec, available| (spec.replicas.unwrap_or(1) - available).max(0).into());
    "horizontal_pod_autoscaler_controller_num_horizontal_pod_autoscalers" [],
        "Number of HorizontalPodAutoscalers", |of| total(of.autoscalers.len());
    "horizontal_pod_autoscaler_controller_desired_replicas" ["hpa_name", "namespace"],
        "Desired replica count of each HorizontalPodAutoscaler",
        |of| sum(of.autoscalers.iter().filter_map(|one| Some(row([one.name(), one.namespace()], one.status.as_ref()?.desired_replicas))));
    "running_managed_controllers" ["manager", "name"], "1 for each running controller",
        |of| sum(of.running.iter().map(|name| row(["kube-controller-manager", name], 1)));
}

fn row<const N: usize>(labels: [&str; N], value: impl Into<f64>) -> (Vec<String>, f64) {
    (labels.map(str::to_owned).into(), value.into())
}

/// Sums the values by labels. Labels whose values are all zero still get a row.
fn sum(all: impl Iterator<Item = (Vec<String>, f64)>) -> SeriesValues {
    let mut rows = SeriesValues::new();
    all.for_each(|(labels, value)| *rows.entry(labels).or_default() += value);
    rows
}

fn total(count: usize) -> SeriesValues {
    [row([], count as f64)].into()
}

fn nodes_by_zone(of: &ObservedState, counts: fn(&Node) -> bool) -> SeriesValues {
    sum(of.nodes.iter().map(|node| row([&zone_of(node)], counts(node))))
}

fn zone_health(of: &ObservedState) -> SeriesValues {
    let zones = nodes_by_zone(of, is_ready).into_iter().zip(nodes_by_zone(of, |_| true).into_values());
    zones.map(|((zone, ready), all)| (zone, 100.0 * ready / all)).collect()
}

fn cidr_pools(of: &ObservedState, read: fn(f64, f64) -> f64) -> SeriesValues {
    let taken = |pool: &Pool| of.nodes.iter().filter(|node| pool.has_cidr_of(node)).count() as f64;
    sum(of.pools.iter().map(|pool| row([&pool.cluster.to_string()], read(taken(pool), pool.size().into()))))
}

fn pv_counts(of: &ObservedState, bound: bool) -> SeriesValues {
    sum(of.volumes.iter().map(|volume| {
        let class = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        row([class.unwrap_or_default()], (phase == Some("Bound")) == bound)
    }))
}

fn pvs_by_plugin(of: &ObservedState) -> SeriesValues {
    sum(of.volumes.iter().filter_map(|one| Some(row([&plugin(one), one.spec.as_ref()?.volume_mode.as_ref()?], 1))))
}

fn pvc_counts(of: &ObservedState, bound: bool) -> SeriesValues {
    sum(of.claims.iter().map(|claim| {
        let attributes = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
        row([claim.namespace(), class_of(claim), attributes.unwrap_or_default()], is_bound(claim) == bound)
    }))
}

fn attachments_by_state(of: &ObservedState) -> SeriesValues {
    sum(of.attachments.iter().flat_map(|one| {
        let states = [("desired_state_of_world", !one.deleting()), ("actual_state_of_world", is_attached(one))];
        states.map(|(state, holds)| row([&csi_plugin(&one.spec.attacher), state], holds))
    }))
}

fn device_claims(of: &ObservedState) -> SeriesValues {
    let sources = [(api::extended::ANNOTATION, "extended_resource"), (POD_CLAIM_NAME, "resource_claim_template")];
    sum(of.device_claims.iter().map(|claim| {
        let source = sources.iter().find_map(|(mark, source)| claim.annotation(mark).and(Some(*source)));
        let [admin, allocated] = [has_admin_access(claim), allocation(claim).is_some()].map(|is| is.to_string());
        row([&admin, &allocated, source.unwrap_or_default()], 1)
    }))
}

fn slices<'a>(of: &'a ObservedState, manager: &'a str) -> impl Iterator<Item = &'a EndpointSlice> {
    of.slices.iter().map(Arc::as_ref).filter(move |slice| slice.label(MANAGED_BY) == Some(manager))
}

fn endpoint_count(slice: &EndpointSlice) -> usize {
    slice.endpoints.as_ref().map_or(0, Vec::len)
}

fn ideal_slice_count(of: &ObservedState, manager: &str, most: usize) -> SeriesValues {
    let mut alike = BTreeMap::<_, usize>::new();
    for slice in slices(of, manager) {
        let ports = Vec::from_iter(slice.ports.iter().flatten().map(|port| (&port.name, port.port)));
        *alike.entry((slice.namespace(), slice.label(SERVICE_NAME), &slice.address_type, ports)).or_default() +=
            endpoint_count(slice);
    }
    total(alike.values().map(|endpoints| endpoints.div_ceil(most).max(1)).sum())
}

/// `read` receives the spec and the number of available pods.
fn stateful_sets(of: &ObservedState, read: fn(&StatefulSetSpec, i32) -> f64) -> SeriesValues {
    sum(of.stateful_sets.iter().filter_map(|set| {
        let (spec, available) = (&set.spec, set.status.as_ref().and_then(|status| status.available_replicas));
        Some(row(
            [spec.pod_management_policy.as_ref()?, set.name(), set.namespace()],
            read(spec, available.unwrap_or(0)),
        ))
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::object;

    #[test]
    fn existing_objects_are_counted() {
        let node = |ready: &str| json!({"spec": {"podCIDR": "10.0.1.0/24"}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        let slice = json!({"metadata": {"labels": {MANAGED_BY: SLICED}}, "addressType": "IPv4", "endpoints": [{"addresses": []}]});
        let observed = ObservedState {
            nodes: object(json!(["True", "True", "True", "Unknown"].map(node))),
            volumes: object(json!([{"spec": {"storageClassName": "fast"}, "status": {"phase": "Bound"}}])),
            claims: object(json!([{"metadata": {"namespace": "a"}}])),
            slices: object(json!([slice, slice, slice])),
            stateful_sets: object(
                json!([{"spec": {"replicas": 3, "podManagementPolicy": "Parallel"}, "status": {"availableReplicas": 1}}]),
            ),
            pools: vec![Pool::new("10.0.0.0/20".parse().expect("a network"), 24).expect("a pool")],
            max_endpoints: 2,
            ..ObservedState::default()
        };
        for (name, expected) in [
            ("zone_size", row([""], 4)),
            ("nodes_in_zone", row([""], 1)),
            ("zone_health", row([""], 75)),
            ("usage_cidrs", row(["10.0.0.0/20"], 0.25)),
            ("_bound_pv_count", row(["fast"], 1)),
            ("unbound_pv_count", row(["fast"], 0)),
            ("_bound_pvc_count", row(["a", "", ""], 0)),
            ("unbound_pvc_count", row(["a", "", ""], 1)),
            ("slice_controller_desired_endpoint_slices", row([], 2)),
            ("mirroring_controller_num_endpoint_slices", row([], 0)),
            ("unavailable_replicas", row(["Parallel", "", ""], 2)),
        ] {
            let gauge = ALL.iter().find(|gauge| gauge.name.ends_with(name)).expect("a gauge");
            assert_eq!(gauge.labels.len(), expected.0.len(), "{name}");
            assert_eq!((gauge.read)(&observed), [expected].into(), "{name}");
        }
    }
}
