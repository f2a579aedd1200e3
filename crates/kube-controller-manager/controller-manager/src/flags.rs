//! Command-line flags, with upstream's names and defaults. They are validated before anything starts.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Parser;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use controllers::balancer::AddressRange;
use controllers::node_ipam::Pool;
use daemon::LogArgs;
use daemon::flags::BooleanArg as _;
use daemon::gates::Gates;
use gosyntax::duration::parse as duration;
use ipnet::IpNet;

use crate::authorities::{self, SigningCas};
use crate::names::{DISABLED_BY_DEFAULT, FEATURE_GATED_CONTROLLERS, UPSTREAM_ONLY};
use crate::signer::Signer;

/// Upstream flags without effect: there are no cloud providers, no FlexVolumes, and no polling or periodic resyncs.
const IGNORED_FLAGS: &[(&str, &[&str])] = &[
    ("allow-untagged-cloud", &["true", "false"]),
    ("attach-detach-reconcile-sync-period", &[]),
    ("cloud-config", &[]),
    ("cluster-name", &[]),
    ("concurrent-service-syncs", &[]),
    ("concurrent-validating-admission-policy-status-syncs", &[]),
    ("configure-cloud-routes", &["true", "false"]),
    ("controller-start-interval", &[]),
    ("disable-attach-detach-reconcile-sync", &["true", "false"]),
    ("external-cloud-volume-plugin", &[]),
    ("flex-volume-plugin-dir", &[]),
    ("leader-elect-resource-lock", &["leases"]),
    ("min-resync-period", &[]),
    ("namespace-sync-period", &[]),
    ("node-monitor-period", &[]),
    ("node-sync-period", &[]),
    ("pvclaimbinder-sync-period", &[]),
    ("route-reconciliation-period", &[]),
];

const NO_CLOUD: &str = "there are no built-in cloud providers; run a cloud controller manager";
const NO_MIGRATION: &str = "leader migration is not implemented";
const NO_RECYCLER: &str = "the Recycle reclaim policy is not implemented";
const REFUSED_FLAGS: &[(&str, &[&str], &str)] = &[
    ("cidr-allocator-type", &["RangeAllocator"], NO_CLOUD),
    ("cloud-provider", &["external"], NO_CLOUD),
    ("enable-dynamic-provisioning", &["true"], "provisioning cannot be disabled; delete the StorageClasses instead"),
    ("enable-leader-migration", &["false"], NO_MIGRATION),
    ("leader-migration-config", &[], NO_MIGRATION),
    ("mirroring-max-endpoints-per-subset", &["1000"], "the mirroring limit is fixed"),
    ("pv-recycler-increment-timeout-nfs", &["30"], NO_RECYCLER),
    ("pv-recycler-minimum-timeout-hostpath", &["60"], NO_RECYCLER),
    ("pv-recycler-minimum-timeout-nfs", &["300"], NO_RECYCLER),
    ("pv-recycler-pod-template-filepath-hostpath", &[], NO_RECYCLER),
    ("pv-recycler-pod-template-filepath-nfs", &[], NO_RECYCLER),
    ("pv-recycler-timeout-increment-hostpath", &["30"], NO_RECYCLER),
];

/// The [`UPSTREAM_ONLY`] controllers that upstream would run. The others need a cloud provider or a feature gate that
/// is off, or run in the API server.
const UNIMPLEMENTED: [&str; 1] = ["selinux-warning-controller"];

/// A feature gate that is on by default here, unlike upstream.
pub(crate) const MAX_UNAVAILABLE: &str = "MaxUnavailableStatefulSet";

fn feature_gates(text: &str) -> Result<Gates, String> {
    Gates::parse_kubernetes_gates(&format!("{MAX_UNAVAILABLE}=true,{}", text.replace("kube:", "")), &[MAX_UNAVAILABLE])
}

/// Runs the built-in Kubernetes controllers, which move the cluster's current state towards the desired state
#[derive(Debug, Parser)]
#[command(name = "kube-controller-manager", version = daemon::build_info::version(), args_override_self = true)]
#[command(args = daemon::flags::ignored(&[IGNORED_FLAGS, client::secure_port::IGNORED_SERVING_FLAGS].concat()))]
#[command(args = daemon::flags::refused(&[REFUSED_FLAGS, client::secure_port::REFUSED_SERVING_FLAGS].concat()))]
#[command(args = daemon::flags::common())]
pub struct Args {
    /// Path to the kubeconfig file. Defaults to the in-cluster configuration
    #[arg(long, default_value = "", hide_default_value = true)]
    #[arg(value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub kubeconfig: PathBuf,
    /// URL of the API server. Overrides the server in the kubeconfig
    #[arg(long, default_value = "", hide_default_value = true)]
    pub master: String,
    /// Comma-separated feature gates. MaxUnavailableStatefulSet=false makes StatefulSets ignore maxUnavailable
    #[arg(long, value_name = "GATES", default_value = "", hide_default_value = true, value_parser = feature_gates)]
    pub(crate) feature_gates: Gates,
    #[command(flatten)]
    emulation: daemon::emulation::Emulation,
    /// How long to wait for controllers to stop before exiting with an error; 0 sets no limit
    #[arg(long, value_parser = duration, default_value = "0s")]
    pub controller_shutdown_timeout: Duration,
    /// Acquire the leader election Lease before running controllers. Required for high availability
    #[arg(long, default_value_t = true, boolean())]
    pub leader_elect: bool,
    /// How long other candidates wait after the last Lease renewal before taking over leadership
    #[arg(long, value_parser = duration, default_value = "15s")]
    pub leader_elect_lease_duration: Duration,
    /// How long the leader retries renewing its Lease before it stops leading
    #[arg(long, value_parser = duration, default_value = "10s")]
    pub leader_elect_renew_deadline: Duration,
    /// How long to wait between attempts to acquire or renew leadership
    #[arg(long, value_parser = duration, default_value = "2s")]
    pub leader_elect_retry_period: Duration,
    /// Name of the Lease used for leader election
    #[arg(long, default_value = "kube-controller-manager")]
    pub leader_elect_resource_name: String,
    /// Namespace of the Lease used for leader election
    #[arg(long, default_value = "kube-system")]
    pub leader_elect_resource_namespace: String,
    #[command(flatten)]
    pub(crate) candidacy: client::leader::candidate::Args,
    /// HTTPS port for health checks and metrics; 0 disables it
    #[arg(long, default_value_t = 10257)]
    pub secure_port: u16,
    /// Comma-separated CIDR ranges for pods, at most one per IP family
    #[arg(long, value_delimiter = ',')]
    pub cluster_cidr: Vec<IpNet>,
    /// Comma-separated CIDR ranges for Services. They are excluded from pod CIDR allocation
    #[arg(long, value_delimiter = ',')]
    pub service_cluster_ip_range: Vec<IpNet>,
    /// IP pool for LoadBalancer Services, as comma-separated CIDRs or `FIRST-LAST` ranges. Pass the same value to
    /// kube-podnet. If unset, an external load balancer controller must assign the IPs
    #[arg(long, value_delimiter = ',')]
    pub load_balancer_addresses: Vec<AddressRange>,
    /// Allocate a pod CIDR from --cluster-cidr to every node
    #[arg(long, default_value_t = false, boolean())]
    pub allocate_node_cidrs: bool,
    /// Mask size of each node's pod CIDR, unless overridden per IP family. Defaults to 24 for IPv4 and 64 for IPv6
    #[arg(long)]
    pub node_cidr_mask_size: Option<u8>,
    /// Mask size of each node's IPv4 pod CIDR. Defaults to --node-cidr-mask-size, or 24
    #[arg(long)]
    pub node_cidr_mask_size_ipv4: Option<u8>,
    /// Mask size of each node's IPv6 pod CIDR. Defaults to --node-cidr-mask-size, or 64
    #[arg(long)]
    pub node_cidr_mask_size_ipv6: Option<u8>,
    /// CA bundle published in each namespace's kube-root-ca.crt ConfigMap. Defaults to the kubeconfig's CA
    #[arg(long)]
    pub root_ca_file: Option<PathBuf>,
    /// PEM-encoded RSA or ECDSA private key used to sign ServiceAccount token Secrets. If unset, the token controller
    /// is disabled
    #[arg(long)]
    pub service_account_private_key_file: Option<PathBuf>,
    /// How long an auto-generated ServiceAccount token Secret must be unused before it is invalidated, and again before
    /// it is deleted
    #[arg(long, value_parser = duration, default_value = "8760h0m0s")]
    pub(crate) legacy_service_account_token_clean_up_period: Duration,
    #[command(flatten)]
    signing: authorities::Args,
    /// Maximum validity of signed certificates. A CSR can request less with spec.expirationSeconds
    #[arg(long, value_parser = duration, default_value = "8760h0m0s")]
    pub cluster_signing_duration: Duration,
    /// Comma-separated controllers to run: `*` enables all except the bootstrap token controllers, `foo` enables the
    /// controller named foo, and `-foo` disables it
    #[arg(long, value_delimiter = ',', default_value = "*", allow_hyphen_values = true)]
    pub controllers: Vec<String>,
    /// Run each controller with its own ServiceAccount and RBAC permissions
    #[arg(long, default_value_t = false, boolean())]
    pub use_service_account_credentials: bool,
    /// How long a running node can be unresponsive before it is marked unhealthy
    #[arg(long, value_parser = duration, default_value = "50s")]
    pub node_monitor_grace_period: Duration,
    /// How long a starting node can be unresponsive before it is marked unhealthy
    #[arg(long, value_parser = duration, default_value = "1m0s")]
    pub node_startup_grace_period: Duration,
    /// Number of failed nodes per second from which pods are evicted in a healthy zone
    #[arg(long, default_value_t = 0.1)]
    pub node_eviction_rate: f64,
    /// Number of failed nodes per second from which pods are evicted in an unhealthy zone. Treated as 0 unless the zone
    /// is larger than --large-cluster-size-threshold
    #[arg(long, default_value_t = 0.01)]
    pub secondary_node_eviction_rate: f64,
    /// Fraction of a zone's nodes (at least 3 nodes) that must be not Ready for the zone to be treated as unhealthy
    #[arg(long, default_value_t = 0.55)]
    pub unhealthy_zone_threshold: f64,
    /// Number of nodes above which an unhealthy zone uses --secondary-node-eviction-rate instead of stopping evictions
    #[arg(long, default_value_t = 50)]
    pub large_cluster_size_threshold: usize,
    /// Number of terminated pods that can exist before the oldest are deleted; 0 keeps all
    #[arg(long, default_value_t = 12500)]
    pub terminated_pod_gc_threshold: i32,
    /// Enable the garbage collector, which deletes objects whose owners no longer exist. Must match the same flag of
    /// kube-apiserver
    #[arg(long, default_value_t = true, boolean())]
    pub enable_garbage_collector: bool,
    /// How often each HorizontalPodAutoscaler is reconciled against its metrics
    #[arg(long, value_parser = duration, default_value = "15s")]
    pub horizontal_pod_autoscaler_sync_period: Duration,
    /// Default scale-down stabilization window: a HorizontalPodAutoscaler does not scale below its highest
    /// recommendation in this period
    #[arg(long, value_parser = duration, default_value = "5m0s")]
    pub horizontal_pod_autoscaler_downscale_stabilization: Duration,
    /// Minimum deviation of a metric from its target, as a fraction, before a HorizontalPodAutoscaler scales
    #[arg(long, default_value_t = 0.1)]
    pub horizontal_pod_autoscaler_tolerance: f64,
    /// Period after pod start in which autoscaling uses a CPU sample only if the pod was Ready for the whole sample
    #[arg(long, value_parser = duration, default_value = "5m0s")]
    pub horizontal_pod_autoscaler_cpu_initialization_period: Duration,
    /// Period after pod start in which autoscaling treats a pod that becomes unready as never having been Ready
    #[arg(long, value_parser = duration, default_value = "30s")]
    pub horizontal_pod_autoscaler_initial_readiness_delay: Duration,
    /// Maximum number of endpoints per EndpointSlice
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub max_endpoints_per_slice: u16,
    /// How long pod changes are collected before an Endpoints object is updated
    #[arg(long, value_parser = duration, default_value = "0s")]
    pub endpoint_updates_batch_period: Duration,
    /// How long pod and EndpointSlice changes are collected before a Service's EndpointSlices are updated
    #[arg(long, value_parser = duration, default_value = "0s")]
    pub endpointslice_updates_batch_period: Duration,
    /// How long changes to mirrored EndpointSlices are collected before they are reconciled
    #[arg(long, value_parser = duration, default_value = "0s")]
    pub mirroring_endpointslice_updates_batch_period: Duration,
    /// Do not force-detach volumes when unmounting times out. Mounted volumes are then detached only from nodes with
    /// the node.kubernetes.io/out-of-service taint
    #[arg(long, default_value_t = false, boolean())]
    pub disable_force_detach_on_timeout: bool,
    /// Provision volumes under /tmp/hostpath_pv for StorageClasses with the provisioner kubernetes.io/host-path. Only for
    /// single-node test clusters
    #[arg(long, default_value_t = false, boolean())]
    pub(crate) enable_hostpath_provisioner: bool,
    /// Number of concurrent workers that create and delete ResourceClaims
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..))]
    pub concurrent_resourceclaim_syncs: u16,
    /// Number of concurrent workers that evict pods using tainted devices
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    pub concurrent_device_taint_eviction_syncs: u16,
    /// Number of PodDisruptionBudgets synced concurrently
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) concurrent_disruption_syncs: u16,
    /// Number of DaemonSets synced concurrently
    #[arg(long, default_value_t = 2)]
    pub concurrent_daemonset_syncs: usize,
    /// Number of pods whose ephemeral volumes are synced concurrently
    #[arg(long, default_value_t = 5)]
    pub concurrent_ephemeralvolume_syncs: usize,
    /// Number of HorizontalPodAutoscalers synced concurrently
    #[arg(long, default_value_t = 5)]
    pub concurrent_horizontal_pod_autoscaler_syncs: usize,
    /// Number of Deployments synced concurrently
    #[arg(long, default_value_t = 5)]
    pub concurrent_deployment_syncs: usize,
    /// Number of ReplicaSets synced concurrently. The default exceeds upstream's 5 so that the store can batch writes
    #[arg(long, default_value_t = 64)]
    pub concurrent_replicaset_syncs: usize,
    /// Number of ReplicationControllers synced concurrently
    #[arg(long, default_value_t = 5, alias = "concurrent_rc_syncs")]
    pub concurrent_rc_syncs: usize,
    /// Number of StatefulSets synced concurrently
    #[arg(long, default_value_t = 5)]
    pub concurrent_statefulset_syncs: usize,
    /// Number of Jobs synced concurrently
    #[arg(long, default_value_t = 5)]
    pub concurrent_job_syncs: usize,
    /// Number of CronJobs synced concurrently
    #[arg(long, default_value_t = 5)]
    pub concurrent_cron_job_syncs: usize,
    /// Number of Endpoints objects synced concurrently
    #[arg(long, default_value_t = 5)]
    pub concurrent_endpoint_syncs: usize,
    /// Number of Services whose EndpointSlices are synced concurrently
    #[arg(long, default_value_t = 5)]
    pub concurrent_service_endpoint_syncs: usize,
    /// Number of Endpoints objects mirrored to EndpointSlices concurrently
    #[arg(long, default_value_t = 5)]
    pub mirroring_concurrent_service_endpoint_syncs: usize,
    /// Number of terminating namespaces synced concurrently
    #[arg(long, default_value_t = 10)]
    pub concurrent_namespace_syncs: usize,
    /// Number of concurrent garbage collector workers
    #[arg(long, default_value_t = 20)]
    pub concurrent_gc_syncs: usize,
    /// Number of ServiceAccount token Secrets synced concurrently
    #[arg(long, default_value_t = 5)]
    pub concurrent_serviceaccount_token_syncs: usize,
    /// Number of concurrent workers that delete finished Jobs after their TTL
    #[arg(long, default_value_t = 5)]
    pub concurrent_ttl_after_finished_syncs: usize,
    /// Number of ResourceQuotas synced concurrently
    #[arg(long, default_value_t = 5)]
    pub concurrent_resource_quota_syncs: usize,
    /// How often ResourceQuota usage is fully recalculated
    #[arg(long, value_parser = duration, default_value = "5m0s")]
    pub resource_quota_sync_period: Duration,
    #[command(flatten)]
    pub serving: client::secure_port::Args,
    #[command(flatten)]
    pub writes: client::rate::Args,
    #[command(flatten)]
    pub log: LogArgs,
}

/// The validated flags, with the node CIDR pools and the keys and certificates that they name.
#[derive(Debug)]
pub struct Flags {
    args: Args,
    pub pools: Vec<Pool>,
    pub root_ca: Option<String>,
    pub signer: Option<Arc<Signer>>,
    pub authorities: SigningCas,
}

impl std::ops::Deref for Flags {
    type Target = Args;

    fn deref(&self) -> &Args {
        &self.args
    }
}

impl Args {
    /// Returns what `--emulated-version` and `--feature-gates` select.
    pub fn features(&self) -> features::Features {
        self.feature_gates.features(self.emulation.version())
    }

    /// Returns whether a controller needs a feature gate that is off.
    pub(crate) fn is_gated_off(&self, name: &str) -> bool {
        FEATURE_GATED_CONTROLLERS.iter().any(|(names, gate)| names.contains(&name) && !self.features().is_on(*gate))
    }
}

impl Flags {
    pub fn check(args: Args, known: &[(&str, &str)]) -> anyhow::Result<Self> {
        let is_absent = |name: &str| UPSTREAM_ONLY.contains(&name) || args.is_gated_off(name);
        let named = args.controllers.iter().filter(|name| name.strip_prefix('-').is_none_or(|off| !is_absent(off)));
        for name in named.map(|name| name.trim_start_matches('-')).filter(|name| *name != "*") {
            ensure!(!UNIMPLEMENTED.contains(&name), "--controllers: the controller \"{name}\" is not implemented");
            if is_absent(name) {
                daemon::telemetry::warn_once(format!("--controllers: \"{name}\" has no effect"));
                continue;
            }
            let named = known.iter().any(|(full, alias)| name == *full || name == *alias);
            ensure!(named, "--controllers: \"{name}\" is not in the list of known controllers");
        }
        ensure!(
            args.leader_elect_lease_duration > args.leader_elect_renew_deadline,
            "--leader-elect-lease-duration must be greater than --leader-elect-renew-deadline"
        );
        ensure!(
            !args.legacy_service_account_token_clean_up_period.is_zero(),
            "--legacy-service-account-token-clean-up-period must be positive"
        );
        let pools = if args.allocate_node_cidrs { node_cidr_pools(&args)? } else { Vec::new() };
        let read = |flag: &str, path: &Path| {
            std::fs::read_to_string(path).with_context(|| format!("{flag}: cannot read {}", path.display()))
        };
        let root_ca = args.root_ca_file.as_ref().map(|path| read("--root-ca-file", path)).transpose()?;
        let flag = "--service-account-private-key-file";
        let key = args.service_account_private_key_file.as_ref().map(|path| read(flag, path)).transpose()?;
        let signer = key.map(|pem| Signer::load(pem.as_bytes()).context(flag)).transpose()?.map(Arc::new);
        let authorities = args.signing.load()?;
        Ok(Self { args, pools, root_ca, signer, authorities })
    }

    /// Defaults the root CA bundle to `certificates`. Without a bundle, no pod that mounts a ServiceAccount token could
    /// start.
    #[must_use]
    pub(crate) fn with_default_root_ca(self, certificates: &[impl AsRef<[u8]>]) -> Self {
        let bundle: String = certificates.iter().map(|der| pki::request::certificate_pem(der.as_ref())).collect();
        Self { root_ca: self.root_ca.or(Some(bundle)), ..self }
    }

    /// Whether `--controllers` enables a controller. Its first explicit mention wins over `*`.
    pub(crate) fn enables(&self, name: &str, alias: &str) -> bool {
        let mut enabled = false;
        for entry in &self.args.controllers {
            match entry.strip_prefix('-') {
                Some(off) if off == name || off == alias => return false,
                None if entry == name || entry == alias => return true,
                None if entry == "*" => enabled = !DISABLED_BY_DEFAULT.contains(&name),
                _ => {}
            }
        }
        enabled
    }
}

fn node_cidr_pools(args: &Args) -> anyhow::Result<Vec<Pool>> {
    if args.cluster_cidr.is_empty() {
        bail!("--cluster-cidr must be set with --allocate-node-cidrs");
    }
    // Zero is upstream's value for an unset mask size.
    let mask_or = |of_family: Option<u8>, default: u8| {
        of_family.into_iter().chain(args.node_cidr_mask_size).find(|size| *size != 0).unwrap_or(default)
    };
    let pool = |cluster: &IpNet| {
        let mask = match cluster {
            IpNet::V4(_) => mask_or(args.node_cidr_mask_size_ipv4, 24),
            IpNet::V6(_) => mask_or(args.node_cidr_mask_size_ipv6, 64),
        };
        Pool::new(*cluster, mask).with_context(|| format!("--cluster-cidr {cluster}"))
    };
    args.cluster_cidr.iter().map(pool).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: &[(&str, &str)] =
        &[("job-controller", "job"), ("node-ipam-controller", "nodeipam"), ("bootstrap-signer-controller", "")];

    fn flags(extra: &[&str]) -> anyhow::Result<Flags> {
        let args = ["kube-controller-manager", "--kubeconfig", "x"].iter().chain(extra);
        Flags::check(Args::try_parse_from(args)?, KNOWN)
    }

    fn check(list: &str, expected: bool) {
        let flags = flags(&["--controllers", list]).expect("valid");
        assert_eq!(flags.enables("job-controller", "job"), expected, "{list}");
    }

    #[test]
    fn feature_gates_can_be_combined() {
        let accepts = |gates| Args::try_parse_from(["kcm", "--kubeconfig=k", "--feature-gates", gates]).is_ok();
        assert!(accepts("") && accepts("GenericWorkload=False,RotateKubeletServerCertificate=true"));
        assert!(!accepts("RotateKubeletServerCertificate=false") && !accepts("Other=true"));
        let is_on = |text| feature_gates(text).expect("valid").is_on(MAX_UNAVAILABLE);
        assert!(is_on("") && !is_on("kube:MaxUnavailableStatefulSet=false"));
    }

    #[test]
    fn controllers_by_name() {
        check("*", true);
        check("*,-job", false);
        check("-job-controller,*", false);
        check("nodeipam", false);
        check("job", true);
        check("*,-selinux-warning-controller", true);
        check("job,route,-svm,validatingadmissionpolicy-status-controller", true);
        assert!(flags(&["--controllers", "selinux-warning-controller"]).is_err());
        assert!(flags(&["--controllers", "nonsense"]).is_err());
        let named = |list: &str| flags(&["--controllers", list]).expect("valid").enables(DISABLED_BY_DEFAULT[0], "");
        assert!(!named("*") && named("*,bootstrap-signer-controller"));
    }

    #[test]
    fn durations() {
        for (text, ms) in [("50s", 50_000), ("1m30s", 90_000), ("100ms", 100), ("1.5h", 5_400_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)));
        }
        assert!(duration("5").is_err() && duration("").is_err() && duration("x").is_err());
    }

    #[test]
    fn pools_need_a_network() {
        assert!(flags(&["--allocate-node-cidrs"]).is_err());
        assert!(
            flags(&["--allocate-node-cidrs=true", "--cluster-cidr=10.244.0.0/16", "--node-cidr-mask-size=8"]).is_err()
        );
        let flags = flags(&["--allocate-node-cidrs=true", "--cluster-cidr=10.244.0.0/16"]).expect("valid");
        assert_eq!(flags.pools[0].node_prefix, 24);
    }

    #[test]
    fn without_a_root_ca_file_the_own_trust_is_published() {
        let first = flags(&[]).expect("valid").with_default_root_ca(&[b"abc"]);
        let pem = "-----BEGIN CERTIFICATE-----\nYWJj\n-----END CERTIFICATE-----\n";
        assert_eq!(first.with_default_root_ca(&[b"other"]).root_ca.as_deref(), Some(pem));
    }

    #[test]
    fn every_upstream_flag_is_known() {
        let mut command = <Args as clap::CommandFactory>::command();
        command.build();
        let names = include_str!("../testdata/upstream-flags.txt").lines().skip(1).flat_map(str::split_whitespace);
        let unknown =
            Vec::from_iter(names.filter(|name| command.get_arguments().all(|arg| arg.get_long() != Some(name))));
        assert!(unknown.is_empty(), "{unknown:?}");
    }

    #[test]
    fn upstream_defaults_are_accepted_and_missing_features_refused() {
        let defaults = "--profiling --configure-cloud-routes --authentication-skip-lookup=false --cloud-provider= \
            --concurrent_rc_syncs=5 --legacy-service-account-token-clean-up-period=8760h --node-cidr-mask-size=0 \
            --allocate-node-cidrs --cluster-cidr=10.0.0.0/16 --feature-gates=JobManagedBy=true";
        assert_eq!(flags(&Vec::from_iter(defaults.split(' '))).expect("valid").pools[0].node_prefix, 24);
        for (name, _, reason) in REFUSED_FLAGS.iter().chain(client::secure_port::REFUSED_SERVING_FLAGS) {
            let error = flags(&[&format!("--{name}=7")]).expect_err(name).to_string();
            assert!(error.contains(name) && error.contains(reason), "{error}");
        }
    }
}
