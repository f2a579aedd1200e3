//! `/var/log/containers`: a link to each container's log, from whose name shippers of logs know whose it is.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::Pod;
use podsync::pod as spec;

use super::sandbox;
use crate::context::Context;

/// Without `.log`, of the 255 bytes that a file's name may have.
const MAX_NAME: usize = 251;

fn path(ctx: &Context, pod: &Pod, container: &str, id: &str) -> PathBuf {
    let name = format!("{}_{}_{container}-{id}", spec::name(pod), spec::namespace(pod));
    ctx.settings.config.container_log_links_dir.join(format!("{name:.MAX_NAME$}.log"))
}

/// Once the runtime has made the log; a link that is there stays.
pub fn ensure(ctx: &Context, pod: &Pod, container: &str, id: &str, restart_count: u32) {
    let log = sandbox::log_dir(ctx, pod).join(format!("{container}/{restart_count}.log"));
    let made = std::fs::create_dir_all(&ctx.settings.config.container_log_links_dir);
    match made.and_then(|()| std::os::unix::fs::symlink(log, path(ctx, pod, container, id))) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
            tracing::warn!(%error, id, "failed to create container log symlink")
        }
        _ => {}
    }
}

/// Removes those whose log has gone. Not while a log is being rotated.
pub fn sweep(ctx: &Context) {
    for link in std::fs::read_dir(&ctx.settings.config.container_log_links_dir).into_iter().flatten().flatten() {
        if link.path().read_link().is_ok_and(|log| log.starts_with(&ctx.settings.config.pod_logs_dir) && !log.exists())
        {
            let _ = std::fs::remove_file(link.path());
        }
    }
}
