//! Rules in CEL must name what there is, be of the right types, and be affordable.

use api::ErrorList;
use api::field::{Error, Path};
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{JSONSchemaProps, ValidationRule};
use kube_cel::cel::common::ast::IdedExpr;
use kube_cel::cel::parser::Parser;
use serde_json::Value;

use super::expression::{COST_LIMIT, look};
use crate::cel::{Misfit, Models, Wanted};
use crate::custom::rules::SCOPE;

const REASONS: &[&str] = &["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

pub(super) fn check(schema: &JSONSchemaProps, path: &Path, root: bool, found: &mut ErrorList) {
    for (at, rule) in schema.x_kubernetes_validations.iter().flatten().enumerate() {
        one(rule, schema, root, &path.child("x-kubernetes-validations").index(at), found);
    }
}

fn one(rule: &ValidationRule, schema: &JSONSchemaProps, root: bool, path: &Path, found: &mut ErrorList) {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let (message, expression) = (text(&rule.message), text(&rule.message_expression));
    let broken = |text: &str| text.trim().contains(['\n', '\r']);
    let given = || serde_json::to_value(rule).unwrap_or_default();
    let models = models(rule, schema);
    if rule.rule.trim().is_empty() {
        found.push(Error::required(&path.child("rule"), "rule is not specified"));
    } else {
        let at = path.child("rule");
        match compile(&rule.rule, Wanted::Bool, &models) {
            Err(why) => found.push(Error::invalid(&at, given(), &why)),
            Ok(program) => understood(&program, schema, root, &given(), &at, found),
        }
    }
    let at = path.child("message");
    if !message.is_empty() && message.trim().is_empty() {
        found.push(Error::invalid(&at, message.as_str(), "must be non-empty if specified"));
    } else if broken(&message) {
        found.push(Error::invalid(&at, message.as_str(), "must not contain line breaks"));
    } else if broken(&rule.rule) && message.trim().is_empty() {
        found.push(Error::required(&at, "message must be specified if rule contains line breaks"));
    }
    let at = path.child("messageExpression");
    if !expression.is_empty() && expression.trim().is_empty() {
        found.push(Error::required(&at, "messageExpression must be non-empty if specified"));
    } else if let Some(Err(why)) = (!expression.is_empty()).then(|| compile(&expression, Wanted::String, &models)) {
        found.push(Error::invalid(&at, given(), &why));
    }
    if let Some(reason) = rule.reason.as_deref().filter(|reason| !REASONS.contains(reason)) {
        found.push(Error::not_supported(&path.child("reason"), reason, REASONS));
    }
}

fn models<'s>(rule: &ValidationRule, schema: &'s JSONSchemaProps) -> Models<'s> {
    let mut models = Models::default();
    models.name_by_schema("self", schema);
    if rule.optional_old_self != Some(true) {
        models.name_by_schema("oldSelf", schema);
    }
    models
}

/// Of a rule a bool is wanted, of its message a string.
fn compile(text: &str, wanted: Wanted, models: &Models<'_>) -> Result<IdedExpr, String> {
    models.admit(text, SCOPE, wanted).map_err(|misfit| match (wanted, misfit) {
        (Wanted::Bool, Misfit::Answer { .. }) => "cel expression must evaluate to a bool".to_owned(),
        (Wanted::Bool, Misfit::Compile(error)) => error.to_string(),
        (_, Misfit::Answer { .. }) => "messageExpression must evaluate to a string".to_owned(),
        (_, Misfit::Compile(error)) => format!("messageExpression {error}"),
    })?;
    Parser::default().enable_optional_syntax(true).parse(text).map_err(|error| error.to_string())
}

/// Names only what there is, and costs no more than it may.
fn understood(
    program: &IdedExpr,
    schema: &JSONSchemaProps,
    root: bool,
    given: &Value,
    path: &Path,
    found: &mut ErrorList,
) {
    let seen = look(&program.expr, schema, root);
    if let Some(error) = seen.error {
        found.push(Error::invalid(path, given.clone(), &format!("compilation failed: {error}")));
    }
    if seen.cost > COST_LIMIT {
        let times = seen.cost / COST_LIMIT;
        let factor = if times >= 100 { "more than 100x".to_owned() } else { format!("{}x", times.max(2)) };
        let why = format!(
            "estimated rule cost exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, \
             maxProperties, and maxLength where arrays, maps, and strings are declared)"
        );
        found.push(Error::forbidden(path, &why));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// How the refusal ends; nothing if there is none.
    fn check(rule: Value, expected: &str) {
        let schema = json!({"type": "object", "x-kubernetes-validations": [rule], "properties": {
            "n": {"type": "integer"}, "port": {"x-kubernetes-int-or-string": true},
            "at": {"type": "string", "format": "date-time"}, "long": {"type": "string", "format": "duration"},
            "refs": {"type": "array", "maxItems": 8, "items": {"type": "object", "properties": {"a": {"type": "string"}}}},
            "counts": {"type": "object", "maxProperties": 8, "additionalProperties": {"type": "integer"}},
        }});
        let mut found = ErrorList::new();
        super::check(&serde_json::from_value(schema).expect("a schema"), &Path::default(), true, &mut found);
        assert!(found.is_empty() == expected.is_empty() && found.to_string().ends_with(expected), "{rule}: {found}");
    }

    #[test]
    fn what_may_be_right_is_taken() {
        for rule in [
            "self.metadata.name != '' && self.refs == oldSelf.refs",
            "self.at - timestamp('2026-01-01T00:00:00Z') < self.long && self.at != null",
            "(self.n > 0 ? self.port : 1) == 'a' && !(self.n in {})",
            "self.refs.all(v, self.counts.all(k, v, v > 0))",
            "self.?n.optMap(n, n + 1).orValue(0) == 0",
        ] {
            check(json!({"rule": rule}), "");
        }
        check(json!({"rule": "oldSelf.n.orValue(0) <= self.n", "optionalOldSelf": true}), "");
    }

    #[test]
    fn what_could_never_run_is_refused() {
        for (rule, expected) in [
            ("self.n", "cel expression must evaluate to a bool"),
            ("self.at > '2026'", "'_>_' applied to '(timestamp, string)'"),
            ("self.n && true", "expected type 'bool' but found 'int'"),
            ("self.counts.all(k, v, v == k)", "'_==_' applied to '(int, string)'"),
            ("self.refs.filter(r, r.a != '').all(r, r.b == '')", "undefined field 'b'"),
            ("slef.n > 1", "undeclared reference to 'slef' (in container '')"),
        ] {
            check(json!({"rule": rule}), expected);
        }
        check(json!({"rule": "true", "messageExpression": "self.n"}), "messageExpression must evaluate to a string");
    }
}
