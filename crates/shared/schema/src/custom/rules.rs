//! `x-kubernetes-validations`: rules in CEL, also over what an object was before.

use std::sync::OnceLock;

use api::ErrorList;
use api::field::{Error, Kind, Path};
use api::jsonpath::JsonPath;
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::ValidationRule;
use kube_cel::cel::Value as Cel;
use kube_cel::cel::objects::KeyRef;
use serde_json::Value;

use super::place::{Others, Place};
use super::{past, typed};
use crate::cel::budget::{EXCEEDED, EXHAUSTED};
use crate::cel::shapes::Shapes;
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
    /// Parsing is slow, and most rules are for fields that no object has.
    parsed: OnceLock<Box<Parsed>>,
}

#[derive(Debug)]
struct Parsed {
    rule: Result<Expression, String>,
    message: Option<Expression>,
    /// It asks what was before.
    transition: bool,
}

pub(super) struct Verdict {
    pub errors: ErrorList,
    /// Rules broken by values that have not changed.
    pub excused: ErrorList,
}

pub(super) fn check(value: &Value, old: Option<&Value>, place: &Place) -> Verdict {
    check_with(Effort::Full, value, old, place)
}

/// How much time a validation may take.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Effort {
    #[default]
    Full,
    /// It has a small budget, and fails at a rule that has not been parsed yet.
    Quick,
}

pub(super) fn check_with(effort: Effort, value: &Value, old: Option<&Value>, place: &Place) -> Verdict {
    let names = if effort == Effort::Quick { Variables::quick() } else { Variables::default() };
    let mut walk = Walk { effort, names, ..Walk::default() };
    walk.visit(Subject { value, old, place, path: &Path::default(), unchanged: false }, None);
    Verdict { errors: walk.errors, excused: walk.excused }
}

#[derive(Clone, Copy)]
struct Subject<'a> {
    value: &'a Value,
    old: Option<&'a Value>,
    place: &'a Place,
    path: &'a Path,
    /// It is as it was, or something around it is: it may go on breaking rules that are not about change.
    unchanged: bool,
}

#[derive(Default)]
struct Walk {
    effort: Effort,
    names: Variables,
    errors: ErrorList,
    excused: ErrorList,
    out_of_budget: bool,
}

impl Walk {
    /// `converted` is the value in CEL's form, if a rule further up has needed it.
    fn visit(&mut self, subject: Subject<'_>, mut converted: Option<Cel>) {
        let Subject { value, old, place, path, unchanged } = subject;
        if value.is_null() || self.out_of_budget {
            return;
        }
        let unchanged = unchanged || past::is_unchanged(value, old, place);
        if !place.rules.is_empty() {
            let now = converted.get_or_insert_with(|| {
                self.names.shapes = Shapes::default();
                typed::value(value, Some(place), &mut self.names.shapes)
            });
            self.judge(Subject { unchanged, ..subject }, now.clone());
        }
        for (name, value) in value.as_object().into_iter().flatten() {
            if let Some(of) =
                place.member(name).filter(|of| !of.rules.is_empty() || value.is_object() || value.is_array())
            {
                let old = old.and_then(|old| old.get(name));
                let member =
                    if let Some(Cel::Map(all)) = &converted { all.get(&KeyRef::String(name)).cloned() } else { None };
                self.visit(Subject { value, old, place: of, path: &place.path_of(name, path), unchanged }, member);
            }
        }
        if let (Value::Array(items), Some(of)) = (value, &place.items) {
            // A schema that has `items` but is no array gives them no CEL type.
            if !of.rules.is_empty() && !place.types.is_empty() && *place.types != ["array"] {
                let untyped = |at| Error::invalid(&path.index(at), sort(of), UNTYPED);
                return self.errors.extend((0..items.len()).map(untyped).collect());
            }
            for (at, (value, old)) in items.iter().zip(past::of_items(items, old, place)).enumerate() {
                let item = if let Some(Cel::List(all)) = &converted { all.get(at).cloned() } else { None };
                self.visit(Subject { value, old, place: of, path: &path.index(at), unchanged }, item);
            }
        }
    }

    fn judge(&mut self, subject: Subject<'_>, now: Cel) {
        if self.effort == Effort::Quick && subject.place.rules.iter().any(|rule| rule.parsed.get().is_none()) {
            self.errors.push(Error::invalid(subject.path, sort(subject.place), EXHAUSTED));
            self.out_of_budget = true;
            return;
        }
        let reads_old =
            subject.place.rules.iter().map(Rule::parsed).any(|rule| rule.transition || rule.message.is_some());
        let old = subject.old.filter(|old| reads_old && !old.is_null());
        let old = old.map(|old| typed::value(old, Some(subject.place), &mut self.names.shapes));
        self.names.bind_value("self", now);
        for rule in &subject.place.rules {
            match rule.holds(old.clone(), &mut self.names) {
                Ok(false) if rule.parsed().transition || !subject.unchanged => {
                    self.errors.push(rule.broken(subject, &self.names))
                }
                Ok(false) => self.excused.push(rule.broken(subject, &self.names)),
                Ok(true) => {}
                Err(cause) => {
                    self.errors.push(Error::invalid(subject.path, sort(subject.place), &rule.failed(&cause)));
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
pub(super) fn parse_all(place: &Place) {
    for rule in &place.rules {
        rule.parsed();
    }
    place.properties.values().chain(place.items.as_deref()).for_each(parse_all);
    if let Others::Of(others) = &place.others {
        parse_all(others);
    }
}

impl Parsed {
    fn new(given: &ValidationRule) -> Self {
        let rule = Expression::compile(&given.rule, SCOPE).map_err(|error| error.to_string());
        let transition = rule.as_ref().is_ok_and(|rule| rule.names("oldSelf"));
        let message = given.message_expression.as_deref().filter(|text| !text.is_empty());
        // A message that cannot be made is not missed: there is another.
        let message = message.and_then(|text| Expression::compile(text, SCOPE).ok());
        Self { rule, message, transition }
    }
}

impl Rule {
    pub fn new(given: &ValidationRule) -> Self {
        Self { given: given.clone(), parsed: OnceLock::new() }
    }

    fn parsed(&self) -> &Parsed {
        self.parsed.get_or_init(|| Box::new(Parsed::new(&self.given)))
    }

    /// One about change holds where there was nothing before.
    fn holds(&self, old: Option<Cel>, names: &mut Variables) -> Result<bool, String> {
        let old = if self.given.optional_old_self == Some(true) { Some(values::optional(old)) } else { old };
        if self.parsed().transition && old.is_none() {
            return Ok(true);
        }
        names.bind_value("oldSelf", old.unwrap_or(Cel::Null));
        self.parsed().rule.as_ref()?.holds(names).map_err(|error| error.cause().to_owned())
    }

    fn said(&self) -> Option<&str> {
        self.given.message.as_deref().map(str::trim).filter(|message| !message.is_empty())
    }

    fn failed(&self, cause: &str) -> String {
        let rule = self.said().unwrap_or(self.given.rule.trim());
        let why = match cause {
            EXHAUSTED => return cause.to_owned(),
            EXCEEDED => "no further validation rules will be run due to call cost exceeds limit",
            "no such overload" => "call arguments did not match a supported operator, function or macro signature",
            _ => return format!("{cause} evaluating rule: {rule}"),
        };
        format!("'{cause}': {why} for rule: {rule}")
    }

    /// Where `fieldPath` leads.
    fn blamed(&self, subject: Subject<'_>) -> Option<Path> {
        let (mut place, mut path) = (subject.place, subject.path.clone());
        for name in self.given.field_path.as_ref()?.parse::<JsonPath>().ok()?.fields()? {
            (path, place) = (place.path_of(name, &path), place.member(name).unwrap_or(place));
        }
        Some(path)
    }

    fn broken(&self, subject: Subject<'_>, names: &Variables) -> Error {
        let made = self.parsed().message.as_ref().and_then(|message| message.message(names));
        let message = made.or(self.said().map(str::to_owned));
        let message = message.unwrap_or_else(|| format!("failed rule: {}", self.given.rule.trim()));
        let path = self.blamed(subject).unwrap_or_else(|| subject.path.clone());
        let is_compound = matches!(sort(subject.place), "object" | "array");
        match self.given.reason.as_deref() {
            Some("FieldValueForbidden") => Error::forbidden(&path, &message),
            Some("FieldValueRequired") => Error::required(&path, &message),
            Some("FieldValueDuplicate") if is_compound => Error::plain(Kind::Duplicate, &path, ""),
            Some("FieldValueDuplicate") => Error::duplicate(&path, subject.value.clone()),
            _ if is_compound => Error::plain(Kind::Invalid, &path, &message),
            _ => Error::invalid(&path, subject.value.clone(), &message),
        }
    }
}

/// Of a value on which a rule cannot be evaluated only its type is told.
fn sort(place: &Place) -> &str {
    if let [only] = &place.types[..] { only } else { "" }
}
