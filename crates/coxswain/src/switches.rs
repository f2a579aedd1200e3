//! Settings that are saved as empty files in the cluster's directory.
//!
//! Earlier releases refuse unknown settings in `cluster.json`, and ignore these files.

use std::path::Path;

use kubeadm::files;

pub const NO_PROXY: &str = "kube-proxy.disabled";
pub const DNS_PODS: &str = "kube-dns.pods";
pub const INGRESS: &str = "ingress.enabled";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Switches {
    /// Whether nodes run without kube-proxy.
    pub no_proxy: bool,
    /// Whether cluster DNS runs as pods.
    pub dns_pods: bool,
    /// Whether the Traefik add-on is installed.
    pub ingress: bool,
}

/// The values that the user asked for. `None` keeps the saved value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requested {
    pub no_proxy: Option<bool>,
    pub dns_pods: Option<bool>,
    pub ingress: Option<bool>,
}

impl Switches {
    pub fn load(dir: &Path) -> Self {
        Self {
            no_proxy: dir.join(NO_PROXY).exists(),
            dns_pods: dir.join(DNS_PODS).exists(),
            ingress: dir.join(INGRESS).exists(),
        }
    }

    pub fn save(self, dir: &Path) -> anyhow::Result<()> {
        let all = [(NO_PROXY, self.no_proxy), (DNS_PODS, self.dns_pods), (INGRESS, self.ingress)];
        all.into_iter().try_for_each(|(name, is_on)| {
            if is_on { files::write(&dir.join(name), "", files::PUBLIC) } else { files::remove(dir.join(name)) }
        })
    }

    pub fn with(self, requested: Requested) -> Self {
        Self {
            no_proxy: requested.no_proxy.unwrap_or(self.no_proxy),
            dns_pods: requested.dns_pods.unwrap_or(self.dns_pods),
            ingress: requested.ingress.unwrap_or(self.ingress),
        }
    }
}
