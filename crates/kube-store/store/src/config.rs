//! Flags and configuration file, under etcd's names, checked before anything is opened.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, Subcommand};
use daemon::LogArgs;
use daemon::flags::BooleanArg as _;
use daemon::telemetry::Output;
use daemon::tls_policy::Policy;
use gosyntax::duration::parse as duration;
use raftlog::Wal;
use serde::Deserialize;
use url::Url;

use crate::peer_cert::PeerCertPolicy;
use crate::server::ConnectionOptions;
use crate::token;

mod cluster;
mod environment;
mod file;
mod tls;
mod unsupported;

pub use environment::{unrecognized_variables, with_environment};
pub use tls::Tls;
use tls::TlsSection;
pub use unsupported::check_environment;

/// The etcd version that kube-store reports. Clients use it to detect which features are supported.
pub(crate) const ETCD_VERSION: &str = "3.6.6";
/// The reported cluster version. As in etcd, its patch number is 0, because all patch releases are compatible.
pub(crate) const CLUSTER_VERSION: &str = "3.6.0";
/// How far a gRPC message may exceed `--max-request-bytes`.
pub(crate) const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
const DEFAULT_SNAPSHOT_COUNT: u64 = 10_000;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
const DEFAULT_CATCHUP_ENTRIES: u64 = 5_000;
const CORRUPT_CHECK_GATE: &str = "InitialCorruptCheck";
const LOG_LEVELS: [&str; 6] = ["debug", "info", "warn", "error", "panic", "fatal"];
const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";
const DEFAULT_PEER_URL: &str = "http://localhost:2380";
/// The upper limit of `--max-request-bytes`.
pub(crate) const MAX_REQUEST_BYTES: usize = 64 << 20;

/// Raft-replicated key-value store that serves the etcd v3 API
#[derive(Debug, Clone, Parser)]
#[command(name = "kube-store", version = daemon::build_info::version(), args_override_self = true)]
pub struct Flags {
    /// YAML configuration file in etcd's format. If set, flags for settings that the file supports are ignored
    #[arg(long, value_name = "FILE")]
    pub config_file: Option<PathBuf>,
    #[command(flatten)]
    pub settings: Settings,
    #[command(flatten)]
    pub log: LogArgs,
    #[command(subcommand)]
    pub command: Option<Command>,
}

#[derive(Debug, Clone, Subcommand)]
pub enum Command {
    /// Restore a snapshot into a new data directory. Set the member's name and URLs with flags
    /// placed before `restore`
    Restore {
        /// Snapshot file saved with `etcdctl snapshot save` from kube-store or etcd
        snapshot: PathBuf,
        /// Ignore snapshot integrity hash value (required if copied from data directory)
        #[arg(long, default_value_t = false, boolean())]
        skip_hash_check: bool,
        /// Increase the restored revision by this amount, so that clients do not see the revision go backwards
        #[arg(long, default_value_t = 0, requires = "mark_compacted", value_parser = clap::value_parser!(i64).range(0..1 << 60))]
        bump_revision: i64,
        /// Mark the bumped revision as compacted, which forces watchers to relist
        #[arg(long, default_value_t = false, boolean(), requires_if("true", "bump_revision"))]
        mark_compacted: bool,
    },
}

/// Settings from flags or the configuration file. File keys are the flag names; as in etcd, TLS files
/// go under `client-transport-security` and `peer-transport-security`.
#[derive(Debug, Clone, Parser, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Settings {
    /// Human-readable name for this member
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Path to the data directory (default `<name>.etcd`)
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Path to the write-ahead log (WAL) directory (default `<data-dir>/member/wal`)
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
    /// URLs to listen on for client requests
    #[arg(long, default_value = DEFAULT_CLIENT_URL)]
    pub listen_client_urls: String,
    /// Client URLs that this member advertises. Required if --listen-client-urls is not the default
    #[arg(long)]
    pub advertise_client_urls: Option<String>,
    /// URLs to serve /metrics and /health on
    #[arg(long, default_value = "")]
    pub listen_metrics_urls: String,
    /// Peer URLs that this member advertises to the rest of the cluster
    #[arg(long, default_value = DEFAULT_PEER_URL)]
    pub initial_advertise_peer_urls: String,
    /// URLs to listen on for peer traffic from other members
    #[arg(long, default_value = DEFAULT_PEER_URL)]
    pub listen_peer_urls: String,
    /// Initial cluster members and their peer URLs, as name=url,name=url (default: only this member)
    #[arg(long, default_value = "")]
    pub initial_cluster: String,
    /// Initial cluster state: `new` to bootstrap a cluster, or `existing` to join one
    #[arg(long, default_value = "new")]
    pub initial_cluster_state: String,
    /// Recover from permanent quorum loss: keep this member's data and remove all other members. Stop them first
    #[arg(long, default_value_t = false, boolean())]
    pub force_new_cluster: bool,
    /// Raise the revision and compact all history before serving, so that revisions do not repeat if the data directory
    /// is an older copy. Every watcher must relist. All members must support this flag
    #[arg(long, default_value_t = false, boolean())]
    pub bump_revision_on_start: bool,
    /// Interval between Raft heartbeats, in milliseconds
    #[arg(long, default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// Time without a heartbeat before a follower starts a leader election, in milliseconds
    #[arg(long, default_value_t = 1000)]
    pub election_timeout: u64,
    /// Use Raft pre-vote, so that a rejoining member does not disrupt the leader. Only true is supported
    #[arg(long, default_value_t = true, boolean())]
    pub pre_vote: bool,
    /// Reject membership changes that would cause quorum loss
    #[arg(long, default_value_t = true, boolean())]
    pub strict_reconfig_check: bool,
    /// Path to the peer TLS certificate, used as both server and client certificate between members
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub peer_cert_file: Option<PathBuf>,
    /// Path to the private key for --peer-cert-file
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub peer_key_file: Option<PathBuf>,
    /// Path to the CA certificate used to verify peer certificates
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Require peers to present a client certificate signed by the CA in --peer-trusted-ca-file
    #[arg(long, default_value_t = false, boolean())]
    #[serde(skip)]
    pub peer_client_cert_auth: bool,
    /// Path to the certificate revocation list (CRL) for peer certificates
    #[arg(long, value_name = "FILE")]
    pub peer_crl_file: Option<PathBuf>,
    #[arg(skip)]
    peer_transport_security: Option<TlsSection>,
    /// Bootstrap token that gives clusters with the same peer URLs different cluster IDs
    #[arg(long, default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// Path to the TLS serving certificate for client connections
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub cert_file: Option<PathBuf>,
    /// Path to the private key for --cert-file
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub key_file: Option<PathBuf>,
    /// Path to the CA certificate used to verify client certificates
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub trusted_ca_file: Option<PathBuf>,
    /// Require a client certificate signed by the trusted CA
    #[arg(long, default_value_t = false, boolean())]
    #[serde(skip)]
    pub client_cert_auth: bool,
    /// Path to the certificate revocation list (CRL) for client certificates
    #[arg(long, value_name = "FILE")]
    pub client_crl_file: Option<PathBuf>,
    #[arg(skip)]
    client_transport_security: Option<TlsSection>,
    /// Minimum TLS version for client and peer connections: TLS1.2 or TLS1.3
    #[arg(long, default_value = "TLS1.2")]
    pub tls_min_version: String,
    /// Maximum TLS version for client and peer connections: TLS1.2 or TLS1.3 (default: no maximum)
    #[arg(long, default_value = "")]
    pub tls_max_version: String,
    /// Comma-separated list of allowed TLS 1.2 cipher suites, using Go's names (default: all supported suites)
    #[arg(long, default_value = "")]
    #[serde(deserialize_with = "file::deserialize_list")]
    pub cipher_suites: String,
    /// Common name (CN) that peer client certificates must have
    #[arg(long, value_name = "NAME")]
    #[serde(skip)]
    pub peer_cert_allowed_cn: Option<String>,
    /// Maximum number of concurrent gRPC streams (requests and watch streams) per client connection
    #[arg(long, default_value_t = 100_000)]
    pub max_concurrent_streams: u32,
    /// Idle time after which the server sends a keepalive ping to a client; 0 disables pings
    #[arg(long, default_value = "30s")]
    #[serde(deserialize_with = "file::deserialize_duration")]
    pub grpc_keepalive_interval: String,
    /// Time to wait for a reply to a keepalive ping before closing the connection
    #[arg(long, default_value = "20s")]
    #[serde(deserialize_with = "file::deserialize_duration")]
    pub grpc_keepalive_timeout: String,
    /// Automatic compaction mode: `periodic` retains history by age, `revision` by number of revisions
    #[arg(long, default_value = "periodic")]
    pub auto_compaction_mode: String,
    /// History that automatic compaction keeps: a duration or hours (periodic mode), or a revision count; 0 disables it
    #[arg(long, default_value = "0")]
    pub auto_compaction_retention: String,
    /// Database size in bytes above which the NOSPACE alarm is raised; 0 means 2 GiB, a negative value no limit
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub quota_backend_bytes: i64,
    /// Maximum number of operations permitted in a transaction
    #[arg(long, default_value_t = 128)]
    pub max_txn_ops: usize,
    /// Maximum client request size in bytes the server will accept
    #[arg(long, default_value_t = 3 << 19)]
    pub max_request_bytes: usize,
    /// Number of committed Raft entries that triggers a checkpoint to disk. So do 8 times as many changed records
    #[arg(long, default_value_t = DEFAULT_SNAPSHOT_COUNT)]
    pub snapshot_count: u64,
    /// Number of applied Raft entries kept for slow followers; up to 100 times as many for a recently active one
    #[arg(long, alias = "experimental-snapshot-catchup-entries", default_value_t = DEFAULT_CATCHUP_ENTRIES)]
    #[serde(alias = "experimental-snapshot-catchup-entries")]
    pub snapshot_catchup_entries: u64,
    /// Interval of periodic watch progress notifications
    #[arg(long, alias = "experimental-watch-progress-notify-interval", default_value = "10m")]
    #[serde(alias = "experimental-watch-progress-notify-interval", deserialize_with = "file::deserialize_duration")]
    pub watch_progress_notify_interval: String,
    /// Type of authentication token to issue: `simple`, or `jwt` with options, such as
    /// `jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=10m`
    #[arg(long, default_value = "simple")]
    pub auth_token: String,
    /// Time in seconds after which an unused simple authentication token expires
    #[arg(long, default_value_t = 300)]
    pub auth_token_ttl: u64,
    /// Do not verify that the SANs in a peer's client certificate match the address it connects from
    #[arg(long, default_value_t = false, boolean())]
    pub experimental_peer_skip_client_san_verification: bool,
    /// Check for data corruption by comparing hashes with other members before serving clients
    #[arg(long, default_value_t = false, boolean())]
    pub experimental_initial_corrupt_check: bool,
    /// Feature gates, as name=true or name=false. `InitialCorruptCheck` equals --experimental-initial-corrupt-check
    #[arg(long, default_value = "")]
    pub feature_gates: String,
    /// Cost of hashing passwords with bcrypt, between 4 and 31
    #[arg(long, default_value_t = 10)]
    pub bcrypt_cost: u32,
    /// Log level: debug, info, warn, error, panic or fatal. A non-zero --v takes precedence
    #[arg(long, default_value = "info")]
    pub log_level: String,
    /// Enable debug logging, the same as `--log-level=debug`
    #[arg(long, default_value_t = false, boolean())]
    pub debug: bool,
    /// Comma-separated log destinations: stdout, stderr, or default (stderr)
    #[arg(long, default_value = "default")]
    #[serde(deserialize_with = "file::deserialize_list")]
    pub log_outputs: String,
    /// Accepted for etcd compatibility: zap or capnslog. Has no effect on the log format
    #[arg(long, default_value = "zap")]
    pub logger: String,
    /// Accepted for etcd compatibility and ignored: only the latest checkpoint is kept
    #[arg(long, default_value_t = 5)]
    pub max_snapshots: u32,
    /// Accepted for etcd compatibility and ignored: obsolete WAL files are reused or removed automatically
    #[arg(long, default_value_t = 5)]
    pub max_wals: u32,
    /// Accepted for etcd compatibility and must be false: the etcd v2 API is not supported
    #[arg(long, default_value_t = false, boolean())]
    pub enable_v2: bool,
    /// Accepted for etcd compatibility and must be false: Go pprof profiling is not supported
    #[arg(long, default_value_t = false, boolean())]
    pub enable_pprof: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings::parse_from(["kube-store"])
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compaction {
    Off,
    Periodic(Duration),
    Revisions(i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint {
    pub address: SocketAddr,
    pub tls: bool,
}

/// The validated configuration.
#[derive(Debug, Clone)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    pub wal_dir: PathBuf,
    pub clients: Vec<Endpoint>,
    pub peers: Vec<Endpoint>,
    pub peer_tls: Option<Tls>,
    /// The names and peer URLs of all members, including this one. May be empty if this member already has a WAL.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// Whether this member joins an existing cluster (`--initial-cluster-state=existing`).
    pub joins: bool,
    /// Removes all other members from the cluster at startup.
    pub force_new_cluster: bool,
    pub bump_revision_on_start: bool,
    pub tick: Duration,
    pub election_ticks: usize,
    pub strict_reconfig_check: bool,
    pub metrics: Vec<Endpoint>,
    pub advertise_client_urls: Vec<String>,
    pub advertise_peer_urls: Vec<String>,
    pub cluster_token: String,
    pub tls: Option<Tls>,
    pub tls_policy: Policy,
    pub peer_cert_policy: PeerCertPolicy,
    pub connection_options: ConnectionOptions,
    pub compaction: Compaction,
    pub quota_bytes: u64,
    pub max_txn_ops: usize,
    pub max_request_bytes: usize,
    pub snapshot_count: u64,
    pub catchup_entries: u64,
    pub progress_interval: Duration,
    pub tokens: token::Config,
    pub bcrypt_cost: u32,
    pub initial_corrupt_check: bool,
    pub log_level: String,
    pub log_output: Output,
}

impl Config {
    pub(crate) fn election_timeout(&self) -> Duration {
        self.tick * u32::try_from(self.election_ticks).unwrap_or(u32::MAX)
    }
}

impl Flags {
    pub fn validate(self) -> Result<Config> {
        match &self.config_file {
            None => self.settings.validate(),
            Some(path) => {
                let name = || format!("cannot load --config-file {}", path.display());
                file::read(path).and_then(Settings::validate).with_context(name)
            }
        }
    }
}

impl Settings {
    fn validate(self) -> Result<Config> {
        ensure!(!self.name.is_empty(), "--name must not be empty");
        let tls = tls::for_client_port(&self)?;
        let peer_tls = tls::for_peer_port(&self)?;
        let peers = parse_endpoints("listen-peer-urls", &self.listen_peer_urls, peer_tls.is_some(), "peer-")?;
        let (tick, election_ticks) = self.tick_settings()?;
        let advertise_peer_urls = parse_urls("initial-advertise-peer-urls", &self.initial_advertise_peer_urls)?;
        let data_dir = self.data_dir.clone().unwrap_or_else(|| PathBuf::from(format!("{}.etcd", self.name)));
        let wal_dir = self.wal_dir.clone().unwrap_or_else(|| data_dir.join("member/wal"));
        let initial_cluster = match cluster::initial(&self.name, &self.initial_cluster, &advertise_peer_urls) {
            // `--initial-cluster` is irrelevant once the member has a WAL.
            Err(_) if Wal::exists(&wal_dir)? => Vec::new(),
            members => members?,
        };
        let joins = match self.initial_cluster_state.as_str() {
            "new" => false,
            "existing" => true,
            other => bail!("--initial-cluster-state={other} must be new or existing"),
        };
        let clients = parse_endpoints("listen-client-urls", &self.listen_client_urls, tls.is_some(), "")?;
        ensure!(!clients.is_empty(), "--listen-client-urls must contain at least one URL");
        // Without this check, the member would advertise the default URL although it does not listen on it.
        let known = self.advertise_client_urls.is_some() || self.listen_client_urls == DEFAULT_CLIENT_URL;
        ensure!(known, "--advertise-client-urls is required when --listen-client-urls is set explicitly");
        let advertised = self.advertise_client_urls.as_deref().unwrap_or(DEFAULT_CLIENT_URL);
        self.check_unsupported()?;
        ensure!(self.pre_vote, "--pre-vote=false is not supported: Raft pre-vote is always enabled");
        ensure!(self.max_txn_ops > 0, "--max-txn-ops must be at least 1");
        let in_range = (1..=MAX_REQUEST_BYTES).contains(&self.max_request_bytes);
        ensure!(in_range, "--max-request-bytes must be between 1 and {MAX_REQUEST_BYTES}");
        ensure!((4..=31).contains(&self.bcrypt_cost), "--bcrypt-cost must be between 4 and 31");
        Ok(Config {
            data_dir,
            wal_dir,
            metrics: parse_endpoints("listen-metrics-urls", &self.listen_metrics_urls, tls.is_some(), "")?,
            advertise_client_urls: parse_urls("advertise-client-urls", advertised)?,
            peers,
            peer_tls,
            initial_cluster,
            joins,
            force_new_cluster: self.force_new_cluster,
            bump_revision_on_start: self.bump_revision_on_start,
            tick,
            election_ticks,
            strict_reconfig_check: self.strict_reconfig_check,
            advertise_peer_urls,
            compaction: self.compaction()?,
            progress_interval: self.progress_interval()?,
            tokens: token::Config::parse(&self.auth_token, Duration::from_secs(self.auth_token_ttl))?,
            bcrypt_cost: self.bcrypt_cost,
            initial_corrupt_check: self.experimental_initial_corrupt_check || self.is_enabled(CORRUPT_CHECK_GATE)?,
            clients,
            tls,
            tls_policy: tls::policy(&self)?,
            peer_cert_policy: PeerCertPolicy {
                allowed_cn: self.peer_cert_allowed_cn.as_deref().map(Into::into),
                skip_san_verification: self.experimental_peer_skip_client_san_verification,
            },
            connection_options: self.connection_options()?,
            quota_bytes: self.quota_bytes(),
            log_level: self.validated_log_level()?,
            log_output: self.log_output()?,
            name: self.name,
            cluster_token: self.initial_cluster_token,
            max_txn_ops: self.max_txn_ops,
            max_request_bytes: self.max_request_bytes,
            catchup_entries: self.snapshot_catchup_entries,
            snapshot_count: if self.snapshot_count == 0 { DEFAULT_SNAPSHOT_COUNT } else { self.snapshot_count },
        })
    }

    fn quota_bytes(&self) -> u64 {
        match self.quota_backend_bytes {
            ..0 => u64::MAX,
            0 => DEFAULT_QUOTA_BYTES,
            bytes => bytes.unsigned_abs(),
        }
    }

    fn progress_interval(&self) -> Result<Duration> {
        let interval = duration_flag("watch-progress-notify-interval", &self.watch_progress_notify_interval, "10m")?;
        Ok(if interval.is_zero() { PROGRESS_INTERVAL } else { interval })
    }

    fn validated_log_level(&self) -> Result<String> {
        let (level, known) = (&self.log_level, LOG_LEVELS.join(", "));
        ensure!(LOG_LEVELS.contains(&level.as_str()), "--log-level={level} must be one of {known}");
        Ok(if self.debug { "debug".to_owned() } else { level.clone() })
    }

    fn connection_options(&self) -> Result<ConnectionOptions> {
        ensure!(self.max_concurrent_streams > 0, "--max-concurrent-streams must be at least 1");
        let interval = duration_flag("grpc-keepalive-interval", &self.grpc_keepalive_interval, "30s")?;
        let keepalive_timeout = duration_flag("grpc-keepalive-timeout", &self.grpc_keepalive_timeout, "30s")?;
        ensure!(!keepalive_timeout.is_zero(), "--grpc-keepalive-timeout must be greater than 0");
        Ok(ConnectionOptions {
            max_streams: self.max_concurrent_streams,
            keepalive_interval: (!interval.is_zero()).then_some(interval),
            keepalive_timeout,
            ..ConnectionOptions::default()
        })
    }

    /// Returns the length of a Raft tick, which is one heartbeat interval, and the election timeout in ticks.
    fn tick_settings(&self) -> Result<(Duration, usize)> {
        let (heartbeat, election) = (self.heartbeat_interval, self.election_timeout);
        ensure!(heartbeat > 0, "--heartbeat-interval must be at least 1 (milliseconds)");
        ensure!(
            election >= 5 * heartbeat,
            "--election-timeout={election} should be at least as 5 times as --heartbeat-interval={heartbeat}"
        );
        ensure!(election <= 50_000, "--election-timeout={election} is too long, and should be less than 50000ms");
        let ticks = usize::try_from(election / heartbeat).context("--election-timeout is too long")?;
        Ok((Duration::from_millis(heartbeat), ticks))
    }

    /// Returns whether `feature` is enabled in `--feature-gates`. Any other gate is an error.
    fn is_enabled(&self, feature: &'static str) -> Result<bool> {
        let gates = daemon::gates::Gates::parse(&self.feature_gates, &[feature]);
        Ok(gates.map_err(|error| anyhow::anyhow!("--feature-gates: {error}"))?.is_on(feature))
    }

    fn compaction(&self) -> Result<Compaction> {
        let retention = if self.auto_compaction_retention.is_empty() { "0" } else { &self.auto_compaction_retention };
        let invalid =
            || format!("--auto-compaction-retention={retention} is invalid for mode {}", self.auto_compaction_mode);
        match self.auto_compaction_mode.as_str() {
            "" | "periodic" => {
                let hours = retention.parse::<u64>().ok().and_then(|h| h.checked_mul(3600)).map(Duration::from_secs);
                let keep = hours.or_else(|| duration(retention).ok()).with_context(invalid)?;
                Ok(if keep.is_zero() { Compaction::Off } else { Compaction::Periodic(keep) })
            }
            "revision" => match retention.parse::<i64>().ok().filter(|n| *n >= 0).with_context(invalid)? {
                0 => Ok(Compaction::Off),
                keep => Ok(Compaction::Revisions(keep)),
            },
            mode => bail!("--auto-compaction-mode={mode} must be periodic or revision"),
        }
    }
}

fn duration_flag(flag: &str, text: &str, example: &str) -> Result<Duration> {
    duration(text).ok().with_context(|| format!("--{flag}={text} is not a duration such as {example}"))
}

fn split_commas(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|url| !url.is_empty())
}

fn parse_url(flag: &str, text: &str) -> Result<Url> {
    let url = Url::parse(text).with_context(|| format!("--{flag}: {text} is not a valid URL"))?;
    ensure!(matches!(url.scheme(), "http" | "https"), "--{flag}: {text} must use http or https");
    ensure!(matches!(url.path(), "" | "/"), "--{flag}: {text} must not contain a path");
    ensure!(has_port(text), "--{flag}: {text} has no port");
    Ok(url)
}

/// Returns whether the URL has an explicit port. A parsed URL does not distinguish its scheme's default port from none.
pub(crate) fn has_port(url: &str) -> bool {
    let port = url.trim_end_matches('/').rsplit_once(':').map_or("", |(_, port)| port);
    port.parse::<u16>().is_ok()
}

fn parse_urls(flag: &str, text: &str) -> Result<Vec<String>> {
    let urls = split_commas(text).map(|url| parse_url(flag, url).map(|_| url.trim_end_matches('/').to_owned()));
    urls.collect()
}

fn parse_endpoints(flag: &str, text: &str, have_tls: bool, prefix: &str) -> Result<Vec<Endpoint>> {
    let mut all = Vec::new();
    for text in split_commas(text) {
        let url = parse_url(flag, text)?;
        let tls = url.scheme() == "https";
        ensure!(have_tls || !tls, "--{flag}: {text} needs --{prefix}cert-file and --{prefix}key-file");
        let port = url.port_or_known_default().expect("both schemes have one");
        let host = url.host_str().with_context(|| format!("--{flag}: {text} has no host"))?;
        let address = resolve(host, port).with_context(|| format!("--{flag}: cannot resolve {host}"))?;
        all.push(Endpoint { address, tls });
    }
    Ok(all)
}

/// Resolves a host to a single address, preferring IPv4. `localhost`, for example, has one address per IP family.
fn resolve(host: &str, port: u16) -> Result<SocketAddr> {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    (bare, port).to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6).context("the host name resolves to no address")
}

#[cfg(test)]
mod tests;
