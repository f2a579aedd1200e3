//! Saves a filled cluster's store, and starts later runs from it.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Flags, Phase, ScaleRun, fill};
use crate::control_plane::{Distribution, HEARTBEAT_SECONDS, SECOND, rounded};

/// Written last, so that it also marks the copy as complete.
const SIZES_FILE: &str = "sizes.json";

/// Returns the flags that decide what the store holds.
fn content_flags(Flags { sizes, options, peer, .. }: &Flags) -> Value {
    json!({"nodes": sizes.nodes, "pods": sizes.pods, "services": sizes.services, "replicas": sizes.settings.replicas,
        "pod-shape": options.pod_shape, "second-store": options.second_store, "peer": peer.is_some()})
}

pub(super) async fn save(flags: &Flags, distribution: &Distribution, dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("--save-store: cannot create {}", dir.display()))?;
    ensure!(std::fs::read_dir(dir)?.next().is_none(), "--save-store: {} is not empty", dir.display());
    let sizes = &flags.sizes;
    let run = ScaleRun::start(distribution, &flags.options, &sizes.settings, "scale").await?;
    let filling = async {
        fill::grow(&run, sizes.nodes, sizes.pods, sizes.services).await?;
        run.plane.drain_writes().await
    };
    run.run_monitored(Box::pin(filling)).await?;
    Box::pin(run.plane.save(dir)).await?;
    std::fs::write(dir.join(SIZES_FILE), content_flags(flags).to_string())
        .context("--save-store: cannot write the sizes")
}

/// Starts the control plane, then the nodes, and the controller manager once the nodes have set up their pods.
pub(super) async fn resume<'a>(flags: &'a Flags, distribution: &Distribution, dir: &Path) -> Result<ScaleRun<'a>> {
    let saved = std::fs::read(dir.join(SIZES_FILE)).ok().and_then(|json| serde_json::from_slice::<Value>(&json).ok());
    let saved = saved.with_context(|| format!("--from-store: {} holds no completely saved store", dir.display()))?;
    ensure!(saved == content_flags(flags), "--from-store: repeat the flags that it was saved with: {saved}");
    let (sizes, replicas) = (&flags.sizes, flags.sizes.settings.replicas);
    let run = ScaleRun::start_from(Some(dir), distribution, &flags.options, &sizes.settings, "scale").await?;
    fill::assign_namespaces(&mut run.namespaces.borrow_mut(), sizes.pods.div_ceil(replicas), replicas);
    run.filled_pods.set(run.deployments() * replicas);
    run.enter_phase(Phase::Nodes);
    let connecting = async {
        run.plane.start_nodes(sizes.nodes, HEARTBEAT_SECONDS).await?;
        until_pods_are_set_up(&run).await?;
        run.plane.start_controllers()?;
        // Wait until the controller manager has started, which is when it serves its metrics.
        while run.plane.counters().await.is_err() {
            sleep(SECOND).await;
        }
        anyhow::Ok(())
    };
    run.plane.supervise(run.timeout(), connecting).await?;
    println!("{}", json!({"bench": "resumed", "nodes": sizes.nodes, "seconds": rounded(run.now())}));
    Ok(run)
}

/// Waits until the nodes have opened all watches, and have stopped requesting tokens.
async fn until_pods_are_set_up(run: &ScaleRun<'_>) -> Result<()> {
    let mut tokens = None;
    loop {
        let counters = run.plane.node_counters().await?;
        let requested = Some(counters.get("token_requests"));
        if tokens == requested && counters.get("open_watches") == counters.get("wanted_watches") {
            return Ok(());
        }
        tokens = requested;
        sleep(2 * SECOND).await;
    }
}
