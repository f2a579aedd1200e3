//! Applies the add-on manifests: RBAC for the node daemons, DNS, metrics and the default StorageClass.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use kubeadm::built_ins::{self, Disabled};
use serde_json::{Value, json};

use crate::cluster::{Cluster, DOMAIN};
use crate::config::BuiltIn;

const RETRY: Duration = Duration::from_secs(2);
const BUILT_IN: [(&str, &str); 4] = [
    ("storage.yaml", include_str!("../../../deploy/addons/storage.yaml")),
    ("rbac.yaml", include_str!("../../../deploy/addons/rbac.yaml")),
    ("kube-dns.yaml", include_str!("../../../deploy/addons/kube-dns.yaml")),
    ("kube-metrics.yaml", include_str!("../../../deploy/addons/kube-metrics.yaml")),
];

/// Applies the built-in manifests. Any other YAML files in `extra` are then applied with kubectl.
pub fn apply(cluster: &Cluster, extra: Option<&Path>) -> anyhow::Result<()> {
    let (api, address) = (cluster.api()?, cluster.address().to_string());
    let ca = BASE64_STANDARD.encode(kubeadm::files::text(cluster.pki().join("ca.crt"))?);
    let fill = |text: &str| {
        let text = text.replace("${DNS_ADDRESS}", &address).replace("${METRICS_ADDRESS}", &address);
        text.replace("${CA_BUNDLE}", &ca).replace("${VOLUMES}", &cluster.volumes().to_string_lossy())
    };
    let mut objects = Vec::new();
    for document in BUILT_IN.iter().flat_map(|(_, text)| kubeadm::yaml_documents(&fill(text))) {
        objects.push(daemon::config::yaml::<Value>(&document).context("invalid built-in manifest")?);
    }
    // The StorageClass is created once, before this role. The user may have edited or deleted it since.
    let is_new = api.find("/apis/rbac.authorization.k8s.io/v1/clusterroles/system:kube-podnet")?.is_none();
    objects.retain(|object| is_new || object["kind"] != "StorageClass");
    objects.push(kubeadm_config(cluster));
    let disabled = Disabled { dns: !cluster.has(BuiltIn::Dns), metrics: !cluster.has(BuiltIn::Metrics) };
    built_ins::apply(&api, &objects, disabled)?;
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

/// The ConfigMap in which add-ons such as Calico look up the cluster's subnets.
fn kubeadm_config(cluster: &Cluster) -> Value {
    let configuration = kubeadm::stored_configuration(&json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration", "clusterName": cluster.name,
        "networking": {"dnsDomain": DOMAIN, "podSubnet": cluster.pod_cidrs(), "serviceSubnet": cluster.service_cidrs()},
    }));
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kubeadm-config", "namespace": "kube-system"},
        "data": {"ClusterConfiguration": configuration},
    })
}

/// Starts threads that make the built-ins yield as soon as an add-on replaces them. They end with the process.
pub fn watch(cluster: &Cluster, log: fn(&str)) {
    let (wake, woken) = std::sync::mpsc::sync_channel(1);
    for path in built_ins::watches() {
        let (cluster, wake) = (cluster.clone(), wake.clone());
        std::thread::spawn(move || {
            let changed = || wake.try_send(()).unwrap_or_default();
            loop {
                // If the API server is unavailable, the reconciliation reports it.
                let _ = cluster.api().and_then(|api| api.watch(&path, changed));
                std::thread::sleep(RETRY);
                changed();
            }
        });
    }
    let cluster = cluster.clone();
    std::thread::spawn(move || {
        for () in woken {
            if let Err(error) = cluster.api().and_then(|api| built_ins::reconcile(&api)) {
                log(&format!("failed to check for replaced built-ins, will retry: {error:#}"));
                std::thread::sleep(RETRY);
                wake.try_send(()).unwrap_or_default();
            }
        }
    });
}
