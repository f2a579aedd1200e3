//! The fields of `KubeletConfiguration` that have an effect here, with upstream's defaults.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use daemon::tls_policy::Policy;
use k8s_openapi::api::core::v1::Taint;
use podsync::eviction;
use podsync::shutdown::Period;
use serde::{Deserialize, Serialize};

use crate::resource_managers::{MemoryPolicy, MemoryReservation, TopologyPolicy, TopologyScope};

#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct KubeletConfiguration {
    pub api_version: String,
    pub kind: String,
    pub address: IpAddr,
    pub port: u16,
    pub healthz_port: u16,
    pub healthz_bind_address: IpAddr,
    #[serde(rename = "clusterDNS")]
    pub cluster_dns: Vec<String>,
    pub cluster_domain: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub static_pod_path: Option<PathBuf>,
    pub cgroup_root: String,
    /// Used only if the runtime does not report its cgroup driver.
    pub cgroup_driver: Driver,
    #[serde(rename = "cgroupsPerQOS")]
    pub cgroups_per_qos: bool,
    pub enforce_node_allocatable: Vec<String>,
    pub container_runtime_endpoint: String,
    pub pod_logs_dir: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_cert_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_private_key_file: Option<PathBuf>,
    #[serde(rename = "serverTLSBootstrap")]
    pub server_tls_bootstrap: bool,
    pub authentication: Authentication,
    pub authorization: Authorization,
    pub max_pods: u32,
    /// Zero or less means no limit.
    pub pod_pids_limit: i64,
    pub seccomp_default: bool,
    pub protect_kernel_defaults: bool,
    #[serde(with = "go_duration")]
    pub node_status_update_frequency: Duration,
    #[serde(with = "go_duration")]
    pub node_status_report_frequency: Duration,
    pub node_lease_duration_seconds: i32,
    pub resolv_conf: PathBuf,
    pub kube_reserved: BTreeMap<String, String>,
    pub system_reserved: BTreeMap<String, String>,
    pub cpu_manager_policy: String,
    pub cpu_manager_policy_options: BTreeMap<String, String>,
    pub memory_manager_policy: MemoryPolicy,
    pub reserved_memory: Vec<MemoryReservation>,
    pub topology_manager_policy: TopologyPolicy,
    pub topology_manager_policy_options: BTreeMap<String, String>,
    pub topology_manager_scope: TopologyScope,
    #[serde(rename = "reservedSystemCPUs")]
    pub reserved_system_cpus: String,
    pub eviction_hard: BTreeMap<String, String>,
    pub eviction_soft: BTreeMap<String, String>,
    pub eviction_soft_grace_period: BTreeMap<String, String>,
    #[serde(with = "go_duration")]
    pub eviction_pressure_transition_period: Duration,
    pub eviction_max_pod_grace_period: i64,
    pub eviction_minimum_reclaim: BTreeMap<String, String>,
    #[serde(rename = "imageMinimumGCAge", with = "go_duration")]
    pub image_minimum_gc_age: Duration,
    #[serde(rename = "imageMaximumGCAge", with = "go_duration")]
    pub image_maximum_gc_age: Duration,
    #[serde(rename = "imageGCHighThresholdPercent")]
    pub image_gc_high_threshold_percent: u8,
    #[serde(rename = "imageGCLowThresholdPercent")]
    pub image_gc_low_threshold_percent: u8,
    #[serde(with = "go_duration")]
    pub shutdown_grace_period: Duration,
    #[serde(with = "go_duration")]
    pub shutdown_grace_period_critical_pods: Duration,
    pub shutdown_grace_period_by_pod_priority: Vec<Period>,
    pub fail_swap_on: bool,
    pub memory_swap: MemorySwap,
    /// `/configz` shows this field and the next only while they are enforced. See [`crate::memory_qos::encode_into`].
    #[serde(skip_serializing)]
    pub memory_reservation_policy: String,
    #[serde(skip_serializing)]
    pub memory_throttling_factor: Option<f64>,
    pub container_log_max_size: String,
    pub container_log_max_files: u32,
    #[serde(with = "go_duration")]
    pub container_log_monitor_interval: Duration,
    /// Not an upstream field. It lets several kubelets run on one host.
    pub container_log_links_dir: PathBuf,
    pub serialize_image_pulls: Option<bool>,
    pub max_parallel_image_pulls: Option<u16>,
    pub image_service_endpoint: String,
    pub image_pull_credentials_verification_policy: ImagePullVerification,
    pub preloaded_images_verification_allowlist: Vec<String>,
    pub rotate_certificates: bool,
    pub tls_min_version: String,
    pub tls_cipher_suites: Vec<String>,
    pub tls_curve_preferences: Vec<i32>,
    pub enable_debugging_handlers: bool,
    pub enable_system_log_handler: bool,
    pub enable_system_log_query: bool,
    #[serde(rename = "makeIPTablesUtilChains")]
    pub make_iptables_util_chains: bool,
    pub pods_per_core: u32,
    /// A negative value reports all images.
    pub node_status_max_images: i32,
    pub merge_default_eviction_settings: bool,
    pub local_storage_capacity_isolation: bool,
    #[serde(rename = "cpuCFSQuota")]
    pub cpu_cfs_quota: bool,
    #[serde(rename = "cpuCFSQuotaPeriod", with = "go_duration")]
    pub cpu_cfs_quota_period: Duration,
    #[serde(rename = "singleProcessOOMKill")]
    pub single_process_oom_kill: bool,
    pub oom_score_adj: i16,
    pub crash_loop_back_off: CrashLoopBackOff,
    pub logging: Logging,
    pub register_node: bool,
    pub register_with_taints: Vec<Taint>,
    pub allowed_unsafe_sysctls: Vec<String>,
    #[serde(rename = "providerID", skip_serializing_if = "Option::is_none")]
    pub provider_id: Option<String>,
    pub feature_gates: BTreeMap<String, bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tracing: Option<traces::Config>,
}

/// The `memorySwap` field.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct MemorySwap {
    pub swap_behavior: SwapBehavior,
}

/// Whether containers may use swap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum SwapBehavior {
    #[default]
    NoSwap,
    /// Burstable containers get swap in proportion to their memory requests.
    LimitedSwap,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Authentication {
    pub x509: X509,
    pub webhook: Webhook,
    pub anonymous: Anonymous,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct X509 {
    #[serde(rename = "clientCAFile", skip_serializing_if = "Option::is_none")]
    pub client_ca_file: Option<PathBuf>,
}

#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Webhook {
    pub enabled: bool,
    #[serde(rename = "cacheTTL", with = "go_duration")]
    pub cache_ttl: Duration,
}

impl Default for Webhook {
    fn default() -> Webhook {
        Webhook { enabled: true, cache_ttl: Duration::from_secs(120) }
    }
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Anonymous {
    pub enabled: bool,
}

#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Authorization {
    pub mode: String,
    pub webhook: AuthorizationWebhook,
}

impl Default for Authorization {
    fn default() -> Authorization {
        Authorization { mode: "Webhook".into(), webhook: AuthorizationWebhook::default() }
    }
}

#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AuthorizationWebhook {
    #[serde(rename = "cacheAuthorizedTTL", with = "go_duration")]
    pub cache_authorized_ttl: Duration,
    #[serde(rename = "cacheUnauthorizedTTL", with = "go_duration")]
    pub cache_unauthorized_ttl: Duration,
}

impl Default for AuthorizationWebhook {
    fn default() -> AuthorizationWebhook {
        let (yes, no) = (Duration::from_secs(300), Duration::from_secs(30));
        AuthorizationWebhook { cache_authorized_ttl: yes, cache_unauthorized_ttl: no }
    }
}

#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct CrashLoopBackOff {
    #[serde(with = "go_duration")]
    pub max_container_restart_period: Duration,
}

impl Default for CrashLoopBackOff {
    fn default() -> Self {
        Self { max_container_restart_period: Duration::from_secs(300) }
    }
}

/// The `logging` field. Upstream's other subfields configure log buffers, and are ignored.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Logging {
    pub format: String,
    pub verbosity: u8,
}

impl KubeletConfiguration {
    pub fn max_parallel_pulls(&self) -> usize {
        const DEFAULT_PARALLEL_PULLS: u16 = 8;
        self.max_parallel_image_pulls
            .unwrap_or(if self.serialize_image_pulls == Some(false) { DEFAULT_PARALLEL_PULLS } else { 1 })
            .into()
    }

    /// Returns whether Burstable containers may use swap.
    pub fn limits_swap(&self) -> bool {
        self.memory_swap.swap_behavior == SwapBehavior::LimitedSwap
    }

    pub fn enforces_allocatable(&self) -> bool {
        self.cgroups_per_qos && self.enforce_node_allocatable == ["pods"]
    }

    pub fn tls_policy(&self) -> anyhow::Result<Policy> {
        let version = &*self.tls_min_version;
        anyhow::ensure!(
            version.is_empty() || daemon::tls_policy::MIN_VERSIONS.contains(&version),
            "tlsMinVersion: {version:?}: must be VersionTLS12 or VersionTLS13"
        );
        let policy = Policy::from_kubernetes_flags(version, &self.tls_cipher_suites).context("tlsCipherSuites")?;
        policy.with_curves(&self.tls_curve_preferences).context("tlsCurvePreferences")
    }
}

impl Default for KubeletConfiguration {
    fn default() -> KubeletConfiguration {
        KubeletConfiguration {
            api_version: API_VERSION.into(),
            kind: KIND.into(),
            address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            port: 10250,
            healthz_port: 10248,
            healthz_bind_address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            cluster_dns: Vec::new(),
            cluster_domain: String::new(),
            static_pod_path: None,
            cgroup_root: "/".into(),
            cgroup_driver: Driver::Cgroupfs,
            cgroups_per_qos: true,
            enforce_node_allocatable: vec!["pods".into()],
            container_runtime_endpoint: "unix:///run/containerd/containerd.sock".into(),
            pod_logs_dir: PathBuf::from("/var/log/pods"),
            tls_cert_file: None,
            tls_private_key_file: None,
            server_tls_bootstrap: false,
            authentication: Authentication::default(),
            authorization: Authorization::default(),
            max_pods: 110,
            pod_pids_limit: -1,
            seccomp_default: false,
            protect_kernel_defaults: false,
            node_status_update_frequency: Duration::from_secs(10),
            node_status_report_frequency: Duration::from_secs(300),
            node_lease_duration_seconds: 40,
            resolv_conf: PathBuf::from("/etc/resolv.conf"),
            kube_reserved: BTreeMap::new(),
            system_reserved: BTreeMap::new(),
            cpu_manager_policy: "none".into(),
            cpu_manager_policy_options: BTreeMap::new(),
            memory_manager_policy: MemoryPolicy::None,
            reserved_memory: Vec::new(),
            topology_manager_policy: TopologyPolicy::None,
            topology_manager_policy_options: BTreeMap::new(),
            topology_manager_scope: TopologyScope::Container,
            reserved_system_cpus: String::new(),
            eviction_hard: eviction::defaults(),
            eviction_soft: BTreeMap::new(),
            eviction_soft_grace_period: BTreeMap::new(),
            eviction_pressure_transition_period: Duration::from_secs(300),
            eviction_max_pod_grace_period: 0,
            eviction_minimum_reclaim: BTreeMap::new(),
            image_minimum_gc_age: Duration::from_secs(120),
            image_maximum_gc_age: Duration::ZERO,
            image_gc_high_threshold_percent: 85,
            image_gc_low_threshold_percent: 80,
            shutdown_grace_period: Duration::ZERO,
            shutdown_grace_period_critical_pods: Duration::ZERO,
            shutdown_grace_period_by_pod_priority: Vec::new(),
            fail_swap_on: true,
            memory_swap: MemorySwap::default(),
            memory_reservation_policy: "None".into(),
            memory_throttling_factor: None,
            container_log_max_size: "10Mi".into(),
            container_log_max_files: 5,
            container_log_monitor_interval: Duration::from_secs(10),
            container_log_links_dir: "/var/log/containers".into(),
            serialize_image_pulls: None,
            max_parallel_image_pulls: None,
            image_pull_credentials_verification_policy: ImagePullVerification::NeverVerifyPreloadedImages,
            preloaded_images_verification_allowlist: Vec::new(),
            image_service_endpoint: String::new(),
            rotate_certificates: false,
            tls_min_version: String::new(),
            tls_cipher_suites: Vec::new(),
            tls_curve_preferences: Vec::new(),
            enable_debugging_handlers: true,
            enable_system_log_handler: true,
            enable_system_log_query: false,
            make_iptables_util_chains: true,
            pods_per_core: 0,
            node_status_max_images: 50,
            merge_default_eviction_settings: false,
            local_storage_capacity_isolation: true,
            cpu_cfs_quota: true,
            cpu_cfs_quota_period: Duration::from_millis(100),
            single_process_oom_kill: false,
            oom_score_adj: -999,
            crash_loop_back_off: CrashLoopBackOff::default(),
            logging: Logging::default(),
            register_node: true,
            register_with_taints: Vec::new(),
            allowed_unsafe_sysctls: Vec::new(),
            provider_id: None,
            feature_gates: BTreeMap::new(),
            tracing: None,
        }
    }
}

mod go_duration {
    use std::time::Duration;

    pub use gosyntax::duration::deserialize;
    use serde::Serializer;

    pub fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&podsync::duration::go(*duration))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Driver {
    Cgroupfs,
    Systemd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum ImagePullVerification {
    NeverVerify,
    NeverVerifyPreloadedImages,
    NeverVerifyAllowlistedImages,
    AlwaysVerify,
}

pub(crate) const API_VERSION: &str = "kubelet.config.k8s.io/v1beta1";

pub(crate) const KIND: &str = "KubeletConfiguration";
