//! `volumes list`, `adopt`, `remove`, `purge` and `move`, which `kubeadm` and `coxswain` both offer.

use std::path::Path;

use anyhow::{Context as _, ensure};
use clap::{ArgGroup, Args, Subcommand};
use host_setup::{system, table};
use jiff::SignedDuration;
use local_volumes::deleted_dir::{self, State};
use local_volumes::{Record, format_bytes};
use serde_json::{Value, json};

use crate::deleted_on_host::DeletedVolume;
use crate::inventory::{Volume, VolumeHost};
use crate::{deleted, moving};

/// The subcommands of `volumes`.
#[derive(Debug, Args)]
pub struct Volumes {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the volume directories on this host. Orphaned ones have no PersistentVolume; Missing ones have no directory;
    /// Stale ones were moved after the restored backup; Deleted ones can be adopted until they are purged
    List,
    /// Print a PersistentVolume and a PVC for an orphaned or deleted volume, for `kubectl apply -f -`
    Adopt {
        /// Volume name, as `volumes list` shows it
        volume: String,
        /// PVC to create [default: the one that last used the directory]
        #[arg(long, value_name = "NAMESPACE/NAME", value_parser = moving::claim_key)]
        claim: Option<String>,
    },
    /// Delete an orphaned directory and its data
    Remove {
        /// Volume name, as `volumes list` shows it
        volume: String,
        /// Delete without prompting for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Erase the data of deleted volumes on this host now, so that they cannot be brought back
    #[command(group(ArgGroup::new("which").required(true).args(["volume", "all"])))]
    Purge {
        /// Volume name, as `volumes list` shows it
        volume: Option<String>,
        /// Purge all deleted volumes on this host
        #[arg(long)]
        all: bool,
        /// Purge without prompting for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Move PVCs of the built-in StorageClasses to another node or class. Run it again to finish an interrupted move
    ///
    /// The data is copied while the pods run. They are then evicted, and start again on the verified copy. The PVC is
    /// recreated under its name. The old PersistentVolume is kept, unless you pass --delete-source.
    Move(moving::Options),
}

impl Volumes {
    /// Runs the subcommand, and returns its output as JSON and as text.
    ///
    /// # Errors
    /// Fails without changing anything if the API server is unreachable, or if the named volume is not orphaned. A failed
    /// move can be repeated.
    pub fn run(self, host: &VolumeHost) -> anyhow::Result<(Value, String)> {
        match self.command {
            Command::List => list(host),
            Command::Purge { volume, force, .. } => purge(host, volume.as_deref(), force),
            Command::Move(options) => {
                ensure!(
                    host.may_list,
                    "a worker's credentials cannot move volumes; pass an administrator's --kubeconfig"
                );
                moving::run(&host.api, &options)
            }
            Command::Adopt { volume, claim } => {
                let manifest = adopt(host, &volume, claim)?;
                let text = host_setup::yaml::render(&manifest);
                Ok((manifest, text))
            }
            Command::Remove { volume, force } => {
                ensure!(
                    host.find_deleted(&volume)?.is_none(),
                    "{volume} is deleted; to erase its data, run `volumes purge`"
                );
                let path = host.find_removable(&volume)?.host_path;
                let question = format!("Delete {} and all of its data?", path.display());
                ensure!(force || system::confirm(std::io::stderr(), &question)?, "nothing was deleted");
                host.remove(&volume)?;
                Ok((
                    json!({"name": volume, "path": path, "result": "deleted"}),
                    format!("Deleted {}\n", path.display()),
                ))
            }
        }
    }
}

fn list(host: &VolumeHost) -> anyhow::Result<(Value, String)> {
    let describe = |record: &Record, state: &str, path: &Path| {
        let path = path.to_string_lossy();
        json!({"name": record.name(), "state": state, "claim": record.claim, "node": record.node, "path": path})
    };
    let mut rows = Vec::from_iter(host.volumes()?.iter().map(|it| describe(&it.record, &it.state, &it.host_path)));
    let uptime = deleted_dir::uptime()?;
    for DeletedVolume { entry, .. } in host.deleted_volumes()?.iter().filter(|it| it.entry.state == State::Kept) {
        let state = if entry.record.moved_to.is_some() { "DeletedOldCopy" } else { "Deleted" };
        let mut row = describe(&entry.record, state, &entry.data());
        (row["deletedAt"], row["bytes"]) = (json!(entry.deletion().time), json!(entry.deletion().bytes));
        row["purgeInSeconds"] = json!(entry.seconds_left(&entry.record.node, uptime));
        rows.push(row);
    }
    let cells = |row: &Value| {
        let [name, state, claim, node, path] = ["name", "state", "claim", "node", "path"]
            .map(|key| row[key].as_str().filter(|text| !text.is_empty()).unwrap_or("<unknown>").to_owned());
        let left = row["purgeInSeconds"].as_i64().map(|seconds| SignedDuration::from_mins(seconds / 60));
        [
            name,
            state,
            claim,
            node,
            path,
            left.map_or_else(|| "-".to_owned(), |time| format!("{time:#}").replace(' ', "")),
        ]
    };
    let text = table::render(["NAME", "STATE", "CLAIM", "NODE", "PATH", "PURGE IN"], rows.iter().map(cells));
    Ok((rows.into(), text))
}

/// Purges the deleted volume of this name, or else all.
fn purge(host: &VolumeHost, name: Option<&str>, force: bool) -> anyhow::Result<(Value, String)> {
    let mut volumes = host.deleted_volumes()?;
    volumes.retain(|volume| name.is_none_or(|name| name == volume.entry.record.name()));
    if volumes.is_empty() {
        ensure!(name.is_none(), "this host has no deleted volume {:?}; see `volumes list`", name.unwrap_or_default());
        return Ok((json!([]), "This host has no deleted volumes\n".to_owned()));
    }
    let describe = |DeletedVolume { entry, .. }: &DeletedVolume| {
        format!("{} of PVC {} ({})", entry.record.name(), entry.record.claim, format_bytes(entry.deletion().bytes))
    };
    let lines = |prefix: &str| String::from_iter(volumes.iter().map(|it| format!("{prefix}{}\n", describe(it))));
    let question = format!("{}Erase this data for good?", lines(""));
    ensure!(force || system::confirm(std::io::stderr(), &question)?, "nothing was purged");
    // One failure does not keep the other volumes from being purged.
    let errors = Vec::from_iter(volumes.iter().filter_map(|it| it.purge().err()).map(|error| format!("{error:#}")));
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    let result = |DeletedVolume { entry, .. }: &DeletedVolume| {
        let (record, bytes) = (&entry.record, entry.deletion().bytes);
        json!({"name": record.name(), "claim": record.claim, "bytes": bytes, "result": "purged"})
    };
    Ok((volumes.iter().map(result).collect(), lines("Purged ")))
}

fn adopt(host: &VolumeHost, name: &str, claim: Option<String>) -> anyhow::Result<Value> {
    let kept = host.find_deleted(name)?;
    let mut records = kept.iter().map(DeletedVolume::record).chain(host.volume_records()?.into_values());
    if let Some(newer) = records.find(|it| it.name() == name).and_then(|it| it.moved_to) {
        eprintln!(
            "warning: the data of {name} was moved on to {} on node {}; adopt that one",
            newer.volume, newer.node
        );
    }
    let (mut record, host_path) = match &kept {
        Some(kept) => (kept.record(), kept.entry.data()),
        None => host.find_orphan(name).map(|Volume { record, host_path, .. }| (record, host_path))?,
    };
    if record.is_limited {
        // The record has the capacity from before any expansion.
        record.capacity = format!("{}Mi", host_path.metadata()?.len() >> 20);
    }
    record.claim = claim.unwrap_or(record.claim);
    // The host may have joined under another name since.
    let node = host.nodes.iter().find(|(node, _)| *node == record.node).or(host.nodes.first());
    record.node.clone_from(&node.context("the cluster has no nodes")?.0);
    let node = host.api.get(&format!("/api/v1/nodes/{}", record.node))?;
    let manifest =
        local_volumes::adoption_manifest(&record, node["metadata"]["labels"]["kubernetes.io/hostname"].as_str());
    let manifest = manifest.context("the directory's PVC is not on record; name one with --claim NAMESPACE/NAME")?;
    // Only an administrator's credentials can read the PVC. Otherwise, kubectl reports the conflict.
    let existing =
        host.api.get(&format!("/api/v1/namespaces/{}", record.claim.replace('/', "/persistentvolumeclaims/")));
    ensure!(
        existing.ok().is_none_or(|claim| claim["spec"]["volumeName"].as_str().is_none_or(|bound| bound == name)),
        "PVC {} exists with another volume. Choose another name with --claim or, if its data is not needed, scale its \
         workload to 0 and delete the PVC first",
        record.claim
    );
    if let Some(kept) = &kept {
        deleted::check_pv_is_free(&host.api, name, &record.claim)?;
        host.undelete(kept, &record.node)?;
    }
    Ok(manifest)
}
