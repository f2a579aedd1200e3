//! The kubelet's settings, built from `KubeletConfiguration` v1beta1 and the flags.
//!
//! Everything is validated here, before a port is bound.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use features::{Features, Gate};
use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use podsync::eviction::{self, Thresholds};
use podsync::memory_qos::Policy;
use podsync::shutdown::{self, Period};

use crate::credential_provider::{self, Provider};
use crate::fields::KubeletConfiguration;
use crate::flags::Flags;
use crate::layers::{self, MergedConfig};
use crate::memory_qos;
use crate::resource_managers::{CpuOptions, TopologyOptions, TopologyPolicy, validate_reservations};

/// The validated configuration and flags.
#[derive(Debug, Clone)]
pub struct Settings {
    pub config: KubeletConfiguration,
    pub node_name: String,
    pub node_ips: Vec<IpAddr>,
    pub root_dir: PathBuf,
    pub cert_dir: PathBuf,
    pub kubeconfig: Option<PathBuf>,
    pub bootstrap_kubeconfig: Option<PathBuf>,
    /// Whether an external cloud controller manager initializes the node and sets its addresses.
    pub has_cloud: bool,
    pub credential_providers: Vec<Provider>,
    /// The configuration fields that were set but have no effect.
    pub ignored: Vec<String>,
    pub node_labels: BTreeMap<String, String>,
    pub taints: Vec<Taint>,
    pub log_max_bytes: u64,
    pub eviction: Thresholds,
    pub shutdown: Vec<Period>,
    pub memory_qos: Policy,
}

impl Settings {
    /// Returns whether a gate is enabled, in `featureGates` or by default in the emulated version.
    pub fn is_gate_enabled(&self, gate: Gate) -> bool {
        self.config.feature_gates.get(gate.name()) == Some(&true)
    }

    /// Reads and validates the configuration files and flags.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or forbids the swap that the host has.
    pub fn load(flags: &Flags) -> anyhow::Result<Settings> {
        let settings = Self::new(layers::read(flags)?, flags)?;
        if settings.config.fail_swap_on {
            let swaps = std::fs::read_to_string("/proc/swaps").unwrap_or_default();
            ensure!(
                swaps.lines().count() <= 1,
                "running with swap on is not supported, please disable swap or set failSwapOn to false"
            );
        }
        Ok(Settings { credential_providers: credential_provider::read(flags)?, ..settings })
    }

    /// Validates a `KubeletConfiguration` with the kubelet's flags, and returns the fields that would be ignored.
    ///
    /// # Errors
    /// Fails as [`Settings::load`] would, except for the host's swap and credential providers.
    pub fn check(document: &serde_json::Value, flags: &Flags) -> anyhow::Result<Vec<String>> {
        Ok(Self::new(layers::read_document(document, flags)?, flags)?.ignored)
    }

    fn new(MergedConfig { mut config, mut ignored }: MergedConfig, flags: &Flags) -> anyhow::Result<Settings> {
        ignored.extend(remove_containerfs_thresholds(&mut config));
        let defaults = Features::of(flags.emulated_version());
        for gate in Gate::all().filter(|gate| defaults.is_on(*gate)) {
            config.feature_gates.entry(gate.name().to_owned()).or_insert(true);
        }
        if config.merge_default_eviction_settings {
            config.eviction_hard = eviction::defaults().into_iter().chain(config.eviction_hard).collect();
        }
        if let Err(error) = TopologyOptions::parse(&config.topology_manager_policy_options) {
            // Upstream reads the options only if there is a policy.
            ensure!(config.topology_manager_policy == TopologyPolicy::None, "topologyManagerPolicyOptions: {error:#}");
            ignored.push(format!("topologyManagerPolicyOptions ({error:#})"));
            config.topology_manager_policy_options.clear();
        }
        validate(&config)?;
        let reserved_cpus = podsync::cpus::parse(&config.reserved_system_cpus)
            .context("reservedSystemCPUs: must be a CPU list such as 0-1,4")?;
        if !reserved_cpus.is_empty() {
            config.kube_reserved.remove("cpu");
            config.system_reserved.insert("cpu".to_owned(), reserved_cpus.len().to_string());
        }
        let mut taints = config.register_with_taints.clone();
        if !flags.register_with_taints.is_empty() {
            taints = flags
                .register_with_taints
                .iter()
                .filter(|text| !text.is_empty())
                .map(|text| parse_taint(text))
                .collect::<Result<_, _>>()?;
        }
        config.register_with_taints.clone_from(&taints);
        ensure!(flags.node_ip.len() <= 2, "--node-ip: specify at most one IPv4 and one IPv6 address");
        // Empty values are skipped, because scripts pass `--node-ip` with a variable that may be unset.
        let named = flags.node_ip.iter().filter(|text| !text.is_empty());
        let node_ips =
            named.map(|text| text.parse().with_context(|| format!("--node-ip={text}"))).collect::<Result<_, _>>()?;
        let log_max_bytes = podsync::quantity::value(&Quantity(config.container_log_max_size.clone()));
        ensure!(
            log_max_bytes > 0,
            "containerLogMaxSize: {:?} must be a positive quantity such as 10Mi",
            config.container_log_max_size
        );
        let is_memory_qos_on = config.feature_gates.get(Gate::MemoryQoS.name()) == Some(&true);
        Ok(Settings {
            node_name: node_name(flags.hostname_override.as_deref())?,
            node_ips,
            cert_dir: std::path::absolute(flags.cert_dir.clone().unwrap_or_else(|| flags.root_dir.join("pki")))?,
            bootstrap_kubeconfig: flags.bootstrap_kubeconfig.clone(),
            has_cloud: flags.cloud_provider == "external",
            credential_providers: Vec::new(),
            root_dir: std::path::absolute(&flags.root_dir)?,
            kubeconfig: flags.kubeconfig.clone(),
            node_labels: parse_labels(&flags.node_labels)?,
            taints,
            log_max_bytes: log_max_bytes.unsigned_abs(),
            eviction: eviction_thresholds(&config)?,
            shutdown: shutdown::periods(
                config.shutdown_grace_period,
                config.shutdown_grace_period_critical_pods,
                &config.shutdown_grace_period_by_pod_priority,
            )
            .map_err(|why| anyhow!(why))?,
            memory_qos: memory_qos::parse(&config, is_memory_qos_on, &mut ignored)?,
            ignored,
            config,
        })
    }

    /// Merges the `logging` field into the logging flags. A non-zero `--v` takes precedence.
    pub fn merged_log_args(&self, flags: &daemon::LogArgs) -> daemon::LogArgs {
        let (logging, mut log) = (&self.config.logging, flags.clone());
        log.verbosity = if log.verbosity == 0 { logging.verbosity } else { log.verbosity };
        if logging.format == "json" {
            log.logging_format = daemon::telemetry::LogFormat::Json;
        }
        log
    }

    pub fn pods_dir(&self) -> PathBuf {
        self.root_dir.join("pods")
    }

    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.pods_dir().join(uid)
    }
}

/// Removes the `containerfs` thresholds and returns their names. As upstream, writable layers follow the thresholds of
/// the disk that they are on.
fn remove_containerfs_thresholds(config: &mut KubeletConfiguration) -> Vec<String> {
    let mut removed = Vec::new();
    for (field, thresholds) in
        [("evictionHard", &mut config.eviction_hard), ("evictionSoft", &mut config.eviction_soft)]
    {
        for signal in ["containerfs.available", "containerfs.inodesFree"] {
            removed.extend(thresholds.remove(signal).map(|_| format!("{field}[{signal}]")));
        }
    }
    removed
}

fn validate_features(config: &KubeletConfiguration) -> anyhow::Result<()> {
    ensure!(
        config.cpu_manager_policy == "static" || config.cpu_manager_policy_options.is_empty(),
        "cpuManagerPolicyOptions: requires cpuManagerPolicy: static"
    );
    CpuOptions::parse(&config.cpu_manager_policy_options).context("cpuManagerPolicyOptions")?;
    validate_reservations(&config.reserved_memory).context("reservedMemory")?;
    let period = config.cpu_cfs_quota_period.as_micros();
    ensure!((1_000..=1_000_000).contains(&period), "cpuCFSQuotaPeriod: must be between 1ms and 1s");
    Ok(())
}

fn validate(config: &KubeletConfiguration) -> anyhow::Result<()> {
    ensure!(config.cgroup_root.starts_with('/'), "cgroupRoot: {:?} must be an absolute path", config.cgroup_root);
    ensure!(
        config.authorization.mode == "Webhook",
        "authorization.mode: {:?}: only Webhook is supported; the kubelet API always requires authorization",
        config.authorization.mode
    );
    ensure!(
        config.tls_cert_file.is_some() == config.tls_private_key_file.is_some(),
        "tlsCertFile and tlsPrivateKeyFile: set both or neither"
    );
    let policy = &config.cpu_manager_policy;
    ensure!(policy == "none" || policy == "static", "cpuManagerPolicy: {policy:?}: must be none or static");
    ensure!(config.container_log_max_files >= 2, "containerLogMaxFiles: must be at least 2");
    ensure!(config.node_lease_duration_seconds > 0, "nodeLeaseDurationSeconds: must be positive");
    for pattern in &config.allowed_unsafe_sysctls {
        podsync::sysctl::validate_pattern(pattern).map_err(|e| anyhow!("allowedUnsafeSysctls: {e}"))?;
    }
    let (high, low) = (config.image_gc_high_threshold_percent, config.image_gc_low_threshold_percent);
    ensure!(high <= 100, "imageGCHighThresholdPercent: must be between 0 and 100");
    ensure!(low < high, "imageGCLowThresholdPercent: must be less than imageGCHighThresholdPercent, which is {high}");
    let (minimum_age, maximum_age) = (config.image_minimum_gc_age, config.image_maximum_gc_age);
    ensure!(
        maximum_age.is_zero() || maximum_age > minimum_age,
        "imageMaximumGCAge: must be greater than imageMinimumGCAge, or 0"
    );
    let longest = config.crash_loop_back_off.max_container_restart_period.as_secs();
    ensure!((1..=300).contains(&longest), "crashLoopBackOff.maxContainerRestartPeriod: must be between 1s and 300s");
    ensure!(config.max_parallel_image_pulls != Some(0), "maxParallelImagePulls: must be positive");
    ensure!(
        config.serialize_image_pulls != Some(true) || config.max_parallel_image_pulls <= Some(1),
        "maxParallelImagePulls: cannot be more than 1 when serializeImagePulls is true"
    );
    ensure!(
        config.image_service_endpoint.is_empty() || config.image_service_endpoint == config.container_runtime_endpoint,
        "imageServiceEndpoint: must be empty or equal to containerRuntimeEndpoint"
    );
    validate_reserved(config)?;
    validate_features(config)?;
    config.tls_policy()?;
    config.tracing.iter().try_for_each(traces::Config::validate).context("tracing")?;
    cri::socket_path(&config.container_runtime_endpoint).context("containerRuntimeEndpoint")?;
    Ok(())
}

fn validate_reserved(config: &KubeletConfiguration) -> anyhow::Result<()> {
    let enforced = config.enforce_node_allocatable.join(",");
    ensure!(
        matches!(enforced.as_str(), "" | "none" | "pods"),
        "enforceNodeAllocatable: {enforced:?} is not supported; use pods or none"
    );
    for (field, list) in [("kubeReserved", &config.kube_reserved), ("systemReserved", &config.system_reserved)] {
        for (name, text) in list {
            let is_known = matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage" | "pid");
            ensure!(is_known, "{field}: cannot reserve {name:?} resource");
            let is_amount = text.parse::<api::quantity::Quantity>().is_ok_and(|amount| amount.milli_value() >= 0);
            ensure!(is_amount, "{field}: {name}: {text:?} must be a non-negative quantity");
        }
    }
    Ok(())
}

fn eviction_thresholds(config: &KubeletConfiguration) -> anyhow::Result<Thresholds> {
    let grace = |(signal, text): (&String, &String)| match gosyntax::duration::parse(text).ok() {
        Some(grace) => Ok((signal.clone(), grace)),
        None => Err(anyhow!("evictionSoftGracePeriod: {signal}: invalid duration {text:?}")),
    };
    let wanted = eviction::Config {
        hard: Some(&config.eviction_hard),
        soft: Some(&config.eviction_soft),
        soft_grace: config.eviction_soft_grace_period.iter().map(grace).collect::<anyhow::Result<_>>()?,
        minimum_reclaim: Some(&config.eviction_minimum_reclaim),
    };
    Thresholds::parse(&wanted).map_err(|error| anyhow!(error))
}

fn node_name(name_override: Option<&str>) -> anyhow::Result<String> {
    let name = match name_override.filter(|name| !name.is_empty()) {
        Some(name) => name.to_owned(),
        None => nix::unistd::gethostname()?.to_string_lossy().into_owned(),
    };
    let name = name.trim().to_lowercase();
    ensure!(!name.is_empty(), "empty hostname is invalid");
    Ok(name)
}

fn parse_labels(pairs: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let split = |pair: &String| {
        let (key, value) =
            pair.split_once('=').with_context(|| format!("--node-labels: {pair:?} must have the form key=value"))?;
        Ok((key.to_owned(), value.to_owned()))
    };
    pairs.iter().filter(|pair| !pair.is_empty()).map(split).collect()
}

/// Parses `key=value:effect` or `key:effect`.
fn parse_taint(text: &str) -> anyhow::Result<Taint> {
    let invalid = || format!("--register-with-taints: {text:?} must have the form key=value:effect or key:effect");
    let (pair, effect) = text.rsplit_once(':').with_context(invalid)?;
    ensure!(matches!(effect, "NoSchedule" | "PreferNoSchedule" | "NoExecute"), "{}", invalid());
    let (key, value) = pair.split_once('=').map_or((pair, None), |(k, v)| (k, Some(v)));
    Ok(Taint {
        key: key.to_owned(),
        value: value.filter(|v| !v.is_empty()).map(ToOwned::to_owned),
        effect: effect.to_owned(),
        ..Taint::default()
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fields::{API_VERSION, KIND};

    fn load(flags: &str) -> anyhow::Result<Settings> {
        Settings::load(&clap::Parser::try_parse_from(
            ["kubelet", "--fail-swap-on=false"].into_iter().chain(flags.split(' ')),
        )?)
    }

    #[test]
    fn durations() {
        let check = |text: &str, millis: Option<u64>| {
            assert_eq!(gosyntax::duration::parse(text).ok(), millis.map(Duration::from_millis), "{text}");
        };
        check("10s", Some(10_000));
        check("1m30s", Some(90_000));
        check("250ms", Some(250));
        check("1.5h", Some(5_400_000));
        check("0", Some(0));
        check("10", None);
        check("", None);
        check("5x", None);
        check("99999999999999999999h", None);
    }

    #[test]
    fn the_configuration_survives_a_round_trip() {
        let shown = serde_json::to_value(KubeletConfiguration::default()).expect("plain data");
        assert_eq!(shown["nodeStatusReportFrequency"], "5m0s");
        assert_eq!(shown["authorization"]["webhook"]["cacheAuthorizedTTL"], "5m0s");
        assert_eq!(shown["clusterDNS"], serde_json::json!([]));
        let again: KubeletConfiguration = serde_json::from_value(shown.clone()).expect("every field is known");
        assert_eq!(serde_json::to_value(again).expect("plain data"), shown);
    }

    #[test]
    fn files() {
        let check = |body: &str, expected: Result<(), &str>| {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let path = dir.path().join("config.yaml");
            std::fs::write(&path, format!("apiVersion: {API_VERSION}\nkind: {KIND}\n{body}")).expect("writable");
            let loaded = load(&format!("--config={}", path.display())).map(drop);
            match (loaded, expected) {
                (Ok(()), Ok(())) => {}
                (Err(error), Err(word)) => {
                    let text = format!("{error:#}");
                    assert!(text.contains(word), "{text}");
                }
                (loaded, expected) => panic!("{loaded:?} is not {expected:?}"),
            }
        };
        check("clusterDNS: [10.96.0.10]\nfailSwapOn: false\ncgroupsPerQOS: true\n", Ok(()));
        check(
            "failSwapOn: false\nauthentication: {x509: {clientCAFile: /ca.crt}, webhook: {cacheTTL: 2m0s}}\n",
            Ok(()),
        );
        check("failSwapOn: false\nallowedUnsafeSysctls: ['kernel.msg*', net.core.somaxconn]\n", Ok(()));
        check("allowedUnsafeSysctls: ['kernel.*']\n", Err("not known to be namespaced"));
        check("failSwapOn: false\nevictionHard: {nodefs.available: 0%, memory.available: 1Gi}\n", Ok(()));
        check("evictionHard: {disk.available: 1Gi}\n", Err("evictionHard: unsupported eviction signal disk.available"));
        check("clusterDns: [10.96.0.10]\n", Err("config.yaml:3: clusterDns"));
        check(
            "readOnlyPort: 0\nmemorySwap: {}\nsyncFrequency: 0s\nenforceNodeAllocatable: [pods]\nkubeReserved: {cpu: 1}\n",
            Ok(()),
        );
        check("readOnlyPort: 10255\n", Err("readOnlyPort"));
        check("memorySwap: {swapBehavior: UnlimitedSwap}\n", Err("memorySwap"));
        check("authorization: {mode: AlwaysAllow}\n", Err("always requires authorization"));
        check("cgroupDriver: none\n", Err("systemd"));
        check("nodeStatusUpdateFrequency: soon\n", Err("soon"));
    }

    #[test]
    fn taints() {
        let taint = parse_taint("a/b=c:NoSchedule").expect("valid");
        assert_eq!(
            (taint.key.as_str(), taint.value.as_deref(), taint.effect.as_str()),
            ("a/b", Some("c"), "NoSchedule")
        );
        assert_eq!(parse_taint("key:NoExecute").expect("valid").value, None);
        assert!(parse_taint("key=v").is_err() && parse_taint("k:Never").is_err());
    }

    #[test]
    fn flags_override_drop_ins_which_override_the_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for (name, body) in [
            (
                "main",
                "maxPods: 1\nport: 1\nnodeStatusUpdateFrequency: 0s\nkubeAPIQPS: 5\nauthentication: {x509: {clientCAFile: ca}}",
            ),
            (
                "10.conf",
                "maxPods: 2\nport: 2\nauthentication: {webhook: {cacheTTL: 0s}}\nevictionHard: {nodefs.available: 1%}",
            ),
        ] {
            std::fs::write(dir.path().join(name), format!("apiVersion: {API_VERSION}\nkind: {KIND}\n{body}"))
                .expect("writable");
        }
        let flags = format!(
            "--config={0}/main --config-dir={0} --max-pods=3 --eviction-hard=memory.available<1Gi --seccomp-default",
            dir.path().display()
        );
        let Settings { config, ignored, .. } = load(&flags).expect("valid");
        assert_eq!(
            (config.port, config.max_pods, config.seccomp_default, ignored),
            (2, 3, true, vec!["kubeAPIQPS".to_owned()])
        );
        assert_eq!(
            [config.node_status_update_frequency, config.authentication.webhook.cache_ttl].map(|d| d.as_secs()),
            [10, 120]
        );
        assert_eq!(config.authentication.x509.client_ca_file, Some(dir.path().join("ca")));
        assert_eq!(Vec::from_iter(config.eviction_hard.keys()), ["memory.available"]);
    }

    #[test]
    fn an_empty_node_name_selects_the_hostname() {
        assert_eq!(node_name(Some("")).ok(), node_name(None).ok());
    }

    #[test]
    fn a_mistyped_reserve_is_refused() {
        load("--kube-reserved=memory=1Gi,cpu=100m,pid=1000").expect("valid");
        for bad in ["memory=1GB", "mem=1Gi", "cpu=-1"] {
            assert!(load(&format!("--system-reserved={bad}")).is_err(), "{bad}");
        }
    }

    #[test]
    fn allocatable_is_enforced_on_pods_or_not_at_all() {
        for (list, expected) in
            [("", Some(false)), ("none", Some(false)), ("pods", Some(true)), ("pods,kube-reserved", None)]
        {
            let loaded = load(&format!("--enforce-node-allocatable={list}")).ok();
            assert_eq!(loaded.map(|settings| settings.config.enforces_allocatable()), expected, "{list}");
        }
    }
}
