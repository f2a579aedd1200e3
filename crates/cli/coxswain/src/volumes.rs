//! Where a local cluster keeps its volumes.

use std::path::Path;

use anyhow::ensure;
use host_setup::files;
use host_setup::volumes::VolumeHost;

use crate::cluster::Cluster;
use crate::config::{Mount, NodeSettings};

/// Where kind's default StorageClass keeps its data. Users mount a host directory there so that volumes outlive the
/// cluster.
pub const KIND_VOLUMES: &str = "/var/local-path-provisioner";

/// Finds a mount at [`KIND_VOLUMES`].
pub fn kind_mount<'a>(cluster: &'a Cluster, nodes: &'a NodeSettings) -> Option<&'a Mount> {
    let mut mounts = cluster.settings.mounts.iter().chain(nodes.nodes.values().flat_map(|node| &node.mounts));
    mounts.find(|mount| mount.target == Path::new(KIND_VOLUMES))
}

/// Fails if the cluster has volumes that its config meant to be on the host, but that are in its own directory.
pub fn check_wipe(cluster: &Cluster) -> anyhow::Result<()> {
    let (nodes, own) = (NodeSettings::load(&cluster.dir)?, cluster.dir.join("volumes"));
    let Some(mount) = kind_mount(cluster, &nodes) else { return Ok(()) };
    ensure!(
        cluster.volumes() == Path::new(KIND_VOLUMES) || files::is_empty(&own),
        "this cluster's volumes are in {}, not in the mounted directory {}, so nothing was deleted; run `{}`, move or \
         delete them, and try again",
        own.display(),
        mount.source.display(),
        cluster.command("down")
    );
    Ok(())
}

pub fn of(cluster: Cluster) -> anyhow::Result<VolumeHost> {
    let nodes = cluster.nodes().into_iter().map(|node| (node.name, node.dir.join("kubelet"))).collect();
    let (api, parent) = (cluster.api()?, cluster.volumes());
    let per_node = NodeSettings::load(&cluster.dir)?.nodes;
    let on_host = move |node: &str, path: &Path| {
        let own = [
            ("/".into(), cluster.dir.join("nodes").join(node).join("root")),
            (cluster.volumes(), cluster.dir.join("volumes")),
        ];
        let legacy = cluster.legacy_host_paths.iter().map(|path| (path.clone(), path.clone()));
        let given = cluster.settings.mounts.iter().chain(per_node.get(node).into_iter().flat_map(|node| &node.mounts));
        let given = given.map(|mount| (mount.target.clone(), mount.source.clone()));
        let mapped = own.into_iter().chain(legacy).chain(given).filter_map(|(target, source)| {
            Some((target.components().count(), source.join(path.strip_prefix(target).ok()?)))
        });
        mapped.max_by_key(|(depth, _)| *depth).map(|(_, path)| path).unwrap_or_default()
    };
    Ok(VolumeHost::new(api, nodes, parent, Box::new(on_host)))
}
