//! The full command line of kube-proxy: [`Flags`] and the less common flags of upstream.

use daemon::flags::BooleanArg as _;
use jiff::SignedDuration;

use crate::config::Flags;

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

const REFUSED: &[(&str, &[&str], &str)] = &[
    ("init-only", &["false"], "kube-proxy sets its sysctls when it starts, and has no separate init step"),
    ("write-config-to", &[], "kube-proxy does not write configuration files; --help lists the defaults"),
];

/// The Kubernetes network proxy: maintains the iptables or nftables rules for Services on this node
#[derive(Debug, clap::Parser)]
#[command(name = "kube-proxy", version = daemon::build_info::version(), args_override_self = true)]
#[command(args = [daemon::flags::settled(IGNORED), daemon::flags::refused(REFUSED), daemon::flags::common()].concat())]
pub struct CommandLine {
    #[command(flatten)]
    pub flags: Flags,
    #[command(flatten)]
    pub overrides: Overrides,
}

/// Flags that override a field of the configuration file.
#[derive(Debug, Default, clap::Args)]
pub struct Overrides {
    /// The value of `--emulated-version`, which changes only the version that kube-proxy reports.
    #[command(flatten)]
    pub emulation: daemon::emulation::Emulation,
    /// Bit of the packet mark that requests masquerading, from 0 to 31 [default: 14]
    #[arg(long)]
    pub(crate) iptables_masquerade_bit: Option<u8>,
    /// Bridge that pod traffic arrives on, for --detect-local-mode=BridgeInterface
    #[arg(long)]
    pub(crate) pod_bridge_interface: Option<String>,
    /// Name prefix of pod interfaces, for --detect-local-mode=InterfaceNamePrefix
    #[arg(long)]
    pub(crate) pod_interface_name_prefix: Option<String>,
    /// Minimum number of conntrack entries, whatever the number of cores [default: 131072]
    #[arg(long)]
    pub(crate) conntrack_min: Option<u32>,
    /// Idle timeout of established TCP connections; 0 keeps the kernel's [default: 24h]
    #[arg(long, value_parser = duration)]
    pub(crate) conntrack_tcp_timeout_established: Option<SignedDuration>,
    /// Timeout of TCP connections in CLOSE_WAIT; 0 keeps the kernel's [default: 1h]
    #[arg(long, value_parser = duration)]
    pub(crate) conntrack_tcp_timeout_close_wait: Option<SignedDuration>,
    /// Do not mark TCP packets outside the window as invalid
    #[arg(long, boolean())]
    pub(crate) conntrack_tcp_be_liberal: Option<bool>,
    /// Idle timeout of unanswered UDP flows; 0 keeps the kernel's [default: 0]
    #[arg(long, value_parser = duration)]
    pub(crate) conntrack_udp_timeout: Option<SignedDuration>,
    /// Idle timeout of answered UDP flows; 0 keeps the kernel's [default: 0]
    #[arg(long, value_parser = duration)]
    pub(crate) conntrack_udp_timeout_stream: Option<SignedDuration>,
    /// Port of the health check server if its address has none; 0 disables the server. Deprecated
    #[arg(long)]
    pub(crate) healthz_port: Option<u16>,
    /// Port of the metrics server if its address has none; 0 disables the server. Deprecated
    #[arg(long)]
    pub(crate) metrics_port: Option<u16>,
}

fn duration(text: &str) -> anyhow::Result<SignedDuration> {
    Ok(gosyntax::duration::compat::parse(text)?.try_into()?)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::config::{Config, DetectLocalMode};

    /// Upstream's v1.36 flags for Linux with their defaults, except `--help`, `--version` and [`WITHOUT_DEFAULT`].
    const DEFAULTS: &str = "bind-address=0.0.0.0 bind-address-hard-fail=false cleanup=false cluster-cidr=
        config-sync-period=15m0s conntrack-max-per-core=32768 conntrack-min=131072 conntrack-tcp-be-liberal=false
        conntrack-tcp-timeout-close-wait=1h0m0s conntrack-tcp-timeout-established=24h0m0s conntrack-udp-timeout=0
        conntrack-udp-timeout-stream=0 detect-local-mode= feature-gates= healthz-bind-address=0.0.0.0:10256
        healthz-port=10256 hostname-override= init-only=false iptables-localhost-nodeports=true
        iptables-masquerade-bit=14 iptables-min-sync-period=1s iptables-sync-period=30s ipvs-exclude-cidrs=
        ipvs-min-sync-period=1s ipvs-scheduler= ipvs-strict-arp=false ipvs-sync-period=30s ipvs-tcp-timeout=0
        ipvs-tcpfin-timeout=0 ipvs-udp-timeout=0 kube-api-burst=10
        kube-api-content-type=application/vnd.kubernetes.protobuf kube-api-qps=5 log-flush-frequency=5s
        log-json-info-buffer-size=0 log-json-split-stream=false log-text-info-buffer-size=0 log-text-split-stream=false
        logging-format=text masquerade-all=false metrics-bind-address=127.0.0.1:10249 metrics-port=10249
        nodeport-addresses= oom-score-adj=-999 pod-bridge-interface= pod-interface-name-prefix= profiling=false
        proxy-mode= show-hidden-metrics-for-version= v=0 vmodule= write-config-to=";
    const WITHOUT_DEFAULT: &str = "config=/c kubeconfig=/k master=https://api";

    #[test]
    fn every_upstream_flag_is_known_and_accepts_its_default() {
        let flags =
            [DEFAULTS, WITHOUT_DEFAULT].into_iter().flat_map(str::split_whitespace).map(|flag| format!("--{flag}"));
        let mut line =
            CommandLine::try_parse_from(["kube-proxy".to_owned()].into_iter().chain(flags)).expect("known flags");
        assert!(line.flags.config.take().is_some());
        Config::load_with(&line.flags, &line.overrides).expect("a valid configuration");
        for (name, _, reason) in REFUSED {
            let error =
                CommandLine::try_parse_from(["kube-proxy", &format!("--{name}=true")]).expect_err(name).to_string();
            assert!(error.contains(name) && error.contains(reason), "{error}");
        }
    }

    #[test]
    fn upstream_flags_reach_the_configuration() {
        let line = "kube-proxy --kubeconfig=/k --iptables-masquerade-bit=3 --conntrack-min=7 --conntrack-tcp-be-liberal \
                    --conntrack-udp-timeout=1.5m --healthz-port=0 --metrics-port=9 --detect-local-mode=BridgeInterface \
                    --pod-bridge-interface=br0 --ipvs-strict-arp --kube-api-qps=5 --feature-gates=NFTablesProxyMode=true";
        let line = CommandLine::try_parse_from(line.split(' ')).expect("known flags");
        let (config, _) = Config::load_with(&line.flags, &line.overrides).expect("a valid configuration");
        assert_eq!((config.masquerade_bit, config.conntrack.min, config.conntrack.tcp_be_liberal), (3, Some(7), true));
        assert_eq!(config.conntrack.udp_timeout, Some(SignedDuration::from_secs(90)));
        assert_eq!((config.healthz_address, config.metrics_address), (None, "127.0.0.1:9".parse().ok()));
        assert_eq!(config.detect_local, DetectLocalMode::BridgeInterface("br0".into()));
    }
}
