//! Withdraws the built-in DNS, metrics API and default StorageClass when add-ons replace them.
//!
//! A replacement is recognized from the cluster's objects, so it survives restarts, upgrades and restores.
//! kubeadm and local clusters share this module.

use features::Version;
use serde_json::{Value, json};

use crate::rest::{Api, Refused, each};
use crate::{dns_pods, monitoring};

const SERVICES: &str = "/api/v1/namespaces/kube-system/services";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices";
const DNS_SLICES: &str = "labelSelector=kubernetes.io/service-name%3Dkube-dns";
const DAEMON_SETS: &str = "/apis/apps/v1/namespaces/kube-system/daemonsets";
const STORAGE_CLASSES_PATH: &str = "/apis/storage.k8s.io/v1/storageclasses";
const METRICS_API: &str = "/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.metrics.k8s.io";
const STORAGE_MIGRATOR_BINDING: &str =
    "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/system:controller:storage-version-migrator-controller";
const METRICS_V1_API: &str = "/apis/apiregistration.k8s.io/v1/apiservices/v1.metrics.k8s.io";
/// Earlier releases created this role, whose name metrics-server and prometheus-adapter use too.
const OLD_METRICS_ROLE: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:aggregated-metrics-reader";
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";
const IS_DEFAULT_BETA: &str = "storageclass.beta.kubernetes.io/is-default-class";
/// Marks the built-in StorageClass while another class is the default in its place.
const DEFAULT_YIELDED_ANNOTATION: &str = "addons.coxswain.io/default-class-yielded";

/// The built-ins that the administrator has disabled.
#[derive(Clone, Copy, Debug, Default)]
pub struct DisabledAddons {
    /// Whether cluster DNS is disabled.
    pub dns: bool,
    /// Whether the metrics API is disabled.
    pub metrics: bool,
}

/// Applies the objects of the built-ins, except those that are replaced, and deletes those that are disabled.
///
/// Objects that an add-on has taken over are never changed or deleted. If admission refuses some writes, the others
/// are still made, and the error is [`Refused`].
pub fn apply(api: &Api, objects: &[Value], disabled: DisabledAddons) -> anyhow::Result<()> {
    let dns_service = objects.iter().find(|one| one["kind"] == "Service" && one["metadata"]["name"] == "kube-dns");
    let serves_dns = match dns_service.filter(|_| !disabled.dns) {
        Some(service) => !is_dns_address_taken(api, service)?,
        None => false,
    };
    let metrics_api = api.find(METRICS_API)?;
    let owns_metrics_api = metrics_api.as_ref().is_none_or(is_built_in_api);
    let is_wanted = |object: &&Value| match object["metadata"]["name"].as_str() {
        Some("kube-dns" | dns_pods::NAME) => serves_dns,
        Some("kube-metrics") => !disabled.metrics,
        Some("v1beta1.metrics.k8s.io") => !disabled.metrics && owns_metrics_api,
        _ => true,
    };
    let live_v1 = api.find(METRICS_V1_API)?;
    let version = api.get("/version")?["gitVersion"].as_str().and_then(|it| it.parse().ok()).unwrap_or_default();
    let v1 = objects.iter().filter(is_wanted).find_map(|object| metrics_v1(object, version));
    let applied_v1 = v1.iter().filter(|_| live_v1.as_ref().is_none_or(is_built_in_api));
    let applied = objects.iter().filter(is_wanted).chain(applied_v1).map(|object| api.apply(object).map(drop));
    let applied = Refused::try_all(applied);
    let refused = Refused::from_result(applied)?.map(|refused| Err(refused.into()));
    let mut obsolete = Vec::new();
    if disabled.dns {
        let dns = Dns::fetch(api)?;
        obsolete.extend(dns.slice().map(|_| format!("{SLICES}/kube-dns")));
        obsolete.extend((dns.is_built_in_only() || dns.uses_pods()).then(|| format!("{SERVICES}/kube-dns")));
    }
    if live_v1.as_ref().is_some_and(is_built_in_api) && (disabled.metrics || version < Version::V1_37) {
        obsolete.push(METRICS_V1_API.to_owned());
    }
    // After a move back to 1.36, nothing needs this permission to list and patch every resource.
    if api.find(STORAGE_MIGRATOR_BINDING)?.is_some() && api.find("/apis/storagemigration.k8s.io")?.is_none() {
        obsolete.push(STORAGE_MIGRATOR_BINDING.to_owned());
    }
    if disabled.metrics {
        obsolete.extend(owns_metrics_api.then(|| METRICS_API.to_owned()));
        obsolete.extend([SERVICES, SLICES].map(|list| format!("{list}/kube-metrics")));
    }
    if api.find(OLD_METRICS_ROLE)?.is_some_and(|role| is_old_metrics_role(&role)) && !is_old_role_bound(api)? {
        obsolete.push(OLD_METRICS_ROLE.to_owned());
    }
    let deleted = obsolete.iter().map(|path| api.delete(path).map(drop));
    Refused::try_all(refused.into_iter().chain(deleted).chain(std::iter::once_with(|| reconcile(api))))
}

fn is_built_in_api(api_service: &Value) -> bool {
    api_service["spec"]["service"]["name"] == "kube-metrics"
}

/// Derives the APIService of `metrics.k8s.io/v1`, which is new in Kubernetes 1.37, from that of `v1beta1`.
fn metrics_v1(object: &Value, version: Version) -> Option<Value> {
    let is_source = version >= Version::V1_37 && object["metadata"]["name"] == "v1beta1.metrics.k8s.io";
    let mut v1 = is_source.then(|| object.clone())?;
    (v1["metadata"]["name"], v1["spec"]["version"]) = ("v1.metrics.k8s.io".into(), "v1".into());
    Some(v1)
}

/// Whether an add-on's Service has the name or the cluster IP of the built-in DNS Service.
fn is_dns_address_taken(api: &Api, wanted: &Value) -> anyhow::Result<bool> {
    let address = wanted["spec"]["clusterIP"].as_str().unwrap_or_default();
    let dns = Dns::fetch(api)?;
    Ok(match &dns.service {
        Some(live) => (has_selector(live) && !dns.uses_pods()) || live["spec"]["clusterIP"] != address,
        None => !api.list(&format!("/api/v1/services?fieldSelector=spec.clusterIP%3D{address}"))?.is_empty(),
    })
}

fn has_selector(service: &Value) -> bool {
    service["spec"]["selector"].as_object().is_some_and(|selector| !selector.is_empty())
}

/// Recognizes the role that we created. Add-ons' roles of that name have further labels, and list pods first.
fn is_old_metrics_role(role: &Value) -> bool {
    let rule =
        json!({"apiGroups": ["metrics.k8s.io"], "resources": ["nodes", "pods"], "verbs": ["get", "list", "watch"]});
    role["rules"] == json!([rule]) && role["metadata"]["labels"].as_object().is_some_and(|labels| labels.len() == 3)
}

/// Bindings need the role on older API servers, during an upgrade and after a rollback.
fn is_old_role_bound(api: &Api) -> anyhow::Result<bool> {
    let list = |plural: &str| api.list(&format!("/apis/rbac.authorization.k8s.io/v1/{plural}"));
    let bindings = [list("clusterrolebindings")?, list("rolebindings")?];
    Ok(bindings.iter().flatten().any(|binding| binding["roleRef"]["name"] == "system:aggregated-metrics-reader"))
}

/// Returns the watch requests whose events trigger [`reconcile`].
pub fn watch_urls() -> [String; 4] {
    let (api_services, metrics) = METRICS_API.rsplit_once('/').unwrap_or_default();
    let watch = "watch=true&timeoutSeconds=1800";
    [
        format!("{SERVICES}?{watch}&fieldSelector=metadata.name%3Dkube-dns"),
        format!("{SLICES}?{watch}&{DNS_SLICES}"),
        format!("{STORAGE_CLASSES_PATH}?{watch}"),
        format!("{api_services}?{watch}&fieldSelector=metadata.name%3D{metrics}"),
    ]
}

/// Withdraws the built-in DNS endpoints, DNS pods, v1 metrics API and default StorageClass if an add-on has replaced them.
pub fn reconcile(api: &Api) -> anyhow::Result<()> {
    // Read the DaemonSet first, so that one that is being created is never seen without its Service.
    let has_pods = api.find(&format!("{DAEMON_SETS}/{}", dns_pods::NAME))?.is_some();
    let dns = Dns::fetch(api)?;
    if has_pods && !dns.uses_pods() {
        remove_dns_pods(api, &dns)?;
    }
    if dns.selects_pods() {
        monitoring::remove_dns(api)?;
    }
    if dns.slice().is_some() && !dns.needs_host_slice() {
        api.delete(&format!("{SLICES}/kube-dns"))?;
        tracing::info!(target: "kubeadm::built_ins", "removed the host endpoints of kube-dns, because its Service has ready pods or was deleted");
    }
    // Clients prefer v1, so they would not reach an add-on that serves only v1beta1.
    if api.find(METRICS_V1_API)?.is_some_and(|v1| is_built_in_api(&v1))
        && api.find(METRICS_API)?.is_some_and(|beta| !is_built_in_api(&beta))
    {
        api.delete(METRICS_V1_API)?;
    }
    if let Some(patch) = default_class_patch(&api.list(STORAGE_CLASSES_PATH)?) {
        api.merge(&format!("{STORAGE_CLASSES_PATH}/local"), &patch)?;
    }
    Ok(())
}

/// Deletes the DNS pods. The DaemonSet goes last, so that an interrupted removal is repeated.
fn remove_dns_pods(api: &Api, dns: &Dns) -> anyhow::Result<()> {
    match &dns.service {
        Some(service) if has_selector(service) => {
            let patch = json!({"metadata": {"annotations": {dns_pods::ANNOTATION: null}}});
            api.merge(&format!("{SERVICES}/kube-dns"), &patch)?;
        }
        // The controllers leave their endpoints behind when a Service loses its selector.
        Some(_) => {
            api.delete("/api/v1/namespaces/kube-system/endpoints/kube-dns")?;
            api.delete(&format!("{SLICES}?{DNS_SLICES},{MANAGED_BY}%3Dendpointslice-controller.k8s.io"))?;
        }
        None => {}
    }
    api.delete(&format!("{DAEMON_SETS}/{}", dns_pods::NAME)).map(drop)
}

/// The Service `kube-system/kube-dns` and its EndpointSlices.
#[derive(Debug)]
pub struct Dns {
    service: Option<Value>,
    slices: Vec<Value>,
}

fn is_built_in(slice: &Value) -> bool {
    slice["metadata"]["labels"][MANAGED_BY] == "addons.coxswain.io"
}

impl Dns {
    /// Reads the objects from the cluster.
    pub fn fetch(api: &Api) -> anyhow::Result<Self> {
        // List the slices first, so that one that is being created is never seen without its Service.
        let slices = api.list(&format!("{SLICES}?{DNS_SLICES}"))?;
        Ok(Self { service: api.find(&format!("{SERVICES}/kube-dns"))?, slices })
    }

    /// Whether the Service exists and leads to nothing but the built-in server.
    pub fn is_built_in_only(&self) -> bool {
        self.service.as_ref().is_some_and(|service| !has_selector(service)) && self.slices.iter().all(is_built_in)
    }

    /// Whether the Service has a selector, for the built-in DNS pods or those of an add-on.
    pub fn selects_pods(&self) -> bool {
        self.service.as_ref().is_some_and(has_selector)
    }

    /// The slice that lists the built-in servers.
    pub fn slice(&self) -> Option<&Value> {
        self.slices.iter().find(|slice| is_built_in(slice))
    }

    /// The ready endpoints other than the built-in servers on hosts.
    pub fn ready_pods(&self) -> impl Iterator<Item = &Value> {
        let pods = self.slices.iter().filter(|slice| !is_built_in(slice)).flat_map(|slice| each(&slice["endpoints"]));
        pods.filter(|pod| pod["conditions"]["ready"] != false && !monitoring::is_placeholder_pod(pod))
    }

    /// Whether the Service selects the built-in DNS pods, and no add-on's pod is ready to replace them.
    pub fn uses_pods(&self) -> bool {
        let Some(service) = &self.service else { return false };
        let is_ours =
            |pod: &Value| pod["targetRef"]["name"].as_str().is_none_or(|name| name.starts_with(dns_pods::NAME));
        service["metadata"]["annotations"][dns_pods::ANNOTATION] == "true"
            && service["spec"]["selector"] == dns_pods::selector()
            && self.ready_pods().all(is_ours)
    }

    /// Whether the built-in slice should exist. After an add-on adds a selector, it stays until the first pod is ready.
    /// With the built-in DNS pods, it returns whenever none of them is ready.
    pub fn needs_host_slice(&self) -> bool {
        let Some(service) = &self.service else { return false };
        !has_selector(service) || ((self.slice().is_some() || self.uses_pods()) && self.ready_pods().next().is_none())
    }
}

/// Returns a patch that makes the built-in class the default only while no newer or size-limited class is a default.
fn default_class_patch(classes: &[Value]) -> Option<Value> {
    let is_ours = |class: &Value| class["metadata"]["name"] == "local" && class["provisioner"] == "coxswain.io/local";
    let has = |class: &Value, annotation: &str| class["metadata"]["annotations"][annotation] == "true";
    let ours = classes.iter().find(|class| is_ours(class))?;
    let is_replaced = classes.iter().any(|class| {
        !is_ours(class)
            && (has(class, IS_DEFAULT) || has(class, IS_DEFAULT_BETA))
            && (class["provisioner"] == local_volumes::limited::PROVISIONER
                || class["metadata"]["creationTimestamp"].as_str() >= ours["metadata"]["creationTimestamp"].as_str())
    });
    let annotations = match is_replaced {
        true if has(ours, IS_DEFAULT) => json!({IS_DEFAULT: "false", DEFAULT_YIELDED_ANNOTATION: "true"}),
        false if has(ours, DEFAULT_YIELDED_ANNOTATION) => json!({IS_DEFAULT: "true", DEFAULT_YIELDED_ANNOTATION: null}),
        _ => return None,
    };
    Some(json!({"metadata": {"resourceVersion": ours["metadata"]["resourceVersion"], "annotations": annotations}}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_serves_until_a_replacement_is_ready_and_does_not_return() {
        let ours = || json!({"metadata": {"labels": {"endpointslice.kubernetes.io/managed-by": "addons.coxswain.io"}}});
        let pods = |ready: bool| json!({"endpoints": [{"conditions": {"ready": ready}}]});
        let selecting = || Some(json!({"spec": {"selector": {"k8s-app": "kube-dns"}}}));
        for (service, slices, wants_slice, is_built_in_only) in [
            (Some(json!({})), vec![], true, true),
            (Some(json!({})), vec![ours(), pods(true)], true, false),
            (selecting(), vec![ours(), pods(false)], true, false),
            (selecting(), vec![ours(), pods(true)], false, false),
            (selecting(), vec![pods(false)], false, false),
            (None, vec![ours()], false, false),
        ] {
            let dns = Dns { service, slices };
            assert_eq!((dns.needs_host_slice(), dns.is_built_in_only()), (wants_slice, is_built_in_only), "{dns:?}");
        }
    }

    #[test]
    fn dns_pods_fall_back_to_the_hosts_and_yield_to_an_add_on() {
        for (app, pod, ready, uses_pods, wants_slice) in [
            ("kube-dns", "coxswain-dns-a", false, true, true),
            ("kube-dns", "coxswain-dns-a", true, true, false),
            ("kube-dns", "coredns-a", false, true, true),
            ("kube-dns", "coredns-a", true, false, false),
            ("kube-dns", "coxswain-metrics-kube-dns-a", true, true, true),
            ("other", "coredns-a", false, false, false),
        ] {
            let metadata = json!({"annotations": {dns_pods::ANNOTATION: "true"}});
            let service = Some(json!({"metadata": metadata, "spec": {"selector": {"k8s-app": app}}}));
            let slices = vec![json!({"endpoints": [{"targetRef": {"name": pod}, "conditions": {"ready": ready}}]})];
            let dns = Dns { service, slices };
            assert_eq!((dns.uses_pods(), dns.needs_host_slice()), (uses_pods, wants_slice), "{dns:?}");
        }
    }

    #[test]
    fn the_metrics_api_has_v1_from_1_37() {
        let service = |version: &str| json!({"metadata": {"name": format!("{version}.metrics.k8s.io")}, "spec": {"version": version, "caBundle": "eA=="}});
        assert_eq!(metrics_v1(&service("v1beta1"), Version::V1_37), Some(service("v1")));
        assert_eq!(metrics_v1(&service("v1beta1"), Version::V1_36), None);
        assert_eq!(metrics_v1(&json!({"metadata": {"name": "kube-metrics"}}), Version::V1_37), None);
    }

    #[test]
    fn the_default_class_returns_only_if_it_had_yielded() {
        let class = |name: &str, year: &str, annotation: &str| {
            let metadata = json!({"name": name, "creationTimestamp": year, "annotations": {annotation: "true"}});
            json!({"metadata": metadata, "provisioner": "coxswain.io/local"})
        };
        for (ours, year, theirs, expected) in [
            (IS_DEFAULT, "2026", IS_DEFAULT, Some("false")),
            (IS_DEFAULT, "2027", IS_DEFAULT_BETA, Some("false")),
            (IS_DEFAULT, "2025", IS_DEFAULT, None),
            (IS_DEFAULT, "2027", "other", None),
            (DEFAULT_YIELDED_ANNOTATION, "2027", IS_DEFAULT, None),
            (DEFAULT_YIELDED_ANNOTATION, "2027", "other", Some("true")),
            ("other", "2027", "other", None),
        ] {
            let patch = default_class_patch(&[class("local", "2026", ours), class("csi", year, theirs)]);
            assert_eq!(patch.unwrap_or_default()["metadata"]["annotations"][IS_DEFAULT].as_str(), expected);
        }
    }
}
