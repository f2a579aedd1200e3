//! Tracks the DNS search paths of pods, so that the server can follow them. An external name then takes one query
//! instead of four or more.
//!
//! The search path is the one that a kubelet writes for `ClusterFirst`. A masqueraded query may come from any pod of a
//! node, so the path is used only if all pods that could have sent it have that path.

use std::collections::HashMap;
use std::net::IpAddr;

use client::informer::Change;
use hickory_proto::rr::Name;
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};
use parking_lot::RwLock;

pub struct Autopath {
    /// `svc.<zone>`.
    services: Name,
    /// The search domains of the nodes, which follow the cluster's in a pod's search path.
    pub(crate) node_searches: RwLock<Vec<Name>>,
    /// The number of pods by address and namespace.
    pod_counts: RwLock<HashMap<(IpAddr, Vec<u8>), PodCounts>>,
}

#[derive(Default, PartialEq)]
struct PodCounts {
    all: isize,
    with_own_path: isize,
}

impl Autopath {
    pub fn new(zone: &Name) -> anyhow::Result<Self> {
        Ok(Self {
            services: zone.prepend_label("svc")?,
            node_searches: RwLock::default(),
            pod_counts: RwLock::default(),
        })
    }

    pub fn apply_pod_change(&self, change: &Change<Pod>) {
        match change {
            Change::Added(pod) => self.adjust_pod_count(pod, 1),
            Change::Updated { old, new } => {
                self.adjust_pod_count(new, 1);
                self.adjust_pod_count(old, -1);
            }
            Change::Deleted(pod) => self.adjust_pod_count(pod, -1),
        }
    }

    fn adjust_pod_count(&self, pod: &Pod, by: isize) {
        let (Some(spec), Some(status)) = (&pod.spec, &pod.status) else { return };
        if matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")) {
            return;
        }
        let has_own_path = spec.dns_policy.as_deref() == Some("None")
            || spec.dns_config.iter().any(|config| config.searches.as_ref().is_some_and(|own| !own.is_empty()));
        let own = status.pod_ips.iter().flatten().map(|one| &one.ip);
        let addresses = own.chain(status.host_ips.iter().flatten().map(|one| &one.ip));
        let mut pod_counts = self.pod_counts.write();
        for ip in addresses.filter_map(|text| text.parse().ok()) {
            let key = (ip, pod.metadata.namespace.clone().unwrap_or_default().into_bytes());
            let counted = pod_counts.entry(key.clone()).or_default();
            counted.all += by;
            counted.with_own_path += by * isize::from(has_own_path);
            if *counted == PodCounts::default() {
                pod_counts.remove(&key);
            }
        }
    }

    /// Returns the names that this client would try after `queried`, in order. The list is empty unless `queried` is
    /// the first name of its search path.
    ///
    /// It is also empty if `queried` could be the full name of a Service, or of a host of a Service that `exists`.
    pub(crate) fn remaining_names(&self, client: IpAddr, queried: &Name, exists: impl Fn(&Name) -> bool) -> Vec<Name> {
        let labels = Vec::from_iter(queried.iter());
        let depth = self.services.iter().len();
        let Some((namespace, short @ [_, _, ..])) = labels[..labels.len().saturating_sub(depth)].split_last() else {
            return Vec::new();
        };
        let key = (client.to_canonical(), namespace.to_ascii_lowercase());
        let is_known = self.pod_counts.read().get(&key).is_some_and(|pod_counts| pod_counts.with_own_path == 0);
        if !is_known || !self.services.zone_of(queried) || exists(&queried.trim_to(depth + 2)) {
            return Vec::new();
        }
        let under = |domain| Name::from_labels(short.iter().copied()).ok()?.append_domain(domain).ok();
        let cluster = [self.services.clone(), self.services.base_name()];
        cluster.iter().chain(&*self.node_searches.read()).chain([&Name::root()]).filter_map(under).collect()
    }
}

/// Removes the fields of a pod that kube-dns does not read.
pub(crate) fn trim_pod(pod: &mut Pod) {
    let Pod { mut metadata, spec, status } = std::mem::take(pod);
    (metadata.managed_fields, metadata.annotations, metadata.labels, metadata.owner_references) = Default::default();
    pod.metadata = metadata;
    pod.spec =
        spec.map(|PodSpec { dns_policy, dns_config, .. }| PodSpec { dns_policy, dns_config, ..PodSpec::default() });
    pod.status = status.map(|PodStatus { phase, pod_ips, host_ips, .. }| PodStatus {
        phase,
        pod_ips,
        host_ips,
        ..PodStatus::default()
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;

    const FIRST: &str = "a.b.shop.svc.k.local.";
    const REST: &str = "a.b.svc.k.local. a.b.k.local. a.b.corp.example. a.b.";

    fn name(text: &str) -> Name {
        Name::from_ascii(text).expect("a name")
    }

    fn pod(ip: &str, spec: Value, phase: &str) -> Arc<Pod> {
        let status = json!({"phase": phase, "podIPs": [{"ip": ip}], "hostIPs": [{"ip": "10.0.0.1"}]});
        let object = json!({"metadata": {"namespace": "shop"}, "spec": spec, "status": status});
        let mut pod = serde_json::from_value(object).expect("a Pod");
        trim_pod(&mut pod);
        Arc::new(pod)
    }

    fn remaining_names(changes: &[Change<Pod>], client: &str, queried: &str) -> String {
        let paths = Autopath::new(&name("k.local.")).expect("a short zone");
        paths.node_searches.write().push(name("corp.example."));
        changes.iter().for_each(|change| paths.apply_pod_change(change));
        let exists = |service: &Name| *service == name("db.shop.svc.k.local.");
        let names = paths.remaining_names(client.parse().expect("an address"), &name(queried), exists);
        Vec::from_iter(names.iter().map(Name::to_string)).join(" ")
    }

    #[test]
    fn autopath_applies_only_to_the_first_name_of_the_default_search_path() {
        for (spec, phase, queried, expected) in [
            (json!({}), "Running", FIRST, REST),
            (json!({"dnsConfig": {"options": [{"name": "ndots", "value": "2"}]}}), "Pending", FIRST, REST),
            (json!({}), "Running", "a.b.other.svc.k.local.", ""),
            (json!({}), "Running", "a.b.shop.pod.k.local.", ""),
            (json!({}), "Running", "web.shop.svc.k.local.", ""),
            (json!({}), "Running", "db-0.db.shop.svc.k.local.", ""),
            (json!({}), "Running", "local.", ""),
            (json!({}), "Failed", FIRST, ""),
            (json!({"dnsPolicy": "None"}), "Running", FIRST, ""),
            (json!({"dnsConfig": {"searches": ["own.example"]}}), "Running", FIRST, ""),
        ] {
            let added = Change::Added(pod("10.244.0.5", spec.clone(), phase));
            assert_eq!(remaining_names(&[added], "::ffff:10.244.0.5", queried), expected, "{spec} {queried}");
        }
    }

    #[test]
    fn a_node_address_gets_autopath_only_while_its_pods_share_a_search_path() {
        let usual = pod("10.244.0.5", json!({}), "Running");
        let odd = |phase| pod("10.244.0.6", json!({"dnsPolicy": "None"}), phase);
        let changes = [
            Change::Added(usual.clone()),
            Change::Added(odd("Running")),
            Change::Updated { old: odd("Running"), new: odd("Succeeded") },
            Change::Deleted(usual),
        ];
        let told = |client| [1, 2, 3, 4].map(|count| remaining_names(&changes[..count], client, FIRST));
        assert_eq!(told("10.0.0.1"), [REST, "", REST, ""]);
        assert_eq!(told("10.244.0.5"), [REST, REST, REST, ""]);
    }
}
