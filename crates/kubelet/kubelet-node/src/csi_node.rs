//! Publishes this node's CSI drivers in its CSINode object, and their topology in the Node's labels.
//! <https://kubernetes-csi.github.io/docs/csi-node-object.html>

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver, VolumeNodeResources};
use kube::Resource;
use kube::api::{Api, Patch, PatchParams, PostParams};
use kubelet_devices::plugins::wire::csi::NodeGetInfoResponse as Info;
use serde_json::json;

const NODE_ID_ANNOTATION: &str = "csi.volume.kubernetes.io/nodeid";
/// The CSINode annotation that lists the in-tree plugins whose volumes this node mounts through CSI.
const MIGRATED_PLUGINS: &str = "storage.alpha.kubernetes.io/migrated-plugins";

/// Each driver's `NodeGetInfo` response, by driver name.
pub type Drivers = BTreeMap<String, Info>;

fn topology(info: &Info) -> BTreeMap<&String, &String> {
    info.accessible_topology.iter().flat_map(|topology| &topology.segments).collect()
}

fn driver_entry((name, info): (&String, &Info)) -> CSINodeDriver {
    let most = i32::try_from(info.max_volumes_per_node).unwrap_or(i32::MAX);
    CSINodeDriver {
        name: name.clone(),
        node_id: info.node_id.clone(),
        topology_keys: Some(topology(info).into_keys().cloned().collect::<Vec<_>>()).filter(|keys| !keys.is_empty()),
        allocatable: (most > 0).then_some(VolumeNodeResources { count: Some(most) }),
    }
}

/// Publishes the drivers. The labels are written first, because readers of the CSINode expect them.
pub async fn publish(client: &kube::Client, node: &Node, drivers: &Drivers) -> kube::Result<()> {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let ids: BTreeMap<_, _> = drivers.iter().map(|(driver, info)| (driver, &info.node_id)).collect();
    let ids = (!ids.is_empty()).then(|| json!(ids).to_string());
    if ids.is_some() || node.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(NODE_ID_ANNOTATION)) {
        // An existing label is never overwritten, because volumes may have an affinity to it.
        let is_new = |(key, _): &(&String, _)| node.metadata.labels.as_ref().is_none_or(|all| !all.contains_key(*key));
        let labels: BTreeMap<_, _> = drivers.values().flat_map(topology).filter(is_new).collect();
        let patch = json!({"metadata": {"labels": labels, "annotations": {NODE_ID_ANNOTATION: ids}}});
        Api::<Node>::all(client.clone()).patch(name, &PatchParams::default(), &Patch::Merge(patch)).await?;
    }
    write_csi_node(&Api::all(client.clone()), node, drivers.iter().map(driver_entry).collect()).await
}

async fn write_csi_node(api: &Api<CSINode>, node: &Node, wanted: Vec<CSINodeDriver>) -> kube::Result<()> {
    let (name, post) = (node.metadata.name.as_deref().unwrap_or_default(), PostParams::default());
    let owners = Some(node.owner_ref(&()).into_iter().collect());
    let Some(mut known) = api.get_opt(name).await? else {
        let mut new = CSINode::default();
        (new.metadata.name, new.metadata.owner_references, new.spec.drivers) = (Some(name.to_owned()), owners, wanted);
        set_migrated_plugins(&mut new);
        return api.create(&post, &new).await.map(drop);
    };
    // Only `allocatable` is mutable. For other changes an entry is removed and added again.
    let is_outdated = |old: &CSINodeDriver| {
        wanted
            .iter()
            .any(|new| new.name == old.name && (new.node_id != old.node_id || new.topology_keys != old.topology_keys))
    };
    if known.spec.drivers.iter().any(is_outdated) {
        known.spec.drivers.retain(|old| !is_outdated(old));
        known = api.replace(name, &post, &known).await?;
    }
    if set_migrated_plugins(&mut known) || known.spec.drivers != wanted || known.metadata.owner_references != owners {
        (known.spec.drivers, known.metadata.owner_references) = (wanted, owners);
        api.replace(name, &post, &known).await?;
    }
    Ok(())
}

/// Returns whether the annotation changed.
fn set_migrated_plugins(node: &mut CSINode) -> bool {
    let names = Vec::from_iter(csi_translation::Plugin::ALL.iter().map(|plugin| plugin.name())).join(",");
    node.metadata.annotations.get_or_insert_default().insert(MIGRATED_PLUGINS.to_owned(), names.clone()) != Some(names)
}
