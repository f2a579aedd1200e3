//! Unstages CSI volumes. A failure is checkpointed for the node and retried, so it does not block the pod's deletion.

use std::path::{Path, PathBuf};

use kubelet_common::checkpoint;
use kubelet_config::settings::Settings;
use kubelet_devices::plugins::wire::csi::NodeUnstageVolumeRequest;
use kubelet_devices::plugins::{Plugins, call};

use super::{
    CALL_TIMEOUT, CsiDeps, Result, VolumeState, driver, ignore_not_found, path_text, remove_unmounted, source,
};
use crate::mounts::{mounts_below, path_error};

fn checkpoint_dir(settings: &Settings) -> PathBuf {
    settings.root_dir.join("unstaging")
}

/// Returns the volumes that failed to unstage. They stay in the node's `volumesInUse`.
pub(super) fn pending_unstages(settings: &Settings) -> Vec<VolumeState> {
    checkpoint::read_all(&checkpoint_dir(settings)).into_iter().map(|(_, state)| state).collect()
}

/// Unstages a volume that no other pod uses, or schedules a retry. The caller holds the volume's lock.
pub(super) async fn unstage_or_defer(settings: &Settings, plugins: &Plugins, state: &VolumeState) -> Result<()> {
    let Some(staging) = &state.staging else { return Ok(()) };
    let name = source::sha256_hex(&path_text(Some(staging)));
    let attempt = async {
        if let Some(path) = pod_mount(&settings.pods_dir(), staging).map_err(path_error(staging))? {
            return Err(format!("the volume is still mounted at {}", path.display()));
        }
        let request =
            NodeUnstageVolumeRequest { volume_id: state.handle.clone(), staging_target_path: path_text(Some(staging)) };
        let mut client = driver(plugins, &state.driver)?.client.clone();
        ignore_not_found(call(CALL_TIMEOUT, client.node_unstage_volume(request)).await)?;
        remove_unmounted(staging)
    };
    match attempt.await {
        Ok(()) => checkpoint::remove::<VolumeState>(&checkpoint_dir(settings), &name),
        Err(error) => {
            tracing::warn!(error, volume = state.unique_name(), "failed to unstage volume; retrying");
            checkpoint::write(&checkpoint_dir(settings), &name, state)
        }
    }
}

/// Returns a pod's bind mount of the staged volume. Checkpoints alone would miss a pod whose checkpoint is unreadable.
fn pod_mount(pods_dir: &Path, staging: &Path) -> std::io::Result<Option<PathBuf>> {
    let (table, staging) = (daemon::mount_table::read()?, mounts_below(staging)?);
    let Some(staged) = table.iter().rfind(|mount| Some(&mount.point) == staging.last()) else { return Ok(None) };
    let pods_dir = pods_dir.canonicalize()?;
    let mut copies = table.iter().filter(|mount| mount.device == staged.device && mount.root == staged.root);
    Ok(copies.find(|mount| mount.point.starts_with(&pods_dir)).map(|mount| mount.point.clone()))
}

/// Completes a pending unstage if the volume is now needed with another SELinux context, which a mount cannot change.
/// The caller holds the volume's lock.
pub(super) async fn unstage_if_context_differs(
    settings: &Settings,
    plugins: &Plugins,
    new: &VolumeState,
) -> Result<()> {
    let differs = |old: &VolumeState| old.staging == new.staging && old.selinux_context != new.selinux_context;
    let Some(old) = pending_unstages(settings).into_iter().find(differs) else { return Ok(()) };
    if !is_used(settings, &old) {
        unstage_or_defer(settings, plugins, &old).await?;
    }
    if pending_unstages(settings).iter().any(differs) {
        return Err("volume is still staged with a different SELinux context".to_owned());
    }
    Ok(())
}

fn is_used(settings: &Settings, state: &VolumeState) -> bool {
    let all = checkpoint::read_all_pods::<VolumeState>(&settings.pods_dir());
    all.iter().any(|other| other.has_called_driver && other.staging == state.staging)
}

/// Retries the volumes that failed to unstage, except those that a pod uses again.
pub async fn retry_unstaging(deps: &dyn CsiDeps) {
    let settings = deps.settings();
    for state in pending_unstages(settings) {
        let _guard = deps.locks().lock(&state.unique_name()).await;
        if is_used(settings, &state) || !pending_unstages(settings).iter().any(|other| other.staging == state.staging) {
            continue;
        }
        if let Err(error) = unstage_or_defer(settings, deps.plugins(), &state).await {
            tracing::warn!(error, volume = state.unique_name(), "failed to checkpoint volume");
        }
        deps.node().request_status_sync();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sub_path::bind;

    #[tokio::test]
    async fn as_root_a_mount_without_a_checkpoint_counts_as_a_user() {
        let scratch = crate::scratch::Scratch::new();
        let [disks, pods, staging] = ["disks", "pods", "staging"].map(|name| scratch.dir(name));
        let user = || pod_mount(&pods, &staging).expect("readable");
        assert_eq!(user(), None);
        bind(&disks, "one", staging.clone()).await.expect("the test runs as root");
        bind(&disks, "other", pods.join("a")).await.expect("mounted");
        assert_eq!(user(), None);
        let published = bind(&staging, ".", pods.join("b")).await.expect("mounted");
        assert_eq!(user(), Some(published));
    }
}
