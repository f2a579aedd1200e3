//! Checks the kernel features that the host's configuration needs.

use host_setup::files;
use host_setup::kernel::{self, Feature};

use crate::config::{Host, PodnetMode};
use crate::runtime;

pub fn features(host: &Host) -> anyhow::Result<String> {
    let (has_podnet, has_proxy) = (!host.cluster.podnet.is_off(), !host.cluster.proxy.is_off());
    let own_flags = files::text("/etc/default/kube-podnet").unwrap_or_default();
    let used = [
        (Feature::Overlay, runtime::uses_overlay(&host.local.node_registration.cri_socket)),
        (Feature::PodNetwork, has_podnet),
        (Feature::PodIsolation, has_podnet && !own_flags.contains("--network-policy=")),
        (Feature::Vxlan, has_podnet && host.cluster.podnet.mode == Some(PodnetMode::Vxlan)),
        (Feature::Wireguard, host.cluster.podnet.is_encrypted()),
        (if host.proxy["mode"] == "nftables" { Feature::NftablesProxy } else { Feature::IptablesProxy }, has_proxy),
    ];
    let used = Vec::from_iter(used.into_iter().filter_map(|(feature, is_used)| is_used.then_some(feature)));
    super::fail_on_any(kernel::problems(&used), "no required module or cgroup controller is missing")
}
