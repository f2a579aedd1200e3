//! Checks that the rollouts lost no Events.

use std::collections::HashSet;

use anyhow::Result;
use serde_json::json;
use tokio::time::sleep;

use super::ScaleRun;
use crate::control_plane::requests::list_metadata;
use crate::control_plane::watch::Object;
use crate::control_plane::{Counters, SECOND};

/// The pods of this many recent rollouts are looked up. The Events of early ones have expired.
const SAMPLED_ROLLOUTS: usize = 10;
/// How often the lookup is repeated while Events may still be queued.
const RETRIES: usize = 6;

/// Records the drops that the recorders counted. Upstream's count none, so it also looks for Scheduled Events.
pub(super) async fn verify(run: &ScaleRun<'_>, before: &Counters) -> Result<()> {
    let oldest = run.now() - run.settings.event_ttl_seconds as f64 / 2.0;
    let recent = run.record.borrow().rollouts.clone().into_iter().rev().filter(|(_, at)| *at > oldest);
    let (mut pods, mut namespaces) = (HashSet::new(), HashSet::new());
    for (deployment, _) in recent.take(SAMPLED_ROLLOUTS) {
        let namespace = format!("/api/v1/namespaces/bench-{}", run.namespace_of(deployment));
        let list = list_metadata(format!("{namespace}/pods?labelSelector=app%3Dweb-{deployment}"));
        let found: Vec<Object> = run.plane.api.list(list).await?;
        pods.extend(
            found.into_iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()).map(|pod| pod.metadata.uid),
        );
        namespaces.insert(namespace);
    }
    let sampled = pods.len();
    for retry in 0..=RETRIES {
        for namespace in &namespaces {
            for event in run.plane.api.events(&format!("{namespace}/events?fieldSelector=reason%3DScheduled")).await? {
                pods.remove(&event.involved_object.uid);
            }
        }
        if pods.is_empty() || retry == RETRIES {
            break;
        }
        sleep(5 * SECOND).await;
    }
    let dropped = run.plane.counters().await?.since(before).dropped_events();
    let stored = run.plane.api.count("/api/v1/events").await?;
    let line = json!({"bench": "events", "dropped": dropped, "stored": stored, "sampled_pods": sampled,
        "pods_without_scheduled_event": pods.len(),
        "ok": sampled > 0 && pods.is_empty() && dropped.values().all(|count| *count == 0)});
    run.record.borrow_mut().lines.push(line);
    Ok(())
}
