//! The settings of `coxswain up`: the configuration file, and its validation.

mod file;
mod flags;
mod kind;
mod mount;
mod node_settings;
mod port;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use host_setup::registry_syntax;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

pub(crate) use file::File;
pub use flags::UpArgs;
pub use mount::Mount;
pub(crate) use node_settings::NodeSettings;
pub use port::{Port, Protocol};

pub use crate::registries::{Proxy, Registry};
use crate::topology::{MAX_NODES, Store};

const MAX_FILE_BYTES: u64 = 1 << 20;
const MAX_HOLLOW_NODES: u16 = 5_000;
/// The programs that accept extra flags.
const COMPONENTS: [&str; 12] = [
    "containerd",
    "etcd",
    "hollow",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-dns",
    "kube-metrics",
    "kube-podnet",
    "kube-proxy",
    "kube-scheduler",
    "kube-store",
    "kubelet",
];

/// The configuration file. `docs/local-clusters.md` describes each field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Config {
    pub api_version: Option<String>,
    pub kind: Option<String>,
    pub nodes: Option<u8>,
    pub store: Option<String>,
    pub control_plane_only: Option<bool>,
    pub hollow_nodes: Option<u16>,
    pub node_subnet: Option<Ipv4Net>,
    pub pod_subnet: Option<Ipv4Net>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dual_stack: Option<bool>,
    pub ports: Vec<Port>,
    pub mounts: Vec<Mount>,
    pub registries: BTreeMap<String, Registry>,
    pub proxy: Proxy,
    pub extra_args: BTreeMap<String, Vec<String>>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub disable: BTreeSet<BuiltIn>,
    // These fields, and `proxy` in `disable`, are not saved in `cluster.json`: earlier releases would refuse them.
    #[serde(skip_serializing)]
    pub ingress: Option<bool>,
    #[serde(skip_serializing)]
    pub ingress_image: Option<String>,
    #[serde(skip_serializing)]
    pub kubeadm_security: Option<bool>,
    #[serde(skip_serializing)]
    pub kubernetes_version: Option<String>,
}

/// A built-in component that can be disabled in favour of an add-on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum BuiltIn {
    Dns,
    Metrics,
    Podnet,
    LoadBalancer,
    Proxy,
}

impl Config {
    /// Checks everything that does not depend on the host or on an existing cluster.
    pub fn validate(&self) -> anyhow::Result<()> {
        ensure!(self.nodes.is_none_or(|n| (1..=MAX_NODES).contains(&n)), "the node count must be 1 to {MAX_NODES}");
        ensure!(self.hollow_nodes <= Some(MAX_HOLLOW_NODES), "the hollow node count must be 0 to {MAX_HOLLOW_NODES}");
        if let Some(Err(error)) = self.store.as_deref().map(str::parse::<Store>) {
            bail!("store: {error}");
        }
        for (name, subnet, length) in [("node", self.node_subnet, 24), ("pod", self.pod_subnet, 16)] {
            let is_valid = |net: Ipv4Net| net.prefix_len() == length && net == net.trunc() && is_unicast(net);
            ensure!(subnet.is_none_or(is_valid), "the {name} subnet must be a /{length}, such as 10.50.0.0/{length}");
        }
        for (index, port) in self.ports.iter().enumerate() {
            let is_repeated = self.ports[..index].iter().any(|other| other.conflicts_with(port));
            ensure!(!is_repeated, "host port {} is published twice; use a different host port", port.host.port());
        }
        for (component, args) in &self.extra_args {
            let known = COMPONENTS.join(", ");
            ensure!(COMPONENTS.contains(&component.as_str()), "unknown component {component:?}; use one of {known}");
            if let Some(arg) = args.iter().find(|arg| !arg.starts_with('-')) {
                bail!("extra argument {arg:?} of {component} is not a flag; write it as --flag=value");
            }
        }
        let is_url = |url: &String| registry_syntax::parse_url(url).is_some();
        ensure!(self.proxy.urls().all(is_url), "a proxy must be a URL, such as http://proxy.example.com:3128");
        self.registries.iter().try_for_each(|(host, registry)| crate::registries::validate(host, registry))
    }
}

fn is_unicast(net: Ipv4Net) -> bool {
    matches!(net.addr().octets()[0], 1..=126 | 128..=223) && !net.addr().is_link_local()
}

fn read_text(path: &Path) -> anyhow::Result<String> {
    let (mut bytes, shown) = (Vec::new(), path.display());
    let read = std::fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    let length = read.with_context(|| format!("failed to read {shown}"))?;
    ensure!(length as u64 <= MAX_FILE_BYTES, "{shown} is larger than the limit of 1 MiB");
    daemon::text::decode(&bytes).with_context(|| format!("failed to read {shown}"))
}

#[cfg(test)]
mod tests {
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn read(text: &str) -> Result<Config, String> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, text).expect("written");
        File::read(file.path()).map(|file| file.config).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn ordinary_files_are_read() {
        let expected = Config { nodes: Some(2), store: Some("3".into()), ..Config::default() };
        assert_eq!(read("\u{feff}---\r\n# a\r\n---\r\nnodes: 2\r\nstore: 3\r\nports:\r\n---\r\n"), Ok(expected));
        assert_eq!(read("# a\r---\rnodes: 2\r").map(|config| config.nodes), Ok(Some(2)));
        assert_eq!(read(""), Ok(Config::default()));
        let mount = read("mounts: ['./src:/src:ro']").expect("valid").mounts.remove(0);
        assert_eq!((mount.source, mount.is_read_only), (std::env::temp_dir().join("src"), true));
    }

    #[test]
    fn errors_name_the_cause_and_no_password() {
        for (text, cause) in [
            ("nodez: 2", "unknown field `nodez`"),
            ("nodes:\u{a0}2", "line 1 has a non-breaking space"),
            ("disable: [coredns]", "unknown variant `coredns`"),
            ("kubernetesVersion: 1.35", "supports 1.36 and 1.37"),
            ("nodes: 0", "must be 1 to 100"),
            ("nodes: 1\n---\nnodes: 2", "2 YAML documents"),
            ("nodeSubnet: 10.0.0.0/8", "must be a /24"),
            ("ports: ['80:80', '0.0.0.0:80:81']", "published twice"),
            ("mounts: ['/a:/var/lib']", "reserved"),
            ("extraArgs: {kublet: []}", "unknown component"),
            ("registries: {'../x': {}}", "invalid registry"),
            ("registries: {a.io: {password: s3cret}}", "both username and password"),
            ("registries: {a.io: {password: s3cret, user: a}}", "unknown field `user`"),
            ("proxy:\n\u{a0}\u{a0}http: a", "line 2 is indented with a non-breaking space"),
            (&"#".repeat(2 << 20), "limit of 1 MiB"),
        ] {
            let error = read(text).expect_err(cause);
            assert!(error.contains(cause) && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn random_ports_and_mounts_are_refused_or_survive_the_record() {
        let parts =
            ["80", ":80", "0", "99999", ":", "/udp", "@node-2", "[::1]:", "0.0.0.0:", "/a", ":/b", ":ro", "é", "/.."];
        let (mut rng, mut ports, mut mounts) = (rand::rngs::StdRng::seed_from_u64(1), 0, 0);
        for _ in 0..20_000 {
            let text: String = (0..rng.random_range(0..6)).filter_map(|_| parts.choose(&mut rng).copied()).collect();
            if let Ok(port) = text.parse::<Port>() {
                assert_eq!(port.to_string().parse(), Ok(port), "{text}");
                ports += 1;
            }
            if let Ok(mount) = text.parse::<Mount>() {
                assert_eq!(String::from(mount.clone()).parse(), Ok(mount), "{text}");
                mounts += 1;
            }
        }
        assert!(ports > 100 && mounts > 100, "{ports} ports, {mounts} mounts");
    }
}
