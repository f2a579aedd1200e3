//! Shares node ports with upstream's API servers, in stores that have their bitmap.
//!
//! Upstream allocates from the bitmap alone. A port is therefore set there, by compare-and-swap, before its Service is
//! written, and cleared after the Service has lost it. The bitmap is always read before the Services, so an update
//! based on stale Services fails the compare-and-swap.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::ApiError;
use apiserver_storage::store::Written;
use serde_json::Value;

use super::port_bitmap::PortBitmap;
use crate::write::WriteContext;

/// How often a change of the bitmap is tried while other servers change it too.
pub const MAX_ATTEMPTS: usize = 200;
const REPAIR_INTERVAL: Duration = Duration::from_secs(60);
/// A port has leaked when this many repairs in a row find no Service for it. Until then, its write may be in flight.
const REPAIRS_BEFORE_RELEASE: u8 = 4;

/// The bitmap at one revision.
pub struct Snapshot {
    key: String,
    revision: u64,
    pub bitmap: PortBitmap,
}

impl Snapshot {
    /// Returns `None` if no upstream server has used this store.
    pub async fn read(api: &dyn WriteContext) -> Result<Option<Self>, ApiError> {
        let key = format!("{}/ranges/servicenodeports", api.store().prefix());
        let Some(stored) = api.store().get(&key).await?.0 else { return Ok(None) };
        let malformed = || ApiError::internal(format!("cannot decode {key}: delete that key from etcd"));
        let bitmap = PortBitmap::decode(&stored.value).ok_or_else(malformed)?;
        Ok(Some(Self { key, revision: stored.revision, bitmap }))
    }

    /// Stores the changes. Returns false if the bitmap has changed since it was read.
    pub async fn update(&self, api: &dyn WriteContext, added: &[u32], removed: &[u32]) -> Result<bool, ApiError> {
        let changed = self.bitmap.with_changes(added.iter().copied(), removed);
        if changed == self.bitmap {
            return Ok(true);
        }
        let value = changed.encode(&uuid::Uuid::new_v4().to_string());
        Ok(matches!(api.store().put(&self.key, self.revision, &value).await?, Written::At(_)))
    }
}

/// Returns the error for a bitmap update that has conflicted [`MAX_ATTEMPTS`] times.
pub fn contention_error() -> ApiError {
    ApiError::timeout("other API servers keep changing the node port allocations", 1)
}

/// Clears those of `ports` that no Service has. A failure is left to [`repair`].
pub async fn release(api: &dyn WriteContext, ports: &[u32]) {
    if !ports.is_empty()
        && let Err(error) = Box::pin(try_release(api, ports)).await
    {
        tracing::warn!(%error, ?ports, "failed to release node ports; they stay allocated for a few minutes");
    }
}

async fn try_release(api: &dyn WriteContext, ports: &[u32]) -> Result<(), ApiError> {
    let numbers = Vec::from_iter(ports.iter().map(u32::to_string));
    for _ in 0..MAX_ATTEMPTS {
        let Some(snapshot) = Snapshot::read(api).await? else { return Ok(()) };
        let used = used_ports(api, &numbers).await?;
        let unused = Vec::from_iter(ports.iter().copied().filter(|port| !used.contains(port)));
        if snapshot.update(api, &[], &unused).await? {
            return Ok(());
        }
    }
    Err(contention_error())
}

/// Adds missing ports to the bitmap and releases leaked ones, until the future is dropped.
pub async fn repair(api: &dyn WriteContext) {
    let mut leaks = LeakedPorts::default();
    loop {
        if let Err(error) = Box::pin(repair_once(api, &mut leaks)).await {
            tracing::warn!(%error, "failed to repair the node port allocations of Services");
        }
        tokio::time::sleep(REPAIR_INTERVAL).await;
    }
}

async fn repair_once(api: &dyn WriteContext, leaks: &mut LeakedPorts) -> Result<(), ApiError> {
    let Some(snapshot) = Snapshot::read(api).await? else { return Ok(()) };
    let used = used_ports(api, &["odePort".to_owned()]).await?;
    let leaked = leaks.ports_to_release(snapshot.bitmap.ports(), &used);
    snapshot.update(api, &Vec::from_iter(used), &leaked).await.map(drop)
}

/// For each allocated port without a Service, the number of repairs in a row that have seen it so.
#[derive(Default)]
struct LeakedPorts(BTreeMap<u32, u8>);

impl LeakedPorts {
    /// Returns the ports to release, and restarts their count.
    fn ports_to_release(&mut self, allocated: &BTreeSet<u32>, used: &BTreeSet<u32>) -> Vec<u32> {
        let counts = allocated.difference(used).map(|port| (*port, self.0.get(port).map_or(1, |count| count + 1)));
        let (leaked, suspected): (BTreeMap<_, _>, _) = counts.partition(|(_, count)| *count >= REPAIRS_BEFORE_RELEASE);
        self.0 = suspected;
        leaked.into_keys().collect()
    }
}

/// Returns the current ports of the Services whose JSON contains one of `texts`. Other Services are not decoded.
async fn used_ports(api: &dyn WriteContext, texts: &[String]) -> Result<BTreeSet<u32>, ApiError> {
    api.caches().wait_until_fresh().await?;
    let cache = api.cached("services/specs");
    let services = cache.read_checked(|_| true, || cache.all())?;
    let candidates = services.into_iter().filter(|entry| texts.iter().any(|text| entry.body_contains(text)));
    Ok(candidates.flat_map(|entry| ports_of(&entry.value())).collect())
}

/// Returns the distinct node ports of a Service, including its health check port.
pub fn ports_of(service: &Value) -> Vec<u32> {
    let ports = service.pointer("/spec/ports").and_then(Value::as_array).into_iter().flatten();
    let numbers = ports.filter_map(|p| p.get("nodePort")).chain(service.pointer("/spec/healthCheckNodePort"));
    let numbers = numbers.filter_map(Value::as_u64).filter(|n| *n > 0).filter_map(|n| u32::try_from(n).ok());
    numbers.collect::<BTreeSet<_>>().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_released_after_four_repairs_in_a_row_without_a_service() {
        let mut leaks = LeakedPorts::default();
        let released = [0, 2, 0, 0, 0, 0].map(|used| leaks.ports_to_release(&[1, 2, 3].into(), &[3, used].into()));
        assert_eq!(released, [vec![], vec![], vec![], vec![1], vec![], vec![2]]);
    }
}
