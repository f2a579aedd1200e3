//! Typed reads of the API, and the command's progress messages.

use std::io::{IsTerminal as _, Write as _};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::ensure;
use host_setup::rest::{Api, each};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The interval is short, because the PVC's pods are stopped during most waits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between progress lines, if the output is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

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
    tracing::debug!(step, "finished a step of a volume move, backup or recovery");
    fail::fail_point!("volume-move", |_| std::process::exit(137));
    fail::fail_point!(&format!("volume-move-{step}"), |_| std::process::exit(137));
}

/// Returns the PVCs that a pod or a template names. Those of its ephemeral volumes end with the pod.
pub fn claim_names(pod: &Value) -> impl Iterator<Item = &str> {
    each(&pod["spec"]["volumes"]).filter_map(|it| it["persistentVolumeClaim"]["claimName"].as_str())
}

/// Like [`claim_names`], as `NAMESPACE/NAME`.
pub fn claims(pod: &Value) -> impl Iterator<Item = String> {
    claim_names(pod).map(|name| format!("{}/{name}", api::meta::namespace(pod)))
}

pub fn is_ephemeral(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.owner_references.iter().flatten().any(|owner| owner.kind == "Pod" && owner.controller == Some(true))
}

/// Formats the time from `time` until `now`, such as `3h5m`. It is negative if a clock was wrong.
pub fn format_age(time: Timestamp, now: Timestamp) -> String {
    let (sign, seconds) = (if time > now { "-" } else { "" }, now.duration_since(time).as_secs().abs());
    let age = SignedDuration::from_secs(if seconds < 600 { seconds } else { seconds / 60 * 60 });
    format!("{sign}{age:#}").replace(' ', "")
}

/// Returns a function that shows how a long step advances: on one line of a terminal, or else as a log.
pub fn progress_printer() -> impl FnMut(&str) {
    let (is_terminal, mut shown) = (std::io::stderr().is_terminal(), Instant::now());
    move |line| {
        if is_terminal {
            // The next line of output replaces this one.
            let _ = write!(std::io::stderr(), "\x1b[K{line}\r");
        } else if shown.elapsed() >= LOG_INTERVAL {
            shown = Instant::now();
            print_progress(line);
        }
    }
}

/// Runs a step that cannot tell how far it has come, and meanwhile shows for how long it has run.
pub fn with_elapsed_time<T>(step: &str, work: impl FnOnce() -> T) -> T {
    let ((running, stopped), began) = (mpsc::channel::<()>(), Instant::now());
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut print = progress_printer();
            while stopped.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                print(&format!("  {step}: {} s", began.elapsed().as_secs()));
            }
            end_progress();
        });
        let _running = running;
        work()
    })
}

/// Clears the line of [`progress_printer`].
pub fn end_progress() {
    if std::io::stderr().is_terminal() {
        let _ = write!(std::io::stderr(), "\x1b[K");
    }
}
