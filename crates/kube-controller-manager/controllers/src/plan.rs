//! The output of a controller: writes with their preconditions, Events, and when to sync again.
//!
//! A plan is data. Only the controller manager's executor turns it into requests. It runs consecutive creates in
//! slow-start batches (1, 2, 4, ...), consecutive deletes concurrently, and everything else in order, and stops at the
//! first group that fails. Every write has a precondition: the `resourceVersion` for an update, the `uid` for a delete,
//! and the `uid` (and where it matters the `resourceVersion`) for a patch.

use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use k8s_openapi::Resource;
use k8s_openapi::api::authorization::v1::SubjectAccessReviewSpec;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;
use serde_json::{Value, json};

use crate::meta::Object;
use crate::metrics::Sample;

/// The group, version, kind and plural name of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Kind {
    pub group: Cow<'static, str>,
    pub version: Cow<'static, str>,
    pub kind: Cow<'static, str>,
    pub plural: Cow<'static, str>,
}

impl Kind {
    pub fn of<K: Resource>() -> Self {
        Self {
            group: K::GROUP.into(),
            version: K::VERSION.into(),
            kind: K::KIND.into(),
            plural: K::URL_PATH_SEGMENT.into(),
        }
    }

    /// Returns the `apiVersion`, such as `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_string() } else { format!("{}/{}", self.group, self.version) }
    }
}

/// The object that a write addresses. `namespace` is `None` for a cluster-scoped kind.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    pub kind: Kind,
    pub namespace: Option<String>,
    /// Empty for a create with `generateName`.
    pub name: String,
}

impl Target {
    pub fn named<K: Resource>(namespace: Option<&str>, name: &str) -> Self {
        Self { kind: Kind::of::<K>(), namespace: namespace.map(str::to_owned), name: name.to_owned() }
    }

    pub fn of<K: Object>(object: &K) -> Self {
        let meta = object.metadata();
        Self { kind: Kind::of::<K>(), namespace: meta.namespace.clone(), name: meta.name.clone().unwrap_or_default() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    Background,
    Foreground,
    Orphan,
}

impl Propagation {
    pub fn name(self) -> &'static str {
        match self {
            Self::Background => "Background",
            Self::Foreground => "Foreground",
            Self::Orphan => "Orphan",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchType {
    Merge,
    Strategic,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Verb {
    Create(Value),
    /// A PUT. The object has the `resourceVersion` that the plan was based on.
    Update {
        object: Value,
        subresource: Option<&'static str>,
    },
    Patch {
        patch: Value,
        kind: PatchType,
        subresource: Option<&'static str>,
    },
    Delete {
        uid: Option<String>,
        resource_version: Option<String>,
        propagation: Option<Propagation>,
        grace_period_seconds: Option<i64>,
    },
}

/// A condition that the executor checks against the API server before a write, because the cache may be stale.
#[derive(Clone, Debug, PartialEq)]
pub enum Guard {
    /// The object exists with this UID and is not being deleted. This prevents adoption by a deleted owner.
    Alive { target: Target, uid: String },
    /// No object of that name exists or, if `uid` is not empty, none with that UID. This prevents cleaning up after an
    /// object that is too new to be cached.
    Absent { target: Target, uid: String },
    /// The object still has this resourceVersion.
    Unchanged { target: Target, version: String },
    /// At least one of these SubjectAccessReviews is allowed.
    Permitted(Vec<SubjectAccessReviewSpec>),
}

impl Guard {
    pub fn unchanged<K: Object>(object: &K) -> Self {
        Self::Unchanged {
            target: Target::of(object),
            version: object.metadata().resource_version.clone().unwrap_or_default(),
        }
    }

    /// Requires that no cluster-scoped object of this name exists.
    pub fn absent<K: Resource>(name: &str) -> Self {
        Self::Absent { target: Target::named::<K>(None, name), uid: String::new() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    Normal,
    Warning,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    pub regarding: ObjectReference,
    pub kind: EventType,
    pub reason: Cow<'static, str>,
    pub message: String,
}

/// Events that depend on a write's outcome. In their messages, `{name}` becomes the object's name and `{error}` the
/// error.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OpEvents {
    pub success: Option<Event>,
    pub failure: Vec<Event>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Op {
    pub target: Target,
    pub verb: Verb,
    pub events: OpEvents,
    pub samples: Vec<Sample>,
    /// Recorded instead of `samples` if the write fails.
    pub failure_samples: Vec<Sample>,
    pub guard: Option<Guard>,
    /// Whether a create counts as successful if the object already exists.
    pub exists_is_ok: bool,
    /// A conflict does not stop the rest of the plan.
    pub conflict_is_ok: bool,
    /// If the write is rejected, only the plan's other writes to the same object are skipped.
    pub is_independent: bool,
    /// Like `is_independent`, but only for a denial by admission or authorization, or a 500. A conflict still shows
    /// that the plan is out of date.
    pub denied_is_ok: bool,
    /// The write is also skipped if a write to one of these objects was rejected.
    pub depends_on: Vec<Target>,
    /// Consecutive writes with the same number are executed like a separate plan: a failure stops only them.
    pub sequence: u8,
    /// A hash of the update, which must not be sent twice in a row: see [`Op::unless_repeated`].
    pub update_hash: Option<u64>,
}

impl Op {
    pub(crate) fn new(target: Target, verb: Verb) -> Self {
        Self {
            target,
            verb,
            events: OpEvents::default(),
            samples: Vec::new(),
            failure_samples: Vec::new(),
            guard: None,
            exists_is_ok: false,
            conflict_is_ok: false,
            is_independent: false,
            denied_is_ok: false,
            depends_on: Vec::new(),
            sequence: 0,
            update_hash: None,
        }
    }

    pub fn create<K: Object + Serialize>(object: &K) -> Self {
        Self::new(Target::of(object), Verb::Create(to_value(object)))
    }

    pub fn update<K: Object + Serialize>(object: &K) -> Self {
        Self::new(Target::of(object), Verb::Update { object: to_value(object), subresource: None })
    }

    pub(crate) fn update_status<K: Object + Serialize>(object: &K) -> Self {
        Self::update_subresource(object, "status")
    }

    pub(crate) fn update_subresource<K: Object + Serialize>(object: &K, sub: &'static str) -> Self {
        Self::new(Target::of(object), Verb::Update { object: to_value(object), subresource: Some(sub) })
    }

    pub fn patch(target: Target, kind: PatchType, patch: Value) -> Self {
        Self::new(target, Verb::Patch { patch, kind, subresource: None })
    }

    pub fn patch_status(target: Target, kind: PatchType, patch: Value) -> Self {
        Self::new(target, Verb::Patch { patch, kind, subresource: Some("status") })
    }

    pub fn delete<K: Object>(object: &K) -> Self {
        let uid = object.metadata().uid.clone();
        Self::new(
            Target::of(object),
            Verb::Delete { uid, resource_version: None, propagation: None, grace_period_seconds: None },
        )
    }

    /// Deletes with a resourceVersion precondition, for objects that a user may just have edited in order to keep them.
    pub fn delete_unchanged<K: Object>(object: &K) -> Self {
        let mut op = Self::delete(object);
        if let Verb::Delete { resource_version, .. } = &mut op.verb {
            resource_version.clone_from(&object.metadata().resource_version);
        }
        op
    }

    /// Skips the update if the object, whose cached metadata is `seen`, is still as the same update left it. A mutating
    /// webhook has then overridden the update, and would do so again.
    pub fn unless_repeated(mut self, seen: &ObjectMeta) -> Self {
        let Verb::Update { object: Value::Object(object), .. } = &self.verb else { return self };
        let (meta, mut hasher) = (&object["metadata"], DefaultHasher::new());
        object.iter().filter(|(field, _)| *field != "metadata").for_each(|content| content.hash(&mut hasher));
        (&meta["labels"], &meta["ownerReferences"]).hash(&mut hasher);
        // Hash only the annotations that the update changes. The others may be a webhook's timestamps.
        let (old, new) = (seen.annotations.iter().flatten(), &meta["annotations"]);
        old.filter(|(key, _)| new.get(key).is_none()).for_each(|(key, _)| key.hash(&mut hasher));
        let is_set = |(key, value): &(&String, &Value)| {
            seen.annotations.as_ref().and_then(|old| old.get(*key)).is_none_or(|old| *value != old)
        };
        new.as_object().into_iter().flatten().filter(is_set).for_each(|set| set.hash(&mut hasher));
        self.update_hash = Some(hasher.finish());
        self
    }

    pub fn propagation(mut self, policy: Propagation) -> Self {
        if let Verb::Delete { propagation, .. } = &mut self.verb {
            *propagation = Some(policy);
        }
        self
    }

    pub fn grace_period(mut self, seconds: i64) -> Self {
        if let Verb::Delete { grace_period_seconds, .. } = &mut self.verb {
            *grace_period_seconds = Some(seconds);
        }
        self
    }

    pub fn on_success(mut self, event: Event) -> Self {
        self.events.success = Some(event);
        self
    }

    pub fn on_failure(mut self, event: Event) -> Self {
        self.events.failure.push(event);
        self
    }

    pub(crate) fn with_samples(mut self, samples: impl IntoIterator<Item = Sample>) -> Self {
        self.samples.extend(samples);
        self
    }

    pub(crate) fn with_failure_samples(mut self, samples: impl IntoIterator<Item = Sample>) -> Self {
        self.failure_samples.extend(samples);
        self
    }

    /// Records `attempt` in any case, and `failure` if the write fails.
    pub(crate) fn record_attempt(self, attempt: Sample, failure: Sample) -> Self {
        self.with_samples([attempt.clone()]).with_failure_samples([attempt, failure])
    }

    pub fn guarded(mut self, guard: Guard) -> Self {
        self.guard = Some(guard);
        self
    }

    pub fn tolerate_exists(mut self) -> Self {
        self.exists_is_ok = true;
        self
    }

    pub fn independent(mut self) -> Self {
        self.is_independent = true;
        self
    }

    pub fn depending_on(mut self, others: impl IntoIterator<Item = Target>) -> Self {
        self.depends_on.extend(others);
        self
    }

    pub fn tolerate_denial(mut self) -> Self {
        self.denied_is_ok = true;
        self
    }

    pub fn tolerate_conflict(mut self) -> Self {
        self.conflict_is_ok = true;
        self
    }

    /// Replaces the finalizers, with UID and resourceVersion preconditions.
    pub(crate) fn set_finalizers<K: Object>(object: &K, finalizers: &[String]) -> Self {
        let meta = object.metadata();
        let patch = json!({"metadata": {
            "uid": meta.uid, "resourceVersion": meta.resource_version, "finalizers": finalizers,
        }});
        Self::patch(Target::of(object), PatchType::Merge, patch)
    }

    pub fn is_create(&self) -> bool {
        matches!(self.verb, Verb::Create(_))
    }

    pub fn is_delete(&self) -> bool {
        matches!(self.verb, Verb::Delete { .. })
    }
}

fn to_value<K: Serialize>(object: &K) -> Value {
    codec::to_value(object).expect("a Kubernetes object has string keys only")
}

/// The error from the last execution of an object's plan. The next plan reports it in a condition.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    pub reason: &'static str,
    pub message: String,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub ops: Vec<Op>,
    pub events: Vec<Event>,
    pub samples: Vec<Sample>,
    /// When to sync again even if no object changes.
    pub requeue_after: Option<Duration>,
}

impl From<Op> for Plan {
    fn from(op: Op) -> Self {
        Self { ops: vec![op], ..Self::default() }
    }
}

impl Plan {
    /// A plan that makes the write if it is `due`, and otherwise requests a sync for that time.
    pub(crate) fn when_due(due: jiff::Timestamp, now: jiff::Timestamp, op: impl FnOnce() -> Op) -> Self {
        let mut plan = Self::default();
        if due > now {
            plan.requeue_at(due, now)
        } else {
            plan.push(op())
        }
        plan
    }

    /// Warns if a deadline is late because the stored time that it counts from is from a wrong clock.
    pub(crate) fn warn_of_wrong_clock(
        &mut self,
        about: &ObjectReference,
        what: &str,
        stored: jiff::Timestamp,
        now: jiff::Timestamp,
    ) {
        if crate::meta::is_from_wrong_clock(stored, now) {
            let message =
                format!("{what} counts from {stored}, which is in the future. Check the control plane's clocks");
            self.events.push(warning(about, "ClockSkew", message));
        }
    }

    pub fn push(&mut self, op: Op) {
        self.ops.push(op);
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty() && self.events.is_empty() && self.requeue_after.is_none()
    }

    /// Marks every write as independent, for a plan about unrelated objects.
    pub fn all_independent(self) -> Self {
        Self { ops: self.ops.into_iter().map(Op::independent).collect(), ..self }
    }

    /// Whether the plan updates a terminating object, which it does only to remove a finalizer.
    pub fn removes_finalizer(&self) -> bool {
        let is_last =
            |op: &Op| matches!(&op.verb, Verb::Update { object, subresource: None } if api::meta::is_deleting(object));
        self.ops.iter().any(is_last)
    }

    /// Requests another sync. The earliest of several requests applies.
    pub fn requeue(&mut self, after: Duration) {
        self.requeue_after = Some(self.requeue_after.map_or(after, |old| old.min(after)));
    }

    pub fn requeue_at(&mut self, at: jiff::Timestamp, now: jiff::Timestamp) {
        self.requeue(Duration::try_from(at.duration_since(now)).unwrap_or_default());
    }
}

/// Returns a reference to the object, for use in Events.
pub fn reference<K: Object>(object: &K) -> ObjectReference {
    let meta = object.metadata();
    ObjectReference {
        api_version: Some(K::API_VERSION.to_owned()),
        kind: Some(K::KIND.to_owned()),
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        field_path: None,
    }
}

pub fn normal(regarding: &ObjectReference, reason: &'static str, message: impl Into<String>) -> Event {
    Event { regarding: regarding.clone(), kind: EventType::Normal, reason: reason.into(), message: message.into() }
}

pub fn warning(regarding: &ObjectReference, reason: &'static str, message: impl Into<String>) -> Event {
    Event { regarding: regarding.clone(), kind: EventType::Warning, reason: reason.into(), message: message.into() }
}
