//! Flags that override fields of `KubeletConfiguration`.

use anyhow::Context as _;
use clap::{Arg, ArgAction, ArgMatches, Command};
use serde_json::Value;

use crate::resource_managers::parse_reservations;
use ValueSyntax::{List, Number, Pairs, Reservations, Switch, Switches, Text};

#[derive(Clone, Copy, Debug)]
pub(crate) enum ValueSyntax {
    Text,
    Number,
    Switch,
    List,
    /// A list of key-value pairs, in which this character separates each key from its value.
    Pairs(char),
    /// Named booleans, which are merged with those of the files.
    Switches,
    Reservations,
}

impl ValueSyntax {
    pub(crate) fn parse_value(self, given: Vec<&str>) -> anyhow::Result<Value> {
        let items = given.iter().map(|item| item.trim()).filter(|item| !item.is_empty());
        match self {
            Text => Ok(given.concat().into()),
            Number => Ok(given.concat().parse::<i64>()?.into()),
            Switch => Ok(gosyntax::boolean(&given.concat()).context("use true or false")?.into()),
            List => Ok(items.collect()),
            Reservations => Ok(serde_json::to_value(parse_reservations(&given.join(";"))?)?),
            Switches => items
                .map(|item| {
                    let pair = item.split_once('=');
                    pair.and_then(|(name, value)| Some((name.trim(), gosyntax::boolean(value.trim())?)))
                        .with_context(|| format!("{item:?} must have the form Name=true or Name=false"))
                })
                .collect(),
            Pairs(sign) => items
                .map(|item| {
                    item.split_once(sign).with_context(|| format!("{item:?} must have the form key{sign}value"))
                })
                .collect(),
        }
    }
}

/// Flag name, configuration field, value syntax and help text.
pub(crate) const FLAGS: &[(&str, &str, ValueSyntax, &str)] = &[
    ("address", "address", Text, "IP address on which the kubelet API listens"),
    (
        "allowed-unsafe-sysctls",
        "allowedUnsafeSysctls",
        List,
        "Comma-separated unsafe sysctls, or patterns ending in *, that pods may set",
    ),
    (
        "anonymous-auth",
        "authentication.anonymous.enabled",
        Switch,
        "Treat kubelet API requests without credentials as user system:anonymous",
    ),
    (
        "authentication-token-webhook",
        "authentication.webhook.enabled",
        Switch,
        "Authenticate bearer tokens with the TokenReview API",
    ),
    (
        "authentication-token-webhook-cache-ttl",
        "authentication.webhook.cacheTTL",
        Text,
        "How long to cache TokenReview responses",
    ),
    (
        "authorization-mode",
        "authorization.mode",
        Text,
        "Authorization mode of the kubelet API. Only Webhook is supported",
    ),
    (
        "authorization-webhook-cache-authorized-ttl",
        "authorization.webhook.cacheAuthorizedTTL",
        Text,
        "How long to cache SubjectAccessReview responses that allow a request",
    ),
    (
        "authorization-webhook-cache-unauthorized-ttl",
        "authorization.webhook.cacheUnauthorizedTTL",
        Text,
        "How long to cache SubjectAccessReview responses that deny a request",
    ),
    (
        "cgroup-driver",
        "cgroupDriver",
        Text,
        "Cgroup driver (cgroupfs or systemd), used only if the container runtime does not report one",
    ),
    ("cgroup-root", "cgroupRoot", Text, "Absolute path of the cgroup under which pod cgroups are created"),
    ("cgroups-per-qos", "cgroupsPerQOS", Switch, "Create a cgroup for each QoS class and each pod"),
    (
        "client-ca-file",
        "authentication.x509.clientCAFile",
        Text,
        "CA bundle that verifies client certificates on the kubelet API",
    ),
    ("cluster-dns", "clusterDNS", List, "Comma-separated DNS server IPs for pods with dnsPolicy ClusterFirst"),
    ("cluster-domain", "clusterDomain", Text, "Cluster DNS domain, added to the search domains of pods"),
    (
        "container-log-max-files",
        "containerLogMaxFiles",
        Number,
        "Maximum number of log files per container, at least 2",
    ),
    ("container-log-max-size", "containerLogMaxSize", Text, "Size at which a container log is rotated, such as 10Mi"),
    (
        "container-runtime-endpoint",
        "containerRuntimeEndpoint",
        Text,
        "CRI socket of the container runtime, such as unix:///run/containerd/containerd.sock",
    ),
    ("cpu-cfs-quota", "cpuCFSQuota", Switch, "Enforce container CPU limits with CFS quota"),
    ("cpu-cfs-quota-period", "cpuCFSQuotaPeriod", Text, "Period over which CPU limits are enforced, from 1ms to 1s"),
    ("cpu-manager-policy", "cpuManagerPolicy", Text, "CPU manager policy: none or static"),
    (
        "cpu-manager-policy-options",
        "cpuManagerPolicyOptions",
        Pairs('='),
        "Options of the static CPU manager policy, such as full-pcpus-only=true",
    ),
    (
        "enable-debugging-handlers",
        "enableDebuggingHandlers",
        Switch,
        "Serve the log, exec, attach, port-forward and other debugging endpoints",
    ),
    ("enforce-node-allocatable", "enforceNodeAllocatable", List, "Where node allocatable is enforced: pods or none"),
    (
        "eviction-hard",
        "evictionHard",
        Pairs('<'),
        "Thresholds that trigger immediate pod eviction, such as memory.available<100Mi",
    ),
    (
        "eviction-max-pod-grace-period",
        "evictionMaxPodGracePeriod",
        Number,
        "Maximum termination grace period in seconds for pods evicted by a soft threshold",
    ),
    (
        "eviction-minimum-reclaim",
        "evictionMinimumReclaim",
        Pairs('='),
        "Amount to reclaim beyond each eviction threshold, such as imagefs.available=2Gi",
    ),
    (
        "eviction-pressure-transition-period",
        "evictionPressureTransitionPeriod",
        Text,
        "How long to wait before clearing a node pressure condition",
    ),
    (
        "eviction-soft",
        "evictionSoft",
        Pairs('<'),
        "Thresholds that trigger pod eviction after a grace period, such as memory.available<1Gi",
    ),
    (
        "eviction-soft-grace-period",
        "evictionSoftGracePeriod",
        Pairs('='),
        "How long a soft threshold must be met before pods are evicted, such as memory.available=1m30s",
    ),
    ("fail-swap-on", "failSwapOn", Switch, "Refuse to start if swap is enabled on the node"),
    (
        "feature-gates",
        "featureGates",
        Switches,
        "Feature gates, such as SELinuxMount=false. They override the defaults of --emulated-version",
    ),
    ("healthz-bind-address", "healthzBindAddress", Text, "IP address on which the healthz endpoint listens"),
    ("healthz-port", "healthzPort", Number, "Port of the healthz endpoint"),
    (
        "image-gc-high-threshold",
        "imageGCHighThresholdPercent",
        Number,
        "Disk usage percentage at which image garbage collection starts",
    ),
    (
        "image-gc-low-threshold",
        "imageGCLowThresholdPercent",
        Number,
        "Disk usage percentage at which image garbage collection stops",
    ),
    ("image-service-endpoint", "imageServiceEndpoint", Text, "Must be empty or equal to --container-runtime-endpoint"),
    (
        "kube-reserved",
        "kubeReserved",
        Pairs('='),
        "Resources reserved for Kubernetes components, such as cpu=200m,memory=500Mi",
    ),
    (
        "local-storage-capacity-isolation",
        "localStorageCapacityIsolation",
        Switch,
        "Report and enforce ephemeral storage",
    ),
    (
        "make-iptables-util-chains",
        "makeIPTablesUtilChains",
        Switch,
        "Block outside traffic to 127.0.0.0/8, and create the KUBE-IPTABLES-HINT chain",
    ),
    ("max-pods", "maxPods", Number, "Maximum number of pods on this node"),
    ("memory-manager-policy", "memoryManagerPolicy", Text, "Memory manager policy: None or Static"),
    (
        "minimum-image-ttl-duration",
        "imageMinimumGCAge",
        Text,
        "Minimum age of an unused image before it is garbage collected",
    ),
    (
        "node-status-max-images",
        "nodeStatusMaxImages",
        Number,
        "Maximum number of images listed in the node status, or -1 for no limit",
    ),
    (
        "node-status-update-frequency",
        "nodeStatusUpdateFrequency",
        Text,
        "How often the kubelet computes the node status and reports changes",
    ),
    ("oom-score-adj", "oomScoreAdj", Number, "OOM score adjustment of the kubelet process, from -1000 to 1000"),
    ("pod-manifest-path", "staticPodPath", Text, "Directory of static pod manifests, or a single manifest file"),
    ("pod-max-pids", "podPidsLimit", Number, "Maximum number of processes per pod, or -1 for no limit"),
    ("pods-per-core", "podsPerCore", Number, "Maximum number of pods per CPU core, or 0 for no limit"),
    ("port", "port", Number, "HTTPS port of the kubelet API"),
    (
        "protect-kernel-defaults",
        "protectKernelDefaults",
        Switch,
        "Refuse to start if kernel sysctls differ from the values that the kubelet expects",
    ),
    ("provider-id", "providerID", Text, "Cloud provider ID of this node"),
    ("read-only-port", "readOnlyPort", Number, "Must be 0: the unauthenticated read-only port is not supported"),
    ("register-node", "registerNode", Switch, "Register the node with the API server"),
    ("reserved-cpus", "reservedSystemCPUs", Text, "CPUs reserved for system and Kubernetes daemons, such as 0-1,4"),
    (
        "reserved-memory",
        "reservedMemory",
        Reservations,
        "Memory reserved on each NUMA node, such as 0:memory=1Gi;1:memory=2Gi",
    ),
    ("resolv-conf", "resolvConf", Text, "Resolver file on which the DNS configuration of pods is based"),
    ("rotate-certificates", "rotateCertificates", Switch, "Renew the kubelet client certificate before it expires"),
    (
        "rotate-server-certificates",
        "serverTLSBootstrap",
        Switch,
        "Request and renew the kubelet serving certificate with CertificateSigningRequests",
    ),
    (
        "seccomp-default",
        "seccompDefault",
        Switch,
        "Use the RuntimeDefault seccomp profile for containers that specify none",
    ),
    ("serialize-image-pulls", "serializeImagePulls", Switch, "Pull one image at a time"),
    (
        "system-reserved",
        "systemReserved",
        Pairs('='),
        "Resources reserved for the operating system, such as cpu=200m,memory=500Mi",
    ),
    ("tls-cert-file", "tlsCertFile", Text, "Serving certificate file of the kubelet API"),
    (
        "tls-cipher-suites",
        "tlsCipherSuites",
        List,
        "Comma-separated TLS cipher suites of the kubelet API. Ignored with VersionTLS13",
    ),
    ("tls-min-version", "tlsMinVersion", Text, "Minimum TLS version: VersionTLS12 or VersionTLS13"),
    ("tls-private-key-file", "tlsPrivateKeyFile", Text, "Private key file matching --tls-cert-file"),
    (
        "topology-manager-policy",
        "topologyManagerPolicy",
        Text,
        "NUMA alignment policy: none, best-effort, restricted or single-numa-node",
    ),
    (
        "topology-manager-policy-options",
        "topologyManagerPolicyOptions",
        Pairs('='),
        "Topology manager options, such as prefer-closest-numa-nodes=true",
    ),
    ("topology-manager-scope", "topologyManagerScope", Text, "Unit of NUMA alignment: container or pod"),
];

/// The [`FLAGS`] that were given on the command line.
#[derive(Debug)]
pub struct Overrides(pub(crate) ArgMatches);

impl clap::FromArgMatches for Overrides {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}

impl clap::Args for Overrides {
    fn augment_args(command: Command) -> Command {
        command.args(FLAGS.iter().map(|(flag, field, syntax, help)| {
            let help = format!("{help} [config field: {field}]");
            let arg =
                Arg::new(flag).long(flag).value_name("VALUE").help(help).help_heading("KubeletConfiguration overrides");
            match syntax {
                Switch => daemon::flags::optional_value(arg),
                Reservations => arg.action(ArgAction::Append),
                List | Pairs(_) | Switches => arg.action(ArgAction::Append).value_delimiter(','),
                Text | Number => arg.allow_negative_numbers(true),
            }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}
