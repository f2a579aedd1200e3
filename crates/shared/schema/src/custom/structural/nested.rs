//! Validates `allOf`, `anyOf`, `oneOf` and `not`, which may constrain values but not declare types or fields.

use api::ErrorList;
use api::field::{Error, Path};
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};

/// As upstream, only the `allOf`, `anyOf`, `oneOf` and `not` of the `root` are limited to the fields that the schema
/// declares.
pub(super) fn check(schema: &JSONSchemaProps, path: &Path, root: bool, errs: &mut ErrorList) {
    let outer = root.then_some(schema);
    let mut checked = JSONSchemaProps {
        all_of: schema.all_of.clone(),
        any_of: schema.any_of.clone(),
        one_of: schema.one_of.clone(),
        not: schema.not.clone(),
        ..JSONSchemaProps::default()
    };
    checked.any_of.take_if(|list| is_int_or_string(list));
    if let Some(first) = checked.all_of.iter_mut().flatten().next() {
        first.any_of.take_if(|list| is_int_or_string(list));
    }
    for (of, at) in alternatives(&checked, path) {
        check_alternative(of, outer, &at, errs);
    }
}

/// Returns the schemas in `allOf`, `anyOf`, `oneOf` and `not`, each with its path.
pub(super) fn alternatives<'s>(schema: &'s JSONSchemaProps, path: &Path) -> Vec<(&'s JSONSchemaProps, Path)> {
    let mut all = Vec::new();
    for (name, list) in [("allOf", &schema.all_of), ("anyOf", &schema.any_of), ("oneOf", &schema.one_of)] {
        all.extend(list.iter().flatten().enumerate().map(|(at, of)| (of, path.child(name).index(at))));
    }
    all.extend(schema.not.as_deref().map(|not| (not, path.child("not"))));
    all
}

/// Matches the only form in which an alternative may contain types: `anyOf: [{type: integer}, {type: string}]`.
fn is_int_or_string(list: &[JSONSchemaProps]) -> bool {
    let of = |name: &str| JSONSchemaProps { type_: Some(name.to_owned()), ..JSONSchemaProps::default() };
    *list == [of("integer"), of("string")]
}

fn forbid_structural_fields(schema: &JSONSchemaProps, path: &Path, errs: &mut ErrorList) {
    let is_nonempty = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let is = |flag: Option<bool>| flag == Some(true);
    let adds = !matches!(schema.additional_properties, None | Some(JSONSchemaPropsOrBool::Bool(false)));
    let must_not = [
        ("type", is_nonempty(&schema.type_), "must be empty"),
        ("additionalProperties", adds, "must be undefined"),
        ("default", schema.default.is_some(), "must be undefined"),
        ("title", is_nonempty(&schema.title), "must be empty"),
        ("description", is_nonempty(&schema.description), "must be empty"),
        ("nullable", is(schema.nullable), "must be false"),
        ("x-kubernetes-preserve-unknown-fields", is(schema.x_kubernetes_preserve_unknown_fields), "must be false"),
        ("x-kubernetes-embedded-resource", is(schema.x_kubernetes_embedded_resource), "must be false"),
        ("x-kubernetes-int-or-string", is(schema.x_kubernetes_int_or_string), "must be false"),
        ("x-kubernetes-list-map-keys", schema.x_kubernetes_list_map_keys.is_some(), "must be empty"),
        ("x-kubernetes-list-type", schema.x_kubernetes_list_type.is_some(), "must be undefined"),
        ("x-kubernetes-map-type", schema.x_kubernetes_map_type.is_some(), "must be undefined"),
        ("x-kubernetes-validations", schema.x_kubernetes_validations.is_some(), "must be empty"),
    ];
    for (name, _, why) in must_not.iter().filter(|(_, is_set, _)| *is_set) {
        errs.push(Error::forbidden(&path.child(name), &format!("{why} to be structural")));
    }
}

/// Validates one alternative. `outer` is the enclosing schema, if the alternative is limited to its fields.
fn check_alternative(schema: &JSONSchemaProps, outer: Option<&JSONSchemaProps>, path: &Path, errs: &mut ErrorList) {
    forbid_structural_fields(schema, path, errs);
    for (name, member) in schema.properties.iter().flatten() {
        let at = path.child("properties").key(name);
        if name == "metadata" {
            errs.push(Error::forbidden(&at, "must not be specified in a nested context"));
        }
        let defined = outer.and_then(|outer| outer.properties.as_ref()?.get(name));
        if outer.is_some() && defined.is_none() {
            errs.push(Error::required(&declaration_path(&at), &format!("because it is defined in {at}")));
        }
        check_alternative(member, defined, &at, errs);
    }
    if let Some(JSONSchemaPropsOrArray::Schema(items)) = &schema.items {
        let at = path.child("items");
        let defined = outer.filter(|outer| outer.items.is_some()).and_then(crate::json_schema::element);
        if outer.is_some() && defined.is_none() {
            errs.push(Error::required(&declaration_path(&at), &format!("because it is defined in {at}")));
        }
        check_alternative(items, defined, &at, errs);
    }
    for (of, at) in alternatives(schema, path) {
        check_alternative(of, outer, &at, errs);
    }
}

/// Returns the path at which a field must be declared: the same path without `allOf`, `anyOf`, `oneOf` and `not`.
fn declaration_path(path: &Path) -> Path {
    let kept = path.as_str().split('.').filter(|step| {
        let name = step.split('[').next().unwrap_or_default();
        !matches!(name, "allOf" | "anyOf" | "oneOf" | "not")
    });
    Path::new(&kept.collect::<Vec<_>>().join("."))
}
