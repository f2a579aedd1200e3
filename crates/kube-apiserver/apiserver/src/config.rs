//! The flags, with upstream's names, and the validated configuration. Everything is checked, and every file read once,
//! before a port is bound.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use api::table::Resource;
use apiserver_admission::config::AdmissionFlags;
use apiserver_auth::authn::{self, request_header, service_account};
use apiserver_auth::authz;
use apiserver_history::flags::HistoryFlags;
use apiserver_model::egress::Egress;
use apiserver_request::audit;
use apiserver_rest::bootstrap::control_plane::EndpointReconciler;
use apiserver_storage::cache::encodings;
use apiserver_storage::store;
use clap::{Arg, ArgAction, ArgMatches, CommandFactory as _, FromArgMatches as _, Parser};
use daemon::emulation::Emulation;
use daemon::flags::BooleanArg as _;
use daemon::gates::Gates;
use features::Features;
use gosyntax::duration::parse as duration;
use ipnet::IpNet;

use crate::etcd_overrides::EtcdOverrides;
use crate::runtime_config::{self, GENERIC_WORKLOAD, serves_workloads};
use crate::{browser_headers, endpoint_reconciler, etcd_overrides, peers, serving_tls, upstream_flags};

const MAX_STREAMS: u32 = 250;
const ADDRESS_TYPES: [&str; 5] = ["InternalIP", "Hostname", "InternalDNS", "ExternalDNS", "ExternalIP"];

/// The Kubernetes API server
#[derive(Clone, Debug, Parser)]
#[command(name = "kube-apiserver", version = daemon::build_info::version(), args_override_self = true)]
#[command(args = upstream_flags::args())]
pub struct Flags {
    #[command(flatten)]
    pub log: daemon::LogArgs,
    /// Comma-separated list of etcd servers (scheme://ip:port, or unix://PATH)
    #[arg(long, required = true, value_delimiter = ',')]
    pub etcd_servers: Vec<String>,
    /// CA file used to verify the etcd servers' certificates
    #[arg(long)]
    pub etcd_cafile: Option<PathBuf>,
    /// Client certificate file for connections to etcd
    #[arg(long, requires = "etcd_keyfile")]
    pub etcd_certfile: Option<PathBuf>,
    /// Private key file for --etcd-certfile
    #[arg(long, requires = "etcd_certfile")]
    pub etcd_keyfile: Option<PathBuf>,
    /// Prefix of all keys in etcd
    #[arg(long, default_value = "/registry")]
    pub etcd_prefix: String,
    /// Interval between etcd compactions; 0 disables compaction by the API server
    #[arg(long, default_value = "5m", value_parser = duration)]
    pub etcd_compaction_interval: Duration,
    /// CA file used to verify client certificates. A certificate's common name is the user name, and its organizations
    /// are the groups
    #[arg(long)]
    pub client_ca_file: PathBuf,
    #[command(flatten)]
    pub tls: serving_tls::Flags,
    /// Port on which to serve HTTPS
    #[arg(long, default_value_t = 6443)]
    pub secure_port: u16,
    /// IP address on which to listen for --secure-port
    #[arg(long, default_value = "0.0.0.0")]
    pub bind_address: IpAddr,
    /// IP address at which the cluster reaches this API server. Defaults to --bind-address, or to the address of the
    /// default route's interface if --bind-address is unspecified or loopback
    #[arg(long)]
    pub advertise_address: Option<IpAddr>,
    /// Host name, with optional port, in the JWKS URL of ServiceAccount issuer discovery. Defaults to
    /// --advertise-address
    #[arg(long)]
    pub external_hostname: Option<http::uri::Authority>,
    /// Maximum number of concurrent streams per HTTP/2 connection; 0 uses the default
    #[arg(long, default_value_t = MAX_STREAMS)]
    pub http2_max_streams_per_connection: u32,
    /// Probability (0 to 0.02) that an HTTP/2 request triggers a GOAWAY, so that clients reconnect and spread across
    /// API servers
    #[arg(long, default_value_t = 0.0)]
    pub goaway_chance: f64,
    /// Client certificate file for connections to kubelets
    #[arg(long, requires = "kubelet_client_key")]
    pub kubelet_client_certificate: Option<PathBuf>,
    /// Private key file for --kubelet-client-certificate
    #[arg(long, requires = "kubelet_client_certificate")]
    pub kubelet_client_key: Option<PathBuf>,
    /// Node address types to use for connections to kubelets, in order of preference
    #[arg(long, value_delimiter = ',', default_values = ADDRESS_TYPES, value_parser = ADDRESS_TYPES)]
    pub kubelet_preferred_address_types: Vec<String>,
    /// CA file used to verify kubelet serving certificates. Defaults to --client-ca-file
    #[arg(long)]
    pub kubelet_certificate_authority: Option<PathBuf>,
    /// Client certificate file for connections to aggregated API servers
    #[arg(long, requires = "proxy_client_key_file")]
    pub proxy_client_cert_file: Option<PathBuf>,
    /// Private key file for --proxy-client-cert-file
    #[arg(long, requires = "proxy_client_cert_file")]
    pub proxy_client_key_file: Option<PathBuf>,
    #[command(flatten)]
    pub front_proxies: request_header::Flags,
    #[command(flatten)]
    pub accounts: service_account::Flags,
    /// CIDR from which Service ClusterIPs are allocated. For dual-stack, list one per IP family, primary family first
    #[arg(long, default_value = "10.96.0.0/12", value_delimiter = ',')]
    pub service_cluster_ip_range: Vec<IpNet>,
    /// Port range for NodePort Services, inclusive at both ends
    #[arg(long, default_value = "30000-32767", value_parser = port_range)]
    pub service_node_port_range: (u16, u16),
    #[command(flatten)]
    pub authentication: authn::Flags,
    #[command(flatten)]
    pub authorization: authz::Flags,
    #[command(flatten)]
    pub audit: audit::Flags,
    /// EncryptionConfiguration file that sets which resources are encrypted in etcd, and with which keys
    #[arg(long)]
    pub encryption_provider_config: Option<PathBuf>,
    /// Reload --encryption-provider-config when the file changes
    #[arg(long, default_value_t = false, boolean())]
    pub encryption_provider_config_automatic_reload: bool,
    #[command(flatten)]
    pub admission: AdmissionFlags,
    /// Feature gates as comma-separated NAME=true|false pairs. GenericWorkload=true lets pods belong to PodGroups
    #[arg(long, default_value = "", value_parser = feature_gates)]
    pub feature_gates: Gates,
    /// API versions to enable or disable. resource.k8s.io/v1beta2 and scheduling.k8s.io/v1alpha2 can be enabled. The
    /// latter (Workloads and PodGroups) requires the GenericWorkload feature gate. Versions and resources of the apps,
    /// autoscaling and batch groups can be disabled while they have no objects
    #[arg(long, value_delimiter = ',')]
    pub runtime_config: Vec<String>,
    /// Allow privileged containers
    #[arg(long, default_value_t = false, boolean())]
    pub allow_privileged: bool,
    /// How long Events are retained
    #[arg(long, default_value = "1h", value_parser = duration)]
    pub event_ttl: Duration,
    /// Added to --max-mutating-requests-inflight to give the total concurrency limit of API Priority and Fairness
    #[arg(long, default_value_t = 400)]
    pub max_requests_inflight: usize,
    /// Added to --max-requests-inflight to give the total concurrency limit of API Priority and Fairness
    #[arg(long, default_value_t = 200)]
    pub max_mutating_requests_inflight: usize,
    /// Resident memory in MiB above which list requests are rejected with HTTP 429; large writes are rejected slightly
    /// above it. Defaults to 90% of the cgroup memory limit, if there is one
    #[arg(long, value_name = "MIB")]
    pub memory_ceiling_mib: Option<u64>,
    /// If false, lists with resourceVersion=0 honor their limit, as upstream's do. The watch cache is always used
    #[arg(long, default_value_t = true, boolean())]
    pub(crate) watch_cache: bool,
    /// Memory in MiB for watch cache copies of objects in protobuf and in other API versions. Objects that do not fit
    /// are encoded for each request
    #[arg(long, value_name = "MIB", default_value_t = encodings::DEFAULT_BUDGET_MIB)]
    pub watch_cache_encodings_mib: u32,
    /// Timeout for requests other than watches and streams
    #[arg(long, default_value = "1m", value_parser = duration)]
    pub request_timeout: Duration,
    /// Minimum timeout of a watch that does not set timeoutSeconds. The actual timeout is up to twice this value
    #[arg(long, value_name = "SECONDS", default_value = "1800")]
    pub min_request_timeout: std::num::NonZeroU32,
    /// How long to keep serving after SIGTERM while /readyz fails, so that load balancers can remove this server
    #[arg(long, default_value = "0", value_parser = duration)]
    pub shutdown_delay_duration: Duration,
    /// How long to wait for in-flight requests at shutdown
    #[arg(long, default_value = "20s", value_parser = duration)]
    pub shutdown_grace_period: Duration,
    #[command(flatten)]
    emulation: Emulation,
    #[command(flatten)]
    endpoint_reconciler: endpoint_reconciler::Flags,
    #[command(flatten)]
    etcd_overrides: etcd_overrides::Flags,
    /// EgressSelectorConfiguration file that routes outgoing connections through Konnectivity or HTTP CONNECT proxies
    #[arg(long)]
    pub egress_selector_config_file: Option<PathBuf>,
    /// TracingConfiguration file that enables OpenTelemetry tracing
    #[arg(long)]
    pub tracing_config_file: Option<PathBuf>,
    /// Timeout of the etcd health check. Liveness and readiness share one check, which uses the longer timeout
    #[arg(long, default_value = "2s", value_parser = duration)]
    pub etcd_healthcheck_timeout: Duration,
    /// Timeout of the etcd readiness check; see --etcd-healthcheck-timeout
    #[arg(long, default_value = "2s", value_parser = duration)]
    pub etcd_readycheck_timeout: Duration,
    /// How long after startup /livez ignores unfinished startup steps
    #[arg(long, default_value = "0", value_parser = duration)]
    pub livez_grace_period: Duration,
    /// Bind --secure-port with SO_REUSEPORT, so that several API servers can share it
    #[arg(long, default_value_t = false, boolean())]
    pub permit_port_sharing: bool,
    /// Validate the flags and configuration files, then exit
    #[arg(long)]
    pub validate_only: bool,
    /// Keep listening while in-flight requests drain at shutdown, and reject new ones with HTTP 429 and Retry-After
    #[arg(long, default_value_t = false, boolean())]
    pub shutdown_send_retry_after: bool,
    #[command(flatten)]
    pub(crate) browser_headers: browser_headers::Flags,
    #[command(flatten)]
    pub history: HistoryFlags,
    #[command(flatten)]
    pub(crate) peers: peers::Flags,
    /// Every flag as it was given, or its default, for `/flagz`. Secrets are in files, never in flags.
    #[arg(skip)]
    pub(crate) texts: BTreeMap<String, String>,
}

/// The validated configuration from which a server is built.
#[derive(Clone, Debug)]
pub struct Config {
    /// The command line, for the settings that are used as they were given.
    pub flags: Flags,
    pub store: store::Config,
    pub bind: SocketAddr,
    pub advertise: IpAddr,
    /// The server's external host and port, as they appear in a URL.
    pub external: String,
    pub max_streams: u32,
    pub front_proxies: Option<request_header::Rules>,
    /// One range per IP family, the primary one first.
    pub service_ranges: Vec<IpNet>,
    /// The GenericWorkload gate, which lets pods name a PodGroup. `serves_workloads` enables the Workload and PodGroup
    /// kinds.
    pub generic_workload: bool,
    pub serves_workloads: bool,
    /// The emulated version and the feature gates.
    pub features: Features,
    /// The resources that `--runtime-config` adds, other than Workloads and PodGroups.
    pub(crate) beta_resources: Vec<Resource>,
    /// The default resources that `--runtime-config` turns off.
    pub(crate) disabled_resources: Vec<Resource>,
    pub(crate) endpoint_reconciler: EndpointReconciler,
    pub(crate) etcd_overrides: EtcdOverrides,
    pub(crate) etcd_check_timeout: Duration,
}

impl Config {
    pub(crate) fn egress(&self, metrics: &daemon::metrics::Metrics) -> anyhow::Result<Egress> {
        let Some(file) = &self.flags.egress_selector_config_file else { return Ok(Egress::default()) };
        Egress::load(file, metrics).context("failed to load --egress-selector-config-file")
    }
}

impl Flags {
    /// Parses a command line and keeps the text of each flag. Exits the process if it is invalid.
    pub fn read(args: impl IntoIterator<Item: Into<OsString> + Clone>) -> Self {
        let args = daemon::empty_flags::remove(&Self::command(), args.into_iter().map(Into::into).collect());
        let matches = Self::command().get_matches_from(args);
        let flags = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        let named = |arg: &Arg| Some((arg.get_long()?.to_owned(), flag_value_text(arg, &matches)));
        Self { texts: Self::command().get_arguments().filter_map(named).collect(), ..flags }
    }

    /// Validates the flags and returns the configuration of the server.
    ///
    /// # Errors
    /// Fails if a flag is invalid or conflicts with another, or if the admission configuration cannot be loaded.
    pub fn validate(mut self) -> anyhow::Result<Config> {
        self.peers.validate(&self.feature_gates)?;
        let endpoint_reconciler = self.endpoint_reconciler.reconciler();
        let features = self.feature_gates.features(self.emulation.version());
        let beta_resources = runtime_config::beta_resources(self.runtime_config.iter().map(String::as_str), features);
        let disabled_resources = runtime_config::disabled_resources(self.runtime_config.iter().map(String::as_str));
        let etcd_overrides = EtcdOverrides::new(
            &self.etcd_overrides.etcd_servers_overrides.join(","),
            self.etcd_cafile.clone(),
            self.etcd_certfile.clone().zip(self.etcd_keyfile.clone()),
        )?;
        self.authorization.validate()?;
        let store = self.store_config()?;
        let generic_workload = self.feature_gates.is_on(GENERIC_WORKLOAD);
        let serves_workloads = serves_workloads(&self.runtime_config, generic_workload)?;
        let advertise = self.resolve_advertise_address()?;
        let is_endpoint = endpoint_reconciler != EndpointReconciler::None;
        let service_ranges = service_ranges(&self.service_cluster_ip_range, advertise, is_endpoint)?;
        ensure!(self.max_requests_inflight > 0, "--max-requests-inflight must be positive");
        ensure!(self.max_mutating_requests_inflight > 0, "--max-mutating-requests-inflight must be positive");
        ensure!(self.request_timeout > Duration::ZERO, "--request-timeout must be positive");
        ensure!((0.0..=0.02).contains(&self.goaway_chance), "--goaway-chance must be between 0 and 0.02");
        let external = match &self.external_hostname {
            Some(name) => format!("{}:{}", name.host(), name.port_u16().unwrap_or(self.secure_port)),
            None => SocketAddr::new(advertise, self.secure_port).to_string(),
        };
        let or_default = |timeout: Duration| if timeout.is_zero() { Duration::from_secs(2) } else { timeout };
        let front_proxies = self.front_proxies.clone().validate()?;
        self.admission = self.admission.validated()?;
        Ok(Config {
            store,
            bind: SocketAddr::new(self.bind_address, self.secure_port),
            advertise,
            external,
            max_streams: Some(self.http2_max_streams_per_connection).filter(|most| *most > 0).unwrap_or(MAX_STREAMS),
            front_proxies,
            service_ranges,
            generic_workload,
            serves_workloads,
            features,
            beta_resources,
            disabled_resources,
            endpoint_reconciler,
            etcd_overrides,
            etcd_check_timeout: or_default(self.etcd_healthcheck_timeout).max(or_default(self.etcd_readycheck_timeout)),
            flags: self,
        })
    }

    /// Returns the address to advertise. Service endpoints may not be loopback addresses, so one is used only as a last
    /// resort.
    fn resolve_advertise_address(&self) -> anyhow::Result<IpAddr> {
        let bound = self.bind_address;
        let routed = || daemon::flags::own_address(self.service_cluster_ip_range[0].addr().is_ipv6(), None);
        match self.advertise_address {
            Some(address) if !address.is_unspecified() => Ok(address),
            _ if bound.is_unspecified() => {
                routed().context("cannot detect this host's address: set --advertise-address")
            }
            _ if bound.is_loopback() => Ok(routed().unwrap_or(bound)),
            _ => Ok(bound),
        }
    }

    fn store_config(&self) -> anyhow::Result<store::Config> {
        let uses_tls = |server: &String| server.starts_with("https://") || server.starts_with("unixs://");
        let secure = self.etcd_servers.iter().any(uses_tls);
        for server in &self.etcd_servers {
            ensure!(
                matches!(server.split_once("://"), Some(("http" | "https" | "unix" | "unixs", _))),
                "--etcd-servers: {server:?} must begin with http://, https://, unix:// or unixs://"
            );
            ensure!(secure == uses_tls(server), "--etcd-servers must not mix servers with and without TLS");
        }
        ensure!(!secure || self.etcd_cafile.is_some(), "--etcd-cafile is required for https:// etcd servers");
        ensure!(!self.etcd_prefix.trim_matches('/').is_empty(), "--etcd-prefix must not be empty");
        Ok(store::Config {
            servers: self.etcd_servers.clone(),
            prefix: self.etcd_prefix.clone(),
            ca: self.etcd_cafile.clone().filter(|_| secure),
            identity: self.etcd_certfile.clone().zip(self.etcd_keyfile.clone()).filter(|_| secure),
            encryption: self.encryption_provider_config.clone(),
            follows_encryption: self.encryption_provider_config_automatic_reload,
        })
    }
}

/// Returns a flag's value for `/flagz`. Lists are in brackets, as in upstream.
fn flag_value_text(arg: &Arg, matches: &ArgMatches) -> String {
    let values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
    let text = values.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(",");
    if matches!(arg.get_action(), ArgAction::Append) { format!("[{text}]") } else { text }
}

fn service_ranges(given: &[IpNet], advertise: IpAddr, is_endpoint: bool) -> anyhow::Result<Vec<IpNet>> {
    const FLAG: &str = "--service-cluster-ip-range";
    let of_version_4: Vec<bool> = given.iter().map(|range| range.addr().is_ipv4()).collect();
    ensure!(
        matches!(of_version_4[..], [_] | [true, false] | [false, true]),
        "{FLAG} accepts one range, or one of each IP family"
    );
    let is_large = |range: &IpNet| range.prefix_len() + 2 <= range.max_prefix_len();
    ensure!(given.iter().all(is_large), "each range of {FLAG} must contain at least 4 addresses");
    // The advertised address is an endpoint of the `kubernetes` Service, which uses the first range.
    ensure!(
        !is_endpoint || of_version_4[0] == advertise.is_ipv4(),
        "the first range of {FLAG} must have the IP family of --advertise-address {advertise}"
    );
    Ok(given.iter().map(IpNet::trunc).collect())
}

fn feature_gates(text: &str) -> Result<Gates, String> {
    Gates::parse_kubernetes_gates(&text.replace("kube:", ""), &[GENERIC_WORKLOAD, peers::GATE])
}

fn port_range(text: &str) -> Result<(u16, u16), String> {
    let invalid = || format!("invalid port range {text:?}: expected FROM-TO or FROM+OFFSET, such as 30000-32767");
    let (from, to) = text.split_once(['-', '+']).ok_or_else(invalid)?;
    let (from, to): (u16, u16) = (from.parse().map_err(|_| invalid())?, to.parse().map_err(|_| invalid())?);
    let to = if text.contains('-') { to } else { from.checked_add(to).ok_or_else(invalid)? };
    if from == 0 || from > to { Err(invalid()) } else { Ok((from, to)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        let check = |text: &str, expected: Option<u64>| {
            assert_eq!(duration(text).ok(), expected.map(Duration::from_millis), "{text}");
        };
        check("0", Some(0));
        check("1.5h", Some(5_400_000));
        check("1h30m", Some(5_400_000));
        check("500ms", Some(500));
        check("5", None);
        check("", None);
        check("5x", None);
    }

    #[test]
    fn flags_that_make_no_sense_are_refused() {
        let check = |extra: &[&str], expected: &str| {
            let base = [
                "kube-apiserver",
                "--etcd-servers=http://127.0.0.1:2379",
                "--client-ca-file=/dev/null",
                "--tls-cert-file=/dev/null",
                "--tls-private-key-file=/dev/null",
                "--kubelet-client-certificate=/dev/null",
                "--kubelet-client-key=/dev/null",
                "--service-account-issuer=x",
                "--service-account-key-file=/dev/null",
                "--service-account-signing-key-file=/dev/null",
            ];
            let line = Flags::try_parse_from(base.iter().chain(extra)).map_err(|e| e.to_string());
            let message = line.and_then(|line| line.validate().map(drop).map_err(|e| e.to_string()));
            let got = message.err().unwrap_or_default();
            assert!(got.contains(expected), "{extra:?}: {got}");
        };
        check(&["--authorization-mode=ABAC", "--advertise-address=10.0.0.1"], "must be set together");
        check(&["--enable-logs-handler"], "/var/log is not served");
        check(&["--service-account-signing-endpoint=@signer"], "cannot be used with");
        check(&["--cors-allowed-origins=example.com"], "must anchor");
        check(&["--strict-transport-security-directives=max-age=x"], "max-age=SECONDS");
        check(&["--disable-admission-plugins=Typo"], "unknown admission plugin");
        let [on, off] = ["--enable-admission-plugins=JobValidation", "--disable-admission-plugins=JobValidation"];
        check(&["--advertise-address=10.0.0.1", on, off], "JobValidation is in --enable-admission-plugins and");
        check(&["--advertise-address=10.0.0.1", "--goaway-chance=0.5"], "between 0 and 0.02");
        check(&["--service-account-max-token-expiration=1m"], "between 1 hour");
        for (ranges, expected) in [
            ("10.0.0.0/31", "at least 4 addresses"),
            ("10.0.0.0/16,10.1.0.0/16", "one of each IP family"),
            ("fd00::/112,10.0.0.0/16", "--advertise-address 10.0.0.1"),
        ] {
            check(&["--advertise-address=10.0.0.1", &format!("--service-cluster-ip-range={ranges}")], expected);
        }
        check(&["--service-node-port-range=5"], "invalid port range");
        assert_eq!(["30000+100", "65535+1"].map(|text| port_range(text).ok()), [Some((30_000, 30_100)), None]);
        check(&["--feature-gates=kube:WatchList=false"], "always enabled");
        check(&["--advertise-address=10.0.0.1", "--enable-admission-plugins=AlwaysDeny"], "is not implemented");
        check(&["--apiserver-count=0"], "should be a positive number");
        check(&["--etcd-servers-overrides=/events#http://a,/pods#http://b"], "in one etcd cluster");
        check(&["--advertise-address=10.0.0.1", "--requestheader-client-ca-file=/dev/null"], "username-headers");
        check(&["--advertise-address=10.0.0.1", "--etcd-prefix=/"], "--etcd-prefix");
    }
}
