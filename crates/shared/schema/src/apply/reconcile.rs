//! Computes ownership after a write. An update owns the fields that it changes, and an apply owns those that it
//! specifies.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use api::ApiError;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::StatusCause;
use serde_json::Value;

use super::compare::Comparison;
use super::managed::{Entry, ManagedFields, Operation};
use super::path::{Element, format_path};
use super::set::FieldSet;
use super::typed::{FieldCollector, Type, TypeError};
use super::{merge, prune};
use crate::node::Node;

/// The limit of conflicts in one error.
const MAX_CONFLICTS: usize = 1000;

/// The fields that no manager owns, because they identify the object or the server maintains them.
static NEVER_OWNED: LazyLock<FieldSet> = LazyLock::new(|| {
    let metadata = [
        "name",
        "namespace",
        "creationTimestamp",
        "selfLink",
        "uid",
        "clusterName",
        "generation",
        "managedFields",
        "resourceVersion",
    ];
    let mut set: FieldSet = ["apiVersion", "kind", "metadata"].into_iter().collect();
    metadata.iter().for_each(|field| set.insert(&[Element::field("metadata"), Element::field(field)]));
    set
});

static MANAGED_FIELDS_PATH: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::from_iter(["metadata.managedFields"]));

/// Converts an object to the given API version, and returns it with that version's schema. Returns `None` if it cannot.
pub type Convert<'a> = &'a (dyn Fn(&str, &Value) -> Option<(Value, Node)> + Sync);

/// The manager, endpoint and schema of a write.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub manager: &'a str,
    pub subresource: &'a str,
    pub api_version: &'a str,
    /// The time of the write, in RFC 3339 with whole seconds.
    pub now: &'a str,
    /// The fields that this endpoint resets, which cannot be owned through it.
    pub reset: &'a FieldSet,
    pub node: &'a Node,
    /// Converts between API versions, because a manager's paths refer to the version in which it wrote.
    pub convert: Convert<'a>,
}

/// What a write changes, in the paths of one version.
#[derive(Clone)]
struct Changes {
    changed: FieldSet,
    removed: FieldSet,
}

impl From<Comparison> for Changes {
    fn from(compared: Comparison) -> Self {
        Self { changed: compared.added.union(&compared.modified), removed: compared.removed }
    }
}

impl Request<'_> {
    /// Returns, for each entry, the changes in that entry's API version.
    /// `in_request_version` holds those in the request's version.
    /// The results are shared, because a client may send thousands of entries.
    fn changes(
        &self,
        managed: &ManagedFields,
        old: &Value,
        new: &Value,
        in_request_version: &Rc<Changes>,
    ) -> Vec<Rc<Changes>> {
        let in_version = |version: &str| {
            let (old, node) = (self.convert)(version, old)?;
            let (new, _) = (self.convert)(version, new)?;
            Some(Rc::new(Changes::from(Comparison::of(&old, &new, &node).without(self.reset))))
        };
        let mut known: BTreeMap<&str, Option<Rc<Changes>>> = BTreeMap::new();
        for entry in managed.0.iter().filter(|entry| entry.api_version != self.api_version) {
            known.entry(&entry.api_version).or_insert_with(|| in_version(&entry.api_version));
        }
        let found = managed.0.iter().map(|entry| known.get(entry.api_version.as_str()).and_then(Option::as_ref));
        found.map(|changes| Rc::clone(changes.unwrap_or(in_request_version))).collect()
    }

    /// Returns an object and its schema in an API version. Both are unchanged if conversion is not possible.
    fn in_api_version<'v>(&self, api_version: &str, object: &'v Value) -> (Cow<'v, Value>, Cow<'_, Node>) {
        let is_request_version = api_version == self.api_version && object["apiVersion"] == api_version;
        match (!is_request_version).then(|| (self.convert)(api_version, object)).flatten() {
            Some((object, node)) => (Cow::Owned(object), Cow::Owned(node)),
            None => (Cow::Borrowed(object), Cow::Borrowed(self.node)),
        }
    }

    fn entry(&self, operation: Operation, fields: FieldSet) -> Entry {
        Entry {
            manager: self.manager.to_owned(),
            operation,
            api_version: self.api_version.to_owned(),
            subresource: self.subresource.to_owned(),
            time: None,
            fields,
        }
    }

    fn compare(&self, old: &Value, new: &Value) -> Comparison {
        Comparison::of(old, new, self.node).without(self.reset)
    }
}

/// Returns the ownership after a write other than an apply has changed `old` to `new`.
pub fn update(old: &Value, new: &Value, mut managed: ManagedFields, request: Request<'_>) -> ManagedFields {
    managed.reconcile_atomic(request);
    let in_request_version = Rc::new(Changes::from(request.compare(old, new)));
    managed.remove_changed(&request.changes(&managed, old, new, &in_request_version));
    managed.drop_empty();
    let changed = Rc::unwrap_or_clone(in_request_version).changed;
    let mut own = request.entry(Operation::Update, changed.difference(&NEVER_OWNED));
    if !own.fields.is_empty() {
        // Entries for the `scale` subresource have no timestamp.
        own.time = (request.subresource != "scale").then(|| request.now.to_owned());
        match managed.find(&own) {
            Some(entry) => {
                entry.fields.add(&own.fields);
                entry.time = own.time;
            }
            None => managed.0.push(own),
        }
    }
    managed.merge_oldest_updates();
    managed
}

/// A field that another manager owns with a different value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The manager, formatted for error messages.
    pub manager: String,
    pub path: Vec<Arc<Element>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyError {
    /// The configuration does not match the schema.
    TypeErrors(Vec<TypeError>),
    Conflicts(Vec<Conflict>),
}

/// Applies a configuration to `live`, which is empty for a new object. Returns the result and its ownership. The result
/// has no `managedFields` until [`ManagedFields::write`] adds them.
pub fn apply(
    live: &Value,
    config: &Value,
    mut managed: ManagedFields,
    request: Request<'_>,
    force: bool,
) -> Result<(Value, ManagedFields), ApplyError> {
    let walk = FieldCollector::from_value(config, request.node);
    if !walk.errors.is_empty() {
        return Err(ApplyError::TypeErrors(walk.errors));
    }
    managed.reconcile_atomic(request);
    let mut fields = walk.set;
    fields.remove_below(request.reset);
    let mut own = request.entry(Operation::Apply, fields);
    let last = managed.0.iter().position(|entry| entry.is_same_manager(&own)).map(|at| managed.0.remove(at));
    managed.0.retain(|entry| !entry.is_same_manager(&own));

    let merged = merge::merge_without_managed_fields(live, config, request.node);
    let object = match &last {
        // A custom resource keeps an applied `{}` or `null` that replaces the removed fields.
        Some(last) if request.node.definition().is_none() && last.fields != own.fields => {
            merge::merge(&prune_omitted(merged, last, &own, &managed, request), config, request.node)
        }
        Some(last) => prune_omitted(merged, last, &own, &managed, request),
        None => merged,
    };
    let compared = request.compare(live, &object).without(&MANAGED_FIELDS_PATH);
    let is_same = compared.is_same();
    // Passing the same object twice saves a call to a conversion webhook.
    let changes = request.changes(
        &managed,
        live,
        if is_same && is_equal(live, &object) { live } else { &object },
        &Rc::new(Changes::from(compared)),
    );
    if !force {
        reject_conflicts(&managed, &changes)?;
    }
    managed.remove_changed(&changes);
    own.fields.remove(&NEVER_OWNED);
    own.time = match last {
        Some(last) if is_same && last.fields == own.fields => last.time,
        _ => Some(request.now.to_owned()),
    };
    managed.0.push(own);
    managed.drop_empty();
    Ok((object, managed))
}

/// Compares everything except the metadata.
fn is_equal(one: &Value, other: &Value) -> bool {
    let [one, other] =
        [one, other].map(|object| object.as_object().into_iter().flatten().filter(|(name, _)| *name != "metadata"));
    one.eq(other)
}

impl ManagedFields {
    /// Removes the changed fields from their previous owners.
    fn remove_changed(&mut self, changes: &[Rc<Changes>]) {
        for (entry, changes) in self.0.iter_mut().zip(changes) {
            entry.fields.remove(&changes.changed);
            entry.fields.remove(&changes.removed);
        }
    }

    /// Where a CRD has since made a value atomic, the owners of its parts become owners of the whole value.
    fn reconcile_atomic(&mut self, request: Request<'_>) {
        if request.node.definition().is_some() {
            return;
        }
        for entry in self.0.iter_mut().filter(|entry| entry.api_version == request.api_version) {
            let mut atomic = FieldSet::default();
            Type::of(request.node).find_atomic(entry.fields.root(), &mut Vec::new(), &mut atomic);
            entry.fields.remove_below(&atomic);
            entry.fields.add(&atomic);
        }
    }
}

fn reject_conflicts(managed: &ManagedFields, changes: &[Rc<Changes>]) -> Result<(), ApplyError> {
    let of_entry = |(entry, changes): (&Entry, &Rc<Changes>)| {
        let manager = api::field::shortened(&entry.to_string()).to_owned();
        let paths = entry.fields.intersection(&changes.changed).paths();
        paths.into_iter().map(move |path| Conflict { manager: manager.clone(), path }).collect::<Vec<_>>()
    };
    let mut conflicts: Vec<Conflict> = managed.0.iter().zip(changes).flat_map(of_entry).collect();
    conflicts.sort_by(|a, b| a.manager.cmp(&b.manager));
    if conflicts.is_empty() { Ok(()) } else { Err(ApplyError::Conflicts(conflicts)) }
}

/// Returns the fields of `specified` that have the same value in `live`, or `None` if `specified` does not match the schema.
pub fn unchanged_fields(specified: &Value, live: &Value, node: &Node) -> Option<FieldSet> {
    let walk = FieldCollector::from_value(specified, node);
    let compared = Comparison::of(specified, live, node);
    let kept = walk.set.difference(&compared.modified).difference(&compared.added).difference(&compared.removed);
    walk.errors.is_empty().then_some(kept)
}

/// Removes the fields that the manager applied last time and now omits, unless another manager owns them.
fn prune_omitted(merged: Value, last: &Entry, now: &Entry, others: &ManagedFields, request: Request<'_>) -> Value {
    if last.api_version == now.api_version && last.fields.is_subset(&now.fields) {
        return merged;
    }
    let fields_of =
        |object: &Value, node: &Node| prune::with_named_fields(&FieldCollector::from_value(object, node).set, node);
    let mut owned: BTreeMap<&str, FieldSet> = BTreeMap::new();
    others.0.iter().chain([now]).for_each(|entry| owned.entry(&entry.api_version).or_default().add(&entry.fields));
    // Unknown versions are folded into one, because each costs a walk of the object and a client can invent any number.
    let is_known = |version: &str| version == request.api_version || (request.convert)(version, &merged).is_some();
    for (version, fields) in std::mem::take(&mut owned) {
        let version = if is_known(version) { version } else { request.api_version };
        owned.entry(version).and_modify(|all| all.add(&fields)).or_insert(fields);
    }

    let (full, node) = request.in_api_version(&last.api_version, &merged);
    let applied = prune::with_named_fields(&last.fields, &node);
    let mut left = prune::remove(&full, &applied, &node);
    // Restore the fields that are still owned, using each owner's API version.
    for (version, owned) in owned {
        let ((full, node), (pruned, _)) =
            (request.in_api_version(version, &merged), request.in_api_version(version, &left));
        let retained = fields_of(&pruned, &node).union(&prune::with_named_fields(&owned, &node));
        left = prune::remove(&full, &fields_of(&full, &node).difference(&retained), &node);
    }
    // Remove only fields that were applied. Fields below them that no manager applied stay.
    let left = fields_of(&request.in_api_version(&last.api_version, &left).0, &node);
    let removed = fields_of(&full, &node).difference(&left).intersection(&applied);
    if removed.is_empty() {
        return merged;
    }
    request.in_api_version(request.api_version, &prune::remove(&full, &removed, &node)).0.into_owned()
}

impl ApplyError {
    /// Converts the error, with upstream's messages. `object` has the form `namespace/name; apps/v1, Kind=Deployment`.
    pub fn into_api_error(self, object: &str) -> ApiError {
        match self {
            Self::TypeErrors(errors) => {
                let message = match &errors[..] {
                    [one] => one.to_string(),
                    many => many.iter().fold("errors:".to_owned(), |mut message, type_error| {
                        let _ = write!(message, "\n  {type_error}");
                        message
                    }),
                };
                // Upstream returns 500 here, although this is a client error.
                ApiError::bad_request(format!("failed to create typed patch object ({object}): {message}"))
            }
            Self::Conflicts(conflicts) => conflict_error(&conflicts[..conflicts.len().min(MAX_CONFLICTS)]),
        }
    }
}

fn conflict_error(conflicts: &[Conflict]) -> ApiError {
    let cause = |conflict: &Conflict| StatusCause {
        reason: Some("FieldManagerConflict".to_owned()),
        message: Some(format!("conflict with {}", conflict.manager)),
        field: Some(format_path(&conflict.path)),
    };
    let message = match conflicts {
        [one] => format!("Apply failed with 1 conflict: conflict with {}: {}", one.manager, format_path(&one.path)),
        many => {
            let mut message = format!("Apply failed with {} conflicts: ", many.len());
            for (at, conflict) in many.iter().enumerate() {
                let (first, is_same_manager) = (at == 0, at > 0 && many[at - 1].manager == conflict.manager);
                if !is_same_manager {
                    let _ = write!(message, "{}conflicts with {}:", if first { "" } else { "\n" }, conflict.manager);
                }
                let _ = write!(message, "\n- {}", format_path(&conflict.path));
            }
            message
        }
    };
    ApiError::new(409, "Conflict", message).with_causes(conflicts.iter().map(cause).collect())
}
