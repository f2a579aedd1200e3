//! Unstages CSI volumes. A failure is checkpointed for the node and retried, so it does not block the pod's deletion.

use std::path::PathBuf;

use kubelet_common::checkpoint;
use kubelet_config::settings::Settings;
use kubelet_devices::plugins::wire::csi::NodeUnstageVolumeRequest;
use kubelet_devices::plugins::{Plugins, call};

use super::{ASK, CsiDeps, Result, VolumeState, clear, driver, source, text, undone};

fn dir(settings: &Settings) -> PathBuf {
    settings.root_dir.join("unstaging")
}

/// Returns the volumes that failed to unstage. They stay in the node's `volumesInUse`.
pub(super) fn pending(settings: &Settings) -> Vec<VolumeState> {
    checkpoint::of_pod(&dir(settings)).into_iter().map(|(_, held)| held).collect()
}

/// Unstages a volume that no other pod uses, or schedules a retry. The caller holds the volume's lock.
pub(super) async fn now_or_later(settings: &Settings, plugins: &Plugins, held: &VolumeState) -> Result<()> {
    let Some(staging) = &held.staging else { return Ok(()) };
    let name = source::hash(&text(Some(staging)));
    let attempt = async {
        let request =
            NodeUnstageVolumeRequest { volume_id: held.handle.clone(), staging_target_path: text(Some(staging)) };
        let mut client = driver(plugins, &held.driver)?.client.clone();
        undone(call(ASK, client.node_unstage_volume(request)).await)?;
        clear(staging)
    };
    match attempt.await {
        Ok(()) => checkpoint::remove::<VolumeState>(&dir(settings), &name),
        Err(error) => {
            tracing::warn!(error, volume = held.unique_name(), "failed to unstage volume; retrying");
            checkpoint::write(&dir(settings), &name, held)
        }
    }
}

/// Completes a pending unstage if the volume is now needed with another SELinux context, which a mount cannot change.
/// The caller holds the volume's lock.
pub(super) async fn if_context_differs(settings: &Settings, plugins: &Plugins, new: &VolumeState) -> Result<()> {
    let differs = |old: &VolumeState| old.staging == new.staging && old.selinux_context != new.selinux_context;
    let Some(old) = pending(settings).into_iter().find(differs) else { return Ok(()) };
    if !is_used(settings, &old) {
        now_or_later(settings, plugins, &old).await?;
    }
    if pending(settings).iter().any(differs) {
        return Err("volume is still staged with a different SELinux context".to_owned());
    }
    Ok(())
}

fn is_used(settings: &Settings, held: &VolumeState) -> bool {
    let all = checkpoint::of_node::<VolumeState>(&settings.pods_dir());
    all.iter().any(|other| other.is_asked && other.staging == held.staging)
}

/// Retries the volumes that failed to unstage, except those that a pod uses again.
pub async fn retry_unstaging(deps: &dyn CsiDeps) {
    let settings = deps.settings();
    for held in pending(settings) {
        let _guard = deps.locks().take(&held.unique_name()).await;
        if is_used(settings, &held) || !pending(settings).iter().any(|other| other.staging == held.staging) {
            continue;
        }
        if let Err(error) = now_or_later(settings, deps.plugins(), &held).await {
            tracing::warn!(error, volume = held.unique_name(), "failed to checkpoint volume");
        }
        deps.node().report();
    }
}
