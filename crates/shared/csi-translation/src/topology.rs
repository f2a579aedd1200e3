//! Rewrites a PV's zone and region constraints to the node labels of its CSI driver.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, PersistentVolumeSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::plugin::Plugin;

pub const ZONE: &str = "topology.kubernetes.io/zone";
pub const BETA_ZONE: &str = "failure-domain.beta.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";
const BETA_REGION: &str = "failure-domain.beta.kubernetes.io/region";
/// Separates the zones in the label of a replicated disk.
pub const ZONE_SEPARATOR: &str = "__";

pub fn label<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.labels.as_ref()?.get(key).map(String::as_str)
}

/// Uses the PV's node affinity, or else its labels. In each, the stable keys take precedence over the beta ones.
pub fn translate(plugin: Plugin, metadata: &ObjectMeta, spec: &mut PersistentVolumeSpec) {
    let driver_zone = match plugin {
        Plugin::AwsEbs => "topology.ebs.csi.aws.com/zone",
        Plugin::Cinder => "topology.cinder.csi.openstack.org/zone",
        Plugin::GcePd => "topology.gke.io/zone",
        Plugin::Vsphere => "topology.csi.vmware.com/zone",
        Plugin::AzureDisk | Plugin::AzureFile | Plugin::Portworx => return,
    };
    let keys = [(ZONE, REGION), (BETA_ZONE, BETA_REGION)];
    let in_affinity = keys.into_iter().find(|(zone, _)| requirements(spec).any(|it| it.key == *zone));
    let in_labels = keys.into_iter().find(|(zone, _)| label(metadata, zone).is_some());
    let (zone, region) = in_affinity.or(in_labels).unwrap_or(keys[0]);
    if plugin == Plugin::Vsphere {
        for (from, to) in [(zone, driver_zone), (region, "topology.csi.vmware.com/region")] {
            if !rename_affinity_key(spec, from, to) {
                add_requirement(spec, to, label(metadata, from).into_iter());
            }
        }
        return;
    }
    if !rename_affinity_key(spec, zone, driver_zone) {
        add_requirement(spec, driver_zone, label(metadata, zone).unwrap_or_default().split(ZONE_SEPARATOR));
    }
    rename_affinity_key(spec, region, REGION);
}

fn requirements(spec: &mut PersistentVolumeSpec) -> impl Iterator<Item = &mut NodeSelectorRequirement> {
    let required = spec.node_affinity.iter_mut().flat_map(|affinity| &mut affinity.required);
    required.flat_map(|it| &mut it.node_selector_terms).flat_map(|term| &mut term.match_expressions).flatten()
}

/// Renames a key if the node affinity lists values for it, and returns whether it did.
fn rename_affinity_key(spec: &mut PersistentVolumeSpec, from: &str, to: &str) -> bool {
    let is_used = requirements(spec).any(|it| it.key == from && it.values.as_ref().is_some_and(|all| !all.is_empty()));
    requirements(spec).filter(|it| is_used && it.key == from).for_each(|it| to.clone_into(&mut it.key));
    is_used
}

/// Adds a requirement to every term, unless there are no values.
fn add_requirement<'a>(spec: &mut PersistentVolumeSpec, key: &str, values: impl Iterator<Item = &'a str>) {
    let values = BTreeSet::from_iter(values.filter(|value| !value.is_empty()).map(str::to_owned));
    if values.is_empty() {
        return;
    }
    let values = Some(Vec::from_iter(values));
    let requirement = NodeSelectorRequirement { key: key.to_owned(), operator: "In".to_owned(), values };
    let terms = &mut spec.node_affinity.get_or_insert_default().required.get_or_insert_default().node_selector_terms;
    if terms.is_empty() {
        terms.push(NodeSelectorTerm::default());
    }
    for term in terms {
        term.match_expressions.get_or_insert_default().push(requirement.clone());
    }
}
