//! The host's firewall, and the ports that a node needs open. `docs/reference.md` lists them too.

mod chains;
mod firewalld;
mod open;
mod rules;
mod ufw;

pub use self::chains::{dropping_chains, remove_kubelet_chains};
pub use self::open::{blocking_firewalls, close, open, parse_network, update, warn_if_blocking};
use self::rules::Port::{self, Tcp, Udp};
use self::rules::RequiredTraffic;
use crate::config::Host;

pub fn kubelet_port(host: &Host) -> u16 {
    host.kubelet["port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(10250)
}

pub fn required_traffic(host: &Host) -> RequiredTraffic {
    let (cluster, is_control_plane, is_monitored) =
        (&host.cluster, host.is_control_plane, host.cluster.has_monitoring());
    let kubelet = kubelet_port(host);
    let used =
        |all: &[(bool, &[Port])]| all.iter().filter(|(is, _)| *is).flat_map(|(_, ports)| ports.to_vec()).collect();
    let from_nodes = used(&[
        (!cluster.podnet.is_off(), &[Udp(if cluster.podnet.is_encrypted() { 51844 } else { 4789 })]),
        (host.has_store(), &[Tcp(2379), Tcp(2380)]),
        (is_control_plane, &[Tcp(fleet::PORT)]),
        (is_control_plane && !cluster.metrics.is_off(), &[Tcp(4443)]),
    ]);
    let from_nodes_and_pods = used(&[
        (true, &[Tcp(kubelet)]),
        (is_control_plane, &[Tcp(host.address().port())]),
        (is_control_plane && !cluster.dns.is_off(), &[Tcp(53), Udp(53)]),
        (is_monitored, &[Tcp(10249)]),
        (is_monitored && is_control_plane, &[Tcp(2381), Tcp(9153), Tcp(10257), Tcp(10259)]),
    ]);
    let (addresses, pods) = (host.addresses().collect(), cluster.networking.pod_subnet.all().to_vec());
    RequiredTraffic { addresses, pods, from_nodes, from_nodes_and_pods }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::host;

    #[test]
    fn workers_open_two_ports_and_the_store_is_only_for_nodes() {
        let (worker, control_plane) = (required_traffic(&host(false)), required_traffic(&host(true)));
        assert_eq!([worker.from_nodes, worker.from_nodes_and_pods], [[Udp(4789)], [Tcp(10250)]]);
        assert_eq!(control_plane.from_nodes_and_pods, [Tcp(10250), Tcp(6443), Tcp(53), Udp(53)]);
        assert_eq!(control_plane.from_nodes, [Udp(4789), Tcp(2379), Tcp(2380), Tcp(10247), Tcp(4443)]);
    }
}
