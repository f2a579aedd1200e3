//! CRDs and custom resources.

use std::time::Duration;

use futures::{AsyncBufReadExt as _, StreamExt as _};
use http::Request;
use serde_json::{Value, json};

use crate::harness::{Client, Harness};

pub const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
pub const TABS: &str = "/apis/stable.example.com/v1/namespaces/default/crontabs";
pub const PATIENCE: Duration = Duration::from_secs(20);

pub fn definition() -> Value {
    let schema = json!({"type": "object", "properties": {
        "spec": {"type": "object", "required": ["cron"], "properties": {
            "cron": {"type": "string", "pattern": r"^\S+$"},
            "replicas": {"type": "integer", "minimum": 0, "maximum": 10, "default": 1},
            "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                "items": {"type": "object", "required": ["name"],
                    "properties": {"name": {"type": "string"}, "port": {"type": "integer"}}}},
        }},
        "status": {"type": "object", "properties": {"replicas": {"type": "integer"}, "selector": {"type": "string"}}},
    }});
    let version = |name: &str, storage: bool| {
        json!({
            "name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": schema},
            "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.replicas",
                "statusReplicasPath": ".status.replicas", "labelSelectorPath": ".status.selector"}},
            "selectableFields": [{"jsonPath": ".spec.cron"}],
            "additionalPrinterColumns": [{"name": "Cron", "type": "string", "jsonPath": ".spec.cron"}],
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "crontabs.stable.example.com"},
        "spec": {
            "group": "stable.example.com", "scope": "Namespaced",
            "names": {"plural": "crontabs", "kind": "CronTab", "shortNames": ["ct"], "categories": ["all"]},
            "versions": [version("v1beta1", false), version("v1", true)],
        },
    })
}

pub fn tab(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "stable.example.com/v1", "kind": "CronTab", "metadata": {"name": name}, "spec": spec})
}

/// Repeats a GET until the response has this code.
pub async fn until(client: &Client, path: &str, wanted: u16) -> Value {
    until_that(client, path, |code, _| code == wanted).await
}

/// Repeats a GET until `wanted` accepts the response.
pub async fn until_that(client: &Client, path: &str, wanted: impl Fn(u16, &Value) -> bool) -> Value {
    let asked = async {
        loop {
            match client.get(path).await {
                (code, answer) if wanted(code, &answer) => return answer,
                _ => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    tokio::time::timeout(PATIENCE, asked).await.unwrap_or_else(|_| panic!("{path} never answers as wanted"))
}

async fn defined() -> (Harness, Client) {
    let h = Harness::start().await;
    let c = h.admin();
    let (code, made) = c.post(DEFINITIONS, &definition()).await;
    assert_eq!((code, &made["status"]["storedVersions"]), (201, &json!(["v1"])), "{made}");
    // The kind is served before the CRD is marked as established.
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    until_that(&c, &path, |_, found| conditions(found).contains(&("Established", "True"))).await;
    (h, c)
}

pub fn conditions(definition: &Value) -> Vec<(&str, &str)> {
    let list = definition["status"]["conditions"].as_array().into_iter().flatten();
    list.filter_map(|c| Some((c["type"].as_str()?, c["status"].as_str()?))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_defined_kind_is_served_like_any_other() {
    let (_h, c) = defined().await;
    let (_, definition) = c.get(&format!("{DEFINITIONS}/crontabs.stable.example.com")).await;
    assert_eq!(conditions(&definition), [("NamesAccepted", "True"), ("Established", "True")]);
    assert_eq!(definition["status"]["acceptedNames"]["listKind"], "CronTabList");
    let (_, group) = c.get("/apis/stable.example.com").await;
    assert_eq!(group["preferredVersion"]["version"], "v1", "{group}");

    let (code, made) = c.post(TABS, &tab("a", json!({"cron": "*", "unknown": 1}))).await;
    assert_eq!((code, &made["spec"]), (201, &json!({"cron": "*", "replicas": 1})), "{made}");
    assert_eq!(made["metadata"]["generation"], 1);
    let (code, refused) = c.post(&format!("{TABS}?fieldValidation=Strict"), &tab("b", json!({"x": 1}))).await;
    let message = refused["message"].as_str().unwrap_or_default();
    assert!(code == 400 && message.contains(r#"strict decoding error: unknown field "spec.x""#), "{refused}");
    let (code, refused) = c.post(TABS, &tab("b", json!({"cron": "*", "replicas": 11}))).await;
    let why = r#"CronTab.stable.example.com "b" is invalid: spec.replicas: Invalid value: 11: spec.replicas in body should be less than or equal to 10"#;
    assert_eq!((code, refused["message"].as_str()), (422, Some(why)));

    let a = format!("{TABS}/a");
    let (code, patched) = c.patch(&a, "merge", &json!({"spec": {"replicas": 3}, "status": {"replicas": 9}})).await;
    assert_eq!((code, &patched["metadata"]["generation"]), (200, &json!(2)), "{patched}");
    assert_eq!(patched["status"], Value::Null, "its own subresource");
    assert_eq!(c.patch(&a, "strategic-merge", &json!({"spec": {"replicas": 3}})).await.0, 415);
    let status = json!({"spec": {"replicas": 5}, "status": {"replicas": 2, "selector": "a=b"}});
    let (code, patched) = c.patch(&format!("{a}/status"), "merge", &status).await;
    assert_eq!((code, &patched["spec"]["replicas"], &patched["status"]["replicas"]), (200, &json!(3), &json!(2)));
    let as_table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let (_, _, printed) = c.exchange(http::Method::GET, &format!("{a}/scale"), &as_table, Vec::new()).await;
    assert_eq!(printed["columnDefinitions"][3]["type"], "date");
    let (_, scale) = c.get(&format!("{a}/scale")).await;
    assert_eq!((&scale["spec"]["replicas"], &scale["status"]), (&json!(3), &json!({"replicas": 2, "selector": "a=b"})));
    let (code, _) = c.patch(&format!("{a}/scale"), "merge", &json!({"spec": {"replicas": 4}})).await;
    assert_eq!((code, &c.get(&a).await.1["spec"]["replicas"]), (200, &json!(4)));

    let (_, listed) = c.get(&format!("{TABS}?fieldSelector=spec.cron%3D*")).await;
    assert_eq!((&listed["kind"], listed["items"].as_array().map(Vec::len)), (&json!("CronTabList"), Some(1)));
    assert_eq!(listed["items"][0]["kind"], "CronTab", "unlike items of built-in kinds");
    assert_eq!(listed["metadata"]["continue"], "", "unlike lists of built-in kinds");
    let (_, none) = c.get(&format!("{TABS}?fieldSelector=spec.cron%3Dx")).await;
    assert_eq!(none["items"], json!([]));
    let (_, other) = c.get("/apis/stable.example.com/v1beta1/namespaces/default/crontabs/a").await;
    assert_eq!((&other["apiVersion"], &other["spec"]["cron"]), (&json!("stable.example.com/v1beta1"), &json!("*")));
    let other = json!({"apiVersion": "stable.example.com/v1beta1", "kind": "CronTab", "metadata": {"name": "old"},
        "spec": {"cron": "1"}});
    let (code, made) = c.post("/apis/stable.example.com/v1beta1/namespaces/default/crontabs", &other).await;
    assert_eq!((code, &made["apiVersion"]), (201, &other["apiVersion"]), "{made}");
    assert_eq!(c.get(&format!("{TABS}/old")).await.1["apiVersion"], "stable.example.com/v1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn custom_resources_are_applied_by_their_schema() {
    let (_h, c) = defined().await;
    let apply = async |manager: &str, port: Value| {
        let config = tab("a", json!({"cron": "*", "ports": [port]})).to_string().into_bytes();
        let path = format!("{TABS}/a?fieldManager={manager}");
        c.send(http::Method::PATCH, &path, "application/apply-patch+yaml", config).await
    };
    let (code, made) = apply("one", json!({"name": "web", "port": 80})).await;
    assert_eq!(code, 201, "{made}");
    let (code, both) = apply("two", json!({"name": "tls", "port": 443})).await;
    assert_eq!(code, 200, "{both}");
    let ports = json!([{"name": "web", "port": 80}, {"name": "tls", "port": 443}]);
    assert_eq!(both["spec"]["ports"], ports, "a list by its keys");
    let (code, conflict) = apply("two", json!({"name": "web", "port": 81})).await;
    assert_eq!((code, &conflict["reason"]), (409, &json!("Conflict")), "{conflict}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_definition_goes_after_its_objects() {
    let (_h, c) = defined().await;
    let mut held = tab("held", json!({"cron": "*"}));
    held["metadata"]["finalizers"] = json!(["example.com/keep"]);
    assert_eq!(c.post(TABS, &held).await.0, 201);
    assert_eq!(c.post(TABS, &tab("free", json!({"cron": "*"}))).await.0, 201);
    let watched = Request::get(format!("{TABS}?watch=1")).body(Vec::new()).expect("a request");
    let mut lines = Box::pin(c.0.request_stream(watched).await.expect("a stream")).lines();

    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    let (code, deleted) = c.delete(&path, &json!({})).await;
    assert_eq!((code, deleted["metadata"]["deletionTimestamp"].is_string()), (200, true), "{deleted}");
    until(&c, &format!("{TABS}/free"), 404).await;
    assert_eq!(c.post(TABS, &tab("late", json!({"cron": "*"}))).await.0, 403);
    let (code, left) = c.get(&path).await;
    assert!(code == 200 && conditions(&left).contains(&("Terminating", "True")), "{left}");
    let (code, _) = c.patch(&format!("{TABS}/held"), "merge", &json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(code, 200);
    until(&c, &path, 404).await;
    until(&c, TABS, 404).await;
    assert_eq!(c.get("/apis/stable.example.com").await.0, 404);
    // The watch delivers all events and then ends.
    let seen = async {
        let mut seen = Vec::new();
        while let Some(Ok(line)) = lines.next().await {
            let event: Value = serde_json::from_str(&line).expect("JSON");
            seen.push(format!("{} {}", event["type"], event["object"]["metadata"]["name"]).replace('"', ""));
        }
        seen
    };
    let seen = tokio::time::timeout(PATIENCE, seen).await.expect("the stream ends");
    assert!(seen.contains(&"DELETED free".to_owned()) && seen.contains(&"DELETED held".to_owned()), "{seen:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn defaults_come_to_objects_that_were_there_before() {
    let (_h, c) = defined().await;
    assert_eq!(c.post(TABS, &tab("a", json!({"cron": "*"}))).await.0, 201);
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    let zone = json!({"type": "string", "default": "UTC"});
    let changes = [0, 1].map(|version| {
        let to = format!("/spec/versions/{version}/schema/openAPIV3Schema/properties/spec/properties/zone");
        json!({"op": "add", "path": to, "value": zone})
    });
    let (code, changed) = c.patch(&path, "json", &json!(changes)).await;
    assert_eq!(code, 200, "{changed}");
    until_that(&c, &format!("{TABS}/a"), |_, found| found["spec"]["zone"] == "UTC").await;
    // The documents follow the cache.
    until_that(&c, "/openapi/v3/apis/stable.example.com/v1", |_, found| {
        found["components"]["schemas"]["com.example.stable.v1.CronTab"]["properties"]["spec"]["properties"]["zone"]
            == zone
    })
    .await;
    let (_, document) = c.get("/openapi/v2").await;
    let published = &document["definitions"]["com.example.stable.v1.CronTab"]["properties"]["spec"]["properties"];
    assert_eq!(published["zone"], json!({"type": "string"}), "v2 has no defaults");
    let (_, document) = c.get("/openapi/v3/apis/stable.example.com/v1").await;
    assert!(document["components"]["schemas"]["com.example.stable.v1.CronTab"]["properties"]["metadata"].is_object());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_are_given_once() {
    let (_h, c) = defined().await;
    let mut other = definition();
    other["metadata"]["name"] = "tabs.stable.example.com".into();
    other["spec"]["names"] = json!({"plural": "tabs", "singular": "tab", "kind": "CronTab"});
    assert_eq!(c.post(DEFINITIONS, &other).await.0, 201);
    let path = format!("{DEFINITIONS}/tabs.stable.example.com");
    let refused = [("NamesAccepted", "False"), ("Established", "False")];
    until_that(&c, &path, |_, found| conditions(found) == refused).await;
    assert_eq!(c.get("/apis/stable.example.com/v1/tabs").await.0, 404);
    // Deleting one CRD frees its names for the others of its group.
    assert_eq!(c.delete(&format!("{DEFINITIONS}/crontabs.stable.example.com"), &json!({})).await.0, 200);
    until(&c, "/apis/stable.example.com/v1/tabs", 200).await;
    assert_eq!(c.delete(&path, &json!({})).await.0, 200);
    until(&c, "/apis/stable.example.com", 404).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_excused_rule_and_a_bare_finalizer_are_warned_of() {
    let (_h, c) = defined().await;
    assert_eq!(c.post(TABS, &tab("a", json!({"cron": "x"}))).await.0, 201);
    let cron = json!({"type": "string", "x-kubernetes-validations": [{"rule": "self != 'x'"}]});
    let fields = json!({"cron": cron, "new": {"type": "integer", "default": 1}});
    let path = "/spec/versions/1/schema/openAPIV3Schema/properties/spec/properties";
    let stricter = json!([{"op": "replace", "path": path, "value": fields}]);
    assert_eq!(c.patch(&format!("{DEFINITIONS}/crontabs.stable.example.com"), "json", &stricter).await.0, 200);
    let path = format!("{TABS}/a");
    until_that(&c, &path, |_, found| found["spec"]["new"] == 1).await;
    let body = json!({"metadata": {"finalizers": ["bare"]}}).to_string().into_bytes();
    let merge = [("content-type", "application/merge-patch+json")];
    let (code, headers, _) = c.exchange(http::Method::PATCH, &path, &merge, body).await;
    let said: String = headers.get_all("warning").iter().filter_map(|value| value.to_str().ok()).collect();
    assert!(code == 200 && said.contains("failed rule: self != 'x'") && said.contains("domain-qualified"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_half_that_a_write_cannot_change_is_not_judged_in_any_version() {
    let h = Harness::start().await;
    let (c, mut definition) = (h.admin(), definition());
    for version in 0..2 {
        let fields = &mut definition["spec"]["versions"][version]["schema"]["openAPIV3Schema"]["properties"];
        fields["status"]["default"] = json!({"replicas": 0});
        fields["spec"]["x-kubernetes-validations"] = json!([{"rule": "self == oldSelf"}]);
    }
    assert_eq!(c.post(DEFINITIONS, &definition).await.0, 201);
    for version in ["v1", "v1beta1"] {
        let (path, mut object) = (TABS.replace("v1", version), tab(version, json!({"cron": "x"})));
        until(&c, &path, 200).await;
        object["apiVersion"] = format!("stable.example.com/{version}").into();
        object["status"] = json!({"replicas": "many"});
        let (code, made) = c.post(&path, &object).await;
        assert_eq!((code, &made["status"]), (201, &json!({"replicas": 0})), "{made}");
        assert_eq!(c.patch(&format!("{path}/{version}"), "merge", &object).await.0, 200);
        let other = json!({"spec": {"cron": "y"}});
        assert_eq!(c.patch(&format!("{path}/{version}/status"), "merge", &other).await.0, 200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_goes_by_the_schema_of_its_own_version() {
    let h = Harness::start().await;
    let (c, beta) = (h.admin(), TABS.replace("/v1/", "/v1beta1/"));
    let mut laxer = definition();
    laxer["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["required"] = json!([]);
    assert_eq!(c.post(DEFINITIONS, &laxer).await.0, 201);
    until_that(&c, &beta, |code, _| code == 200).await;
    let tab = json!({"apiVersion": "stable.example.com/v1beta1", "kind": "CronTab", "metadata": {"generateName": "a-"}, "spec": {}});
    let (code, made) = c.post(&beta, &tab).await;
    assert_eq!(code, 201, "{made}");
    let path = format!("{beta}/{}", api::meta::name(&made));
    let scale = async |replicas: i32| c.patch(&path, "merge", &json!({"spec": {"replicas": replicas}})).await;
    assert_eq!(scale(1).await, (200, made));
    assert_eq!((scale(2).await.0, scale(11).await.0), (200, 422));
    assert_eq!(c.get(&format!("{path}/none")).await.1["reason"], "NotFound");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_field_selects_only_in_the_versions_that_declare_it() {
    let h = Harness::start().await;
    let (c, mut definition) = (h.admin(), definition());
    definition["spec"]["versions"][0]["selectableFields"] = json!([{"jsonPath": ".spec.replicas"}]);
    assert_eq!(c.post(DEFINITIONS, &definition).await.0, 201);
    until(&c, TABS, 200).await;
    assert_eq!(c.post(TABS, &tab("a", json!({"cron": "*"}))).await.0, 201);
    let selected = format!("{TABS}?fieldSelector=spec.replicas%3D1");
    assert_eq!(c.get(&selected).await.1["message"], "field label not supported: spec.replicas");
    assert_eq!(c.get(&selected.replace("v1", "v1beta1")).await.1["items"][0]["metadata"]["name"], "a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_null_is_dropped_from_a_create_and_refused_in_an_apply() {
    let (_h, c) = defined().await;
    let apply = async |name: &str, spec: Value| {
        let (path, config) =
            (format!("{TABS}/{name}?fieldManager=m&force=true"), tab(name, spec).to_string().into_bytes());
        c.send(http::Method::PATCH, &path, "application/apply-patch+yaml", config).await
    };
    let (given, kept) = (json!({"cron": "*", "ports": null}), json!({"cron": "*", "replicas": 1}));
    assert_eq!(c.post(TABS, &tab("old", given.clone())).await.1["spec"], kept);
    for name in ["old", "new"] {
        assert_eq!(apply(name, given.clone()).await.1["details"]["causes"][0]["field"], "spec.ports");
        assert_eq!(apply(name, json!({"cron": "*", "replicas": null})).await.1["spec"], kept);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_applied_in_place_of_all_fields_is_validated() {
    let (_h, c) = defined().await;
    for (spec, expected) in [(json!({"cron": "*"}), 201), (json!({}), 422), (Value::Null, 422)] {
        let (path, config) = (format!("{TABS}/a?fieldManager=m"), tab("a", spec).to_string().into_bytes());
        let (code, answer) = c.send(http::Method::PATCH, &path, "application/apply-patch+yaml", config).await;
        assert_eq!(code, expected, "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_scale_reads_fits_a_scale() {
    let (_h, c) = defined().await;
    assert_eq!(c.post(TABS, &tab("a", json!({"cron": "*"}))).await.0, 201);
    for (replicas, expected) in [(-1_i64, "non-negative integer"), (1 << 31, "less than or equal to 2147483647")] {
        let (_, refused) =
            c.patch(&format!("{TABS}/a/status"), "merge", &json!({"status": {"replicas": replicas}})).await;
        assert!(refused["message"].as_str().is_some_and(|said| said.contains(expected)), "{refused}");
    }
}

#[tokio::test]
async fn a_placeholder_is_no_authority() {
    let h = Harness::start().await;
    let (c, path) = (h.admin(), format!("{DEFINITIONS}/crontabs.stable.example.com"));
    let with = |bundle: &str| {
        let webhook =
            json!({"conversionReviewVersions": ["v1"], "clientConfig": {"url": "https://a", "caBundle": bundle}});
        let mut definition = definition();
        definition["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": webhook});
        definition
    };
    assert_eq!(c.post(DEFINITIONS, &with("Cg==")).await.0, 201);
    until_that(&c, &path, |_, found| conditions(found).contains(&("Established", "False"))).await;
    assert_eq!(c.get("/apis/stable.example.com").await.0, 404);
    assert_eq!(c.patch(&path, "merge", &with(&h.ca_bundle())).await.0, 200);
    until_that(&c, &path, |_, found| conditions(found).contains(&("Established", "True"))).await;
    assert_eq!(c.get("/apis/stable.example.com").await.0, 200);
    assert_eq!(c.patch(&path, "merge", &with("Cg==")).await.0, 422);
}

#[tokio::test]
async fn a_null_in_an_item_of_a_merge_patch_is_no_member() {
    let (_h, c) = defined().await;
    assert_eq!(c.post(TABS, &json!({"metadata": {"name": "a"}})).await.0, 400, "it has to say what it is");
    c.post(TABS, &tab("a", json!({"cron": "x"}))).await;
    let patch = json!({"spec": {"ports": [{"name": "a", "gone": null}]}});
    assert_eq!(c.patch(&format!("{TABS}/a?fieldValidation=Strict"), "merge", &patch).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_kinds_scopes_and_media_types_are_refused() {
    let (_h, c) = defined().await;
    let mut object = tab("a", json!({"cron": "*"}));
    assert_eq!(c.post(TABS, &object).await.0, 201);
    let unscoped = TABS.replace("/namespaces/default", "");
    assert_eq!(c.post(&unscoped, &object).await.0, 404);
    assert_eq!(c.delete(&format!("{unscoped}/a/scale"), &json!({})).await.0, 404);
    object["kind"] = "Other".into();
    let message = r#"Other.stable.example.com "a" is invalid: kind: Invalid value: "Other": must be CronTab"#;
    assert_eq!(c.post(TABS, &object).await.1["message"], message);
    assert_eq!(c.patch(&format!("{TABS}/a/scale"), "strategic-merge", &json!({})).await.0, 415);
    for (query, accept) in [("?watch=1", "application/yaml"), ("", "application/vnd.kubernetes.protobuf")] {
        let (code, headers, _) =
            c.exchange(http::Method::GET, &format!("{TABS}{query}"), &[("accept", accept)], Vec::new()).await;
        assert_eq!((code, headers["content-type"].to_str().ok()), (406, Some(accept)));
    }
    let table = [("accept", "application/yaml;as=Table;g=meta.k8s.io;v=v1")];
    let (code, headers, _) = c.exchange(http::Method::GET, &format!("{TABS}?watch=1"), &table, Vec::new()).await;
    assert_eq!((code, headers["content-type"].to_str().ok()), (406, Some("application/json")));
    let (_, listed) = c.get("/apis/stable.example.com/v1").await;
    assert_eq!([1, 2].map(|at| &listed["resources"][at]["name"]), ["crontabs/status", "crontabs/scale"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storage_version_defaults_are_served_but_not_stored() {
    let h = Harness::start().await;
    let (c, beta, mut definition) = (h.admin(), TABS.replace("/v1/", "/v1beta1/"), definition());
    for (version, field, default) in [(0, "zone", Value::Null), (1, "zone", json!("UTC")), (1, "new", json!("x"))] {
        let spec = &mut definition["spec"]["versions"][version]["schema"]["openAPIV3Schema"]["properties"]["spec"];
        spec["properties"][field] = json!({"type": "string", "default": default});
    }
    assert_eq!(c.post(DEFINITIONS, &definition).await.0, 201);
    until(&c, &beta, 200).await;
    let mut object = tab("a", json!({"cron": "*"}));
    object["apiVersion"] = "stable.example.com/v1beta1".into();
    assert_eq!(c.post(&beta, &object).await.1["spec"]["zone"], "UTC");
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    let found = store.get("/registry/stable.example.com/crontabs/default/a", None).await.expect("an answer");
    let stored: Value = serde_json::from_slice(found.kvs()[0].value()).expect("JSON");
    assert_eq!(stored["spec"], json!({"cron": "*", "replicas": 1}));
    // The first update stores `zone`. No update through v1beta1 can store `new`, so the next one writes nothing.
    let update = async || c.patch(&format!("{beta}/a"), "merge", &json!({})).await;
    let first = update().await;
    assert_eq!((first.0, update().await), (200, first));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stored_v1beta1_crd_is_established_and_reported_as_non_structural() {
    let h = Harness::start().await;
    let c = h.admin();
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    // Neither has a UID or a status.
    for (plural, kind) in [("as", "A"), ("bs", "B")] {
        let schema = json!({"type": "object", "properties": {"a": {}}});
        let old = json!({
            "apiVersion": "apiextensions.k8s.io/v1beta1", "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.old.io")},
            "spec": {"group": "old.io", "version": "v1", "names": {"plural": plural, "kind": kind},
                "validation": {"openAPIV3Schema": schema}},
        });
        let key = format!("/registry/apiextensions.k8s.io/customresourcedefinitions/{plural}.old.io");
        store.put(key, old.to_string(), None).await.expect("it is stored");
        until(&c, &format!("/apis/old.io/v1/{plural}"), 200).await;
    }
    let path = format!("{DEFINITIONS}/as.old.io");
    let found = until_that(&c, &path, |_, found| conditions(found).contains(&("Established", "True"))).await;
    let message = "[spec.preserveUnknownFields: Invalid value: true: must be false, spec.versions[0].schema.\
        openAPIV3Schema.properties[a].type: Required value: must not be empty for specified object fields]";
    assert_eq!(conditions(&found)[2], ("NonStructuralSchema", "True"));
    assert_eq!(found["status"]["conditions"][2]["message"], message);
    let fix = json!([
        {"op": "remove", "path": "/spec/preserveUnknownFields"},
        {"op": "remove", "path": "/spec/versions/0/schema/openAPIV3Schema/properties"},
    ]);
    let (code, fixed) = c.patch(&path, "json", &fix).await;
    assert_eq!(code, 200, "{fixed}");
    until_that(&c, &path, |_, found| conditions(found).len() == 2).await;
    assert_eq!(c.delete(&path, &json!({})).await.0, 200);
    until(&c, &path, 404).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_schema_applies_to_the_next_write() {
    let (_h, c) = defined().await;
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    for name in ["a", "b", "c"] {
        let field = format!("/spec/versions/1/schema/openAPIV3Schema/properties/spec/properties/{name}");
        let change = json!([{"op": "add", "path": field, "value": {"type": "string"}}]);
        assert_eq!(c.patch(&path, "json", &change).await.0, 200);
        assert_eq!(c.post(TABS, &tab(name, json!({"cron": "*", name: "kept"}))).await.1["spec"][name], "kept");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creates_are_refused_as_soon_as_the_crd_is_deleted() {
    let (_h, c) = defined().await;
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    assert_eq!(c.patch(&path, "merge", &json!({"metadata": {"finalizers": ["example.com/hold"]}})).await.0, 200);
    assert_eq!(c.delete(&path, &json!({})).await.0, 200);
    assert_eq!(c.post(TABS, &tab("a", json!({"cron": "*"}))).await.0, 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metrics_of_a_deleted_crd_are_removed() {
    let (_h, c) = defined().await;
    let series = async |resource: &str| {
        let (_, page) = c.get("/metrics").await;
        page.as_str().expect("text").matches(&format!("resource=\"{resource}\"")).count()
    };
    assert_eq!(c.post(TABS, &tab("a", json!({"cron": "*"}))).await.0, 201);
    assert!(series("crontabs").await > 0);
    assert_eq!(c.delete(&format!("{DEFINITIONS}/crontabs.stable.example.com"), &json!({})).await.0, 200);
    crate::harness::until("the series are removed", async || series("crontabs").await == 0).await;
    assert!(series("customresourcedefinitions").await > 0);
}
