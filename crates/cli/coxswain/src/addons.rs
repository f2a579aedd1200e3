//! Applies the add-on manifests: RBAC for the node daemons, DNS, metrics and the default StorageClass.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use host_setup::built_ins::{self, DisabledAddons};
use host_setup::dns_pods::DnsPods;
use host_setup::ingress;
use host_setup::rest::{Api, Refused};
use serde_json::{Value, json};

use crate::cluster::{Cluster, DOMAIN};
use crate::config::BuiltIn;
use crate::switches::AddonSwitches;
use crate::{node_routes, pod_routes};

const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Combines bursts of events into one reconciliation.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
const BUILT_IN: [(&str, &str); 4] = [
    ("storage.yaml", include_str!("../../../../deploy/addons/storage.yaml")),
    ("rbac.yaml", include_str!("../../../../deploy/addons/rbac.yaml")),
    ("kube-dns.yaml", include_str!("../../../../deploy/addons/kube-dns.yaml")),
    ("kube-metrics.yaml", include_str!("../../../../deploy/addons/kube-metrics.yaml")),
];

/// Replaces the variables in a manifest.
fn expand_variables(cluster: &Cluster, text: &str) -> anyhow::Result<String> {
    let address = cluster.address().to_string();
    let ca = BASE64_STANDARD.encode(host_setup::files::text(cluster.pki().join("ca.crt"))?);
    let text = text.replace("${DNS_ADDRESS}", &address).replace("${METRICS_ADDRESS}", &address);
    Ok(text.replace("${CA_BUNDLE}", &ca).replace("${VOLUMES}", &cluster.volumes().to_string_lossy()))
}

/// Applies the built-in manifests and Traefik. If admission refuses some objects, the others are still applied.
pub fn apply_built_ins(api: &Api, cluster: &Cluster) -> anyhow::Result<()> {
    let mut objects = Vec::new();
    for document in
        host_setup::yaml::documents(&expand_variables(cluster, &BUILT_IN.map(|(_, text)| text).join("\n---\n"))?)
    {
        objects.push(daemon::config::yaml::<Value>(&document).context("invalid built-in manifest")?);
    }
    // Only a new cluster lacks this role. Only it gets the StorageClass, which users may later edit or delete.
    let is_new = api.find("/apis/rbac.authorization.k8s.io/v1/clusterroles/system:kube-podnet")?.is_none();
    objects.retain(|object| is_new || object["kind"] != "StorageClass");
    objects.push(kubeadm_config(cluster));
    if cluster.has_dns_pods() {
        let mut args = vec![format!("--cluster-domain={DOMAIN}"), format!("--allow-from={}", cluster.pod_cidr())];
        args.extend(cluster.settings.extra_args.get("kube-dns").into_iter().flatten().cloned());
        DnsPods { args, ..DnsPods::default() }.add_to(&mut objects);
    }
    let disabled = DisabledAddons { dns: !cluster.has(BuiltIn::Dns), metrics: !cluster.has(BuiltIn::Metrics) };
    let traefik = std::iter::once_with(|| sync_ingress(api, cluster));
    Refused::try_all([built_ins::apply(api, &objects, disabled)].into_iter().chain(traefik))
}

/// Applies the YAML files in `extra` that are not built in, with kubectl.
pub fn apply_extra_manifests(cluster: &Cluster, extra: Option<&Path>) -> anyhow::Result<()> {
    let files = extra.into_iter().flat_map(std::fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let mut files = Vec::from_iter(files.filter(|file| file.extension().is_some_and(|extension| extension == "yaml")));
    // Only `ingress` applies this manifest, after completing it.
    files.retain(|file| !file.ends_with("traefik.yaml"));
    files.sort();
    for file in files.iter().filter(|file| !BUILT_IN.iter().any(|(name, _)| file.ends_with(name))) {
        let (filled, kubeconfig) = (cluster.dir.join("addons.yaml"), cluster.kubeconfig());
        host_setup::files::write(
            &filled,
            &expand_variables(cluster, &host_setup::files::text(file)?)?,
            host_setup::files::PRIVATE,
        )?;
        crate::host::run(
            "kubectl",
            &["--kubeconfig", &kubeconfig.to_string_lossy(), "apply", "-f", &filled.to_string_lossy()],
        )?;
    }
    Ok(())
}

/// Installs or removes Traefik. It does not wait for the pods, because an offline host loads their image afterwards.
pub fn sync_ingress(api: &Api, cluster: &Cluster) -> anyhow::Result<()> {
    if !cluster.has_ingress() {
        return ingress::remove(api);
    }
    let settings = ingress::Settings { image: AddonSwitches::load(&cluster.dir).ingress_image, ..Default::default() };
    for warning in ingress::apply(api, &cluster.dir.join("images/gateway-api"), &settings)? {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

/// The ConfigMap in which add-ons such as Calico look up the cluster's subnets.
fn kubeadm_config(cluster: &Cluster) -> Value {
    let configuration = host_setup::stored_config::render(&json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration", "clusterName": cluster.name,
        "networking": {"dnsDomain": DOMAIN, "podSubnet": cluster.pod_cidrs(), "serviceSubnet": cluster.service_cidrs()},
    }));
    let configuration = host_setup::stored_config::with_version(&configuration, cluster.kubernetes_version());
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kubeadm-config", "namespace": "kube-system"},
        "data": {"ClusterConfiguration": configuration},
    })
}

/// Starts threads that withdraw a built-in component as soon as an add-on replaces it, and that keep the host's
/// routes to pods. They end with the process.
pub fn spawn_reconcilers(cluster: &Cluster, log: fn(&str)) {
    reconcile_on_events(cluster, &built_ins::watch_urls(), log, |cluster| {
        cluster.api().and_then(|api| built_ins::reconcile(&api)).context("failed to check for replaced built-ins")
    });
    if cluster.has(BuiltIn::Podnet) {
        let mut routes = node_routes::NodeRoutes::default();
        reconcile_on_events(cluster, &[node_routes::NODE_WATCH_URL.to_owned()], log, move |cluster| {
            routes.sync(cluster).context("failed to update the routes to the nodes' pod CIDRs")
        });
        return;
    }
    let mut reported = BTreeSet::new();
    reconcile_on_events(cluster, &[pod_routes::POD_WATCH_URL.to_owned()], log, move |cluster| {
        let conflicts = pod_routes::sync(cluster).context("failed to update the routes to pods")?;
        for address in conflicts.difference(&reported) {
            log(&format!("the API server cannot reach the pod at {address}: the host has another route to it"));
        }
        reported = conflicts;
        Ok(())
    });
}

/// Calls `reconcile` after events of the watch requests `paths`, and again if it fails.
fn reconcile_on_events(
    cluster: &Cluster,
    paths: &[String],
    log: fn(&str),
    mut reconcile: impl FnMut(&Cluster) -> anyhow::Result<()> + Send + 'static,
) {
    let (wake, woken) = std::sync::mpsc::sync_channel(1);
    for path in paths {
        let (cluster, path, wake) = (cluster.clone(), path.clone(), wake.clone());
        std::thread::spawn(move || {
            let changed = || wake.try_send(()).unwrap_or_default();
            loop {
                // If the API server is unavailable, the reconciliation reports it.
                let _ = cluster.api().and_then(|api| api.watch(&path, changed));
                std::thread::sleep(RETRY_DELAY);
                changed();
            }
        });
    }
    let cluster = cluster.clone();
    std::thread::spawn(move || {
        for () in woken {
            if let Err(error) = reconcile(&cluster) {
                log(&format!("{error:#}; will retry"));
                std::thread::sleep(RETRY_DELAY);
                wake.try_send(()).unwrap_or_default();
            }
            std::thread::sleep(MIN_INTERVAL);
        }
    });
}
