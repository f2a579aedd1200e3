//! Cluster DNS as pods labelled `k8s-app: kube-dns`, which another CNI plugin's NetworkPolicies can select.
//!
//! kubeadm and local clusters share this module.

pub mod image;

use serde_json::{Value, json};

/// The name of the DaemonSet, its ServiceAccount and its ClusterRoleBinding.
pub(crate) const NAME: &str = "coxswain-dns";
/// Marks the Service `kube-dns` while its selector is meant for these pods. CoreDNS uses the same selector.
pub(crate) const ANNOTATION: &str = "addons.coxswain.io/dns-pods";
const MANIFEST: &str = include_str!("../../../../deploy/kubeadm/dns-pods.yaml");
/// The flags of kube-dns that name files or addresses of the host.
const HOST_FLAGS: [&str; 4] = ["--kubeconfig", "--resolv-conf", "--bind-address", "--metrics-bind-address"];

pub(crate) fn selector() -> Value {
    json!({"k8s-app": "kube-dns"})
}

/// The settings of the DNS pods.
#[derive(Clone, Debug, Default)]
pub struct DnsPods {
    /// Flags of kube-dns, as `--name=value`. Those that name files or addresses of the host are left out.
    pub args: Vec<String>,
    /// Whether the pods listen on IPv6 too.
    pub ipv6: bool,
    /// Whether only control-plane nodes have the image.
    pub control_plane_only: bool,
    /// Changing this text replaces the pods, which then run the image that their node has now.
    pub revision: String,
}

impl DnsPods {
    /// Adds the DaemonSet to the objects of the built-ins, and makes the Service `kube-dns` select its pods.
    ///
    /// Does nothing if the objects do not include that Service.
    pub fn add_to(&self, objects: &mut Vec<Value>) {
        let is_service = |one: &&mut Value| one["kind"] == "Service" && one["metadata"]["name"] == "kube-dns";
        let Some(service) = objects.iter_mut().find(is_service) else { return };
        service["metadata"]["annotations"][ANNOTATION] = "true".into();
        service["spec"]["selector"] = selector();
        service["spec"]["trafficDistribution"] = "PreferSameNode".into();
        for document in crate::yaml::documents(MANIFEST) {
            let mut object: Value = daemon::config::yaml(&document).expect("the built-in manifest is valid");
            if object["kind"] == "DaemonSet" {
                self.fill_pod_template(&mut object["spec"]["template"]);
            }
            objects.push(object);
        }
    }

    fn fill_pod_template(&self, template: &mut Value) {
        let any = if self.ipv6 { "[::]" } else { "0.0.0.0" };
        let mut args = self.args.clone();
        args.retain(|arg| !HOST_FLAGS.contains(&arg.split('=').next().unwrap_or_default()));
        args.extend([format!("--bind-address={any}:53"), format!("--metrics-bind-address={any}:9153")]);
        template["spec"]["containers"][0]["args"] = args.into();
        template["metadata"]["annotations"] = json!({"addons.coxswain.io/revision": self.revision});
        if self.control_plane_only {
            template["spec"]["nodeSelector"] = json!({"node-role.kubernetes.io/control-plane": ""});
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_selects_pods_that_use_nothing_of_the_host() {
        let args = ["--kubeconfig=/k", "--bind-address=192.0.2.1", "--autopath"].map(String::from).into();
        let mut objects = vec![json!({"kind": "Service", "metadata": {"name": "kube-dns"}})];
        DnsPods { args, ipv6: true, ..DnsPods::default() }.add_to(&mut objects);
        assert!(objects[1..].iter().all(|object| object["metadata"]["name"] == NAME));
        let template = &objects[3]["spec"]["template"];
        assert_eq!(objects[0]["spec"]["selector"], json!({"k8s-app": template["metadata"]["labels"]["k8s-app"]}));
        let container = &template["spec"]["containers"][0];
        assert_eq!(container["image"], image::NAME);
        assert_eq!(
            container["args"],
            json!(["--autopath", "--bind-address=[::]:53", "--metrics-bind-address=[::]:9153"])
        );
    }
}
