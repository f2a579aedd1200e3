//! The flags of `coxswain up`, and how they combine with a configuration file or with saved settings.

use std::path::PathBuf;

use anyhow::Context as _;
use features::Version;
use host_setup::ingress::parse_image;
use ipnet::Ipv4Net;

use super::{BuiltIn, Config, File, Mount, Port, Proxy};
use crate::switches::RequestedSwitches;

/// The flags of `coxswain up`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct UpArgs {
    /// Configuration file or kind config, or `-` for standard input. It replaces the cluster's saved settings; other
    /// flags override it [default: $COXSWAIN_CONFIG for a new cluster]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Number of nodes, 1 to 100 [default: 1 for a new cluster]
    #[arg(long, value_name = "N", conflicts_with = "control_plane_only")]
    pub nodes: Option<u8>,
    /// Run only the store, API server, controller manager and scheduler, on free loopback ports. Needs no root
    #[arg(long)]
    pub control_plane_only: bool,
    /// Number of simulated nodes in a control-plane-only cluster. Their pods report Running but have no containers
    #[arg(long, value_name = "N")]
    pub hollow_nodes: Option<u16>,
    /// Number of kube-store members, or etcd to use the host's etcd program [default: 1 for a new cluster]
    #[arg(long, value_parser = ["1", "3", "5", "etcd"])]
    pub store: Option<String>,
    /// Forward a host port to a NodePort or hostPort: [ADDRESS:]HOST_PORT:NODE_PORT[/udp][@NODE]. The defaults are
    /// 127.0.0.1, TCP and node-1. Repeatable
    #[arg(short, long)]
    pub port: Vec<Port>,
    /// Mount a host directory or file in every node: HOST_PATH[:NODE_PATH][:ro]. Repeatable
    #[arg(long)]
    pub mount: Vec<Mount>,
    /// Pull a registry's images from a mirror first. Repeatable
    #[arg(long, value_name = "REGISTRY=URL", value_parser = parse_key_value)]
    pub registry_mirror: Vec<(String, String)>,
    /// Read registry credentials from a Docker config.json or Podman auth.json
    #[arg(long, value_name = "FILE")]
    pub registry_auth: Option<PathBuf>,
    /// Allow plain HTTP or an unverified certificate for a registry. Repeatable
    #[arg(long, value_name = "REGISTRY")]
    pub insecure_registry: Vec<String>,
    /// Proxy for image pulls over HTTP [default: $HTTP_PROXY]
    #[arg(long, value_name = "URL")]
    pub http_proxy: Option<String>,
    /// Proxy for image pulls over HTTPS [default: $HTTPS_PROXY]
    #[arg(long, value_name = "URL")]
    pub https_proxy: Option<String>,
    /// Comma-separated hosts that bypass the proxy. The cluster's own networks are added [default: $NO_PROXY]
    #[arg(long, value_name = "HOSTS")]
    pub no_proxy: Option<String>,
    /// Pass a flag to a component, for example kubelet=--max-pods=200. Repeatable
    #[arg(long, value_name = "COMPONENT=FLAG", value_parser = parse_key_value)]
    pub extra_arg: Vec<(String, String)>,
    /// The /24 for node and load balancer addresses [default: 172.30.0.0/24, or another that is free]
    #[arg(long, value_name = "CIDR")]
    pub node_subnet: Option<Ipv4Net>,
    /// The /16 for pod addresses [default: 10.244.0.0/16, or another that is free]
    #[arg(long, value_name = "CIDR")]
    pub pod_subnet: Option<Ipv4Net>,
    /// Give nodes and pods IPv6 addresses too, and allow IPv6 Services. Fixed at creation
    #[arg(long)]
    pub dual_stack: bool,
    /// Comma-separated built-ins to leave out, so that add-ons can replace them. Without a value, enables all again
    #[arg(long, value_name = "BUILT_INS", value_enum, value_delimiter = ',', num_args = 0..=1)]
    pub disable: Option<Vec<BuiltIn>>,
    /// Do not restart components that exit, until the next `up`
    #[arg(long)]
    pub no_restart: bool,
    /// Run cluster DNS as pods, which another CNI plugin's NetworkPolicies can select [default: true for a new cluster
    /// without podnet]
    #[arg(id = "dns-pods", long = "dns-pods", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub dns_pods: Option<bool>,
    /// Serve Ingresses and the Gateway API with Traefik, on ports 80 and 443 of every node. Reach it with --port 8080:80
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub ingress: Option<bool>,
    /// Traefik image for --ingress, for example from a private registry; `default` removes this setting
    #[arg(id = "ingress-image", long = "ingress-image", value_name = "IMAGE", value_parser = parse_image)]
    pub ingress_image: Option<String>,
    /// Use kubeadm's API server settings: encrypt Secrets at rest, write log/audit/audit.log, limit anonymous requests
    /// and accept bootstrap tokens. Fixed at creation
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub kubeadm_security: Option<bool>,
    /// Kubernetes version of a new cluster: 1.36 or 1.37. To change it later, use `coxswain upgrade` [default: 1.37]
    #[arg(long, value_name = "VERSION", overrides_with = "kubernetes_version")]
    pub kubernetes_version: Option<Version>,
}

pub(super) fn parse_key_value(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected two parts joined by =")
}

impl UpArgs {
    /// Applies the flags to the configuration file or, without one, to `saved`. A repeatable flag replaces its list.
    pub fn resolve_config(&self, saved: Option<Config>) -> anyhow::Result<Config> {
        let path = self.config.clone().or_else(|| Self::default_file().filter(|_| saved.is_none()));
        let file = path.as_deref().map(File::read).transpose()?;
        self.apply(file.map(|file| file.config).or(saved).unwrap_or_default())
    }

    /// The configuration file of a new cluster without `--config`.
    pub(crate) fn default_file() -> Option<PathBuf> {
        std::env::var_os("COXSWAIN_CONFIG").filter(|file| !file.is_empty()).map(PathBuf::from)
    }

    /// Returns the settings that are saved beside the cluster's record, and not in its [`Config`].
    pub(crate) fn requested_switches(&self) -> RequestedSwitches {
        RequestedSwitches {
            no_proxy: self.disable.as_ref().map(|list| list.contains(&BuiltIn::Proxy)),
            dns_pods: self.dns_pods,
            ingress: self.ingress,
            ingress_image: self.ingress_image.clone(),
            kubeadm_security: self.kubeadm_security,
            kubernetes_version: self.kubernetes_version,
        }
    }

    /// Applies every flag but `--config` and the [switches](Self::requested_switches), and validates the result.
    pub(crate) fn apply(&self, mut config: Config) -> anyhow::Result<Config> {
        let flags = self.clone();
        config.nodes = flags.nodes.or(config.nodes);
        config.store = flags.store.or(config.store);
        config.control_plane_only = flags.control_plane_only.then_some(true).or(config.control_plane_only);
        config.hollow_nodes = flags.hollow_nodes.or(config.hollow_nodes);
        config.node_subnet = flags.node_subnet.or(config.node_subnet);
        config.pod_subnet = flags.pod_subnet.or(config.pod_subnet);
        config.dual_stack = flags.dual_stack.then_some(true).or(config.dual_stack);
        config.proxy =
            Proxy { http: flags.http_proxy, https: flags.https_proxy, no_proxy: flags.no_proxy }.or(config.proxy);
        if let Some(disable) = flags.disable {
            config.disable = disable.into_iter().filter(|it| *it != BuiltIn::Proxy).collect();
        }
        if !flags.port.is_empty() {
            config.ports = flags.port;
        }
        if !flags.mount.is_empty() {
            config.mounts = flags.mount;
        }
        for mount in &mut config.mounts {
            mount.source = std::path::absolute(&mount.source)?;
        }
        for (component, _) in &flags.extra_arg {
            config.extra_args.insert(component.clone(), values_for_key(&flags.extra_arg, component));
        }
        for (host, _) in &flags.registry_mirror {
            config.registries.entry(host.clone()).or_default().mirrors = values_for_key(&flags.registry_mirror, host);
        }
        for host in flags.insecure_registry {
            config.registries.entry(host).or_default().insecure = true;
        }
        if let Some(file) = &flags.registry_auth {
            crate::registries::add_credentials(&mut config.registries, &super::read_text(file)?)
                .with_context(|| format!("invalid --registry-auth file {}", file.display()))?;
        }
        config.validate()?;
        Ok(config)
    }
}

fn values_for_key(pairs: &[(String, String)], key: &str) -> Vec<String> {
    pairs.iter().filter(|(other, _)| other == key).map(|(_, value)| value.clone()).collect()
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;

    #[test]
    fn proxy_is_disabled_like_the_other_built_ins() -> anyhow::Result<()> {
        for (line, disable, no_proxy, dns_pods) in [
            ("up", [BuiltIn::Metrics].into(), None, None),
            ("up --disable --dns-pods", [].into(), Some(false), Some(true)),
            ("up --disable proxy,dns --dns-pods=false", [BuiltIn::Dns].into(), Some(true), Some(false)),
        ] {
            let matches = UpArgs::augment_args(Command::new("up")).try_get_matches_from(line.split(' '))?;
            let args = UpArgs::from_arg_matches(&matches)?;
            let saved = Config { disable: [BuiltIn::Metrics].into(), ..Config::default() };
            assert_eq!(
                (args.apply(saved)?.disable, args.requested_switches()),
                (disable, RequestedSwitches { no_proxy, dns_pods, ..RequestedSwitches::default() }),
                "{line}"
            );
        }
        let file = "---\r\nnodes: 2\r\ndisable: [proxy, dns]\r\n---\r\n";
        let parse = |text| File::parse(text, "/a.yaml".as_ref()).expect("valid");
        assert_eq!(parse(file).config.disable, [BuiltIn::Dns].into());
        let no_proxy = [file, "disable: [dns]", "disable:", ""].map(|text| parse(text).switches.no_proxy);
        assert_eq!(no_proxy, [true, false, false, false].map(Some));
        assert_eq!(["ingress: true", ""].map(|text| parse(text).switches.ingress), [true, false].map(Some));
        assert_eq!(parse("ingressImage: a.test/traefik:1").switches.ingress_image.as_deref(), Some("a.test/traefik:1"));
        assert_eq!(["kubeadmSecurity: true", ""].map(|text| parse(text).switches.kubeadm_security), [Some(true), None]);
        let versions = ["kubernetesVersion: 1.36", "kubernetesVersion: v1.37.1", ""];
        let expected = [Some(Version::V1_36), Some(Version::V1_37), None];
        assert_eq!(versions.map(|text| parse(text).switches.kubernetes_version), expected);
        Ok(())
    }
}
