//! The documents of `kubeadm.k8s.io/v1beta4`. An unknown field is an error that names it.
//!
//! New fields of [`Host`] are not serialized while they have their default, because older releases also read that
//! record.

use std::net::IpAddr;
use std::path::PathBuf;

use jiff::SignedDuration;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use version_move::Versions;

use super::API_VERSION;
use crate::subnets::Subnets;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Defines a section in which every field has a default, and unknown fields are rejected. The fields listed as
/// `besides` are read into [`RunOptions`], or checked by `ignored_fields`.
macro_rules! section {
    ($(#[$doc:meta])* $name:ident { $($(#[$meta:meta])* $field:ident: $type:ty = $default:expr),* $(,)? } $(besides $($other:ident),*)?) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
        pub struct $name { $($(#[$meta])* pub $field: $type,)* $($(#[serde(skip_serializing)] pub $other: IgnoredAny,)*)? }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)* $($($other: IgnoredAny,)*)? }
            }
        }
    };
}

section!(Cluster {
    api_version: String = API_VERSION.into(),
    kind: String = "ClusterConfiguration".into(),
    cluster_name: String = "kubernetes".into(),
    /// A load balancer in front of the API servers. Without one, every daemon has a list of all API servers.
    control_plane_endpoint: String = String::new(),
    certificate_validity_period: String = "8760h".into(),
    networking: Networking = Networking::default(),
    api_server: ApiServer = ApiServer::default(),
    controller_manager: Component = Component::default(),
    scheduler: Component = Component::default(),
    etcd: Etcd = Etcd::default(),
    #[serde(skip_serializing_if = "is_default")]
    ca_certificate_validity_period: Option<String> = None,
    #[serde(skip_serializing_if = "is_default")]
    encryption_algorithm: Option<String> = None,
    #[serde(skip_serializing_if = "is_default")]
    certificates_dir: Option<PathBuf> = None,
    #[serde(skip_serializing_if = "is_default")]
    dns: Dns = Dns::default(),
    #[serde(skip_serializing_if = "is_default")]
    proxy: Addon = Addon::default(),
    /// kube-podnet, a field that upstream does not have. If it is disabled, another CNI plugin must provide the pod
    /// network.
    #[serde(skip_serializing_if = "is_default")]
    podnet: Podnet = Podnet::default(),
    /// kube-metrics. Upstream does not have this field.
    #[serde(skip_serializing_if = "is_default")]
    metrics: Addon = Addon::default(),
    /// The directory that containerd must search for another CNI plugin. Upstream does not have this field.
    #[serde(skip_serializing_if = "is_default")]
    cni_bin_dir: Option<String> = None,
    /// An address for the API that moves between control-plane nodes. Upstream has none of the remaining fields.
    #[serde(rename = "virtualIP", skip_serializing_if = "is_default")]
    virtual_ip: Option<String> = None,
    /// Whether Traefik serves Ingress and Gateway API.
    #[serde(skip_serializing_if = "is_default")]
    ingress: Option<bool> = None,
    /// Traefik's image, instead of the pinned one.
    #[serde(skip_serializing_if = "is_default")]
    ingress_image: Option<String> = None,
    /// Whether Prometheus can find the daemons by pod labels, and scrape them from other nodes.
    #[serde(skip_serializing_if = "is_default")]
    monitoring: Option<bool> = None,
} besides kubernetes_version, image_repository, feature_gates);

impl Cluster {
    pub fn has_monitoring(&self) -> bool {
        self.monitoring == Some(true)
    }

    pub fn has_address_pool(&self) -> bool {
        self.address_pool().any(|arg| !arg.value.is_empty())
    }

    /// The controller manager's flags that give the built-in load balancer its addresses.
    pub fn address_pool(&self) -> impl Iterator<Item = &Arg> {
        self.controller_manager.extra_args.iter().filter(|arg| arg.name == "load-balancer-addresses")
    }
}

section!(Addon { disabled: Option<bool> = None } besides image_repository, image_tag);

impl Addon {
    pub fn is_off(&self) -> bool {
        self.disabled == Some(true)
    }
}

section!(Podnet {
    #[serde(skip_serializing_if = "is_default")]
    disabled: Option<bool> = None,
    /// Set by `kubeadm init`. Clusters of earlier releases lack it, and route directly.
    #[serde(skip_serializing_if = "is_default")]
    mode: Option<PodnetMode> = None,
} besides image_repository, image_tag);

impl Podnet {
    pub fn is_encrypted(&self) -> bool {
        !self.is_off() && self.mode == Some(PodnetMode::Wireguard)
    }

    pub fn is_off(&self) -> bool {
        self.disabled == Some(true)
    }
}

/// kube-podnet's `--mode`.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum PodnetMode {
    Direct,
    Vxlan,
    Wireguard,
}

section!(Dns {
    #[serde(skip_serializing_if = "is_default")]
    disabled: Option<bool> = None,
    /// Whether cluster DNS runs as pods. Upstream has neither this field nor the next.
    #[serde(skip_serializing_if = "is_default")]
    pods: Option<bool> = None,
    #[serde(skip_serializing_if = "is_default")]
    extra_args: Vec<Arg> = Vec::new(),
} besides image_repository, image_tag);

impl Dns {
    pub fn is_off(&self) -> bool {
        self.disabled == Some(true)
    }

    pub fn has_pods(&self) -> bool {
        !self.is_off() && self.pods == Some(true)
    }
}

section!(Networking {
    service_subnet: Subnets = "10.96.0.0/12".parse().expect("a network"),
    pod_subnet: Subnets = "10.244.0.0/16".parse().expect("a network"),
    dns_domain: String = "cluster.local".into(),
});

section!(ApiServer {
    #[serde(rename = "certSANs")]
    cert_sans: Vec<String> = Vec::new(),
    extra_args: Vec<Arg> = Vec::new(),
    #[serde(skip_serializing_if = "is_default")]
    extra_envs: Vec<Arg> = Vec::new(),
} besides extra_volumes);

section!(Component {
    extra_args: Vec<Arg> = Vec::new(),
    #[serde(skip_serializing_if = "is_default")]
    extra_envs: Vec<Arg> = Vec::new(),
} besides extra_volumes);

section!(Etcd {
    #[serde(skip_serializing_if = "is_default")]
    local: LocalEtcd = LocalEtcd::default(),
    #[serde(skip_serializing_if = "is_default")]
    external: Option<External> = None,
});

section!(LocalEtcd {
    extra_args: Vec<Arg> = Vec::new(),
    #[serde(skip_serializing_if = "is_default")]
    extra_envs: Vec<Arg> = Vec::new(),
    #[serde(rename = "serverCertSANs", skip_serializing_if = "is_default")]
    server_cert_sans: Vec<String> = Vec::new(),
    #[serde(rename = "peerCertSANs", skip_serializing_if = "is_default")]
    peer_cert_sans: Vec<String> = Vec::new(),
} besides data_dir, image_repository, image_tag);

section!(External {
    endpoints: Vec<String> = Vec::new(),
    ca_file: String = String::new(),
    cert_file: String = String::new(),
    key_file: String = String::new(),
});

section!(Arg { name: String = String::new(), value: String = String::new() });

section!(
    /// An `InitConfiguration`.
    Local {
        api_version: String = API_VERSION.into(),
        kind: String = "InitConfiguration".into(),
        #[serde(rename = "localAPIEndpoint")]
        endpoint: Endpoint = Endpoint::default(),
        node_registration: Registration = Registration::default(),
    } besides bootstrap_tokens, certificate_key, dry_run, skip_phases, timeouts, patches
);

section!(Endpoint { advertise_address: IpAddr = [0; 4].into(), bind_port: u16 = 6443 });

section!(Registration {
    name: String = String::new(),
    cri_socket: String = crate::runtime::default_socket(),
    /// If unset, a control-plane node is tainted, so that only pods with a toleration run on it.
    #[serde(skip_serializing_if = "Option::is_none")]
    taints: Option<Vec<Value>> = None,
    kubelet_extra_args: Vec<Arg> = Vec::new(),
} besides ignore_preflight_errors, image_pull_policy, image_pull_serial);

section!(
    /// The complete configuration of a host.
    Host {
        cluster: Cluster = Cluster::default(),
        /// The fields of a `KubeletConfiguration` that override kubeadm's defaults.
        kubelet: Value = json!({"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"}),
        /// A `KubeProxyConfiguration`, if one is given.
        #[serde(skip_serializing_if = "is_default")]
        proxy: Value = Value::Null,
        local: Local = Local::default(),
        /// In a dual-stack cluster, the host's address in the secondary IP family.
        #[serde(skip_serializing_if = "Option::is_none")]
        second_address: Option<IpAddr> = None,
        is_control_plane: bool = false,
        has_resolved: bool = false,
        /// It must be the last field that is written, because `version-move` adds and removes it in place.
        #[serde(skip_serializing_if = "is_default")]
        kubernetes_versions: Versions = Versions::default(),
        /// Whether the record belongs to an installed release from before `kube-load-balancer`, which cannot start it.
        #[serde(skip)]
        lacks_load_balancer_unit: bool = false,
        /// The addresses that the user specified for `init`, `join` or `restore`. They are saved in a file of their own.
        #[serde(skip)]
        pinned_addresses: Option<Vec<IpAddr>> = None,
    }
);

section!(
    JoinConfiguration {
        api_version: String = API_VERSION.into(),
        kind: String = "JoinConfiguration".into(),
        discovery: Discovery = Discovery::default(),
        control_plane: Option<ControlPlane> = None,
        node_registration: Registration = Registration::default(),
    } besides ca_cert_path, dry_run, skip_phases, timeouts, patches
);

section!(Discovery {
    bootstrap_token: BootstrapTokenDiscovery = BootstrapTokenDiscovery::default(),
    #[serde(skip_serializing_if = "is_default")]
    file: Option<FileDiscovery> = None,
    tls_bootstrap_token: Option<String> = None,
});

section!(FileDiscovery { kube_config_path: String = String::new() });

section!(BootstrapTokenDiscovery {
    api_server_endpoint: Option<String> = None,
    token: Option<String> = None,
    ca_cert_hashes: Vec<String> = Vec::new(),
    #[serde(rename = "unsafeSkipCAVerification")]
    unsafe_skip_ca_verification: bool = false,
});

section!(ControlPlane {
    #[serde(rename = "localAPIEndpoint")]
    endpoint: Endpoint = Endpoint::default(),
    certificate_key: Option<String> = None,
});

section!(
    ResetConfiguration {
        api_version: String = API_VERSION.into(),
        kind: String = "ResetConfiguration".into(),
        force: bool = false,
        cri_socket: Option<String> = None,
        #[serde(skip_serializing_if = "is_default")]
        certificates_dir: Option<PathBuf> = None,
    } besides cleanup_tmp_dir, dry_run, ignore_preflight_errors, skip_phases, timeouts, unmount_flags
);

section!(BootstrapToken {
    token: Option<String> = None,
    description: String = String::new(),
    /// Zero means that the token never expires.
    #[serde(deserialize_with = "gosyntax::duration::deserialize_signed")]
    ttl: SignedDuration = SignedDuration::from_hours(24),
    expires: Option<jiff::Timestamp> = None,
    usages: Vec<String> = vec!["signing".into(), "authentication".into()],
    groups: Option<Vec<String>> = None,
});

section!(Timeouts {
    #[serde(deserialize_with = "gosyntax::duration::deserialize_signed")]
    control_plane_component_health_check: SignedDuration = SignedDuration::from_mins(2),
    #[serde(deserialize_with = "gosyntax::duration::deserialize_signed")]
    kubelet_health_check: SignedDuration = SignedDuration::from_mins(2),
    /// The default is long enough to outlast a leader election.
    #[serde(rename = "kubernetesAPICall")]
    #[serde(deserialize_with = "gosyntax::duration::deserialize_signed")]
    api_call: SignedDuration = SignedDuration::from_mins(2),
    #[serde(rename = "etcdAPICall")]
    #[serde(deserialize_with = "gosyntax::duration::deserialize_signed")]
    store_call: SignedDuration = SignedDuration::from_mins(2),
    /// The signature of a new token takes a while to appear in `cluster-info`.
    #[serde(deserialize_with = "gosyntax::duration::deserialize_signed")]
    discovery: SignedDuration = SignedDuration::from_mins(5),
} besides tls_bootstrap, upgrade_manifests);

section!(
    UpgradeConfiguration {
        apply: UpgradeOptions = UpgradeOptions::default(),
        diff: UpgradeOptions = UpgradeOptions::default(),
        node: UpgradeOptions = UpgradeOptions::default(),
        plan: UpgradeOptions = UpgradeOptions::default(),
        timeouts: Timeouts = Timeouts::default(),
    } besides api_version, kind
);

section!(
    /// The options of one `upgrade` subcommand.
    UpgradeOptions {
        kubernetes_version: Option<String> = None,
        dry_run: bool = false,
        force_upgrade: bool = false,
        print_config: bool = false,
        skip_phases: Vec<String> = Vec::new(),
        ignore_preflight_errors: Vec<String> = Vec::new(),
        certificate_renewal: bool = true,
        etcd_upgrade: bool = true,
        #[serde(rename = "allowRCUpgrades")]
        allow_rc_upgrades: bool = false,
    } besides allow_experimental_upgrades, context_lines, image_pull_policy, image_pull_serial, patches
);

/// The settings that apply to a single run of a command. They contain secrets, and are not stored.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunOptions {
    pub bootstrap_tokens: Vec<BootstrapToken>,
    pub certificate_key: Option<String>,
    pub dry_run: bool,
    pub skip_phases: Vec<String>,
    pub timeouts: Timeouts,
    pub node_registration: PreflightOptions,
    #[serde(skip)]
    pub joining: Option<JoinConfiguration>,
    #[serde(skip)]
    pub resetting: ResetConfiguration,
    #[serde(skip)]
    pub upgrading: UpgradeConfiguration,
    /// Whether the `ClusterConfiguration` has a `podnet` section.
    #[serde(skip)]
    pub configures_podnet: bool,
    /// The version that the `ClusterConfiguration` names.
    #[serde(skip)]
    pub kubernetes_version: Option<features::Version>,
    pub ca_cert_path: Option<PathBuf>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PreflightOptions {
    pub ignore_preflight_errors: Vec<String>,
}

/// Selects the document from which a command takes its [`RunOptions`] settings. A file may contain all three.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ConfigCommand {
    Init,
    Join,
    Reset,
}
