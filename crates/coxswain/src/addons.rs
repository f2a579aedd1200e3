//! Applies the add-on manifests: RBAC for the node daemons, DNS, metrics and the default StorageClass.

use std::path::Path;

use anyhow::Context as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;

use crate::cluster::Cluster;

const BUILT_IN: [(&str, &str); 4] = [
    ("rbac.yaml", include_str!("../../../deploy/addons/rbac.yaml")),
    ("kube-dns.yaml", include_str!("../../../deploy/addons/kube-dns.yaml")),
    ("kube-metrics.yaml", include_str!("../../../deploy/addons/kube-metrics.yaml")),
    ("storage.yaml", include_str!("../../../deploy/addons/storage.yaml")),
];

/// Applies the built-in manifests. Any other YAML files in `extra` are then applied with kubectl.
pub fn apply(cluster: &Cluster, extra: Option<&Path>) -> anyhow::Result<()> {
    let (api, address) = (cluster.api()?, cluster.address().to_string());
    let ca = BASE64_STANDARD.encode(kubeadm::files::text(cluster.pki().join("ca.crt"))?);
    let fill = |text: &str| {
        let text = text.replace("${DNS_ADDRESS}", &address).replace("${METRICS_ADDRESS}", &address);
        text.replace("${CA_BUNDLE}", &ca).replace("${VOLUMES}", &cluster.volumes().to_string_lossy())
    };
    // The user may have edited the StorageClass, for example to make another one the default.
    let has_class = api.find("/apis/storage.k8s.io/v1/storageclasses/local")?.is_some();
    for document in BUILT_IN.iter().flat_map(|(_, text)| kubeadm::yaml_documents(&fill(text))) {
        let object: Value = daemon::config::yaml(&document).context("invalid built-in manifest")?;
        if object["kind"] != "StorageClass" || !has_class {
            api.apply(&object)?;
        }
    }
    let files = extra.into_iter().flat_map(std::fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let mut files = Vec::from_iter(files.filter(|file| file.extension().is_some_and(|extension| extension == "yaml")));
    files.sort();
    for file in files.iter().filter(|file| !BUILT_IN.iter().any(|(name, _)| file.ends_with(name))) {
        let (filled, kubeconfig) = (cluster.dir.join("addons.yaml"), cluster.kubeconfig());
        kubeadm::files::write(&filled, &fill(&kubeadm::files::text(file)?), kubeadm::files::PRIVATE)?;
        crate::host::run(
            "kubectl",
            &["--kubeconfig", &kubeconfig.to_string_lossy(), "apply", "-f", &filled.to_string_lossy()],
        )?;
    }
    Ok(())
}
