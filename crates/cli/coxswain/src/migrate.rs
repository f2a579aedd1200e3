//! Migrates a cluster from format version 1, in which nodes shared the host's filesystem.
//!
//! No file moves. The host paths that the cluster's volumes refer to become mounts in every node.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::Value;

use crate::cluster::{Cluster, FORMAT_VERSION};
use crate::node_layout;

/// The collections whose objects can refer to a path on a node.
const HOST_PATH_COLLECTIONS: [&str; 10] = [
    "/api/v1/persistentvolumes",
    "/api/v1/pods",
    "/api/v1/replicationcontrollers",
    "/apis/apps/v1/daemonsets",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/replicasets",
    "/apis/apps/v1/statefulsets",
    "/apis/batch/v1/cronjobs",
    "/apis/batch/v1/jobs",
    "/apis/storage.k8s.io/v1/storageclasses",
];

/// Migrates the cluster if it needs that. The API server must be running, and the nodes must not.
pub fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    if !cluster.is_legacy() {
        return Ok(());
    }
    let (api, mut paths) = (cluster.api()?, BTreeSet::new());
    for collection in HOST_PATH_COLLECTIONS {
        collect_paths(&api.get(collection)?, &mut paths);
    }
    for path in paths.into_iter().filter(|path| path.is_absolute() && !path.starts_with(&cluster.dir)) {
        let is_per_node =
            ["/var/lib/kubelet", "/opt/cni", "/etc/cni", "/etc/kubernetes"].iter().any(|dir| path.starts_with(dir));
        if is_per_node || node_layout::is_reserved(&path) {
            eprintln!("Volumes at {} now see the node's own files.", path.display());
        } else if !path.exists() {
            eprintln!(
                "warning: a volume uses {}, which the host lacks; add it with --mount if it returns",
                path.display()
            );
        } else if !cluster.legacy_host_paths.iter().any(|parent| path.starts_with(parent)) {
            eprintln!("The host's {} stays mounted in every node, because a volume uses it.", path.display());
            cluster.legacy_host_paths.insert(path);
        }
    }
    cluster.version = Some(FORMAT_VERSION);
    cluster.save()
}

/// Adds the node paths that volumes and StorageClasses anywhere in `value` refer to.
pub fn collect_paths(value: &Value, paths: &mut BTreeSet<PathBuf>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect_paths(item, paths)),
        Value::Object(fields) => {
            let class = (value["provisioner"] == "coxswain.io/local").then_some("parameters");
            let sources = ["hostPath", "local"].into_iter().chain(class);
            paths.extend(sources.filter_map(|source| value[source]["path"].as_str()).map(PathBuf::from));
            fields.values().for_each(|field| collect_paths(field, paths));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_found_in_templates_volumes_and_classes() {
        let objects = serde_json::json!([
            {"spec": {"template": {"spec": {"volumes": [{"hostPath": {"path": "/a"}}, {"nfs": {"path": "/no"}}]}}}},
            {"spec": {"local": {"path": "/b"}}},
            {"provisioner": "coxswain.io/local", "parameters": {"path": "/c"}},
            {"provisioner": "other", "parameters": {"path": "/no"}},
        ]);
        let mut paths = BTreeSet::new();
        collect_paths(&objects, &mut paths);
        assert_eq!(paths, ["/a", "/b", "/c"].map(PathBuf::from).into());
    }
}
