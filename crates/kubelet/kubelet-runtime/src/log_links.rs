//! The symlinks in `/var/log/containers`, whose names tell log shippers which container a log belongs to.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::Pod;
use kubelet_config::settings::Settings;
use podsync::pod as spec;

use crate::sandbox;

/// The 255 bytes of a file name, minus `.log`.
const MAX_NAME: usize = 251;

fn path(settings: &Settings, pod: &Pod, container: &str, id: &str) -> PathBuf {
    let name = format!("{}_{}_{container}-{id}", spec::name(pod), spec::namespace(pod));
    settings.config.container_log_links_dir.join(format!("{name:.MAX_NAME$}.log"))
}

/// Creates the link to a container's log, unless it exists. Call it after the runtime has created the log.
pub fn ensure(settings: &Settings, pod: &Pod, container: &str, id: &str, restart_count: u32) {
    let log = sandbox::log_dir(settings, pod).join(format!("{container}/{restart_count}.log"));
    let made = std::fs::create_dir_all(&settings.config.container_log_links_dir);
    match made.and_then(|()| std::os::unix::fs::symlink(log, path(settings, pod, container, id))) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
            tracing::warn!(%error, id, "failed to create container log symlink")
        }
        _ => {}
    }
}

/// Removes the links whose log is gone. It must not run while a log is being rotated.
pub fn remove_dangling(settings: &Settings) {
    for link in std::fs::read_dir(&settings.config.container_log_links_dir).into_iter().flatten().flatten() {
        if link.path().read_link().is_ok_and(|log| log.starts_with(&settings.config.pod_logs_dir) && !log.exists()) {
            let _ = std::fs::remove_file(link.path());
        }
    }
}
