//! The `virtualIP` setting. It is for users: daemons keep their list of API servers, and do not depend on it.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, ensure};
use controllers::balancer::AddressRange;

use super::{Host, Servers};

/// The value that removes the virtual IP of an existing cluster.
pub const NO_VIRTUAL_IP: &str = "none";

impl Host {
    pub fn virtual_ip(&self) -> Option<IpAddr> {
        self.cluster.virtual_ip.as_ref()?.parse().ok()
    }

    /// The virtual IP and the API's port, unless `controlPlaneEndpoint` takes precedence.
    pub fn virtual_endpoint(&self) -> Option<SocketAddr> {
        let ip =
            self.virtual_ip().filter(|_| self.is_control_plane && self.cluster.control_plane_endpoint.is_empty())?;
        Some((ip, self.address().port()).into())
    }

    /// The `HOST:PORT` for users and joining nodes.
    pub fn public_endpoint(&self) -> String {
        self.virtual_endpoint().map_or_else(|| self.endpoint(&Servers::new()), |at| at.to_string())
    }

    pub(super) fn validate_virtual_ip(&self) -> anyhow::Result<()> {
        let Some(text) = self.cluster.virtual_ip.as_ref().filter(|text| *text != NO_VIRTUAL_IP) else { return Ok(()) };
        let ip = self.virtual_ip().filter(|ip| !ip.is_loopback() && !ip.is_unspecified() && !ip.is_multicast());
        let ip = ip.with_context(|| format!("virtualIP {text:?} must be a unicast IP address, or {NO_VIRTUAL_IP}"))?;
        ensure!(ip.is_ipv6() == self.is_ipv6(), "virtualIP {ip} must have the first IP family of serviceSubnet");
        ensure!(ip != self.address().ip(), "virtualIP {ip} is this node's address: choose an unused address");
        let networking = &self.cluster.networking;
        let mut pool = self.cluster.address_pool().flat_map(|arg| arg.value.split(','));
        let is_pooled = pool.any(|range| range.parse::<AddressRange>().is_ok_and(|range| range.contains(&ip)));
        ensure!(
            !is_pooled && !networking.pod_subnet.contains(&ip) && !networking.service_subnet.contains(&ip),
            "virtualIP {ip} must be outside podSubnet, serviceSubnet and load-balancer-addresses"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ConfigCommand;
    use crate::config::tests::host;

    #[test]
    fn the_virtual_ip_and_ingress_stay_until_a_file_turns_them_off() {
        let mut changed = host(true);
        for (fields, is_on) in
            [("virtualIP: 192.0.2.9\ningress: true", true), ("", true), ("virtualIP: none\ningress: false", false)]
        {
            let text = format!("apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n{fields}");
            changed.load_config_text(&text, ConfigCommand::Init).expect("valid");
            assert_eq!(changed.public_endpoint() == "192.0.2.9:6443", is_on);
            assert_eq!(changed.pki_layout().extra_names == ["192.0.2.9"], is_on);
            assert_eq!(changed.cluster.ingress == Some(true), is_on);
            assert_eq!(changed.wanted(&Servers::new()).server, "https://192.0.2.1:6443");
        }
        assert_eq!(changed, host(true), "earlier releases reject both fields");
    }
}
