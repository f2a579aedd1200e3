//! The garbage collector: watches the metadata of all deletable resources, and executes the plans of the ownership
//! graph.
//!
//! Work starts once every known kind has been listed, so that an owner is not considered absent because its list was
//! slow. An owner that is not in the graph is read from the API server and compared by UID. So is one that the graph
//! has as deleted, because a restore can bring it back.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::Change;
use client::kube::runtime::watcher;
use client::queue::Outcome;
use controllers::garbage::{Graph, GraphNode, OwnerState, Uid};
use controllers::plan::{Kind, Target};
use daemon::CancellationToken;
use futures::StreamExt;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use crate::discovery::Discovery;
use crate::executor::Executor;
use crate::informers::{Informers, NODE_LEASES, Object, Source};
use crate::namespace::Wake;
use crate::ownership::OwnerMetadata;
use crate::request;
use crate::work::WorkQueue;

/// Events are numerous, and are neither owners nor dependents.
const IGNORED_RESOURCES: [&str; 2] = ["events.", "events.events.k8s.io"];
/// When to check again after a live read found an owner that is not in the graph.
const OWNER_RECHECK: Duration = Duration::from_secs(30);
/// How long to wait for the initial lists, as upstream.
const INITIAL_SYNC_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Collector {
    executor: Executor,
    work: WorkQueue,
    graph: Mutex<Graph>,
    discovered: RwLock<Discovery>,
    watched: Mutex<HashMap<String, MetadataWatch>>,
    /// Kinds that the controllers' informers report, which need no watch here.
    shared: Mutex<Vec<Kind>>,
    /// Whether an informer reports the Leases of nodes, so that only other Leases need a watch here.
    shares_node_leases: AtomicBool,
    /// Notified when resources may have been added or removed.
    rediscover: Arc<Notify>,
    namespaces: Option<Wake>,
}

/// The metadata watch of one resource. Dropping it ends the watch.
struct MetadataWatch {
    /// The kind to watch. Its version changes when discovery prefers another one.
    kind: watch::Sender<Kind>,
    synced: watch::Receiver<bool>,
}

impl Collector {
    pub fn new(executor: Executor, work: WorkQueue, rediscover: Arc<Notify>, namespaces: Option<Wake>) -> Arc<Self> {
        Arc::new(Self {
            executor,
            work,
            graph: Mutex::default(),
            discovered: RwLock::default(),
            watched: Mutex::default(),
            shared: Mutex::default(),
            shares_node_leases: false.into(),
            rediscover,
            namespaces,
        })
    }

    /// Takes the busiest kinds from the controllers' informers. These must be synced before work starts.
    pub fn share_informers(self: &Arc<Self>, informers: &mut Informers) {
        self.share_informer(&mut informers.pods);
        self.share_informer(&mut informers.nodes);
        self.share_informer(&mut informers.services);
        self.share_informer(&mut informers.endpoints);
        self.share_informer(&mut informers.endpoint_slices);
        self.share_informer(&mut informers.deployments);
        self.share_informer(&mut informers.replica_sets);
        self.share_informer(&mut informers.jobs);
        self.observe_informer(&mut informers.leases);
        self.shares_node_leases.store(true, Ordering::Relaxed);
    }

    /// Observes a kind through its informer instead of a separate watch. The informer must not have a selector.
    fn share_informer<K: Object>(self: &Arc<Self>, source: &mut Source<K>) {
        self.shared.lock().push(Kind::of::<K>());
        self.observe_informer(source);
    }

    fn observe_informer<K: Object>(self: &Arc<Self>, source: &mut Source<K>) {
        let (this, cache, kind) = (self.clone(), source.cache.clone(), Kind::of::<K>());
        source.on_change(move |change| match change {
            Change::Deleted(old) => {
                // An owner that is only missing from a list is looked up before its dependents are deleted.
                let how = if cache.is_listing() { Graph::remove } else { Graph::mark_deleted };
                this.remove(old.metadata().uid.as_deref().unwrap_or_default(), how);
            }
            Change::Added(new) | Change::Updated { new, .. } => drop(this.observe_object(&kind, new.metadata())),
        });
    }

    /// Starts and stops watches according to a discovery result.
    pub fn apply_discovery(self: &Arc<Self>, discovered: Discovery, token: &CancellationToken) {
        let is_shared =
            |kind: &Kind| self.shared.lock().iter().any(|it| it.group == kind.group && it.plural == kind.plural);
        let collectable = Vec::from_iter(discovered.kinds.iter().filter(|(name, served)| {
            served.supports(&["list", "watch", "delete"])
                && !IGNORED_RESOURCES.contains(&name.as_str())
                && !is_shared(&served.kind)
        }));
        let mut watched = self.watched.lock();
        watched.retain(|name, _| collectable.iter().any(|(served, _)| *served == name));
        for (name, served) in collectable {
            let MetadataWatch { kind, .. } = watched.entry(name.clone()).or_insert_with(|| {
                let ((sender, synced), (kind, versions)) = (watch::channel(false), watch::channel(served.kind.clone()));
                tokio::spawn(token.clone().run_until_cancelled_owned(self.clone().watch(versions, sender)));
                MetadataWatch { kind, synced }
            });
            kind.send_if_modified(|kind| std::mem::replace(kind, served.kind.clone()) != served.kind);
        }
        drop(watched);
        *self.discovered.write() = discovered;
    }

    /// Waits until every watched kind has been listed, with a timeout in case one is broken.
    pub async fn synced(self: Arc<Self>) {
        let receivers = Vec::from_iter(self.watched.lock().iter().map(|(name, it)| (name.clone(), it.synced.clone())));
        let deadline = tokio::time::Instant::now() + INITIAL_SYNC_TIMEOUT;
        for (kind, mut receiver) in receivers {
            // A receiver error means that the watch has ended, so there is nothing to wait for.
            if tokio::time::timeout_at(deadline, receiver.wait_for(|synced| *synced)).await.is_err() {
                tracing::warn!(
                    kind,
                    "garbage collector timed out listing a resource; continuing without it until it syncs"
                );
            }
        }
    }

    /// Watches a resource across version changes. Its objects stay in the graph meanwhile, or their owners would be
    /// finalized too early.
    async fn watch(self: Arc<Self>, mut versions: watch::Receiver<Kind>, synced: watch::Sender<bool>) {
        let mut seen = KnownUids::default();
        loop {
            let kind = versions.borrow_and_update().clone();
            let version_changed = tokio::select! {
                changed = versions.changed() => changed.is_ok(),
                () = self.watch_version(&kind, &mut seen, &synced) => false,
            };
            if !version_changed {
                return seen.all.iter().for_each(|uid| self.remove(uid, Graph::remove));
            }
        }
    }

    async fn watch_version(&self, kind: &Kind, seen: &mut KnownUids, synced: &watch::Sender<bool>) {
        let api = request::all_namespaces_api(self.executor.client(), kind);
        let mut config = watcher::Config::default();
        if *kind == Kind::of::<Lease>() && self.shares_node_leases.load(Ordering::Relaxed) {
            config = config.fields(&format!("metadata.namespace!={NODE_LEASES}"));
        }
        let mut events = client::informer::events(api, config).boxed();
        while let Some(event) = events.next().await {
            match event {
                Ok(event) => {
                    if self.handle_event(kind, event, seen) {
                        synced.send_replace(true);
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, kind = %kind.plural, "metadata watch interrupted");
                    // A kind that is no longer served must not delay the start of garbage collection.
                    if matches!(&error, watcher::Error::InitialListFailed(client::kube::Error::Api(status)) if status.code == 404)
                    {
                        synced.send_replace(true);
                    }
                }
            }
        }
    }

    fn handle_event(&self, kind: &Kind, event: watcher::Event<OwnerMetadata>, seen: &mut KnownUids) -> bool {
        if matches!(&*kind.kind, "CustomResourceDefinition" | "APIService") {
            // A change of a CRD or an APIService, even of its conditions, can add or remove resources.
            self.rediscover.notify_one();
        }
        match event {
            watcher::Event::Init => seen.relisted.clear(),
            watcher::Event::InitApply(object) => {
                let uid = self.observe_object(kind, &object.metadata);
                seen.relisted.insert(uid.clone());
                seen.all.insert(uid);
            }
            watcher::Event::Apply(object) => {
                let uid = self.observe_object(kind, &object.metadata);
                seen.all.insert(uid);
            }
            watcher::Event::Delete(object) => {
                let uid = object.metadata.uid.unwrap_or_default();
                seen.all.remove(&uid);
                self.remove(&uid, Graph::mark_deleted);
            }
            watcher::Event::InitDone => {
                let relisted = std::mem::take(&mut seen.relisted);
                let gone: Vec<Uid> = seen.all.difference(&relisted).cloned().collect();
                gone.iter().for_each(|uid| self.remove(uid, Graph::remove));
                seen.all = relisted;
                return true;
            }
        }
        false
    }

    fn observe_object(&self, kind: &Kind, metadata: &ObjectMeta) -> Uid {
        let node = GraphNode::new(kind, metadata);
        let uid = node.uid.clone();
        let affected = self.graph.lock().add_or_update(node);
        self.enqueue(affected);
        uid
    }

    fn remove(&self, uid: &str, how: fn(&mut Graph, &str) -> Vec<Uid>) {
        let namespace = self.graph.lock().node(uid).and_then(|node| node.target.namespace.clone());
        if let (Some(wake), Some(namespace)) = (&self.namespaces, namespace) {
            wake(&namespace);
        }
        let affected = how(&mut self.graph.lock(), uid);
        self.enqueue(affected);
    }

    fn enqueue(&self, uids: Vec<Uid>) {
        let graph = self.graph.lock();
        for node in uids.iter().filter_map(|uid| graph.node(uid)).filter(|node| !needs_no_work(&graph, node)) {
            self.work.add(client::Key::new(node.target.namespace.as_deref().unwrap_or_default(), &node.uid));
        }
    }

    pub async fn sync(self: Arc<Self>, key: client::Key) -> Outcome {
        let uid = key.name;
        let (node, owners) = {
            let graph = self.graph.lock();
            let Some(node) = graph.node(&uid) else { return Outcome::Done };
            (node.clone(), unverified_owners(&graph, node))
        };
        let mut looked_up: HashMap<Uid, OwnerState> = HashMap::new();
        for (owner, cached) in owners {
            match self.look_up_owner(&node, &owner).await {
                Ok(state) => drop(looked_up.insert(owner.uid.clone(), state)),
                // The owner's deletion was observed, and its CRD has been deleted too.
                Err(error) if cached != OwnerState::Unknown && error.is_unserved() => {}
                Err(error) => {
                    tracing::debug!(
                        %error, owner = owner.name, kind = owner.kind,
                        "garbage collector failed to look up owner; will retry"
                    );
                    return Outcome::Retry;
                }
            }
        }
        let (plan, next) = {
            let graph = self.graph.lock();
            let state = |owner: &OwnerReference| match graph.owner_state(&node, owner) {
                OwnerState::Present => OwnerState::Present,
                cached => looked_up.get(&owner.uid).copied().unwrap_or(cached),
            };
            graph.plan(&uid, &state)
        };
        self.enqueue(next);
        let done = self.executor.execute(&plan).await;
        match done.error {
            Some(error) => {
                tracing::debug!(error = ?error, "garbage collection of an object failed");
                Outcome::Retry
            }
            None if looked_up.values().any(|state| *state == OwnerState::Present) && plan.ops.is_empty() => {
                Outcome::After(OWNER_RECHECK)
            }
            None => Outcome::Done,
        }
    }

    /// Asks the API server whether an owner exists with this UID.
    async fn look_up_owner(&self, dependent: &GraphNode, owner: &OwnerReference) -> Result<OwnerState, LookupError> {
        let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
        let (kind, namespaced) = {
            let discovered = self.discovered.read();
            let Some(served) = discovered.by_kind(group, &owner.kind) else {
                self.rediscover.notify_one();
                return Err(LookupError::UnknownKind(format!("{}.{group}", owner.kind)));
            };
            (served.kind.clone(), served.namespaced)
        };
        let namespace = dependent.target.namespace.clone().filter(|_| namespaced);
        if namespaced && namespace.is_none() {
            // A cluster-scoped object cannot be owned by a namespaced one; such a reference is never resolved.
            return Ok(OwnerState::Present);
        }
        let target = Target { kind, namespace, name: owner.name.clone() };
        let found = match request::read(self.executor.client(), &request::path(&target, None)).await {
            Err(client::kube::Error::Api(status)) if request::is_gone(&status) => return Ok(OwnerState::Absent),
            found => found?,
        };
        let meta = &found["metadata"];
        if meta["uid"] != owner.uid {
            return Ok(OwnerState::Absent);
        }
        let finalizers = meta["finalizers"].as_array().into_iter().flatten();
        let waits = !meta["deletionTimestamp"].is_null()
            && finalizers.into_iter().any(|finalizer| finalizer == controllers::garbage::FOREGROUND);
        Ok(if waits { OwnerState::Waiting } else { OwnerState::Present })
    }
}

/// Returns the owners to look up before planning, each with its state in the graph.
fn unverified_owners(graph: &Graph, node: &GraphNode) -> Vec<(OwnerReference, OwnerState)> {
    // Pods are numerous, so an observed deletion of their owner is trusted, as upstream does for all kinds.
    let is_pod = node.target.kind == Kind::of::<Pod>();
    let unverified = |owner: &OwnerReference| match graph.owner_state(node, owner) {
        OwnerState::Present => None,
        OwnerState::Absent if is_pod => None,
        state => Some((owner.clone(), state)),
    };
    node.owners.iter().filter(|_| !node.deleting).filter_map(unverified).collect()
}

/// Returns whether an object needs no work until it or one of its owners changes.
fn needs_no_work(graph: &Graph, node: &GraphNode) -> bool {
    let is_present = |owner| graph.owner_state(node, owner) == OwnerState::Present;
    // A cluster-scoped object may need an Event about a namespaced owner.
    !node.deleting && node.target.namespace.is_some() && node.owners.iter().all(is_present)
}

/// The UIDs of one kind, to detect after a relist which objects were deleted meanwhile.
#[derive(Default)]
struct KnownUids {
    all: HashSet<Uid>,
    relisted: HashSet<Uid>,
}

#[derive(Debug, thiserror::Error)]
enum LookupError {
    #[error("the API server does not serve kind {0}")]
    UnknownKind(String),
    #[error("failed to get the owner object")]
    Read(#[from] client::kube::Error),
}

impl LookupError {
    fn is_unserved(&self) -> bool {
        matches!(self, Self::UnknownKind(_))
            || matches!(self, Self::Read(client::kube::Error::Api(status)) if status.code == 404)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PersistentVolumeClaim;
    use serde_json::json;

    use super::*;
    use crate::discovery::ApiResourceInfo;
    use crate::testing;

    #[tokio::test(start_paused = true)]
    async fn a_kind_that_cannot_be_listed_is_not_awaited_for_ever() {
        let (executor, _asked) = testing::executor(500, json!({"status": "Failure", "code": 500}));
        let collector = Collector::new(executor, testing::work(), Arc::default(), None);
        let verbs = ["list", "watch", "delete"].map(str::to_owned).to_vec();
        let kinds = [("pods.".to_owned(), ApiResourceInfo { kind: Kind::of::<Pod>(), namespaced: true, verbs })].into();
        collector.apply_discovery(Discovery { kinds, ..Discovery::default() }, &CancellationToken::new());
        assert!(tokio::time::timeout(INITIAL_SYNC_TIMEOUT / 2, collector.clone().synced()).await.is_err());
        assert!(tokio::time::timeout(INITIAL_SYNC_TIMEOUT * 2, collector.synced()).await.is_ok());
    }

    #[test]
    fn the_owners_of_a_terminating_object_are_not_looked_up() {
        let owners = json!([{"apiVersion": "no.io/v1", "kind": "X", "name": "o", "uid": "o"}]);
        let meta = serde_json::from_value(json!({"uid": "d", "ownerReferences": owners})).expect("metadata");
        let owned = GraphNode::new(&Kind::of::<Pod>(), &meta);
        assert_eq!(unverified_owners(&Graph::default(), &owned), [(owned.owners[0].clone(), OwnerState::Unknown)]);
        assert!(unverified_owners(&Graph::default(), &GraphNode { deleting: true, ..owned }).is_empty());
    }

    #[tokio::test]
    async fn a_pvc_stays_if_a_restore_has_undone_the_deletion_of_its_owner() {
        let meta = |value| serde_json::from_value::<ObjectMeta>(value).expect("metadata");
        let owner = meta(json!({"namespace": "n", "name": "p", "uid": "owner",
            "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["foregroundDeletion"]}));
        let claim = meta(json!({"namespace": "n", "name": "c", "uid": "claim",
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "owner"}]}));
        for is_gone in [false, true] {
            for (code, uid, is_deleted) in
                [(200, "owner", false), (200, "new", true), (500, "", false), (404, "", true)]
            {
                let (executor, asked) = testing::executor(code, json!({"code": code, "metadata": {"uid": uid}}));
                let collector = Collector::new(executor, testing::work(), Arc::default(), None);
                let pods = ApiResourceInfo { kind: Kind::of::<Pod>(), namespaced: true, verbs: Vec::new() };
                collector.discovered.write().kinds.insert("pods.".to_owned(), pods);
                collector.observe_object(&Kind::of::<Pod>(), &owner);
                collector.observe_object(&Kind::of::<PersistentVolumeClaim>(), &claim);
                if is_gone {
                    collector.remove("owner", Graph::mark_deleted);
                }
                collector.sync(client::Key::new("n", "claim")).await;
                assert_eq!(asked.try_iter().any(|it| it.starts_with("DELETE")), is_deleted, "{is_gone} {code} {uid}");
            }
        }
    }
}
