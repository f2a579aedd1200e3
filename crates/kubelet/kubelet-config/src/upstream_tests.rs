//! Checks that upstream's v1.36 and v1.37 flags and configuration files are understood.

use clap::Parser as _;
use clap::error::ErrorKind;
use features::Gate;
use serde_json::json;

use crate::fields::{API_VERSION, KIND};
use crate::flags::Flags;
use crate::settings::Settings;

const FLAGS: &str = "
    address allowed-unsafe-sysctls anonymous-auth application-metrics-count-limit authentication-token-webhook
    authentication-token-webhook-cache-ttl authorization-mode authorization-webhook-cache-authorized-ttl
    authorization-webhook-cache-unauthorized-ttl boot-id-file bootstrap-kubeconfig cert-dir cgroup-driver
    cgroup-root cgroups-per-qos client-ca-file cloud-provider cluster-dns cluster-domain config config-dir
    container-hints container-log-max-files container-log-max-size container-runtime-endpoint containerd
    containerd-namespace contention-profiling cpu-cfs-quota cpu-cfs-quota-period cpu-manager-policy
    cpu-manager-policy-options cpu-manager-reconcile-period enable-controller-attach-detach
    enable-debugging-handlers enable-load-reader enable-server enforce-node-allocatable event-burst event-qps
    event-storage-age-limit event-storage-event-limit eviction-hard eviction-max-pod-grace-period
    eviction-minimum-reclaim eviction-pressure-transition-period eviction-soft eviction-soft-grace-period
    exit-on-lock-contention experimental-allocatable-ignore-eviction experimental-mounter-path fail-cgroupv1
    fail-swap-on feature-gates file-check-frequency global-housekeeping-interval hairpin-mode healthz-bind-address
    healthz-port hostname-override housekeeping-interval http-check-frequency image-credential-provider-bin-dir
    image-credential-provider-config image-gc-high-threshold image-gc-low-threshold image-service-endpoint
    kernel-memcg-notification kube-api-burst kube-api-content-type kube-api-qps kube-reserved kube-reserved-cgroup
    kubeconfig kubelet-cgroups local-storage-capacity-isolation lock-file log-cadvisor-usage log-flush-frequency
    log-json-info-buffer-size log-json-split-stream log-text-info-buffer-size log-text-split-stream logging-format
    machine-id-file make-iptables-util-chains manifest-url manifest-url-header max-open-files max-pods
    maximum-dead-containers maximum-dead-containers-per-container memory-manager-policy
    minimum-container-ttl-duration minimum-image-ttl-duration node-ip node-labels node-status-max-images
    node-status-update-frequency oom-score-adj pod-cidr pod-manifest-path pod-max-pids pods-per-core port
    protect-kernel-defaults provider-id qos-reserved read-only-port register-node register-with-taints
    registry-burst registry-qps reserved-cpus reserved-memory resolv-conf root-dir rotate-certificates
    rotate-server-certificates runonce runtime-cgroups runtime-request-timeout seccomp-default serialize-image-pulls
    storage-driver-buffer-duration storage-driver-db storage-driver-host storage-driver-password
    storage-driver-secure storage-driver-table storage-driver-user streaming-connection-idle-timeout sync-frequency
    system-cgroups system-reserved system-reserved-cgroup tls-cert-file tls-cipher-suites tls-min-version
    tls-private-key-file topology-manager-policy topology-manager-policy-options topology-manager-scope v vmodule
    volume-plugin-dir volume-stats-agg-period";

const FIELDS: &str = "
    address allowedUnsafeSysctls authentication authorization cgroupDriver cgroupRoot cgroupsPerQOS clusterDNS
    clusterDomain configMapAndSecretChangeDetectionStrategy containerLogMaxFiles containerLogMaxSize
    containerLogMaxWorkers containerLogMonitorInterval containerRuntimeEndpoint contentType cpuCFSQuota
    cpuCFSQuotaPeriod cpuManagerPolicy cpuManagerPolicyOptions cpuManagerReconcilePeriod crashLoopBackOff
    defaultPodSysctls
    enableContentionProfiling enableControllerAttachDetach enableDebugFlagsHandler enableDebuggingHandlers
    enableProfilingHandler enableServer enableSystemLogHandler enableSystemLogQuery enforceNodeAllocatable
    eventBurst eventRecordQPS evictionHard evictionMaxPodGracePeriod evictionMinimumReclaim
    evictionPressureTransitionPeriod evictionSoft evictionSoftGracePeriod failCgroupV1 failSwapOn featureGates
    fileCheckFrequency hairpinMode healthzBindAddress healthzPort httpCheckFrequency imageGCHighThresholdPercent
    imageGCLowThresholdPercent imageMaximumGCAge imageMinimumGCAge imagePullCredentialsVerificationPolicy
    imageServiceEndpoint iptablesDropBit iptablesMasqueradeBit kernelMemcgNotification kubeAPIBurst kubeAPIQPS
    kubeReserved kubeReservedCgroup kubeletCgroups localStorageCapacityIsolation logging makeIPTablesUtilChains
    maxOpenFiles maxParallelImagePulls maxPods memoryManagerPolicy memoryReservationPolicy memorySwap
    memoryThrottlingFactor mergeDefaultEvictionSettings nodeLeaseDurationSeconds nodeStatusMaxImages
    nodeStatusReportFrequency nodeStatusUpdateFrequency oomScoreAdj podCIDR podLogsDir podPidsLimit podsPerCore port
    preloadedImagesVerificationAllowlist protectKernelDefaults providerID qosReserved readOnlyPort registerNode
    registerWithTaints registryBurst registryPullQPS reservedMemory reservedSystemCPUs resolvConf rotateCertificates
    runOnce runtimeRequestTimeout seccompDefault serializeImagePulls serverTLSBootstrap showHiddenMetricsForVersion
    shutdownGracePeriod shutdownGracePeriodByPodPriority shutdownGracePeriodCriticalPods singleProcessOOMKill
    staticPodPath staticPodURL staticPodURLHeader streamingConnectionIdleTimeout syncFrequency systemCgroups
    systemReserved systemReservedCgroup tlsCertFile tlsCipherSuites tlsCurvePreferences tlsMinVersion
    tlsPrivateKeyFile topologyManagerPolicy topologyManagerPolicyOptions topologyManagerScope tracing userNamespaces
    volumePluginDir volumeStatsAggPeriod";

/// kubeadm prints unset durations and structs as zero values.
const KUBEADM: &str = r#"authentication: {anonymous: {enabled: false}, webhook: {cacheTTL: 0s, enabled: true}, x509: {}}
authorization: {mode: Webhook, webhook: {cacheAuthorizedTTL: 0s, cacheUnauthorizedTTL: 0s}}
cgroupDriver: systemd
containerRuntimeEndpoint: ""
cpuManagerReconcilePeriod: 0s
crashLoopBackOff: {}
imageMaximumGCAge: 0s
logging: {flushFrequency: 0, options: {json: {infoBufferSize: "0"}, text: {infoBufferSize: "0"}}, verbosity: 0}
memorySwap: {}
rotateCertificates: true
runtimeRequestTimeout: 0s
shutdownGracePeriod: 0s
"#;

/// Settings that are typical of managed and hardened nodes.
const DISTRIBUTION: &str = "featureGates: {RotateKubeletServerCertificate: true, KubeletCredentialProviders: true}
evictionHard: {memory.available: 100Mi, nodefs.inodesFree: 5%, containerfs.available: 10%}
cpuCFSQuotaPeriod: 100ms
hairpinMode: hairpin-veth
kubeReservedCgroup: /runtime
memoryManagerPolicy: None
memoryReservationPolicy: None
memorySwap: {swapBehavior: ''}
memoryThrottlingFactor: 0.9
readOnlyPort: 0
tlsCipherSuites: [TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305, TLS_RSA_WITH_AES_256_GCM_SHA384]
tlsCurvePreferences: [29, 4588]
topologyManagerPolicy: none
topologyManagerScope: container
";

fn load(fields: &str, flags: &str) -> Result<Settings, String> {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, format!("\u{feff}apiVersion: {API_VERSION}\r\nkind: {KIND}\r\n{fields}")).expect("writable");
    let line = format!("kubelet --fail-swap-on=false --config={} {flags}", file.path().display());
    let flags = Flags::try_parse_from(line.split_whitespace()).map_err(|error| error.to_string())?;
    Settings::load(&flags).map_err(|error| format!("{error:#}"))
}

#[test]
fn every_flag_is_known() {
    for flag in FLAGS.split_whitespace() {
        let error = Flags::try_parse_from(["kubelet", &format!("--{flag}=1")]).err();
        assert_ne!(error.map(|error| error.kind()), Some(ErrorKind::UnknownArgument), "--{flag}");
    }
}

#[test]
fn every_field_is_known() {
    let is_unknown = |field: &&str| load(&format!("{field}: 1"), "").is_err_and(|why| why.contains("unknown field"));
    assert_eq!(Vec::from_iter(FIELDS.split_whitespace().chain(["typo"]).filter(is_unknown)), ["typo"]);
}

#[test]
fn common_configurations_load() {
    assert!(load(KUBEADM, "--pod-infra-container-image=pause").expect("valid").ignored.is_empty());
    let flags = "--enable-server --maximum-dead-containers -1 --kernel-memcg-notification --containerd=/run/x.sock";
    let ignored = load(DISTRIBUTION, flags).expect("valid").ignored;
    assert!(ignored.contains(&"evictionHard[containerfs.available]".to_owned()), "{ignored:?}");
}

#[test]
fn flags_override_refused_fields_and_merge_with_gates() {
    let file = "readOnlyPort: 10255\nfeatureGates: {NodeSwap: false, ImageVolume: true}";
    let config = load(file, "--read-only-port=0 --feature-gates=NodeSwap=True").expect("valid").config;
    assert_eq!(json!(config.feature_gates), json!({"ImageVolume": true, "NodeSwap": true}));
}

#[test]
fn zero_is_the_default_in_files_but_not_in_flags() {
    let file = format!("{KUBEADM}maxPods: 0\nport: 0\nnodeLeaseDurationSeconds: 0");
    let flags =
        "--authentication-token-webhook-cache-ttl=0s --authorization-webhook-cache-authorized-ttl=0s --max-pods=0";
    for (flags, expected) in [("", ([120, 300], 110)), (flags, ([0, 0], 0))] {
        let config = load(&file, flags).expect("valid").config;
        let ttls = [config.authentication.webhook.cache_ttl, config.authorization.webhook.cache_authorized_ttl];
        assert_eq!((ttls.map(|ttl| ttl.as_secs()), config.max_pods), expected);
        assert_eq!((config.port, config.node_lease_duration_seconds), (10250, 40));
    }
}

#[test]
fn iptables_chains_are_made_by_default() {
    let makes = |flags| load("", flags).expect("valid").config.make_iptables_util_chains;
    assert!(makes("") && !makes("--make-iptables-util-chains=false"));
}

#[test]
fn reserved_memory_has_two_notations() {
    let file = load("reservedMemory: [{limits: {memory: 1024}}, {numaNode: 1, limits: {memory: 1Gi}}]", "");
    let flags = load("", "--reserved-memory=0:memory=1024 --reserved-memory=1:memory=1Gi");
    let [file, flags] = [file, flags].map(|loaded| loaded.expect("valid").config.reserved_memory);
    assert_eq!((file.len(), file), (2, flags));
}

#[test]
fn invalid_and_unsupported_values_are_refused_by_name() {
    for (fields, flags, expected) in [
        ("", "--manifest-url=pods", "only from staticPodPath"),
        ("", "--enable-server=false", "always served"),
        ("", "--reserved-memory=memory=1Gi", "must have the form"),
        ("", "--reserved-memory=0:cpu=1", "must be memory or hugepages"),
        ("", "--reserved-memory=0:memory=0", "positive quantity"),
        ("", "--reserved-memory=0:memory=1;0:memory=2", "listed twice"),
        ("", "--feature-gates=NodeSwap", "Name=true"),
        ("featureGates: {ContainerCheckpoint: false}", "", "ContainerCheckpoint"),
        ("featureGates: {ContainerCheckPoint: false}", "", "unrecognized feature gate"),
        ("", "--feature-gates=ProcMountType=false", "weaken security"),
        ("", "--feature-gates=AllBeta=false", "weaken security"),
        ("enableSystemLogQuery: true", "--feature-gates=NodeLogQuery=false", "weaken security"),
        ("memorySwap: {swapBehavior: LimitedSwap}", "--feature-gates=NodeSwap=false", "weaken security"),
        ("memoryReservationPolicy: TieredReservation", "", "MemoryQoS"),
        ("memoryReservationPolicy: Hard", "--emulated-version=1.37", "None or TieredReservation"),
        ("defaultPodSysctls: {kernel.shmall: '1'}", "", "DefaultPodSysctls"),
        ("topologyManagerPolicy: strict", "", "topologyManagerPolicy"),
        (
            "topologyManagerPolicyOptions: {max-allowable-numa-nodes: 2}",
            "--topology-manager-policy=restricted",
            "at least 8",
        ),
        ("cpuManagerPolicyOptions: {full-pcpus-only: true}", "", "requires cpuManagerPolicy"),
        ("cpuManagerPolicyOptions: {align-by-socket: true}", "--cpu-manager-policy=static", "alpha option"),
        ("cpuCFSQuotaPeriod: 2s", "", "between 1ms and 1s"),
        ("tlsCurvePreferences: [1]", "", "tlsCurvePreferences"),
        ("featureGates: {QOSReserved: 'true'}", "", "expected a boolean"),
        ("featureGates: []", "", "featureGates"),
        ("", "--feature-gates=MemoryQoS=yes", "Name=true"),
        ("tracing: {samplingRatePerMillion: -1}", "", "samplingRatePerMillion"),
        ("tracing: {other: 1}", "", "tracing"),
        ("memoryThrottlingFactor: 2", "", "less than or equal to 1.0"),
        ("topologyManagerScope: Pod", "", "topologyManagerScope"),
        ("makeIPTablesUtilChains: 1", "", "makeIPTablesUtilChains"),
        ("enableSystemLogQuery: 0", "", "enableSystemLogQuery"),
        ("cpuCFSQuotaPeriod: 0", "", "cpuCFSQuotaPeriod"),
        ("cpuManagerPolicyOptions: 0", "", "cpuManagerPolicyOptions"),
        ("reservedMemory: {}", "", "reservedMemory"),
    ] {
        let error = load(fields, flags).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn unsupported_gates_and_values_without_effect_only_cause_a_warning() {
    for (fields, flags, expected) in [
        ("featureGates: {CSIVolumeHealth: true}", "", "CSIVolumeHealth"),
        ("featureGates: {QOSReserved: true}", "", "not implemented"),
        ("featureGates: {Removed: false}", "", "unrecognized"),
        ("featureGates: {NodeSwap: false, NodeLogQuery: false}", "", "always enabled"),
        ("", "--feature-gates=AllAlpha=true,AllBeta=true", "AllBeta"),
        ("", "--node-status-update-frequency=0s", "must be positive"),
        ("memoryThrottlingFactor: 0.9", "", "memoryThrottlingFactor"),
        ("topologyManagerPolicyOptions: {max-allowable-numa-nodes: 2}", "", "at least 8"),
    ] {
        let Settings { config, ignored, .. } = load(fields, flags).expect(expected);
        assert!(ignored.concat().contains(expected), "{ignored:?}");
        assert!(!config.node_status_update_frequency.is_zero());
    }
}

#[test]
fn the_emulated_version_sets_gate_defaults_that_files_and_flags_override() {
    for (fields, flags, expected) in [
        ("", "", false),
        ("", "--emulated-version=1.37", true),
        ("featureGates: {SELinuxMount: true}", "", true),
        ("featureGates: {SELinuxMount: true}", "--emulated-version=1.37 --feature-gates=SELinuxMount=false", false),
    ] {
        let settings = load(fields, flags).expect("valid");
        assert_eq!(
            (settings.is_gate_enabled(Gate::SELinuxMount), settings.ignored.len()),
            (expected, 0),
            "{fields} {flags}"
        );
    }
}

#[test]
fn memory_qos_enforces_only_what_is_configured() {
    let policy = |fields, flags| {
        let policy = load(fields, flags).expect("valid").memory_qos;
        (policy.reserves, policy.throttling_factor)
    };
    let both = "memoryReservationPolicy: TieredReservation\nmemoryThrottlingFactor: 0.5";
    assert_eq!(policy("", "--emulated-version=1.37"), (false, None));
    assert_eq!(policy(both, "--emulated-version=1.37"), (true, Some(0.5)));
    assert_eq!(policy("memoryThrottlingFactor: 0.5", ""), (false, None));
}
