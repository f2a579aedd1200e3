//! Flags and the `KubeProxyConfiguration` file, merged and checked. A flag given on the command line wins over the file.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use daemon::gates::Gates;
use ipnet::IpNet;
use proxyrules::Mode;
use serde::Deserialize;
use serde_json::Value;

use crate::conntrack::Conntrack;
use crate::flags::Flags;

const API_VERSION: &str = "kubeproxy.config.k8s.io/v1alpha1";
const KIND: &str = "KubeProxyConfiguration";

/// Fields of upstream's configuration that have no effect here. They are accepted, so that upstream's files load.
const IGNORED_FIELDS: [&str; 10] = [
    "bindAddressHardFail",
    "configSyncPeriod",
    "enableProfiling",
    "ipvs",
    "logging",
    "portRange",
    "showHiddenMetricsForVersion",
    "udpIdleTimeout",
    "windowsRunAsService",
    "winkernel",
];

/// The supported fields of `KubeProxyConfiguration`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ConfigFile {
    bind_address: String,
    #[serde(rename = "clientConnection")]
    client: ClientConnection,
    #[serde(rename = "clusterCIDR")]
    cluster_cidr: String,
    conntrack: Conntrack,
    detect_local_mode: String,
    detect_local: DetectLocal,
    feature_gates: BTreeMap<String, bool>,
    healthz_bind_address: Option<String>,
    hostname_override: String,
    iptables: ModeSection,
    metrics_bind_address: Option<String>,
    mode: String,
    nftables: ModeSection,
    node_port_addresses: Option<Vec<String>>,
    oom_score_adj: Option<i32>,
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ClientConnection {
    kubeconfig: PathBuf,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct DetectLocal {
    bridge_interface: String,
    interface_name_prefix: String,
}

/// The `iptables` or `nftables` section. Only that of the selected mode is used.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct ModeSection {
    masquerade_bit: Option<u8>,
    masquerade_all: bool,
    localhost_node_ports: Option<bool>,
    sync_period: String,
    min_sync_period: String,
}

/// How pods' traffic is recognised.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DetectLocalMode {
    ClusterCidr,
    NodeCidr,
    BridgeInterface(String),
    InterfaceNamePrefix(String),
}

#[derive(Debug, Clone)]
pub struct Config {
    pub mode: Mode,
    /// Whether the `externalIPs` of Services get rules.
    pub external_ips: bool,
    pub kubeconfig: PathBuf,
    pub master: Option<http::Uri>,
    pub oom_score_adj: Option<i32>,
    pub node_name: String,
    /// Overrides the node's primary address. If unset, the Node object provides it.
    pub bind_address: Option<IpAddr>,
    pub cluster_cidrs: Vec<IpNet>,
    pub detect_local: DetectLocalMode,
    pub node_port_addresses: Vec<String>,
    pub healthz_address: Option<SocketAddr>,
    pub metrics_address: Option<SocketAddr>,
    pub masquerade_bit: u8,
    pub masquerade_all: bool,
    pub localhost_node_ports: bool,
    pub min_sync_period: Duration,
    pub sync_period: Duration,
    pub conntrack: Conntrack,
}

impl Config {
    pub fn load(flags: &Flags) -> anyhow::Result<Self> {
        let file = match &flags.config {
            Some(path) => read(path)?,
            None => ConfigFile::default(),
        };
        Self::new(file, flags)
    }

    /// Validates a `KubeProxyConfiguration`.
    ///
    /// # Errors
    /// Fails if kube-proxy would not start with the document as its `--config`.
    pub fn check(document: &Value) -> anyhow::Result<()> {
        ensure!(document["apiVersion"] == API_VERSION, "apiVersion must be {API_VERSION}");
        let file = decode(document.clone())?;
        check_fields(&file)?;
        Self::new(file, &clap::Parser::try_parse_from(["kube-proxy"])?).map(drop)
    }

    fn new(mut file: ConfigFile, flags: &Flags) -> anyhow::Result<Self> {
        let gates = gates(&file, &flags.feature_gates)?;
        let requested = flags.proxy_mode.as_deref().unwrap_or(&file.mode);
        let (mode, is_ipvs) = (mode(requested)?, requested == "ipvs");
        if is_ipvs {
            tracing::warn!("{IPVS_WARNING}");
            file.nftables = ipvs_section(&file);
        }
        ensure!(file.nftables.localhost_node_ports.is_none(), "nftables: unknown field \"localhostNodePorts\"");
        let section = if mode == Mode::Nftables { &file.nftables } else { &file.iptables };
        let kubeconfig = flags.kubeconfig.clone().unwrap_or(file.client.kubeconfig);
        let sync_period = |flag: &Option<String>, field: &str, name: &'static str, default| {
            duration(flag.as_deref().unwrap_or(field), default)
                .with_context(|| format!("{}.{name}", if is_ipvs { "ipvs" } else { mode.as_str() }))
        };
        let address = |flag: &Option<String>, field: &Option<String>, ip: [u8; 4], port: u16| {
            let given = flag.as_ref().or(field.as_ref().filter(|said| !said.is_empty())).map(String::as_str);
            if port == 0 { Ok(None) } else { bind_address(given, (ip, port).into()) }
        };
        ensure!(flags.master.iter().all(|url| url.scheme().is_some()), "--master must be a URL starting with https://");
        let bit = flags.iptables_masquerade_bit.or(section.masquerade_bit).unwrap_or(14);
        ensure!(bit < 32, "{}.masqueradeBit must be within [0, 31]", mode.as_str());
        Ok(Self {
            mode,
            external_ips: gates.is_on(EXTERNAL_IPS_GATE),
            kubeconfig,
            master: flags.master.clone(),
            oom_score_adj: flags.oom_score_adj.or(file.oom_score_adj),
            node_name: node_name(flags.hostname_override.as_deref().unwrap_or(&file.hostname_override))?,
            bind_address: bind_ip(flags.bind_address.as_ref().unwrap_or(&file.bind_address))?,
            conntrack: Conntrack {
                max_per_core: flags.conntrack_max_per_core.or(file.conntrack.max_per_core),
                min: flags.conntrack_min.or(file.conntrack.min),
                tcp_established_timeout: flags
                    .conntrack_tcp_timeout_established
                    .or(file.conntrack.tcp_established_timeout),
                tcp_close_wait_timeout: flags
                    .conntrack_tcp_timeout_close_wait
                    .or(file.conntrack.tcp_close_wait_timeout),
                tcp_be_liberal: flags.conntrack_tcp_be_liberal.unwrap_or(file.conntrack.tcp_be_liberal),
                udp_timeout: flags.conntrack_udp_timeout.or(file.conntrack.udp_timeout),
                udp_stream_timeout: flags.conntrack_udp_timeout_stream.or(file.conntrack.udp_stream_timeout),
            },
            cluster_cidrs: cidrs(flags.cluster_cidr.as_deref().unwrap_or(&file.cluster_cidr))?,
            detect_local: detect_local(
                flags.detect_local_mode.as_ref().unwrap_or(&file.detect_local_mode),
                DetectLocal {
                    bridge_interface: flags.pod_bridge_interface.clone().unwrap_or(file.detect_local.bridge_interface),
                    interface_name_prefix: flags
                        .pod_interface_name_prefix
                        .clone()
                        .unwrap_or(file.detect_local.interface_name_prefix),
                },
            )?,
            node_port_addresses: node_port_addresses(
                &flags.nodeport_addresses,
                file.node_port_addresses,
                mode == Mode::Nftables && !is_ipvs,
            )?,
            healthz_address: address(
                &flags.healthz_bind_address,
                &file.healthz_bind_address,
                [0; 4],
                flags.healthz_port.unwrap_or(10256),
            )
            .context("healthzBindAddress")?,
            metrics_address: address(
                &flags.metrics_bind_address,
                &file.metrics_bind_address,
                [127, 0, 0, 1],
                flags.metrics_port.unwrap_or(10249),
            )
            .context("metricsBindAddress")?,
            masquerade_bit: bit,
            masquerade_all: flags.masquerade_all.unwrap_or(section.masquerade_all),
            localhost_node_ports: flags.iptables_localhost_nodeports.or(section.localhost_node_ports).unwrap_or(true),
            min_sync_period: sync_period(
                &flags.iptables_min_sync_period,
                &section.min_sync_period,
                "minSyncPeriod",
                Duration::from_secs(1),
            )?,
            sync_period: sync_period(
                &flags.iptables_sync_period,
                &section.sync_period,
                "syncPeriod",
                Duration::from_secs(30),
            )?,
        })
    }
}

/// The warning for `mode: ipvs`.
pub const IPVS_WARNING: &str = "proxy mode ipvs is deprecated; using nftables, which selects endpoints at random";

/// Collects the settings that upstream's IPVS mode reads from the `iptables` and `ipvs` sections.
fn ipvs_section(file: &ConfigFile) -> ModeSection {
    let period = |name: &str| file.rest.get("ipvs").and_then(|ipvs| ipvs[name].as_str()).unwrap_or_default().to_owned();
    ModeSection {
        sync_period: period("syncPeriod"),
        min_sync_period: period("minSyncPeriod"),
        localhost_node_ports: None,
        ..file.iptables
    }
}

/// The feature gate that, when disabled, makes kube-proxy ignore the `externalIPs` of Services.
const EXTERNAL_IPS_GATE: &str = "AllowServiceExternalIPs";

fn gates(file: &ConfigFile, flag: &str) -> anyhow::Result<Gates> {
    let mut external_ips = true;
    for (name, value) in &file.feature_gates {
        if name == EXTERNAL_IPS_GATE {
            external_ips = *value;
        } else if let Err(error) = Gates::parse_kubernetes_gates(&format!("{name}={value}"), &[]) {
            // No other gate concerns kube-proxy.
            tracing::warn!(%error, "ignoring a feature gate in the configuration file");
        }
    }
    Gates::parse_kubernetes_gates(&format!("{EXTERNAL_IPS_GATE}={external_ips},{flag}"), &[EXTERNAL_IPS_GATE])
        .map_err(|error| anyhow::anyhow!("--feature-gates: {error}"))
}

fn read(path: &std::path::Path) -> anyhow::Result<ConfigFile> {
    let file = match daemon::config::load(path, API_VERSION, KIND) {
        Ok(file) => file,
        Err(_) => decode(daemon::config::load(path, API_VERSION, KIND)?).with_context(|| path.display().to_string())?,
    };
    check_fields(&file).with_context(|| path.display().to_string())?;
    Ok(file)
}

/// Decodes a document as Go does, where a field without a value is unset.
fn decode(mut document: Value) -> anyhow::Result<ConfigFile> {
    remove_nulls(&mut document);
    // Errors name the field, because a position in the re-encoded document would mislead.
    for (field, value) in document.as_object().into_iter().flatten() {
        if let Err(error) = daemon::config::yaml::<ConfigFile>(&serde_json::json!({field: value}).to_string()) {
            bail!("{field}: {}", error.without_snippet().to_string().split(" at line").next().unwrap_or_default());
        }
    }
    Ok(daemon::config::yaml(&document.to_string())?)
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, value| !value.is_null());
        fields.values_mut().for_each(remove_nulls);
    }
}

fn check_fields(file: &ConfigFile) -> anyhow::Result<()> {
    for (field, value) in &file.rest {
        if matches!(field.as_str(), "apiVersion" | "kind") {
            continue;
        }
        ensure!(IGNORED_FIELDS.contains(&field.as_str()), "unknown field {field:?}");
        if !is_empty(value) {
            tracing::warn!(%field, "ignoring unsupported field in the configuration file");
        }
    }
    Ok(())
}

/// Returns whether this is a zero value, which kubeadm writes for every field that it does not set.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) => false,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => matches!(text.as_str(), "" | "0" | "0s"),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}

fn mode(name: &str) -> anyhow::Result<Mode> {
    match name {
        "" | "iptables" => Ok(Mode::Iptables),
        "nftables" | "ipvs" => Ok(Mode::Nftables),
        other => bail!("mode: unsupported proxy mode {other:?}, must be iptables, nftables or ipvs"),
    }
}

fn node_name(name: &str) -> anyhow::Result<String> {
    let name = if name.is_empty() {
        let host = nix::unistd::gethostname().context("failed to get the hostname")?;
        host.into_string().ok().context("the hostname is not valid UTF-8")?
    } else {
        name.to_owned()
    };
    let name = name.trim().to_lowercase();
    ensure!(!name.is_empty(), "the node name is empty: set --hostname-override");
    Ok(name)
}

fn bind_ip(address: &str) -> anyhow::Result<Option<IpAddr>> {
    if address.is_empty() {
        return Ok(None);
    }
    let ip: IpAddr = address.parse().with_context(|| format!("bindAddress: invalid address {address:?}"))?;
    Ok(Some(ip).filter(|ip| !ip.is_unspecified()))
}

fn cidrs(listed: &str) -> anyhow::Result<Vec<IpNet>> {
    let parse = |cidr: &str| cidr.parse::<IpNet>().with_context(|| format!("clusterCIDR: invalid CIDR {cidr:?}"));
    let cidrs = listed.split(',').map(str::trim).filter(|cidr| !cidr.is_empty());
    let cidrs: Vec<_> = cidrs.map(parse).collect::<Result<_, _>>()?;
    let v4 = cidrs.iter().filter(|cidr| cidr.addr().is_ipv4()).count();
    ensure!(v4 <= 1 && cidrs.len() - v4 <= 1, "clusterCIDR: only one CIDR per IP family is allowed: {listed}");
    Ok(cidrs)
}

fn detect_local(mode: &str, config: DetectLocal) -> anyhow::Result<DetectLocalMode> {
    match mode {
        "" | "ClusterCIDR" => Ok(DetectLocalMode::ClusterCidr),
        "NodeCIDR" => Ok(DetectLocalMode::NodeCidr),
        "BridgeInterface" => {
            ensure!(!config.bridge_interface.is_empty(), "detectLocal.bridgeInterface is required");
            Ok(DetectLocalMode::BridgeInterface(config.bridge_interface))
        }
        "InterfaceNamePrefix" => {
            ensure!(!config.interface_name_prefix.is_empty(), "detectLocal.interfaceNamePrefix is required");
            Ok(DetectLocalMode::InterfaceNamePrefix(config.interface_name_prefix))
        }
        other => bail!("detectLocalMode: unknown mode {other:?}"),
    }
}

fn node_port_addresses(
    flag: &Option<Vec<String>>,
    file: Option<Vec<String>>,
    defaults_to_primary: bool,
) -> anyhow::Result<Vec<String>> {
    let listed: Vec<_> =
        flag.clone().or(file).unwrap_or_default().into_iter().filter(|address| !address.is_empty()).collect();
    if listed.is_empty() && defaults_to_primary {
        return Ok(vec!["primary".to_owned()]);
    }
    if listed.iter().any(|address| address == "primary") {
        ensure!(listed.len() == 1, "nodePortAddresses: \"primary\" cannot be combined with other values");
        return Ok(listed);
    }
    for address in &listed {
        address.parse::<IpNet>().with_context(|| format!("nodePortAddresses: invalid CIDR {address:?}"))?;
    }
    Ok(listed)
}

/// Parses `ip:port`, or an IP alone, which gets the default port. An empty string disables the server.
fn bind_address(given: Option<&str>, default: SocketAddr) -> anyhow::Result<Option<SocketAddr>> {
    match given {
        None => Ok(Some(default)),
        Some("") => Ok(None),
        Some(text) => {
            let ip = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, default.port()));
            Ok(Some(ip.or_else(|_| text.parse()).with_context(|| format!("invalid address {text:?}"))?))
        }
    }
}

/// Parses a Go duration, such as `1m30s`. Zero and an empty string mean the default.
fn duration(text: &str, default: Duration) -> anyhow::Result<Duration> {
    if text.is_empty() {
        return Ok(default);
    }
    let duration = gosyntax::duration::parse(text)?;
    Ok(if duration.is_zero() { default } else { duration })
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use jiff::SignedDuration;

    use super::*;
    use crate::flags::REFUSED;

    #[test]
    fn a_zero_quantity_counts_as_unset() {
        assert_eq!(["0", "1"].map(|size| is_empty(&serde_json::json!({"infoBufferSize": size}))), [true, false]);
    }

    fn load(yaml: Option<&str>, args: &[&str]) -> anyhow::Result<Config> {
        let file = std::env::temp_dir().join(format!("kube-proxy-config-{}-{:p}", std::process::id(), args));
        let mut flags = vec!["kube-proxy".to_owned(), "--hostname-override=n".to_owned()];
        flags.extend(args.iter().map(ToString::to_string));
        if let Some(yaml) = yaml {
            let text = format!("apiVersion: {API_VERSION}\nkind: {KIND}\n{yaml}");
            std::fs::write(&file, text).expect("the temporary directory is writable");
            flags.push(format!("--config={}", file.display()));
        }
        let config = Config::load(&Flags::try_parse_from(flags).expect("valid flags"));
        let _ = std::fs::remove_file(&file);
        config
    }

    #[test]
    fn flags_win_over_the_file_and_the_file_over_defaults() {
        let yaml = "clusterCIDR: 10.1.0.0/16\nmetricsBindAddress: ''\nclientConnection:\n  kubeconfig: /k\n\
                    iptables:\n  minSyncPeriod: 2s\n  masqueradeBit: 3\nconfigSyncPeriod: 0s\nipvs:\n  strictARP: false\n";
        let config = load(Some(yaml), &["--iptables-min-sync-period=500ms", "--healthz-bind-address=127.0.0.1"]);
        let config = config.expect("a valid configuration");
        assert_eq!(config.kubeconfig, PathBuf::from("/k"));
        assert_eq!(config.min_sync_period, Duration::from_millis(500));
        assert_eq!(config.sync_period, Duration::from_secs(30));
        assert_eq!(config.masquerade_bit, 3);
        assert_eq!(config.metrics_address, "127.0.0.1:10249".parse().ok(), "kubeadm writes that for the default");
        assert_eq!(config.healthz_address, "127.0.0.1:10256".parse().ok());
        assert_eq!(config.cluster_cidrs, ["10.1.0.0/16".parse::<IpNet>().expect("a network")]);
    }

    #[test]
    fn the_mode_chooses_its_section_and_defaults() {
        let yaml = "mode: nftables\niptables:\n  masqueradeBit: 3\nnftables:\n  masqueradeBit: 5\n  syncPeriod: 9s\n";
        let check = |args: &[&str], expected: (Mode, u8, u64, &str)| {
            let config = load(Some(yaml), args).expect("a valid configuration");
            let addresses = config.node_port_addresses.concat();
            assert_eq!((config.mode, config.masquerade_bit, config.sync_period.as_secs(), &*addresses), expected);
        };
        check(&["--kubeconfig=/k"], (Mode::Nftables, 5, 9, "primary"));
        check(&["--kubeconfig=/k", "--proxy-mode=iptables"], (Mode::Iptables, 3, 30, ""));
    }

    #[test]
    fn mistakes_are_named() {
        let check = |yaml: &str, args: &[&str], words: &str| {
            let mut with_kubeconfig = vec!["--kubeconfig=/k"];
            with_kubeconfig.extend(args);
            let error = load(Some(yaml), &with_kubeconfig).expect_err(words);
            assert!(format!("{error:#}").contains(words), "{error:#}");
        };
        check("clusterCDR: 1\n", &[], "unknown field \"clusterCDR\"");
        check("iptables:\n  masqueradeBits: 1\n", &[], "masqueradeBits");
        check("iptables:\n  syncPeriod: soon\n", &[], "iptables.syncPeriod: invalid duration");
        check("iptables:\n  syncPeriod: PT30S\n", &[], "iptables.syncPeriod: invalid duration");
        check("featureGates: {NFTablesProxyMode: enabled}\n", &[], "featureGates");
        check("", &["--feature-gates=A=true"], "unrecognized feature gate: A");
        check("", &["--proxy-mode=userspace"], "unsupported proxy mode \"userspace\"");
        check("", &["--cluster-cidr=10.0.0.0/8,11.0.0.0/8"], "only one CIDR per IP family");
        check("", &["--nodeport-addresses=primary,10.0.0.0/8"], "cannot be combined");
        assert_eq!(load(None, &[]).expect("in-cluster").kubeconfig, PathBuf::new());
    }

    #[test]
    fn liberal_conntrack_is_read_from_the_file() {
        let config = load(Some("conntrack: {tcpBeLiberal: true}"), &["--kubeconfig=/liberal"]).expect("valid");
        assert!(config.conntrack.tcp_be_liberal);
    }

    #[test]
    fn flags_from_upstream_unit_files_are_accepted() {
        let args = ["--kubeconfig=/k", "--master=https://api:6443", "--feature-gates=", "--oom-score-adj", "-998"];
        let config = load(None, &args).expect("valid");
        assert_eq!((config.master, config.oom_score_adj), ("https://api:6443".parse().ok(), Some(-998)));
    }

    #[test]
    fn external_ips_can_be_disabled_by_file_or_flag() {
        let allowed = |yaml, flag| {
            gates(&daemon::config::yaml(yaml).expect("valid"), flag).expect("valid").is_on(EXTERNAL_IPS_GATE)
        };
        assert!(allowed("featureGates: {Removed: true}", ""));
        assert!(!allowed("featureGates: {AllowServiceExternalIPs: false}", ""));
        assert!(!allowed("featureGates: {AllowServiceExternalIPs: true}", "AllowServiceExternalIPs=false"));
    }

    #[test]
    fn ipvs_runs_nftables_with_the_settings_of_ipvs_mode() {
        let yaml = "mode: ipvs\nclientConnection:\n  kubeconfig:\niptables: {masqueradeAll: true, masqueradeBit: 3}\n\
                    ipvs: {syncPeriod: 9s, scheduler: rr}\n";
        let config = load(Some(yaml), &["--v=1"]).expect("valid");
        assert_eq!((config.mode, config.masquerade_bit, config.sync_period.as_secs()), (Mode::Nftables, 3, 9));
        assert!(config.masquerade_all && config.node_port_addresses.is_empty());
        assert_eq!(config.kubeconfig, PathBuf::new());
    }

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
        let mut line = Flags::try_parse_from(["kube-proxy".to_owned()].into_iter().chain(flags)).expect("known flags");
        assert!(line.config.take().is_some());
        Config::load(&line).expect("a valid configuration");
        for (name, _, reason) in REFUSED {
            let error = Flags::try_parse_from(["kube-proxy", &format!("--{name}=true")]).expect_err(name).to_string();
            assert!(error.contains(name) && error.contains(reason), "{error}");
        }
    }

    #[test]
    fn upstream_flags_reach_the_configuration() {
        let line = "kube-proxy --kubeconfig=/k --iptables-masquerade-bit=3 --conntrack-min=7 --conntrack-tcp-be-liberal \
                    --conntrack-udp-timeout=1.5m --healthz-port=0 --metrics-port=9 --detect-local-mode=BridgeInterface \
                    --pod-bridge-interface=br0 --ipvs-strict-arp --kube-api-qps=5 --feature-gates=NFTablesProxyMode=true";
        let line = Flags::try_parse_from(line.split(' ')).expect("known flags");
        let config = Config::load(&line).expect("a valid configuration");
        assert_eq!((config.masquerade_bit, config.conntrack.min, config.conntrack.tcp_be_liberal), (3, Some(7), true));
        assert_eq!(config.conntrack.udp_timeout, Some(SignedDuration::from_secs(90)));
        assert_eq!((config.healthz_address, config.metrics_address), (None, "127.0.0.1:9".parse().ok()));
        assert_eq!(config.detect_local, DetectLocalMode::BridgeInterface("br0".into()));
    }
}
