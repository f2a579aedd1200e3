//! Authorizes the two kinds of writers of a ResourceClaim's status. Permission for `/status` is not enough for either:
//! allocating needs `resourceclaims/binding`, and reporting on devices needs `resourceclaims/driver` with the driver's
//! name.

use apiserver_model::object::items;
use std::collections::BTreeSet;

use api::field::{Error, Path};
use api::{ApiError, ErrorList, meta};
use apiserver_model::authz;
use serde_json::{Value, json};

use crate::plugin::Attributes;

const GROUP: &str = "resource.k8s.io";
const CLAIMS: &str = "resourceclaims";

pub fn validate(a: &Attributes<'_>, claim: &Value) -> Result<(), ApiError> {
    let Some(old) = a.old.filter(|_| a.subresource == "status" && a.kind.is(GROUP, CLAIMS)) else { return Ok(()) };
    let verb = a.writer.request.map_or("update", |request| &request.info.verb);
    let (now, before) = (&claim["status"], &old["status"]);
    let mut errors = ErrorList::new();
    if ["allocation", "reservedFor"].iter().any(|field| !is_same(&now[field], &before[field])) {
        authorize_binding(a, verb, &mut errors);
    }
    // Removing the allocation also removes the device statuses of all drivers, which needs no further permission.
    if !now["allocation"].is_null() {
        for name in changed_drivers(&now["devices"], &before["devices"]) {
            authorize_driver(a, verb, claim, name, &mut errors);
        }
    }
    a.require_valid(claim, &errors)
}

/// Devices are not namespaced, so this needs a cluster-wide permission.
fn authorize_binding(a: &Attributes<'_>, verb: &str, errors: &mut ErrorList) {
    if let Err(error) = authorize(a, verb, "binding", "", "") {
        let why = format!(
            "changing status.allocation or status.reservedFor requires resource=\"{CLAIMS}/binding\", verb={verb:?} \
             permission: {error}"
        );
        errors.push(Error::forbidden(&Path::new("status.allocation"), &why));
    }
}

fn authorize_driver(a: &Attributes<'_>, verb: &str, claim: &Value, name: &str, errors: &mut ErrorList) {
    let is_near = a.writer.user.associated_node().is_some_and(|node| is_on_node(&claim["status"]["allocation"], node));
    let modes: &[&str] = if is_near { &["associated-node", "arbitrary-node"] } else { &["arbitrary-node"] };
    let verbs: Vec<String> = modes.iter().map(|mode| format!("{mode}:{verb}")).collect();
    let refusals: Option<Vec<ApiError>> =
        verbs.iter().map(|verb| authorize(a, verb, "driver", meta::namespace(claim), name).err()).collect();
    if let Some([error, ..]) = refusals.as_deref() {
        let verbs = verbs.join(" ");
        let why = format!(
            "changing status.devices requires resource=\"{CLAIMS}/driver\", verb=\"[{verbs}]\" permission: {error}"
        );
        errors.push(Error::forbidden(&Path::new("status.devices"), &why));
    }
}

fn authorize(a: &Attributes<'_>, verb: &str, subresource: &str, namespace: &str, name: &str) -> Result<(), ApiError> {
    let claims = authz::Attributes::resource(verb, GROUP, CLAIMS, namespace, name);
    let claims =
        claims.in_version(a.writer.request.map_or(&*a.kind.row.version, |request| request.info.version.as_str()));
    a.authorizer.authorize(a.writer.user, &authz::Attributes { subresource: subresource.to_owned(), ..claims })
}

/// Returns whether the allocation selects only this node, in the form that the scheduler writes.
fn is_on_node(allocation: &Value, node: &str) -> bool {
    let terms = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]);
    is_same(&allocation["nodeSelector"]["nodeSelectorTerms"], &terms)
}

/// Returns the drivers whose device statuses are added, changed or removed.
fn changed_drivers<'a>(now: &'a Value, before: &'a Value) -> BTreeSet<&'a str> {
    let only_in =
        |one: &'a Value, other: &'a Value| items(one).filter(move |own| !items(other).any(|its| is_same(own, its)));
    only_in(now, before)
        .chain(only_in(before, now))
        .map(|device| device["driver"].as_str().unwrap_or_default())
        .collect()
}

/// Compares two values, treating an empty list as absent, because a client may send one back as the other.
fn is_same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Object(a), Value::Object(b)) => {
            a.keys().chain(b.keys().filter(|key| !a.contains_key(*key))).all(|key| is_same(&one[key], &other[key]))
        }
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b)),
        (Value::Array(list), Value::Null) | (Value::Null, Value::Array(list)) => list.is_empty(),
        _ => one == other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_drivers_with_changed_statuses() {
        let before = json!([{"driver": "a", "device": "1", "conditions": []}, {"driver": "b", "device": "1"}]);
        let check = |now: Value, expected: &[&str]| {
            assert_eq!(Vec::from_iter(changed_drivers(&now, &before)), expected, "{now}");
        };
        check(json!([{"driver": "b", "device": "1"}, {"driver": "a", "device": "1"}]), &[]);
        check(json!([before[0], {"driver": "b", "device": "1", "data": {}}]), &["b"]);
        check(json!([before[1], {"driver": "c", "device": "1"}]), &["a", "c"]);
        check(Value::Null, &["a", "b"]);
    }
}
