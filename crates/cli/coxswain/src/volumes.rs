//! Where a local cluster keeps its volumes.

use std::path::Path;

use anyhow::ensure;
use host_volumes::VolumeHost;

use crate::cluster::Cluster;
use crate::config::{Mount, NodeSettings};

/// Where kind's default StorageClass keeps its data. Users mount a host directory there so that volumes outlive the
/// cluster.
pub const KIND_VOLUMES_DIR: &str = "/var/local-path-provisioner";

/// Lists the mounts at or below [`KIND_VOLUMES_DIR`].
pub fn kind_mounts<'a>(cluster: &'a Cluster, nodes: &'a NodeSettings) -> impl Iterator<Item = &'a Mount> {
    let mounts = cluster.settings.mounts.iter().chain(nodes.nodes.values().flat_map(|node| &node.mounts));
    mounts.filter(|mount| mount.target.starts_with(KIND_VOLUMES_DIR))
}

/// Fails if the cluster's config puts volumes in a host directory, but some are in its own directory: those of a node
/// without the mount, or of a cluster that was created without it.
pub fn check_wipe(cluster: &Cluster) -> anyhow::Result<()> {
    let own = cluster.dir.join("volumes");
    let has_volumes =
        own.read_dir().into_iter().flatten().flatten().any(|it| !it.file_name().as_encoded_bytes().starts_with(b"."));
    let has_mount = || NodeSettings::load(&cluster.dir).is_ok_and(|nodes| kind_mounts(cluster, &nodes).count() > 0);
    ensure!(
        !has_volumes || !(cluster.volumes() == Path::new(KIND_VOLUMES_DIR) || has_mount()),
        "{} has volumes that are not in the directory mounted at {KIND_VOLUMES_DIR}, so nothing was deleted; run `{}`, \
         move or delete them, and try again",
        own.display(),
        cluster.command_hint("down")
    );
    Ok(())
}

pub fn volume_host(cluster: Cluster) -> anyhow::Result<VolumeHost> {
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
    Ok(VolumeHost { api, nodes, parent, on_host: Box::new(on_host), may_list: true })
}
