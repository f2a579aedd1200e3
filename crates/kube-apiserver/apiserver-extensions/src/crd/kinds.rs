//! Builds the kinds of a CRD, and their rows in the resource table.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::jsonpath::{BadPath, JsonPath};
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, CustomResourceDefinitionVersion, CustomResourceValidation, JSONSchemaProps,
    JSONSchemaPropsOrArray, JSONSchemaPropsOrBool, SelectableField,
};
use api::names::NameRule;
use api::printers::custom::printer_of;
use api::table::{CrdVersion as Said, FieldGetter, Resource, ScalePaths, Scope, Sub, Text, Verbs};
use apiserver_model::catalog::Kind;
use apiserver_model::catalog::converter::Converter;
use apiserver_model::catalog::packed_schema::PackedSchema;
use schema::custom::BadSchema;
use schema::{Custom, Gvk};

/// The kinds that a CRD defines, one per version.
pub struct CrdKinds {
    /// The storage version, whether or not it is served.
    pub stored: Arc<Kind>,
    pub served: Vec<Arc<Kind>>,
    /// Webhooks, policies and `managedFields` may still refer to these versions.
    pub unserved: Vec<Arc<Kind>>,
    /// The errors of unserved versions whose schemas could not be compiled.
    pub version_errors: Vec<CrdError>,
}

#[derive(Debug, thiserror::Error)]
pub enum CrdError {
    #[error("no version is marked as storage version")]
    NoStorage,
    #[error("invalid schema in version {version}: {error}")]
    Schema { version: String, error: BadSchema },
    #[error("invalid JSONPath in version {version}: {error}")]
    Path { version: String, error: BadPath },
    #[error("invalid conversion webhook: {0}")]
    Conversion(String),
}

impl CrdKinds {
    /// Compiles all schemas at once. Tests compare [`Self::with_lazy_schemas`] with it.
    #[cfg(test)]
    pub fn new(definition: &CustomResourceDefinition) -> Result<Self, CrdError> {
        Self::build(definition, &|version, stored_as, converter| {
            compiled_kind(definition, version, stored_as, converter)
        })
    }

    /// Builds the kinds, keeping their schemas compressed until they are used. The rows hold none.
    pub(crate) fn with_lazy_schemas(definition: &CustomResourceDefinition) -> Result<Self, CrdError> {
        Self::build(definition, &|version, stored_as, converter| match schema_of(version) {
            Some(schema) => lazy_schema_kind(definition, version, PackedSchema::new(schema), stored_as, converter),
            None => compiled_kind(definition, version, stored_as, converter),
        })
    }

    /// Like [`Self::with_lazy_schemas`], but takes the schemas from the CRD's `json`, without decoding or checking them.
    pub(crate) fn with_unchecked_schemas(summary: &CustomResourceDefinition, json: &[u8]) -> Result<Self, CrdError> {
        let schemas = super::summaries::schemas(json);
        let by_name = BTreeMap::from_iter(summary.spec.versions.iter().map(|version| &version.name).zip(schemas));
        Self::build(summary, &|version, stored_as, converter| match by_name.get(&version.name) {
            Some(Some(json)) => lazy_schema_kind(summary, version, PackedSchema::from_json(json), stored_as, converter),
            _ => compiled_kind(summary, version, stored_as, converter),
        })
    }

    fn build(definition: &CustomResourceDefinition, kind: MakeKind<'_>) -> Result<Self, CrdError> {
        let versions = &definition.spec.versions;
        let storage = versions.iter().find(|version| version.storage).ok_or(CrdError::NoStorage)?;
        let converter = Converter::of(definition).map_err(CrdError::Conversion)?.map(Arc::new);
        let stored = Arc::new(kind(storage, None, converter.clone())?);
        let made = |version: &CustomResourceDefinitionVersion| {
            if version.storage {
                return Ok(stored.clone());
            }
            kind(version, Some(stored.clone()), converter.clone()).map(Arc::new)
        };
        let served: Vec<_> = versions.iter().filter(|version| version.served).map(made).collect::<Result<_, _>>()?;
        let (mut unserved, mut version_errors) = (Vec::new(), Vec::new());
        for version in versions.iter().filter(|version| !version.served) {
            unserved.push(made(version).or_else(|fault| {
                version_errors.push(fault);
                made(&without_schema(version))
            })?);
        }
        Kind::link_versions(&[&served[..], &unserved].concat());
        Ok(Self { stored, served, unserved, version_errors })
    }
}

/// Stands in for an unserved version that cannot be compiled. Without it the admission rules that name only this version
/// would match nothing; with it they are shown all fields.
fn without_schema(version: &CustomResourceDefinitionVersion) -> CustomResourceDefinitionVersion {
    let anything = JSONSchemaProps { x_kubernetes_preserve_unknown_fields: Some(true), ..Default::default() };
    let schema = Some(CustomResourceValidation { open_api_v3_schema: Some(anything) });
    CustomResourceDefinitionVersion { name: version.name.clone(), schema, ..Default::default() }
}

/// Makes one version. The second argument is the storage version, if that is another.
type MakeKind<'a> =
    &'a dyn Fn(&CustomResourceDefinitionVersion, Option<Arc<Kind>>, Option<Arc<Converter>>) -> Result<Kind, CrdError>;

fn schema_of(version: &CustomResourceDefinitionVersion) -> Option<&JSONSchemaProps> {
    version.schema.as_ref()?.open_api_v3_schema.as_ref()
}

/// Checks the schema only if `version` has it too.
fn lazy_schema_kind(
    definition: &CustomResourceDefinition,
    version: &CustomResourceDefinitionVersion,
    packed: PackedSchema,
    stored_as: Option<Arc<Kind>>,
    converter: Option<Arc<Converter>>,
) -> Result<Kind, CrdError> {
    let spec = &definition.spec;
    let (source, preserves) = (packed.clone(), spec.preserve_unknown_fields == Some(true));
    let load = move || {
        let mut schema = source.unpack()?;
        if preserves {
            disable_pruning(&mut schema);
        }
        Ok(schema)
    };
    let gvk = Gvk::new(&spec.group, &version.name, &spec.names.kind);
    let custom = Custom::new_lazy(gvk, schema_of(version), load)
        .map_err(|error| CrdError::Schema { version: version.name.clone(), error })?;
    let row =
        row(definition, version, None).map_err(|error| CrdError::Path { version: version.name.clone(), error })?;
    Ok(Kind::custom(row, Arc::new(custom), stored_as, converter).with_schema(packed))
}

fn compiled_kind(
    definition: &CustomResourceDefinition,
    version: &CustomResourceDefinitionVersion,
    stored_as: Option<Arc<Kind>>,
    converter: Option<Arc<Converter>>,
) -> Result<Kind, CrdError> {
    let spec = &definition.spec;
    let schema = schema_of(version);
    let mut unpruned = (spec.preserve_unknown_fields == Some(true)).then(|| schema.cloned().unwrap_or_default());
    unpruned.iter_mut().for_each(disable_pruning);
    let custom = Custom::new(Gvk::new(&spec.group, &version.name, &spec.names.kind), unpruned.as_ref().or(schema))
        .map_err(|error| CrdError::Schema { version: version.name.clone(), error })?;
    let row =
        row(definition, version, schema).map_err(|error| CrdError::Path { version: version.name.clone(), error })?;
    Ok(Kind::custom(row, Arc::new(custom), stored_as, converter))
}

/// Turns off pruning in a schema. CRDs created as v1beta1 do not prune by default and need no schema, and old clusters
/// still have them.
fn disable_pruning(schema: &mut JSONSchemaProps) {
    schema.x_kubernetes_preserve_unknown_fields = Some(true);
    schema.properties.iter_mut().flat_map(|all| all.values_mut()).for_each(disable_pruning);
    if let Some(JSONSchemaPropsOrArray::Schema(items)) = &mut schema.items {
        disable_pruning(items);
    }
    if let Some(JSONSchemaPropsOrBool::Schema(values)) = &mut schema.additional_properties {
        disable_pruning(values);
    }
}

fn row(
    definition: &CustomResourceDefinition,
    version: &CustomResourceDefinitionVersion,
    schema: Option<&JSONSchemaProps>,
) -> Result<Resource, BadPath> {
    let accepted = definition.status.as_ref().and_then(|status| status.accepted_names.as_ref());
    let (spec, names) = (&definition.spec, accepted.unwrap_or(&definition.spec.names));
    let texts = |list: &Option<Vec<String>>| list.iter().flatten().map(|text| text.clone().into()).collect();
    let subresources = version.subresources.as_ref();
    let scale = subresources.and_then(|sub| sub.scale.as_ref());
    let scale = scale.map(|scale| {
        let selector = scale.label_selector_path.as_deref().filter(|path| !path.is_empty());
        Ok(ScalePaths {
            spec: scale.spec_replicas_path.parse()?,
            status: scale.status_replicas_path.parse()?,
            selector: selector.map(str::parse).transpose()?,
        })
    });
    let scale = scale.transpose()?;
    let has_status = subresources.is_some_and(|sub| sub.status.is_some());
    let subs = [has_status.then_some(Sub::Status), scale.is_some().then_some(Sub::Scale)];
    let list_kind: Text = names.list_kind.clone().unwrap_or_else(|| format!("{}List", names.kind)).into();
    Ok(Resource {
        group: spec.group.clone().into(),
        version: version.name.clone().into(),
        // Take these from the spec, where they are immutable. A forged status must not give access to another CRD's
        // objects.
        kind: spec.names.kind.clone().into(),
        plural: spec.names.plural.clone().into(),
        singular: names.singular.clone().unwrap_or_else(|| names.kind.to_lowercase()).into(),
        short_names: texts(&names.short_names),
        categories: texts(&names.categories),
        scope: if spec.scope == "Namespaced" { Scope::Namespaced } else { Scope::Cluster },
        name_rule: NameRule::Subdomain,
        verbs: Verbs::Stored,
        delete_collection: true,
        subresources: subs.into_iter().flatten().collect(),
        selectable: selectable_fields(definition)?,
        printer: Some(printer_of(version.additional_printer_columns.as_deref().unwrap_or_default())),
        deprecated: deprecated(definition, version),
        conversion: None,
        custom: Some(Arc::new(Said {
            list_kind,
            schema: schema.map(|schema| PackedSchema::new(schema).value()),
            scale,
            selectable: version.selectable_fields.iter().flatten().map(field_name).collect(),
        })),
    })
}

/// Returns the selectable fields of all versions in one order, because they are read from objects in the storage
/// version.
fn selectable_fields(definition: &CustomResourceDefinition) -> Result<Vec<(Text, FieldGetter)>, BadPath> {
    let mut found: Vec<(Text, FieldGetter)> = Vec::new();
    let mut seen = BTreeSet::new();
    for field in definition.spec.versions.iter().flat_map(|version| version.selectable_fields.iter().flatten()) {
        let name = field_name(field);
        if seen.insert(name.clone()) {
            let path: JsonPath = field.json_path.parse()?;
            found.push((name, FieldGetter::Path(path)));
        }
    }
    Ok(found)
}

fn field_name(field: &SelectableField) -> Text {
    field.json_path.trim_start_matches('.').to_owned().into()
}

fn deprecated(definition: &CustomResourceDefinition, version: &CustomResourceDefinitionVersion) -> Option<Text> {
    let (group, kind) = (&definition.spec.group, &definition.spec.names.kind);
    let current = definition.spec.versions.iter().filter(|other| other.served && other.deprecated != Some(true));
    let newest = current
        .map(|other| &other.name)
        .max_by_key(|name| version_rank(name))
        .filter(|name| version_rank(name) > version_rank(&version.name));
    let advice = newest.map(|name| format!("; use {group}/{name} {kind}")).unwrap_or_default();
    let usual = || format!("{group}/{} {kind} is deprecated{advice}", version.name);
    let warning = version.deprecation_warning.clone();
    (version.deprecated == Some(true)).then(|| warning.unwrap_or_else(usual).into())
}

/// The discovery order: groups by name, and within a group the newest stable version, then beta, alpha and unnumbered
/// ones.
pub fn discovery_sort_key(row: &Resource) -> (Text, Reverse<(u8, u64, u64)>, Text, Text) {
    (row.group.clone(), Reverse(version_rank(&row.version)), row.version.clone(), row.plural.clone())
}

/// Returns a version's stability and its numbers, for sorting.
pub fn version_rank(version: &str) -> (u8, u64, u64) {
    let parsed = || {
        let rest = version.strip_prefix('v')?;
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let major: u64 = rest[..digits].parse().ok()?;
        match &rest[digits..] {
            "" => Some((3, major, 0)),
            rest => {
                let (stage, minor) = match (rest.strip_prefix("beta"), rest.strip_prefix("alpha")) {
                    (Some(minor), _) => (2, minor),
                    (_, Some(minor)) => (1, minor),
                    _ => return None,
                };
                Some((stage, major, minor.parse().ok()?))
            }
        }
    };
    parsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn versions_by_their_maturity() {
        let mut versions = ["foo1", "v1alpha1", "v10", "v2beta2", "v2", "v11beta2", "v1", "v2beta10", "v10beta"];
        versions.sort_by_key(|version| (Reverse(version_rank(version)), *version));
        assert_eq!(versions, ["v10", "v2", "v1", "v11beta2", "v2beta10", "v2beta2", "v1alpha1", "foo1", "v10beta"]);
    }

    #[test]
    fn admission_finds_an_unserved_version_that_does_not_compile() {
        let version = |name: &str, served: bool, pattern: &str| {
            let schema = json!({"type": "object", "properties": {"a": {"type": "string", "pattern": pattern}}});
            json!({"name": name, "served": served, "storage": served, "schema": {"openAPIV3Schema": schema}})
        };
        let versions = [version("v1", false, "("), version("v2", true, "")];
        let spec = json!({"group": "a.io", "names": {"plural": "xs", "kind": "X"}, "versions": versions});
        let definition = serde_json::from_value(json!({"spec": spec})).expect("a definition");
        let defined = CrdKinds::with_lazy_schemas(&definition).expect("v2 can be served");
        assert!(matches!(&defined.version_errors[..], [CrdError::Schema { version, .. }] if version == "v1"));
        let catalog = Catalog::builtin().with(&defined.served, &defined.unserved);
        let shown = catalog.versions(&defined.stored)[0].served(json!({"a": "b"}));
        assert_eq!(shown, json!({"apiVersion": "a.io/v1", "kind": "X", "a": "b"}));
    }

    #[test]
    fn an_object_has_the_defaults_of_the_version_that_it_is_stored_in() {
        let version = |name: &str, storage: bool| {
            let schema = json!({"type": "object", "properties": {"a": {"type": "string", "default": name}}});
            json!({"name": name, "served": true, "storage": storage, "deprecated": !storage, "schema": {"openAPIV3Schema": schema}})
        };
        let names = |short: &str| json!({"plural": short, "kind": "X", "shortNames": [short]});
        let spec =
            json!({"group": "a.io", "names": names("taken"), "versions": [version("v1", false), version("v2", true)]});
        let definition = json!({"spec": spec, "status": {"acceptedNames": names("x")}});
        let defined =
            CrdKinds::with_lazy_schemas(&serde_json::from_value(definition).expect("a definition")).expect("usable");
        assert_eq!(
            defined.stored.apply_current_schema(&json!({"apiVersion": "a.io/v1"})).expect("it changes")["a"],
            "v1"
        );
        assert_eq!(defined.stored.row.plural, "taken");
        assert_eq!(defined.stored.row.short_names, ["x"]);
        assert_eq!(defined.served[0].row.deprecated.as_deref(), Some("a.io/v1 X is deprecated; use a.io/v2 X"));
    }

    #[test]
    fn a_definition_from_before_pruning_keeps_all_fields() {
        let schema = json!({"properties": {"a": {"items": {"additionalProperties": {"type": "object"}}}}});
        for schema in [json!(null), json!({"openAPIV3Schema": schema})] {
            let spec = json!({"group": "a.io", "names": {"plural": "xs", "kind": "X"}, "preserveUnknownFields": true,
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]});
            let definition = serde_json::from_value(json!({"spec": spec})).expect("a definition");
            let stored = json!({"apiVersion": "a.io/v1", "kind": "X", "a": [{"b": {"c": 1}}], "d": 2});
            for build in [CrdKinds::new, CrdKinds::with_lazy_schemas] {
                assert_eq!(build(&definition).expect("usable").stored.apply_current_schema(&stored), None);
            }
        }
    }

    #[test]
    fn many_selectable_fields_are_listed_once_in_order() {
        let fields = (0..50_000).map(|n| SelectableField { json_path: format!(".f{n}") }).collect();
        let version = CustomResourceDefinitionVersion { selectable_fields: Some(fields), ..Default::default() };
        let mut definition = CustomResourceDefinition::default();
        definition.spec.versions = vec![version; 2];
        let found = selectable_fields(&definition).expect("valid paths");
        assert_eq!((found.len(), &*found[2].0), (50_000, "f2"));
    }

    #[test]
    fn an_unchecked_schema_that_is_invalid_keeps_objects_readable_and_refuses_writes() {
        for (pattern, expected) in [(json!("b"), "should match"), (json!("("), "is invalid"), (json!(1), "is invalid")]
        {
            let schema = json!({"type": "object", "properties": {"a": {"type": "string", "pattern": pattern}}});
            let mut version = json!({"name": "v1", "served": true, "storage": true});
            let crd = |version: &Value| json!({"spec": {"group": "a.io", "names": {"plural": "xs", "kind": "X"}, "versions": [version]}});
            let summary = serde_json::from_value(crd(&version)).expect("a definition");
            version["schema"] = json!({"openAPIV3Schema": schema});
            let kinds =
                CrdKinds::with_unchecked_schemas(&summary, crd(&version).to_string().as_bytes()).expect("served");
            let object = json!({"apiVersion": "a.io/v1", "kind": "X", "a": "c"});
            assert_eq!(kinds.stored.apply_current_schema(&object), None);
            let errors = kinds.stored.custom.as_ref().expect("a schema").validate(&object, None).to_string();
            assert!(errors.contains(expected), "{errors}");
        }
    }
}
