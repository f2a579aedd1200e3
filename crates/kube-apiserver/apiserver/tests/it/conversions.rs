//! Custom resources with a conversion webhook.

use std::time::Duration;

use futures::{AsyncBufReadExt as _, StreamExt as _};
use http::Request;
use serde_json::{Value, json};

use crate::custom_resources::{DEFINITIONS, conditions, until_that};
use crate::harness::{Client, Harness};
use crate::lenient_requests::apply;
use crate::webhooks::Hooks;

const V1: &str = "/apis/net.example.com/v1/namespaces/default/gates";
const V2: &str = "/apis/net.example.com/v2/namespaces/default/gates";

/// Returns the webhook's response. v1 has `address: host:port`, and v2 has separate fields.
pub fn converted(request: &Value) -> Value {
    let objects = request["objects"].as_array().into_iter().flatten().map(|object| {
        let mut object = object.clone();
        let spec = &object["spec"];
        object["spec"] = if request["desiredAPIVersion"] == "net.example.com/v2" {
            let address = spec["address"].as_str().unwrap_or_default();
            let (host, port) = address.split_once(':').unwrap_or_default();
            json!({"host": host, "port": port})
        } else {
            let text = |field: &str| spec[field].as_str().unwrap_or_default();
            json!({"address": format!("{}:{}", text("host"), text("port"))})
        };
        object["apiVersion"] = request["desiredAPIVersion"].clone();
        object["metadata"]["labels"]["converted"] = "yes".into();
        object["metadata"]["generation"] = 99.into();
        object
    });
    json!({"result": {"status": "Success"}, "convertedObjects": objects.collect::<Vec<Value>>()})
}

fn definition(hooks: &Hooks) -> Value {
    let version = |name: &str, storage: bool, fields: &[&str]| {
        let text = json!({"type": "string", "minLength": 1});
        let properties: serde_json::Map<_, _> =
            fields.iter().map(|field| ((*field).to_owned(), text.clone())).collect();
        let spec = json!({"type": "object", "properties": properties, "required": fields});
        let schema = json!({"type": "object", "properties": {"spec": spec}});
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": schema}})
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "gates.net.example.com"},
        "spec": {
            "group": "net.example.com", "scope": "Namespaced", "names": {"plural": "gates", "kind": "Gate"},
            "versions": [version("v1", true, &["address"]), version("v2", false, &["host", "port"])],
            "conversion": {"strategy": "Webhook", "webhook": {
                "conversionReviewVersions": ["v2", "v1"],
                "clientConfig": {"url": hooks.url("/convert"), "caBundle": hooks.ca},
            }},
        },
    })
}

async fn defined() -> (Harness, Client, Hooks) {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    let (code, made) = c.post(DEFINITIONS, &definition(&hooks)).await;
    assert_eq!(code, 201, "{made}");
    let path = format!("{DEFINITIONS}/gates.net.example.com");
    until_that(&c, &path, |_, found| conditions(found).contains(&("Established", "True"))).await;
    (h, c, hooks)
}

fn gate(version: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": format!("net.example.com/{version}"), "kind": "Gate", "metadata": {"name": name}, "spec": spec})
}

fn specs(list: &Value) -> Vec<&Value> {
    list["items"].as_array().into_iter().flatten().map(|item| &item["spec"]).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_client_sees_its_own_version() {
    let (_h, c, hooks) = defined().await;
    let old = json!({"address": "a:1"});
    let (code, made) = c.post(V1, &gate("v1", "a", old.clone())).await;
    assert_eq!((code, &made["spec"], hooks.take().len()), (201, &old, 0), "{made}");
    let (code, other) = c.get(&format!("{V2}/a")).await;
    assert_eq!(
        (code, &other["spec"], &other["apiVersion"]),
        (200, &json!({"host": "a", "port": "1"}), &json!("net.example.com/v2"))
    );
    let metadata = &other["metadata"];
    assert_eq!((&metadata["generation"], &metadata["labels"]), (&json!(1), &json!({"converted": "yes"})), "{other}");
    assert_eq!(metadata["resourceVersion"], made["metadata"]["resourceVersion"]);

    let new = json!({"host": "b", "port": "2"});
    let (code, made) = c.post(V2, &gate("v2", "b", new.clone())).await;
    assert_eq!((code, &made["spec"]), (201, &new), "{made}");
    assert_eq!(c.get(&format!("{V1}/b")).await.1["spec"], json!({"address": "b:2"}));
    let (code, refused) = c.post(V2, &gate("v2", "c", json!({"host": "c"}))).await;
    assert!(
        code == 422 && refused["message"].as_str().is_some_and(|m| m.contains("spec.port: Required value")),
        "{refused}"
    );

    let (code, patched) = c.patch(&format!("{V2}/a"), "merge", &json!({"spec": {"port": "7"}})).await;
    assert_eq!((code, &patched["spec"]), (200, &json!({"host": "a", "port": "7"})), "{patched}");
    assert_eq!(c.get(&format!("{V1}/a")).await.1["spec"], json!({"address": "a:7"}));
    let mut put = patched.clone();
    put["spec"]["host"] = "z".into();
    let (code, put) = c.put(&format!("{V2}/a"), &put).await;
    assert_eq!((code, &put["spec"]["host"]), (200, &json!("z")), "{put}");

    hooks.take();
    let (_, listed) = c.get(V2).await;
    assert_eq!(specs(&listed), [&json!({"host": "z", "port": "7"}), &new], "{listed}");
    assert_eq!(hooks.take().len(), 1, "all objects go in one review");
    let (code, gone) = c.delete(V2, &json!({})).await;
    assert_eq!((code, specs(&gone).len()), (200, 2), "{gone}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_outlive_the_version_they_were_stored_in() {
    let (h, c, _hooks) = defined().await;
    assert_eq!(c.post(V1, &gate("v1", "a", json!({"address": "a:1"}))).await.0, 201);
    let path = format!("{DEFINITIONS}/gates.net.example.com");
    let storage = [(0, false), (1, true)].map(
        |(at, storage)| json!({"op": "replace", "path": format!("/spec/versions/{at}/storage"), "value": storage}),
    );
    let (code, changed) = c.patch(&path, "json", &json!(storage)).await;
    assert_eq!((code, &changed["status"]["storedVersions"]), (200, &json!(["v1", "v2"])), "{changed}");

    // A changed CRD takes effect after a delay.
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    let stored = async |store: &mut etcd_client::Client, name: &str| -> Value {
        let key = format!("/registry/net.example.com/gates/default/{name}");
        let found = store.get(key, None).await.expect("an answer");
        found.kvs().first().map_or(Value::Null, |kv| serde_json::from_slice(kv.value()).expect("JSON"))
    };
    let moved = async {
        for n in 0.. {
            let name = format!("n{n}");
            assert_eq!(c.post(V2, &gate("v2", &name, json!({"host": "n", "port": "0"}))).await.0, 201);
            if stored(&mut store, &name).await["apiVersion"] == "net.example.com/v2" {
                return;
            }
            assert_eq!(c.delete(&format!("{V2}/{name}"), &json!({})).await.0, 200);
        }
    };
    tokio::time::timeout(crate::custom_resources::PATIENCE, moved).await.expect("the new version is stored");

    let watched = Request::get(format!("{V1}?watch=1")).body(Vec::new()).expect("a request");
    let mut lines = Box::pin(c.0.request_stream(watched).await.expect("a stream")).lines();
    let (_, both) = c.get(V1).await;
    assert_eq!(specs(&both), [&json!({"address": "a:1"}), &json!({"address": "n:0"})], "{both}");
    let (_, both) = c.get(V2).await;
    assert_eq!(specs(&both), [&json!({"host": "a", "port": "1"}), &json!({"host": "n", "port": "0"})], "{both}");
    assert_eq!(stored(&mut store, "a").await["apiVersion"], "net.example.com/v1");
    // Writing an object back unchanged stores it in the new version.
    let (_, a) = c.get(&format!("{V2}/a")).await;
    let (code, a) = c.put(&format!("{V2}/a"), &a).await;
    assert_eq!((code, &stored(&mut store, "a").await["spec"]), (200, &json!({"host": "a", "port": "1"})), "{a}");

    let mut seen = Vec::new();
    while seen.len() < 3 {
        let line = tokio::time::timeout(Duration::from_secs(10), lines.next()).await.expect("in time");
        let event: Value = serde_json::from_str(&line.expect("an event").expect("a line")).expect("JSON");
        seen.push(format!("{} {}", event["type"], event["object"]["spec"]["address"]).replace('"', ""));
    }
    assert_eq!(seen, ["ADDED a:1", "ADDED n:0", "MODIFIED a:1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_webhook_only_what_is_stored_is_served() {
    let (_h, c, hooks) = defined().await;
    assert_eq!(c.post(V1, &gate("v1", "a", json!({"address": "a:1"}))).await.0, 201);
    drop(hooks);
    assert_eq!(c.get(&format!("{V1}/a")).await.0, 200);
    for path in [format!("{V2}/a"), V2.to_owned()] {
        let (code, refused) = c.get(&path).await;
        let message = refused["message"].as_str().unwrap_or_default();
        let why = "conversion webhook for net.example.com/v1, Kind=Gate failed: Post \"https://127.0.0.1:";
        assert!(code == 500 && message.starts_with(why), "{refused}");
    }
    assert_eq!(c.post(V2, &gate("v2", "b", json!({"host": "b", "port": "2"}))).await.0, 500);
    assert_eq!(c.get(&format!("{V1}/b")).await.0, 404, "nothing is half-written");
    for (version, code) in [(V2, 500), (V1, 200)] {
        assert_eq!(c.delete(&format!("{version}/a"), &json!({})).await.0, code);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fields_have_their_owners_in_every_version() {
    let (_h, c, _hooks) = defined().await;
    let (v1, v2) = (format!("{V1}/a"), format!("{V2}/a"));
    assert_eq!(c.post(V1, &gate("v1", "a", json!({"address": "a:1"}))).await.0, 201);
    let with_port = |port: &str| gate("v2", "a", json!({"host": "a", "port": port}));
    let (code, refused) = apply(&c, &v2, &with_port("2")).await;
    assert_eq!((code, &refused["details"]["causes"][0]["field"]), (409, &json!(".spec.address")), "{refused}");
    assert_eq!(apply(&c, &v2, &with_port("1")).await.0, 200);
    let (_, patched) = c.patch(&v1, "merge", &json!({"spec": {"address": "a:3"}})).await;
    assert_eq!(patched["metadata"]["managedFields"][0]["fieldsV1"], json!({"f:spec": {"f:host": {}}}), "{patched}");
    let (code, moved) = apply(&c, &v1, &gate("v1", "a", json!({"address": "a:3"}))).await;
    assert_eq!((code, &moved["spec"]), (200, &json!({"address": "a:3"})), "{moved}");
}
