//! `KubeSchedulerConfiguration`, `kubescheduler.config.k8s.io/v1`.

mod plugin_sets;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use features::Features;
use scheduling::Profile;
use scheduling::extension_point::Point;
use scheduling::profile::{PluginSet, ProfileConfig};
use serde::Deserialize;
use serde_json::Value;

use crate::extender::{self, ExtenderConfig};
use crate::queue::Backoff;

pub const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
pub const KIND: &str = "KubeSchedulerConfiguration";
const DEFAULT_BURST: i64 = 100;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub(crate) struct ConfigFile {
    #[serde(rename = "apiVersion")]
    _api_version: String,
    #[serde(rename = "kind")]
    _kind: String,
    /// Ignored. Scheduling cycles run on one thread, so that each sees the result of the previous one.
    parallelism: Option<i64>,
    leader_election: LeaderElection,
    client_connection: ClientConnection,
    percentage_of_nodes_to_score: Option<i64>,
    pod_initial_backoff_seconds: u64,
    pod_max_backoff_seconds: u64,
    profiles: Vec<ProfileSection>,
    extenders: Vec<ExtenderConfig>,
    enable_profiling: Option<bool>,
    enable_contention_profiling: Option<bool>,
    delay_cache_until_active: bool,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct LeaderElection {
    pub leader_elect: bool,
    #[serde(deserialize_with = "gosyntax::duration::deserialize")]
    pub lease_duration: Duration,
    #[serde(deserialize_with = "gosyntax::duration::deserialize")]
    pub renew_deadline: Duration,
    #[serde(deserialize_with = "gosyntax::duration::deserialize")]
    pub retry_period: Duration,
    pub resource_lock: String,
    pub resource_name: String,
    pub resource_namespace: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct ClientConnection {
    kubeconfig: Option<PathBuf>,
    accept_content_types: Option<String>,
    content_type: Option<String>,
    qps: Option<f64>,
    burst: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct ProfileSection {
    scheduler_name: Option<String>,
    percentage_of_nodes_to_score: Option<i64>,
    plugins: BTreeMap<String, PluginSetSection>,
    plugin_config: Vec<PluginConfig>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PluginSetSection {
    enabled: Vec<PluginEntry>,
    disabled: Vec<PluginEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PluginEntry {
    name: String,
    weight: Option<i64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PluginConfig {
    name: String,
    #[serde(default)]
    args: Value,
}

impl Default for ConfigFile {
    fn default() -> Self {
        ConfigFile {
            _api_version: API_VERSION.into(),
            _kind: KIND.into(),
            parallelism: None,
            leader_election: LeaderElection::default(),
            client_connection: ClientConnection::default(),
            percentage_of_nodes_to_score: None,
            pod_initial_backoff_seconds: 1,
            pod_max_backoff_seconds: 10,
            profiles: Vec::new(),
            extenders: Vec::new(),
            enable_profiling: None,
            enable_contention_profiling: None,
            delay_cache_until_active: false,
        }
    }
}

impl Default for LeaderElection {
    fn default() -> Self {
        LeaderElection {
            leader_elect: true,
            lease_duration: client::leader::LEASE_DURATION,
            renew_deadline: client::leader::RENEW_DEADLINE,
            retry_period: client::leader::RETRY_PERIOD,
            resource_lock: "leases".into(),
            resource_name: "kube-scheduler".into(),
            resource_namespace: "kube-system".into(),
        }
    }
}

/// The validated configuration, with defaults applied.
pub struct Config {
    pub kubeconfig: Option<PathBuf>,
    pub leader_election: LeaderElection,
    pub profiles: Vec<Profile>,
    pub extenders: Vec<ExtenderConfig>,
    pub backoff: Backoff,
    /// The QPS and burst for writes. Unlimited unless configured, because the API server's flow control handles
    /// overload better than a client-side limit.
    pub rate: Option<(f64, usize)>,
    pub delay_cache_until_active: bool,
}

impl Config {
    /// Loads the configuration file, or the defaults if there is none.
    pub fn load(path: Option<&Path>, features: Features) -> anyhow::Result<Self> {
        match path {
            None => ConfigFile::default().check(features),
            Some(path) => {
                let file: ConfigFile = daemon::config::load(path, API_VERSION, KIND)?;
                file.check(features).with_context(|| format!("invalid configuration file {}", path.display()))
            }
        }
    }
}

impl ConfigFile {
    fn check(mut self, features: Features) -> anyhow::Result<Config> {
        self.leader_election.apply_defaults();
        extender::check(&self.extenders)?;
        let ignored: Vec<&str> = self.extenders.iter().flat_map(ExtenderConfig::ignored_resources).collect();
        ensure!(self.parallelism.is_none_or(|p| p > 0), "parallelism: Invalid value: must be greater than zero");
        let (initial, max) = (self.pod_initial_backoff_seconds, self.pod_max_backoff_seconds);
        ensure!(initial > 0, "podInitialBackoffSeconds: Invalid value: must be greater than 0");
        ensure!(
            max >= initial,
            "podMaxBackoffSeconds: Invalid value: must be greater than or equal to PodInitialBackoffSeconds"
        );
        self.leader_election.check()?;
        self.warn_about_ignored_fields();
        let percentage = validate_percentage(self.percentage_of_nodes_to_score)?;
        let rate = self.client_connection.rate()?;
        Ok(Config {
            kubeconfig: self.client_connection.kubeconfig.filter(|path| !path.as_os_str().is_empty()),
            leader_election: self.leader_election,
            profiles: build_profiles(&self.profiles, percentage, &ignored, features)?,
            extenders: self.extenders.clone(),
            backoff: Backoff { initial: Duration::from_secs(initial), max: Duration::from_secs(max) },
            rate,
            delay_cache_until_active: self.delay_cache_until_active,
        })
    }

    /// Warns about upstream fields without effect. They are accepted so that upstream's files work unchanged.
    fn warn_about_ignored_fields(&self) {
        let connection = &self.client_connection;
        let mut plugins = self.profiles.iter().flat_map(|profile| &profile.plugin_config);
        let ignored = [
            ("filterTimeout", plugins.any(|plugin| !plugin.args["filterTimeout"].is_null())),
            ("parallelism", self.parallelism.is_some()),
            ("enableProfiling", self.enable_profiling == Some(true)),
            ("enableContentionProfiling", self.enable_contention_profiling == Some(true)),
            ("clientConnection.contentType", connection.content_type.is_some()),
            ("clientConnection.acceptContentTypes", connection.accept_content_types.is_some()),
        ];
        for (field, _) in ignored.iter().filter(|(_, given)| *given) {
            daemon::telemetry::warn_once(format!("configuration field {field} has no effect"));
        }
    }
}

impl LeaderElection {
    /// Replaces zero values with defaults, because Go writes zeros for unset fields.
    fn apply_defaults(&mut self) {
        fn fill<T: Default + PartialEq>(field: &mut T, default: T) {
            if *field == T::default() {
                *field = default;
            }
        }
        let default = Self::default();
        fill(&mut self.lease_duration, default.lease_duration);
        fill(&mut self.renew_deadline, default.renew_deadline);
        fill(&mut self.retry_period, default.retry_period);
        fill(&mut self.resource_lock, default.resource_lock);
        fill(&mut self.resource_name, default.resource_name);
        fill(&mut self.resource_namespace, default.resource_namespace);
    }

    pub fn check(&self) -> anyhow::Result<()> {
        if !self.leader_elect {
            return Ok(());
        }
        ensure!(
            self.resource_lock == "leases",
            r#"leaderElection.resourceLock: Unsupported value: supported values: "leases""#
        );
        ensure!(!self.resource_name.is_empty(), "leaderElection.resourceName: Required value");
        ensure!(!self.resource_namespace.is_empty(), "leaderElection.resourceNamespace: Required value");
        ensure!(
            self.lease_duration > self.renew_deadline,
            "leaderElection.leaseDuration: Invalid value: LeaseDuration must be greater than RenewDeadline"
        );
        ensure!(
            self.renew_deadline > self.retry_period && !self.retry_period.is_zero(),
            "leaderElection.renewDeadline: Invalid value: RenewDeadline must be greater than RetryPeriod"
        );
        Ok(())
    }
}

impl ClientConnection {
    fn rate(&self) -> anyhow::Result<Option<(f64, usize)>> {
        let burst = usize::try_from(self.burst.filter(|burst| *burst != 0).unwrap_or(DEFAULT_BURST));
        let burst = burst.context("clientConnection.burst: Invalid value: must be non-negative")?;
        Ok(self.qps.filter(|qps| *qps > 0.0).map(|qps| (qps, burst)))
    }
}

fn validate_percentage(given: Option<i64>) -> anyhow::Result<Option<u8>> {
    given
        .map(|p| u8::try_from(p).ok().filter(|p| *p <= 100))
        .map(|p| p.context("percentageOfNodesToScore: Invalid value: not in valid range [0-100]"))
        .transpose()
}

fn build_profiles(
    given: &[ProfileSection],
    common: Option<u8>,
    ignored: &[&str],
    features: Features,
) -> anyhow::Result<Vec<Profile>> {
    if given.is_empty() {
        let mut config = ProfileConfig { percentage_of_nodes_to_score: common, ..ProfileConfig::default() };
        ignore_resources(&mut config, ignored);
        return Ok(vec![Profile::with_features(&config, features)?]);
    }
    let mut profiles: Vec<Profile> = Vec::new();
    for (i, file) in given.iter().enumerate() {
        let mut config = file.to_profile_config(common).with_context(|| format!("profiles[{i}]"))?;
        ignore_resources(&mut config, ignored);
        let profile = Profile::with_features(&config, features)?;
        let is_named = file.scheduler_name.as_ref().map_or(given.len() == 1, |name| !name.is_empty());
        ensure!(is_named, "profiles[{i}].schedulerName: Required value");
        let is_duplicate = profiles.iter().any(|p| p.scheduler_name == profile.scheduler_name);
        ensure!(!is_duplicate, "profiles[{i}].schedulerName: Duplicate value: {:?}", profile.scheduler_name);
        let has_same_queue_sort = profiles.iter().all(|p| p.queue_sort().name == profile.queue_sort().name);
        ensure!(
            has_same_queue_sort,
            "profiles[{i}].plugins.queueSort: Invalid value: queueSort must be the same for all profiles"
        );
        profiles.push(profile);
    }
    Ok(profiles)
}

/// Makes NodeResourcesFit ignore the resources that extenders manage.
fn ignore_resources(config: &mut ProfileConfig, resources: &[&str]) {
    if resources.is_empty() {
        return;
    }
    let args = config.args.entry("NodeResourcesFit".to_owned()).or_insert(Value::Null);
    if args.is_null() {
        *args = Value::Object(serde_json::Map::new());
    }
    let known = args["ignoredResources"].as_array().cloned().unwrap_or_default();
    args["ignoredResources"] = known.into_iter().chain(resources.iter().map(|name| (*name).into())).collect();
}

impl ProfileSection {
    fn to_profile_config(&self, common: Option<u8>) -> anyhow::Result<ProfileConfig> {
        let mut config = ProfileConfig {
            scheduler_name: self.scheduler_name.clone(),
            percentage_of_nodes_to_score: validate_percentage(self.percentage_of_nodes_to_score)?.or(common),
            ..ProfileConfig::default()
        };
        for (point, set) in &self.plugins {
            let set = set.to_plugin_set();
            match (point.as_str(), Point::named(point)) {
                (_, Some(point)) => drop(config.points.insert(point, set)),
                ("multiPoint", _) => config.multi_point = set,
                // These are enabled together with `filter` and `score`.
                ("preFilter" | "preScore", _) => {}
                ("placementGenerate" | "placementScore", _) => ensure!(
                    set.enabled.is_empty(),
                    "plugins.{point}: the TopologyAwareWorkloadScheduling feature is not implemented"
                ),
                (other, _) => bail!("plugins: unknown extension point {other:?}"),
            }
        }
        plugin_sets::check(&self.plugins.iter().map(|(point, set)| (point.as_str(), set.to_plugin_set())).collect())?;
        for plugin in &self.plugin_config {
            plugin.check()?;
            let is_duplicate = config.args.insert(plugin.name.clone(), plugin.args.clone()).is_some();
            ensure!(!is_duplicate, "pluginConfig: Duplicate value: {:?}", plugin.name);
        }
        Ok(config)
    }
}

impl PluginConfig {
    fn check(&self) -> anyhow::Result<()> {
        let Self { name, args } = self;
        let is_own = args["kind"].as_str().is_none_or(|kind| kind.strip_suffix("Args") == Some(name.as_str()));
        ensure!(args.is_null() || (args.is_object() && is_own), "pluginConfig: args are not of type {name}Args");
        Ok(())
    }
}

impl PluginSetSection {
    fn to_plugin_set(&self) -> PluginSet {
        PluginSet {
            enabled: self.enabled.iter().map(|p| (p.name.clone(), p.weight)).collect(),
            disabled: self.disabled.iter().map(|p| p.name.clone()).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> anyhow::Result<Config> {
        let text = format!("apiVersion: {API_VERSION}\nkind: {KIND}\n{text}");
        daemon::config::yaml::<ConfigFile>(&text)?.check(Features::DEFAULT)
    }

    #[test]
    fn defaults() {
        let config = load("").expect("valid");
        assert_eq!(config.profiles.len(), 1);
        assert_eq!(&*config.profiles[0].scheduler_name, "default-scheduler");
        assert!(config.leader_election.leader_elect && config.rate.is_none());
        assert_eq!(config.leader_election.lease_duration, Duration::from_secs(15));
    }

    #[test]
    fn a_full_file() {
        let config = load(
            r#"
leaderElection: {leaderElect: false, leaseDuration: 1m0s, resourceName: mine}
clientConnection: {kubeconfig: /etc/x.conf, qps: 100, burst: 200, contentType: application/vnd.kubernetes.protobuf}
percentageOfNodesToScore: 50
podMaxBackoffSeconds: 30
profiles:
- schedulerName: packing
  plugins:
    score:
      disabled: [{name: ImageLocality}]
      enabled: [{name: NodeResourcesFit, weight: 10}]
    multiPoint: {disabled: [{name: PodTopologySpread}]}
  pluginConfig:
  - name: NodeResourcesFit
    args:
      apiVersion: kubescheduler.config.k8s.io/v1
      kind: NodeResourcesFitArgs
      scoringStrategy: {type: MostAllocated, resources: [{name: cpu, weight: 1}]}
- schedulerName: second
"#,
        )
        .expect("valid");
        assert_eq!(config.kubeconfig.as_deref(), Some(Path::new("/etc/x.conf")));
        assert_eq!((config.rate, config.backoff.max), (Some((100.0, 200)), Duration::from_secs(30)));
        assert_eq!(config.leader_election.lease_duration, Duration::from_secs(60));
        let packing = &config.profiles[0];
        assert_eq!(packing.percentage_of_nodes_to_score, Some(50));
        let scores: Vec<_> = packing.scores().map(|(p, w)| (p.name, w)).collect();
        assert!(scores.contains(&("NodeResourcesFit", 10)) && !scores.iter().any(|(n, _)| *n == "ImageLocality"));
        assert!(!packing.filters().any(|p| p.name == "PodTopologySpread"));
    }

    fn check(text: &str, expected: &str) {
        let error = format!("{:#}", load(text).err().expect("an error"));
        assert!(error.contains(expected), "{error}");
    }

    #[test]
    fn mistakes_are_named() {
        check("profilez: []", "profilez");
        check("profiles: [{}, {schedulerName: b}]", "schedulerName: Required value");
        check("extenders: [{urlPrefix: 'http://x', managedResources: [{name: cpu}]}]", "invalid extended");
        check("extenders: [{urlPrefix: 'http://x', managedResources: [{name: a/b}, {name: a/b}]}]", "Duplicate");
        check("profiles: [{plugins: {score: {enabled: [{name: Astrology}]}}}]", r#"plugin "Astrology" does not exist"#);
        check("profiles: [{plugins: {permit: {enabled: [{name: Coscheduling}]}}}]", "does not exist");
        check("profiles: [{plugins: {score: {enabled: [{name: NodePorts}]}}}]", "does not extend");
        check("profiles: [{plugins: {bind: {disabled: [{name: '*'}]}}}]", "at least one bind plugin");
        check("profiles: [{pluginConfig: [{name: VolumeBinding, args: {nonsense: 1}}]}]", "nonsense");
        check("profiles: [{plugins: {scores: {}}}]", r#"unknown extension point "scores""#);
        check("profiles: [{schedulerName: a}, {schedulerName: a}]", "Duplicate value");
        check("percentageOfNodesToScore: 101", "not in valid range [0-100]");
        check("leaderElection: {leaseDuration: 5s}", "LeaseDuration must be greater than RenewDeadline");
        check("profiles: [{plugins: {placementScore: {enabled: [{name: A}]}}}]", "TopologyAwareWorkloadScheduling");
        check("extenders: [{urlPrefix: 'https://x', tlsConfig: {insecure: true, caFile: a}}]", "cannot be combined");
        check("extenders: [{}]", "urlPrefix");
        check("extenders: [{urlPrefix: 'http://x/y', prioritizeVerb: p}]", "must have a positive weight");
        let binder = "{urlPrefix: 'http://x', bindVerb: b}";
        check(&format!("extenders: [{binder}, {binder}]"), "multiple extenders implementing bind");
        check("podInitialBackoffSeconds: 0", "must be greater than 0");
        let args = "profiles: [{pluginConfig: [{name: InterPodAffinity, args: {hardPodAffinityWeight: 101}}]}]";
        check(args, "hardPodAffinityWeight: not in valid range [0-100]");
    }

    #[test]
    fn inconsistent_plugin_sets_are_rejected() {
        for (plugins, expected) in [
            ("multiPoint: {disabled: [{name: '*'}]}", "only one queue sort plugin required"),
            ("preFilter: {disabled: [{name: NodePorts}]}", "enabled at filter"),
            ("preScore: {disabled: [{name: '*'}]}", "enabled at score"),
            ("preBind: {disabled: [{name: VolumeBinding}]}", "enabled at filter"),
            ("permit: {enabled: [{name: NodePorts}]}", "does not extend"),
            ("permit: {disabled: [{name: GangScheduling}]}", "feature gate"),
            ("filter: {enabled: [{name: NodePorts}, {name: NodePorts}]}", "twice"),
            ("score: {enabled: [{name: ImageLocality, weight: -1}]}", "out of range"),
        ] {
            check(&format!("profiles: [{{plugins: {{{plugins}}}}}]"), expected);
        }
        let unscored = "profiles: [{plugins: {preScore: {disabled: [{name: '*'}]}, score: {disabled: [{name: '*'}]}}}]";
        assert!(load(unscored).is_ok());
    }

    #[test]
    fn zeros_are_defaults() {
        let text = "leaderElection: {leaseDuration: 0s, resourceLock: ''}\nclientConnection: {qps: 5, burst: 0}";
        let config = load(text).expect("valid");
        assert_eq!((config.leader_election.lease_duration.as_secs(), config.rate), (15, Some((5.0, 100))));
        assert!(load("extenders: [{urlPrefix: 'http://x', httpTimeout: '0'}]").is_ok());
        assert!(load("leaderElection: {leaderElect: false, leaseDuration: 1s}").is_ok());
    }

    #[test]
    fn arguments_that_would_do_nothing_are_refused() {
        let term = "{weight: 1, preference: {matchExpressions: [{key: a, operator: in}]}}";
        let added = format!("{{addedAffinity: {{preferredDuringSchedulingIgnoredDuringExecution: [{term}]}}}}");
        for (name, args, expected) in [
            ("NodeResourcesFit", "3", "not of type"),
            ("NodeResourcesFit", "{kind: NodeAffinityArgs}", "not of type"),
            ("NodeResourcesFit", "{ignoredResourceGroups: [a/b]}", "can't contain"),
            ("NodeResourcesBalancedAllocation", "{resources: [{name: cpu, weight: 2}]}", "with weight 1"),
            ("DynamicResources", "{bindingTimeout: 10ms}", "at least 1 second"),
            ("DynamicResources", "{filterTimeout: -1s}", "filterTimeout: "),
            ("VolumeBinding", "{shape: [{utilization: 0, score: 0}]}", "StorageCapacityScoring"),
            ("NodeAffinity", added.as_str(), "invalid operator"),
        ] {
            check(&format!("profiles: [{{pluginConfig: [{{name: {name}, args: {args}}}]}}]"), expected);
        }
    }

    #[test]
    fn every_upstream_field_is_known() {
        let config = load(include_str!("../testdata/every-field.yaml")).expect("valid");
        assert_eq!((config.kubeconfig, config.profiles[0].device_timeout), (None, Duration::from_secs(90)));
    }
}
