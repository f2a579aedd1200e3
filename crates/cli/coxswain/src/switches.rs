//! Settings that are saved as small files in the cluster's directory.
//!
//! Earlier releases refuse unknown settings in `cluster.json`, and ignore these files.

use std::path::Path;

use features::Version;
use host_setup::files;
use host_setup::ingress::DEFAULT_IMAGE;

pub const NO_PROXY: &str = "kube-proxy.disabled";
pub const DNS_PODS: &str = "kube-dns.pods";
pub const INGRESS: &str = "ingress.enabled";
pub const INGRESS_IMAGE: &str = "ingress.image";
pub const LOAD_BALANCER: &str = "load-balancer.enabled";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Switches {
    /// Whether nodes run without kube-proxy.
    pub no_proxy: bool,
    /// Whether cluster DNS runs as pods.
    pub dns_pods: bool,
    /// Whether the Traefik add-on is installed.
    pub ingress: bool,
    /// Traefik's image, instead of the pinned one.
    pub ingress_image: Option<String>,
    /// Whether the load balancer also runs without kube-podnet. It did not in earlier releases.
    pub load_balancer: bool,
}

/// The values that the user asked for. `None` keeps the saved value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requested {
    pub no_proxy: Option<bool>,
    pub dns_pods: Option<bool>,
    pub ingress: Option<bool>,
    pub ingress_image: Option<String>,
    /// This is encoded in the format version of `cluster.json`, so that earlier releases cannot ignore it.
    pub kubeadm_security: Option<bool>,
    /// This is also encoded in the format version of `cluster.json`.
    pub kubernetes_version: Option<Version>,
}

impl Switches {
    pub fn load(dir: &Path) -> Self {
        Self {
            no_proxy: dir.join(NO_PROXY).exists(),
            dns_pods: dir.join(DNS_PODS).exists(),
            ingress: dir.join(INGRESS).exists(),
            ingress_image: files::text(dir.join(INGRESS_IMAGE)).ok().map(|image| image.trim().to_owned()),
            load_balancer: dir.join(LOAD_BALANCER).exists(),
        }
    }

    pub fn save(&self, dir: &Path) -> anyhow::Result<()> {
        let flags = [
            (NO_PROXY, self.no_proxy),
            (DNS_PODS, self.dns_pods),
            (INGRESS, self.ingress),
            (LOAD_BALANCER, self.load_balancer),
        ];
        let flags = flags.into_iter().map(|(name, is_on)| (name, is_on.then_some("")));
        flags.chain([(INGRESS_IMAGE, self.ingress_image.as_deref())]).try_for_each(|(name, text)| match text {
            Some(text) => files::write(&dir.join(name), text, files::PUBLIC),
            None => files::remove(dir.join(name)),
        })
    }

    pub fn with(self, requested: &Requested) -> Self {
        let image = requested.ingress_image.clone().or(self.ingress_image);
        Self {
            no_proxy: requested.no_proxy.unwrap_or(self.no_proxy),
            dns_pods: requested.dns_pods.unwrap_or(self.dns_pods),
            ingress: requested.ingress.unwrap_or(self.ingress),
            ingress_image: image.filter(|image| image != DEFAULT_IMAGE),
            load_balancer: self.load_balancer,
        }
    }
}
