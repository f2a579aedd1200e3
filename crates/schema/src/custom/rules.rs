//! `x-kubernetes-validations`: rules in CEL, also over what an object was before.
//!
//! What a value was before is found by its field, its key in a map, or the keys of an item in a list of type `map`; items of
//! other lists have no past, and rules that ask for it are left out there.

use std::collections::BTreeMap;

use api::ErrorList;
use api::field::{Error, Path};
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool, ValidationRule,
};
use serde_json::Value;

use super::typed::{self, Typed};
use crate::cel::{Expression, Scope, Variables};
use crate::node::Gvk;

pub(super) const SCOPE: Scope =
    Scope { params: false, variables: false, makes_objects: false, device: false, rule: true };

#[derive(Debug)]
pub(super) struct Rules {
    root: Place,
    gvk: Gvk,
}

/// A place of the schema that has rules, or has them below.
#[derive(Debug, Default)]
struct Place {
    rules: Vec<Rule>,
    typed: Typed,
    fields: BTreeMap<String, Place>,
    /// Of the values of a map.
    values: Option<Box<Place>>,
    items: Option<Box<Place>>,
    /// By which items are the same as before.
    keys: Vec<String>,
}

#[derive(Debug)]
struct Rule {
    given: ValidationRule,
    rule: Result<Expression, String>,
    message: Option<Expression>,
    /// It asks what was before.
    transition: bool,
}

impl Rules {
    /// `None`: the schema has none.
    pub fn new(gvk: &Gvk, schema: &JSONSchemaProps) -> Option<Self> {
        Some(Self { root: Place::new(schema)?, gvk: gvk.clone() })
    }

    pub fn check(&self, object: &Value, old: Option<&Value>) -> ErrorList {
        let mut errors = ErrorList::new();
        let whole = |object: &Value| {
            // Of an object's metadata rules see the names only.
            let mut seen = object.clone();
            let meta = &object["metadata"];
            let names = ["name", "generateName"].into_iter().filter(|name| !meta[name].is_null());
            seen["metadata"] = names.map(|name| (name.to_owned(), meta[name].clone())).collect();
            seen["apiVersion"] = self.gvk.api_version().into();
            seen["kind"] = self.gvk.kind.as_ref().into();
            seen
        };
        self.root.check(&whole(object), old.map(whole).as_ref(), &Path::default(), &mut errors);
        errors
    }
}

impl Place {
    fn new(schema: &JSONSchemaProps) -> Option<Self> {
        let below = |schema: &JSONSchemaProps| Self::new(schema).map(Box::new);
        let place = Self {
            rules: schema.x_kubernetes_validations.iter().flatten().map(Rule::new).collect(),
            typed: Typed::new(schema),
            fields: schema
                .properties
                .iter()
                .flatten()
                .filter_map(|(name, schema)| Some((name.clone(), Self::new(schema)?)))
                .collect(),
            values: match &schema.additional_properties {
                Some(JSONSchemaPropsOrBool::Schema(values)) => below(values),
                _ => None,
            },
            items: match &schema.items {
                Some(JSONSchemaPropsOrArray::Schema(items)) => below(items),
                _ => None,
            },
            keys: match schema.x_kubernetes_list_type.as_deref() {
                Some("map") => schema.x_kubernetes_list_map_keys.clone().unwrap_or_default(),
                _ => Vec::new(),
            },
        };
        let empty =
            place.rules.is_empty() && place.fields.is_empty() && place.values.is_none() && place.items.is_none();
        (!empty).then_some(place)
    }

    fn check(&self, value: &Value, old: Option<&Value>, path: &Path, errors: &mut ErrorList) {
        if value.is_null() {
            return;
        }
        if !self.rules.is_empty() {
            let now = typed::value(value, &self.typed);
            let before = old.filter(|old| !old.is_null()).map(|old| typed::value(old, &self.typed));
            let broken = self.rules.iter().filter_map(|rule| rule.check(value, &now, before.as_ref(), path));
            errors.extend(broken.collect::<ErrorList>());
        }
        match value {
            Value::Object(members) => {
                for (name, member) in members {
                    let (place, path) = match (self.fields.get(name), &self.values) {
                        (Some(place), _) => (place, path.child(name)),
                        (None, Some(values)) => (&**values, path.key(name)),
                        (None, None) => continue,
                    };
                    place.check(member, old.and_then(|old| old.get(name)), &path, errors);
                }
            }
            Value::Array(items) => {
                let Some(place) = &self.items else { return };
                for (at, item) in items.iter().enumerate() {
                    place.check(item, self.before(item, old), &path.index(at), errors);
                }
            }
            _ => {}
        }
    }

    /// The same item as it was.
    fn before<'a>(&self, item: &Value, old: Option<&'a Value>) -> Option<&'a Value> {
        let same = |before: &&Value| self.keys.iter().all(|key| before[key] == item[key]);
        old?.as_array()?.iter().find(same).filter(|_| !self.keys.is_empty())
    }
}

impl Rule {
    fn new(given: &ValidationRule) -> Self {
        let rule = Expression::compile(&given.rule, SCOPE).map_err(|error| error.to_string());
        let transition = rule.as_ref().is_ok_and(|rule| rule.names("oldSelf"));
        let message = given.message_expression.as_deref().filter(|text| !text.is_empty());
        // A message that cannot be made is not missed: there is another.
        let message = message.and_then(|text| Expression::compile(text, SCOPE).ok());
        Self { given: given.clone(), rule, message, transition }
    }

    fn check(&self, value: &Value, now: &typed::Cel, old: Option<&typed::Cel>, path: &Path) -> Option<Error> {
        let optional = self.given.optional_old_self == Some(true);
        if self.transition && old.is_none() && !optional {
            return None;
        }
        let mut names = Variables::default();
        names.bind_value("self", now.clone());
        if optional {
            names.bind_value("oldSelf", typed::optional(old.cloned()));
        } else if let Some(old) = old {
            names.bind_value("oldSelf", old.clone());
        }
        let held = match &self.rule {
            Ok(rule) => rule.holds(&names).map_err(|error| error.cause().to_owned()),
            Err(error) => Err(error.clone()),
        };
        match held {
            Ok(true) => None,
            Ok(false) => Some(self.broken(value, &names, path)),
            Err(cause) => {
                let why = format!("rule evaluation error: {cause}: {}", self.given.rule.trim());
                Some(Error::invalid(path, sort(value), &why))
            }
        }
    }

    fn broken(&self, value: &Value, names: &Variables, path: &Path) -> Error {
        let made = self.message.as_ref().and_then(|message| message.message(names));
        let said = self.given.message.as_deref().map(str::trim).filter(|message| !message.is_empty());
        let message = made.or(said.map(str::to_owned));
        let message = message.unwrap_or_else(|| format!("failed rule: {}", self.given.rule.trim()));
        let at = self.given.field_path.as_deref().unwrap_or_default().trim_start_matches('.');
        let path = if at.is_empty() { path.clone() } else { path.child(at) };
        match self.given.reason.as_deref() {
            Some("FieldValueForbidden") => Error::forbidden(&path, &message),
            Some("FieldValueRequired") => Error::required(&path, &message),
            Some("FieldValueDuplicate") => Error::duplicate(&path, sort(value)),
            _ => Error::invalid(&path, sort(value), &message),
        }
    }
}

/// Of a value that breaks a rule only its type is told.
fn sort(value: &Value) -> &'static str {
    match value {
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        _ => "object",
    }
}
