//! Reads objects that upstream's API server has stored: in protobuf, and sometimes in an older version than it serves.
//! They are converted to the JSON that this server would have stored, but are rewritten only when they change. Upstream
//! can read that JSON.
//!
//! An object that cannot be read is an error. It is never reported as missing, because controllers would act on that.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use apiserver_model::catalog::{Catalog, Kind};
use apiserver_model::object::{self, MAX_DEPTH, is_within_depth};
use serde_json::{Map, Value, json};

use super::{Error, StoredValue};
use crate::gated_fields::GatedFields;

const ADMISSION_V1BETA1: &str = "admissionregistration.k8s.io/v1beta1";
const CRD_V1BETA1: &str = "apiextensions.k8s.io/v1beta1";
/// Beta versions, with the name prefixes of their kinds that became stable with the same fields and protobuf tags.
/// Upstream stores a kind in its last beta version for one more release.
const STABLE_BETAS: [(&str, &[&str]); 8] = [
    (ADMISSION_V1BETA1, &["Validating", "Mutating"]),
    ("apiregistration.k8s.io/v1beta1", &["APIService"]),
    ("certificates.k8s.io/v1beta1", &["ClusterTrustBundle", "PodCertificateRequest"]),
    ("flowcontrol.apiserver.k8s.io/v1beta3", &["FlowSchema", "PriorityLevelConfiguration"]),
    ("networking.k8s.io/v1beta1", &["IPAddress", "ServiceCIDR"]),
    ("resource.k8s.io/v1beta2", &["Device", "Resource"]),
    ("storage.k8s.io/v1beta1", &["VolumeAttributesClass"]),
    ("storagemigration.k8s.io/v1beta1", &["StorageVersionMigration"]),
];

pub struct UpstreamDecoder {
    prefix: String,
    /// Each kind by its storage path, with the prefix that this server's encoding of it starts with.
    kinds: HashMap<String, (Arc<Kind>, String)>,
}

impl UpstreamDecoder {
    /// The catalog must outlive the decoder, because a kind has only weak references to its other versions.
    pub fn new(prefix: &str, catalog: &Catalog) -> Self {
        let entry = |kind: Arc<Kind>| (kind.storage_path.clone(), (kind.clone(), object::type_meta(&kind.row)));
        Self { prefix: format!("{prefix}/"), kinds: catalog.stored_kinds().map(entry).collect() }
    }

    fn kind_of_key(&self, key: &str) -> Option<&(Arc<Kind>, String)> {
        let path = key.strip_prefix(&self.prefix)?;
        path.match_indices('/').take(2).find_map(|(end, _)| self.kinds.get(&path[..end]))
    }

    pub fn is_critical(&self, key: &str) -> bool {
        self.kind_of_key(key).is_some_and(|(kind, _)| kind.is_critical())
    }

    /// Converts a value that upstream wrote. Values in this server's format, custom resources and unknown keys are left
    /// unchanged.
    pub fn translate(&self, stored: &mut StoredValue) -> Result<(), Error> {
        let known = self.kind_of_key(&stored.key);
        // Upstream's JSON starts like ours, but ends with a newline, which would split a watch frame in two.
        let is_own = |beginning: &str| stored.value.starts_with(beginning.as_bytes()) && stored.value.ends_with(b"}");
        let is_broken = || serde_json::from_slice::<serde::de::IgnoredAny>(&stored.value).is_err();
        if let Some((kind, _)) =
            known.filter(|(kind, beginning)| !is_own(beginning) || (kind.is_critical() && is_broken()))
        {
            let unreadable = |error| Error::Decode { key: stored.key.clone(), why: format!("{error:#}") };
            stored.value = object::encode(&read(kind, &stored.value).map_err(unreadable)?);
        }
        Ok(())
    }
}

fn read(storage_kind: &Arc<Kind>, bytes: &[u8]) -> anyhow::Result<Value> {
    let (kind, mut object) = if bytes.starts_with(b"{") {
        let mut object: Value = serde_json::from_slice(bytes)?;
        if object["apiVersion"] == CRD_V1BETA1 {
            convert_crd_to_v1(&mut object).context("the CRD has no versions")?;
            storage_kind.row.set_type(&mut object);
        }
        if object["apiVersion"] == ADMISSION_V1BETA1 {
            default_beta_webhooks(&mut object);
        }
        (kind_for_version(storage_kind, object["apiVersion"].as_str().unwrap_or_default())?, object)
    } else {
        let unknown = protobuf::envelope(bytes)?;
        let kind = kind_for_version(storage_kind, unknown.api_version)?;
        let object =
            protobuf::decode(unknown.raw, kind.message.as_ref().context("protobuf is not supported for this kind")?)?;
        let mut object = object.into();
        if unknown.api_version == ADMISSION_V1BETA1 {
            default_beta_webhooks(&mut object);
        }
        (kind, object)
    };
    ensure!(is_within_depth(&object, MAX_DEPTH), "the object is nested more than {MAX_DEPTH} levels deep");
    kind.row.set_type(&mut object);
    // Apply defaults on read, as upstream does, because the object may predate some of its fields.
    let mut object = kind.to_storage(object);
    let gated = GatedFields::extract_from(storage_kind.features, &storage_kind.row, &object);
    storage_kind.strategy.default(&mut object)?;
    gated.restore(&mut object);
    Ok(object)
}

/// Returns the version of the kind with which an object of `api_version` is decoded.
fn kind_for_version(storage_kind: &Arc<Kind>, api_version: &str) -> anyhow::Result<Arc<Kind>> {
    let alike = STABLE_BETAS.iter().filter(|(version, _)| *version == api_version).flat_map(|(_, kinds)| *kinds);
    if api_version == storage_kind.row.api_version()
        || alike.into_iter().any(|name| storage_kind.row.kind.starts_with(name))
    {
        return Ok(storage_kind.clone());
    }
    storage_kind.in_api_version(api_version).with_context(|| {
        let remedy = format!("kubectl get {} -A -o json | kubectl replace -f -", storage_kind.row.group_resource());
        format!(
            "the object is stored as {api_version}, which is not supported; migrate it with the API server that wrote \
             it: {remedy}"
        )
    })
}

/// Webhooks have the same fields in v1beta1 as in v1, but other defaults.
fn default_beta_webhooks(configuration: &mut Value) {
    let webhooks = configuration.get_mut("webhooks").and_then(Value::as_array_mut).into_iter().flatten();
    for webhook in webhooks.filter_map(Value::as_object_mut) {
        for (field, default) in [
            ("failurePolicy", json!("Ignore")),
            ("matchPolicy", json!("Exact")),
            ("sideEffects", json!("Unknown")),
            ("timeoutSeconds", json!(30)),
            ("admissionReviewVersions", json!(["v1beta1"])),
        ] {
            let value = webhook.entry(field).or_insert(Value::Null);
            if value.is_null() || *value == "" || *value == json!([]) {
                *value = default;
            }
        }
    }
}

/// Converts a v1beta1 CRD to v1. v1beta1 states the settings that all versions share only once, which is why upstream
/// still stores it.
fn convert_crd_to_v1(definition: &mut Value) -> Option<()> {
    default_beta_definition(definition)?;
    let spec = definition.get_mut("spec")?.as_object_mut()?;
    spec.remove("version");
    rename(spec, "validation", "schema");
    if spec.get("preserveUnknownFields") == Some(&false.into()) {
        spec.remove("preserveUnknownFields");
    }
    let common = take_members(spec, &["schema", "subresources", "additionalPrinterColumns", "selectableFields"]);
    for version in spec.get_mut("versions")?.as_array_mut()? {
        version.as_object_mut()?.extend(common.clone());
        let columns = version.get_mut("additionalPrinterColumns").and_then(Value::as_array_mut).into_iter().flatten();
        columns.filter_map(Value::as_object_mut).for_each(|column| rename(column, "JSONPath", "jsonPath"));
    }
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion") {
        rename(conversion, "webhookClientConfig", "clientConfig");
        let webhook = take_members(conversion, &["clientConfig", "conversionReviewVersions"]);
        if !webhook.is_empty() {
            conversion.insert("webhook".to_owned(), webhook.into());
        }
    }
    Some(())
}

/// Sets the defaults of v1beta1 that v1 does not have.
fn default_beta_definition(definition: &mut Value) -> Option<()> {
    let fill = |field: &mut Value, default: Value| {
        if field.is_null() || *field == "" || *field == json!([]) {
            *field = default;
        }
    };
    let spec = definition.get_mut("spec").filter(|spec| spec.is_object())?;
    fill(&mut spec["scope"], json!("Namespaced"));
    fill(&mut spec["preserveUnknownFields"], json!(true));
    if let Some(name) = spec["version"].as_str() {
        let only = json!([{"name": name, "served": true, "storage": true}]);
        fill(&mut spec["versions"], only);
    }
    if spec["conversion"]["strategy"] == "Webhook" {
        fill(&mut spec["conversion"]["conversionReviewVersions"], json!(["v1beta1"]));
    }
    let storage = spec["versions"].as_array()?.iter().filter(|version| version["storage"] == true);
    let stored = storage.map(|version| version["name"].clone()).collect();
    let status = &mut definition["status"];
    if status.is_null() || status.is_object() {
        fill(&mut status["storedVersions"], stored);
    }
    Some(())
}

fn take_members(members: &mut Map<String, Value>, names: &[&str]) -> Map<String, Value> {
    names.iter().filter_map(|name| members.remove_entry(*name)).collect()
}

fn rename(members: &mut Map<String, Value>, old: &str, new: &str) {
    if let Some(value) = members.remove(old) {
        members.insert(new.to_owned(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `metadata.name` is `a`.
    const NAMED: &[u8] = b"\x0a\x03\x0a\x01a";

    fn translated(path: &str, value: Vec<u8>) -> Result<Vec<u8>, String> {
        let (catalog, key) = (Catalog::builtin(), format!("/r/{path}"));
        let mut stored = StoredValue { key, value, revision: 1, is_stale: false };
        UpstreamDecoder::new("/r", &catalog)
            .translate(&mut stored)
            .map(|()| stored.value)
            .map_err(|error| error.to_string())
    }

    fn object(path: &str, value: Vec<u8>) -> Value {
        serde_json::from_slice(&translated(path, value).expect("it is read")).expect("JSON")
    }

    #[test]
    fn protobuf_is_converted_to_the_storage_version() {
        for (path, kind, stored, storage_kind) in [
            ("services/specs/n/a", "Service", "v1", "v1"),
            ("horizontalpodautoscalers/n/a", "HorizontalPodAutoscaler", "autoscaling/v1", "autoscaling/v2"),
            ("resourceclaims/n/a", "ResourceClaim", "resource.k8s.io/v1beta2", "resource.k8s.io/v1"),
        ] {
            let read = object(path, protobuf::wrap_in_envelope(stored, kind, NAMED));
            assert_eq!([&read["apiVersion"], &read["kind"], &read["metadata"]["name"]], [storage_kind, kind, "a"]);
        }
        assert_eq!(object("secrets/n/a", protobuf::wrap_in_envelope("v1", "Secret", NAMED))["type"], "Opaque");
        let line = b"{\"kind\":\"ConfigMap\",\"apiVersion\":\"v1\",\"metadata\":{}}\n";
        assert_eq!(translated("configmaps/n/a", line.into()), Ok(line.trim_ascii().into()));
    }

    #[test]
    fn unreadable_values_fail_except_for_unknown_keys() {
        let old = protobuf::wrap_in_envelope("networking.k8s.io/v1beta1", "Ingress", NAMED);
        let error = translated("ingress/n/a", old.clone()).expect_err("its fields were others");
        assert!(error.contains("/r/ingress/n/a") && error.contains("kubectl get ingresses."), "{error}");
        assert!(translated("pods/n/a", b"k8s\0\xff".to_vec()).is_err());
        assert_eq!(translated("ranges/servicenodeports", old.clone()), Ok(old));
    }

    #[test]
    fn shared_crd_settings_are_copied_to_each_version() {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let old = json!({"apiVersion": CRD_V1BETA1, "kind": "CustomResourceDefinition", "spec": {
            "version": "v1", "versions": [{"name": "v1"}, {"name": "v2"}], "validation": schema,
            "additionalPrinterColumns": [{"name": "A", "type": "string", "JSONPath": ".a"}],
            "conversion": {"strategy": "Webhook", "webhookClientConfig": {"url": "https://a"}},
        }});
        let spec = &object("apiextensions.k8s.io/customresourcedefinitions/a", old.to_string().into())["spec"];
        assert_eq!([&spec["versions"][0]["schema"], &spec["versions"][1]["schema"]], [&schema; 2]);
        assert_eq!(spec["versions"][1]["additionalPrinterColumns"][0]["jsonPath"], ".a");
        assert_eq!(spec["conversion"]["webhook"]["clientConfig"]["url"], "https://a");
    }

    #[test]
    fn webhooks_stored_as_v1beta1_keep_the_defaults_of_that_version() {
        for kind in ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"] {
            let webhook = json!({"name": "w", "clientConfig": {}, "failurePolicy": "Fail"});
            let text = json!({"apiVersion": ADMISSION_V1BETA1, "kind": kind, "metadata": {}, "webhooks": [webhook]});
            let message = protobuf::wrap_in_envelope(
                ADMISSION_V1BETA1,
                kind,
                &[NAMED, b"\x12\x0b\x0a\x01w\x12\x00\x22\x04Fail"].concat(),
            );
            for stored in [text.to_string().into(), message] {
                let read = object(&format!("{}s/a", kind.to_lowercase()), stored);
                assert_eq!(read["apiVersion"], "admissionregistration.k8s.io/v1");
                let fields =
                    ["failurePolicy", "matchPolicy", "sideEffects", "timeoutSeconds", "admissionReviewVersions"];
                let values = fields.map(|field| &read["webhooks"][0][field]);
                assert_eq!(json!(values), json!(["Fail", "Exact", "Unknown", 30, ["v1beta1"]]));
            }
        }
    }
}
