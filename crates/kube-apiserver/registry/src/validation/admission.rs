//! The validation that webhook configurations and admission policies share: rules and match conditions.

pub(crate) mod matching;
pub(crate) mod policy;
pub(crate) mod rules;
pub mod webhook;

use std::collections::BTreeSet;

use api::names;
use k8s_openapi::api::admissionregistration::v1::MatchCondition;
use schema::cel::{ResultType, Scope, TypeEnvironment};

use super::{Error, ErrorList, Path, check_name, items, max_items};

pub(crate) const FAILURE_POLICIES: &[&str] = &["Fail", "Ignore"];
pub(crate) const MATCH_POLICIES: &[&str] = &["Equivalent", "Exact"];
pub(crate) const REINVOCATION_POLICIES: &[&str] = &["IfNeeded", "Never"];
const MAX_CONDITIONS: usize = 64;

/// The names that an expression may use, and the types of the variables defined so far.
pub struct Environment {
    pub scope: Scope,
    models: TypeEnvironment<'static>,
}

impl From<Scope> for Environment {
    fn from(scope: Scope) -> Self {
        Self { scope, models: TypeEnvironment::of_admission() }
    }
}

/// Validates a required expression by compiling it. The kind of its objects is not known here.
pub(crate) fn expression(
    text: &str,
    env: &Environment,
    wanted: ResultType,
    missing: &str,
    path: &Path,
    errs: &mut ErrorList,
) {
    if text.trim().is_empty() {
        errs.push(Error::required(path, missing));
    } else if let Err(error) = env.models.validate_expression(text, env.scope, wanted) {
        errs.push(Error::invalid(path, text, &error.to_string()));
    }
}

pub(crate) fn validate_message_expression(text: &str, env: &Environment, path: &Path, errs: &mut ErrorList) {
    if let Err(error) = env.models.validate_expression(text, Scope { message: true, ..env.scope }, ResultType::String) {
        errs.push(Error::invalid(path, text, &error.to_string()));
    }
}

pub(crate) fn validate_conditions(list: &Option<Vec<MatchCondition>>, scope: Scope, path: &Path, errs: &mut ErrorList) {
    let given = list.as_deref().unwrap_or_default();
    max_items(given.len(), MAX_CONDITIONS, path, errs);
    let mut seen = BTreeSet::new();
    for (path, condition) in items(list, path) {
        expression(&condition.expression, &scope.into(), ResultType::Bool, "", &path.child("expression"), errs);
        let (name, path) = (&condition.name, path.child("name"));
        if name.is_empty() {
            errs.push(Error::required(&path, ""));
            continue;
        }
        check_name(name, names::qualified_name, &path, errs);
        if !seen.insert(name) {
            errs.push(Error::duplicate(&path, name.as_str()));
        }
    }
}
