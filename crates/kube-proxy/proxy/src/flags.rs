//! The command line of kube-proxy.

use std::path::PathBuf;

use daemon::flags::BooleanArg as _;
use jiff::SignedDuration;

/// The IPVS flags have no effect upstream either, outside IPVS mode.
const IGNORED: &[(&str, &[&str])] = &[
    ("bind-address-hard-fail", &["true", "false"]),
    ("config-sync-period", &[]),
    ("ipvs-exclude-cidrs", &[]),
    ("ipvs-min-sync-period", &[]),
    ("ipvs-scheduler", &[]),
    ("ipvs-strict-arp", &["true", "false"]),
    ("ipvs-sync-period", &[]),
    ("ipvs-tcp-timeout", &[]),
    ("ipvs-tcpfin-timeout", &[]),
    ("ipvs-udp-timeout", &[]),
    ("kube-api-burst", &[]),
    ("kube-api-content-type", &[]),
    ("kube-api-qps", &[]),
    ("profiling", &["true", "false"]),
];

pub(crate) const REFUSED: &[(&str, &[&str], &str)] = &[
    ("init-only", &["false"], "kube-proxy sets its sysctls when it starts, and has no separate init step"),
    ("write-config-to", &[], "kube-proxy does not write configuration files; --help lists the defaults"),
];

/// The Kubernetes network proxy: maintains the iptables or nftables rules for Services on this node
#[derive(Debug, clap::Parser)]
#[command(name = "kube-proxy", version = daemon::build_info::version(), args_override_self = true)]
#[command(args = [daemon::flags::ignored(IGNORED), daemon::flags::refused(REFUSED), daemon::flags::common()].concat())]
pub struct Flags {
    /// Path to a KubeProxyConfiguration file. Flags override its values
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Path to the kubeconfig file. Defaults to clientConnection.kubeconfig, then to the in-cluster configuration
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// URL of the API server; overrides the server in the kubeconfig
    #[arg(long)]
    pub master: Option<http::Uri>,
    /// Feature gates as comma-separated NAME=true|false pairs. AllowServiceExternalIPs=false ignores the externalIPs of
    /// Services
    #[arg(long, default_value = "")]
    pub feature_gates: String,
    /// OOM score adjustment of the kube-proxy process, from -1000 to 1000 [default: inherited]
    #[arg(long, allow_negative_numbers = true)]
    pub oom_score_adj: Option<i32>,
    /// Name of this node. Defaults to the hostname
    #[arg(long)]
    pub hostname_override: Option<String>,
    /// Comma-separated CIDR ranges of the cluster's pods, at most one per IP family
    #[arg(long)]
    pub cluster_cidr: Option<String>,
    /// IP address and port of the health check server; empty to disable [default: 0.0.0.0:10256]
    #[arg(long)]
    pub healthz_bind_address: Option<String>,
    /// IP address and port of the metrics server; empty to disable [default: 127.0.0.1:10249]
    #[arg(long)]
    pub metrics_bind_address: Option<String>,
    /// Proxy mode: iptables (the default) or nftables. ipvs selects nftables, with a warning
    #[arg(long)]
    pub proxy_mode: Option<String>,
    /// Minimum interval between proxy rule syncs, in both iptables and nftables mode [default: 1s]
    #[arg(long)]
    pub iptables_min_sync_period: Option<String>,
    /// How often to check whether another process flushed the proxy rules, in both iptables and nftables mode [default:
    /// 30s]
    #[arg(long)]
    pub iptables_sync_period: Option<String>,
    /// Masquerade all traffic sent to a Service's cluster IP
    #[arg(long, boolean())]
    pub masquerade_all: Option<bool>,
    /// Allow NodePort Services to be reached on 127.0.0.1 (iptables mode only)
    #[arg(long, boolean())]
    pub iptables_localhost_nodeports: Option<bool>,
    /// Comma-separated CIDRs that select the node IPs that accept NodePort traffic, or "primary" for the node's primary
    /// IPs. Defaults to all IPs in iptables mode and "primary" in nftables mode
    #[arg(long, value_delimiter = ',')]
    pub nodeport_addresses: Option<Vec<String>>,
    /// Maximum number of conntrack entries per CPU core; 0 leaves the kernel's limit unchanged [default: 32768]
    #[arg(long)]
    pub conntrack_max_per_core: Option<u32>,
    /// Primary IP address of this node; overrides the address in the Node object
    #[arg(long)]
    pub bind_address: Option<String>,
    /// How to detect traffic from pods: ClusterCIDR, NodeCIDR, BridgeInterface or InterfaceNamePrefix
    #[arg(long)]
    pub detect_local_mode: Option<String>,
    /// Remove kube-proxy's iptables and nftables rules and exit
    #[arg(long, default_value_t = false, boolean())]
    pub cleanup: bool,
    #[command(flatten)]
    pub log: daemon::LogArgs,
    /// The value of `--emulated-version`, which changes only the version that kube-proxy reports.
    #[command(flatten)]
    pub emulation: daemon::emulation::Emulation,
    /// Bit of the packet mark that requests masquerading, from 0 to 31 [default: 14]
    #[arg(long)]
    pub iptables_masquerade_bit: Option<u8>,
    /// Bridge that pod traffic arrives on, for --detect-local-mode=BridgeInterface
    #[arg(long)]
    pub pod_bridge_interface: Option<String>,
    /// Name prefix of pod interfaces, for --detect-local-mode=InterfaceNamePrefix
    #[arg(long)]
    pub pod_interface_name_prefix: Option<String>,
    /// Minimum number of conntrack entries, whatever the number of cores [default: 131072]
    #[arg(long)]
    pub conntrack_min: Option<u32>,
    /// Idle timeout of established TCP connections; 0 keeps the kernel's [default: 24h]
    #[arg(long, value_parser = duration)]
    pub conntrack_tcp_timeout_established: Option<SignedDuration>,
    /// Timeout of TCP connections in CLOSE_WAIT; 0 keeps the kernel's [default: 1h]
    #[arg(long, value_parser = duration)]
    pub conntrack_tcp_timeout_close_wait: Option<SignedDuration>,
    /// Do not mark TCP packets outside the window as invalid
    #[arg(long, boolean())]
    pub conntrack_tcp_be_liberal: Option<bool>,
    /// Idle timeout of unanswered UDP flows; 0 keeps the kernel's [default: 0]
    #[arg(long, value_parser = duration)]
    pub conntrack_udp_timeout: Option<SignedDuration>,
    /// Idle timeout of answered UDP flows; 0 keeps the kernel's [default: 0]
    #[arg(long, value_parser = duration)]
    pub conntrack_udp_timeout_stream: Option<SignedDuration>,
    /// Port of the health check server if its address has none; 0 disables the server. Deprecated
    #[arg(long)]
    pub healthz_port: Option<u16>,
    /// Port of the metrics server if its address has none; 0 disables the server. Deprecated
    #[arg(long)]
    pub metrics_port: Option<u16>,
}

fn duration(text: &str) -> anyhow::Result<SignedDuration> {
    Ok(gosyntax::duration::parse(text)?.try_into()?)
}
