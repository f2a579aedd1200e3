//! The fields that validating and mutating policies share: parameters and variables.

use api::names;
use k8s_openapi::api::admissionregistration::v1::{ParamKind, ParamRef, Variable};
use schema::cel::{ResultType, Scope};

use super::{Environment, expression};
use crate::validation::{
    Error, ErrorList, Path, items, kind_name, maybe_name, one_of, push_joined, required, selector, text,
};

const NOT_FOUND_ACTIONS: &[&str] = &["Deny", "Allow"];
/// CEL's reserved words.
const RESERVED: &[&str] = &[
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

pub fn validate_param_kind(kind: &ParamKind, path: &Path, errs: &mut ErrorList) {
    let (version, at) = (text(&kind.api_version), path.child("apiVersion"));
    let (group, number) = version.split_once('/').unwrap_or(("", version));
    if version.is_empty() {
        errs.push(Error::required(&at, ""));
    } else if number.contains('/') {
        errs.push(Error::invalid(&at, version, &format!("unexpected GroupVersion string: {version}")));
    } else {
        if !group.is_empty() {
            push_joined(&names::dns_1123_subdomain(group), group, &at, errs);
        }
        if number.is_empty() {
            errs.push(Error::invalid(&at, version, "version must be specified"));
        } else {
            push_joined(&names::dns_1035_label(number), number, &at, errs);
        }
    }
    let (kind, at) = (text(&kind.kind), path.child("kind"));
    required(kind, &at, errs);
    kind_name(kind, &at, errs);
}

pub fn validate_param_ref(given: &ParamRef, path: &Path, errs: &mut ErrorList) {
    const EXCLUSIVE: &str = "name and selector are mutually exclusive";
    let name = text(&given.name);
    maybe_name(name, crate::validation::names::path_segment, &path.child("name"), errs);
    if let Some(selector) = &given.selector {
        selector::label_selector(selector, &path.child("selector"), errs);
    }
    match (name.is_empty(), &given.selector) {
        (false, Some(_)) => {
            errs.push(Error::forbidden(&path.child("name"), EXCLUSIVE));
            errs.push(Error::forbidden(&path.child("selector"), EXCLUSIVE));
        }
        (true, None) => errs.push(Error::required(path, "one of name or selector must be specified")),
        _ => {}
    }
    let action = text(&given.parameter_not_found_action);
    one_of(action, NOT_FOUND_ACTIONS, &path.child("parameterNotFoundAction"), errs);
}

pub fn variables(list: &Option<Vec<Variable>>, scope: Scope, path: &Path, errs: &mut ErrorList) -> Environment {
    let mut env = Environment::from(scope);
    for (path, variable) in items(list, path) {
        let (name, at) = (variable.name.as_str(), path.child("name"));
        if name.trim().is_empty() {
            errs.push(Error::required(&at, "name is not specified"));
        } else if !names::c_identifier(name).is_empty() || RESERVED.contains(&name) {
            errs.push(Error::invalid(&at, name, "must be a valid CEL identifier"));
        }
        expression(
            &variable.expression,
            &env,
            ResultType::Any,
            "expression is not specified",
            &path.child("expression"),
            errs,
        );
        if !variable.expression.trim().is_empty() {
            env.models.define(name, &variable.expression);
        }
    }
    env
}
