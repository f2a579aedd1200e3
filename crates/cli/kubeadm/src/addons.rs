//! The objects that a new cluster starts with: the manifests in `deploy`, and the public `cluster-info` ConfigMap.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use host_setup::built_ins::{self, DisabledAddons, Dns};
use host_setup::dns_pods::DnsPods;
use host_setup::rest::{Api, Refused};
use host_setup::yaml::documents;
use host_setup::{files, ingress, monitoring};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::config::Host;
use crate::{daemons, images, paths, release};

pub const CLUSTER_INFO: &str = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
const DNS_SLICE: &str = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices/kube-dns";
const MANIFESTS: [&str; 5] = [
    include_str!("../../../../deploy/kubeadm/rbac.yaml"),
    include_str!("../../../../deploy/addons/rbac.yaml"),
    include_str!("../../../../deploy/addons/kube-dns.yaml"),
    include_str!("../../../../deploy/addons/kube-metrics.yaml"),
    include_str!("../../../../deploy/addons/storage.yaml"),
];

fn objects(host: &Host, bundle: &str) -> Vec<Value> {
    let (encoded, dns) = (BASE64_STANDARD.encode(bundle), host.service_address(10).to_string());
    let text = MANIFESTS.join("\n---\n").replace("10.96.0.10", &dns).replace("${CA_BUNDLE}", &encoded);
    let text = if host.is_ipv6() { text.replace("addressType: IPv4", "addressType: IPv6") } else { text };
    let text = text.replace("${VOLUMES}", "/var/lib/coxswain-volumes");
    let mut all: Vec<Value> =
        documents(&text).iter().map(|one| daemon::config::yaml(one).expect("our own YAML")).collect();
    all.retain(|object| !host.cluster.dns.is_off() || object["metadata"]["name"] != "kube-dns");
    all.retain(|object| !host.cluster.metrics.is_off() || object["metadata"]["name"] != "kube-metrics");
    all.push(cluster_info(&format!("https://{}", host.public_endpoint()), bundle));
    all
}

pub fn cluster_info(server: &str, bundle: &str) -> Value {
    let bundle = BASE64_STANDARD.encode(bundle);
    let kubeconfig = format!(
        "apiVersion: v1\nkind: Config\nclusters:\n- name: \"\"\n  cluster:\n    server: {server}\n    certificate-authority-data: {bundle}\n"
    );
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "cluster-info", "namespace": "kube-public"},
        "data": {"kubeconfig": kubeconfig},
    })
}

/// A command's decisions about the add-ons, which also apply when their update is retried.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Options {
    /// Whether the cluster is being created.
    pub is_new: bool,
    /// Whether a running Traefik keeps its image, because the newer pinned one is unavailable.
    pub keeps_ingress_image: bool,
}

impl Options {
    /// Pulls Traefik's pinned image if it would replace a running one, and warns if that fails. Replacing it offline
    /// would stop all Ingresses.
    pub fn for_host(api: &Api, host: &Host, is_new: bool) -> anyhow::Result<Self> {
        let uses_pin = host.cluster.ingress == Some(true) && host.cluster.ingress_image.is_none();
        let keeps_ingress_image = uses_pin
            && ingress::moves_to_pinned_image(api)?
            && !images::is_present_or_pulled(&host.local.node_registration.cri_socket, ingress::IMAGE);
        if keeps_ingress_image {
            eprintln!(
                "warning: Traefik keeps its current image, because this node cannot pull {}: load that image on the \
                 control-plane nodes or set ingressImage, then run `kubeadm upgrade apply`",
                ingress::IMAGE
            );
        }
        Ok(Self { is_new, keeps_ingress_image })
    }
}

/// Applies all add-ons as the configuration says, and removes those that it turns off.
pub fn sync(api: &Api, host: &Host, options: Options) -> anyhow::Result<()> {
    let built_ins = || apply(api, host, &files::text(paths::CA)?, options.is_new);
    let parts: [&dyn Fn() -> anyhow::Result<()>; 3] =
        [&built_ins, &|| sync_monitoring(api, host), &|| sync_ingress(api, host, options.keeps_ingress_image)];
    Refused::try_all(parts.iter().map(|part| part()))
}

/// Applies the built-ins. Only a new cluster gets the StorageClass, because administrators may change or delete it.
pub fn apply(api: &Api, host: &Host, bundle: &str, is_new: bool) -> anyhow::Result<()> {
    let is_wanted = |object: &Value| object["kind"] != "EndpointSlice" && (is_new || object["kind"] != "StorageClass");
    let disabled = DisabledAddons { dns: host.cluster.dns.is_off(), metrics: host.cluster.metrics.is_off() };
    let mut objects = Vec::from_iter(objects(host, bundle).into_iter().filter(is_wanted));
    if let Some(dns) = daemons::of(host).find(|daemon| daemon.name == "kube-dns" && host.cluster.dns.has_pods()) {
        // Hosts are upgraded one at a time, and each then has a new image.
        let revision = format!("{}/{}", host.name(), release::current().unwrap_or_default());
        DnsPods { args: dns.args(host)?, ipv6: host.is_ipv6(), control_plane_only: true, revision }
            .add_to(&mut objects);
    }
    built_ins::apply(api, &objects, disabled)
}

/// Installs or removes Traefik, as the configuration says.
fn sync_ingress(api: &Api, host: &Host, keeps_image: bool) -> anyhow::Result<()> {
    if host.cluster.ingress != Some(true) {
        return ingress::remove(api);
    }
    let image = host.cluster.ingress_image.clone();
    let settings = ingress::Settings { control_plane_only: true, address: host.virtual_ip(), image, keeps_image };
    for warning in ingress::apply(api, paths::GATEWAY_API.as_ref(), &settings)? {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// The server is shutting down but still serves, so it is used if no endpoint is ready.
    Terminating,
    Down,
}

impl Readiness {
    fn conditions(self) -> Value {
        json!({"ready": self == Self::Ready, "serving": self != Self::Down, "terminating": self == Self::Terminating})
    }
}

/// The last probe result of this host's kube-dns. Read it after the slice, so that a write cannot undo a newer result.
pub type ProbeResult = std::sync::Mutex<Option<Readiness>>;

/// Updates only this host's conditions in the DNS slice.
pub fn publish_readiness(api: &Api, host: &Host, dns: &ProbeResult) -> anyhow::Result<()> {
    let Some(before) = Dns::fetch(api)?.slice().cloned() else { return Ok(()) };
    let mut slice = before.clone();
    set_readiness(&mut slice, &before, host, *dns.lock().expect("the lock is not poisoned"));
    if slice == before { Ok(()) } else { api.put(DNS_SLICE, &slice).map(drop) }
}

/// Lists the control-plane nodes that have an API server as the endpoints of DNS and metrics. Each node sets the
/// readiness of its own DNS endpoint.
pub fn sync_endpoints(api: &Api, host: &Host, dns: &ProbeResult) -> anyhow::Result<()> {
    let servers = api.get("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes")?;
    let mut applied = Vec::new();
    for mut slice in objects(host, "").into_iter().filter(|object| object["kind"] == "EndpointSlice") {
        slice["endpoints"] = servers["endpoints"].clone();
        if slice["metadata"]["name"] == "kube-dns" {
            let live = Dns::fetch(api)?;
            if !live.needs_host_slice() {
                continue;
            }
            let mut before = live.slice().cloned().unwrap_or_default();
            set_readiness(&mut slice, &before, host, *dns.lock().expect("the lock is not poisoned"));
            slice["metadata"]["resourceVersion"] = before["metadata"]["resourceVersion"].take();
        }
        applied.push(api.apply(&slice).map(drop));
    }
    Refused::try_all(applied.into_iter().chain([built_ins::reconcile(api)]))
}

fn set_readiness(slice: &mut Value, before: &Value, host: &Host, dns: Option<Readiness>) {
    let own = json!([host.address().ip()]);
    for endpoint in slice["endpoints"].as_array_mut().into_iter().flatten() {
        let mut known = before["endpoints"].as_array().into_iter().flatten();
        let previous =
            known.find(|one| one["addresses"] == endpoint["addresses"]).and_then(|one| one.get("conditions"));
        let own = dns.filter(|_| endpoint["addresses"] == own).map(Readiness::conditions);
        endpoint["conditions"] = own.or(previous.cloned()).unwrap_or_else(|| Readiness::Down.conditions());
    }
}

fn sync_monitoring(api: &Api, host: &Host) -> anyhow::Result<()> {
    let has_dns_pods = Dns::fetch(api)?.selects_pods();
    monitoring::sync(api, |daemon| needs_monitoring_pod(host, daemon, has_dns_pods))
}

/// If `has_dns_pods`, the Service `kube-dns` has a selector. It would also match the monitoring pods for DNS, which are
/// not needed then.
fn needs_monitoring_pod(host: &Host, daemon: &str, has_dns_pods: bool) -> bool {
    let cluster = &host.cluster;
    cluster.has_monitoring()
        && match daemon {
            "etcd" => cluster.etcd.external.is_none(),
            "kube-proxy" => !cluster.proxy.is_off(),
            "kube-dns" => !cluster.dns.is_off() && !cluster.dns.has_pods() && !has_dns_pods,
            _ => true,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_is_the_tenth_address_of_any_range() {
        let mut host = crate::config::tests::host(true);
        host.cluster.networking.service_subnet = "172.20.0.0/16".parse().expect("a network");
        let dns = objects(&host, "x")
            .into_iter()
            .find(|one| one["kind"] == "Service" && one["metadata"]["name"] == "kube-dns");
        assert_eq!(dns.expect("a Service")["spec"]["clusterIPs"], json!(["172.20.0.10"]));
    }

    #[test]
    fn a_host_sets_only_its_own_dns_readiness() {
        let host = crate::config::tests::host(true);
        let one = |address: &str, ready: bool| json!({"addresses": [address], "conditions": {"ready": ready}});
        let own = host.address().ip().to_string();
        for is_ready in [true, false] {
            let before = json!({"endpoints": [one(&own, !is_ready), one("192.0.2.201", false)]});
            let mut slice = json!({"endpoints": [one(&own, true), one("192.0.2.201", true), one("192.0.2.202", true)]});
            set_readiness(
                &mut slice,
                &before,
                &host,
                Some(if is_ready { Readiness::Ready } else { Readiness::Terminating }),
            );
            assert_eq!(
                [0, 1, 2].map(|at| slice["endpoints"][at]["conditions"]["ready"] == true),
                [is_ready, false, false]
            );
        }
    }

    #[test]
    fn only_daemons_that_run_on_hosts_get_a_pod() {
        let mut host = crate::config::tests::host(true);
        let wanted = |host: &Host, has_dns_pods| {
            Vec::from_iter(monitoring::daemons().filter(|daemon| needs_monitoring_pod(host, daemon, has_dns_pods)))
                .join(" ")
        };
        assert_eq!(wanted(&host, false), "");
        host.cluster.monitoring = Some(true);
        assert_eq!(wanted(&host, false), "etcd kube-controller-manager kube-scheduler kube-proxy kube-dns");
        (host.cluster.etcd.external, host.cluster.proxy.disabled) =
            (Some(crate::config::External::default()), Some(true));
        assert_eq!(wanted(&host, true), "kube-controller-manager kube-scheduler");
    }
}
