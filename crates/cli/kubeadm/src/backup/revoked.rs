//! Repeats, in a restored cluster, the revocations that were made after its backup.
//!
//! Later backups on the restoring host record them, including the store that `reset` saved: removed nodes, deleted
//! bootstrap tokens, and finished rotations of the CA and the ServiceAccount key.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use jiff::Timestamp;
use serde_json::Value;

use super::{CLUSTER_IDENTITY_FILE, SNAPSHOT, verify};
use crate::config::Host;
use crate::lease_store;
use crate::members::StoreMembership;
use crate::shared_keys::Files;

pub const PHASE: &str = "control-plane/revocations";

// Keys in the store, below the API server's prefix.
const CONFIG: &str = "/configmaps/kube-system/kubeadm-config";
const CUTOFFS: &str = "/configmaps/kube-system/coxswain-revoked-nodes";
const NODES: &str = "/minions/";
const TOKENS: &str = "/secrets/kube-system/bootstrap-token-";
const SA_ROTATION: &str = "/secrets/kube-system/kubeadm-sa";
/// The Secrets from which a control-plane node would take the backup's keys.
const KEY_SECRETS: [&str; 3] = [SA_ROTATION, "/secrets/kube-system/kubeadm-ca", "/secrets/kube-system/kubeadm-certs"];

const ROTATED_KEY_FILES: [&str; 4] = ["pki/ca.crt", "pki/ca.key", "pki/sa.pub", "pki/sa.key"];

/// A write to the restored store. It is skipped if the key has changed since the backup, as in a surviving external etcd.
pub struct Change {
    key: String,
    before: Option<Vec<u8>>,
    after: Option<Vec<u8>>,
}

/// The credential state that one backup records.
#[derive(Default)]
struct BackupState {
    /// The store's last revision, in the snapshot's encoding, whose byte order is the order of revisions.
    revision: Vec<u8>,
    files: Files,
    objects: BTreeMap<String, Vec<u8>>,
}

impl BackupState {
    fn read(archive: &Path, files: Files, prefix: &str) -> anyhow::Result<Self> {
        let revisions = verify::revisions(archive, SNAPSHOT)?;
        let revision = revisions.last().map(|(revision, _)| revision.to_vec()).unwrap_or_default();
        let objects = verify::current_values(revisions)?.into_iter().filter_map(|(key, value)| {
            let key = str::from_utf8(&key).ok()?.strip_prefix(prefix)?;
            let is_needed = [CONFIG, CUTOFFS, NODES, TOKENS].iter().chain(&KEY_SECRETS).any(|it| key.starts_with(it));
            is_needed.then(|| (key.to_owned(), value.to_vec()))
        });
        Ok(Self { revision, files, objects: objects.collect() })
    }

    /// Returns null for an object that is missing or encrypted.
    fn object(&self, key: &str) -> Value {
        self.objects.get(key).and_then(|value| serde_json::from_slice(value).ok()).unwrap_or_default()
    }

    fn store_write(&self, key: &str, after: Option<&Value>) -> Change {
        let after = after.map(|object| object.to_string().into_bytes());
        Change { key: key.to_owned(), before: self.objects.get(key).cloned(), after }
    }

    fn is_rotating(&self) -> bool {
        self.objects.contains_key(SA_ROTATION) || pki::inspect::each(&self.files["pki/ca.crt"]).count() > 1
    }
}

/// Returns the changes to the store of `backup`, and replaces those of its `keys` that were rotated since.
pub fn revocations_since(host: &Host, backup: &Path, keys: &mut Files) -> anyhow::Result<Vec<Change>> {
    let taken = |archive: &Path| super::time_taken(archive).ok();
    let (Some(time), prefix) = (taken(backup), lease_store::key_prefix(host)) else { return Ok(Vec::new()) };
    let mut later = Vec::new();
    for archive in super::archives_on_host().filter(|it| it != backup && taken(it) >= Some(time)) {
        let read = super::open(&archive).and_then(|(_, files)| {
            (files.get(CLUSTER_IDENTITY_FILE) == keys.get(CLUSTER_IDENTITY_FILE))
                .then(|| BackupState::read(&archive, files, &prefix))
                .transpose()
        });
        later.extend(read.unwrap_or_else(|error| {
            eprintln!("warning: cannot look for later revocations: {error:#}");
            None
        }));
    }
    if later.is_empty() {
        return Ok(Vec::new());
    }
    let restored = BackupState::read(backup, keys.clone(), &prefix)?;
    later.retain(|saved| saved.revision > restored.revision);
    later.sort_by_cached_key(|saved| Reverse(saved.revision.clone()));
    if restored.object(CONFIG).is_null() {
        eprintln!("warning: ConfigMaps are encrypted: repeat each `remove-node` and key rotation since the backup");
    }
    let mut changes = removed_nodes(&restored, &later, host.name(), Timestamp::now());
    changes.extend(deleted_tokens(&restored, &later));
    if let Some((rotated, more)) = rotated_keys(&restored, &later) {
        println!("[certs] using the CA and ServiceAccount keys of a later backup, because they were rotated");
        keys.extend(rotated);
        changes.extend(more);
    }
    Ok(changes)
}

/// Raises the times before which certificates are revoked, and deletes the removed workers, whose Nodes would keep
/// their daemon and WireGuard keys valid.
/// `later` has the newest backup first.
fn removed_nodes(restored: &BackupState, later: &[BackupState], own: &str, now: Timestamp) -> Vec<Change> {
    let (config, mut merged, mut changes) = (restored.object(CONFIG), restored.object(CUTOFFS), Vec::new());
    if config.is_null() {
        return changes;
    }
    let time = |cutoff: &Value| cutoff.as_str()?.parse::<Timestamp>().ok();
    for saved in later {
        let list = saved.object(CUTOFFS);
        for (name, cutoff) in list["data"].as_object().into_iter().flatten() {
            // An interrupted removal blocks a name for some minutes, which must not lock out this host.
            if time(cutoff) <= time(&merged["data"][name]) || (name == own && time(cutoff) > Some(now)) {
                continue;
            }
            if merged.is_null() {
                merged = list.clone();
                merged["data"].take();
            }
            merged["data"][name] = cutoff.clone();
            if name == "_daemons" {
                merged["data"]["_keptDaemonKeys"] = list["data"]["_keptDaemonKeys"].as_str().unwrap_or_default().into();
            }
            let (node, is_worker) = (format!("{NODES}{name}"), config["data"][format!("server.{name}")].is_null());
            if is_worker && restored.objects.contains_key(&node) && !saved.objects.contains_key(&node) {
                changes.push(restored.store_write(&node, None));
            }
        }
    }
    changes.extend((merged != restored.object(CUTOFFS)).then(|| restored.store_write(CUTOFFS, Some(&merged))));
    changes
}

fn deleted_tokens(restored: &BackupState, later: &[BackupState]) -> Vec<Change> {
    let is_deleted = |key: &&String| later.iter().any(|saved| !saved.objects.contains_key(*key));
    let tokens = restored.objects.keys().filter(|key| key.starts_with(TOKENS));
    tokens.filter(is_deleted).map(|key| restored.store_write(key, None)).collect()
}

/// Returns the keys after the last finished rotation. A backup of another epoch may have older keys, from a restore.
fn rotated_keys(restored: &BackupState, later: &[BackupState]) -> Option<(Files, Vec<Change>)> {
    let mut config = restored.object(CONFIG);
    let epoch = config["data"]["epoch"].as_str()?;
    let last = later.iter().find(|saved| saved.object(CONFIG)["data"]["epoch"] == epoch && !saved.is_rotating())?;
    if ROTATED_KEY_FILES.iter().all(|name| last.files[*name] == restored.files[*name]) {
        return None;
    }
    // Workers trust the CA in this ConfigMap as soon as the API server answers.
    config["data"]["ca.crt"] = last.files["pki/ca.crt"].clone().into();
    let secrets = KEY_SECRETS.iter().filter(|key| restored.objects.contains_key(**key));
    let changes =
        secrets.map(|key| restored.store_write(key, None)).chain([restored.store_write(CONFIG, Some(&config))]);
    Some((ROTATED_KEY_FILES.map(|name| (name.to_owned(), last.files[name].clone())).into(), changes.collect()))
}

/// Writes the changes to the store, before an API server runs.
pub fn apply(host: &Host, changes: &[Change]) -> anyhow::Result<()> {
    let mut store = StoreMembership::of(host)?;
    for Change { key, before, after } in changes {
        let key = lease_store::key_prefix(host) + key;
        if store.value(&key)? == *before {
            store.set(&key, after.as_deref())?;
            println!("[control-plane] {} {key}", if after.is_some() { "updated" } else { "deleted" });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn saved(epoch: &str, key: &str, cutoffs: &Value, others: &[&str]) -> BackupState {
        let config = json!({"data": {"epoch": epoch, "server.cp": "192.0.2.1:6443", "ca.crt": key}});
        let cutoffs = (!cutoffs.is_null()).then(|| (CUTOFFS, json!({"kind": "ConfigMap", "data": cutoffs})));
        let objects = others.iter().map(|key| (*key, json!({}))).chain([(CONFIG, config)]).chain(cutoffs);
        BackupState {
            files: ROTATED_KEY_FILES.map(|name| (name.to_owned(), key.to_owned())).into(),
            objects: objects.map(|(key, object)| (key.to_owned(), object.to_string().into_bytes())).collect(),
            ..BackupState::default()
        }
    }

    fn outcome(changes: &[Change]) -> Value {
        let after = |it: &Change| it.after.as_ref().map(|text| serde_json::from_slice::<Value>(text).expect("JSON"));
        changes.iter().map(|change| (change.key.clone(), after(change))).collect()
    }

    #[test]
    fn removed_nodes_stay_removed() {
        let [early, late, now, future] = [1, 2, 3, 4].map(|second| Timestamp::from_second(second).expect("in range"));
        let nodes = ["/minions/cp", "/minions/gone", "/minions/back", "/minions/kept"];
        let newest =
            json!({"cp": late, "gone": late, "back": late, "own": future, "_daemons": late, "_keptDaemonKeys": "new"});
        let older = json!({"back": early, "other": early, "_daemons": early, "_keptDaemonKeys": "old"});
        let later = [saved("1", "", &newest, &["/minions/back"]), saved("1", "", &older, &[])];
        let expected = json!({"/minions/gone": null, CUTOFFS: {"kind": "ConfigMap", "data":
            {"cp": late, "gone": late, "back": late, "other": early, "_daemons": late, "_keptDaemonKeys": "new"}}});
        for before in [Value::Null, older] {
            assert_eq!(outcome(&removed_nodes(&saved("1", "", &before, &nodes), &later, "own", now)), expected);
        }
        let up_to_date = saved("1", "", &expected[CUTOFFS]["data"], &nodes);
        assert!(removed_nodes(&up_to_date, &later, "own", now).is_empty());
    }

    #[test]
    fn deleted_tokens_stay_deleted() {
        let [kept, gone] = ["kept", "gone"].map(|id| format!("{TOKENS}{id}"));
        let restored = saved("1", "", &Value::Null, &[&kept, &gone, "/minions/a"]);
        assert_eq!(outcome(&deleted_tokens(&restored, &[saved("1", "", &Value::Null, &[&kept])])), json!({gone: null}));
    }

    #[test]
    fn only_a_finished_rotation_of_the_same_epoch_replaces_the_keys() {
        let state = |epoch, key, others| saved(epoch, key, &Value::Null, others);
        let restored = state("1", "old", &KEY_SECRETS[1..2]);
        let mut later = vec![state("2", "older", &[]), state("1", "next", &[SA_ROTATION]), state("1", "old", &[])];
        assert!(rotated_keys(&restored, &later).is_none());
        later.insert(2, state("1", "new", &[]));
        let (keys, changes) = rotated_keys(&restored, &later).expect("rotated");
        assert_eq!(keys, later[2].files);
        assert_eq!(outcome(&changes), json!({KEY_SECRETS[1]: null, CONFIG: later[2].object(CONFIG)}));
    }
}
