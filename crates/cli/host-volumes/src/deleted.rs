//! Lists and brings back the deleted volumes that any node still keeps, through the API server's node proxy. This needs
//! an administrator's credentials.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use host_setup::rest::Api;
use jiff::Timestamp;
use local_volumes::Record;
use local_volumes::moves::ROUTE;
use serde_json::{Value, json};

use crate::inventory::PV_API_PATH;

/// How many nodes are asked at a time.
const CONCURRENT_NODES: usize = 32;
/// How long the PV of a deleted volume may take to disappear, and how often that is checked.
const PV_REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A deleted volume that its node still keeps, or one that was brought back and that no pod has mounted since.
#[derive(Clone, Debug)]
pub struct Kept {
    /// Has the PV's name, class and capacity, and the name and UID of the PVC that last used it.
    pub record: Record,
    pub node: String,
    /// The time on the node's clock.
    pub deleted_at: Timestamp,
    /// The disk space that it uses.
    pub bytes: u64,
}

impl Kept {
    fn new(record: Record, node: &str) -> Self {
        let deletion = record.deletion.unwrap_or_default();
        Self { record, node: node.to_owned(), deleted_at: deletion.time, bytes: deletion.bytes }
    }

    /// Whether this is the source of a finished move, so that another volume has newer data.
    pub fn is_stale(&self) -> bool {
        self.record.moved_to.is_some()
    }
}

/// The result of [`list`].
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The most recently deleted volume comes first, and stale ones come after all others.
    pub volumes: Vec<Kept>,
    /// The name of each node that did not answer, with the error. It may keep further volumes.
    pub unreachable: Vec<(String, String)>,
}

/// Returns the kept volumes of all nodes. A kubelet of an earlier release has none.
///
/// # Errors
/// Fails only if the Nodes cannot be listed.
pub fn list(api: &Api) -> anyhow::Result<Listing> {
    let names = api.list_paged("/api/v1/nodes").map(|node| Ok(api::meta::name(&node?).to_owned()));
    let (nodes, mut listing) = (names.collect::<anyhow::Result<Vec<_>>>()?, Listing::default());
    let records_of = |node: &str| -> anyhow::Result<Vec<Record>> {
        let found = api.find(&format!("/api/v1/nodes/{node}/proxy/{ROUTE}"))?;
        Ok(found.map(serde_json::from_value).transpose()?.unwrap_or_default())
    };
    for batch in nodes.chunks(CONCURRENT_NODES) {
        std::thread::scope(|scope| {
            for (node, request) in Vec::from_iter(batch.iter().map(|node| (node, scope.spawn(|| records_of(node))))) {
                match request.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                    Ok(records) => listing.volumes.extend(records.into_iter().map(|record| Kept::new(record, node))),
                    Err(error) => listing.unreachable.push((node.clone(), format!("{error:#}"))),
                }
            }
        });
    }
    listing.volumes.sort_by_key(|kept| (kept.is_stale(), Reverse(kept.deleted_at)));
    Ok(listing)
}

/// Brings a volume back on its node, where it is safe from purging, and returns the PV to create. That has the volume's
/// former name and reclaim policy, and is reserved for the PVC `namespace/claim_name`.
///
/// It can be repeated. The PV then already exists if the caller has created it.
///
/// # Errors
/// Fails if the volume is stale or has been purged, or if its PV exists for another PVC.
pub fn undelete(api: &Api, kept: &Kept, namespace: &str, claim_name: &str) -> anyhow::Result<Value> {
    let (name, node, claim) = (kept.record.name(), &kept.node, format!("{namespace}/{claim_name}"));
    if let Some(newer) = &kept.record.moved_to {
        bail!("{name} is stale: its data was moved to {} on node {}", newer.volume, newer.node);
    }
    ensure!(local_volumes::is_volume_name(name), "node {node} reported the invalid volume name {name:?}");
    check_pv_is_free(api, name, &claim)?;
    let object = api.get(&format!("/api/v1/nodes/{node}"))?;
    api.post(&format!("/api/v1/nodes/{node}/proxy/{ROUTE}/{name}/undelete"), &Value::Null)
        .with_context(|| format!("failed to bring back {name} on node {node}"))?;
    let record = Record { claim, node: node.clone(), ..kept.record.clone() };
    let manifest = local_volumes::adoption_manifest(&record, api::meta::label(&object, "kubernetes.io/hostname"));
    let mut volume = manifest.context("the PVC has no name")?["items"][0].take();
    volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Delete");
    Ok(volume)
}

/// Waits until the PV that ordered the deletion is gone. Fails if a PV of its name is not for `claim`.
pub(crate) fn check_pv_is_free(api: &Api, name: &str, claim: &str) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let volume = match api.find(&format!("{PV_API_PATH}/{name}")) {
            Err(error) if local_volumes::is_no_relationship_error(&error.to_string()) => None,
            found => found?,
        };
        let Some(volume) = volume else { return Ok(()) };
        let (spec, is_released) = (&volume["spec"], volume["status"]["phase"] == "Released");
        if !is_released || spec["persistentVolumeReclaimPolicy"] != "Delete" {
            let owner = ["namespace", "name"].map(|field| spec["claimRef"][field].as_str().unwrap_or_default());
            ensure!(!is_released, "PersistentVolume {name} exists and is Released; delete it first");
            ensure!(owner.join("/") == claim, "PersistentVolume {name} exists, and is not reserved for PVC {claim}");
            return Ok(());
        }
        ensure!(began.elapsed() < PV_REMOVAL_TIMEOUT, "PersistentVolume {name} is still being deleted");
        std::thread::sleep(POLL_INTERVAL);
    }
}
