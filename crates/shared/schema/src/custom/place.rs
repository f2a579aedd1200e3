//! A schema made ready: patterns and rules compiled, numbers and names where they are needed.

use std::collections::BTreeMap;

use api::field::Path;
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};
use serde_json::Value;

use super::BadSchema;
use super::checks::join;
use super::defaults::DefaultValue;
use super::rules::Rule;
use crate::cel::shapes::ListKeys;
use crate::re2::Pattern;

/// What stands at one place of an object.
#[derive(Debug, Default)]
pub(super) struct Place {
    /// Empty: anything.
    pub types: Vec<String>,
    pub nullable: bool,
    /// Fields that are not named are kept.
    pub preserves: bool,
    /// An object of its own, with kind, version and metadata.
    pub embedded: bool,
    pub default: Option<DefaultValue>,
    pub properties: BTreeMap<String, Place>,
    pub others: Others,
    pub items: Option<Box<Place>>,
    pub list: List,
    pub checks: Checks,
    pub rules: Vec<Rule>,
}

/// `additionalProperties`
#[derive(Debug, Default)]
pub(super) enum Others {
    #[default]
    Unspecified,
    Any,
    /// Not pruned, but refused.
    Forbidden,
    Of(Box<Place>),
}

/// Which items of a list are the same.
#[derive(Debug, Default)]
pub(super) enum List {
    #[default]
    Atomic,
    Set,
    Map(ListKeys),
}

#[derive(Debug, Default)]
pub(super) struct Checks {
    pub format: String,
    pub pattern: Option<Pattern>,
    pub length: Range<i64>,
    pub items: Range<i64>,
    pub properties: Range<i64>,
    pub minimum: Option<Limit>,
    pub maximum: Option<Limit>,
    pub multiple_of: Option<f64>,
    pub allowed: Vec<Value>,
    pub required: Vec<String>,
    pub all_of: Vec<Place>,
    pub any_of: Vec<Place>,
    pub one_of: Vec<Place>,
    pub not: Option<Box<Place>>,
}

#[derive(Debug, Default)]
pub(super) struct Range<T> {
    pub min: Option<T>,
    pub max: Option<T>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    pub value: f64,
    pub exclusive: bool,
}

impl Place {
    pub fn root(schema: &JSONSchemaProps) -> Result<Self, BadSchema> {
        Ok(Self { embedded: true, ..Self::new(schema, "")? })
    }

    fn new(schema: &JSONSchemaProps, path: &str) -> Result<Self, BadSchema> {
        let below = |name: &str| join(path, name);
        let properties = schema.properties.iter().flatten();
        let properties = properties.map(|(name, schema)| Ok((name.clone(), Self::new(schema, &below(name))?)));
        let others = match &schema.additional_properties {
            Some(JSONSchemaPropsOrBool::Schema(schema)) => Others::Of(Box::new(Self::new(schema, &below("*"))?)),
            Some(JSONSchemaPropsOrBool::Bool(true)) => Others::Any,
            Some(JSONSchemaPropsOrBool::Bool(false)) => Others::Forbidden,
            None => Others::Unspecified,
        };
        let items = match &schema.items {
            Some(JSONSchemaPropsOrArray::Schema(schema)) => Some(Box::new(Self::new(schema, &format!("{path}[*]"))?)),
            Some(JSONSchemaPropsOrArray::Schemas(_)) | None => None,
        };
        let is = |flag: Option<bool>| flag == Some(true);
        Ok(Self {
            types: types(schema),
            nullable: is(schema.nullable),
            preserves: is(schema.x_kubernetes_preserve_unknown_fields),
            embedded: is(schema.x_kubernetes_embedded_resource),
            default: schema.default.as_ref().map(|json| DefaultValue::new(&json.0)),
            properties: properties.collect::<Result<_, _>>()?,
            others,
            items,
            list: match schema.x_kubernetes_list_type.as_deref() {
                Some("set") => List::Set,
                Some("map") => List::Map(schema.x_kubernetes_list_map_keys.clone().unwrap_or_default().into()),
                _ => List::Atomic,
            },
            checks: Checks::new(schema, path)?,
            rules: schema.x_kubernetes_validations.iter().flatten().map(Rule::new).collect(),
        })
    }

    /// What the schema says of a member of an object.
    pub fn member(&self, name: &str) -> Option<&Self> {
        self.properties.get(name).or(match &self.others {
            Others::Of(others) => Some(others),
            Others::Unspecified | Others::Any | Others::Forbidden => None,
        })
    }

    /// Of a member: fields follow a dot, keys stand in brackets.
    pub fn path_of(&self, name: &str, path: &Path) -> Path {
        if matches!(self.others, Others::Of(_)) { path.key(name) } else { path.child(name) }
    }

    /// Here or below.
    pub fn has_rules(&self) -> bool {
        !self.rules.is_empty()
            || self.properties.values().chain(self.items.as_deref()).any(Self::has_rules)
            || matches!(&self.others, Others::Of(others) if others.has_rules())
    }

    /// Returns whether there is an embedded resource below this place.
    pub fn has_embedded(&self) -> bool {
        let has = |place: &Self| place.embedded || place.has_embedded();
        self.properties.values().chain(self.items.as_deref()).any(has)
            || matches!(&self.others, Others::Of(others) if has(others))
    }

    /// Whether a member is one of those that every object has.
    pub fn is_meta(&self, name: &str) -> bool {
        self.embedded && matches!(name, "apiVersion" | "kind" | "metadata")
    }
}

fn types(schema: &JSONSchemaProps) -> Vec<String> {
    if schema.x_kubernetes_int_or_string == Some(true) {
        return vec!["integer".to_owned(), "string".to_owned()];
    }
    schema.type_.iter().filter(|name| !name.is_empty()).cloned().collect()
}

impl Checks {
    fn new(schema: &JSONSchemaProps, path: &str) -> Result<Self, BadSchema> {
        let list = |schemas: &Option<Vec<JSONSchemaProps>>| {
            schemas.iter().flatten().map(|schema| Place::new(schema, path)).collect::<Result<Vec<_>, _>>()
        };
        let pattern = schema.pattern.as_deref().filter(|pattern| !pattern.is_empty());
        let pattern = pattern.map(Pattern::new).transpose().map_err(|error| BadSchema {
            path: path.to_owned(),
            why: format!("must be a valid regular expression, but isn't: {error}"),
        })?;
        let limit = |value: Option<f64>, exclusive: Option<bool>| {
            Some(Limit { value: value?, exclusive: exclusive == Some(true) })
        };
        Ok(Self {
            format: schema.format.clone().unwrap_or_default(),
            pattern,
            length: Range { min: schema.min_length, max: schema.max_length },
            items: Range { min: schema.min_items, max: schema.max_items },
            properties: Range { min: schema.min_properties, max: schema.max_properties },
            minimum: limit(schema.minimum, schema.exclusive_minimum),
            maximum: limit(schema.maximum, schema.exclusive_maximum),
            multiple_of: schema.multiple_of,
            allowed: schema.enum_.iter().flatten().map(|json| json.0.clone()).collect(),
            required: schema.required.clone().unwrap_or_default(),
            all_of: list(&schema.all_of)?,
            any_of: list(&schema.any_of)?,
            one_of: list(&schema.one_of)?,
            not: schema.not.as_ref().map(|schema| Place::new(schema, path).map(Box::new)).transpose()?,
        })
    }
}
