//! The flags of the daemons that both kubeadm and local clusters run, and the kubelet's configuration. Pure.
//!
//! Each daemon has one method of [`Cluster`], and each difference between the two kinds of cluster is a match on
//! [`Kind`]. Callers add only what the other kind lacks: users' settings, and a local cluster's ports and
//! directories.
//!
//! A change here reaches existing clusters. kubeadm compares its files byte for byte, so even the order of flags
//! matters. The `golden` tests of both callers show the effect.

mod list;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use jiff::SignedDuration;
use serde_json::{Value, json};

pub use self::list::Flags;
use crate::certs::Dirs;
use crate::security;

/// The API server's `--kubelet-preferred-address-types`. IP addresses come first, because names may not resolve.
pub const PREFERRED_ADDRESS_TYPES: &str = "InternalIP,ExternalIP,Hostname,InternalDNS,ExternalDNS";
/// The CA, certificate and key with which the API server reaches the cluster's own store, in the PKI directory.
pub const STORE_CLIENT_FILES: [&str; 3] = ["etcd/ca.crt", "apiserver-etcd-client.crt", "apiserver-etcd-client.key"];

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The two kinds of cluster.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// Each node has a host to itself, so daemons can listen on loopback or on all addresses.
    Kubeadm {
        /// The unspecified address that covers all of the cluster's IP families.
        wildcard: IpAddr,
        /// Whether other nodes can scrape the daemons' metrics.
        monitoring: bool,
        /// The lifetime of the certificates that the controller manager signs.
        certificate_validity: SignedDuration,
    },
    /// Clusters share a host and nodes share a directory, so daemons listen only on their own address.
    Local {
        /// False for a control-plane-only cluster.
        has_nodes: bool,
    },
}

/// The store that an API server uses.
#[derive(Clone, Copy, Debug)]
pub enum Store<'a> {
    /// The client URLs of the cluster's own store.
    Own(&'a [String]),
    /// An etcd that somebody else runs.
    External {
        /// The client URLs.
        endpoints: &'a [String],
        /// The CA, certificate and key. A path is empty if that file is not used.
        files: [&'a str; 3],
    },
}

/// The settings from which the flags of one host's daemons are derived.
#[derive(Clone, Debug)]
pub struct Cluster {
    kind: Kind,
    dirs: Dirs,
    address: IpAddr,
    domain: String,
    pod_cidrs: String,
    service_cidrs: String,
    address_pool: Vec<String>,
}

impl Cluster {
    /// `address` is the one at which other nodes reach this host. The CIDRs are separated by commas.
    pub fn new(kind: Kind, dirs: Dirs, address: IpAddr, domain: &str, pod_cidrs: &str, service_cidrs: &str) -> Self {
        let [domain, pod_cidrs, service_cidrs] = [domain, pod_cidrs, service_cidrs].map(str::to_owned);
        Self { kind, dirs, address, domain, pod_cidrs, service_cidrs, address_pool: Vec::new() }
    }

    /// Sets the addresses for Services of type LoadBalancer. The controller manager assigns them, and nodes announce
    /// them.
    #[must_use]
    pub fn with_address_pool(self, ranges: impl IntoIterator<Item = String>) -> Self {
        Self { address_pool: Vec::from_iter(ranges), ..self }
    }

    /// kube-store or etcd, with its client, peer and metrics port. The caller supplies `--initial-cluster`.
    pub fn store(&self, name: &str, data_dir: &Path, [client, peer, metrics]: [u16; 3]) -> Flags {
        let (own, both) = (&[self.address][..], &[LOOPBACK, self.address][..]);
        let (client_addresses, metrics_addresses) = match self.kind {
            Kind::Kubeadm { monitoring: true, .. } => (both, both),
            Kind::Kubeadm { monitoring: false, .. } => (both, &[LOOPBACK][..]),
            Kind::Local { .. } => (own, own),
        };
        Flags::default()
            .with("name", name)
            .with("data-dir", data_dir)
            .with("listen-client-urls", urls("https", client_addresses, client))
            .with("advertise-client-urls", urls("https", own, client))
            .with("listen-peer-urls", urls("https", own, peer))
            .with("initial-advertise-peer-urls", urls("https", own, peer))
            .with("listen-metrics-urls", urls("http", metrics_addresses, metrics))
            .with("cert-file", self.pki("etcd/server.crt"))
            .with("key-file", self.pki("etcd/server.key"))
            .with("trusted-ca-file", self.pki("etcd/ca.crt"))
            .with("client-cert-auth", "true")
            .with("peer-cert-file", self.pki("etcd/peer.crt"))
            .with("peer-key-file", self.pki("etcd/peer.key"))
            .with("peer-trusted-ca-file", self.pki("etcd/ca.crt"))
            .with("peer-client-cert-auth", "true")
    }

    /// kube-apiserver. kubeadm always passes `security`; a local cluster does if it has `--kubeadm-security`.
    pub fn apiserver(&self, port: u16, store: Store<'_>, security: Option<&security::Settings>) -> Flags {
        let (endpoints, files) = match store {
            Store::Own(endpoints) => (endpoints, STORE_CLIENT_FILES.map(|file| Some(self.pki(file)))),
            Store::External { endpoints, files } => {
                (endpoints, files.map(|file| (!file.is_empty()).then(|| PathBuf::from(file))))
            }
        };
        let [store_ca, store_cert, store_key] = files;
        let mut flags = Flags::default()
            .with("advertise-address", self.address.to_string())
            .with("secure-port", port.to_string())
            .with("etcd-servers", endpoints.join(","))
            .with_each("etcd-cafile", store_ca)
            .with_each("etcd-certfile", store_cert)
            .with_each("etcd-keyfile", store_key)
            .with("client-ca-file", self.pki("ca.crt"))
            .with("tls-cert-file", self.pki("apiserver.crt"))
            .with("tls-private-key-file", self.pki("apiserver.key"))
            .with("kubelet-certificate-authority", self.pki("ca.crt"))
            .with("kubelet-client-certificate", self.pki("apiserver-kubelet-client.crt"))
            .with("kubelet-client-key", self.pki("apiserver-kubelet-client.key"))
            .with("kubelet-preferred-address-types", PREFERRED_ADDRESS_TYPES)
            .with("proxy-client-cert-file", self.pki("front-proxy-client.crt"))
            .with("proxy-client-key-file", self.pki("front-proxy-client.key"))
            .with("requestheader-client-ca-file", self.pki("front-proxy-ca.crt"))
            .with("requestheader-allowed-names", "front-proxy-client")
            .with("requestheader-username-headers", "X-Remote-User")
            .with("requestheader-group-headers", "X-Remote-Group")
            .with("requestheader-extra-headers-prefix", "X-Remote-Extra-")
            .with("service-account-issuer", format!("https://kubernetes.default.svc.{}", self.domain))
            .with("service-account-key-file", self.pki("sa.pub"))
            .with("service-account-signing-key-file", self.pki("sa.key"))
            .with("service-cluster-ip-range", &self.service_cidrs)
            .with("allow-privileged", "true");
        if let Some(security) = security {
            // Only kubeadm approves such requests. A local cluster renews its nodes' certificates when it starts.
            let renews_nodes = matches!(self.kind, Kind::Kubeadm { .. });
            flags = flags
                .with("enable-bootstrap-token-auth", "true")
                .with_each("allow-expired-node-renewal", renews_nodes.then_some("true"))
                .with("encryption-provider-config", &security.encryption_config)
                .with("encryption-provider-config-automatic-reload", "true")
                .with("audit-policy-file", security.policy_dir.join(security::AUDIT_POLICY))
                .with("audit-log-path", &security.audit_log)
                .with("audit-log-maxage", "30")
                .with("audit-log-maxbackup", "10")
                .with("audit-log-maxsize", "100");
        }
        let policies = security.filter(|it| !it.has_anonymous_flag).map(|it| &it.policy_dir);
        flags = flags
            .with("bind-address", self.bind_address(self.address).to_string())
            .with_each("authentication-config", policies.map(|dir| dir.join(security::AUTHENTICATION)));
        match self.kind {
            // These modes are the default. Without the flag, extraArgs can set `authorization-config`.
            Kind::Kubeadm { .. } => flags,
            Kind::Local { .. } => flags.with("authorization-mode", "Node,RBAC"),
        }
    }

    /// kube-controller-manager.
    pub fn controller_manager(&self) -> Flags {
        let (signing_duration, allocates_cidrs) = match self.kind {
            Kind::Kubeadm { certificate_validity, .. } => (Some(format!("{}s", certificate_validity.as_secs())), true),
            Kind::Local { has_nodes } => (None, has_nodes),
        };
        self.leader_election_flags("controller-manager")
            .with("use-service-account-credentials", "true")
            .with("controllers", "*,bootstrap-signer-controller,token-cleaner-controller")
            .with("root-ca-file", self.pki("ca.crt"))
            .with("service-account-private-key-file", self.pki("sa.key"))
            .with("cluster-signing-cert-file", self.pki("ca.crt"))
            .with("cluster-signing-key-file", self.pki("ca.key"))
            .with_each("cluster-signing-duration", signing_duration)
            .with("allocate-node-cidrs", allocates_cidrs.to_string())
            .with("cluster-cidr", &self.pod_cidrs)
            .with_each("load-balancer-addresses", &self.address_pool)
    }

    /// kube-scheduler.
    pub fn scheduler(&self) -> Flags {
        self.leader_election_flags("scheduler")
    }

    /// The flags that the scheduler and the controller manager share. Both authenticate requests for metrics.
    fn leader_election_flags(&self, name: &str) -> Flags {
        let address = match self.kind {
            Kind::Kubeadm { monitoring: false, .. } => LOOPBACK,
            _ => self.bind_address(self.address),
        };
        let flags = Flags::default()
            .with("kubeconfig", self.kubeconfig(name))
            .with("authentication-kubeconfig", self.kubeconfig(name))
            .with("bind-address", address.to_string())
            .with("tls-cert-file", self.pki(&format!("{name}.crt")))
            .with("tls-private-key-file", self.pki(&format!("{name}.key")))
            .with("client-ca-file", self.pki("ca.crt"));
        let (flags, identity) = match self.kind {
            Kind::Kubeadm { .. } => (flags, PathBuf::from(format!("/var/lib/kube-{name}/leader-identity"))),
            Kind::Local { has_nodes: true } => {
                (flags.with("leader-elect", "true"), self.dirs.kubeconfigs.join(format!("kube-{name}.identity")))
            }
            // Tests often overload their machine, and a leader would then lose its Lease.
            Kind::Local { has_nodes: false } => return flags.with("leader-elect", "false"),
        };
        flags.with("leader-elect-solo-lease-duration", "60s").with("leader-elect-identity-file", identity)
    }

    /// kube-dns.
    pub fn dns(&self) -> Flags {
        let is_kubeadm = matches!(self.kind, Kind::Kubeadm { .. });
        Flags::default()
            .with("kubeconfig", self.kubeconfig("kube-dns"))
            .with("bind-address", socket(self.address, 53))
            // Another CNI plugin may assign addresses outside the Nodes' pod CIDRs.
            .with_each("allow-from", is_kubeadm.then_some(&self.pod_cidrs))
            .with("cluster-domain", &self.domain)
            .with_each("lameduck-seconds", is_kubeadm.then_some("5"))
            .with("metrics-bind-address", socket(self.bind_address(self.address), 9153))
    }

    /// kube-metrics.
    pub fn metrics(&self) -> Flags {
        Flags::default()
            .with("kubeconfig", self.kubeconfig("kube-metrics"))
            .with("bind-address", self.address.to_string())
            .with("tls-cert-file", self.pki("metrics.crt"))
            .with("tls-private-key-file", self.pki("metrics.key"))
            .with("requestheader-client-ca-file", self.pki("front-proxy-ca.crt"))
            .with("requestheader-allowed-names", "front-proxy-client")
    }

    /// The kubelet. `node_ips` has one address for each IP family, separated by commas.
    pub fn kubelet(&self, node: &str, node_ips: &str, config: &Path) -> Flags {
        Flags::default()
            .with("kubeconfig", self.kubeconfig(&self.kubelet_identity(node)))
            .with("config", config)
            .with("hostname-override", node)
            .with("node-ip", node_ips)
    }

    /// The fields of the kubelet's configuration file that both kinds of cluster set.
    pub fn kubelet_configuration(
        &self,
        node: &str,
        address: IpAddr,
        cluster_dns: IpAddr,
        runtime_endpoint: &str,
        static_pods: &Path,
    ) -> Value {
        let identity = self.kubelet_identity(node);
        let mut fields = json!({
            "address": self.bind_address(address),
            "authentication": {
                "x509": {"clientCAFile": self.pki("ca.crt").to_string_lossy()},
                "anonymous": {"enabled": false},
                "webhook": {"enabled": true},
            },
            "authorization": {"mode": "Webhook"},
            "tlsCertFile": self.pki(&format!("{identity}.crt")).to_string_lossy(),
            "tlsPrivateKeyFile": self.pki(&format!("{identity}.key")).to_string_lossy(),
            "clusterDNS": [cluster_dns],
            "clusterDomain": self.domain,
            "containerRuntimeEndpoint": runtime_endpoint,
            "staticPodPath": static_pods.to_string_lossy(),
        });
        if let Kind::Kubeadm { .. } = self.kind {
            // Upstream's default, which zero also selects, accepts a deleted ServiceAccount or binding for minutes.
            fields["authentication"]["webhook"]["cacheTTL"] = "1s".into();
            fields["authorization"]["webhook"] = json!({"cacheAuthorizedTTL": "1s", "cacheUnauthorizedTTL": "1s"});
        }
        fields
    }

    /// kube-proxy on the node with this name and address.
    pub fn proxy(&self, node: &str, address: IpAddr) -> Flags {
        let is_scraped = !matches!(self.kind, Kind::Kubeadm { monitoring: false, .. });
        Flags::default()
            .with("kubeconfig", self.kubeconfig("kube-proxy"))
            .with("hostname-override", node)
            .with("cluster-cidr", &self.pod_cidrs)
            .with("healthz-bind-address", socket(self.bind_address(address), 10256))
            .with_each("metrics-bind-address", is_scraped.then(|| socket(address, 10249)))
    }

    /// kube-podnet on the node with this name and address. Without a `mode`, it routes directly.
    pub fn podnet(&self, node: &str, address: IpAddr, mode: Option<&str>) -> Flags {
        let flags = Flags::default()
            .with("kubeconfig", self.kubeconfig("kube-podnet"))
            .with("node-kubeconfig", self.kubeconfig(&self.kubelet_identity(node)))
            .with("node-name", node)
            .with("cluster-cidr", &self.pod_cidrs)
            .with_each("mode", mode);
        self.with_podnet_flags(flags, address)
    }

    /// kube-podnet when it only announces the address pool, beside another CNI plugin.
    pub fn load_balancer(&self, node: &str, address: IpAddr) -> Flags {
        let flags = Flags::default()
            .with_switch("load-balancer-only")
            .with("kubeconfig", self.kubeconfig("kube-podnet"))
            .with("node-name", node);
        self.with_podnet_flags(flags, address)
    }

    /// Appends the flags that kube-podnet has in both of its roles.
    fn with_podnet_flags(&self, flags: Flags, address: IpAddr) -> Flags {
        let flags = flags.with_each("load-balancer-addresses", &self.address_pool);
        match self.kind {
            Kind::Kubeadm { .. } => flags,
            Kind::Local { .. } => flags.with("metrics-bind-address", socket(address, 10244)),
        }
    }

    /// The address that a daemon listens on, so that other nodes reach it at `address`.
    fn bind_address(&self, address: IpAddr) -> IpAddr {
        match self.kind {
            Kind::Kubeadm { wildcard, .. } => wildcard,
            Kind::Local { .. } => address,
        }
    }

    /// The file name, without an extension, of a kubelet's kubeconfig and serving certificate.
    fn kubelet_identity(&self, node: &str) -> String {
        match self.kind {
            Kind::Kubeadm { .. } => "kubelet".to_owned(),
            Kind::Local { .. } => format!("kubelet-{node}"),
        }
    }

    fn pki(&self, file: &str) -> PathBuf {
        self.dirs.certs.join(file)
    }

    fn kubeconfig(&self, name: &str) -> PathBuf {
        self.dirs.kubeconfigs.join(format!("{name}.conf"))
    }
}

fn socket(address: IpAddr, port: u16) -> String {
    SocketAddr::new(address, port).to_string()
}

fn urls(scheme: &str, addresses: &[IpAddr], port: u16) -> String {
    Vec::from_iter(addresses.iter().map(|address| format!("{scheme}://{}", socket(*address, port)))).join(",")
}
