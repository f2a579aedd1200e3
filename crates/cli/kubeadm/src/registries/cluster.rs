//! The Secret that holds a cluster's registry settings, and the annotation in which each Node reports its result.
//!
//! A missing Secret changes no node. Only empty settings remove what the nodes have.

use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use host_setup::rest::{Api, SECRETS};
use host_setup::system;
use serde_json::{Value, json};

use super::node;
use super::settings::Settings;
use crate::config::Host;

/// The name of the Secret in `kube-system`.
pub const SECRET: &str = "kubeadm-registries";
const KEY: &str = "registries.json";
/// Holds the Secret's resourceVersion, a space, and the result of applying that version.
const ANNOTATION: &str = "coxswain.io/registries";
const PENDING: &str = "pending";
const FAILED_PREFIX: &str = "failed: ";
/// How long a new node may take to register.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(5);
const RETRY_FIRST: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// Stores the settings, replacing any earlier ones.
pub fn upload(api: &Api, settings: &Settings) -> anyhow::Result<()> {
    let data = json!({KEY: BASE64_STANDARD.encode(settings.encode())});
    let metadata = json!({"name": SECRET, "namespace": "kube-system"});
    api.apply(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})).map(drop)
}

/// Returns the Secret. An earlier release's control plane forbids nodes to look for it, which counts as missing.
pub(super) fn fetch(api: &Api) -> anyhow::Result<Option<Value>> {
    match api.find(&format!("{SECRETS}/{SECRET}")) {
        Err(error) if error.to_string().contains(": 403 Forbidden: ") => Ok(None),
        found => found,
    }
}

pub(super) fn settings(secret: &Value) -> anyhow::Result<Settings> {
    let json = BASE64_STANDARD.decode(secret["data"][KEY].as_str().unwrap_or_default()).unwrap_or_default();
    Settings::decode(&json).with_context(|| format!("invalid Secret kube-system/{SECRET}"))
}

fn version(secret: &Value) -> &str {
    secret["metadata"]["resourceVersion"].as_str().unwrap_or_default()
}

/// The result that a Node reports for this version of the Secret.
pub(super) fn status<'a>(secret: &Value, node: &'a Value) -> &'a str {
    let reported = node["metadata"]["annotations"][ANNOTATION].as_str().and_then(|text| text.split_once(' '));
    reported.filter(|(applied, _)| *applied == version(secret)).map_or(PENDING, |(_, result)| result)
}

pub(super) fn is_done(status: &str) -> bool {
    status != PENDING && !status.starts_with(FAILED_PREFIX)
}

/// Applies the cluster's settings, if it has any, on a host that has not started its kubelet yet.
pub fn apply_before_start(host: &Host, timeout: Duration) -> anyhow::Result<()> {
    let Some(secret) = system::retry(timeout, || fetch(&host.api()?))? else { return Ok(()) };
    println!("[registries] {}", node::apply(&host.local.node_registration.cri_socket, &settings(&secret)?)?);
    Ok(())
}

/// Applies the cluster's settings, if it has any, and reports the result on the Node.
pub(super) fn sync(api: &Api, name: &str, socket: &str) -> anyhow::Result<()> {
    let Some(secret) = fetch(api)? else { return Ok(()) };
    let applied = settings(&secret).and_then(|settings| node::apply(socket, &settings));
    let result = applied.as_ref().map_or_else(|error| format!("{FAILED_PREFIX}{error:#}"), Clone::clone);
    let patch = json!({"metadata": {"annotations": {ANNOTATION: format!("{} {result}", version(&secret))}}});
    let reported = system::retry(REGISTRATION_TIMEOUT, || api.merge(&format!("/api/v1/nodes/{name}"), &patch));
    println!("{}", applied?);
    reported.map(drop)
}

/// The check of `kubeadm doctor`.
pub fn check(api: anyhow::Result<Api>, name: &str) -> anyhow::Result<String> {
    let found = api.and_then(|api| Ok(fetch(&api)?.map(|secret| (api, secret))));
    let (api, secret) = match found {
        // Other checks report an unreachable API server.
        Ok(None) | Err(_) if !node::is_configured() => return Ok("no registry settings on this node".to_owned()),
        found => found?.with_context(|| {
            format!("Secret kube-system/{SECRET} is missing or unreadable, so this node keeps its last settings")
        })?,
    };
    let node = api.get(&format!("/api/v1/nodes/{name}"))?;
    let status = status(&secret, &node).to_owned();
    ensure!(is_done(&status), status);
    Ok(status)
}

/// Starts threads that run the unit `kube-registries` whenever the Secret changes, and again until it succeeds.
///
/// Each new watch also runs it, so an overwritten `config.toml` is repaired within half an hour.
pub fn watch_secret(host: Host) {
    let (watcher, (wake, woken)) = (host.clone(), mpsc::sync_channel(1));
    std::thread::spawn(move || {
        let path = format!("{SECRETS}?watch=true&timeoutSeconds=1800&fieldSelector=metadata.name%3D{SECRET}");
        loop {
            if let Err(error) = watcher.api().and_then(|api| api.watch(&path, || wake.try_send(()).unwrap_or_default()))
            {
                tracing::debug!(%error, "registry settings watch failed, will retry");
            }
            std::thread::sleep(WATCH_RETRY_DELAY);
        }
    });
    let run = move || match fetch(&host.api()?)? {
        Some(_) => system::systemctl("start", &[node::UNIT]).map(drop),
        None => Ok(()),
    };
    std::thread::spawn(move || {
        while woken.recv().is_ok() {
            let mut retry = RETRY_FIRST;
            while let Err(error) = run() {
                let error = format!("{error:#}");
                tracing::warn!(error, "failed to apply registry settings, will retry");
                let _ = woken.recv_timeout(retry);
                retry = RETRY_MAX.min(retry * 2);
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_done_only_with_a_success_for_the_current_version() {
        let secret = json!({"metadata": {"resourceVersion": "12"}});
        for (reported, expected) in [
            (None, (PENDING, false)),
            (Some("1 applied"), (PENDING, false)),
            (Some("12 failed: a b"), ("failed: a b", false)),
            (Some("12 applied"), ("applied", true)),
        ] {
            let node = json!({"metadata": {"annotations": {ANNOTATION: reported}}});
            let status = status(&secret, &node);
            assert_eq!((status, is_done(status)), expected);
        }
    }
}
