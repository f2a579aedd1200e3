//! Garbage collection: the graph of owner references, and the deletions that follow from it.
//!
//! An object is deleted when its last owner is gone, never while one exists. `foregroundDeletion` makes an owner wait
//! for its blocking dependents, and `orphan` lets dependents outlive it. The graph is built from watches and can be
//! stale. An owner therefore counts as absent only after a live read (see `OwnerState`), and every write has UID and
//! resourceVersion preconditions.

use std::collections::{BTreeSet, HashMap, HashSet};

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::{Value, json};

use crate::plan::{Event, Kind, Op, PatchType, Plan, Propagation, Target, Verb, warning};

pub const FOREGROUND: &str = "foregroundDeletion";
pub const ORPHAN: &str = "orphan";

pub type Uid = String;

/// An object's metadata that matters for ownership.
#[derive(Clone, Debug)]
pub struct GraphNode {
    pub target: Target,
    pub uid: Uid,
    pub resource_version: Option<String>,
    pub owners: Vec<OwnerReference>,
    pub deleting: bool,
    pub finalizers: Vec<String>,
}

impl GraphNode {
    pub fn new(kind: &Kind, meta: &ObjectMeta) -> Self {
        Self {
            target: Target {
                kind: kind.clone(),
                namespace: meta.namespace.clone(),
                name: meta.name.clone().unwrap_or_default(),
            },
            uid: meta.uid.clone().unwrap_or_default(),
            resource_version: meta.resource_version.clone(),
            owners: meta.owner_references.clone().unwrap_or_default(),
            deleting: meta.deletion_timestamp.is_some(),
            finalizers: meta.finalizers.clone().unwrap_or_default(),
        }
    }

    fn has_finalizer(&self, finalizer: &str) -> bool {
        self.finalizers.iter().any(|name| name == finalizer)
    }

    /// Whether the object is in foreground deletion, and so waits for its dependents.
    fn is_deleting_dependents(&self) -> bool {
        self.deleting && self.has_finalizer(FOREGROUND)
    }

    fn is_orphaning(&self) -> bool {
        self.deleting && self.has_finalizer(ORPHAN)
    }
}

/// The state of the object that an owner reference names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerState {
    Present,
    /// Present, but being deleted in the foreground.
    Waiting,
    /// A live read found no such object, or one with another UID.
    Absent,
    /// Not in the graph. The caller must read it from the API server before planning.
    Unknown,
}

#[derive(Debug, Default)]
pub struct Graph {
    /// The nodes are boxed to save memory, because up to half of a large hash table's slots are empty.
    nodes: HashMap<Uid, Box<GraphNode>>,
    dependents: HashMap<Uid, BTreeSet<Uid>>,
    /// Owners whose deletion was observed and that still have dependents, and whether each was namespaced. They cannot
    /// be looked up if their CRD has been deleted too.
    deleted: HashMap<Uid, bool>,
}

impl Graph {
    pub fn node(&self, uid: &str) -> Option<&GraphNode> {
        self.nodes.get(uid).map(Box::as_ref)
    }

    fn dependents(&self, uid: &str) -> impl Iterator<Item = &GraphNode> {
        self.dependents.get(uid).into_iter().flatten().filter_map(|uid| self.node(uid))
    }

    /// Adds or updates an object. Returns the objects to queue.
    pub fn add_or_update(&mut self, node: GraphNode) -> Vec<Uid> {
        let uid = node.uid.clone();
        let old = self.node(&uid);
        let needs_sync = !node.owners.is_empty() || node.is_deleting_dependents() || node.is_orphaning();
        let new_owners: HashSet<&str> = node.owners.iter().map(|owner| owner.uid.as_str()).collect();
        let dropped: Vec<Uid> = old
            .iter()
            .flat_map(|old| &old.owners)
            .filter(|owner| !new_owners.contains(owner.uid.as_str()))
            .map(|owner| owner.uid.clone())
            .collect();
        // Queue waiting owners, because this object may have been the last dependent that blocked their deletion.
        let mut affected: Vec<Uid> =
            self.waiting_owners(&node.owners).into_iter().chain(dropped.iter().cloned()).collect();
        for owner in &dropped {
            self.unlink(owner, &uid);
        }
        for owner in &node.owners {
            self.dependents.entry(owner.uid.clone()).or_default().insert(uid.clone());
        }
        self.nodes.insert(uid.clone(), Box::new(node));
        affected.retain(|owner| self.node(owner).is_some_and(GraphNode::is_deleting_dependents));
        if needs_sync {
            affected.push(uid);
        }
        affected
    }

    /// Like [`Graph::remove`], but also records that the object's deletion was observed.
    pub fn mark_deleted(&mut self, uid: &str) -> Vec<Uid> {
        if let Some(node) = self.node(uid).filter(|_| self.dependents.contains_key(uid)) {
            self.deleted.insert(uid.to_owned(), node.target.namespace.is_some());
        }
        self.remove(uid)
    }

    /// Removes an object. Returns its dependents and the owners that waited for it, which must be queued.
    pub fn remove(&mut self, uid: &str) -> Vec<Uid> {
        let Some(node) = self.nodes.remove(uid) else { return Vec::new() };
        for owner in &node.owners {
            self.unlink(&owner.uid, uid);
        }
        let orphans = self.dependents.get(uid).into_iter().flatten().cloned();
        orphans.chain(self.waiting_owners(&node.owners)).collect()
    }

    fn waiting_owners(&self, owners: &[OwnerReference]) -> Vec<Uid> {
        let waits = |owner: &&OwnerReference| self.node(&owner.uid).is_some_and(GraphNode::is_deleting_dependents);
        owners.iter().filter(waits).map(|owner| owner.uid.clone()).collect()
    }

    fn unlink(&mut self, owner: &str, dependent: &str) {
        if let Some(set) = self.dependents.get_mut(owner) {
            set.remove(dependent);
            if set.is_empty() {
                self.dependents.remove(owner);
                self.deleted.remove(owner);
            }
        }
    }

    /// Returns an owner's state according to the graph. A namespaced owner must be in the dependent's namespace.
    pub fn owner_state(&self, dependent: &GraphNode, owner: &OwnerReference) -> OwnerState {
        let Some(found) = self.node(&owner.uid) else {
            let is_resolved = |&had_namespace: &bool| !had_namespace || dependent.target.namespace.is_some();
            let is_gone = self.deleted.get(&owner.uid).is_some_and(is_resolved);
            return if is_gone { OwnerState::Absent } else { OwnerState::Unknown };
        };
        match is_in_scope(found, dependent) {
            // A cluster-scoped object's reference to a namespaced owner is unresolvable, and never causes a deletion.
            false if dependent.target.namespace.is_none() => OwnerState::Present,
            false => OwnerState::Absent,
            true if found.is_deleting_dependents() => OwnerState::Waiting,
            true => OwnerState::Present,
        }
    }

    /// Plans one object, and returns the dependents to queue. `state` must use live reads for the owners that the graph
    /// does not know.
    pub fn plan(&self, uid: &str, state: &dyn Fn(&OwnerReference) -> OwnerState) -> (Plan, Vec<Uid>) {
        let mut plan = Plan::default();
        let Some(node) = self.node(uid) else { return (plan, Vec::new()) };
        if node.is_orphaning() {
            self.release_dependents(node, &mut plan);
            return (plan, Vec::new());
        }
        if node.is_deleting_dependents() {
            let next = self.await_dependents(node, &mut plan);
            return (plan, next);
        }
        if !node.deleting && !node.owners.is_empty() {
            self.plan_dependent(node, state, &mut plan);
        }
        (plan, Vec::new())
    }

    /// Orphans the dependents before removing the finalizer, so that the work resumes after a crash in between.
    fn release_dependents(&self, node: &GraphNode, plan: &mut Plan) {
        for dependent in self.dependents(&node.uid) {
            plan.push(drop_owners(dependent, &[node.uid.as_str()]).independent());
        }
        plan.push(drop_finalizer(node, ORPHAN).depending_on(self.dependents(&node.uid).map(|it| it.target.clone())));
    }

    fn await_dependents(&self, node: &GraphNode, plan: &mut Plan) -> Vec<Uid> {
        let blocks = |dependent: &&GraphNode| {
            dependent.owners.iter().any(|owner| owner.uid == node.uid && owner.block_owner_deletion == Some(true))
        };
        if !self.dependents(&node.uid).any(|dependent| blocks(&dependent)) {
            plan.push(drop_finalizer(node, FOREGROUND));
        }
        self.dependents(&node.uid).filter(|dependent| !dependent.deleting).map(|node| node.uid.clone()).collect()
    }

    fn plan_dependent(&self, node: &GraphNode, state: &dyn Fn(&OwnerReference) -> OwnerState, plan: &mut Plan) {
        let states: Vec<(&OwnerReference, OwnerState)> =
            node.owners.iter().map(|owner| (owner, state(owner))).collect();
        let misplaced = |owner: &&OwnerReference| self.node(&owner.uid).is_some_and(|found| !is_in_scope(found, node));
        plan.events.extend(node.owners.iter().filter(misplaced).map(|owner| invalid_namespace_event(node, owner)));
        let has = |wanted| states.iter().any(|(_, state)| *state == wanted);
        if has(OwnerState::Unknown) {
            return;
        }
        if has(OwnerState::Present) {
            let gone: Vec<&str> = states
                .iter()
                .filter(|(_, state)| *state != OwnerState::Present)
                .map(|(owner, _)| owner.uid.as_str())
                .collect();
            if !gone.is_empty() {
                plan.push(drop_owners(node, &gone));
            }
            return;
        }
        // The precondition protects an object whose owners have changed since the last watch event.
        let mut version = node.resource_version.clone();
        let policy = if has(OwnerState::Waiting) && self.dependents(&node.uid).next().is_some() {
            // Break ownership cycles, in which two objects would wait for each other forever.
            if self.dependents(&node.uid).any(GraphNode::is_deleting_dependents) {
                plan.push(unblock_owners(node));
                version = None;
            }
            Propagation::Foreground
        } else if node.has_finalizer(ORPHAN) {
            Propagation::Orphan
        } else if node.has_finalizer(FOREGROUND) {
            Propagation::Foreground
        } else {
            Propagation::Background
        };
        plan.push(delete(node, version, policy));
    }
}

fn delete(node: &GraphNode, resource_version: Option<String>, propagation: Propagation) -> Op {
    let verb = Verb::Delete {
        uid: Some(node.uid.clone()),
        resource_version,
        propagation: Some(propagation),
        grace_period_seconds: None,
    };
    Op::new(node.target.clone(), verb)
}

/// Custom resources do not support strategic merge patches, so lists are replaced whole, with a resourceVersion
/// precondition.
fn patch_metadata(node: &GraphNode, mut metadata: Value) -> Op {
    metadata["uid"] = json!(node.uid);
    metadata["resourceVersion"] = json!(node.resource_version);
    let verb = Verb::Patch { patch: json!({"metadata": metadata}), kind: PatchType::Merge, subresource: None };
    Op::new(node.target.clone(), verb)
}

fn drop_owners(node: &GraphNode, gone: &[&str]) -> Op {
    let left: Vec<&OwnerReference> = node.owners.iter().filter(|owner| !gone.contains(&owner.uid.as_str())).collect();
    patch_metadata(node, json!({"ownerReferences": left}))
}

fn unblock_owners(node: &GraphNode) -> Op {
    let owners: Vec<OwnerReference> = node
        .owners
        .iter()
        .cloned()
        .map(|owner| OwnerReference { block_owner_deletion: Some(false), ..owner })
        .collect();
    patch_metadata(node, json!({"ownerReferences": owners}))
}

fn drop_finalizer(node: &GraphNode, finalizer: &str) -> Op {
    let left: Vec<&String> = node.finalizers.iter().filter(|name| *name != finalizer).collect();
    patch_metadata(node, json!({"finalizers": left}))
}

fn is_in_scope(owner: &GraphNode, dependent: &GraphNode) -> bool {
    owner.target.namespace.is_none() || owner.target.namespace == dependent.target.namespace
}

fn invalid_namespace_event(dependent: &GraphNode, owner: &OwnerReference) -> Event {
    let Target { kind, namespace, name } = dependent.target.clone();
    let (within, OwnerReference { api_version, kind: of, name: called, uid, .. }) =
        (namespace.clone().unwrap_or_default(), owner);
    let about = ObjectReference {
        api_version: Some(kind.api_version()),
        kind: Some(kind.kind.into_owned()),
        namespace,
        name: Some(name),
        uid: Some(dependent.uid.clone()),
        ..ObjectReference::default()
    };
    let owner = format!("[{api_version}/{of}, namespace: {within}, name: {called}, uid: {uid}]");
    warning(&about, "OwnerRefInvalidNamespace", format!("ownerRef {owner} does not exist in namespace {within:?}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{event_lines, object, writes};

    fn node(uid: &str, namespace: Option<&str>, owners: Value) -> GraphNode {
        let meta = object(json!({"name": uid, "uid": uid, "namespace": namespace, "ownerReferences": owners}));
        GraphNode::new(&Kind::of::<k8s_openapi::api::core::v1::ConfigMap>(), &meta)
    }

    #[test]
    fn an_owner_counts_in_its_namespace_only() {
        let check = |namespace: Option<&str>, expected: &[&str], warnings: usize| {
            let dependent =
                node("d", namespace, json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "o", "uid": "o"}]));
            let mut graph = Graph::default();
            graph.add_or_update(node("o", Some("here"), Value::Null));
            graph.add_or_update(dependent.clone());
            let (plan, _) = graph.plan("d", &|owner| graph.owner_state(&dependent, owner));
            assert_eq!(writes(&plan), expected, "{namespace:?}");
            assert_eq!(event_lines(&plan).len(), warnings);
        };
        check(Some("here"), &[], 0);
        check(Some("there"), &["delete configmaps/d"], 1);
        check(None, &[], 1);
    }

    #[test]
    fn dependents_of_a_deleted_owner_are_deleted_if_unchanged() {
        let mut graph = Graph::default();
        let owners = json!([{"apiVersion": "v1", "kind": "X", "name": "o", "uid": "o"}]);
        let (own, foreign) = (node("d", Some("ns"), owners.clone()), node("c", None, owners));
        let own = GraphNode { resource_version: Some("7".into()), ..own };
        for node in [node("o", Some("ns"), json!([])), own.clone(), foreign.clone()] {
            graph.add_or_update(node);
        }
        graph.mark_deleted("o");
        assert_eq!(graph.owner_state(&foreign, &foreign.owners[0]), OwnerState::Unknown);
        let (plan, _) = graph.plan("d", &|owner| graph.owner_state(&own, owner));
        assert!(
            matches!(&plan.ops[0].verb, Verb::Delete { resource_version: Some(seen), .. } if seen == "7"),
            "{plan:?}"
        );
        let _ = ["d", "c"].map(|uid| graph.mark_deleted(uid));
        assert!(graph.deleted.is_empty());
    }

    #[test]
    fn a_refused_dependent_holds_up_only_its_owner() {
        let (mut graph, mut plan) = (Graph::default(), Plan::default());
        let owner = node("o", None, json!([]));
        graph.add_or_update(owner.clone());
        for uid in ["a", "b"] {
            graph.add_or_update(node(uid, None, json!([{"apiVersion": "v1", "kind": "X", "name": "o", "uid": "o"}])));
        }
        graph.release_dependents(&owner, &mut plan);
        let [a, b, last] = &plan.ops[..] else { panic!("{plan:?}") };
        assert!(
            [a, b]
                .iter()
                .all(|op| op.is_independent && op.depends_on.is_empty() && last.depends_on.contains(&op.target))
        );
    }
}
