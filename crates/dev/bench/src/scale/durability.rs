//! Checks that the benchmark's acknowledged writes survive the kills.

use std::collections::{HashMap, HashSet};

use anyhow::{Context, Result};
use serde_json::json;

use super::ScaleRun;
use crate::api::connection::ApiRequest;
use crate::control_plane::Client;
use crate::control_plane::requests::{list_metadata, post};
use crate::control_plane::watch::Object;

pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const COLLECTIONS: [&str; 4] = [CONFIG_MAPS, LEASES, "/api/v1/services", "/apis/apps/v1/deployments"];

/// The UID and generation that each write returned. Every write creates an object or changes its spec.
#[derive(Default)]
pub struct AcknowledgedWrites(Vec<(String, u64)>);

impl AcknowledgedWrites {
    /// Counts writes whose object is missing or older, or whose generation was later assigned again.
    fn lost(&self, generations: &HashMap<String, u64>) -> usize {
        let survives = |(uid, written): &&(String, u64)| generations.get(uid).is_some_and(|stored| stored >= written);
        self.0.len() - self.0.iter().filter(survives).collect::<HashSet<_>>().len()
    }
}

/// Sends a write and records it if it succeeds.
pub(super) async fn write(run: &ScaleRun<'_>, client: &Client, request: ApiRequest) -> Result<()> {
    let response = client.connection().await?.text(request).await?;
    let Object { metadata, .. } = serde_json::from_slice(response.as_bytes()).context("invalid response to a write")?;
    run.acknowledged.borrow_mut().0.push((metadata.uid, metadata.generation));
    Ok(())
}

/// Creates an empty ConfigMap or Lease that must exist at the end.
pub(super) async fn write_marker(run: &ScaleRun<'_>, client: &Client, collection: &str) -> Result<()> {
    let marker = json!({"metadata": {"name": format!("marker-{:x}", rand::random::<u64>())}});
    write(run, client, post(collection, &marker)).await
}

pub(super) async fn verify(run: &ScaleRun<'_>) -> Result<()> {
    let mut generations = HashMap::new();
    for path in COLLECTIONS {
        let items: Vec<Object> = run.plane.api.list(list_metadata(path)).await?;
        generations.extend(items.into_iter().map(|item| (item.metadata.uid, item.metadata.generation)));
    }
    let acknowledged = run.acknowledged.borrow();
    let (writes, lost) = (acknowledged.0.len(), acknowledged.lost(&generations));
    let line = json!({"bench": "durability", "acknowledged_writes": writes, "lost": lost, "ok": lost == 0});
    run.record.borrow_mut().lines.push(line);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_reverted_and_overwritten_writes_are_lost() {
        let stored = HashMap::from([("a".to_owned(), 3)]);
        let lost = |writes: &[(&str, u64)]| {
            AcknowledgedWrites(writes.iter().map(|&(uid, generation)| (uid.to_owned(), generation)).collect())
                .lost(&stored)
        };
        assert_eq!(lost(&[("a", 1), ("a", 2)]), 0, "a write may succeed without an acknowledgement");
        assert_eq!(lost(&[("a", 3), ("b", 0)]), 1);
        assert_eq!(lost(&[("a", 3), ("a", 4)]), 1);
        assert_eq!(lost(&[("a", 2), ("a", 2), ("a", 3)]), 1);
    }
}
