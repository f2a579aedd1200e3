//! Revokes the client certificates of a removed host or a user. The API server enforces this; see `docs/design/security.md`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use host_setup::rest::{Api, SIGNING_REQUESTS};
use host_setup::system::retry;
use host_setup::{certs, files};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::cluster_state::{self, ClusterState};
use crate::config::Host;
use crate::paths;

/// The kubeconfigs whose user is the same on every host.
pub const DAEMON_KUBECONFIGS: [&str; 2] = ["kube-proxy.conf", "kube-podnet.conf"];
/// The Node annotation that lists the public key hashes of those kubeconfigs, after the time of their next renewal.
const DAEMON_KEYS_ANNOTATION: &str = "coxswain.io/daemon-keys";
const KEY_HASH_LENGTH: usize = 32;
const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const CONFIG_MAP: &str = "coxswain-revoked-nodes";
/// How long the node's name stays unusable if its removal is interrupted.
const NAME_BLOCK_DURATION: SignedDuration = SignedDuration::from_mins(10);
/// Certificates and `Date` headers are accurate to a second.
const CLOCK_MARGIN: SignedDuration = SignedDuration::from_secs(2);
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Records this host's daemon keys in its Node, so that they stay valid when another host is removed.
pub fn publish_daemon_keys(api: &Api, host: &Host) -> anyhow::Result<()> {
    let (mut renewal, mut hashes) = (Timestamp::MAX, Vec::new());
    for file in DAEMON_KUBECONFIGS {
        let pair = certs::embedded(&files::text(paths::etc(file))?);
        let facts = pki::inspect::facts(&pair.with_context(|| format!("{file} has no client certificate"))?.cert_pem)?;
        renewal = renewal.min(facts.renewal_time());
        hashes.push(facts.pin[..KEY_HASH_LENGTH].to_owned());
    }
    let (path, keys) = (format!("/api/v1/nodes/{}", host.name()), format!("{renewal:.0} {}", hashes.join(" ")));
    if api.get(&path)?["metadata"]["annotations"][DAEMON_KEYS_ANNOTATION] != *keys {
        api.merge(&path, &json!({"metadata": {"annotations": {DAEMON_KEYS_ANNOTATION: keys}}}))?;
    }
    Ok(())
}

/// Returns the keys that a Node lists. After their renewal time, a host that was rolled back may have other keys.
fn daemon_keys(node: &Value, now: Timestamp) -> Option<&str> {
    let (renewal, hashes) = node["metadata"]["annotations"][DAEMON_KEYS_ANNOTATION].as_str()?.split_once(' ')?;
    let is_well_formed = hashes.split(' ').map(str::len).eq([KEY_HASH_LENGTH; DAEMON_KUBECONFIGS.len()]);
    (is_well_formed && now < renewal.parse::<Timestamp>().ok()?).then_some(hashes)
}

/// Returns the daemon keys of all remaining nodes. Fails if any are unknown, because they would be revoked too.
fn remaining_daemon_keys(nodes: &[Value], removed: &str, now: Timestamp) -> anyhow::Result<String> {
    let (mut kept, mut unknown) = (Vec::new(), Vec::new());
    for node in nodes.iter().filter(|node| node["metadata"]["deletionTimestamp"].is_null()) {
        match (api::meta::name(node), daemon_keys(node, now)) {
            (name, _) if name == removed => {}
            (_, Some(keys)) => kept.push(keys),
            (name, None) => unknown.push(name),
        }
    }
    ensure!(unknown.is_empty(), "these nodes have not published their own keys: {}", unknown.join(", "));
    Ok(kept.join("\n"))
}

/// Returns the cutoffs by their keys.
pub fn cutoffs(api: &Api) -> anyhow::Result<Value> {
    Ok(api.find(&format!("{CONFIG_MAPS}/{CONFIG_MAP}"))?.unwrap_or_default()["data"].take())
}

fn set_cutoff(api: &Api, key: &str, cutoff: Timestamp) -> anyhow::Result<()> {
    let path = format!("{CONFIG_MAPS}/{CONFIG_MAP}");
    if api.find(&path)?.is_none() {
        api.post(CONFIG_MAPS, &json!({"metadata": {"name": CONFIG_MAP}}))?;
    }
    api.merge(&path, &json!({"data": {key: cutoff}})).map(drop)
}

/// Records a node that has left, so that `remove-node` knows its name. The cutoff revokes nothing.
pub fn record_departure(api: &Api, name: &str) -> anyhow::Result<()> {
    if cutoffs(api)?[name].is_null() { set_cutoff(api, name, Timestamp::UNIX_EPOCH) } else { Ok(()) }
}

/// Revokes all certificates that were issued under this key, and returns once new ones are accepted.
pub fn revoke_until_now(api: &Api, host: &Host, key: &str) -> anyhow::Result<()> {
    with_cutoff(api, host, |cutoff| set_cutoff(api, key, cutoff))
}

/// Calls `write` with a time that is later than that of any signer, and waits until all of them have passed it.
fn with_cutoff(api: &Api, host: &Host, write: impl Fn(Timestamp) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let (behind, ahead) = retry(TIMEOUT, || clock_offsets(api, host))?;
    let cutoff = Timestamp::now() + ahead + CLOCK_MARGIN;
    retry(TIMEOUT, || write(cutoff))?;
    let wait = (cutoff + CLOCK_MARGIN).duration_since(Timestamp::now() + behind);
    std::thread::sleep(Duration::try_from(wait).unwrap_or_default().min(TIMEOUT));
    Ok(())
}

/// Locks the node out, so that it gets no certificate newer than the cutoff that [`finish_revocation`] chooses.
pub fn begin_revocation(api: &Api, name: &str) -> anyhow::Result<()> {
    set_cutoff(api, name, Timestamp::now() + NAME_BLOCK_DURATION)?;
    let users = [format!("system:node:{name}"), format!("coxswain:expired-node:{name}")];
    for request in api.list(SIGNING_REQUESTS)? {
        if users.iter().any(|user| request["spec"]["username"] == *user) {
            api.delete(&format!("{SIGNING_REQUESTS}/{}", api::meta::name(&request)))?;
        }
    }
    wake_kube_certs(api)
}

/// Writes the final cutoff after the Node is deleted, and returns once newly issued certificates are accepted.
pub fn finish_revocation(api: &Api, host: &Host, name: &str) -> anyhow::Result<()> {
    with_cutoff(api, host, |cutoff| write_revocation_time(api, name, cutoff))?;
    retry(TIMEOUT, || wake_kube_certs(api))
}

fn write_revocation_time(api: &Api, name: &str, cutoff: Timestamp) -> anyhow::Result<()> {
    let path = format!("{CONFIG_MAPS}/{CONFIG_MAP}");
    // Without this precondition, the keys of a node that is being removed concurrently could be restored.
    let version = api.get(&path)?["metadata"]["resourceVersion"].take();
    let mut data = json!({name: cutoff});
    match retry(PUBLISH_TIMEOUT, || remaining_daemon_keys(&api.list("/api/v1/nodes")?, name, Timestamp::now())) {
        Ok(kept) => {
            data["_daemons"] = json!(cutoff);
            data["_keptDaemonKeys"] = kept.into();
        }
        Err(error) => eprintln!(
            "warning: the kube-proxy and kube-podnet certificates of {name} remain valid: {error:#}\n\
             Upgrade, start or remove those nodes. The next `kubeadm remove-node` then revokes the certificates."
        ),
    }
    api.merge(&path, &json!({"metadata": {"resourceVersion": version}, "data": data})).map(drop)
}

/// Returns the lowest and highest offset from this host's clock among the control-plane nodes, any of which may sign.
fn clock_offsets(api: &Api, host: &Host) -> anyhow::Result<(SignedDuration, SignedDuration)> {
    let (mut lowest, mut highest) = (SignedDuration::ZERO, SignedDuration::ZERO);
    for server in ClusterState::fetch(api)?.servers.into_values().filter(|server| *server != host.address()) {
        if let Ok(time) = host.api_at(server)?.server_time() {
            let offset = time.duration_since(Timestamp::now());
            (lowest, highest) = (lowest.min(offset), highest.max(offset));
        }
    }
    Ok((lowest, highest))
}

/// Makes `kube-certs` on every host publish its keys, and replace any that were revoked before it could.
fn wake_kube_certs(api: &Api) -> anyhow::Result<()> {
    let annotations = json!({"coxswain.io/last-revocation": Timestamp::now()});
    api.merge(cluster_state::PATH, &json!({"metadata": {"annotations": annotations}})).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_keys_are_revoked_only_if_all_remaining_keys_are_known() {
        let hashes = |name: &str| format!("{0} {0}", name.repeat(KEY_HASH_LENGTH));
        let keys = |name: &str, year: u16| format!("{year}-01-01T00:00:00Z {}", hashes(name));
        let node =
            |name: &str, keys: &str| json!({"metadata": {"name": name, "annotations": {DAEMON_KEYS_ANNOTATION: keys}}});
        let kept =
            |other: Value| remaining_daemon_keys(&[node("a", &keys("a", 1971)), other], "b", Timestamp::UNIX_EPOCH);
        let mut deleted = node("c", &keys("c", 1971));
        deleted["metadata"]["deletionTimestamp"] = json!(Timestamp::UNIX_EPOCH);
        for removed in [node("b", &keys("b", 1971)), node("b", ""), deleted] {
            assert_eq!(kept(removed).ok(), Some(hashes("a")));
        }
        for unusable in [String::new(), keys("c", 1969), keys("cc", 1971), keys("c", 1971) + " c", hashes("c")] {
            assert!(kept(node("c", &unusable)).is_err_and(|error| error.to_string().ends_with(": c")), "{unusable}");
        }
    }
}
