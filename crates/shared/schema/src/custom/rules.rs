//! Evaluates the CEL rules in `x-kubernetes-validations`, including transition rules.

use std::sync::OnceLock;

use api::ErrorList;
use api::field::{Error, Kind, Path};
use api::jsonpath::JsonPath;
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::ValidationRule;
use kube_cel::cel::Value as Cel;
use kube_cel::cel::objects::KeyRef;
use serde_json::Value;

use super::compiled::{AdditionalProperties, Subschema};
use super::{ratcheting, typed};
use crate::cel::budget::{EXCEEDED, EXHAUSTED};
use crate::cel::shapes::SchemaHints;
use crate::cel::{Expression, Scope, Variables, values};

pub(super) const SCOPE: Scope = Scope {
    params: false,
    variables: false,
    makes_objects: false,
    device: false,
    rule: true,
    message: false,
    only: None,
};

const UNTYPED: &str = "rule compiler initialization error: failed to convert to declType for CEL validation rules";

#[derive(Debug)]
pub(super) struct Rule {
    given: ValidationRule,
    /// The rule is parsed on first use, because parsing is slow and most rules are for fields that no object has.
    parsed: OnceLock<Box<ParsedRule>>,
}

#[derive(Debug)]
struct ParsedRule {
    rule: Result<Expression, String>,
    message: Option<Expression>,
    /// Whether the rule uses `oldSelf`.
    transition: bool,
}

pub(super) struct RuleErrors {
    pub errors: ErrorList,
    /// Rules broken by values that have not changed.
    pub ratcheted: ErrorList,
}

/// How much time a validation may take.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Effort {
    #[default]
    Full,
    /// Validation has a small budget, and fails at a rule that has not been parsed yet.
    Quick,
}

pub(super) fn check(effort: Effort, value: &Value, old: Option<&Value>, subschema: &Subschema) -> RuleErrors {
    let names = if effort == Effort::Quick { Variables::with_small_budget() } else { Variables::default() };
    let mut walk = RuleEvaluator { effort, names, ..RuleEvaluator::default() };
    walk.visit(ValueUnderValidation { value, old, subschema, path: &Path::default(), unchanged: false }, None);
    RuleErrors { errors: walk.errors, ratcheted: walk.ratcheted }
}

#[derive(Clone, Copy)]
struct ValueUnderValidation<'a> {
    value: &'a Value,
    old: Option<&'a Value>,
    subschema: &'a Subschema,
    path: &'a Path,
    /// Whether the value or an ancestor is unchanged. Violations of rules without `oldSelf` are then ratcheted.
    unchanged: bool,
}

#[derive(Default)]
struct RuleEvaluator {
    effort: Effort,
    names: Variables,
    errors: ErrorList,
    ratcheted: ErrorList,
    out_of_budget: bool,
}

impl RuleEvaluator {
    /// `converted` is the value in CEL's form, if a rule further up has needed it.
    fn visit(&mut self, subject: ValueUnderValidation<'_>, mut converted: Option<Cel>) {
        let ValueUnderValidation { value, old, subschema, path, unchanged } = subject;
        if value.is_null() || self.out_of_budget {
            return;
        }
        let unchanged = unchanged || ratcheting::is_unchanged(value, old, subschema);
        if !subschema.rules.is_empty() {
            let now = converted.get_or_insert_with(|| {
                self.names.shapes = SchemaHints::default();
                typed::value(value, Some(subschema), &mut self.names.shapes)
            });
            self.evaluate_rules(ValueUnderValidation { unchanged, ..subject }, now.clone());
        }
        for (name, value) in value.as_object().into_iter().flatten() {
            if let Some(of) =
                subschema.member(name).filter(|of| !of.rules.is_empty() || value.is_object() || value.is_array())
            {
                let old = old.and_then(|old| old.get(name));
                let member =
                    if let Some(Cel::Map(all)) = &converted { all.get(&KeyRef::String(name)).cloned() } else { None };
                self.visit(
                    ValueUnderValidation { value, old, subschema: of, path: &subschema.path_of(name, path), unchanged },
                    member,
                );
            }
        }
        if let (Value::Array(items), Some(of)) = (value, &subschema.items) {
            // A schema that has `items` but is no array gives them no CEL type.
            if !of.rules.is_empty() && !subschema.types.is_empty() && *subschema.types != ["array"] {
                let untyped = |at| Error::invalid(&path.index(at), type_name(of), UNTYPED);
                return self.errors.extend((0..items.len()).map(untyped).collect());
            }
            for (at, (value, old)) in items.iter().zip(ratcheting::of_items(items, old, subschema)).enumerate() {
                let item = if let Some(Cel::List(all)) = &converted { all.get(at).cloned() } else { None };
                self.visit(ValueUnderValidation { value, old, subschema: of, path: &path.index(at), unchanged }, item);
            }
        }
    }

    fn evaluate_rules(&mut self, subject: ValueUnderValidation<'_>, now: Cel) {
        if self.effort == Effort::Quick && subject.subschema.rules.iter().any(|rule| rule.parsed.get().is_none()) {
            self.errors.push(Error::invalid(subject.path, type_name(subject.subschema), EXHAUSTED));
            self.out_of_budget = true;
            return;
        }
        let reads_old =
            subject.subschema.rules.iter().map(Rule::parsed).any(|rule| rule.transition || rule.message.is_some());
        let old = subject.old.filter(|old| reads_old && !old.is_null());
        let old = old.map(|old| typed::value(old, Some(subject.subschema), &mut self.names.shapes));
        self.names.bind_value("self", now);
        for rule in &subject.subschema.rules {
            match rule.holds(old.clone(), &mut self.names) {
                Ok(false) if rule.parsed().transition || !subject.unchanged => {
                    self.errors.push(rule.violation(subject, &self.names))
                }
                Ok(false) => self.ratcheted.push(rule.violation(subject, &self.names)),
                Ok(true) => {}
                Err(cause) => {
                    self.errors.push(Error::invalid(
                        subject.path,
                        type_name(subject.subschema),
                        &rule.evaluation_failure(&cause),
                    ));
                    self.out_of_budget = cause == EXCEEDED || cause == EXHAUSTED;
                }
            }
            if self.out_of_budget {
                return;
            }
        }
    }
}

/// Parses all rules that [`check`] could evaluate.
pub(super) fn parse_all(subschema: &Subschema) {
    for rule in &subschema.rules {
        rule.parsed();
    }
    subschema.properties.values().chain(subschema.items.as_deref()).for_each(parse_all);
    if let AdditionalProperties::Of(others) = &subschema.others {
        parse_all(others);
    }
}

impl ParsedRule {
    fn new(given: &ValidationRule) -> Self {
        let rule = Expression::compile(&given.rule, SCOPE).map_err(|error| error.to_string());
        let transition = rule.as_ref().is_ok_and(|rule| rule.refers_to("oldSelf"));
        let message = given.message_expression.as_deref().filter(|text| !text.is_empty());
        // An invalid `messageExpression` is ignored, because there is a fallback message.
        let message = message.and_then(|text| Expression::compile(text, SCOPE).ok());
        Self { rule, message, transition }
    }
}

impl Rule {
    pub fn new(given: &ValidationRule) -> Self {
        Self { given: given.clone(), parsed: OnceLock::new() }
    }

    fn parsed(&self) -> &ParsedRule {
        self.parsed.get_or_init(|| Box::new(ParsedRule::new(&self.given)))
    }

    /// Evaluates the rule. A transition rule passes if there is no old value, unless `optionalOldSelf` is set.
    fn holds(&self, old: Option<Cel>, names: &mut Variables) -> Result<bool, String> {
        let old = if self.given.optional_old_self == Some(true) { Some(values::optional(old)) } else { old };
        if self.parsed().transition && old.is_none() {
            return Ok(true);
        }
        names.bind_value("oldSelf", old.unwrap_or(Cel::Null));
        self.parsed().rule.as_ref()?.evaluate_bool(names).map_err(|error| error.cause().to_owned())
    }

    fn static_message(&self) -> Option<&str> {
        self.given.message.as_deref().map(str::trim).filter(|message| !message.is_empty())
    }

    fn evaluation_failure(&self, cause: &str) -> String {
        let rule = self.static_message().unwrap_or(self.given.rule.trim());
        let why = match cause {
            EXHAUSTED => return cause.to_owned(),
            EXCEEDED => "no further validation rules will be run due to call cost exceeds limit",
            "no such overload" => "call arguments did not match a supported operator, function or macro signature",
            _ => return format!("{cause} evaluating rule: {rule}"),
        };
        format!("'{cause}': {why} for rule: {rule}")
    }

    /// Resolves the rule's `fieldPath`.
    fn field_path(&self, subject: ValueUnderValidation<'_>) -> Option<Path> {
        let (mut subschema, mut path) = (subject.subschema, subject.path.clone());
        for name in self.given.field_path.as_ref()?.parse::<JsonPath>().ok()?.fields()? {
            (path, subschema) = (subschema.path_of(name, &path), subschema.member(name).unwrap_or(subschema));
        }
        Some(path)
    }

    fn violation(&self, subject: ValueUnderValidation<'_>, names: &Variables) -> Error {
        let computed = self.parsed().message.as_ref().and_then(|message| message.evaluate_message(names));
        let message = computed.or(self.static_message().map(str::to_owned));
        let message = message.unwrap_or_else(|| format!("failed rule: {}", self.given.rule.trim()));
        let path = self.field_path(subject).unwrap_or_else(|| subject.path.clone());
        let is_compound = matches!(type_name(subject.subschema), "object" | "array");
        match self.given.reason.as_deref() {
            Some("FieldValueForbidden") => Error::forbidden(&path, &message),
            Some("FieldValueRequired") => Error::required(&path, &message),
            Some("FieldValueDuplicate") if is_compound => Error::without_value(Kind::Duplicate, &path, ""),
            Some("FieldValueDuplicate") => Error::duplicate(&path, subject.value.clone()),
            _ if is_compound => Error::without_value(Kind::Invalid, &path, &message),
            _ => Error::invalid(&path, subject.value.clone(), &message),
        }
    }
}

/// Returns the schema's type, which errors show in place of a value on which a rule could not be evaluated.
fn type_name(subschema: &Subschema) -> &str {
    if let [only] = &subschema.types[..] { only } else { "" }
}
