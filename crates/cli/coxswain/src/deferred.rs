//! Handles API writes that admission refused during `up`, which warns and goes on. The supervisor retries them.

use std::time::Duration;

use anyhow::Context as _;
use host_setup::files;
use host_setup::rest::{Api, Refused};

use crate::cluster::{Cluster, Node};
use crate::config::NodeSettings;
use crate::{addons, readiness, unit};

/// This file exists while any write is deferred.
const PENDING_MARKER_FILE: &str = "run/deferred-writes";
/// The total time for which a step waits for writes, which an unreachable webhook can delay one by one.
const STEP_LIMIT: Duration = Duration::from_secs(20);
/// The total time for which a background retry waits for its API writes.
const RETRY_WRITE_TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_FIRST: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(30);

pub fn is_pending(cluster: &Cluster) -> bool {
    cluster.dir.join(PENDING_MARKER_FILE).exists()
}

/// Makes the supervisor repeat all writes.
pub fn mark_pending(cluster: &Cluster) -> anyhow::Result<()> {
    files::write(&cluster.dir.join(PENDING_MARKER_FILE), "", files::PUBLIC_MODE)
}

/// Call this before a start makes all writes again.
pub fn clear_pending(cluster: &Cluster) -> anyhow::Result<()> {
    files::remove(cluster.dir.join(PENDING_MARKER_FILE))
}

/// Runs `work`, which updates `what`. If admission refuses that, defers it and returns a warning.
pub fn write_or_defer(
    cluster: &Cluster,
    what: &str,
    work: impl FnOnce(&Api) -> anyhow::Result<()>,
) -> anyhow::Result<Option<String>> {
    let Some(refused) = Refused::from_result(work(&cluster.api()?.with_write_limit(STEP_LIMIT)))? else {
        return Ok(None);
    };
    mark_pending(cluster)?;
    Ok(Some(format!("could not update {what}; this is retried until admission accepts it: {refused}")))
}

/// Sets a node's configured labels. A kubelet could not: it may not give its own Node a role.
pub fn label_node(api: &Api, cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let labels = NodeSettings::of(&cluster.dir, &node.name)?.labels;
    if labels.is_empty() {
        return Ok(());
    }
    api.merge(&format!("/api/v1/nodes/{}", node.name), &serde_json::json!({"metadata": {"labels": labels}})).map(drop)
}

fn retry_writes(cluster: &Cluster) -> anyhow::Result<()> {
    // Commands may have changed the settings since the supervisor started.
    let cluster = &Cluster::load(&cluster.dir)?.context("the cluster was deleted")?;
    let api = &cluster.api()?.with_write_limit(RETRY_WRITE_TIMEOUT);
    let labels = cluster.nodes().into_iter().map(|node| label_node(api, cluster, &node));
    Refused::try_all([addons::apply_built_ins(api, cluster)].into_iter().chain(labels))?;
    // A Node that could not register has no route yet.
    for node in cluster.nodes().iter().filter(|node| unit::running(cluster, &node.unit_name("kubelet")).is_some()) {
        let object = api.get(&format!("/api/v1/nodes/{}", node.name))?;
        anyhow::ensure!(object["spec"]["podCIDR"].is_string(), "{} has no pod CIDR", node.name);
        readiness::route_pods(cluster, node, &object)?;
    }
    clear_pending(cluster)
}

/// Starts the supervisor's thread that repeats deferred writes. It ends with the process.
pub fn spawn_retry_thread(cluster: &Cluster, log: fn(&str)) {
    let cluster = cluster.clone();
    std::thread::spawn(move || {
        let (mut delay, mut logged) = (RETRY_FIRST, String::new());
        loop {
            std::thread::sleep(delay);
            let message = match is_pending(&cluster).then(|| retry_writes(&cluster)) {
                None => String::new(),
                Some(Ok(())) => "completed the deferred updates".to_owned(),
                Some(Err(error)) => format!("a deferred update failed, will retry: {error:#}"),
            };
            if !message.is_empty() && message != logged {
                log(&message);
            }
            delay = if is_pending(&cluster) { RETRY_MAX.min(delay * 2) } else { RETRY_FIRST };
            logged = message;
        }
    });
}
