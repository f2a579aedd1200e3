//! Validates a CRD's schema: upstream's rules for structural schemas, and its restrictions on OpenAPI.

mod costs;
mod defaults;
mod lists;
mod nested;
mod rules;

use std::collections::BTreeMap;

use api::ErrorList;
use api::field::{Error, Path};
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};

use super::compiled::Subschema;
use crate::cel::string_formats;
use crate::re2::Pattern;
use costs::Costs;
use rules::EnclosingCollections;

const TYPES: &[&str] = &["array", "boolean", "integer", "number", "object", "string"];
const ITEMS_ARRAY_ERROR: &str = "items must be a schema object and not an array";
const STANDARD_FIELDS: &[&str] = &["metadata", "kind", "apiVersion"];

/// Returns all errors in the schema of one version.
pub fn validate(root: &JSONSchemaProps, path: &Path) -> ErrorList {
    let mut errs = ErrorList::new();
    if root.nullable == Some(true) {
        errs.push(Error::forbidden(&path.child("nullable"), "nullable cannot be true at the root"));
    }
    let mut walk = SchemaValidator::new(&mut errs, path);
    walk.subschema(root, path, Level::Root, EnclosingCollections::NONE, None);
    walk.costs.check_total(path, walk.errs);
    if errs.is_empty() {
        match Subschema::root(root, &mut Default::default()) {
            Ok(subschema) => defaults::check(&subschema, root, path, &[], &mut errs),
            Err(error) => errs.push(Error::invalid(path, "", &error.to_string())),
        }
    }
    errs
}

/// Returns the reasons why a stored schema is not structural. Only CRDs created as v1beta1 can have any.
///
/// Unlike [`validate`], this ignores rules, defaults and list types.
pub fn violations(root: &JSONSchemaProps, path: &Path) -> ErrorList {
    let mut errs = ErrorList::new();
    let mut walk = SchemaValidator { only_structure: true, ..SchemaValidator::new(&mut errs, path) };
    walk.subschema(root, path, Level::Root, EnclosingCollections::NONE, None);
    errs
}

/// Returns whether a schema uses defaults or `x-kubernetes-` extensions, which work only in a structural schema.
pub fn requires_structural_schema(schema: &JSONSchemaProps) -> bool {
    let flags = [
        schema.x_kubernetes_embedded_resource,
        schema.x_kubernetes_int_or_string,
        schema.x_kubernetes_preserve_unknown_fields,
    ];
    let mut members = schema.properties.iter().flat_map(|all| all.values()).chain(crate::json_schema::element(schema));
    flags.contains(&Some(true))
        || schema.default.is_some()
        || schema.x_kubernetes_list_type.is_some()
        || schema.x_kubernetes_list_map_keys.is_some()
        || schema.x_kubernetes_map_type.is_some()
        || schema.x_kubernetes_validations.is_some()
        || members.any(requires_structural_schema)
}

/// Returns the formats in a schema that are not validated.
pub fn unknown_formats(schema: &JSONSchemaProps) -> Vec<&str> {
    let of_type = schema.type_.as_deref().unwrap_or_default();
    let own = schema.format.as_deref().filter(|format| !string_formats::is_known(of_type, format));
    let members = schema.properties.iter().flat_map(|all| all.values()).chain(crate::json_schema::element(schema));
    let nested = [&schema.all_of, &schema.any_of, &schema.one_of].into_iter().flatten().flatten();
    own.into_iter().chain(members.chain(nested).chain(schema.not.as_deref()).flat_map(unknown_formats)).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

struct SchemaValidator<'a> {
    errs: &'a mut ErrorList,
    costs: Costs,
    root: &'a Path,
    /// The compiled size of each pattern, in bytes.
    patterns: BTreeMap<String, usize>,
    /// Skips the checks that are not about being structural.
    only_structure: bool,
}

impl<'a> SchemaValidator<'a> {
    fn new(errs: &'a mut ErrorList, root: &'a Path) -> Self {
        Self { errs, costs: Costs::default(), root, patterns: BTreeMap::new(), only_structure: false }
    }

    /// Validates one subschema. `no_defaults` is the reason why defaults are forbidden here, if they are.
    fn subschema(
        &mut self,
        schema: &JSONSchemaProps,
        path: &Path,
        level: Level,
        enclosing: EnclosingCollections<'_>,
        no_defaults: Option<&str>,
    ) {
        if self.only_structure {
            self.check_stored_pattern(schema, path);
        } else {
            self.reject_unsupported(schema, path, no_defaults);
        }
        self.check_type(schema, path, level);
        self.check_extensions(schema, path);
        nested::check(schema, path, level == Level::Root, self.errs);
        if !self.only_structure {
            lists::check(schema, path, self.errs);
            rules::check(schema, path, level == Level::Root, enclosing, &mut self.costs, self.errs);
        }
        match &schema.items {
            Some(JSONSchemaPropsOrArray::Schema(items)) => {
                self.subschema(
                    items,
                    &path.child("items"),
                    Level::Item,
                    enclosing.descend_into(schema, path),
                    no_defaults,
                );
            }
            Some(JSONSchemaPropsOrArray::Schemas(_)) => {
                self.errs.push(Error::forbidden(&path.child("items"), ITEMS_ARRAY_ERROR))
            }
            None if schema.type_.as_deref() == Some("array") => {
                self.errs.push(Error::required(&path.child("items"), "must be specified"));
            }
            None => {}
        }
        self.check_members(schema, path, level, enclosing, no_defaults);
    }

    fn check_members(
        &mut self,
        schema: &JSONSchemaProps,
        path: &Path,
        level: Level,
        enclosing: EnclosingCollections<'_>,
        no_defaults: Option<&str>,
    ) {
        let resource = level == Level::Root || schema.x_kubernetes_embedded_resource == Some(true);
        for (name, member) in schema.properties.iter().flatten() {
            let at = path.child("properties").key(name);
            let reason = format!("in top-level {name}");
            let of_root = (level == Level::Root && STANDARD_FIELDS.contains(&name.as_str())).then_some(reason.as_str());
            if resource && STANDARD_FIELDS.contains(&name.as_str()) {
                self.check_standard_field(name, member, &at, level);
            }
            self.subschema(member, &at, Level::Field, enclosing, no_defaults.or(of_root));
        }
        let others = path.child("additionalProperties");
        let Some(additional) = &schema.additional_properties else { return };
        if level == Level::Root {
            self.errs.push(Error::forbidden(&others, "must not be used at the root"));
        }
        if schema.x_kubernetes_embedded_resource == Some(true) {
            let why = "must not be used if x-kubernetes-embedded-resource is set";
            self.errs.push(Error::forbidden(&others, why));
        }
        self.check_properties_exclusive(schema, path);
        if let JSONSchemaPropsOrBool::Schema(values) = additional {
            self.subschema(values, &others, Level::Field, enclosing.descend_into(schema, path), no_defaults);
        }
    }

    fn check_properties_exclusive(&mut self, schema: &JSONSchemaProps, path: &Path) {
        let has_fields = schema.properties.as_ref().is_some_and(|properties| !properties.is_empty());
        if has_fields && !matches!(schema.additional_properties, None | Some(JSONSchemaPropsOrBool::Bool(true))) {
            let why = "additionalProperties and properties are mutual exclusive";
            self.errs.push(Error::forbidden(&path.child("additionalProperties"), why));
        }
    }

    /// Validates the schema of `apiVersion`, `kind` or `metadata`. At the root, a CRD may restrict only the name in the
    /// metadata.
    fn check_standard_field(&mut self, name: &str, schema: &JSONSchemaProps, path: &Path, level: Level) {
        let kind = schema.type_.clone().unwrap_or_default();
        if name != "metadata" {
            if kind != "string" {
                self.errs.push(Error::invalid(&path.child("type"), kind, "must be string"));
            }
            return;
        }
        if kind != "object" {
            self.errs.push(Error::invalid(&path.child("type"), kind, "must be object"));
        }
        if schema.x_kubernetes_embedded_resource == Some(true) {
            let at = path.child("x-kubernetes-embedded-resource");
            self.errs.push(Error::forbidden(&at, "must not be used inside of resource meta"));
        }
        let names = |name: &String| matches!(name.as_str(), "name" | "generateName");
        let has_only_names = schema.properties.iter().flatten().all(|(name, _)| names(name));
        let bare =
            JSONSchemaProps { type_: schema.type_.clone(), properties: schema.properties.clone(), ..<_>::default() };
        let description = schema.description.clone().filter(|text| !text.is_empty());
        let declared = JSONSchemaProps { description, ..schema.clone() };
        if level == Level::Root && !(has_only_names && declared == bare) {
            let why =
                "must not specify anything other than name and generateName, but metadata is implicitly specified";
            self.errs.push(Error::forbidden(path, why));
        }
    }

    /// Rejects the OpenAPI features that CRDs do not support.
    fn reject_unsupported(&mut self, schema: &JSONSchemaProps, path: &Path, no_defaults: Option<&str>) {
        let unsupported = [
            ("id", schema.id.is_some()),
            ("additionalItems", schema.additional_items.is_some()),
            ("patternProperties", schema.pattern_properties.as_ref().is_some_and(|p| !p.is_empty())),
            ("definitions", schema.definitions.as_ref().is_some_and(|d| !d.is_empty())),
            ("dependencies", schema.dependencies.is_some()),
            ("$ref", schema.ref_path.is_some()),
        ];
        for (name, _) in unsupported.iter().filter(|(_, used)| *used) {
            self.errs.push(Error::forbidden(&path.child(name), &format!("{name} is not supported")));
        }
        if schema.schema.is_some() {
            self.errs.push(Error::invalid(self.root, "", "OpenAPIV3Schema 'schema' is not supported"));
        }
        if schema.unique_items == Some(true) {
            let why = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            self.errs.push(Error::forbidden(&path.child("uniqueItems"), why));
        }
        if let Some(why) = no_defaults.filter(|_| schema.default.is_some()) {
            self.errs.push(Error::forbidden(&path.child("default"), &format!("must not be set {why}")));
        }
        schema.pattern.iter().for_each(|pattern| self.check_pattern(pattern, &path.child("pattern")));
        nested::alternatives(schema, path).into_iter().for_each(|(of, at)| self.allowed_throughout(of, &at));
    }

    fn allowed_throughout(&mut self, schema: &JSONSchemaProps, path: &Path) {
        self.reject_unsupported(schema, path, None);
        self.check_properties_exclusive(schema, path);
        for (name, member) in schema.properties.iter().flatten() {
            self.allowed_throughout(member, &path.child("properties").key(name));
        }
        match &schema.items {
            Some(JSONSchemaPropsOrArray::Schema(items)) => self.allowed_throughout(items, &path.child("items")),
            Some(JSONSchemaPropsOrArray::Schemas(_)) => {
                self.errs.push(Error::forbidden(&path.child("items"), ITEMS_ARRAY_ERROR))
            }
            None => {}
        }
    }

    /// A stored pattern only has to compile.
    fn check_stored_pattern(&mut self, schema: &JSONSchemaProps, path: &Path) {
        if let Some(pattern) = schema.pattern.as_ref().filter(|pattern| Pattern::new(pattern).is_err()) {
            self.check_pattern(pattern, &path.child("pattern"));
        }
    }

    fn check_pattern(&mut self, pattern: &str, path: &Path) {
        const MAX_BYTES: usize = 128 << 20;
        if !self.patterns.contains_key(pattern) && self.patterns.values().sum::<usize>() > MAX_BYTES {
            let why = "the patterns of this schema take more than 128 MiB when compiled";
            return self.errs.push(Error::forbidden(path, why));
        }
        match Pattern::check_dialect(pattern).and_then(|()| Pattern::new(pattern)) {
            Ok(compiled) => drop(self.patterns.insert(pattern.to_owned(), compiled.size_bytes())),
            Err(error) => {
                let why = format!("must be a valid regular expression, but isn't: {error}");
                self.errs.push(Error::invalid(path, pattern, &why));
            }
        }
    }

    fn check_type(&mut self, schema: &JSONSchemaProps, path: &Path, level: Level) {
        let at = path.child("type");
        let kind = schema.type_.as_deref().unwrap_or_default();
        let is = |flag: Option<bool>| flag == Some(true);
        if kind == "null" {
            let why = "type cannot be set to null, use nullable as an alternative";
            self.errs.push(Error::forbidden(&at, why));
        }
        if !kind.is_empty() && !TYPES.contains(&kind) {
            self.errs.push(Error::not_supported(&at, kind, TYPES));
        }
        let free = is(schema.x_kubernetes_int_or_string) || is(schema.x_kubernetes_preserve_unknown_fields);
        if is(schema.x_kubernetes_embedded_resource) && kind != "object" {
            let why = "must be object if x-kubernetes-embedded-resource is true";
            self.errs.push(if kind.is_empty() { Error::required(&at, why) } else { Error::invalid(&at, kind, why) });
        } else if kind.is_empty() && !free {
            let why = match level {
                Level::Root => "must not be empty at the root",
                Level::Item => "must not be empty for specified array items",
                Level::Field => "must not be empty for specified object fields",
            };
            self.errs.push(Error::required(&at, why));
        }
        if level == Level::Root && !kind.is_empty() && kind != "object" {
            self.errs.push(Error::invalid(&at, kind, "must be object at the root"));
        }
    }

    fn check_extensions(&mut self, schema: &JSONSchemaProps, path: &Path) {
        let is = |flag: Option<bool>| flag == Some(true);
        let preserve = path.child("x-kubernetes-preserve-unknown-fields");
        if schema.x_kubernetes_preserve_unknown_fields == Some(false) {
            self.errs.push(Error::invalid(&preserve, false, "must be true or undefined"));
        }
        if is(schema.x_kubernetes_int_or_string) {
            let why = "must be false if x-kubernetes-int-or-string is true";
            if is(schema.x_kubernetes_preserve_unknown_fields) {
                self.errs.push(Error::invalid(&preserve, true, why));
            }
            if is(schema.x_kubernetes_embedded_resource) {
                self.errs.push(Error::invalid(&path.child("x-kubernetes-embedded-resource"), true, why));
            }
        }
        let bare = !is(schema.x_kubernetes_preserve_unknown_fields)
            && schema.properties.as_ref().is_none_or(|properties| properties.is_empty());
        if is(schema.x_kubernetes_embedded_resource) && bare {
            let why = "must not be empty if x-kubernetes-embedded-resource is true without \
                       x-kubernetes-preserve-unknown-fields";
            self.errs.push(Error::required(&path.child("properties"), why));
        }
    }
}
