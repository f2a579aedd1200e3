//! Decodes, validates and compiles the objects in the manifests of one admission plugin.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use api::meta;
use apiserver_model::catalog::Kind;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhook;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schema::FieldValidation;
use serde::Deserialize as _;
use serde_json::Value;

use super::files::File;
use crate::config::PluginName;
use crate::dynamic::policy::{Binding, BoundPolicy, Mutation, PolicyKind, Validation};
use crate::dynamic::registration::{STATIC_SUFFIX, log_ineffective_rules};

/// The kinds that one plugin loads.
pub struct PluginKinds {
    pub plugin: PluginName,
    /// The webhook configuration or the policy.
    pub main: Arc<Kind>,
    pub binding: Option<Arc<Kind>>,
}

/// The content of one directory, in the order of names. A plugin fills only its own field.
#[derive(Default)]
pub struct LoadedManifests {
    /// Each webhook, with the name of its configuration.
    pub webhooks: Vec<(String, MutatingWebhook)>,
    pub mutating_policies: Vec<BoundPolicy<Mutation>>,
    pub validating_policies: Vec<BoundPolicy<Validation>>,
}

/// Valid objects of one kind by name, with their files.
type Objects<'a> = BTreeMap<String, (&'a Path, Value)>;

struct Loader<'a> {
    kinds: &'a PluginKinds,
    main: Objects<'a>,
    bindings: Objects<'a>,
}

/// Returns the content of the files. Every error names a file.
pub fn decode_manifests(kinds: &PluginKinds, files: &[File]) -> anyhow::Result<LoadedManifests> {
    let mut loader = Loader { kinds, main: Objects::new(), bindings: Objects::new() };
    for file in files {
        let add = |documents: Vec<Value>| documents.iter().try_for_each(|document| loader.add(&file.path, document));
        file.documents().and_then(add).with_context(|| error_context(&file.path))?;
    }
    let mut contents = LoadedManifests::default();
    match kinds.plugin {
        PluginName::MutatingAdmissionPolicy => contents.mutating_policies = loader.policies()?,
        PluginName::ValidatingAdmissionPolicy => contents.validating_policies = loader.policies()?,
        _ => contents.webhooks = loader.webhooks()?,
    }
    Ok(contents)
}

fn error_context(path: &Path) -> String {
    format!("error loading {}", path.display())
}

impl<'a> Loader<'a> {
    /// Adds an object, or the items of a `List` or of a typed list.
    fn add(&mut self, path: &'a Path, document: &Value) -> anyhow::Result<()> {
        let (Some(api_version), Some(name)) = (document["apiVersion"].as_str(), document["kind"].as_str()) else {
            bail!("each document must be an object with apiVersion and kind");
        };
        if (api_version, name) == ("v1", "List") {
            return items(document)?.iter().try_for_each(|item| self.add(path, item));
        }
        let kinds = self.kinds;
        let all = || [&kinds.main].into_iter().chain(&kinds.binding);
        let item_name = name.strip_suffix("List");
        let is_named = |kind: &&Arc<Kind>| kind.row.kind == item_name.unwrap_or(name);
        let Some(kind) = all().find(is_named).filter(|kind| kind.row.api_version() == api_version) else {
            let expected = Vec::from_iter(all().map(|kind| &*kind.row.kind)).join(" or ");
            bail!(
                "unsupported resource type {api_version} {name}: expected {} {expected}",
                kinds.main.row.api_version()
            );
        };
        let objects = if Arc::ptr_eq(kind, &kinds.main) { &mut self.main } else { &mut self.bindings };
        for given in if item_name.is_some() { items(document)? } else { std::slice::from_ref(document) } {
            let name = meta::name(given);
            let object = validated(kind, given).with_context(|| format!("{} {name:?}", kind.row.kind))?;
            if let Some((earlier, _)) = objects.insert(name.to_owned(), (path, object)) {
                bail!("duplicate name {name:?} (previously seen in {})", earlier.display());
            }
        }
        Ok(())
    }

    fn webhooks(self) -> anyhow::Result<Vec<(String, MutatingWebhook)>> {
        let mut all = Vec::new();
        for (name, (path, configuration)) in self.main {
            log_ineffective_rules(&self.kinds.main, &configuration);
            // The fields of a validating webhook are a subset of those of a mutating one.
            let webhooks = Option::<Vec<MutatingWebhook>>::deserialize(&configuration["webhooks"]);
            let webhooks = webhooks.with_context(|| error_context(path))?;
            all.extend(webhooks.into_iter().flatten().map(|webhook| (name.clone(), webhook)));
        }
        Ok(all)
    }

    /// Returns the policies that have a binding.
    fn policies<R: PolicyKind>(self) -> anyhow::Result<Vec<BoundPolicy<R>>> {
        let mut bound: BTreeMap<String, Vec<Binding>> = BTreeMap::new();
        for (name, (path, binding)) in self.bindings {
            let (policy, binding) = R::binding(serde_json::from_value(binding).with_context(|| error_context(path))?);
            ensure!(
                self.main.contains_key(&policy),
                "{}: binding {name:?} references policy {policy:?} which does not exist in the manifest directory",
                error_context(path)
            );
            bound.entry(policy).or_default().push(binding);
        }
        let mut all = Vec::new();
        for (name, (path, policy)) in self.main {
            let policy = Arc::new(R::policy(serde_json::from_value(policy).with_context(|| error_context(path))?));
            if let Err(error) = &policy.body {
                bail!("{}: failed to compile policy {name:?}: {error}", error_context(path));
            }
            all.extend(bound.remove(&name).map(|bindings| BoundPolicy { policy, bindings, is_static: true }));
        }
        Ok(all)
    }
}

fn items(list: &Value) -> anyhow::Result<&[Value]> {
    let mut fields = list.as_object().into_iter().flatten().map(|(field, _)| field.as_str());
    if let Some(field) = fields.find(|field| !matches!(*field, "apiVersion" | "kind" | "metadata" | "items")) {
        bail!("strict decoding error: unknown field {field:?}");
    }
    match &list["items"] {
        Value::Null => Ok(&[]),
        Value::Array(items) => Ok(items),
        _ => Err(anyhow!("items must be a list")),
    }
}

/// Returns the object with its defaults, if it passes the API's validation and the restrictions on manifests.
fn validated(kind: &Kind, given: &Value) -> anyhow::Result<Value> {
    let (mut object, _) = kind.object_schema().decode_value(given, FieldValidation::Strict)?;
    kind.strategy.default(&mut object)?;
    let metadata = Option::<ObjectMeta>::deserialize(&object["metadata"])?.unwrap_or_default();
    ensure!(meta::name(&object).ends_with(STATIC_SUFFIX), "must have a name ending with {STATIC_SUFFIX:?}");
    check_restrictions(&object)?;
    let (row, now) = (&kind.row, jiff::Timestamp::now());
    let mut errors = api::objectmeta::validate_create(&metadata, row.scope, row.name_rule, &api::Path::new("metadata"));
    let context = registry::Context { now, namespace: String::new(), status: false, approval: false };
    errors.extend(kind.strategy.check(&object, None, &context, &mut registry::Decoded::default())?.0);
    ensure!(errors.is_empty(), "{errors}");
    Ok(object)
}

/// A manifest must not depend on objects in the API.
fn check_restrictions(object: &Value) -> anyhow::Result<()> {
    for webhook in object["webhooks"].as_array().into_iter().flatten() {
        ensure!(
            webhook["clientConfig"]["service"].is_null(),
            "webhook {}: clientConfig.service is not supported for static manifests; use clientConfig.url instead",
            webhook["name"]
        );
    }
    for field in ["paramKind", "paramRef"] {
        ensure!(object["spec"][field].is_null(), "spec.{field} is not supported for static manifests");
    }
    if let Some(policy) = object["spec"]["policyName"].as_str() {
        ensure!(policy.ends_with(STATIC_SUFFIX), "spec.policyName {policy:?} must end with {STATIC_SUFFIX:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use serde_json::json;

    use super::*;

    const API_VERSION: &str = "admissionregistration.k8s.io/v1";

    fn load(plugin: PluginName, documents: &[Value]) -> Result<LoadedManifests, String> {
        let kinds = super::super::kinds(plugin, &Catalog::builtin()).expect("built in");
        let file = |(n, document): (usize, &Value)| File {
            path: format!("/m/{n}.json").into(),
            content: document.to_string().into(),
        };
        decode_manifests(&kinds, &Vec::from_iter(documents.iter().enumerate().map(file)))
            .map_err(|error| format!("{error:#}"))
    }

    fn object(kind: &str, name: &str, field: &str, value: Value) -> Value {
        let name = format!("{name}.static.k8s.io");
        json!({"apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name}, field: value})
    }

    fn webhooks(name: &str) -> Value {
        let webhook = json!({"name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "clientConfig": {"url": "https://webhook.invalid"}});
        object("ValidatingWebhookConfiguration", name, "webhooks", json!([webhook]))
    }

    fn policy(name: &str) -> Value {
        let rule = json!({"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
        let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}]});
        object("ValidatingAdmissionPolicy", name, "spec", spec)
    }

    fn binding(name: &str, policy: &str) -> Value {
        let spec = json!({"policyName": format!("{policy}.static.k8s.io"), "validationActions": ["Deny"]});
        object("ValidatingAdmissionPolicyBinding", name, "spec", spec)
    }

    fn with(mut object: Value, parent: &str, field: &str, value: Value) -> Value {
        object.pointer_mut(parent).expect("the parent exists")[field] = value;
        object
    }

    #[test]
    fn lists_are_unwrapped_and_objects_are_defaulted_and_sorted() {
        let bare = json!({"metadata": {"name": "b.static.k8s.io"}, "webhooks": webhooks("b")["webhooks"]});
        let typed = json!({"apiVersion": API_VERSION, "kind": "ValidatingWebhookConfigurationList", "items": [bare]});
        let list = json!({"apiVersion": "v1", "kind": "List", "items": [typed, webhooks("a")]});
        let loaded = load(PluginName::ValidatingAdmissionWebhook, &[webhooks("c"), list]).expect("valid").webhooks;
        assert_eq!(Vec::from_iter(loaded.iter().map(|(name, _)| &name[..1])), ["a", "b", "c"]);
        assert_eq!(loaded[0].1.failure_policy.as_deref(), Some("Fail"));

        let documents = [binding("z", "a"), binding("a", "a"), policy("a"), policy("unbound")];
        let loaded = load(PluginName::ValidatingAdmissionPolicy, &documents).expect("valid").validating_policies;
        let [bound] = &loaded[..] else { panic!("one policy is bound") };
        assert_eq!(Vec::from_iter(bound.bindings.iter().map(|binding| &binding.name[..1])), ["a", "z"]);
    }

    #[test]
    fn an_invalid_object_is_reported_with_its_file() {
        let check = |plugin, valid: Value, cases: Vec<(Value, &str)>| {
            for (document, expected) in cases {
                let error = load(plugin, &[valid.clone(), document]).err().expect(expected);
                assert!(error.starts_with("error loading /m/1.json: ") && error.contains(expected), "{error}");
            }
        };
        let service = json!({"service": {"namespace": "a", "name": "a"}});
        let cases = vec![
            (webhooks("a"), "duplicate name \"a.static.k8s.io\" (previously seen in /m/0.json)"),
            (with(webhooks("b"), "/metadata", "name", json!("b")), "must have a name ending with \".static.k8s.io\""),
            (with(webhooks("b"), "", "metadata", Value::Null), "must have a name ending with"),
            (webhooks("B"), "metadata.name: Invalid value"),
            (with(webhooks("b"), "/webhooks/0", "clientConfig", service), "clientConfig.service is not supported"),
            (with(webhooks("b"), "/webhooks/0", "clientConfig", json!({})), "webhooks[0].clientConfig: Required"),
            (with(webhooks("b"), "/webhooks/0", "timeoutSeconds", json!(99)), "webhooks[0].timeoutSeconds: Invalid"),
            (with(webhooks("b"), "/webhooks/0", "rule", json!([])), "unknown field \"webhooks[0].rule\""),
            (with(webhooks("b"), "", "kind", json!("MutatingWebhookConfiguration")), "unsupported resource type"),
            (with(webhooks("b"), "", "apiVersion", json!("v1")), "unsupported resource type"),
            (json!({"apiVersion": "v1", "kind": "List", "item": []}), "unknown field \"item\""),
            (json!({"apiVersion": "v1", "kind": "List", "items": [7]}), "must be an object with apiVersion and kind"),
            (json!({"apiVersion": API_VERSION, "kind": "ValidatingWebhookConfigurationList", "items": [7]}), "cannot"),
        ];
        check(PluginName::ValidatingAdmissionWebhook, webhooks("a"), cases);
        let (kind, reference) = (json!({"apiVersion": "v1", "kind": "ConfigMap"}), json!({"name": "a"}));
        let cases = vec![
            (with(policy("b"), "/spec", "paramKind", kind), "spec.paramKind is not supported"),
            (with(policy("b"), "/spec/validations/0", "expression", json!("1 +")), "spec.validations[0].expression"),
            (with(binding("a", "a"), "/spec", "paramRef", reference), "spec.paramRef is not supported"),
            (with(binding("a", "a"), "/spec", "policyName", json!("a")), "spec.policyName \"a\" must end with"),
            (binding("a", "b"), "does not exist in the manifest directory"),
        ];
        check(PluginName::ValidatingAdmissionPolicy, policy("a"), cases);
    }
}
