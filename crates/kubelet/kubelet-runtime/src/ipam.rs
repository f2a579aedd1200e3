//! Finds out from the CNI configuration where the node's pod addresses are recorded.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The default of containerd and CRI-O.
const DEFAULT_CONF_DIR: &str = "/etc/cni/net.d";
/// IPAM plugins that do not use the API.
const LOCAL_IPAM: [&str; 5] = ["host-local", "static", "dhcp", "azure-vnet-ipam", "azure-cns"];
/// Network plugins whose built-in IPAM allocates on the node.
const LOCAL_PLUGINS: [&str; 5] = ["flannel", "cilium-cni", "aws-cni", "weave-net", "cni-kindnet"];

/// Where a CNI plugin records its address allocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Ipam {
    /// The allocations are stored outside the API, so a store restore does not affect them.
    Local,
    /// Calico stores the allocations in the API.
    Calico,
    /// The allocations may be in the API. Unknown plugins get this, because a needless restart is the lesser harm.
    Other,
}

/// Returns the directory from which the runtime reads its CNI configuration.
pub async fn conf_dir(cri: &cri::Client) -> cri::Result<PathBuf> {
    let config = crate::containerd::config(cri).await?;
    Ok(config["cni"]["confDir"].as_str().filter(|dir| !dir.is_empty()).unwrap_or(DEFAULT_CONF_DIR).into())
}

/// Classifies the default network in `dir`, or returns `None` if there is none yet.
pub fn from_conf_dir(dir: &Path) -> Option<Ipam> {
    let mut files = Vec::from_iter(std::fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path()));
    files.retain(|path| path.extension().is_some_and(|it| it == "conf" || it == "conflist" || it == "json"));
    files.sort();
    files.iter().find_map(|path| classify(&serde_json::from_slice(&std::fs::read(path).ok()?).ok()?))
}

/// Returns `None` for a Multus configuration without an embedded network. Its default network is the next file.
fn classify(config: &Value) -> Option<Ipam> {
    if let Some(first) = ["plugins", "delegates"].iter().find_map(|list| config[list].get(0)) {
        return classify(first);
    }
    match (config["type"].as_str()?, config["ipam"]["type"].as_str().unwrap_or_default()) {
        ("multus" | "multus-shim", _) => None,
        (_, ipam) if LOCAL_IPAM.contains(&ipam) => Some(Ipam::Local),
        (plugin, "") if LOCAL_PLUGINS.contains(&plugin) => Some(Ipam::Local),
        ("calico", "calico-ipam") if config["datastore_type"] == "kubernetes" => Some(Ipam::Calico),
        // Here Calico stores its allocations in its own etcd, and not in the API.
        ("calico", "calico-ipam") if config.get("etcd_endpoints").is_some() => Some(Ipam::Local),
        _ => Some(Ipam::Other),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn calico(ipam: &str) -> Value {
        json!({"plugins": [{"type": "calico", "datastore_type": "kubernetes", "ipam": {"type": ipam}}, {"type": "portmap"}]})
    }

    #[test]
    fn the_first_plugin_decides() {
        for (config, expected) in [
            (json!({"plugins": [{"type": "bridge", "ipam": {"type": "host-local"}}]}), Ipam::Local),
            (json!({"plugins": [{"type": "flannel"}]}), Ipam::Local),
            (calico("host-local"), Ipam::Local),
            (calico("calico-ipam"), Ipam::Calico),
            (json!({"type": "multus", "delegates": [calico("calico-ipam")]}), Ipam::Calico),
            (json!({"type": "macvlan", "ipam": {"type": "whereabouts"}}), Ipam::Other),
            (json!({"type": "kube-ovn"}), Ipam::Other),
        ] {
            assert_eq!(classify(&config), Some(expected), "{config}");
        }
    }

    #[test]
    fn the_first_file_with_a_network_decides() {
        let dir = tempfile::tempdir().expect("a directory");
        let after_writing = |name: &str, config: Value| {
            std::fs::write(dir.path().join(name), config.to_string()).expect("written");
            from_conf_dir(dir.path())
        };
        assert_eq!(after_writing("00-multus.conf", json!({"type": "multus-shim"})), None);
        assert_eq!(after_writing("05-old.conflist.bak", calico("calico-ipam")), None);
        assert_eq!(after_writing("20-canal.conflist", calico("host-local")), Some(Ipam::Local));
        assert_eq!(after_writing("10-calico.conflist", calico("calico-ipam")), Some(Ipam::Calico));
    }
}
