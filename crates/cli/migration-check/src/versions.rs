//! Finds the version and feature gates with which Coxswain's daemons would replace the cluster's. Pure.

use features::{Features, Gate, Version};
use serde_json::Value;

use crate::component::Component;
use crate::finding::Finding;
use crate::finding::Severity::Blocker;

const FLAG: &str = "--emulated-version";

/// Returns the oldest version of Coxswain that is not older than a server with this `/version`.
pub fn minimum_version(info: &Value) -> Result<Version, Finding> {
    let minor = |field: &str| info[field].as_str()?.trim_end_matches('+').parse::<u32>().ok();
    let minor = minor("emulationMinor").or(minor("minor")).unwrap_or_default();
    Version::ALL.iter().copied().find(|version| version.minor() >= minor).ok_or_else(|| {
        let problem = format!("the cluster is at Kubernetes 1.{minor}, and this release ends at {}", Version::LATEST);
        Blocker.finding("kube-apiserver", problem, "use a later release of Coxswain")
    })
}

/// Adds the flag to a daemon that would be older than `needed` without it, so that the other checks see the fixed daemon.
pub fn require_version(component: &mut Component, needed: Version) -> Option<Finding> {
    if needed == Version::default() || component.flag(FLAG).is_some() {
        return None;
    }
    component.arguments.push(format!("{FLAG}={needed}"));
    let problem = format!("without {FLAG}={needed}, it would go back to Kubernetes {}", Version::default());
    Some(Blocker.finding(component.name, problem, "add the flag to the manifest; upstream's daemon accepts it too"))
}

/// Returns what a daemon's flags select. The check of the flags reports invalid values.
pub fn features(component: &Component) -> Features {
    let version = component.flag(FLAG).and_then(|text| daemon::emulation::parse(text).ok());
    let lists = component.arguments.iter().filter_map(|word| word.strip_prefix("--feature-gates="));
    let gate = |pair: &str| {
        let (name, value) = pair.trim().trim_start_matches("kube:").split_once('=')?;
        Some((Gate::named(name.trim())?, gosyntax::boolean(value.trim())?))
    };
    let gates = lists.flat_map(|list| list.split(',')).filter_map(gate);
    gates.fold(Features::of(version.unwrap_or_default()), |features, (gate, is_on)| features.with(gate, is_on))
}

#[cfg(test)]
mod tests {
    use features::Version::{V1_36, V1_37};
    use serde_json::json;

    use super::*;

    #[test]
    fn the_emulated_version_of_the_cluster_counts() {
        for (info, expected) in [
            (json!({"minor": "33"}), Some(V1_36)),
            (json!({"minor": "37+"}), Some(V1_37)),
            (json!({"minor": "37", "emulationMinor": "36"}), Some(V1_36)),
            (json!({"minor": "38", "emulationMinor": "38"}), None),
        ] {
            assert_eq!(minimum_version(&info).ok(), expected, "{info}");
        }
    }

    #[test]
    fn a_daemon_of_1_37_needs_the_flag() {
        let command = ["a", "--feature-gates=Other=true,PodsAPI=false", "--feature-gates=ClusterTrustBundle=true"];
        let spec = json!({"containers": [{"name": "a", "command": command}]});
        let mut component = Component::read("a", &spec, "/".as_ref()).expect("valid");
        assert_eq!(require_version(&mut component, V1_36), None);
        assert_eq!(features(&component), Features::DEFAULT.with(Gate::ClusterTrustBundle, true));
        assert!(
            require_version(&mut component, V1_37).is_some_and(|it| it.problem.contains("--emulated-version=1.37"))
        );
        assert_eq!(require_version(&mut component, V1_37), None);
        assert_eq!(features(&component), Features::of(V1_37).with(Gate::PodsAPI, false));
    }
}
