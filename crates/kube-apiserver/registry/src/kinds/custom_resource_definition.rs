//! CustomResourceDefinition.

use std::collections::BTreeSet;

use k8s_openapi::ByteString;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceConversion, CustomResourceDefinition, CustomResourceDefinitionNames, CustomResourceDefinitionStatus,
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};
use schema::custom::structural;
use x509_parser::pem::Pem;

use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, crd, immutable, spec, status, text};

const ESTABLISHED: &str = "Established";

/// Returns the `caBundle` of the conversion webhook if it contains no certificate. Manifests often have a placeholder
/// there, which another tool replaces.
pub fn placeholder_ca_bundle(definition: &CustomResourceDefinition) -> Option<&ByteString> {
    let webhook = definition.spec.conversion.as_ref()?.webhook.as_ref()?;
    let bundle = webhook.client_config.as_ref()?.ca_bundle.as_ref().filter(|bundle| !bundle.0.is_empty())?;
    let is_usable = Pem::iter_from_buffer(&bundle.0).map_while(Result::ok).any(|block| block.parse_x509().is_ok());
    (!is_usable).then_some(bundle)
}

pub struct Rules;

impl Strategy for Rules {
    type Object = CustomResourceDefinition;
    const HAS_FLOAT_FIELDS: bool = true;
    const PREPARE_KEEPS_SPEC: bool = true;
    const HAS_GENERATION: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut CustomResourceDefinition) {
        object.status.get_or_insert_default().accepted_names.get_or_insert_default();
        let spec = &mut object.spec;
        default_names(&mut spec.names);
        spec.versions
            .iter_mut()
            .filter_map(|version| version.schema.as_mut()?.open_api_v3_schema.as_mut())
            .for_each(drop_zero_values);
        let none = CustomResourceConversion { strategy: "None".to_owned(), webhook: None };
        spec.conversion.get_or_insert(none).webhook.take_if(|webhook| *webhook == Default::default());
        for webhook in spec.conversion.iter_mut().filter_map(|conversion| conversion.webhook.as_mut()) {
            let service = webhook.client_config.as_mut().and_then(|config| config.service.as_mut());
            service.into_iter().for_each(|service| fill(&mut service.port, 443));
        }
    }

    fn prepare_create(&self, object: &mut CustomResourceDefinition, _ctx: &Context) {
        // Go always writes `acceptedNames`. Set them here, because adding them during encoding forces another decoding.
        object.status =
            Some(CustomResourceDefinitionStatus { accepted_names: Some(Default::default()), ..Default::default() });
        record_storage_version(object);
    }

    fn prepare_update(&self, new: &mut CustomResourceDefinition, old: &CustomResourceDefinition, ctx: &Context) {
        if ctx.status {
            new.spec.clone_from(&old.spec);
            super::keep_metadata(&mut new.metadata, &old.metadata, ctx);
            if new.status.as_ref().and_then(|status| status.stored_versions.as_ref()).is_none_or(Vec::is_empty) {
                record_storage_version(new);
            }
            return;
        }
        new.status.clone_from(&old.status);
        record_storage_version(new);
    }

    fn validate_create(&self, object: &CustomResourceDefinition, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        crd::names::validate_object_name(object, &mut errs);
        crd::validate_approval(object, &mut errs);
        crd::validate_spec(&object.spec, &mut errs);
        crd::validate_stored_versions(object, &mut errs);
        errs
    }

    fn validate_update(
        &self,
        new: &CustomResourceDefinition,
        old: &CustomResourceDefinition,
        ctx: &Context,
    ) -> ErrorList {
        let mut errs = ErrorList::new();
        if let Some(names) = new.status.as_ref().and_then(|status| status.accepted_names.as_ref()) {
            crd::names::validate_optional_names(names, &status().child("acceptedNames"), &mut errs);
        }
        if ctx.status {
            return errs;
        }
        // An unchanged spec is not validated again, so newer rules do not reject it.
        if new.spec != old.spec {
            errs.extend(crd::changed_spec(&new.spec, &old.spec));
        }
        crd::validate_approval(new, &mut errs);
        crd::validate_stored_versions(new, &mut errs);
        if is_established(old) {
            if let Some(bundle) = placeholder_ca_bundle(new).filter(|_| placeholder_ca_bundle(old).is_none()) {
                let path = spec().child("conversion").child("webhookClientConfig").child("caBundle");
                let why = "unable to load root certificates: unable to parse bytes as PEM block";
                errs.push(Error::invalid(&path, serde_json::json!(bundle), why));
            }
            immutable(&new.spec.scope, &old.spec.scope, &spec().child("scope"), &mut errs);
            immutable(&new.spec.names.kind, &old.spec.names.kind, &spec().child("names").child("kind"), &mut errs);
        }
        immutable(&new.spec.group, &old.spec.group, &spec().child("group"), &mut errs);
        immutable(&new.spec.names.plural, &old.spec.names.plural, &spec().child("names").child("plural"), &mut errs);
        errs
    }

    fn warnings(&self, object: &CustomResourceDefinition) -> Vec<String> {
        let schemas =
            object.spec.versions.iter().filter_map(|version| version.schema.as_ref()?.open_api_v3_schema.as_ref());
        let formats: BTreeSet<_> = schemas.flat_map(structural::unknown_formats).collect();
        formats.iter().map(|format| format!("unrecognized format {format:?}")).collect()
    }
}

fn default_names(names: &mut CustomResourceDefinitionNames) {
    if text(&names.singular).is_empty() {
        names.singular = Some(names.kind.to_lowercase());
    }
    if text(&names.list_kind).is_empty() && !names.kind.is_empty() {
        names.list_kind = Some(format!("{}List", names.kind));
    }
}

/// Adds the storage version to `storedVersions`. It stays listed until a client has migrated the objects and removed
/// it.
fn record_storage_version(object: &mut CustomResourceDefinition) {
    let Some(storage) = object.spec.versions.iter().find(|version| version.storage) else { return };
    let status = object.status.get_or_insert_with(CustomResourceDefinitionStatus::default);
    let stored = status.stored_versions.get_or_insert_default();
    if !stored.contains(&storage.name) {
        stored.push(storage.name.clone());
    }
}

fn is_established(object: &CustomResourceDefinition) -> bool {
    let conditions = object.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().any(|condition| condition.type_ == ESTABLISHED && condition.status == "True")
}

/// Drops the zero values that Go omits. Decoding drops them too, except under `items` and `additionalProperties`, which
/// have no schema.
fn drop_zero_values(of: &mut JSONSchemaProps) {
    for text in [&mut of.description, &mut of.title, &mut of.type_, &mut of.format, &mut of.pattern] {
        text.take_if(|text| text.is_empty());
    }
    for flag in [&mut of.nullable, &mut of.unique_items, &mut of.exclusive_minimum, &mut of.exclusive_maximum] {
        flag.take_if(|flag| !*flag);
    }
    of.x_kubernetes_embedded_resource.take_if(|flag| !*flag);
    of.x_kubernetes_int_or_string.take_if(|flag| !*flag);
    of.x_kubernetes_list_map_keys.take_if(|all| all.is_empty());
    of.x_kubernetes_validations.take_if(|all| all.is_empty());
    of.required.take_if(|all| all.is_empty());
    of.enum_.take_if(|all| all.is_empty());
    of.properties.take_if(|all| all.is_empty());
    for junction in [&mut of.all_of, &mut of.any_of, &mut of.one_of] {
        junction.take_if(|all| all.is_empty());
        junction.iter_mut().flatten().for_each(drop_zero_values);
    }
    of.properties.iter_mut().flat_map(|all| all.values_mut()).chain(of.not.as_deref_mut()).for_each(drop_zero_values);
    if let Some(JSONSchemaPropsOrArray::Schema(items)) = &mut of.items {
        drop_zero_values(items);
    }
    if let Some(JSONSchemaPropsOrBool::Schema(values)) = &mut of.additional_properties {
        drop_zero_values(values);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::strategy::{Decoded, Erased};

    fn definition(change: impl FnOnce(&mut Value)) -> Value {
        let mut object = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "crontabs.stable.example.com"},
            "spec": {
                "group": "stable.example.com", "scope": "Namespaced", "names": {"plural": "crontabs", "kind": "CronTab"},
                "versions": [{"name": "v1", "served": true, "storage": true,
                    "schema": {"openAPIV3Schema": {"type": "object"}}}],
            },
        });
        change(&mut object);
        Rules.fill_defaults(&mut object, &mut Decoded::default()).expect("fits");
        object
    }

    fn context() -> Context {
        let now = "2026-01-01T00:00:00Z".parse().expect("a time");
        Context { now, namespace: String::new(), status: false, approval: false }
    }

    fn validate(new: &Value, old: Option<&Value>) -> ErrorList {
        Rules.check(new, old, &context(), &mut Decoded::default()).expect("fits").0
    }

    fn check(change: impl FnOnce(&mut Value), expected: &[&str]) {
        let mut object = definition(change);
        Erased::prepare_create(&Rules, &mut object, &context(), &mut Decoded::default()).expect("fits");
        let found = validate(&object, None);
        assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_stored_schema_does_not_block_other_changes() {
        let old = definition(|object| {
            object["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["x-kubernetes-validations"] =
                json!([{"rule": "1"}]);
            object["status"] = json!({"storedVersions": ["v1"]});
        });
        let mut new = old.clone();
        new["spec"]["names"]["shortNames"] = json!(["ct"]);
        assert_eq!(validate(&new, Some(&old)), ErrorList::new());
    }

    #[test]
    fn names_are_completed() {
        let object = definition(|_| ());
        assert_eq!(object["spec"]["names"]["singular"], "crontab");
        assert_eq!(object["spec"]["names"]["listKind"], "CronTabList");
        assert_eq!(object["spec"]["conversion"], json!({"strategy": "None"}));
    }

    #[test]
    fn definitions_are_checked() {
        check(|_| (), &[]);
        check(
            |o| o["metadata"]["name"] = "x.stable.example.com".into(),
            &[r#"metadata.name: Invalid value: "x.stable.example.com": must be spec.names.plural+"."+spec.group"#],
        );
        check(
            |o| o["spec"]["scope"] = "Galaxy".into(),
            &[r#"spec.scope: Unsupported value: "Galaxy": supported values: "Cluster", "Namespaced""#],
        );
        check(
            |o| o["spec"]["versions"][0]["schema"] = Value::Null,
            &["spec.versions[0].schema.openAPIV3Schema: Required value"],
        );
        check(
            |o| o["spec"]["versions"][0]["schema"]["openAPIV3Schema"] = json!({"type": "string"}),
            &[r#"spec.validation.openAPIV3Schema.type: Invalid value: "string": must be object at the root"#],
        );
        check(
            |o| {
                o["spec"]["versions"][0]["additionalPrinterColumns"] =
                    json!([{"name": "a", "type": "x", "jsonPath": "a"}])
            },
            &[
                r#"spec.additionalPrinterColumns[0].type: Invalid value: "x": must be one of boolean,date,integer,number,string"#,
                r#"spec.additionalPrinterColumns[0].JSONPath: Invalid value: "a": must be a simple json path starting with ."#,
            ],
        );
    }

    #[test]
    fn what_is_established_keeps_its_kind() {
        let mut old = definition(|_| ());
        old["status"] = json!({"storedVersions": ["v1"], "conditions": [{"type": "Established", "status": "True"}]});
        let mut new = old.clone();
        new["spec"]["names"]["kind"] = "Other".into();
        let found = validate(&new, Some(&old));
        assert_eq!(found.to_string(), r#"spec.names.kind: Invalid value: "Other": field is immutable"#);
    }

    #[test]
    fn unknown_formats_are_warned_of_once() {
        let of = |kind: &str, format: &str| json!({"type": kind, "format": format});
        let list = json!({"type": "array", "format": "cidr", "items": of("string", "url")});
        let fields = json!({"a": of("string", "date-time"), "b": of("integer", "int32"), "c": list, "d": list});
        let object = definition(|o| o["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] = fields);
        assert_eq!(Erased::warnings(&Rules, &object).expect("fits"), [r#"unrecognized format "url""#]);
    }

    #[test]
    fn a_schema_names_no_dialect() {
        check(
            |o| o["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["$schema"] = "a".into(),
            &[r#"spec.validation.openAPIV3Schema: Invalid value: "": OpenAPIV3Schema 'schema' is not supported"#],
        );
    }

    #[test]
    fn pruning_does_not_begin_without_a_schema() {
        let mut new = definition(|object| object["spec"]["versions"][0]["schema"] = Value::Null);
        new["status"] = json!({"storedVersions": ["v1"]});
        let mut old = new.clone();
        old["spec"]["preserveUnknownFields"] = true.into();
        let found = validate(&new, Some(&old));
        assert_eq!(found.to_string(), "spec.versions[0].schema.openAPIV3Schema: Required value");
    }

    #[test]
    fn approvals_selectable_fields_and_the_status_of_a_later_version() {
        let object = definition(|o| {
            o["spec"]["group"] = "a.k8s.io".into();
            o["metadata"]["annotations"] = json!({"api-approved.kubernetes.io": "https://"});
            let schema = json!({"openAPIV3Schema": {"type": "object", "minProperties": 1}});
            let first = json!({"name": "v1", "schema": schema, "selectableFields": [{"jsonPath": "['a']"}]});
            o["spec"]["versions"] = json!([first, {"name": "v2", "schema": schema, "subresources": {"status": {}}}]);
        });
        let found = validate(&object, None).to_string();
        for expected in ["either a URL or", "array notation is not allowed", "if the status subresource is enabled"] {
            assert!(found.contains(expected), "{found}");
        }
    }

    #[test]
    fn zeros_go_from_the_items_of_a_schema() {
        let items = json!({"properties": {}, "required": [], "description": "", "nullable": false, "default": false});
        let version = json!({"schema": {"openAPIV3Schema": {"properties": {"a": {"items": items}}}}});
        let mut definition = serde_json::from_value(json!({"spec": {"versions": [version]}})).expect("a definition");
        Strategy::default(&Rules, &mut definition);
        let kept = json!(definition.spec.versions[0].schema);
        assert_eq!(kept["openAPIV3Schema"]["properties"]["a"]["items"], json!({"default": false}));
    }

    #[test]
    fn versions_short_names_and_categories_are_limited() {
        let grow = |object: &mut Value, count: usize| {
            let schema = json!({"openAPIV3Schema": {"type": "object"}});
            let version =
                |n: usize| json!({"name": format!("v{n}"), "served": true, "storage": n == 1, "schema": schema});
            object["spec"]["versions"] = (1..=count).map(version).collect();
            for field in ["shortNames", "categories"] {
                object["spec"]["names"][field] = (0..count).map(|n| format!("n{n}")).collect();
            }
        };
        check(|object| grow(object, 256), &[]);
        check(
            |object| grow(object, 257),
            &[
                "spec.versions: Too many: 257: must have at most 256 items",
                "spec.names.shortNames: Too many: 257: must have at most 256 items",
                "spec.names.categories: Too many: 257: must have at most 256 items",
            ],
        );
    }

    #[test]
    fn a_non_structural_schema_cannot_get_rules() {
        let old = definition(|object| {
            object["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] = json!({"a": {}});
            object["spec"]["preserveUnknownFields"] = true.into();
            object["status"] = json!({"storedVersions": ["v1"]});
        });
        let errors = |field: &str, value: Value| {
            let mut new = old.clone();
            new["spec"]["versions"][0]["schema"]["openAPIV3Schema"][field] = value;
            validate(&new, Some(&old))
        };
        assert_eq!(errors("description", json!("a")), ErrorList::new());
        let found = errors("x-kubernetes-validations", json!([{"rule": "true"}])).to_string();
        assert!(found.contains("properties[a].type: Required value"), "{found}");
    }
}
