//! The compiled form of a CRD's schema, with its patterns, limits and CEL rules ready for use.

use std::collections::BTreeMap;
use std::sync::Arc;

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
use crate::schema_cache::SchemaCache;

/// The compiled schema of one field, list item or map value.
#[derive(Debug, Default)]
pub(super) struct Subschema {
    /// The allowed types. Empty allows any.
    pub types: Arc<[String]>,
    pub nullable: bool,
    /// Whether `x-kubernetes-preserve-unknown-fields` is set.
    pub preserves: bool,
    /// Whether `x-kubernetes-embedded-resource` is set. It is also true at the root.
    pub embedded: bool,
    pub default: Option<Box<DefaultValue>>,
    pub properties: Properties,
    pub others: AdditionalProperties,
    pub items: Option<Box<Subschema>>,
    pub list: ListSemantics,
    pub checks: Arc<ValueConstraints>,
    pub rules: Box<[Rule]>,
}

/// The named members of an object, sorted by name. A `BTreeMap` would allocate room for eleven.
#[derive(Clone, Debug, Default)]
pub(super) struct Properties(Arc<[(String, Subschema)]>);

impl Properties {
    fn new<'a>(schema: &'a JSONSchemaProps, path: &str, compiler: &mut Compiler<'a, '_>) -> Result<Self, BadSchema> {
        let Some(members) = &schema.properties else { return Ok(Self::default()) };
        if let Some(known) = compiler.repeats.get(members) {
            return Ok(known);
        }
        let mut subschemas = Vec::with_capacity(members.len());
        for (name, schema) in members {
            subschemas.push((name.clone(), Subschema::new(schema, &join(path, name), compiler)?));
        }
        let properties = Self(subschemas.into());
        compiler.repeats.insert(members, &properties);
        Ok(properties)
    }

    pub fn get(&self, name: &str) -> Option<&Subschema> {
        self.0.binary_search_by(|(known, _)| known.as_str().cmp(name)).ok().map(|at| &self.0[at].1)
    }

    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &(String, Subschema)> {
        self.0.iter()
    }

    pub fn values(&self) -> impl Iterator<Item = &Subschema> {
        self.0.iter().map(|(_, subschema)| subschema)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct SharedSchemaParts {
    types: BTreeMap<Vec<String>, Arc<[String]>>,
    patterns: BTreeMap<String, Pattern>,
    no_checks: Arc<ValueConstraints>,
}

impl SharedSchemaParts {
    fn types(&mut self, schema: &JSONSchemaProps) -> Arc<[String]> {
        self.types.entry(types(schema)).or_insert_with_key(|types| types[..].into()).clone()
    }

    fn pattern(&mut self, written: &str) -> Result<Pattern, regex::Error> {
        if let Some(pattern) = self.patterns.get(written) {
            return Ok(pattern.clone());
        }
        let pattern = Pattern::new(written)?;
        self.patterns.insert(written.to_owned(), pattern.clone());
        Ok(pattern)
    }

    fn checks(&self, checks: ValueConstraints) -> Arc<ValueConstraints> {
        if checks.is_empty() { self.no_checks.clone() } else { Arc::new(checks) }
    }
}

/// The state of compiling one schema.
struct Compiler<'a, 's> {
    shared: &'s mut SharedSchemaParts,
    repeats: SchemaCache<'a, Properties>,
}

#[derive(Debug, Default)]
pub(super) enum AdditionalProperties {
    #[default]
    Unspecified,
    Any,
    /// Other fields are rejected instead of pruned.
    Forbidden,
    Of(Box<Subschema>),
}

/// `x-kubernetes-list-type`, with the keys of a map.
#[derive(Debug, Default)]
pub(super) enum ListSemantics {
    #[default]
    Atomic,
    Set,
    Map(ListKeys),
}

#[derive(Debug, Default)]
pub(super) struct ValueConstraints {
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
    pub all_of: Vec<Subschema>,
    pub any_of: Vec<Subschema>,
    pub one_of: Vec<Subschema>,
    pub not: Option<Box<Subschema>>,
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

impl Subschema {
    /// Compiles the schema of a whole resource. It compiles only the patterns that `shared` lacks, and adds them.
    pub fn root(schema: &JSONSchemaProps, shared: &mut SharedSchemaParts) -> Result<Self, BadSchema> {
        Ok(Self { embedded: true, ..Self::new(schema, "", &mut Compiler { shared, repeats: SchemaCache::default() })? })
    }

    fn new<'a>(schema: &'a JSONSchemaProps, path: &str, compiler: &mut Compiler<'a, '_>) -> Result<Self, BadSchema> {
        let others = match &schema.additional_properties {
            Some(JSONSchemaPropsOrBool::Schema(schema)) => {
                AdditionalProperties::Of(Box::new(Self::new(schema, &join(path, "*"), compiler)?))
            }
            Some(JSONSchemaPropsOrBool::Bool(true)) => AdditionalProperties::Any,
            Some(JSONSchemaPropsOrBool::Bool(false)) => AdditionalProperties::Forbidden,
            None => AdditionalProperties::Unspecified,
        };
        let items = match &schema.items {
            Some(JSONSchemaPropsOrArray::Schema(schema)) => {
                Some(Box::new(Self::new(schema, &format!("{path}[*]"), compiler)?))
            }
            Some(JSONSchemaPropsOrArray::Schemas(_)) | None => None,
        };
        let properties = Properties::new(schema, path, compiler)?;
        let checks = ValueConstraints::new(schema, path, compiler)?;
        let is = |flag: Option<bool>| flag == Some(true);
        Ok(Self {
            types: compiler.shared.types(schema),
            nullable: is(schema.nullable),
            preserves: is(schema.x_kubernetes_preserve_unknown_fields),
            embedded: is(schema.x_kubernetes_embedded_resource),
            default: schema.default.as_ref().map(|json| Box::new(DefaultValue::new(&json.0))),
            properties,
            others,
            items,
            list: match schema.x_kubernetes_list_type.as_deref() {
                Some("set") => ListSemantics::Set,
                Some("map") => ListSemantics::Map(schema.x_kubernetes_list_map_keys.clone().unwrap_or_default().into()),
                _ => ListSemantics::Atomic,
            },
            checks: compiler.shared.checks(checks),
            rules: schema.x_kubernetes_validations.iter().flatten().map(Rule::new).collect(),
        })
    }

    /// Returns the schema of a member of an object.
    pub fn member(&self, name: &str) -> Option<&Self> {
        self.properties.get(name).or(match &self.others {
            AdditionalProperties::Of(others) => Some(others),
            AdditionalProperties::Unspecified | AdditionalProperties::Any | AdditionalProperties::Forbidden => None,
        })
    }

    /// Returns the path of a member: `.name` for a field, and `[name]` for a map key.
    pub fn path_of(&self, name: &str, path: &Path) -> Path {
        if matches!(self.others, AdditionalProperties::Of(_)) { path.key(name) } else { path.child(name) }
    }

    /// Returns whether this schema or a descendant has CEL rules.
    pub fn has_rules(&self) -> bool {
        !self.rules.is_empty()
            || self.properties.values().chain(self.items.as_deref()).any(Self::has_rules)
            || matches!(&self.others, AdditionalProperties::Of(others) if others.has_rules())
    }

    /// Returns whether a descendant is an embedded resource.
    pub fn has_embedded(&self) -> bool {
        let has = |subschema: &Self| subschema.embedded || subschema.has_embedded();
        self.properties.values().chain(self.items.as_deref()).any(has)
            || matches!(&self.others, AdditionalProperties::Of(others) if has(others))
    }

    /// Returns whether a member is the `apiVersion`, `kind` or `metadata` of a resource.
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

impl ValueConstraints {
    fn is_empty(&self) -> bool {
        // The pattern names every field, so that the compiler reports a new check that is left out here.
        let Self {
            format,
            pattern,
            length,
            items,
            properties,
            minimum,
            maximum,
            multiple_of,
            allowed,
            required,
            all_of,
            any_of,
            one_of,
            not,
        } = self;
        format.is_empty()
            && pattern.is_none()
            && [length, items, properties].iter().all(|range| range.min.is_none() && range.max.is_none())
            && minimum.is_none()
            && maximum.is_none()
            && multiple_of.is_none()
            && allowed.is_empty()
            && required.is_empty()
            && [all_of, any_of, one_of].iter().all(|subschemas| subschemas.is_empty())
            && not.is_none()
    }

    fn new<'a>(schema: &'a JSONSchemaProps, path: &str, compiler: &mut Compiler<'a, '_>) -> Result<Self, BadSchema> {
        let pattern = schema.pattern.as_deref().filter(|pattern| !pattern.is_empty());
        let pattern = pattern.map(|written| compiler.shared.pattern(written)).transpose().map_err(|error| {
            BadSchema { path: path.to_owned(), why: format!("must be a valid regular expression, but isn't: {error}") }
        })?;
        let mut list = |schemas: &'a Option<Vec<JSONSchemaProps>>| {
            schemas.iter().flatten().map(|schema| Subschema::new(schema, path, compiler)).collect::<Result<Vec<_>, _>>()
        };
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
            not: schema.not.as_ref().map(|schema| Subschema::new(schema, path, compiler).map(Box::new)).transpose()?,
        })
    }
}
