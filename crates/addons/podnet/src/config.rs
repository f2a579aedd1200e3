//! Flags, checked before anything is started.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use controllers::balancer::AddressRange;
use daemon::flags::BooleanArg as _;
use ipnet::IpNet;

const MAX_INTERFACE_NAME: usize = 15;

/// Sets up pod networking on this node: CNI configuration, routes, masquerading and NetworkPolicy enforcement
#[derive(Debug, Clone, clap::Parser)]
#[command(name = "kube-podnet", version = daemon::build_info::version(), args_override_self = true)]
pub struct Flags {
    /// How pod traffic reaches other nodes: `vxlan`; `wireguard`, which encrypts it; or `direct`, which uses VXLAN only
    /// between subnets and fails under a cloud's source/destination check. Must be the same on all nodes
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    pub mode: Mode,
    /// Only announce the IPs of `--load-balancer-addresses`, and leave the pod network and NetworkPolicy to another CNI
    /// plugin
    #[arg(long, default_value_t = false, boolean())]
    pub load_balancer_only: bool,
    /// With --cleanup, remove only the interface, routes and routing rules of the `wireguard` mode
    #[arg(long, default_value_t = false, boolean(), requires = "cleanup", conflicts_with = "load_balancer_only")]
    pub wireguard_only: bool,
    /// In `wireguard` mode, only make --cluster-cidr unreachable outside the tunnel, then exit. Run this before the
    /// host's network starts
    #[arg(long, default_value_t = false, boolean(), conflicts_with = "cleanup")]
    pub block_only: bool,
    /// Path to the kubeconfig file with authorization information
    #[arg(long, required_unless_present = "cleanup")]
    pub kubeconfig: Option<PathBuf>,
    /// Kubeconfig used to set this node's NetworkUnavailable condition. Use the kubelet's, which can only modify its
    /// own Node [default: --kubeconfig]
    #[arg(long)]
    pub node_kubeconfig: Option<PathBuf>,
    /// Name of this node. Defaults to the hostname
    #[arg(long)]
    pub node_name: Option<String>,
    /// Directory in which to write the CNI configuration
    #[arg(long, default_value = "/etc/cni/net.d")]
    pub cni_conf_dir: PathBuf,
    /// Directory in which the CNI plugins record allocated pod IPs
    #[arg(long, default_value = "/var/lib/cni/networks")]
    pub cni_state_dir: PathBuf,
    /// Comma-separated CIDR ranges of the cluster's pods, at most one per IP family. Traffic within them is not
    /// masqueraded
    #[arg(long, value_delimiter = ',', default_value = "10.244.0.0/16")]
    pub cluster_cidr: Vec<IpNet>,
    /// Name of the Linux bridge that this node's pods are attached to
    #[arg(long, default_value = "cni0")]
    pub bridge_name: String,
    /// MTU of pod interfaces; 0 detects it from the interface that has the node's IP
    #[arg(long, default_value_t = 0)]
    pub mtu: u32,
    /// IP pool for LoadBalancer Services, as comma-separated CIDRs or `FIRST-LAST` ranges. Each assigned IP is
    /// announced by one node. Must match the same flag of kube-controller-manager
    #[arg(long, value_delimiter = ',')]
    pub load_balancer_addresses: Vec<AddressRange>,
    /// Enforce NetworkPolicies (requires `nft`) and drop spoofed traffic from pods. If false, existing rules for both
    /// are removed from the node
    #[arg(long, default_value_t = true, boolean())]
    pub network_policy: bool,
    /// IP address and port of the metrics and health server; empty to disable
    #[arg(long, default_value = "127.0.0.1:10244")]
    pub metrics_bind_address: String,
    /// Remove the pod network's bridge, tunnel interfaces, routes, firewall rules and CNI configuration, then exit
    #[arg(long, default_value_t = false, boolean())]
    pub cleanup: bool,
    #[command(flatten)]
    pub log: daemon::LogArgs,
}

/// How pod traffic reaches other nodes. All nodes of a cluster must use the same mode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// Route directly to nodes on the same link, and use VXLAN for the others
    #[default]
    Direct,
    /// Use VXLAN for all nodes, as networks that check source and destination addresses require
    Vxlan,
    /// Encrypt with WireGuard, and block the traffic that cannot be encrypted
    Wireguard,
}

#[derive(Debug, Clone)]
pub struct Config {
    pub mode: Mode,
    pub kubeconfig: PathBuf,
    pub node_kubeconfig: Option<PathBuf>,
    pub node_name: String,
    pub cni_conf_dir: PathBuf,
    pub cni_state_dir: PathBuf,
    pub cluster_cidrs: Vec<IpNet>,
    pub bridge_name: String,
    pub mtu: u32,
    pub load_balancer_addresses: Vec<AddressRange>,
    pub network_policy: bool,
    pub metrics_address: Option<SocketAddr>,
}

impl Config {
    pub fn load(flags: Flags) -> anyhow::Result<Self> {
        let address = &flags.metrics_bind_address;
        let parsed = || address.parse().with_context(|| format!("--metrics-bind-address: invalid address {address:?}"));
        let metrics_address = if address.is_empty() { None } else { Some(parsed()?) };
        let name = &flags.bridge_name;
        let valid = !name.is_empty() && name.len() <= MAX_INTERFACE_NAME && !name.contains(['/', ' ', '"', '*']);
        ensure!(valid, "--bridge-name: {name:?} is not a valid network interface name");
        let v4 = flags.cluster_cidr.iter().filter(|cidr| cidr.addr().is_ipv4()).count();
        let one_each = v4 <= 1 && flags.cluster_cidr.len() - v4 <= 1;
        ensure!(one_each, "--cluster-cidr: only one CIDR per IP family is allowed");
        Ok(Self {
            mode: flags.mode,
            kubeconfig: flags.kubeconfig.context("--kubeconfig is required")?,
            node_kubeconfig: flags.node_kubeconfig,
            node_name: node_name(flags.node_name)?,
            cni_conf_dir: flags.cni_conf_dir,
            cni_state_dir: flags.cni_state_dir,
            cluster_cidrs: flags.cluster_cidr.iter().map(IpNet::trunc).collect(),
            bridge_name: flags.bridge_name,
            mtu: flags.mtu,
            load_balancer_addresses: flags.load_balancer_addresses,
            network_policy: flags.network_policy,
            metrics_address,
        })
    }
}

fn node_name(given: Option<String>) -> anyhow::Result<String> {
    let name = match given {
        Some(name) => name,
        None => {
            let host = nix::unistd::gethostname().context("failed to get the hostname")?;
            host.into_string().ok().context("the hostname is not valid UTF-8")?
        }
    };
    let name = name.trim().to_lowercase();
    ensure!(!name.is_empty(), "--node-name: must not be empty");
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn mistakes_are_named() {
        let check = |flag: &str, words: &str| {
            let flags = Flags::try_parse_from(["kube-podnet", "--kubeconfig=/k", "--node-name=n", flag]);
            let error = Config::load(flags.expect("flags that parse")).expect_err(words);
            assert!(format!("{error:#}").contains(words), "{error:#}");
        };
        check("--bridge-name=a-name-that-is-too-long", "--bridge-name");
        check("--cluster-cidr=10.0.0.0/8,11.0.0.0/8", "only one CIDR per IP family");
        check("--metrics-bind-address=here", "--metrics-bind-address");
        assert!(Flags::try_parse_from(["kube-podnet"]).is_err(), "a kubeconfig is required");
    }
}
