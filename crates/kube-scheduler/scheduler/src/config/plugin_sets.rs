//! Validates the enabled and disabled plugins of a profile, so that no setting is silently ignored.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use scheduling::extension_point::Point;
use scheduling::plugins;
use scheduling::profile::PluginSet;

const RESERVING_PLUGINS: &[&str] = &["VolumeBinding", "DynamicResources"];
const PRE_FILTER_PLUGINS: &[&str] = &[
    "NodePorts",
    "NodeResourcesFit",
    "VolumeRestrictions",
    "VolumeBinding",
    "PodTopologySpread",
    "InterPodAffinity",
    "DynamicResources",
    "NodeDeclaredFeatures",
];
/// The plugins that, if enabled at the first point, must also be enabled at the second. Others work either way.
const EXTENSION_POINT_DEPENDENCIES: [(&str, &str, &[&str]); 4] = [
    ("filter", "preFilter", PRE_FILTER_PLUGINS),
    ("score", "preScore", &["TaintToleration", "PodTopologySpread", "InterPodAffinity"]),
    ("filter", "reserve", RESERVING_PLUGINS),
    ("filter", "preBind", RESERVING_PLUGINS),
];

/// Validates a profile's plugin sets, which are keyed by extension point.
pub fn check(sets: &BTreeMap<&str, PluginSet>) -> anyhow::Result<()> {
    for (point, set) in sets {
        check_point(point, set).with_context(|| format!("plugins.{point}"))?;
    }
    let is_on = |point: &str, plugin: &str| {
        let is_common = sets.get("multiPoint").is_none_or(|set| set.is_enabled(plugin, true));
        sets.get(point).map_or(is_common, |set| set.is_enabled(plugin, is_common))
    };
    for (point, needed, names) in EXTENSION_POINT_DEPENDENCIES {
        for &plugin in names {
            let is_consistent = !is_on(point, plugin) || is_on(needed, plugin);
            ensure!(is_consistent, "plugins.{needed}: {plugin} must be enabled here because it is enabled at {point}");
        }
    }
    Ok(())
}

fn check_point(point: &str, set: &PluginSet) -> anyhow::Result<()> {
    let mut named = set.enabled.iter().map(|(name, _)| name).chain(&set.disabled);
    ensure!(
        named.all(|name| name != "GangScheduling"),
        "GangScheduling can only be enabled or disabled with its feature gate"
    );
    for (at, (name, weight)) in set.enabled.iter().enumerate() {
        ensure!(plugins::is_known(name), "plugin {name:?} does not exist");
        ensure!(implements_point(name, point), "plugin {name:?} does not extend this extension point");
        ensure!(set.enabled[..at].iter().all(|(other, _)| other != name), "plugin {name:?} is enabled twice");
        let is_in_range = (0..=i64::from(i32::MAX)).contains(&weight.unwrap_or(0));
        ensure!(is_in_range, "plugin {name:?} has a weight that is out of range");
    }
    Ok(())
}

fn implements_point(plugin: &str, point: &str) -> bool {
    let has = |point: Point| plugins::TABLE.iter().any(|row| row.name == plugin && row.points.contains(&point));
    match point {
        "multiPoint" => true,
        "preEnqueue" => has(Point::PreEnqueue) || plugin == "DefaultPreemption",
        "preFilter" => has(Point::Filter),
        "preScore" | "score" => has(Point::Score) || plugin == "VolumeBinding",
        _ => Point::named(point).is_some_and(has),
    }
}
