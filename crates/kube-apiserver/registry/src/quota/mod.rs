//! Measures the quota usage of objects and writes.
//!
//! The API server charges a quota's status before it writes an object, and the controller recalculates the usage. Both
//! measure objects only through this module.

mod claim;
mod devices;
mod limited;
mod pod;
mod service;

use std::borrow::Cow;
use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, Pod, ResourceQuota, ScopedResourceSelectorRequirement as Requirement, Service,
};
use k8s_openapi::api::resource::v1::ResourceClaim;
use serde_json::{Error, Value};

pub use self::devices::as_extended;
pub use self::limited::LimitedResources;
use crate::amounts::Amounts;
use crate::decode::from_value;
use crate::validation::text;

/// The resource name of ResourceClaims in quotas.
pub const DEVICE_CLAIMS: &str = "resourceclaims.resource.k8s.io";
/// The resources that are also counted by their plain names, which predate `count/`.
const LEGACY_COUNT_NAMES: [&str; 4] = ["configmaps", "replicationcontrollers", "resourcequotas", "secrets"];

/// The objects that a name in a quota tracks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrackedKind<'a> {
    Pods,
    Services,
    Claims,
    DeviceClaims,
    /// All others, which are only counted: `secrets`, `deployments.apps`.
    Objects(&'a str),
}

impl<'a> TrackedKind<'a> {
    /// Classifies a resource by its quota name.
    pub fn of(resource: &'a str) -> Self {
        match resource {
            "pods" => Self::Pods,
            "services" => Self::Services,
            "persistentvolumeclaims" => Self::Claims,
            DEVICE_CLAIMS => Self::DeviceClaims,
            objects => Self::Objects(objects),
        }
    }

    /// Extended resources are used by both pods and ResourceClaims.
    pub fn is_limited_by(self, name: &str) -> bool {
        let is_extended = || name.starts_with("requests.") && name.contains('/');
        tracked(name).is_some_and(|of| of == self || (of, self) == (Self::Pods, Self::DeviceClaims) && is_extended())
    }
}

/// Returns the objects that a name in a quota tracks, or `None` for an unknown name.
pub fn tracked(name: &str) -> Option<TrackedKind<'_>> {
    match name.strip_prefix("count/") {
        Some(resource) => Some(TrackedKind::of(resource)),
        None if LEGACY_COUNT_NAMES.contains(&name) => Some(TrackedKind::Objects(name)),
        None if claim::is_quota_resource(name) => Some(TrackedKind::Claims),
        None if devices::is_quota_resource(name) => Some(TrackedKind::DeviceClaims),
        None if service::is_quota_resource(name) => Some(TrackedKind::Services),
        None if pod::is_quota_resource(name) => Some(TrackedKind::Pods),
        None => None,
    }
}

/// Returns the name of a resource in quotas, such as `secrets` or `deployments.apps`.
pub fn resource_name(group: &str, plural: &str) -> String {
    if group.is_empty() { plural.to_owned() } else { format!("{plural}.{group}") }
}

/// Returns whether a quota has any limit that applies to objects of this resource.
pub fn limits_resource(quota: &ResourceQuota, resource: &str) -> bool {
    let hard = quota.status.iter().flat_map(|s| s.hard.iter().flatten());
    hard.into_iter().any(|(name, _)| TrackedKind::of(resource).is_limited_by(name))
}

/// An object as quotas see it.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one at a time")]
pub enum QuotaObject<'a> {
    Pod(Cow<'a, Pod>),
    Service(Cow<'a, Service>),
    Claim(Cow<'a, PersistentVolumeClaim>),
    /// A ResourceClaim, with its usage [`as_extended`] resources.
    DeviceClaim(Cow<'a, ResourceClaim>, Amounts),
    Object(Cow<'a, str>),
}

impl QuotaObject<'static> {
    /// Decodes an object of the resource with this quota name.
    pub fn read(resource: &str, object: &Value) -> Result<Self, Error> {
        Ok(match resource {
            "pods" => Self::Pod(Cow::Owned(from_value(object)?)),
            "services" => Self::Service(Cow::Owned(from_value(object)?)),
            "persistentvolumeclaims" => Self::Claim(Cow::Owned(from_value(object)?)),
            DEVICE_CLAIMS => Self::DeviceClaim(Cow::Owned(from_value(object)?), Amounts::default()),
            other => Self::Object(Cow::Owned(other.to_owned())),
        })
    }
}

impl QuotaObject<'_> {
    fn is_tracked_by(&self, name: &str) -> bool {
        let own = match self {
            Self::Pod(_) => TrackedKind::Pods,
            Self::Service(_) => TrackedKind::Services,
            Self::Claim(_) => TrackedKind::Claims,
            Self::DeviceClaim(..) => TrackedKind::DeviceClaims,
            Self::Object(resource) => TrackedKind::Objects(resource),
        };
        own.is_limited_by(name)
    }

    /// Returns the object's usage of every resource that a quota can limit.
    pub fn usage(&self, now: Timestamp) -> Amounts {
        match self {
            Self::Pod(pod) => pod::usage(pod, now),
            Self::Service(service) => service::usage(service),
            Self::Claim(claim) => claim::usage(claim),
            Self::DeviceClaim(claim, extended) => {
                let mut amounts = devices::usage(claim);
                amounts.add(extended);
                amounts
            }
            Self::Object(resource) => {
                let mut amounts = Amounts::default();
                amounts.set_count(format!("count/{resource}"), 1);
                amounts.set_count(resource.as_ref(), 1);
                amounts
            }
        }
    }

    fn is_in_scope(&self, scope: &Requirement) -> bool {
        match self {
            Self::Pod(pod) => pod::is_in_scope(pod, scope),
            Self::Claim(claim) => claim::is_in_scope(claim, scope),
            Self::Service(_) | Self::DeviceClaim(..) | Self::Object(_) => false,
        }
    }

    /// Returns whether the object matches all scopes of a quota.
    pub fn is_covered_by(&self, quota: &ResourceQuota) -> bool {
        let Some(spec) = &quota.spec else { return true };
        let exists =
            |scope: &String| Requirement { operator: "Exists".to_owned(), scope_name: scope.clone(), values: None };
        let selected = spec.scope_selector.iter().flat_map(|s| s.match_expressions.iter().flatten());
        // A scope check may read the whole pod, so skip repeats. Only class scopes depend on operator and values.
        let is_class = |name: &str| matches!(name, "PriorityClass" | "VolumeAttributesClass");
        let (mut seen_scopes, mut seen_selected) = (BTreeSet::new(), BTreeSet::new());
        let mut scopes = spec.scopes.iter().flatten().filter(|scope| seen_scopes.insert(scope.as_str()));
        let mut selected =
            selected.filter(|of| is_class(&of.scope_name) || seen_selected.insert(of.scope_name.as_str()));
        scopes.all(|scope| self.is_in_scope(&exists(scope))) && selected.all(|scope| self.is_in_scope(scope))
    }
}

/// Returns whether a value matches a scope selector. An absent value is in no list.
fn scope_matches(scope: &Requirement, value: Option<&str>) -> bool {
    let among = || value.is_some_and(|value| scope.values.iter().flatten().any(|v| v == value));
    match scope.operator.as_str() {
        "In" => among(),
        "NotIn" => !among(),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        _ => false,
    }
}

/// The parts of a write that quota evaluation needs.
#[derive(Clone, Debug)]
pub struct Demand {
    pub new: QuotaObject<'static>,
    /// The object that an update replaces.
    pub old: Option<QuotaObject<'static>>,
    /// Whether usage above the limit is counted instead of rejected, because it has already happened.
    pub lenient: bool,
}

/// Returns the usage that a write adds to a quota, or why the quota rejects it.
pub fn charge(quota: &ResourceQuota, demand: &Demand, now: Timestamp) -> Result<Amounts, String> {
    let Some(status) = &quota.status else { return Ok(Amounts::default()) };
    let (hard, used) = (Amounts::of(status.hard.as_ref()), Amounts::of(status.used.as_ref()));
    let hard = hard.filter(|name, _| demand.new.is_tracked_by(name));
    if hard.is_empty() || !demand.new.is_covered_by(quota) {
        return Ok(Amounts::default());
    }
    let name = text(&quota.metadata.name);
    if let QuotaObject::Pod(pod) = &demand.new {
        pod::check_specified(pod, &hard).map_err(|why| format!("failed quota: {name}: {why}"))?;
    }
    if hard.names().any(|name| used.get(name).is_none()) {
        let names: Vec<&str> = hard.names().collect();
        return Err(format!("status unknown for quota: {name}, resources: {}", names.join(",")));
    }
    let mut added = demand.new.usage(now);
    if let Some(old) = demand.old.as_ref().filter(|old| old.is_covered_by(quota)) {
        added.subtract(&old.usage(now));
    }
    let added = added.filter(|name, amount| hard.get(name).is_some() && !amount.is_zero());
    let amount = |of: &Amounts, name: &str| of.get(name).unwrap_or_default();
    let exceeded = added.filter(|name, more| amount(&used, name) + more > amount(&hard, name));
    if exceeded.is_empty() || demand.lenient {
        return Ok(added);
    }
    let only = |of: &Amounts| of.filter(|name, _| exceeded.get(name).is_some());
    Err(format!("exceeded quota: {name}, requested: {exceeded}, used: {}, limited: {}", only(&used), only(&hard)))
}

/// Returns the usage that a write adds to each quota, if all of them allow it.
pub fn admit(quotas: &[ResourceQuota], demand: &Demand, now: Timestamp) -> Result<Vec<Amounts>, String> {
    quotas.iter().map(|quota| charge(quota, demand, now)).collect()
}

pub fn add_usage(quota: &mut ResourceQuota, added: &Amounts) {
    let used = &mut quota.status.get_or_insert_default().used;
    let mut sum = Amounts::of(used.as_ref());
    sum.add(added);
    *used = Some(sum.into());
}

/// Reverts [`add_usage`].
pub fn refund(quota: &mut ResourceQuota, added: &Amounts) {
    let used = &mut quota.status.get_or_insert_default().used;
    let mut rest = Amounts::of(used.as_ref());
    rest.subtract(added);
    *used = Some(rest.into());
}

#[cfg(test)]
mod tests;
