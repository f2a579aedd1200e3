//! The fields that mark a PersistentVolume of the built-in provisioner.

use std::path::Path;

use api::volumes::{LOCAL, PROVISIONED_BY};
use k8s_openapi::api::core::v1::{
    NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, PersistentVolumeClaim,
    VolumeNodeAffinity,
};

/// PV finalizer that stays until the node has deleted the directory.
pub const FINALIZER: &str = "local.coxswain.io/delete-data";
/// Node annotation with the comma-separated UIDs of the PVs whose directories the node has recorded.
pub const HELD: &str = "local.coxswain.io/volumes";
/// PV annotation that is set once the directory has existed, so that no node creates an empty one in its place.
pub const CREATED: &str = "local.coxswain.io/created";
/// StorageClass annotation that selects the type of new PVs: `local`, the default, or `hostPath`.
pub const VOLUME_TYPE: &str = "local.coxswain.io/volume-type";

/// The built-in provisioner of volumes whose size is enforced.
pub const LIMITED: &str = "coxswain.io/local-limited";

/// Whether this is the name of a built-in provisioner.
pub fn is_built_in(provisioner: &str) -> bool {
    matches!(provisioner, LOCAL | LIMITED)
}

/// Whether the PV belongs to a built-in provisioner.
pub fn is_provisioned(volume: &PersistentVolume) -> bool {
    annotation(volume, PROVISIONED_BY).is_some_and(is_built_in)
}

pub(crate) fn annotation<'a>(volume: &'a PersistentVolume, key: &str) -> Option<&'a str> {
    volume.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Parses a storage quantity. Returns `None` if it is invalid or negative.
pub fn bytes(quantity: &str) -> Option<u64> {
    quantity.parse::<api::quantity::Quantity>().ok()?.value().try_into().ok()
}

/// Returns the capacity of a PV in bytes.
pub fn capacity(volume: &PersistentVolume) -> Option<u64> {
    bytes(&volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?.0)
}

/// Returns the storage request of a PVC in bytes.
pub fn request(claim: &PersistentVolumeClaim) -> Option<u64> {
    bytes(&claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0)
}

/// Formats a size for messages, such as `1.5Gi`.
pub fn format_bytes(bytes: u64) -> String {
    let units = [("Ti", 1 << 40), ("Gi", 1 << 30), ("Mi", 1 << 20), ("Ki", 1 << 10)];
    let Some((name, unit)) = units.into_iter().find(|(_, unit)| bytes >= *unit) else {
        return format!("{bytes} bytes");
    };
    format!("{}{name}", format!("{:.1}", bytes as f64 / unit as f64).trim_end_matches(".0"))
}

/// Returns the directory of a provisioned PV, or the image file of a size-limited one. A path that is not named after
/// its PV is never created or deleted.
pub fn directory(volume: &PersistentVolume) -> Option<&Path> {
    let spec = volume.spec.as_ref().filter(|_| is_provisioned(volume))?;
    let path = Path::new(spec.local.as_ref().map(|it| &it.path).or(spec.host_path.as_ref().map(|it| &it.path))?);
    (path.file_name()? == volume.metadata.name.as_deref()?).then_some(path)
}

/// Whether a PV's name is safe as a component of a file path or a URL.
pub fn is_volume_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}

/// Pins a PV to one node. The hostname label is for tools and schedulers that ignore `matchFields`.
pub fn affinity(node: &str, hostname: Option<&str>) -> VolumeNodeAffinity {
    let is = |key: &str, value: &str| {
        vec![NodeSelectorRequirement { key: key.into(), operator: "In".into(), values: Some(vec![value.into()]) }]
    };
    let term = NodeSelectorTerm {
        match_fields: Some(is("metadata.name", node)),
        match_expressions: hostname.map(|hostname| is("kubernetes.io/hostname", hostname)),
    };
    VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: vec![term] }) }
}

/// Returns the node that [`affinity`] pinned the PV to.
pub fn node_name(volume: &PersistentVolume) -> Option<&str> {
    let term = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms.first()?;
    Some(term.match_fields.as_ref()?.first()?.values.as_ref()?.first()?)
}

/// Whether an API error is the Node authorizer's answer for a PV that does not exist or belongs to another node.
pub fn is_no_relationship_error(message: &str) -> bool {
    message.contains("no relationship found between node")
}
