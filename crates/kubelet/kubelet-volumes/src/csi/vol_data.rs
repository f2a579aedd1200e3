//! Writes upstream's `vol_data.json` files, which backup agents and some CSI drivers read. The kubelet does not read them.

use std::path::{Path, PathBuf};

use kubelet_config::settings::Settings;
use serde_json::json;

use super::{CsiSource, Result, VolumeState, attachment_name};
use crate::mounts::path_error;

pub(super) const FILE: &str = "vol_data.json";

/// Writes the files that are missing or differ.
pub(super) fn write(settings: &Settings, source: &CsiSource, state: &VolumeState) -> Result<()> {
    let mut data = json!({"driverName": state.driver, "volumeHandle": state.handle});
    if let Some(context) = &state.selinux_context {
        data["seLinuxMountContext"] = json!(context);
    }
    if let Some(staging) = state.staging.as_ref().filter(|_| !source.is_block) {
        write_if_changed(&staging.with_file_name(FILE), &data.to_string())?;
    }
    data["specVolID"] = json!(source.name);
    data["nodeName"] = json!(settings.node_name);
    data["attachmentID"] = json!(attachment_name(settings, state));
    if !source.is_block {
        data["volumeLifecycleMode"] = json!(if source.is_persistent() { "Persistent" } else { "Ephemeral" });
    }
    write_if_changed(
        &block_data_file(&state.target).unwrap_or_else(|| state.target.with_file_name(FILE)),
        &data.to_string(),
    )
}

/// Removes the file of a block volume once no pod has it published.
pub(super) fn remove_for_block(target: &Path) {
    if let Some(file) = block_data_file(target).filter(|_| target.parent().is_some_and(|all| !all.exists())) {
        let _ = std::fs::remove_file(&file)
            .and_then(|()| file.ancestors().skip(1).take(2).try_for_each(std::fs::remove_dir));
    }
}

/// Maps `volumeDevices/publish/PV/POD` to `volumeDevices/PV/data/vol_data.json`.
fn block_data_file(target: &Path) -> Option<PathBuf> {
    let volume = target.parent()?;
    let publish = volume.parent().filter(|dir| dir.ends_with("volumeDevices/publish"))?;
    Some(publish.with_file_name(volume.file_name()?).join("data").join(FILE))
}

fn write_if_changed(file: &Path, text: &str) -> Result<()> {
    if std::fs::read_to_string(file).is_ok_and(|found| found == text) {
        return Ok(());
    }
    file.parent()
        .map_or(Ok(()), std::fs::create_dir_all)
        .and_then(|()| std::fs::write(file, text))
        .map_err(path_error(file))
}
