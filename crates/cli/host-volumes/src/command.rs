//! `volumes list`, `adopt`, `remove` and `move`, which `kubeadm` and `coxswain` both offer.

use anyhow::{Context as _, ensure};
use clap::{Args, Subcommand};
use host_setup::{system, table};
use serde_json::{Value, json};

use crate::inventory::{Volume, VolumeHost};
use crate::moving;

/// The subcommands of `volumes`.
#[derive(Debug, Args)]
pub struct Volumes {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the volume directories on this host. Orphaned ones have no PersistentVolume; Missing ones have no directory;
    /// Stale ones were moved after the restored backup
    List,
    /// Print a PersistentVolume and a PVC for an orphaned directory, for `kubectl apply -f -`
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
            Command::List => Ok(list(&host.volumes()?)),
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

fn list(volumes: &[Volume]) -> (Value, String) {
    let row = |Volume { record, host_path, state, .. }: &Volume| {
        [record.name(), state, &record.claim, &record.node, &host_path.to_string_lossy()].map(str::to_owned)
    };
    let objects = volumes.iter().map(row).map(|[name, state, claim, node, path]| {
        json!({"name": name, "state": state, "claim": claim, "node": node, "path": path})
    });
    let shown = |row: [String; 5]| row.map(|cell| if cell.is_empty() { "<unknown>".to_owned() } else { cell });
    (objects.collect(), table::render(["NAME", "STATE", "CLAIM", "NODE", "PATH"], volumes.iter().map(row).map(shown)))
}

fn adopt(host: &VolumeHost, name: &str, claim: Option<String>) -> anyhow::Result<Value> {
    if let Some(newer) = host.volume_records()?.into_values().find(|it| it.name() == name).and_then(|it| it.moved_to) {
        eprintln!(
            "warning: the data of {name} was moved on to {} on node {}; adopt that one",
            newer.volume, newer.node
        );
    }
    let Volume { mut record, host_path, .. } = host.find_orphan(name)?;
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
    Ok(manifest)
}
