//! The configuration of a cluster and a host, and the values derived from it.

mod file;
mod ignored_fields;
mod sections;
pub mod shutdown;
pub mod stored;
mod virtual_ip;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;
use std::path::Path;

use anyhow::{Context, ensure};
use gosyntax::duration::parse_signed as duration;
use host_setup::certs::{Dirs, RequiredCredentials};
use host_setup::files;
use host_setup::rest::Api;
use host_setup::store_client::TlsFiles;
use jiff::SignedDuration;
use pki::Leaf;
use pki::layout::{self, Ca, Certificate, Kubeconfig};

use crate::paths;
pub use file::migrate;
pub use sections::*;

const API_VERSION: &str = "kubeadm.k8s.io/v1beta4";
/// A shorter validity would leave too little time once renewal is due.
const MIN_VALIDITY: SignedDuration = SignedDuration::from_secs(30);

/// The addresses of the API servers, by the names of their nodes.
pub type Servers = BTreeMap<String, SocketAddr>;

impl Host {
    /// Returns the configuration of the current release, if the host is set up.
    pub fn installed() -> anyhow::Result<Option<Self>> {
        Self::of_release(paths::CURRENT.as_ref())
    }

    /// Reads the record in the directory of a release, if it has one.
    pub fn of_release(dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = dir.join("host.json");
        let Some(text) = files::read(&path)? else { return Ok(None) };
        let host: Self = serde_json::from_str(&text).with_context(|| format!("{} is corrupt", path.display()))?;
        let lacks_load_balancer_unit = host.has_load_balancer_unit() && !dir.join("kube-load-balancer.env").exists();
        Ok(Some(Self { lacks_load_balancer_unit, ..host.migrated() }))
    }

    /// Whether `kube-load-balancer` announces the addresses of Services, which kube-podnet does if it is enabled.
    pub fn has_load_balancer_unit(&self) -> bool {
        self.cluster.podnet.is_off() && self.cluster.has_address_pool() && !self.lacks_load_balancer_unit
    }

    pub fn current() -> anyhow::Result<Self> {
        Self::installed()?.context("this host is not part of a cluster: run `kubeadm init` or `kubeadm join`")
    }

    pub fn control_plane() -> anyhow::Result<Self> {
        Some(Self::current()?)
            .filter(|host| host.is_control_plane)
            .context("this command must be run on a control-plane node")
    }

    /// Checks that a node can run with this configuration.
    pub fn validate(&self) -> anyhow::Result<()> {
        self.validate_fields().and_then(|()| self.require_etcd_ca())
    }

    /// Upstream would verify etcd with the system's CAs. Installers omit `caFile` in files that only select images.
    pub fn require_etcd_ca(&self) -> anyhow::Result<()> {
        let lacks_ca =
            self.cluster.etcd.external.iter().any(|etcd| etcd.ca_file.is_empty() && etcd.uses_scheme("https"));
        ensure!(!lacks_ca, "etcd.external: caFile is required to run a cluster with https endpoints");
        Ok(())
    }

    /// Like [`Host::validate`], without [`Host::require_etcd_ca`].
    pub fn validate_fields(&self) -> anyhow::Result<()> {
        let (cluster, Networking { service_subnet, pod_subnet, .. }) = (&self.cluster, &self.cluster.networking);
        ensure!(
            api::names::dns_1123_subdomain(self.name()).is_empty(),
            "invalid node name {:?}: set --node-name to a lowercase RFC 1123 subdomain",
            self.name()
        );
        let address = self.address().ip();
        ensure!(
            !address.is_loopback(),
            "{address} is a loopback address: set --apiserver-advertise-address to an address that other nodes can \
             reach"
        );
        ensure!(
            service_subnet.families() == pod_subnet.families(),
            "podSubnet and serviceSubnet must have the same IP families, in the same order"
        );
        for (pods, services) in pod_subnet.all().iter().zip(service_subnet.all()) {
            ensure!(!pods.contains(services) && !services.contains(pods), "podSubnet and serviceSubnet overlap");
        }
        for (subnet, own) in
            [service_subnet, pod_subnet].into_iter().flat_map(|of| self.addresses().map(move |own| (of, own)))
        {
            ensure!(
                !subnet.contains(&own),
                "node address {own} is within {subnet}: choose a different podSubnet or serviceSubnet"
            );
        }
        ensure!(
            address.is_unspecified() || address.is_ipv6() == self.is_ipv6(),
            "{address} does not match the IP family of serviceSubnet {}: set a different --apiserver-advertise-address",
            service_subnet.all()[0]
        );
        ensure!(service_subnet.nth(10).is_some(), "serviceSubnet must have at least 10 addresses");
        let is_long = |period: &String| duration(period).is_ok_and(|period| period >= MIN_VALIDITY);
        ensure!(
            cluster.ca_certificate_validity_period.iter().chain([&cluster.certificate_validity_period]).all(is_long),
            "each of certificateValidityPeriod and caCertificateValidityPeriod must be a duration of at least 30s, such as 8760h"
        );
        let is_known = matches!(self.proxy["mode"].as_str(), None | Some("" | "iptables" | "nftables" | "ipvs"));
        ensure!(is_known || cluster.proxy.is_off(), "KubeProxyConfiguration mode must be iptables, nftables or ipvs");
        if self.proxy["mode"] == "ipvs" && !cluster.proxy.is_off() {
            eprintln!("warning: {}", proxy::config::IPVS_WARNING);
        }
        ensure!(self.cert_dir().is_absolute(), "certificatesDir must be an absolute path");
        ensure!(cluster.cni_bin_dir.iter().all(|dir| dir.starts_with('/')), "cniBinDir must be an absolute path");
        if let Some(Err(rule)) = cluster.ingress_image.as_deref().map(host_setup::ingress::parse_image) {
            anyhow::bail!("ingressImage {rule}");
        }
        cluster.etcd.external.iter().try_for_each(External::validate).context("etcd.external")?;
        ensure!(
            cluster.etcd.external.is_none() || cluster.etcd.local == LocalEtcd::default(),
            "etcd.local and etcd.external are mutually exclusive"
        );
        self.validate_virtual_ip()?;
        self.validate_names().and_then(|()| self.validate_node_masks())
    }

    fn validate_names(&self) -> anyhow::Result<()> {
        let (cluster, store) = (&self.cluster, &self.cluster.etcd.local);
        ensure!(self.address().port() != 0, "the API server's port cannot be 0");
        let server = self.api_server_url(&Servers::new());
        let has_port = server.rsplit_once(':').is_some_and(|(_, port)| port.parse::<NonZeroU16>().is_ok());
        ensure!(
            has_port && server.parse::<http::Uri>().is_ok_and(|uri| uri.path() == "/"),
            "controlPlaneEndpoint must have the form HOST or HOST:PORT"
        );
        ensure!(is_domain(&cluster.networking.dns_domain), "networking.dnsDomain is not a valid DNS name");
        for name in cluster.api_server.cert_sans.iter().chain(&store.server_cert_sans).chain(&store.peer_cert_sans) {
            let is_name = name.is_empty() || is_domain(name.strip_prefix("*.").unwrap_or(name));
            ensure!(
                name.parse::<IpAddr>().is_ok() || is_name,
                "certificate SAN {name:?} is not a valid IP address or DNS name"
            );
        }
        Ok(())
    }

    /// Rejects node CIDR masks with which the controller manager would not start, because the CIDRs cannot be changed
    /// afterwards.
    fn validate_node_masks(&self) -> anyhow::Result<()> {
        let added = &self.cluster.controller_manager.extra_args;
        let flag = |name: &str| added.iter().rfind(|arg| arg.name == name).map(|arg| arg.value.clone());
        if flag("allocate-node-cidrs").is_some() || flag("cluster-cidr").is_some() {
            return Ok(());
        }
        for pods in self.cluster.networking.pod_subnet.all() {
            let (family, usual, most_bits) = if pods.addr().is_ipv6() { ("ipv6", 64, 16) } else { ("ipv4", 24, 32) };
            let name = format!("node-cidr-mask-size-{family}");
            let given = flag(&name).or_else(|| flag("node-cidr-mask-size"));
            let mask = given.map_or(Ok(usual), |mask| mask.parse::<u8>()).context(name.clone())?;
            ensure!(
                mask.checked_sub(pods.prefix_len()).is_some_and(|bits| bits <= most_bits),
                "podSubnet {pods} is too small or too large to allocate a /{mask} to each node: change it, or set \
                 {name} in controllerManager.extraArgs"
            );
        }
        Ok(())
    }

    /// Adds the port to a `controlPlaneEndpoint` that has none, because other hosts do not know this host's port.
    pub fn add_endpoint_port(&mut self) {
        if !self.cluster.control_plane_endpoint.is_empty() {
            self.cluster.control_plane_endpoint = self.endpoint(&Servers::new());
        }
    }

    /// The directory of certificates and keys. On an installed host, [`paths::PKI`] leads to it.
    pub fn cert_dir(&self) -> &Path {
        self.cluster.certificates_dir.as_deref().unwrap_or(paths::PKI.as_ref())
    }

    /// Translates a path in [`paths::PKI`] to [`Host::cert_dir`]. Other paths are unchanged.
    pub fn resolve_pki_path(&self, path: &Path) -> std::path::PathBuf {
        path.strip_prefix(paths::PKI).map_or_else(|_| path.to_owned(), |name| self.cert_dir().join(name))
    }

    pub fn name(&self) -> &str {
        &self.local.node_registration.name
    }

    /// Returns the host's address with the port of its API server.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.local.endpoint.advertise_address, self.local.endpoint.bind_port)
    }

    /// Returns one address for each of the cluster's IP families.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [self.address().ip()].into_iter().chain(self.second_address)
    }

    pub fn address_with_port(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address().ip(), port)
    }

    /// Whether the cluster's primary IP family is IPv6.
    pub fn is_ipv6(&self) -> bool {
        self.cluster.networking.service_subnet.families()[0]
    }

    /// Connects to the API with this host's most privileged kubeconfig, without depending on the virtual IP.
    pub fn api(&self) -> anyhow::Result<Api> {
        let mut context = self.kubeconfig()?;
        if self.virtual_endpoint().is_some() {
            context.server = format!("https://{}", self.address()).parse()?;
        }
        Api::connect(context)
    }

    /// Like [`Host::api`], but connects only to `server`.
    pub fn api_at(&self, server: SocketAddr) -> anyhow::Result<Api> {
        let mut context = self.kubeconfig()?;
        (context.server, context.others) = (format!("https://{server}").parse()?, Vec::new());
        Api::connect(context)
    }

    fn kubeconfig(&self) -> anyhow::Result<client::kubeconfig::Kubeconfig> {
        let file = if self.is_control_plane { "admin.conf" } else { "kubelet.conf" };
        Ok(client::kubeconfig::read(&paths::etc(file))?)
    }

    pub fn certificate_validity(&self) -> SignedDuration {
        duration(&self.cluster.certificate_validity_period).unwrap_or(pki::authority::LEAF_LIFETIME)
    }

    /// Returns the nth address of the Service CIDR. The first is the API's, and the tenth is that of DNS.
    pub fn service_address(&self, nth: u8) -> IpAddr {
        self.cluster.networking.service_subnet.nth(nth).expect("the size of the range is validated")
    }

    /// Returns the `host:port` of the API server that this host tries first. Workers are spread over the servers.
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

    pub fn api_server_url(&self, servers: &Servers) -> String {
        format!("https://{}", self.endpoint(servers))
    }

    /// Returns the certificates and kubeconfigs that the host needs.
    pub fn wanted(&self, servers: &Servers) -> RequiredCredentials {
        let (server, layout) = (self.api_server_url(servers), self.pki_layout());
        let node = Leaf::client(&format!("system:node:{}", self.name()), Some("system:nodes"));
        let serving = Leaf { names: self.kubelet_names(), usage: pki::Usage::Server, ..node.clone() };
        let mut kubeconfigs = vec![Kubeconfig { file: "kubelet.conf".into(), leaf: node }];
        let is_needed =
            |of: &Kubeconfig| self.is_control_plane || matches!(&*of.file, "kube-proxy.conf" | "kube-podnet.conf");
        kubeconfigs.extend(layout::kubeconfigs(&layout).into_iter().filter(is_needed));
        let mut certificates = vec![Certificate { path: "kubelet".into(), ca: Ca::Cluster, leaf: serving }];
        certificates.extend(self.control_plane_certificates());
        let others = servers.values().copied().filter(|_| self.cluster.control_plane_endpoint.is_empty()).collect();
        RequiredCredentials {
            dirs: dirs(),
            cluster: layout.name,
            server,
            others,
            has_signer_clock: self.is_control_plane,
            kubeconfigs,
            certificates,
        }
    }

    /// Returns the SANs of the kubelet's serving certificate. A worker gets no name that the API also has, and is
    /// reached by its address.
    fn kubelet_names(&self) -> Vec<String> {
        let is_taken =
            self.cluster.api_server.cert_sans.iter().any(|given| host_setup::certs::san_matches(given, self.name()));
        let name = (self.is_control_plane || !is_taken).then(|| self.name().to_owned());
        name.into_iter().chain([self.address().ip().to_string()]).collect()
    }

    pub fn pki_layout(&self) -> layout::Cluster {
        let endpoint = self.endpoint(&Servers::new());
        let named = endpoint.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']));
        let balancer = named.filter(|_| !self.cluster.control_plane_endpoint.is_empty());
        let public = balancer.map(str::to_owned).into_iter().chain(self.virtual_ip().map(|ip| ip.to_string()));
        layout::Cluster {
            name: self.cluster.cluster_name.clone(),
            server: self.api_server_url(&Servers::new()),
            advertise_address: self.address().ip(),
            service_address: self.service_address(1),
            domain: self.cluster.networking.dns_domain.clone(),
            extra_names: self.cluster.api_server.cert_sans.iter().cloned().chain(public).collect(),
            host: self.name().to_owned(),
            nodes: Vec::new(),
        }
    }

    /// Whether a member of the store runs here.
    pub fn has_store(&self) -> bool {
        self.is_control_plane && self.cluster.etcd.external.is_none()
    }

    /// Returns the CAs whose keys the cluster holds, which excludes the CA of an external etcd.
    pub fn authorities(&self) -> Vec<Ca> {
        Ca::ALL.into_iter().filter(|ca| *ca != Ca::Etcd || self.cluster.etcd.external.is_none()).collect()
    }

    /// Returns the type of all keys that kubeadm generates. Existing keys stay until they are renewed or rotated.
    pub fn key_algorithm(&self) -> pki::key::Algorithm {
        self.cluster.encryption_algorithm.as_deref().and_then(pki::key::Algorithm::from_name).unwrap_or_default()
    }

    pub fn authority_validity(&self) -> SignedDuration {
        let given = self.cluster.ca_certificate_validity_period.as_ref();
        given.and_then(|period| duration(period).ok()).unwrap_or(pki::authority::AUTHORITY_LIFETIME)
    }

    /// Returns the files that all control-plane nodes share, each CA bundle before its key. Relative paths start at
    /// `/etc/kubernetes`.
    pub fn secrets(&self) -> Vec<String> {
        let pairs =
            self.authorities().into_iter().flat_map(|ca| ["crt", "key"].map(|end| format!("pki/{}.{end}", ca.path())));
        let external = self.cluster.etcd.external.iter().flat_map(External::files).map(|(_, path)| path);
        let external = external.chain(self.api_flag("encryption-provider-config"));
        pairs
            .chain(["pki/sa.pub", "pki/sa.key", "encryption.yaml"].into_iter().chain(external).map(str::to_owned))
            .collect()
    }

    /// Returns the value of an API server flag in `extraArgs`.
    pub fn api_flag(&self, name: &str) -> Option<&str> {
        self.cluster.api_server.extra_args.iter().rfind(|arg| arg.name == name).map(|arg| &*arg.value)
    }

    fn control_plane_certificates(&self) -> Vec<Certificate> {
        let (mut all, store) = (layout::certificates(&self.pki_layout()), &self.cluster.etcd.local);
        all.retain(|one| self.is_control_plane && self.authorities().contains(&one.ca));
        for one in &mut all {
            match &*one.path {
                "etcd/server" => one.leaf.names.extend_from_slice(&store.server_cert_sans),
                "etcd/peer" => one.leaf.names.extend_from_slice(&store.peer_cert_sans),
                _ => {}
            }
        }
        all
    }
}

impl External {
    /// Returns the TLS files that are configured, with the API server's flag for each.
    pub fn files(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let all =
            [("etcd-cafile", &*self.ca_file), ("etcd-certfile", &self.cert_file), ("etcd-keyfile", &self.key_file)];
        all.into_iter().filter(|(_, path)| !path.is_empty())
    }

    /// The files with which to connect to the endpoints.
    pub fn tls(&self) -> TlsFiles<'_> {
        TlsFiles::new(&self.ca_file, &self.cert_file, &self.key_file)
    }

    fn uses_scheme(&self, scheme: &str) -> bool {
        self.endpoints.iter().all(|url| url.parse::<http::Uri>().is_ok_and(|url| url.scheme_str() == Some(scheme)))
    }

    fn validate(&self) -> anyhow::Result<()> {
        ensure!(
            !self.endpoints.is_empty() && (self.uses_scheme("https") || self.uses_scheme("http")),
            "endpoints must be URLs, all https or all http"
        );
        ensure!(self.uses_scheme("https") || self.ca_file.is_empty(), "caFile is not allowed for http endpoints");
        ensure!(
            self.uses_scheme("http") || self.cert_file.is_empty() || !self.ca_file.is_empty(),
            "certFile and keyFile require caFile"
        );
        ensure!(self.cert_file.is_empty() == self.key_file.is_empty(), "certFile and keyFile must be set together");
        ensure!(
            self.files().all(|(_, path)| path.starts_with('/')),
            "caFile, certFile and keyFile must be absolute paths"
        );
        Ok(())
    }
}

/// Validates a DNS name as leniently as resolvers do, so that a running cluster with such a name can still be joined
/// and upgraded.
fn is_domain(name: &str) -> bool {
    let plain = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase().replace('_', "a");
    api::names::dns_1123_subdomain(&plain).is_empty()
}

pub fn dirs() -> Dirs {
    Dirs { certs: paths::PKI.into(), kubeconfigs: paths::ETC.into() }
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
    fn a_worker_whose_name_an_api_server_san_covers_requests_only_its_address() {
        let mut host = host(false);
        host.local.node_registration.name = "w.example".into();
        assert_eq!(host.kubelet_names(), ["w.example", "192.0.2.1"]);
        host.cluster.api_server.cert_sans.push("*.example".into());
        assert_eq!(host.kubelet_names(), ["192.0.2.1"]);
    }

    #[test]
    fn errors_name_the_invalid_field() {
        let check = |body: &str, expected: &str| {
            let (mut host, head) =
                (host(true), "---\napiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n");
            let said = host
                .load_config_text(&format!("{head}{body}"), ConfigCommand::Init)
                .and_then(|_| host.validate())
                .err()
                .map(|e| format!("{e:#}"));
            assert!(
                said.as_ref().map_or(expected.is_empty(), |said| !expected.is_empty() && said.contains(expected)),
                "{said:?}"
            );
        };
        check("controlPlaneEndpoint: api.example:443", "");
        check("imageRepo: x", "line 4");
        check("imageRepository: x\nkubernetesVersion: v1.36.2\netcd: {local: {dataDir: /var/lib/etcd}}", "");
        check("kubernetesVersion: v1.35.0", "supports 1.36 and 1.37");
        check("kubernetesVersion: 1.37", "");
        check("kubernetesVersion: 1.40", "version \"1.40\"");
        check("kind: InitConfiguration", "separate documents with a line of `---`");
        check("etcd: {local: {extraArgs: [{name: --v, value: '2'}]}}", "write --v as `name: v`");
        check("scheduler: {extraArgs: [{name: v=2}]}", "its value as `value:`");
        check("etcd: {local: {dataDir: /fast}}", "etcd.local.dataDir");
        check("apiServer: {extraVolumes: [{hostPath: /a, mountPath: /b}]}", "apiServer.extraVolumes");
        check("etcd: {external: {endpoints: ['https://a:1']}}", "caFile");
        check("ingressImage: https://a.test/traefik", "ingressImage must be");
        check("virtualIP: 192.0.2.9", "");
        check("virtualIP: 192.0.2.9/24", "unicast IP address");
        check("virtualIP: 192.0.2.1", "this node's address");
        check("virtualIP: 'fd00::9'", "IP family");
        check("virtualIP: 10.96.0.9", "must be outside");
        check("networking: {podSubnet: 10.0.0.0/8}", "overlap");
        check("networking: {podSubnet: 192.0.0.0/16}", "is within");
        check("networking: {serviceSubnet: 10.96.0.0/30}", "at least 10");
        check("networking: {podSubnet: '10.1.0.0/16,fd01::/56', serviceSubnet: '10.2.0.0/16,fd02::/112'}", "");
        check("networking: {podSubnet: '10.1.0.0/16,fd01::/56'}", "same IP families");
        check("networking: {podSubnet: '10.1.0.0/16,10.2.0.0/16'}", "one of each");
        check("networking: {podSubnet: 'fd01::/56', serviceSubnet: 'fd02::/112'}", "does not match the IP family");
        check("certificateValidityPeriod: 1y", "must be a duration");
        check("controlPlaneEndpoint: https://a:1", "controlPlaneEndpoint");
        check("controlPlaneEndpoint: a:99999", "controlPlaneEndpoint");
        check("networking: {dnsDomain: a/b}", "dnsDomain");
        check("networking: {dnsDomain: My_cluster.local.}\napiServer: {certSANs: [a_b.example., '']}", "");
        check("apiServer: {certSANs: ['*.A.b', 'fd00::1', 'https://a']}", "https://a");
        check("networking: {podSubnet: 10.1.0.0/25}", "too small");
        check("controllerManager: {extraArgs: [{name: node-cidr-mask-size, value: '15'}]}", "a /15");
        check("---\nkind: Other", "expected InitConfiguration");
    }

    #[test]
    fn the_printed_configuration_can_be_read_back() {
        let mut read = Host { is_control_plane: true, ..Host::default() };
        read.load_config_text(&host(true).yaml(), ConfigCommand::Init).expect("its own words");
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
            assert_eq!(
                (host.endpoint(&Servers::new()), host.pki_layout().extra_names),
                (server.into(), vec![name.into()])
            );
        }
    }
}
