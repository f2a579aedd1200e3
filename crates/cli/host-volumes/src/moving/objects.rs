//! Typed reads of the API, and the command's progress messages.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::ensure;
use host_setup::rest::Api;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The interval is short, because the PVC's pods are stopped during most waits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn volume_path(name: &str) -> String {
    format!("/api/v1/persistentvolumes/{name}")
}

/// `key` is `NAMESPACE/NAME`.
pub fn claim_path(key: &str) -> String {
    format!("/api/v1/namespaces/{}", key.replace('/', "/persistentvolumeclaims/"))
}

/// Returns the key of the PVC that a PV names.
pub fn claim_key(volume: &PersistentVolume) -> Option<String> {
    let claim = api::volumes::claim_ref(volume)?;
    Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?))
}

pub fn decode<T: DeserializeOwned>(object: &Value) -> anyhow::Result<T> {
    Ok(codec::from_value(object)?)
}

pub fn find<T: DeserializeOwned>(api: &Api, path: &str) -> anyhow::Result<Option<T>> {
    api.find(path)?.as_ref().map(decode).transpose()
}

/// Returns a PVC and its PV, if they are bound to each other.
pub fn bound_pvc_and_pv(api: &Api, key: &str) -> anyhow::Result<Option<(PersistentVolumeClaim, PersistentVolume)>> {
    let claim = find::<PersistentVolumeClaim>(api, &claim_path(key))?.filter(api::volumes::is_bound);
    let Some(claim) = claim else { return Ok(None) };
    let volume = find(api, &volume_path(api::volumes::volume_name(&claim)))?;
    Ok(volume.filter(|volume| api::volumes::is_promised(volume, &claim)).map(|volume| (claim, volume)))
}

/// Makes a node update its record of a PV. Fails for a source that is missing or stale, unless its move is committed.
pub fn refresh_node_record(api: &Api, node: &str, volume: &str) -> anyhow::Result<()> {
    let path = format!("/api/v1/nodes/{node}/proxy/{}/{volume}/record", local_volumes::moves::ROUTE);
    api.post(&path, &Value::Null).map(drop)
}

pub fn list<T: DeserializeOwned>(api: &Api, path: &str) -> anyhow::Result<Vec<T>> {
    api.list_paged(path).map(|object| decode(&object?)).collect()
}

/// Polls until `attempt` returns a value. Its errors end the wait.
pub fn wait<T>(
    timeout: Duration,
    what: &str,
    mut attempt: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        if let Some(value) = attempt()? {
            return Ok(value);
        }
        ensure!(began.elapsed() < timeout, "timed out after {} s waiting for {what}", timeout.as_secs());
        std::thread::sleep(POLL_INTERVAL.max(began.elapsed() / 20));
    }
}

/// Prints a line on standard error. A terminal that has gone away must not end the move.
pub fn print_progress(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Marks the end of a step that changed something. Test builds can be made to crash after any step, or a named one.
pub fn step_finished(step: &str) {
    tracing::debug!(step, "finished a step of a volume move");
    fail::fail_point!("volume-move", |_| std::process::exit(137));
    fail::fail_point!(&format!("volume-move-{step}"), |_| std::process::exit(137));
}
