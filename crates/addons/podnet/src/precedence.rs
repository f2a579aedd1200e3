//! Keeps another CNI configuration from taking over the node's pods.
//!
//! The runtime uses the file that sorts first. While that is neither ours nor delegates to ours, a symlink to ours is
//! placed before it. The other file is never changed.

use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::cni::{self, FILE_NAME, NETWORK_NAME, OVERRIDE_NAME};
use crate::dir_watch::DirWatch;
use crate::warning::NodeWarning;

/// Checks the CNI configuration directory whenever it changes. Never returns.
pub async fn run(dir: PathBuf, mut warning: NodeWarning) {
    let mut files = DirWatch::new(&dir);
    loop {
        let failed =
            |error| Some(format!("failed to check for other CNI configurations in {}: {error}", dir.display()));
        warning.set(sync_override_link(&dir).unwrap_or_else(failed));
        files.changed().await;
    }
}

/// Adds or removes the symlink, and describes the conflict if there is one.
fn sync_override_link(dir: &Path) -> io::Result<Option<String>> {
    let link = dir.join(OVERRIDE_NAME);
    if link.is_file() && !link.is_symlink() && read_json(&link)["name"] == NETWORK_NAME {
        // A service mesh replaced the symlink with a copy that includes its plugin.
        std::fs::rename(&link, dir.join(FILE_NAME))?;
    }
    let Some(other) = conflicting_config(dir)? else { return cni::remove_if_present(&link).map(|()| None) };
    if !link.is_symlink() {
        // Until our file is written the link dangles, and the runtime reports that the network is not ready.
        cni::replace_symlink(Path::new(FILE_NAME), &link)?;
    }
    if other > dir.join(FILE_NAME) {
        return Ok(None);
    }
    let effect = if link < other { "is ignored, because its pods would" } else { "has taken over, and its pods can" };
    Ok(Some(format!(
        "CNI configuration {} {effect} bypass NetworkPolicy; remove it, or disable kube-podnet to use it",
        other.display()
    )))
}

/// Returns the file that the runtime would use without the symlink, unless that leads to our network.
fn conflicting_config(dir: &Path) -> io::Result<Option<PathBuf>> {
    let paths = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    let is_read = |path: &PathBuf| {
        [".conf", ".conflist", ".json"].iter().any(|suffix| path.to_string_lossy().ends_with(suffix)) && !path.is_dir()
    };
    let first = paths.into_iter().filter(is_read).filter(|path| !path.ends_with(OVERRIDE_NAME)).min();
    Ok(first.filter(|path| !path.ends_with(FILE_NAME) && !leads_to_our_network(&read_json(path))))
}

/// Returns null for a file that is unreadable or not JSON.
fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap_or_default()).unwrap_or_default()
}

/// Accepts a copy of our configuration, and Multus's ways to name it as the default network.
fn leads_to_our_network(config: &Value) -> bool {
    let is_ours = |name: &str| matches!(name.rsplit('/').next(), Some(NETWORK_NAME | FILE_NAME | OVERRIDE_NAME));
    match config["clusterNetwork"].as_str() {
        Some(network) => is_ours(network),
        None if config["name"] == NETWORK_NAME => true,
        None => ["plugins", "delegates"].iter().filter_map(|list| config[list].get(0)).any(leads_to_our_network),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_plugin_that_is_chained_through_the_symlink_is_kept() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (dir, link) = (dir.path(), dir.path().join(OVERRIDE_NAME));
        let chained = json!({"name": "coxswain", "plugins": [{"type": "bridge"}, {"type": "mesh"}]});
        cni::write(dir, "ours").expect("written");
        std::fs::write(dir.join("10-calico.conflist"), "{}").expect("written");
        std::fs::write(&link, chained.to_string()).expect("written");
        sync_override_link(dir).expect("synced");
        assert_eq!((link.is_symlink(), read_json(&link)), (true, chained));
    }

    #[test]
    fn only_an_earlier_file_that_does_not_delegate_is_overridden() {
        let (ours, calico) = (json!({"name": "coxswain"}), json!({"name": "k8s", "plugins": [{"type": "calico"}]}));
        for (name, config, is_conflict) in [
            ("10-calico.conflist", calico.clone(), true),
            ("10-containerd-net.conflist", json!({"plugins": [{"type": "bridge", "bridge": "cni0"}]}), true),
            ("05-broken.json", json!("coxswain"), true),
            ("00-multus.conf", json!({"delegates": [calico, ours]}), true),
            ("00-multus.conf", json!({"clusterNetwork": "/etc/cni/net.d/10-calico.conflist"}), true),
            ("00-multus.conf", json!({"delegates": [ours]}), false),
            ("00-multus.conf", json!({"clusterNetwork": "/host/etc/cni/net.d/10-coxswain.conflist"}), false),
            ("00-multus.conflist", json!({"plugins": [{"clusterNetwork": "coxswain"}]}), false),
            ("10-calico.conflist.bak", calico.clone(), false),
            ("99-calico.conflist", calico.clone(), false),
        ] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let (dir, link) = (dir.path(), dir.path().join(OVERRIDE_NAME));
            cni::write(dir, "ours").expect("written");
            std::fs::write(dir.join(name), config.to_string()).expect("written");
            for _ in 0..2 {
                assert_eq!(
                    sync_override_link(dir).expect("synced").is_some_and(|text| text.contains(name)),
                    is_conflict,
                    "{config}"
                );
                assert_eq!(link.exists(), is_conflict, "{config}");
            }
            std::fs::remove_file(dir.join(name)).expect("removed");
            assert_eq!((sync_override_link(dir).expect("synced"), link.is_symlink()), (None, false));
        }
    }
}
