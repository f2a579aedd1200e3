//! Requires read access to an admission policy's parameters, because the policy's messages could disclose them.

use api::field::{Error, Path};
use api::{ApiError, ErrorList};
use apiserver_model::authz;
use apiserver_model::object::text;
use serde_json::{Value, json};

use crate::operation::Operation;
use crate::plugin::Attributes;

const GROUP: &str = "admissionregistration.k8s.io";
const ALL: &str = "*";

pub fn validate(a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    let row = &a.kind.row;
    let policies = match &*row.plural {
        "validatingadmissionpolicies" | "validatingadmissionpolicybindings" => "validatingadmissionpolicies",
        "mutatingadmissionpolicies" | "mutatingadmissionpolicybindings" => "mutatingadmissionpolicies",
        _ => return Ok(()),
    };
    let unchanged = a.old.is_some_and(|old| old["spec"] == object["spec"]);
    if row.group != GROUP || a.operation == Operation::Delete || unchanged {
        return Ok(());
    }
    let (field, kind, asked) = if row.plural == policies {
        ("paramKind", object["spec"]["paramKind"].clone(), ["get", ALL, ALL])
    } else {
        let policy = a.listers.cached(policies).get(text(&object["spec"]["policyName"])).map(|entry| entry.value());
        let kind = policy.and_then(|policy| policy["spec"].get("paramKind").cloned());
        // A policy that is missing or has no `paramKind` may get any kind later, so require access to all kinds.
        let kind = kind.unwrap_or_else(|| json!({"apiVersion": "*/*", "kind": ALL}));
        ("paramRef", kind, param_ref_access(&object["spec"]["paramRef"]))
    };
    if object["spec"][field].is_null() || may_read(a, &kind, asked) {
        return Ok(());
    }
    let [verb, ..] = asked;
    let (user, name, version) = (&a.writer.user.name, text(&kind["kind"]), text(&kind["apiVersion"]));
    let why = format!(
        "user {user} must have {verb:?} permission on all objects of the referenced paramKind (kind={name}, \
     apiVersion={version})"
    );
    a.require_valid(object, &ErrorList::from_iter([Error::forbidden(&Path::new("spec").child(field), &why)]))
}

/// Returns the verb, namespace and name that a `paramRef` reads. An empty namespace means all of them.
fn param_ref_access(reference: &Value) -> [&str; 3] {
    let verb = if reference["selector"].is_null() { "get" } else { "list" };
    [verb, text(&reference["namespace"]), text(&reference["name"])]
}

fn may_read(a: &Attributes<'_>, kind: &Value, [verb, namespace, name]: [&str; 3]) -> bool {
    let version = text(&kind["apiVersion"]);
    let (group, number) = version.split_once('/').unwrap_or(("", version));
    let catalog = a.listers.catalog();
    let row = catalog.table.by_kind(group, number, text(&kind["kind"]));
    // A kind that is not served yet could become any resource of its group.
    let resource = row.map_or(ALL, |row| &*row.plural);
    let asked = authz::Attributes::resource(verb, group, resource, namespace, name).in_version(number);
    a.authorizer.decide(a.writer.user, &asked).allowed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_param_ref_maps_to_a_verb_and_name() {
        assert_eq!(param_ref_access(&json!({"name": "a", "namespace": "n"})), ["get", "n", "a"]);
        assert_eq!(param_ref_access(&json!({"name": "a"})), ["get", "", "a"]);
        assert_eq!(param_ref_access(&json!({"selector": {}})), ["list", "", ""]);
    }
}
