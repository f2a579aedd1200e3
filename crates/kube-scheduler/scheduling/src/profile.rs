//! A scheduler profile: which plugins run at each extension point, and their weights.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use features::{Features, Gate, Version};
use serde_json::Value;

use crate::event::Event;
use crate::extension_point::Point;
use crate::framework::{Cycle, Permit, Plugin};
use crate::node::NodeInfo;
use crate::plugins::{ArgsError, Row, TABLE, dynamic_resources, volume_binding};
use crate::pod::{DEFAULT_SCHEDULER_NAME, PodInfo};
use crate::rejection::Rejection;

/// The plugins that a profile enables and disables at an extension point. `*` in `disabled` disables all defaults.
#[derive(Clone, Debug, Default)]
pub struct PluginSet {
    pub enabled: Vec<(String, Option<i64>)>,
    pub disabled: Vec<String>,
}

impl PluginSet {
    /// Whether a plugin is enabled after this set is applied, given whether it was before.
    pub fn is_enabled(&self, plugin: &str, was_on: bool) -> bool {
        self.position(plugin).is_some() || (was_on && !self.disables(plugin))
    }

    fn disables(&self, plugin: &str) -> bool {
        self.disabled.iter().any(|name| name == plugin || name == "*")
    }

    fn position(&self, plugin: &str) -> Option<usize> {
        self.enabled.iter().position(|(name, _)| name == plugin)
    }
}

#[derive(Clone, Debug, Default)]
pub struct ProfileConfig {
    pub scheduler_name: Option<String>,
    pub percentage_of_nodes_to_score: Option<u8>,
    pub multi_point: PluginSet,
    pub points: BTreeMap<Point, PluginSet>,
    /// `pluginConfig[].args` by plugin name.
    pub args: BTreeMap<String, Value>,
}

#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    #[error("profile {profile:?}: plugin {plugin:?} does not exist")]
    UnknownPlugin { profile: String, plugin: String },
    #[error("profile {profile:?}: invalid pluginConfig of {plugin}")]
    Args { profile: String, plugin: String, source: ArgsError },
    #[error("only one queue sort plugin required for profile with scheduler name {profile:?}, but got {count}")]
    QueueSort { profile: String, count: usize },
    #[error("at least one bind plugin is needed for profile with scheduler name {profile:?}")]
    NoBinder { profile: String },
}

/// A plugin, with the name of its row in the plugin table.
pub struct NamedPlugin {
    pub name: &'static str,
    pub plugin: Arc<dyn Plugin>,
}

impl std::ops::Deref for NamedPlugin {
    type Target = dyn Plugin;

    fn deref(&self) -> &Self::Target {
        &*self.plugin
    }
}

pub struct Profile {
    pub scheduler_name: Box<str>,
    pub percentage_of_nodes_to_score: Option<u8>,
    pub bind_timeout: Duration,
    /// How long a pod waits for the binding conditions of its devices.
    pub device_timeout: Duration,
    pub(crate) version: Version,
    plugins: Vec<NamedPlugin>,
    /// For each [`Point`], the indexes into `plugins` and the weights.
    points: [Vec<(usize, i64)>; Point::ALL.len()],
}

impl Profile {
    pub fn new(config: &ProfileConfig) -> Result<Self, ProfileError> {
        Self::from_table(config, TABLE, Features::DEFAULT)
    }

    /// Like [`Self::new`], with the given feature gates.
    pub fn with_features(config: &ProfileConfig, features: Features) -> Result<Self, ProfileError> {
        let scores_capacity = features.is_on(Gate::StorageCapacityScoring);
        let row = |row: &Row| {
            if scores_capacity && row.name == volume_binding::NAME { volume_binding::scoring::PLUGIN_ROW } else { *row }
        };
        Self::from_table(config, &Vec::from_iter(TABLE.iter().map(row)), features)
    }

    /// Builds a profile from the plugins of `table`. Each is enabled unless `config` disables it.
    pub fn from_table(config: &ProfileConfig, table: &[Row], features: Features) -> Result<Self, ProfileError> {
        let name = config.scheduler_name.as_deref().unwrap_or(DEFAULT_SCHEDULER_NAME);
        let enabled = config.points.values().chain([&config.multi_point]).flat_map(|set| &set.enabled);
        let mut named = config.args.keys().chain(enabled.map(|(plugin, _)| plugin));
        if let Some(plugin) = named.find(|plugin| table.iter().all(|row| row.name != *plugin)) {
            return Err(ProfileError::UnknownPlugin { profile: name.into(), plugin: plugin.clone() });
        }
        let args = |plugin: &str| config.args.get(plugin).unwrap_or(&Value::Null);
        let failed = |plugin: &str, source| ProfileError::Args { profile: name.into(), plugin: plugin.into(), source };
        let bind_timeout = volume_binding::bind_timeout(features, args(volume_binding::NAME));
        let device_timeout = dynamic_resources::binding_timeout(args(dynamic_resources::NAME));
        let mut profile = Profile {
            scheduler_name: name.into(),
            percentage_of_nodes_to_score: config.percentage_of_nodes_to_score,
            bind_timeout: bind_timeout.map_err(|source| failed(volume_binding::NAME, source))?,
            device_timeout: device_timeout.map_err(|source| failed(dynamic_resources::NAME, source))?,
            version: features.version(),
            plugins: Vec::new(),
            points: Default::default(),
        };
        for (point, _) in Point::ALL {
            for (row, weight) in enabled_plugins(config, table, point) {
                let at = profile.build(row, args(row.name)).map_err(|source| failed(row.name, source))?;
                profile.points[point as usize].push((at, weight));
            }
        }
        profile.validate()
    }

    /// Builds a plugin, once for all of its points, and returns its index.
    fn build(&mut self, row: &Row, args: &Value) -> Result<usize, ArgsError> {
        if let Some(at) = self.plugins.iter().position(|plugin| plugin.name == row.name) {
            return Ok(at);
        }
        self.plugins.push(NamedPlugin { name: row.name, plugin: (row.build)(args)?.into() });
        Ok(self.plugins.len() - 1)
    }

    fn validate(self) -> Result<Self, ProfileError> {
        let profile = self.scheduler_name.to_string();
        match (self.plugins_at(Point::QueueSort).count(), self.plugins_at(Point::Bind).count()) {
            (1, 0) => Err(ProfileError::NoBinder { profile }),
            (1, _) => Ok(self),
            (count, _) => Err(ProfileError::QueueSort { profile, count }),
        }
    }

    pub fn plugins_at(&self, point: Point) -> impl Iterator<Item = &NamedPlugin> {
        self.points[point as usize].iter().map(|(at, _)| &self.plugins[*at])
    }

    pub fn has_plugin(&self, point: Point, plugin: &str) -> bool {
        self.plugins_at(point).any(|own| own.name == plugin)
    }

    pub fn queue_sort(&self) -> &NamedPlugin {
        &self.plugins[self.points[Point::QueueSort as usize][0].0]
    }

    pub fn filters(&self) -> impl Iterator<Item = &NamedPlugin> {
        self.plugins_at(Point::Filter)
    }

    pub(crate) fn post_filters(&self) -> impl Iterator<Item = &NamedPlugin> {
        self.plugins_at(Point::PostFilter)
    }

    pub fn scores(&self) -> impl Iterator<Item = (&NamedPlugin, i64)> {
        self.points[Point::Score as usize].iter().map(|(at, weight)| (&self.plugins[*at], *weight))
    }

    /// Runs `preEnqueue`, and returns the first rejection.
    pub fn run_pre_enqueue(&self, pod: &PodInfo) -> Option<(&'static str, Rejection)> {
        self.plugins_at(Point::PreEnqueue).find_map(|plugin| Some((plugin.name, plugin.pre_enqueue(pod).err()?)))
    }

    /// Runs `permit`. Returns the first denial, or else the shortest wait, or `None` if all plugins allow the pod.
    pub fn run_permit(&self, cycle: Cycle<'_>, node: &NodeInfo) -> Option<(&'static str, Permit)> {
        let answers = self.plugins_at(Point::Permit).map(|plugin| (plugin.name, plugin.permit(cycle, node)));
        answers.filter(|(_, permit)| *permit != Permit::Allow).min_by_key(|(_, permit)| match permit {
            Permit::Wait(longest) => Some(*longest),
            _ => None,
        })
    }

    /// Whether `event` may make a pod schedulable that `plugin` rejected.
    pub fn queueing_hint(&self, plugin: &str, pod: &PodInfo, event: Event<'_>) -> bool {
        self.plugins.iter().any(|p| p.name == plugin && p.queueing_hint(pod, event))
    }
}

impl Default for Profile {
    fn default() -> Self {
        Profile::new(&ProfileConfig::default()).expect("the default plugins have valid defaults")
    }
}

/// Returns the plugins of one extension point with their weights. `multiPoint` overrides the defaults, and the point's
/// own set overrides `multiPoint`.
fn enabled_plugins<'a>(config: &ProfileConfig, table: &'a [Row], point: Point) -> Vec<(&'a Row, i64)> {
    let (common, own) = (&config.multi_point, config.points.get(&point).cloned().unwrap_or_default());
    let named = || own.enabled.iter().chain(&common.enabled);
    let mut enabled = Vec::new();
    for row in table.iter().filter(|row| row.points.contains(&point)) {
        if own.is_enabled(row.name, common.is_enabled(row.name, true)) {
            let given = named().find(|(name, _)| name == row.name);
            enabled.push((row, given.map_or(row.weight, |(_, weight)| weight.unwrap_or(1).max(1))));
        }
    }
    if point == Point::Filter {
        enabled.sort_by_key(|(row, _)| filter_order(row.name, common, &own));
    }
    enabled
}

/// Returns a filter's sort key. The order matters because only a node's first rejection is reported. Already enabled
/// plugins that the point lists come first, then the defaults, then those added by `multiPoint`, then those added by
/// the point.
fn filter_order(plugin: &str, common: &PluginSet, own: &PluginSet) -> (u8, Option<usize>) {
    match own.position(plugin) {
        Some(at) if common.is_enabled(plugin, true) && !own.disables(plugin) => (0, Some(at)),
        None => (1, common.position(plugin).filter(|_| common.disables(plugin))),
        Some(at) => (2, Some(at)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(config: &ProfileConfig) -> Vec<&'static str> {
        Profile::new(config).expect("a valid profile").filters().map(|p| p.name).collect()
    }

    #[test]
    fn defaults_have_upstreams_weights() {
        let profile = Profile::default();
        let mut weights: Vec<_> = profile.scores().map(|(p, w)| (p.name, w)).collect();
        weights.sort();
        assert_eq!(
            weights,
            [
                ("DynamicResources", 2),
                ("ImageLocality", 1),
                ("InterPodAffinity", 2),
                ("NodeAffinity", 2),
                ("NodeResourcesBalancedAllocation", 1),
                ("NodeResourcesFit", 1),
                ("PodTopologySpread", 2),
                ("TaintToleration", 3),
            ]
        );
    }

    #[test]
    fn plugins_can_be_switched() {
        let mut config = ProfileConfig::default();
        config.multi_point.disabled = vec!["NodePorts".into()];
        assert!(!filters(&config).contains(&"NodePorts"));
        assert!(filters(&config).contains(&"NodeName"));
        let only = PluginSet { disabled: vec!["*".into()], enabled: vec![("NodeName".into(), None)] };
        config.points.insert(Point::Filter, only);
        assert_eq!(filters(&config), ["NodeName"]);
        let weighted = PluginSet { enabled: vec![("ImageLocality".into(), Some(9))], ..PluginSet::default() };
        config.points.insert(Point::Score, weighted);
        let profile = Profile::new(&config).expect("a valid profile");
        assert!(profile.scores().any(|(p, w)| p.name == "ImageLocality" && w == 9));
    }

    #[test]
    fn unknown_plugins_are_refused() {
        let mut config = ProfileConfig::default();
        config.multi_point.enabled = vec![("Astrology".into(), None)];
        let error = Profile::new(&config).err().expect("an error").to_string();
        assert_eq!(error, r#"profile "default-scheduler": plugin "Astrology" does not exist"#);
    }

    #[test]
    fn an_extension_point_overrides_multi_point() {
        let mut config = ProfileConfig::default();
        config.multi_point.enabled = vec![("NodeAffinity".into(), Some(5))];
        assert_eq!(filters(&config), filters(&ProfileConfig::default()));
        let own = PluginSet { disabled: vec!["NodeAffinity".into()], enabled: vec![("NodePorts".into(), None)] };
        config.points.insert(Point::Filter, own);
        assert!(!filters(&config).contains(&"NodeAffinity"));
        assert_eq!(filters(&config)[0], "NodePorts");
    }
}
