//! Finds the stores of a cluster, and the backups in them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use backup_storage::key::BackupKey;
use backup_storage::s3::Folder;
use host_setup::rest::Api;
use host_setup::system::in_parallel;
use k8s_openapi::api::core::v1::Node;
use local_volumes::backups::{Listing, STORE_ROUTE};

use super::record::BackupRecord;
use super::repository::{RECORDS_DIR, Repository};
use super::store::{Place, Store};
use crate::kubelets::{KubeletCredentials, Kubelets};
use crate::objects::{self, print_progress};

/// The directory of the encrypted cluster backups.
pub(crate) const CLUSTER_DIR: &str = "cluster";
/// How many requests to nodes run at a time.
const CONCURRENT_REQUESTS: usize = 16;

/// The key, the bucket and the credentials for a cluster's backups.
#[derive(Clone)]
pub struct Config {
    pub key: BackupKey,
    pub s3: Option<Arc<Folder>>,
    pub kubelet_credentials: KubeletCredentials,
}

/// A store that has answered.
pub(crate) struct Location {
    pub store: Store,
    free_bytes: AtomicU64,
    /// The PVs that have a repository there.
    pub volumes: BTreeSet<String>,
}

impl Location {
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Counts a new repository against the room, so that the next one may go to another node.
    pub fn reserve(&self, bytes: u64) {
        self.free_bytes.store(self.free_bytes().saturating_sub(bytes), Ordering::Relaxed);
    }
}

/// A backup with the repository that has it.
#[derive(Clone)]
pub struct Backup {
    pub record: BackupRecord,
    pub(crate) repository: Repository,
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.record.fmt(formatter)
    }
}

impl Backup {
    /// Returns `node NAME` or `S3`.
    pub fn location(&self) -> String {
        self.repository.data.name()
    }
}

/// The stores on all nodes, and the one in S3.
pub struct Catalog {
    pub(crate) config: Config,
    pub(crate) kubelets: Kubelets,
    pub(crate) nodes: Vec<Node>,
    pub(crate) locations: Vec<Location>,
    /// The stores that did not answer, each with the reason.
    pub(crate) unavailable: Vec<(Store, String)>,
}

/// Whether the node's kubelet has stopped reporting.
pub(crate) fn is_unreachable(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "Unknown")
}

impl Catalog {
    /// Asks every store for its repositories. Fails only if the Nodes cannot be listed.
    pub fn read(api: &Api, config: &Config) -> anyhow::Result<Self> {
        let nodes = objects::list::<Node>(api, "/api/v1/nodes")?;
        let reporting = Vec::from_iter(nodes.iter().filter(|node| !is_unreachable(node)));
        let connect = |node: &&Node| node.metadata.name.clone().zip(config.kubelet_credentials.connect(node));
        let direct = reporting.chunks(CONCURRENT_REQUESTS).flat_map(|batch| in_parallel(batch, connect)).flatten();
        let kubelets = Kubelets::new(api)?.with_direct_clients(direct.collect());
        let places = nodes
            .iter()
            .map(|node| (Place::Node(node.metadata.name.clone().unwrap_or_default()), is_unreachable(node)));
        let places = Vec::from_iter(places.chain(config.s3.clone().map(|folder| (Place::S3(folder), false))));
        let survey = |(place, is_unreachable): &(Place, bool)| {
            let store = Store { place: place.clone(), kubelets: kubelets.clone(), dir: config.key.directory() };
            let listing = match is_unreachable {
                true => Err(anyhow::anyhow!("{} is unreachable", store.name())),
                false => store.subdirectory(RECORDS_DIR).list(),
            };
            (store, listing)
        };
        let (mut locations, mut unavailable) = (Vec::new(), Vec::new());
        for (store, listing) in places.chunks(CONCURRENT_REQUESTS).flat_map(|batch| in_parallel(batch, survey)) {
            match listing {
                Ok(listing) => {
                    let volumes = listing.files.keys().filter_map(|name| Some(name.split_once('/')?.0.to_owned()));
                    locations.push(Location {
                        store,
                        free_bytes: listing.free_bytes.into(),
                        volumes: volumes.collect(),
                    });
                }
                Err(error) => unavailable.push((store, explain(&error))),
            }
        }
        Ok(Self { config: config.clone(), kubelets, nodes, locations, unavailable })
    }

    /// Warns that the stores that did not answer may have further backups, except those on the nodes `known`.
    pub fn warn_of_unavailable_stores(&self, known: &[String]) {
        for (store, why) in self.unavailable.iter().filter(|(store, _)| known.iter().all(|it| store.node() != Some(it)))
        {
            print_progress(&format!("warning: any backups that {} holds cannot be used: {why}", store.name()));
        }
    }

    pub(crate) fn repositories(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Repository> {
        let of = |location: &Location| {
            let volumes = location.volumes.iter().filter(|volume| is_wanted(volume));
            Vec::from_iter(volumes.map(|volume| Repository::new(&location.store, &self.config.key, volume)))
        };
        self.locations.iter().flat_map(of).collect()
    }

    /// Returns the backups of the wanted PVs, newest first. Warns of those that cannot be read.
    pub fn backups(&self, is_wanted: impl Fn(&str) -> bool) -> anyhow::Result<Vec<Backup>> {
        let (repositories, mut found) = (self.repositories(is_wanted), Vec::new());
        let read = repositories.chunks(CONCURRENT_REQUESTS).flat_map(|batch| in_parallel(batch, Repository::records));
        for (repository, result) in repositories.iter().zip(read) {
            let (records, errors) = result?;
            errors.iter().for_each(|error| print_progress(&format!("warning: {error:#}")));
            // A backup that was taken with the clock ahead is no newer than those that followed it.
            let mut order = jiff::Timestamp::MAX;
            for record in records.into_iter().rev() {
                order = order.min(record.time);
                found.push((Reverse(order), Backup { record, repository: repository.clone() }));
            }
        }
        found.sort_by_key(|(order, _)| *order);
        Ok(found.into_iter().map(|(_, backup)| backup).collect())
    }

    /// Whether any store has a repository of the PV.
    pub fn has_backups(&self, volume: &str) -> bool {
        self.locations.iter().any(|location| location.volumes.contains(volume))
    }

    /// Deletes all backups of a PV, and returns where they were.
    pub fn delete_backups(&self, volume: &str) -> anyhow::Result<Vec<String>> {
        self.repositories(|name| name == volume).iter().map(|it| it.delete().map(|()| it.data.describe())).collect()
    }

    /// Returns the nodes that have answered.
    pub(crate) fn reachable_nodes(&self) -> Vec<Node> {
        let answers = |node: &&Node| self.locations.iter().any(|it| it.store.node() == node.metadata.name.as_deref());
        self.nodes.iter().filter(answers).cloned().collect()
    }
}

/// Returns the PVs that have records on a node, and the names of the cluster backups there. Unlike a [`Catalog`], it
/// keeps to the time limit of `api`.
pub fn stored_on_node(api: &Api, key: &BackupKey, node: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for dir in [RECORDS_DIR, CLUSTER_DIR] {
        let path = format!("/api/v1/nodes/{node}/proxy/{STORE_ROUTE}/list?path={}/{dir}", key.directory());
        let listing: Listing = serde_json::from_value(api.post(&path, &serde_json::Value::Null)?)?;
        names.extend(listing.files.keys().filter_map(|name| name.split('/').next()).map(str::to_owned));
    }
    Ok(names)
}

/// Part of the error of a node that runs an earlier release.
pub(crate) const MUST_BE_UPGRADED: &str = "its kubelet must be upgraded";

/// Formats an error of a request to a kubelet.
pub(crate) fn explain(error: &anyhow::Error) -> String {
    format!("{error:#}").replace("404 page not found", MUST_BE_UPGRADED)
}
