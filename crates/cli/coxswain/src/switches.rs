//! Settings that are saved as small files in the cluster's directory.
//!
//! Earlier releases refuse unknown settings in `cluster.json`, and ignore these files.

use std::path::Path;

use features::Version;
use host_setup::files;
use host_setup::ingress::DEFAULT_IMAGE;

pub const PROXY_DISABLED_FILE: &str = "kube-proxy.disabled";
pub const DNS_PODS_FILE: &str = "kube-dns.pods";
pub const INGRESS_ENABLED_FILE: &str = "ingress.enabled";
pub const INGRESS_IMAGE_FILE: &str = "ingress.image";
pub const LOAD_BALANCER_FILE: &str = "load-balancer.enabled";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddonSwitches {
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
pub struct RequestedSwitches {
    pub no_proxy: Option<bool>,
    pub dns_pods: Option<bool>,
    pub ingress: Option<bool>,
    pub ingress_image: Option<String>,
    /// This is encoded in the format version of `cluster.json`, so that earlier releases cannot ignore it.
    pub kubeadm_security: Option<bool>,
    /// This is also encoded in the format version of `cluster.json`.
    pub kubernetes_version: Option<Version>,
}

impl AddonSwitches {
    pub fn load(dir: &Path) -> Self {
        Self {
            no_proxy: dir.join(PROXY_DISABLED_FILE).exists(),
            dns_pods: dir.join(DNS_PODS_FILE).exists(),
            ingress: dir.join(INGRESS_ENABLED_FILE).exists(),
            ingress_image: files::text(dir.join(INGRESS_IMAGE_FILE)).ok().map(|image| image.trim().to_owned()),
            load_balancer: dir.join(LOAD_BALANCER_FILE).exists(),
        }
    }

    pub fn save(&self, dir: &Path) -> anyhow::Result<()> {
        let flags = [
            (PROXY_DISABLED_FILE, self.no_proxy),
            (DNS_PODS_FILE, self.dns_pods),
            (INGRESS_ENABLED_FILE, self.ingress),
            (LOAD_BALANCER_FILE, self.load_balancer),
        ];
        let flags = flags.into_iter().map(|(name, is_on)| (name, is_on.then_some("")));
        flags.chain([(INGRESS_IMAGE_FILE, self.ingress_image.as_deref())]).try_for_each(|(name, text)| match text {
            Some(text) => files::write(&dir.join(name), text, files::PUBLIC_MODE),
            None => files::remove(dir.join(name)),
        })
    }

    pub fn with(self, requested: &RequestedSwitches) -> Self {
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
