//! Decides which files of a removed node must be kept.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::cluster::{Cluster, Node};
use crate::migrate;
use crate::node_layout::STATE_DIRS;

/// The paths of PersistentVolumes and StorageClasses that have data in the node's directory, relative to it.
///
/// The default StorageClass and host mounts keep their data elsewhere.
pub fn volume_paths(cluster: &Cluster, node: &Node) -> anyhow::Result<Vec<PathBuf>> {
    let (api, mut paths) = (cluster.api()?, BTreeSet::new());
    for collection in ["/api/v1/persistentvolumes", "/apis/storage.k8s.io/v1/storageclasses"] {
        migrate::collect_paths(&api.get(collection)?, &mut paths);
    }
    let found = paths.iter().flat_map(|path| host_paths_for(node, path));
    let relative = found.filter_map(|path| Some(path.strip_prefix(&node.dir).ok()?.to_owned()));
    Ok(relative.filter(|path| may_have_data(&node.dir, path)).collect())
}

/// The places on the host where a path inside the node may be stored.
fn host_paths_for(node: &Node, path: &Path) -> Vec<PathBuf> {
    let state = STATE_DIRS.iter().map(|dir| (dir.path, dir.on_host));
    let mounts = state.chain([("/", "root"), ("/usr", "overlays/usr/upper")]);
    mounts.filter_map(|(target, source)| Some(node.dir.join(source).join(path.strip_prefix(target).ok()?))).collect()
}

/// A path through a symbolic link counts as data, because the link resolves differently on the host.
fn may_have_data(dir: &Path, relative: &Path) -> bool {
    let path = dir.join(relative);
    relative.ancestors().any(|part| dir.join(part).is_symlink()) || path.is_file() || !host_setup::files::is_empty(path)
}
