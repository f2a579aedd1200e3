//! What a cluster and a host are to be: the part of `kubeadm.k8s.io/v1beta4` that has an effect here. Any other field is an
//! error that names it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use jiff::SignedDuration;
use pki::Leaf;
use pki::layout::{self, Ca, Certificate, Kubeconfig};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::certs::{Dirs, Wanted};
use crate::subnets::Subnets;
use crate::{files, paths};

const API_VERSION: &str = "kubeadm.k8s.io/v1beta4";
/// Of less, too little is left once renewal is due.
const LEAST_VALIDITY: SignedDuration = SignedDuration::from_secs(30);

/// Has every field's default, and takes no other field.
macro_rules! section {
    ($(#[$doc:meta])* $name:ident { $($(#[$meta:meta])* $field:ident: $type:ty = $default:expr),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
        pub struct $name { $($(#[$meta])* pub $field: $type,)* }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)* }
            }
        }
    };
}

section!(Cluster {
    api_version: String = API_VERSION.into(),
    kind: String = "ClusterConfiguration".into(),
    cluster_name: String = "kubernetes".into(),
    /// A balancer in front of the API servers. Without one, every daemon knows them all.
    control_plane_endpoint: String = String::new(),
    certificate_validity_period: String = "8760h".into(),
    networking: Networking = Networking::default(),
    api_server: ApiServer = ApiServer::default(),
    controller_manager: Component = Component::default(),
    scheduler: Component = Component::default(),
    etcd: Etcd = Etcd::default(),
});

section!(Networking {
    service_subnet: Subnets = "10.96.0.0/12".parse().expect("a network"),
    pod_subnet: Subnets = "10.244.0.0/16".parse().expect("a network"),
    dns_domain: String = "cluster.local".into(),
});

section!(ApiServer {
    #[serde(rename = "certSANs")]
    cert_sans: Vec<String> = Vec::new(),
    extra_args: Vec<Arg> = Vec::new(),
});

section!(Component { extra_args: Vec<Arg> = Vec::new(), });

section!(Etcd { local: Component = Component::default() });

section!(Arg { name: String = String::new(), value: String = String::new() });

section!(
    /// An `InitConfiguration`.
    Local {
        api_version: String = API_VERSION.into(),
        kind: String = "InitConfiguration".into(),
        #[serde(rename = "localAPIEndpoint")]
        endpoint: Endpoint = Endpoint::default(),
        node_registration: Registration = Registration::default(),
    }
);

section!(Endpoint { advertise_address: IpAddr = [0; 4].into(), bind_port: u16 = 6443 });

section!(Registration {
    name: String = String::new(),
    cri_socket: String = "unix:///run/containerd/containerd.sock".into(),
    /// When not given, a control plane takes no pods that do not ask for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    taints: Option<Vec<Value>> = None,
    kubelet_extra_args: Vec<Arg> = Vec::new(),
});

section!(
    /// All that makes a host what it is.
    Host {
        cluster: Cluster = Cluster::default(),
        /// A `KubeletConfiguration`, as far as it differs from ours.
        kubelet: Value = json!({"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"}),
        local: Local = Local::default(),
        /// In a cluster of two IP families, the host's address of the second.
        #[serde(skip_serializing_if = "Option::is_none")]
        second_address: Option<IpAddr> = None,
        is_control_plane: bool = false,
        has_resolved: bool = false,
    }
);

section!(
    /// A `JoinConfiguration`.
    Joining {
        api_version: String = API_VERSION.into(),
        kind: String = "JoinConfiguration".into(),
        discovery: Discovery = Discovery::default(),
        control_plane: Option<ControlPlane> = None,
        node_registration: Registration = Registration::default(),
    }
);

section!(Discovery { bootstrap_token: ByToken = ByToken::default(), tls_bootstrap_token: Option<String> = None });

section!(ByToken {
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

/// The addresses of the API servers, by the names of their nodes.
pub type Servers = BTreeMap<String, SocketAddr>;

impl Host {
    /// Takes the documents of a file in the place of its own; returns the one that only who joins has use for.
    pub fn overlay(&mut self, path: &Path) -> anyhow::Result<Option<Joining>> {
        self.overlay_text(&files::text(path)?).with_context(|| format!("invalid configuration file {}", path.display()))
    }

    fn overlay_text(&mut self, text: &str) -> anyhow::Result<Option<Joining>> {
        let mut joining = None;
        for document in documents(text) {
            let any: Value = daemon::config::yaml(&document)?;
            match (any["apiVersion"].as_str(), any["kind"].as_str()) {
                (Some(API_VERSION), Some("ClusterConfiguration")) => self.cluster = daemon::config::yaml(&document)?,
                (Some(API_VERSION), Some("InitConfiguration")) => self.local = daemon::config::yaml(&document)?,
                (Some(API_VERSION), Some("JoinConfiguration")) => joining = Some(daemon::config::yaml(&document)?),
                (_, Some("KubeletConfiguration")) => self.kubelet = any,
                _ if any.is_null() => {}
                _ => bail!(
                    "expected InitConfiguration, JoinConfiguration or ClusterConfiguration of {API_VERSION}, or a KubeletConfiguration"
                ),
            }
        }
        Ok(joining)
    }

    /// As it runs now.
    pub fn installed() -> anyhow::Result<Option<Self>> {
        let text = files::read(&Path::new(paths::CURRENT).join("host.json"))?;
        text.map(|text| serde_json::from_str(&text).context("the record of this host is damaged")).transpose()
    }

    pub fn current() -> anyhow::Result<Self> {
        Self::installed()?.context("this host belongs to no cluster: run `kubeadm init` or `kubeadm join`")
    }

    pub fn control_plane() -> anyhow::Result<Self> {
        Some(Self::current()?).filter(|host| host.is_control_plane).context("this must be run on a control plane")
    }

    pub fn validate(&self) -> anyhow::Result<()> {
        let (cluster, Networking { service_subnet, pod_subnet, .. }) = (&self.cluster, &self.cluster.networking);
        ensure!(
            api::names::dns_1123_subdomain(self.name()).is_empty(),
            "{:?} is no name for a node: give --node-name",
            self.name()
        );
        let address = self.address().ip();
        ensure!(
            !address.is_loopback(),
            "other hosts cannot reach {address}: give another --apiserver-advertise-address"
        );
        ensure!(
            service_subnet.families() == pod_subnet.families(),
            "podSubnet and serviceSubnet must be of the same IP families, in the same order"
        );
        for (pods, services) in pod_subnet.all().iter().zip(service_subnet.all()) {
            ensure!(!pods.contains(services) && !services.contains(pods), "podSubnet and serviceSubnet overlap");
        }
        for (subnet, own) in
            [service_subnet, pod_subnet].into_iter().flat_map(|of| self.addresses().map(move |own| (of, own)))
        {
            ensure!(!subnet.contains(&own), "this host's address {own} is within {subnet}: choose another range");
        }
        ensure!(
            address.is_unspecified() || address.is_ipv6() == self.is_ipv6(),
            "{address} is not of the family of {}: give another --apiserver-advertise-address",
            service_subnet.all()[0]
        );
        ensure!(service_subnet.nth(10).is_some(), "serviceSubnet must have at least 10 addresses");
        let is_long =
            cluster.certificate_validity_period.parse().is_ok_and(|period: SignedDuration| period >= LEAST_VALIDITY);
        ensure!(is_long, "certificateValidityPeriod must be a duration of at least 30s, such as 8760h");
        ensure!(
            self.server(&Servers::new()).parse::<http::Uri>().is_ok_and(|uri| uri.path() == "/"),
            "controlPlaneEndpoint is no host or host:port"
        );
        Ok(())
    }

    /// Other hosts do not know this one's port.
    pub fn complete_endpoint(&mut self) {
        if !self.cluster.control_plane_endpoint.is_empty() {
            self.cluster.control_plane_endpoint = self.endpoint(&Servers::new());
        }
    }

    pub fn name(&self) -> &str {
        &self.local.node_registration.name
    }

    /// With the port of its API server.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.local.endpoint.advertise_address, self.local.endpoint.bind_port)
    }

    /// One of each of the cluster's families.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [self.address().ip()].into_iter().chain(self.second_address)
    }

    /// With one of its ports.
    pub fn at(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address().ip(), port)
    }

    /// Of the cluster's first family.
    pub fn is_ipv6(&self) -> bool {
        self.cluster.networking.service_subnet.families()[0]
    }

    pub fn validity(&self) -> SignedDuration {
        self.cluster.certificate_validity_period.parse().unwrap_or(pki::authority::LEAF_LIFETIME)
    }

    /// The first of the Services' addresses is the API's, the tenth that of DNS.
    pub fn service_address(&self, nth: u8) -> IpAddr {
        self.cluster.networking.service_subnet.nth(nth).expect("the size of the range is validated")
    }

    /// `host:port` of whom this host asks first; workers spread over the servers.
    pub fn endpoint(&self, servers: &Servers) -> String {
        let given = &self.cluster.control_plane_endpoint;
        let spread = self.name().bytes().map(usize::from).sum::<usize>() % servers.len().max(1);
        match servers.values().nth(spread).filter(|_| !self.is_control_plane) {
            _ if given.parse::<Ipv6Addr>().is_ok() => format!("[{given}]:{}", self.address().port()),
            _ if given.contains(':') && !given.ends_with(']') => given.clone(),
            _ if !given.is_empty() => format!("{given}:{}", self.address().port()),
            Some(server) => server.to_string(),
            None => self.address().to_string(),
        }
    }

    pub fn server(&self, servers: &Servers) -> String {
        format!("https://{}", self.endpoint(servers))
    }

    /// Its certificates and kubeconfigs.
    pub fn wanted(&self, servers: &Servers) -> Wanted {
        let (server, layout) = (self.server(servers), self.layout());
        let node = Leaf::client(&format!("system:node:{}", self.name()), Some("system:nodes"));
        let names = vec![self.name().to_owned(), self.address().ip().to_string()];
        let serving = Leaf { names, usage: pki::Usage::Server, ..node.clone() };
        let mut kubeconfigs = vec![Kubeconfig { file: "kubelet.conf".into(), leaf: node }];
        let is_needed =
            |of: &Kubeconfig| self.is_control_plane || matches!(&*of.file, "kube-proxy.conf" | "kube-podnet.conf");
        kubeconfigs.extend(layout::kubeconfigs(&layout).into_iter().filter(is_needed));
        let mut certificates = vec![Certificate { path: "kubelet".into(), ca: Ca::Cluster, leaf: serving }];
        certificates.extend(layout::certificates(&layout).into_iter().filter(|_| self.is_control_plane));
        let others = servers.values().copied().filter(|_| self.cluster.control_plane_endpoint.is_empty()).collect();
        Wanted {
            dirs: dirs(),
            cluster: layout.name,
            server,
            others,
            is_signer: self.is_control_plane,
            kubeconfigs,
            certificates,
        }
    }

    pub fn layout(&self) -> layout::Cluster {
        let endpoint = self.endpoint(&Servers::new());
        let named = endpoint.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']));
        let balancer = named.filter(|_| !self.cluster.control_plane_endpoint.is_empty());
        layout::Cluster {
            name: self.cluster.cluster_name.clone(),
            server: self.server(&Servers::new()),
            advertise_address: self.address().ip(),
            service_address: self.service_address(1),
            domain: self.cluster.networking.dns_domain.clone(),
            extra_names: self.cluster.api_server.cert_sans.iter().cloned().chain(balancer.map(str::to_owned)).collect(),
            host: self.name().to_owned(),
            nodes: Vec::new(),
        }
    }

    /// As a file that `--config` takes.
    pub fn yaml(&self) -> String {
        format!("{:#}\n---\n{:#}\n---\n{:#}\n", json!(self.local), json!(self.cluster), self.kubelet)
    }
}

pub fn dirs() -> Dirs {
    Dirs { certs: paths::PKI.into(), kubeconfigs: paths::ETC.into() }
}

/// The documents of a YAML file, each on the lines that it has there, so that errors name the right one.
pub fn documents(text: &str) -> Vec<String> {
    let mut all = vec![String::new()];
    for (above, line) in text.lines().enumerate() {
        match all.last_mut() {
            Some(document) if line.trim_end() != "---" => document.extend([line, "\n"]),
            _ => all.push("\n".repeat(above + 1)),
        }
    }
    all.retain(|document| document.lines().any(|line| !line.trim().is_empty() && !line.starts_with('#')));
    all
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn host(is_control_plane: bool) -> Host {
        let mut host = Host { is_control_plane, ..Host::default() };
        (host.local.node_registration.name, host.local.endpoint.advertise_address) =
            ("a".into(), [192, 0, 2, 1].into());
        host
    }

    #[test]
    fn what_is_wrong_is_named() {
        let check = |body: &str, expected: &str| {
            let (mut host, head) =
                (host(true), "---\napiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n");
            let said = host
                .overlay_text(&format!("{head}{body}"))
                .and_then(|_| host.validate())
                .err()
                .map(|e| format!("{e:#}"));
            assert!(
                said.as_ref().map_or(expected.is_empty(), |said| !expected.is_empty() && said.contains(expected)),
                "{said:?}"
            );
        };
        check("controlPlaneEndpoint: api.example:443", "");
        check("imageRepository: x", "line 4");
        check("networking: {podSubnet: 10.0.0.0/8}", "overlap");
        check("networking: {podSubnet: 192.0.0.0/16}", "is within");
        check("networking: {serviceSubnet: 10.96.0.0/30}", "at least 10");
        check("networking: {podSubnet: '10.1.0.0/16,fd01::/56', serviceSubnet: '10.2.0.0/16,fd02::/112'}", "");
        check("networking: {podSubnet: '10.1.0.0/16,fd01::/56'}", "same IP families");
        check("networking: {podSubnet: '10.1.0.0/16,10.2.0.0/16'}", "one of each");
        check("networking: {podSubnet: 'fd01::/56', serviceSubnet: 'fd02::/112'}", "not of the family");
        check("certificateValidityPeriod: 1y", "must be a duration");
        check("controlPlaneEndpoint: https://a:1", "controlPlaneEndpoint");
        check("---\nkind: Other", "expected InitConfiguration");
    }

    #[test]
    fn what_is_printed_is_taken_again() {
        let mut read = Host { is_control_plane: true, ..Host::default() };
        read.overlay_text(&host(true).yaml()).expect("its own words");
        assert_eq!(read, host(true));
    }

    #[test]
    fn a_worker_has_no_identity_of_the_control_plane() {
        let wanted = host(false).wanted(&[("c".to_owned(), ([192, 0, 2, 9], 6443).into())].into());
        let users: Vec<&str> = wanted.kubeconfigs.iter().map(|of| &*of.leaf.common_name).collect();
        assert_eq!(users, ["system:node:a", "system:kube-proxy", "system:kube-podnet"]);
        assert_eq!((wanted.certificates.len(), &*wanted.server), (1, "https://192.0.2.9:6443"));
    }

    #[test]
    fn a_balancer_gets_a_port_and_its_name_in_the_certificate() {
        for (given, server, name) in [
            ("lb", "lb:6443", "lb"),
            ("fd00::1", "[fd00::1]:6443", "fd00::1"),
            ("[fd00::1]:1", "[fd00::1]:1", "fd00::1"),
        ] {
            let mut host = host(true);
            host.cluster.control_plane_endpoint = given.into();
            assert_eq!((host.endpoint(&Servers::new()), host.layout().extra_names), (server.into(), vec![name.into()]));
        }
    }
}
