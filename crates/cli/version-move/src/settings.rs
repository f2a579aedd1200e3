//! The feature gates that a move switches, and the settings that depend on them.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context as _;
use features::{Features, Gate, Version};
use host_setup::files;
use host_setup::rest::each;
use serde_json::Value;

use crate::versions::{self, API_SERVER, CONTROLLER_MANAGER, DAEMONS, FLAG, KUBELET, SCHEDULER};

/// What the user has configured for the daemons of one host.
#[derive(Clone, Debug, Default)]
pub struct DaemonSettings {
    arguments: BTreeMap<&'static str, Vec<String>>,
    pub(crate) kubelet: Value,
}

impl DaemonSettings {
    /// `extra_args` returns the user's arguments for a daemon, as `--name=value`. `kubelet` is a `KubeletConfiguration`.
    pub fn new(extra_args: impl Fn(&str) -> Vec<String>, kubelet: Value) -> Self {
        Self { arguments: DAEMONS.into_iter().map(|daemon| (daemon, extra_args(daemon))).collect(), kubelet }
    }

    pub(crate) fn flag_values<'a>(&'a self, daemon: &str, flag: &'a str) -> impl Iterator<Item = &'a str> {
        versions::flag_values(self.arguments.get(daemon).map_or(&[][..], Vec::as_slice), flag)
    }

    /// Returns a daemon whose user-supplied arguments set [`FLAG`], and that version, which we cannot change.
    pub fn first_pinned_daemon(&self) -> Option<(&'static str, Version)> {
        self.pinned_daemons().next()
    }

    pub(crate) fn pinned_daemons(&self) -> impl Iterator<Item = (&'static str, Version)> {
        self.arguments.iter().filter_map(|(daemon, arguments)| Some((*daemon, versions::of_arguments(arguments)?)))
    }

    /// Fails if [`Self::first_pinned_daemon`] finds a daemon.
    pub fn check_not_pinned(&self) -> anyhow::Result<()> {
        let Some((daemon, _)) = self.first_pinned_daemon() else { return Ok(()) };
        anyhow::bail!(
            "cannot change the Kubernetes version while an extra argument of {daemon} sets --{FLAG}: remove it"
        )
    }

    fn is_on(&self, daemon: &str, gate: Gate, version: Version) -> bool {
        let pairs = self.flag_values(daemon, "feature-gates").flat_map(|list| list.split(','));
        let own = pairs.filter_map(|pair| pair.split_once('=')).filter(|(name, _)| name.trim() == gate.name());
        let configured = self.kubelet["featureGates"][gate.name()].as_bool().filter(|_| daemon == KUBELET);
        let given = own.last().and_then(|(_, value)| gosyntax::boolean(value.trim())).or(configured);
        given.unwrap_or(Features::of(version).is_on(gate))
    }

    /// Returns the directories of static admission manifests that the API server's admission configuration names.
    pub(crate) fn static_manifests(&self) -> anyhow::Result<Vec<String>> {
        let file = self.flag_values(API_SERVER, "admission-control-config-file").last();
        let Some(file) = file.filter(|file| !file.is_empty()).map(Path::new) else { return Ok(Vec::new()) };
        let read = |path: &Path| {
            let parsed = daemon::config::yaml::<Value>(&files::text(path)?);
            parsed
                .map_err(|error| anyhow::anyhow!(daemon::config::yaml_error_message(&error)))
                .with_context(|| format!("invalid admission configuration {}", path.display()))
        };
        let mut found = Vec::new();
        for plugin in each(&read(file)?["plugins"]) {
            let configuration = match plugin["path"].as_str().filter(|path| !path.is_empty()) {
                Some(path) if plugin["configuration"].is_null() => read(&file.parent().unwrap_or(file).join(path))?,
                _ => plugin["configuration"].clone(),
            };
            found.extend(configuration["staticManifestsDir"].as_str().filter(|dir| !dir.is_empty()).map(str::to_owned));
        }
        Ok(found)
    }
}

/// Returns the daemons that all need a gate for its feature to work.
pub fn users(gate: Gate) -> &'static [&'static str] {
    match gate {
        Gate::ClusterTrustBundleProjection | Gate::PodCertificateRequest | Gate::SELinuxMount => &[API_SERVER, KUBELET],
        Gate::DRADeviceTaintRules => &[API_SERVER, CONTROLLER_MANAGER, SCHEDULER],
        Gate::ClusterTrustBundle | Gate::HPAScaleToZero | Gate::StorageVersionMigrator => {
            &[API_SERVER, CONTROLLER_MANAGER]
        }
        Gate::VolumeLimitScaling => &[API_SERVER, SCHEDULER],
        Gate::MemoryQoS => &[KUBELET],
        _ => &[API_SERVER],
    }
}

/// A move between two versions, with the user's settings, which it does not change.
#[derive(Clone, Debug)]
pub struct VersionChange {
    pub(crate) settings: DaemonSettings,
    pub(crate) from: Version,
    pub(crate) to: Version,
}

impl VersionChange {
    /// Describes a change of the Kubernetes version. [`Self::check`] finds its effects.
    pub fn new(settings: DaemonSettings, from: Version, to: Version) -> Self {
        Self { settings, from, to }
    }

    fn switches(&self, gate: Gate, off: Version, on: Version) -> bool {
        users(gate)
            .iter()
            .any(|daemon| !self.settings.is_on(daemon, gate, off) && self.settings.is_on(daemon, gate, on))
    }

    pub(crate) fn turns_on(&self, gate: Gate) -> bool {
        self.switches(gate, self.from, self.to) && users(gate).iter().all(|it| self.settings.is_on(it, gate, self.to))
    }

    pub(crate) fn turns_off(&self, gate: Gate) -> bool {
        self.switches(gate, self.to, self.from)
    }
}

#[cfg(test)]
pub mod tests {
    use features::Version::{V1_36, V1_37};
    use serde_json::json;

    use super::*;

    pub fn settings(daemons: &[&str], argument: &str, kubelet: Value) -> DaemonSettings {
        DaemonSettings::new(|daemon| Vec::from_iter(daemons.contains(&daemon).then(|| argument.to_owned())), kubelet)
    }

    #[test]
    fn a_gate_that_is_set_for_every_daemon_that_needs_it_does_not_change() {
        let (gate, flag) = (Gate::PodCertificateRequest, "--feature-gates=A=false,PodCertificateRequest=true");
        let kubelet = |is_on: bool| json!({"featureGates": {"PodCertificateRequest": is_on}});
        for (settings, turns_on, turns_off) in [
            (DaemonSettings::default(), true, true),
            (settings(&[API_SERVER], flag, Value::Null), true, true),
            (settings(&[API_SERVER], flag, kubelet(true)), false, false),
            (settings(&[API_SERVER, KUBELET], flag, kubelet(false)), false, false),
            (settings(&[], flag, kubelet(false)), false, true),
        ] {
            assert_eq!(VersionChange::new(settings.clone(), V1_36, V1_37).turns_on(gate), turns_on, "{settings:?}");
            assert_eq!(VersionChange::new(settings.clone(), V1_37, V1_36).turns_off(gate), turns_off, "{settings:?}");
        }
    }

    #[test]
    fn static_manifests_are_found_inline_and_in_a_plugins_file() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let plugins = "plugins: [{configuration: {staticManifestsDir: /a}}, {path: b.yaml}, {configuration: {}}]";
        std::fs::write(dir.path().join("admission.yaml"), plugins)?;
        std::fs::write(dir.path().join("b.yaml"), "staticManifestsDir: /b")?;
        let flag = format!("--admission-control-config-file={}/admission.yaml", dir.path().display());
        assert_eq!(settings(&[API_SERVER], &flag, Value::Null).static_manifests()?, ["/a", "/b"]);
        Ok(())
    }
}
