//! The report in a host's Node, and the work that an order requires of the host. Pure.

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use crate::order::{Package, PackageFormat, RolloutAction, TrustAnchor};

/// The version of the order format that this release understands. Version 1 adds reboots and named files.
pub const ORDER_VERSION: u32 = 1;

/// Only the host itself can write its report. Unknown fields are ignored, because hosts run different releases.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostReport {
    pub pin: Option<TrustAnchor>,
    pub id: String,
    pub installation: Installation,
    /// The last order that the host accepted, to which `phase` and `message` belong.
    pub sequence: u64,
    pub phase: Phase,
    pub message: String,
    /// Why the host refuses the published order.
    pub refusal: Option<String>,
}

/// A host's progress in an order. A newer order starts again at `Idle` or `Fetching`, but never during `Running`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub enum Phase {
    /// The order does not name the host.
    #[default]
    Idle,
    /// Leads to `Waiting`, to `Done` if the host has nothing to do, or to `Failed` if it cannot take part.
    Fetching,
    /// Leads to `Running` on the host's turn.
    Waiting,
    /// Leads to `Done` or `Failed`, or back to `Waiting` if the rollout stops before the host switches releases.
    Running,
    Done,
    Failed,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Installation {
    pub format: PackageFormat,
    pub architecture: String,
    /// The version of the installed package, which need not be running.
    pub package_version: String,
    /// The name of the active release: a version, a hyphen and a digest of the settings.
    pub release: String,
    /// Whether some daemons may still run another release.
    pub is_interrupted: bool,
    /// Whether the kernel is known to lack WireGuard.
    pub lacks_wireguard: bool,
    /// See [`version_move::host_state`]. It is empty in releases that have only one version.
    pub kubernetes: String,
    /// The agent's [`ORDER_VERSION`].
    pub order_version: u32,
    /// The ordered change that `kubeadm upgrade rollback` would undo.
    pub last_change: Option<Applied>,
}

/// A change that moved a host from one release to another.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Applied {
    pub change: String,
    pub from: String,
    pub to: String,
}

#[derive(Debug, PartialEq)]
pub enum HostTask<'a> {
    Nothing,
    /// Installs the package, if there is one, and applies the installed version.
    Apply {
        package: Option<&'a Package>,
        version: &'a str,
        config: Option<&'a str>,
    },
    Rollback {
        to: &'a str,
    },
    Move {
        to: &'a str,
    },
    Reboot {
        if_required: bool,
    },
}

/// Returns the version in the name of a release, which is `VERSION-DIGEST`.
pub fn version_of(release: &str) -> &str {
    release.rsplit_once('-').unwrap_or_default().0
}

impl Installation {
    /// Returns what the host must do for an action, or why it cannot take part.
    pub fn required_task<'a>(&'a self, action: &'a RolloutAction) -> anyhow::Result<HostTask<'a>> {
        let change = match action {
            RolloutAction::Apply(change) => change,
            RolloutAction::Rollback { change } => {
                let applied = self.last_change.as_ref().filter(|applied| applied.change == *change);
                return Ok(applied.map_or(HostTask::Nothing, |applied| HostTask::Rollback { to: &applied.from }));
            }
            RolloutAction::Move { to } if self.kubernetes == *to => return Ok(HostTask::Nothing),
            RolloutAction::Move { to } => {
                ensure!(!self.kubernetes.is_empty(), "it runs an older release: upgrade it first");
                // `kubeadm upgrade apply` would also start the installed package, which nobody ordered.
                let is_running = version_of(&self.release) == self.package_version;
                ensure!(is_running && !self.is_interrupted, "it does not run its installed package: upgrade it first");
                return Ok(HostTask::Move { to });
            }
            RolloutAction::Reboot { if_required } => {
                ensure!(self.order_version >= 1, "it runs an older release: upgrade it first");
                ensure!(!self.is_interrupted, "its upgrade or rollback was interrupted: finish that first");
                return Ok(HostTask::Reboot { if_required: *if_required });
            }
            RolloutAction::Cancel => return Ok(HostTask::Nothing),
        };
        let running = version_of(&self.release);
        ensure!(!running.is_empty(), "it has no active release");
        let version = change.version.as_deref().unwrap_or(running);
        if version == running && change.config.is_none() && !self.is_interrupted {
            return Ok(HostTask::Nothing);
        }
        let Self { format, architecture, package_version, .. } = self;
        let package = change.packages.iter().find(|one| one.format == *format && one.architecture == *architecture);
        // Applying settings with another installed version would be an upgrade that nobody ordered.
        ensure!(
            package.is_some() || package_version == version,
            "it has version {package_version} installed: {} the {architecture} {format} of {version}",
            if *format == PackageFormat::Rpm { "first install on it" } else { "also pass" }
        );
        Ok(HostTask::Apply { package, version, config: change.config.as_deref() })
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::order::ReleaseChange;

    #[test]
    fn a_host_moves_only_with_the_release_that_it_runs() {
        let action = RolloutAction::Move { to: "1.37".into() };
        for (kubernetes, package, expected) in [
            ("1.36", "1", Some(HostTask::Move { to: "1.37" })),
            ("1.37 (partly)", "1", Some(HostTask::Move { to: "1.37" })),
            ("1.37", "2", Some(HostTask::Nothing)),
            ("1.36", "2", None),
            ("", "1", None),
        ] {
            let (kubernetes, release) = (kubernetes.into(), "1-0a0a0a0a".into());
            let host = Installation { kubernetes, release, package_version: package.into(), ..Installation::default() };
            assert_eq!(host.required_task(&action).ok(), expected, "{host:?}");
        }
    }

    pub fn installation(format: PackageFormat, architecture: &str, installed: &str) -> Installation {
        let (architecture, package_version) = (architecture.to_owned(), installed.to_owned());
        Installation { format, architecture, package_version, release: "1-0a0a0a0a".into(), ..Default::default() }
    }

    /// An upgrade with tarballs for two architectures.
    pub fn upgrade(version: &str) -> RolloutAction {
        let tarball = |name: &str| Package {
            format: PackageFormat::Tarball,
            architecture: name.into(),
            sha256: name.into(),
            size: 1,
        };
        let packages = vec![tarball("amd64"), tarball("arm64")];
        RolloutAction::Apply(ReleaseChange { version: Some(version.into()), packages, ..ReleaseChange::default() })
    }

    #[test]
    fn a_host_needs_the_package_of_its_format_and_architecture_unless_that_version_is_installed() {
        let action = upgrade("2");
        for (format, architecture, installed, expected) in [
            (PackageFormat::Tarball, "arm64", "1", r#"sha256: "arm64""#),
            (PackageFormat::Tarball, "amd64", "2", r#"sha256: "amd64""#),
            (PackageFormat::Tarball, "riscv64", "1", "also pass the riscv64 tarball of 2"),
            (PackageFormat::Deb, "amd64", "1", "also pass the amd64 .deb of 2"),
            (PackageFormat::Rpm, "amd64", "1", "first install on it the amd64 .rpm of 2"),
            (PackageFormat::Rpm, "amd64", "2", r#"package: None, version: "2""#),
        ] {
            let host = installation(format, architecture, installed);
            let work = host.required_task(&action).map_or_else(|error| error.to_string(), |work| format!("{work:?}"));
            assert!(work.contains(expected), "{work}");
        }
    }

    #[test]
    fn a_host_at_the_version_does_nothing_unless_it_was_interrupted() -> anyhow::Result<()> {
        let mut host = installation(PackageFormat::Tarball, "amd64", "3");
        assert_eq!(host.required_task(&upgrade("1"))?, HostTask::Nothing);
        host.is_interrupted = true;
        assert_ne!(host.required_task(&upgrade("1"))?, HostTask::Nothing);
        Ok(())
    }

    #[test]
    fn new_settings_never_activate_a_package_that_is_only_installed() {
        let action = RolloutAction::Apply(ReleaseChange { config: Some("a".into()), ..ReleaseChange::default() });
        let expected = HostTask::Apply { package: None, version: "1", config: Some("a") };
        assert_eq!(installation(PackageFormat::Deb, "amd64", "1").required_task(&action).ok(), Some(expected));
        assert!(installation(PackageFormat::Deb, "amd64", "2").required_task(&action).is_err());
    }

    #[test]
    fn a_rollback_undoes_only_the_named_change() -> anyhow::Result<()> {
        let mut host = installation(PackageFormat::Deb, "amd64", "1");
        host.last_change = Some(Applied { change: "a".into(), from: "0-x".into(), to: "1-x".into() });
        assert_eq!(
            host.required_task(&RolloutAction::Rollback { change: "a".into() })?,
            HostTask::Rollback { to: "0-x" }
        );
        assert_eq!(host.required_task(&RolloutAction::Rollback { change: "b".into() })?, HostTask::Nothing);
        Ok(())
    }

    #[test]
    fn a_host_reboots_unless_it_is_too_old_or_between_two_releases() {
        for (order_version, is_interrupted, expected) in [(1, false, true), (0, false, false), (1, true, false)] {
            let host = Installation { order_version, is_interrupted, ..Installation::default() };
            assert_eq!(host.required_task(&RolloutAction::Reboot { if_required: false }).is_ok(), expected);
        }
    }
}
