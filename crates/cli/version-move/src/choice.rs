//! Decides which Kubernetes version a command selects. Pure.

use anyhow::ensure;
use features::Version;

use crate::settings::DaemonSettings;
use crate::versions::{FLAG, Versions, parse_kubeadm_version};

/// Like [`named`], for an optional argument.
pub fn requested(text: Option<&str>) -> anyhow::Result<Option<Version>> {
    text.map_or(Ok(None), parse_kubeadm_version).map_err(anyhow::Error::msg)
}

/// Like [`requested`], for `kubeadm upgrade`. Scripts pass `kubeadm version`'s output to mean this release.
/// That is the same for every cluster, so it requests no move.
pub fn requested_move(text: Option<&str>) -> anyhow::Result<Option<Version>> {
    requested(text.filter(|text| !text.starts_with(daemon::VERSION)))
}

/// Returns the versions of `kubeadm init`: the `requested` one, or else those of an `existing` cluster, or the latest.
pub fn versions_for_init(
    requested: Option<Version>,
    existing: Option<Versions>,
    settings: &DaemonSettings,
) -> anyhow::Result<Versions> {
    let named = requested.or(settings.first_pinned_daemon().map(|(_, version)| version));
    let versions = named.map(Versions::all).or(existing).unwrap_or(Versions::all(Version::LATEST));
    check_extra_args(settings, versions).map(|()| versions)
}

/// Fails if an extra argument gives a daemon another version than the host's, which would skip a move's checks.
pub fn check_extra_args(settings: &DaemonSettings, versions: Versions) -> anyhow::Result<()> {
    for (daemon, version) in settings.pinned_daemons() {
        ensure!(
            version == versions.of_daemon(daemon),
            "an extra argument of {daemon} sets --{FLAG}={version}, but this node is at Kubernetes {versions}: remove it"
        );
    }
    Ok(())
}

/// Returns the target of `kubeadm upgrade`. A `ClusterConfiguration` alone never moves the cluster: it can be outdated.
pub fn for_upgrade(requested: Option<Version>, in_file: Option<Version>, cluster: Version) -> anyhow::Result<Version> {
    if let Some(other) = in_file.filter(|version| requested.is_none() && *version != cluster) {
        anyhow::bail!(
            "the configuration has kubernetesVersion {other}, but the cluster is at {cluster}: correct the file, or move \
             the cluster with `kubeadm upgrade apply v{other}`"
        );
    }
    Ok(requested.unwrap_or(cluster))
}

#[cfg(test)]
mod tests {
    use features::Version::{V1_36, V1_37};
    use serde_json::Value;

    use super::*;
    use crate::settings::tests::settings;

    #[test]
    fn only_a_new_cluster_that_names_no_version_gets_the_latest() {
        let (plain, pinned) =
            (DaemonSettings::default(), settings(&["kubelet"], "--emulated-version=1.36", Value::Null));
        for (requested, existing, settings, expected) in [
            (None, None, &plain, Some(V1_37)),
            (Some(V1_36), None, &plain, Some(V1_36)),
            (None, Some(V1_36), &plain, Some(V1_36)),
            (None, None, &pinned, Some(V1_36)),
            (Some(V1_37), None, &pinned, None),
        ] {
            assert_eq!(
                versions_for_init(requested, existing.map(Versions::all), settings).ok(),
                expected.map(Versions::all)
            );
        }
    }

    #[test]
    fn the_version_that_kubeadm_prints_moves_no_cluster() {
        let moves = [daemon::VERSION, "v1.36.0", "v1.37"].map(|text| requested_move(Some(text)).expect("a version"));
        assert_eq!(moves, [None, Some(V1_36), Some(V1_37)]);
    }

    #[test]
    fn only_an_explicit_version_moves_a_cluster() {
        for (requested, in_file, cluster, expected) in [
            (None, None, V1_36, Some(V1_36)),
            (None, Some(V1_37), V1_37, Some(V1_37)),
            (None, Some(V1_36), V1_37, None),
            (None, Some(V1_37), V1_36, None),
            (Some(V1_37), Some(V1_36), V1_36, Some(V1_37)),
        ] {
            assert_eq!(for_upgrade(requested, in_file, cluster).ok(), expected);
        }
    }
}
