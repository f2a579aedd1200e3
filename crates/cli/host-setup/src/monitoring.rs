//! Placeholder pods that represent the daemons in service discovery. Prometheus charts select the pods of upstream's
//! components by label, but our daemons are systemd units.

use serde_json::{Value, json};

use crate::rest::{Api, Refused, path_of};

/// The image of the pods, which each host builds from the `pause` program.
pub const IMAGE: &str = "localhost/coxswain/pause:installed";
const MANIFEST: &str = include_str!("../../../../deploy/kubeadm/metrics-target.yaml");
const PREFIX: &str = "coxswain-metrics-";
const DNS: ScrapeTarget = ScrapeTarget { label: "k8s-app", value: "kube-dns", is_on_workers: false };
const TARGETS: [ScrapeTarget; 5] = [
    ScrapeTarget { label: "component", value: "etcd", is_on_workers: false },
    ScrapeTarget { label: "component", value: "kube-controller-manager", is_on_workers: false },
    ScrapeTarget { label: "component", value: "kube-scheduler", is_on_workers: false },
    ScrapeTarget { label: "k8s-app", value: "kube-proxy", is_on_workers: true },
    DNS,
];

/// A daemon, with the label that upstream's pod has.
struct ScrapeTarget {
    label: &'static str,
    value: &'static str,
    is_on_workers: bool,
}

impl ScrapeTarget {
    fn daemon_set(&self) -> Value {
        let text = MANIFEST.replace("${NAME}", &format!("{PREFIX}{}", self.value));
        let mut object: Value = daemon::config::yaml(&text).expect("the built-in manifest is valid");
        let template = &mut object["spec"]["template"];
        template["metadata"]["labels"][self.label] = self.value.into();
        if !self.is_on_workers {
            template["spec"]["nodeSelector"] = json!({"node-role.kubernetes.io/control-plane": ""});
        }
        object
    }

    fn remove(&self, api: &Api) -> anyhow::Result<()> {
        let ours = self.daemon_set();
        let (path, part_of) = (path_of(&ours), "/metadata/labels/app.kubernetes.io~1part-of");
        if api.find(&path)?.is_some_and(|live| live.pointer(part_of) == ours.pointer(part_of)) {
            api.delete(&path)?;
        }
        Ok(())
    }
}

/// The label values of the daemons that can have a pod, such as `etcd`.
pub fn daemons() -> impl Iterator<Item = &'static str> {
    TARGETS.iter().map(|target| target.value)
}

/// Creates the DaemonSets of the wanted [`daemons`], and deletes the others.
pub fn sync(api: &Api, is_wanted: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    Refused::try_all(TARGETS.iter().map(|target| {
        if is_wanted(target.value) { api.apply(&target.daemon_set()).map(drop) } else { target.remove(api) }
    }))
}

/// Deletes the DaemonSet that stands for the built-in DNS server.
pub(crate) fn remove_dns(api: &Api) -> anyhow::Result<()> {
    DNS.remove(api)
}

/// Whether an endpoint of an EndpointSlice is one of these pods.
pub(crate) fn is_placeholder_pod(endpoint: &Value) -> bool {
    endpoint["targetRef"]["name"].as_str().is_some_and(|name| name.starts_with(PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_have_upstreams_label_and_the_address_of_their_host() {
        for target in TARGETS {
            let template = &target.daemon_set()["spec"]["template"];
            assert_eq!(template["metadata"]["labels"][target.label], target.value);
            assert_eq!(template["spec"]["hostNetwork"], true);
            assert_eq!(template["spec"]["containers"][0]["image"], IMAGE);
            assert_eq!(template["spec"]["nodeSelector"].is_null(), target.value == "kube-proxy");
        }
    }
}
