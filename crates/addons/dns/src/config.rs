//! Flags, checked before anything is started.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use daemon::flags::BooleanArg as _;
use hickory_proto::rr::Name;
use ipnet::IpNet;

use crate::resolv_conf::server_address;

/// The cluster DNS server: resolves Service and pod names and forwards other queries
#[derive(Debug, Clone, clap::Parser)]
#[command(name = "kube-dns", version = daemon::build_info::version(), args_override_self = true)]
pub struct Flags {
    /// Path to the kubeconfig file with authorization information. Without it, the pod's ServiceAccount is used
    #[arg(long, default_value = "", hide_default_value = true, value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub kubeconfig: PathBuf,
    /// Comma-separated IP addresses, each with an optional port, on which to serve DNS over UDP and TCP
    #[arg(long, value_delimiter = ',', default_value = "0.0.0.0:53")]
    pub bind_address: Vec<String>,
    /// Comma-separated client CIDRs allowed to query, in addition to the cluster's nodes and pods. Use
    /// 0.0.0.0/0,::/0 to allow all clients
    #[arg(long, value_delimiter = ',')]
    pub allow_from: Vec<IpNet>,
    /// DNS domain of the cluster
    #[arg(long, default_value = "cluster.local")]
    pub cluster_domain: String,
    /// resolv.conf file listing the upstream nameservers for external names. If set to "", such queries are refused
    #[arg(long, default_value = "/etc/resolv.conf")]
    pub resolv_conf: String,
    /// Comma-separated domains to forward to specific nameservers, such as corp.example=10.1.0.53. Repeat a domain to
    /// add more servers
    #[arg(long, value_delimiter = ',')]
    pub stub_domains: Vec<String>,
    /// Resolve a pod's DNS search path on the server, including the search domains of --resolv-conf, to reduce the
    /// number of queries. Watches all pods
    #[arg(long, default_value_t = false, boolean())]
    pub autopath: bool,
    /// IP address and port of the metrics and health server; empty to disable
    #[arg(long, default_value = "0.0.0.0:9153")]
    pub metrics_bind_address: String,
    /// Seconds to keep serving DNS after SIGTERM while reporting not ready, so that the endpoint is removed first
    #[arg(long, default_value_t = 0)]
    pub lameduck_seconds: u64,
    #[command(flatten)]
    pub log: daemon::LogArgs,
}

#[derive(Debug, Clone)]
pub struct Config {
    pub kubeconfig: PathBuf,
    pub bind_addresses: Vec<SocketAddr>,
    pub allow_from: Vec<IpNet>,
    pub cluster_domain: Name,
    pub resolv_conf: Option<PathBuf>,
    pub stubs: Vec<(Name, SocketAddr)>,
    pub autopath: bool,
    pub metrics_address: Option<SocketAddr>,
    pub lameduck: Duration,
}

impl Config {
    pub fn load(flags: Flags) -> anyhow::Result<Self> {
        let bind_addresses: Vec<_> =
            flags.bind_address.iter().map(|text| address(text)).collect::<Result<_, _>>().context("--bind-address")?;
        ensure!(!bind_addresses.is_empty(), "--bind-address: at least one address is required");
        let metrics = &flags.metrics_bind_address;
        let parsed = || metrics.parse().with_context(|| format!("--metrics-bind-address: invalid address {metrics:?}"));
        Ok(Self {
            cluster_domain: parse_domain(&flags.cluster_domain)?,
            resolv_conf: (!flags.resolv_conf.is_empty()).then(|| flags.resolv_conf.into()),
            autopath: flags.autopath,
            stubs: flags
                .stub_domains
                .iter()
                .map(|text| parse_stub_domain(text))
                .collect::<Result<_, _>>()
                .context("--stub-domains")?,
            metrics_address: if metrics.is_empty() { None } else { Some(parsed()?) },
            lameduck: Duration::from_secs(flags.lameduck_seconds),
            kubeconfig: flags.kubeconfig,
            allow_from: flags.allow_from,
            bind_addresses,
        })
    }
}

fn address(text: &str) -> anyhow::Result<SocketAddr> {
    server_address(text).or_else(|| text.parse().ok()).with_context(|| format!("invalid address {text:?}"))
}

fn parse_stub_domain(text: &str) -> anyhow::Result<(Name, SocketAddr)> {
    let (domain, server) =
        text.split_once('=').with_context(|| format!("{text:?} must have the form domain=address"))?;
    let mut name = Name::from_ascii(domain).with_context(|| format!("invalid domain {domain:?}"))?;
    name.set_fqdn(true);
    Ok((name, address(server)?))
}

fn parse_domain(text: &str) -> anyhow::Result<Name> {
    let mut name = Name::from_ascii(text).with_context(|| format!("--cluster-domain: invalid domain {text:?}"))?;
    ensure!(!name.is_root(), "--cluster-domain: must not be empty");
    name.set_fqdn(true);
    Ok(name.to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn flags_are_parsed_and_errors_name_the_flag() {
        let load = |flag: &str| {
            let flags = ["kube-dns", "--kubeconfig=/k", "--resolv-conf=", "--metrics-bind-address=", flag];
            Config::load(Flags::try_parse_from(flags).expect("flags that parse"))
        };
        let config = load("--bind-address=10.96.0.10,127.0.0.1:1053").expect("valid");
        let expected: Vec<SocketAddr> =
            ["10.96.0.10:53", "127.0.0.1:1053"].iter().map(|a| a.parse().expect("an address")).collect();
        assert_eq!(config.bind_addresses, expected);
        let config = load("--cluster-domain=Example.Org").expect("valid");
        assert_eq!(config.cluster_domain.to_string(), "example.org.");
        let error = load("--bind-address=dns").expect_err("no address");
        assert!(format!("{error:#}").contains("invalid address \"dns\""), "{error:#}");
    }
}
