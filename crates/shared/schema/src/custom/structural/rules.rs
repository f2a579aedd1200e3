//! Validates CEL rules: their fields must exist, their types must match, and their cost must be within the limit.

use std::cell::LazyCell;

use api::ErrorList;
use api::field::{Error, Path};
use api::jsonpath::JsonPath;
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{JSONSchemaProps, ValidationRule};

use super::costs::Costs;
use crate::cel::bounds;
use crate::cel::estimate::estimate_rule;
use crate::cel::{CheckError, Expression, ResultType, TypeEnvironment, is_typed, source};
use crate::custom::rules::SCOPE;

const REASONS: &[&str] = &["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// The effect of the enclosing lists and maps on a subschema's rules.
#[derive(Clone, Copy)]
pub(super) struct EnclosingCollections<'a> {
    /// How often the value can occur in one object, if all enclosing lists and maps are bounded.
    times: Option<u64>,
    /// The outermost list whose items cannot be correlated with old ones.
    uncorrelatable: Option<&'a Path>,
}

impl<'a> EnclosingCollections<'a> {
    pub const NONE: Self = Self { times: Some(1), uncorrelatable: None };

    /// Returns the context for the items of a list, or the values of a map.
    pub fn descend_into(self, schema: &JSONSchemaProps, path: &'a Path) -> Self {
        let keyed = schema.items.is_none() || schema.x_kubernetes_list_type.as_deref() == Some("map");
        Self {
            times: self.times.zip(bounds::declared(schema)).map(|(outer, inner)| outer.saturating_mul(inner)),
            uncorrelatable: self.uncorrelatable.or((!keyed).then_some(path)),
        }
    }
}

pub(super) fn check(
    schema: &JSONSchemaProps,
    path: &Path,
    root: bool,
    enclosing: EnclosingCollections<'_>,
    costs: &mut Costs,
    errs: &mut ErrorList,
) {
    let times = LazyCell::new(|| enclosing.times.unwrap_or_else(|| bounds::max_occurrences(schema)));
    for (at, rule) in schema.x_kubernetes_validations.iter().flatten().enumerate() {
        let path = path.child("x-kubernetes-validations").index(at);
        let at = path.child("rule");
        let estimate = |text, wanted| cost(text, wanted, &rule_variable_types(rule, schema), schema, root);
        match estimate(&rule.rule, ResultType::Bool) {
            _ if rule.rule.trim().is_empty() => errs.push(Error::required(&at, "rule is not specified")),
            Err(why) => errs.push(invalid_rule(rule, &at, &why)),
            Ok(cost) => {
                costs.add(cost.saturating_mul(*times), &path, "rule", errs);
                check_transition_rule(rule, enclosing, &path, errs);
            }
        }
        check_message_fields(rule, schema, &path, errs);
        let Some(message) = rule.message_expression.as_ref().filter(|text| !text.is_empty()) else { continue };
        let at = path.child("messageExpression");
        match estimate(message, ResultType::String) {
            _ if message.trim().is_empty() => {
                errs.push(Error::required(&at, "messageExpression must be non-empty if specified"))
            }
            Err(why) => errs.push(invalid_rule(rule, &at, &why)),
            Ok(cost) => costs.add(cost, &path, "messageExpression", errs),
        }
    }
}

fn check_transition_rule(
    rule: &ValidationRule,
    enclosing: EnclosingCollections<'_>,
    path: &Path,
    errs: &mut ErrorList,
) {
    let uses_old_self = || Expression::compile(&rule.rule, SCOPE).is_ok_and(|rule| rule.refers_to("oldSelf"));
    if let Some(list) = enclosing.uncorrelatable.filter(|_| uses_old_self()) {
        let why = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
        errs.push(Error::invalid(&path.child("rule"), rule.rule.as_str(), &why));
    }
    if let Some(optional) = rule.optional_old_self.filter(|_| !uses_old_self()) {
        let why = "may not be set if oldSelf is not used in rule";
        errs.push(Error::invalid(&path.child("optionalOldSelf"), optional, why));
    }
}

/// Validates the fields that describe a violation, such as `message` and `fieldPath`.
fn check_message_fields(rule: &ValidationRule, schema: &JSONSchemaProps, path: &Path, errs: &mut ErrorList) {
    let message = rule.message.clone().unwrap_or_default();
    let has_line_break = |text: &str| text.trim().contains(['\n', '\r']);
    let at = path.child("message");
    if !message.is_empty() && message.trim().is_empty() {
        errs.push(Error::invalid(&at, message.as_str(), "must be non-empty if specified"));
    } else if has_line_break(&message) {
        errs.push(Error::invalid(&at, message.as_str(), "must not contain line breaks"));
    } else if has_line_break(&rule.rule) && message.trim().is_empty() {
        errs.push(Error::required(&at, "message must be specified if rule contains line breaks"));
    }
    if let Some(reason) = rule.reason.as_deref().filter(|reason| !REASONS.contains(reason)) {
        errs.push(Error::not_supported(&path.child("reason"), reason, REASONS));
    }
    if let Some(field) = rule
        .field_path
        .as_deref()
        .filter(|field| field.ends_with(['.', ' ']) || schema_at_path(schema, field).is_none())
    {
        errs.push(Error::invalid(&path.child("fieldPath"), field, "must be a valid path"));
    }
}

fn schema_at_path<'s>(schema: &'s JSONSchemaProps, path: &str) -> Option<&'s JSONSchemaProps> {
    path.parse::<JsonPath>().ok()?.fields()?.into_iter().try_fold(schema, |of, name| match &of.properties {
        Some(fields) => fields.get(name),
        None => crate::json_schema::element(of).filter(|_| of.items.is_none()),
    })
}

fn rule_variable_types<'s>(rule: &ValidationRule, schema: &'s JSONSchemaProps) -> TypeEnvironment<'s> {
    let mut models = TypeEnvironment::default();
    models.declare_with_schema("self", schema);
    if rule.optional_old_self == Some(true) {
        models.declare_optional("oldSelf", schema);
    } else {
        models.declare_with_schema("oldSelf", schema);
    }
    models
}

/// Type-checks a rule, which must return a boolean, or a message expression, which must return a string.
fn compile(text: &str, wanted: ResultType, models: &TypeEnvironment<'_>) -> Result<(), String> {
    models.validate_expression(text, SCOPE, wanted).map_err(|error| match (wanted, error) {
        (ResultType::Bool, CheckError::WrongType { .. }) => "cel expression must evaluate to a bool".to_owned(),
        (ResultType::Bool, CheckError::Compile(error)) => error.to_string(),
        (_, CheckError::WrongType { .. }) => "messageExpression must evaluate to a string".to_owned(),
        (_, CheckError::Compile(error)) => format!("messageExpression {error}"),
    })
}

/// Returns the estimated cost of one evaluation, or the error if the expression is invalid.
fn cost(
    text: &str,
    wanted: ResultType,
    models: &TypeEnvironment<'_>,
    schema: &JSONSchemaProps,
    root: bool,
) -> Result<u64, String> {
    if !root && !is_typed(schema) {
        return Err("failed to construct type information for x-kubernetes-validations rules".to_owned());
    }
    compile(text, wanted, models)?;
    let seen = estimate_rule(&source::parse(text)?, schema, root);
    seen.error.map_or(Ok(seen.cost), |error| Err(format!("compilation failed: ERROR: {error}")))
}

fn invalid_rule(rule: &ValidationRule, path: &Path, why: &str) -> Error {
    Error::invalid(path, serde_json::to_value(rule).unwrap_or_default(), why)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A part of the refusal; nothing if there is none.
    fn check(rule: Value, expected: &str) {
        let schema = json!({"type": "object", "x-kubernetes-validations": [rule], "properties": {
            "n": {"type": "integer"}, "port": {"x-kubernetes-int-or-string": true},
            "at": {"type": "string", "format": "date-time"}, "long": {"type": "string", "format": "duration"},
            "refs": {"type": "array", "maxItems": 8, "items": {"type": "object", "properties": {"a": {"type": "string"}}}},
            "any": {"x-kubernetes-preserve-unknown-fields": true},
            "counts": {"type": "object", "maxProperties": 8, "additionalProperties": {"type": "integer"}},
        }});
        let mut errs = ErrorList::new();
        super::check(
            &serde_json::from_value(schema).expect("a schema"),
            &Path::default(),
            true,
            EnclosingCollections::NONE,
            &mut Costs::default(),
            &mut errs,
        );
        assert!(errs.is_empty() == expected.is_empty() && errs.to_string().contains(expected), "{rule}: {errs}");
    }

    #[test]
    fn what_may_be_right_is_taken() {
        for rule in [
            "self.metadata.name != '' && self.refs == oldSelf.refs",
            "self.at - timestamp('2026-01-01T00:00:00Z') < self.long && self.at != null",
            "(self.n > 0 ? self.port : 1) == 'a' && !(self.n in {})",
            "self.refs.all(v, self.counts.all(k, v, v > 0))",
            "self.?n.optMap(n, n + 1).orValue(0) == 0",
            "self.?n.optFlatMap(n, self.port) == 1 && self.port[?'a'] == 1",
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
            ("self.metadata.name == 1", "'_==_' applied to '(string, int)'"),
            ("self.n && true", "expected type 'bool' but found 'int'"),
            ("self.counts.all(k, v, v == k)", "'_==_' applied to '(int, string)'"),
            ("self.refs.filter(r, r.a != '').all(r, r.b == '')", "undefined field 'b'"),
            ("self.?z.hasValue()", "undefined field 'z'"),
            ("'a'.matches('(')", "invalid matches argument"),
            ("self.long > duration('1h5')", "invalid duration argument"),
            ("slef.n > 1", "undeclared reference to 'slef' (in container '')"),
        ] {
            check(json!({"rule": rule}), expected);
        }
        check(json!({"rule": "true", "fieldPath": ".counts['a.b']"}), "");
        check(json!({"rule": "true", "fieldPath": ".refs.a"}), "must be a valid path");
        check(json!({"rule": "true", "optionalOldSelf": true}), "may not be set if oldSelf is not used in rule");
        check(json!({"rule": "true", "messageExpression": "self.n"}), "messageExpression must evaluate to a string");
    }

    #[test]
    fn what_upstream_cannot_compile_is_refused() {
        for (rule, expected) in [
            ("self.port", "must evaluate to a bool"),
            ("has(self.any)", "undefined field 'any'"),
            ("self.refs[0] == self", "applied to '(object, object)'"),
            ("self.?n == 1", "applied to '(optional_type(int), int)'"),
            ("self.n in [1, self.port]", "expected type 'int' but found 'dyn'"),
            ("isIP(cidr('10.0.0.0/8'))", "'isIP' applied to '(net.CIDR)'"),
            ("['a'].sum() == 'a'", "'sum' applied to 'list(string).()'"),
            ("math.abs(self.n) > 1", "undeclared reference to 'math'"),
            ("cel.bind(a, true, a)", "undeclared reference to 'cel'"),
            ("self.refs.all(i, i, true)", "duplicate variable name: i"),
            ("int('a') == 1", "type conversion error from 'string' to 'int'"),
            ("'a'.matches('a++')", "invalid matches argument"),
            ("'%d'.format(['a']) == ''", "decimal clause can only be used on integers, was given string"),
            ("'%d'.format([1, 2]) == ''", "(expected 1, got 2)"),
            ("self.z > 1", "<input>:1:5: undefined field 'z'\n | self.z > 1\n | ....^"),
        ] {
            check(json!({"rule": rule}), expected);
        }
        check(json!({"rule": r"'%s%% %d'.format(['a', self.port]).matches(r'\++[*+]')"}), "");
    }

    #[test]
    fn many_rules_are_accepted_beside_many_required_fields() {
        let schema = JSONSchemaProps {
            type_: Some("object".to_owned()),
            required: Some((0..100_000).map(|n| format!("f{n}")).collect()),
            x_kubernetes_validations: Some(vec![ValidationRule { rule: "true".to_owned(), ..Default::default() }; 300]),
            ..Default::default()
        };
        let (unbounded, mut errs) = (EnclosingCollections { times: None, uncorrelatable: None }, ErrorList::new());
        super::check(&schema, &Path::default(), false, unbounded, &mut Costs::default(), &mut errs);
        assert!(errs.is_empty(), "{errs}");
    }
}
