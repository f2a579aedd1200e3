//! Type-checks the expressions of a policy against the kinds that it matches. The results are warnings in
//! `status.typeChecking`, which is set once a generation has been checked. They reject nothing.

use std::sync::Arc;

use api::meta;
use apiserver_model::blocking;
use apiserver_model::catalog::{Catalog, Kind};
use apiserver_model::object::{items, text};
use schema::cel::{ResultType, TypeEnvironment};
use serde_json::{Value, json};

use super::GROUP;

/// As in upstream, only this many of the matched kinds are checked.
const MAX_KINDS: usize = 10;

pub fn update_status(catalog: &Catalog, kind: &Kind, policy: &mut Value) {
    let generation = meta::generation(policy);
    let checked = policy["status"]["observedGeneration"].as_i64();
    if !kind.is(GROUP, "validatingadmissionpolicies") || checked == Some(generation) {
        return;
    }
    let warnings = blocking::run_blocking(|| warnings(catalog, &policy["spec"]));
    let checking = if warnings.is_empty() { json!({}) } else { json!({"expressionWarnings": warnings}) };
    if !policy["status"].is_object() {
        policy["status"] = json!({});
    }
    policy["status"]["observedGeneration"] = generation.into();
    policy["status"]["typeChecking"] = checking;
}

/// The types of a policy's variables for one matched kind.
struct VariableTypes<'n> {
    kind: String,
    models: TypeEnvironment<'n>,
}

fn warnings(catalog: &Catalog, spec: &Value) -> Vec<Value> {
    let kinds = matched_kinds(catalog, &spec["matchConstraints"]);
    let params = catalog.by_type(text(&spec["paramKind"]["apiVersion"]), text(&spec["paramKind"]["kind"]));
    let mut types: Vec<VariableTypes> =
        kinds.iter().filter_map(|kind| variable_types(kind, params.map(Arc::as_ref))).collect();
    let mut warnings = Vec::new();
    let mut tell = |field: String, found: Vec<(&str, Vec<String>)>| {
        let wrong = found.into_iter().filter(|(_, errors)| !errors.is_empty());
        let words: String =
            wrong.map(|(kind, errors)| format!("{kind}: ERROR: {}\n", errors.join("\nERROR: "))).collect();
        if !words.is_empty() {
            warnings.push(json!({"fieldRef": field, "warning": words}));
        }
    };
    for (at, variable) in items(&spec["variables"]).enumerate() {
        let define =
            |types: &mut VariableTypes| types.models.define(text(&variable["name"]), text(&variable["expression"]));
        let errors: Vec<Vec<String>> = types.iter_mut().map(define).collect();
        let found = types.iter().map(|types| &*types.kind).zip(errors).collect();
        tell(format!("spec.variables[{at}].expression"), found);
    }
    for (at, validation) in items(&spec["validations"]).enumerate() {
        for (field, wanted) in [("expression", ResultType::Bool), ("messageExpression", ResultType::String)] {
            let given = text(&validation[field]);
            let found = types.iter().filter(|_| !given.is_empty());
            let found = found.map(|types| (&*types.kind, types.models.check(given, wanted))).collect();
            tell(format!("spec.validations[{at}].{field}"), found);
        }
    }
    warnings
}

fn variable_types<'n>(kind: &'n Kind, params: Option<&'n Kind>) -> Option<VariableTypes<'n>> {
    let model = kind.object_schema().ownership_schema()?;
    let mut models = TypeEnvironment::of_admission();
    models.declare("object", model);
    models.declare("oldObject", model);
    if let Some(model) = params.and_then(|kind| kind.object_schema().ownership_schema()) {
        models.declare("params", model);
    }
    let row = &kind.row;
    Some(VariableTypes { kind: format!("{}/{}, Kind={}", row.group, row.version, row.kind), models })
}

/// Returns the kinds that a policy names explicitly. Wildcards are skipped.
fn matched_kinds(catalog: &Catalog, constraints: &Value) -> Vec<Arc<Kind>> {
    let mut kinds: Vec<Arc<Kind>> = Vec::new();
    for rule in items(&constraints["resourceRules"]) {
        for (group, version) in string_pairs(&rule["apiGroups"], &rule["apiVersions"]) {
            let found = items(&rule["resources"]).filter_map(Value::as_str);
            let found = found.filter_map(|plural| catalog.find(group, version, plural)).cloned();
            for kind in found {
                if !kinds.iter().any(|known| Arc::ptr_eq(known, &kind)) {
                    kinds.push(kind);
                }
            }
        }
    }
    kinds.truncate(MAX_KINDS);
    kinds
}

fn string_pairs<'v>(a: &'v Value, b: &'v Value) -> impl Iterator<Item = (&'v str, &'v str)> {
    let texts = |list: &'v Value| items(list).filter_map(Value::as_str);
    texts(a).flat_map(move |a| texts(b).map(move |b| (a, b)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_expression_gets_one_warning() {
        let rule = |resources: Value| json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": resources});
        let spec = json!({
            "matchConstraints": {"resourceRules": [rule(json!(["deployments", "statefulsets", "*", "nothing"]))]},
            "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
            "variables": [{"name": "n", "expression": "object.spec.replicas"}],
            "validations": [
                {"expression": "variables.n > 1", "messageExpression": "'got ' + variables.n"},
                {"expression": "object.spec.strategy.type == params.data.type"},
            ],
        });
        let overload = "ERROR: found no matching overload for '_+_' applied to '(string, int)'\n";
        let expected_warning =
            |at: &str, warning: String| json!({"fieldRef": format!("spec.validations{at}"), "warning": warning});
        let both = format!("apps/v1, Kind=Deployment: {overload}apps/v1, Kind=StatefulSet: {overload}");
        let one = "apps/v1, Kind=StatefulSet: ERROR: undefined field 'strategy'\n".to_owned();
        let expected = vec![expected_warning("[0].messageExpression", both), expected_warning("[1].expression", one)];
        assert_eq!(warnings(&Catalog::builtin(), &spec), expected);
    }

    #[test]
    fn a_generation_is_checked_once() {
        let catalog = Catalog::builtin();
        let kind = catalog.find(GROUP, "v1", "validatingadmissionpolicies").expect("built in");
        let mut policy = json!({"metadata": {"generation": 1}, "spec": {}});
        update_status(&catalog, kind, &mut policy);
        assert_eq!(policy["status"], json!({"observedGeneration": 1, "typeChecking": {}}));
        policy["status"]["typeChecking"] = Value::Null;
        update_status(&catalog, kind, &mut policy);
        assert_eq!(policy["status"]["typeChecking"], Value::Null);
    }
}
