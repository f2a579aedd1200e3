//! The simulated API server's verbs. They use the real strategy of each kind, but no admission and no managed fields.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use api::selector::{FieldSelector, Selector};
use api::table::{Resource, Sub, Table};
use api::{ApiError, meta, names};
use features::{Features, Version};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::StatusCause;
use registry::{Context, Decoded, Erased};
use schema::{Node, Schemas};
use serde_json::{Value, json};

use crate::clock;
use crate::rng::Rng;
use crate::store::Store;

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";
/// The finalizers that admission would add.
const PROTECTED: [(&str, &str); 2] =
    [("PersistentVolumeClaim", "kubernetes.io/pvc-protection"), ("PersistentVolume", "kubernetes.io/pv-protection")];

pub struct Kind {
    pub row: Arc<Resource>,
    strategy: &'static dyn Erased,
    node: &'static Node,
}

/// The served resources, which are the same in every simulation.
pub static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let gated = api::resources::gated(Features::of(Version::LATEST));
    let rows = Table::new(api::resources::all().into_iter().chain(api::resources::workload_alpha_kinds()).chain(gated));
    // One row for each plural.
    let served = |row: &&Arc<Resource>| match &*row.plural {
        "events" => row.group.is_empty(),
        "horizontalpodautoscalers" => row.version == "v2",
        "csinodes" | "csistoragecapacities" => true,
        plural => crate::scenarios::SCENARIOS.iter().any(|scenario| scenario.has(plural)),
    };
    Table::from_shared(rows.rows().iter().filter(served).cloned().collect())
});

static KIND_INDEXES: LazyLock<BTreeMap<&str, usize>> =
    LazyLock::new(|| KINDS.iter().map(|kind| &*kind.row.plural).zip(0..).collect());

static KINDS: LazyLock<Vec<Kind>> = LazyLock::new(|| {
    let kind = |row: &Arc<Resource>| Kind {
        row: row.clone(),
        strategy: registry::strategy_for(features::Features::DEFAULT, &row.group, &row.version, &row.kind)
            .expect("a built-in kind"),
        node: Schemas::builtin().kind(&row.group, &row.version, &row.kind).expect("a built-in kind"),
    };
    TABLE.rows().iter().map(kind).collect()
});

/// Initializes the data that all simulations share.
pub fn prepare() {
    LazyLock::force(&KIND_INDEXES);
    LazyLock::force(&crate::rbac::ROLES);
    kind(of("pods")).strategy.default(&mut json!({})).expect("a pod");
    LazyLock::force(&crate::server::DOCUMENTS);
}

pub fn kind(index: usize) -> &'static Kind {
    &KINDS[index]
}

pub fn find(plural: &str) -> Option<usize> {
    KIND_INDEXES.get(plural).copied()
}

/// Returns the index of a served kind.
pub fn of(plural: &str) -> usize {
    find(plural).unwrap_or_else(|| panic!("{plural} is served"))
}

pub enum Patch {
    Merge(Value),
    Strategic(Value),
}

/// The filter of a list or a watch.
pub struct Selection {
    pub namespace: String,
    pub labels: Selector,
    pub fields: FieldSelector,
}

impl Selection {
    pub fn takes(&self, kind: &Kind, object: &Value) -> bool {
        (self.namespace.is_empty() || self.namespace == meta::namespace(object))
            && (self.labels.is_everything() || self.labels.matches_by(|key| meta::label(object, key)))
            && self.fields.matches(|field| kind.row.selectable_field_value(object, field))
    }
}

pub struct Api {
    pub store: Store,
    rng: Rng,
}

impl Api {
    pub fn new(seed: u64) -> Self {
        Self { store: Store::new(KINDS.len()), rng: Rng::new(seed) }
    }

    pub fn read(&self, at: usize, namespace: &str, name: &str) -> Result<Arc<Value>, ApiError> {
        let found = self.store.get(at, namespace, name).cloned();
        found.ok_or_else(|| ApiError::not_found(kind(at).row.group_resource(), name))
    }

    pub fn create(&mut self, at: usize, namespace: &str, mut object: Value) -> Result<Arc<Value>, ApiError> {
        let kind = kind(at);
        if kind.row.namespaced() {
            self.check_namespace(kind, namespace, &object)?;
            meta::set_text(&mut object, "namespace", namespace);
        }
        if meta::name(&object).is_empty() {
            let name = names::generate(meta::text(&object, "generateName"), self.rng.next_u64());
            meta::set_text(&mut object, "name", &name);
        }
        if self.store.get(at, namespace, meta::name(&object)).is_some() {
            return Err(ApiError::already_exists(kind.row.group_resource(), meta::name(&object)));
        }
        kind.strategy.default(&mut object).map_err(bad_request)?;
        let metadata = meta::metadata_mut(&mut object);
        let uid = uuid::Uuid::from_u64_pair(self.rng.next_u64(), self.rng.next_u64());
        metadata.insert("uid".to_owned(), uid.to_string().into());
        metadata.insert("creationTimestamp".to_owned(), meta::format_time(clock::now()).into());
        if kind.strategy.flags().has_generation {
            metadata.insert("generation".to_owned(), 1.into());
        }
        if let Some((_, finalizer)) = PROTECTED.iter().find(|(name, _)| *name == kind.row.kind) {
            metadata.insert("finalizers".to_owned(), json!([finalizer]));
        }
        let ctx = context(&object, false);
        kind.strategy.prepare_create(&mut object, &ctx, &mut Decoded::default()).map_err(bad_request)?;
        kind.row.set_type(&mut object);
        let (errors, _) = kind.strategy.check(&object, None, &ctx, &mut Decoded::default()).map_err(bad_request)?;
        refuse(kind, &object, &errors)?;
        Ok(self.store.put(at, object))
    }

    fn check_namespace(&self, kind: &Kind, namespace: &str, object: &Value) -> Result<(), ApiError> {
        let namespaces = of("namespaces");
        let found = self.read(namespaces, "", namespace)?;
        if !meta::is_deleting(&found) {
            return Ok(());
        }
        let why = format!("unable to create new content in namespace {namespace} because it is being terminated");
        let cause = StatusCause { reason: Some("NamespaceTerminating".to_owned()), ..StatusCause::default() };
        Err(ApiError::forbidden(kind.row.group_resource(), meta::name(object), &why).with_causes(vec![cause]))
    }

    /// `sub` is a subresource, or empty. `change` makes the new object from the old one.
    pub fn update(
        &mut self,
        at: usize,
        (namespace, name): (&str, &str),
        sub: &str,
        change: impl FnOnce(&Value) -> Result<Value, ApiError>,
    ) -> Result<Arc<Value>, ApiError> {
        let kind = kind(at);
        let old = self.read(at, namespace, name)?;
        let mut new = change(&old)?;
        check_preconditions(kind, &new, &old)?;
        let ctx = context(&old, sub == "status");
        kind.strategy.default(&mut new).map_err(bad_request)?;
        if matches!(sub, "" | "status") {
            kind.strategy.prepare_update(&mut new, &old, &ctx, &mut Decoded::default()).map_err(bad_request)?;
        }
        keep_metadata(&mut new, &old);
        kind.row.set_type(&mut new);
        if sub.is_empty() && kind.strategy.flags().has_generation && new["spec"] != old["spec"] {
            meta::metadata_mut(&mut new).insert("generation".to_owned(), (meta::generation(&old) + 1).into());
        }
        if matches!(sub, "" | "status") {
            let (errors, _) =
                kind.strategy.check(&new, Some(&old), &ctx, &mut Decoded::default()).map_err(bad_request)?;
            refuse(kind, &new, &errors)?;
        }
        if meta::is_deleting(&old) && is_done(kind, &new) {
            return Ok(self.store.remove(at, new));
        }
        Ok(if new == *old { old } else { self.store.put(at, new) })
    }

    pub fn patch(&mut self, at: usize, name: (&str, &str), sub: &str, patch: &Patch) -> Result<Arc<Value>, ApiError> {
        self.update(at, name, sub, |old| match patch {
            Patch::Merge(patch) => {
                let mut new = old.clone();
                json_patch::merge(&mut new, patch);
                Ok(new)
            }
            Patch::Strategic(patch) => Ok(schema::strategic_merge(old, patch, kind(at).node, false)?.0),
        })
    }

    /// `options` are DeleteOptions.
    pub fn delete(
        &mut self,
        at: usize,
        (namespace, name): (&str, &str),
        options: &Value,
    ) -> Result<Arc<Value>, ApiError> {
        let kind = kind(at);
        let old = self.read(at, namespace, name)?;
        for field in ["uid", "resourceVersion"] {
            let wanted = options["preconditions"][field].as_str();
            if wanted.is_some_and(|wanted| wanted != meta::text(&old, field)) {
                return Err(ApiError::conflict(kind.row.group_resource(), name, "a precondition does not hold"));
            }
        }
        let marked = mark(kind, &old, options)?;
        if is_done(kind, &marked) {
            return Ok(self.store.remove(at, marked));
        }
        Ok(if marked == *old { old } else { self.store.put(at, marked) })
    }

    pub fn bind(&mut self, namespace: &str, name: &str, binding: &Value) -> Result<Arc<Value>, ApiError> {
        let pods = of("pods");
        self.update(pods, (namespace, name), "binding", |pod| {
            let conflict = |why| Err(ApiError::conflict(kind(pods).row.group_resource(), name, why));
            if pod["spec"]["nodeName"].as_str().is_some_and(|node| !node.is_empty()) {
                return conflict("the pod is already assigned to a node");
            }
            if meta::is_deleting(pod) || meta::uid(binding) != meta::uid(pod) {
                return conflict("the pod is being deleted, or another one");
            }
            let mut new = pod.clone();
            new["spec"]["nodeName"] = binding["target"]["name"].clone();
            let now = meta::format_time(clock::now());
            new["status"]["conditions"] =
                json!([{"type": "PodScheduled", "status": "True", "lastTransitionTime": now}]);
            Ok(new)
        })
    }
}

fn bad_request(error: serde_json::Error) -> ApiError {
    ApiError::bad_request(error.to_string())
}

fn context(object: &Value, status: bool) -> Context {
    let namespace = meta::namespace(object).to_owned();
    Context { now: clock::now(), namespace, status, approval: false }
}

fn refuse(kind: &Kind, object: &Value, errors: &api::ErrorList) -> Result<(), ApiError> {
    if errors.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid(&kind.row.group, &kind.row.kind, meta::name(object), errors))
}

fn check_preconditions(kind: &Kind, new: &Value, old: &Value) -> Result<(), ApiError> {
    let (uid, version) = (meta::uid(new), meta::resource_version(new));
    let is_other = !uid.is_empty() && uid != meta::uid(old);
    let is_older = !matches!(version, "" | "0") && version != meta::resource_version(old);
    if is_other || is_older {
        return Err(ApiError::resource_version_conflict(kind.row.group_resource(), meta::name(old)));
    }
    Ok(())
}

/// Restores the metadata that an update cannot change.
fn keep_metadata(new: &mut Value, old: &Value) {
    let metadata = meta::metadata_mut(new);
    let fields = ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "generation"];
    for field in fields.into_iter().chain(["generateName", "resourceVersion"]) {
        match &old["metadata"][field] {
            Value::Null => drop(metadata.remove(field)),
            value => drop(metadata.insert(field.to_owned(), value.clone())),
        }
    }
}

/// Returns the object marked for deletion.
fn mark(kind: &Kind, old: &Value, options: &Value) -> Result<Value, ApiError> {
    let mut object = old.clone();
    propagate(kind, &mut object, options["propagationPolicy"].as_str());
    let seconds = grace(kind, old, options)?;
    let before = old["metadata"]["deletionGracePeriodSeconds"].as_i64();
    let now = clock::now();
    let when: Timestamp = match (meta::deletion_timestamp(old), before) {
        (Some(since), Some(before)) if seconds < before => {
            (since - SignedDuration::from_secs(before - seconds)).max(now)
        }
        (Some(_), _) => return Ok(object),
        (None, _) => now + SignedDuration::from_secs(seconds),
    };
    let first = !meta::is_deleting(old);
    let generation = meta::generation(old);
    let metadata = meta::metadata_mut(&mut object);
    metadata.insert("deletionTimestamp".to_owned(), meta::format_time(when).into());
    metadata.insert("deletionGracePeriodSeconds".to_owned(), seconds.into());
    if first && generation > 0 {
        metadata.insert("generation".to_owned(), (generation + 1).into());
    }
    if kind.row.kind == "Namespace" {
        object["status"]["phase"] = "Terminating".into();
    }
    Ok(object)
}

/// Sets the finalizer that tells the garbage collector the propagation policy.
fn propagate(kind: &Kind, object: &mut Value, policy: Option<&str>) {
    let decided = meta::finalizers(object).iter().any(|name| [ORPHAN, FOREGROUND].contains(name));
    let wanted = match policy {
        Some("Foreground") => Some(FOREGROUND),
        Some("Orphan") => Some(ORPHAN),
        Some(_) => None,
        None if !decided && kind.strategy.flags().orphans_by_default => Some(ORPHAN),
        None => return,
    };
    let kept = meta::finalizers(object).into_iter().filter(|name| ![ORPHAN, FOREGROUND].contains(name));
    let finalizers: Vec<Value> = kept.chain(wanted).map(Value::from).collect();
    let metadata = meta::metadata_mut(object);
    if finalizers.is_empty() {
        metadata.remove("finalizers");
    } else {
        metadata.insert("finalizers".to_owned(), finalizers.into());
    }
}

/// Returns the grace period. Only scheduled, unfinished pods have one.
fn grace(kind: &Kind, object: &Value, options: &Value) -> Result<i64, ApiError> {
    let Some(default) = kind.strategy.grace_period_seconds(object).map_err(bad_request)? else { return Ok(0) };
    let unscheduled = object["spec"]["nodeName"].as_str().unwrap_or_default().is_empty();
    let ended = matches!(object["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    Ok(if unscheduled || ended { 0 } else { options["gracePeriodSeconds"].as_i64().unwrap_or(default) })
}

/// Whether an object that is marked for deletion can be removed.
fn is_done(kind: &Kind, object: &Value) -> bool {
    let held = kind.row.has_subresource(Sub::Finalize)
        && object["spec"]["finalizers"].as_array().is_some_and(|f| !f.is_empty());
    let grace = object["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
    grace == 0 && meta::finalizers(object).is_empty() && !held
}
