//! `POST /checkpoint/NAMESPACE/POD/CONTAINER`: has the runtime save a running container to an archive (KEP-2008).

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::Context as _;
use http::{Response, StatusCode};
use kubelet_config::settings::Settings;
use kubelet_pods::manager::Pods;

use crate::body::{Body, json, text};
use crate::request::{self, Query};

pub async fn serve(
    settings: &Settings,
    cri: &cri::Client,
    pods: &Pods,
    [namespace, pod, container]: [&str; 3],
    query: &Query,
) -> Response<Body> {
    let Ok(entry) = request::pod(pods, namespace, pod, None).await else {
        return text(StatusCode::NOT_FOUND, "pod does not exist");
    };
    if podsync::pod::container(&entry.desired().pod, container).is_none() {
        return text(StatusCode::NOT_FOUND, format!("container {container} does not exist"));
    }
    let Ok(seconds) = query.all("timeout").last().map_or(Ok(0), |seconds| seconds.parse()) else {
        // Upstream also responds with 404 to an invalid timeout.
        return text(StatusCode::NOT_FOUND, "cannot parse value of timeout parameter");
    };
    let dir = settings.root_dir.join("checkpoints");
    let name = format!("checkpoint-{pod}_{namespace}-{container}-{:.0}.tar", jiff::Timestamp::now());
    let location = dir.join(name).display().to_string();
    let save = async {
        let running = request::running_container(&entry, container).ok();
        let id = running.with_context(|| format!("container {container} not found"))?.id;
        create_private_dir(&dir).with_context(|| format!("failed to create directory {}", dir.display()))?;
        anyhow::Ok(cri.checkpoint_container(id, location.clone(), seconds).await?)
    };
    match save.await {
        Ok(()) => json(&serde_json::json!({"items": [location]})),
        Err(error) => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("checkpointing of {namespace}/{pod}/{container} failed ({error:#})"),
        ),
    }
}

/// Only the owner may access the directory, because an archive holds the container's memory, including its secrets.
fn create_private_dir(dir: &Path) -> std::io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o700))
}
