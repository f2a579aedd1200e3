//! Server-side apply and field ownership.

use http::Method;
use serde_json::{Value, json};

use crate::custom_resources::{DEFINITIONS, TABS, definition, until};
use crate::harness::{Client, Harness, config_map, deployment, pod};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

async fn apply(c: &Client, path: &str, query: &str, config: &Value) -> (u16, Value) {
    let body = config.to_string().into_bytes();
    c.send(Method::PATCH, &format!("{path}?{query}"), "application/apply-patch+yaml", body).await
}

/// What a manager owns through a subresource.
pub fn owned(object: &Value, manager: &str, subresource: &str) -> Value {
    let entries = object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
    let found = entries.into_iter().find(|e| {
        e["manager"] == manager && e.get("subresource").and_then(Value::as_str).unwrap_or_default() == subresource
    });
    found.map_or(Value::Null, |entry| entry["fieldsV1"].clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_configuration_makes_changes_and_gives_back() {
    let h = Harness::start().await;
    let c = h.admin();
    let path = format!("{MAPS}/a");
    let wanted = config_map("a", json!({"k": "1", "l": "1"}));
    let (code, made) = apply(&c, &path, "fieldManager=one", &wanted).await;
    assert_eq!((code, &made["data"]), (201, &json!({"k": "1", "l": "1"})), "{made}");
    assert_eq!(owned(&made, "one", ""), json!({"f:data": {"f:k": {}, "f:l": {}}}));
    let (code, same) = apply(&c, &path, "fieldManager=one", &wanted).await;
    assert_eq!((code, &same), (200, &made), "what changes nothing is not written");

    let (code, conflict) = apply(&c, &path, "fieldManager=two", &config_map("a", json!({"k": "2"}))).await;
    assert_eq!((code, &conflict["reason"]), (409, &json!("Conflict")), "{conflict}");
    let cause = json!({"reason": "FieldManagerConflict", "message": "conflict with \"one\"", "field": ".data.k"});
    assert_eq!(conflict["details"]["causes"], json!([cause]));
    let forced = "fieldManager=two&force=true";
    let (code, taken) = apply(&c, &path, forced, &config_map("a", json!({"k": "2"}))).await;
    assert_eq!((code, &taken["data"]), (200, &json!({"k": "2", "l": "1"})));
    assert_eq!(owned(&taken, "one", ""), json!({"f:data": {"f:l": {}}}));

    let (_, left) = apply(&c, &path, "fieldManager=one", &config_map("a", json!({}))).await;
    assert_eq!(left["data"], json!({"k": "2"}), "{left}");
    let (code, dry) = apply(&c, &path, "fieldManager=x&dryRun=All", &config_map("a", json!({"n": "1"}))).await;
    assert_eq!((code, &dry["data"]["n"]), (200, &json!("1")));
    assert_eq!(c.get(&path).await.1["data"], json!({"k": "2"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_writer_owns_what_it_writes() {
    let h = Harness::start().await;
    let c = h.admin();
    let path = format!("{DEPLOYMENTS}/web");
    let (_, made) = c.post(&format!("{DEPLOYMENTS}?fieldManager=maker"), &deployment("web")).await;
    let spec = &owned(&made, "maker", "")["f:spec"];
    let container = &spec["f:template"]["f:spec"]["f:containers"][r#"k:{"name":"c"}"#];
    assert!(container["f:image"].is_object() && container["."].is_object(), "{made}");
    assert!(spec["f:progressDeadlineSeconds"].is_object(), "defaults are the maker's: {spec}");

    let patch = json!({"status": {"replicas": 1}});
    let (_, status) = c.patch(&format!("{path}/status?fieldManager=ctl"), "merge", &patch).await;
    assert_eq!(owned(&status, "ctl", "status"), json!({"f:status": {"f:replicas": {}}}), "{status}");
    let (_, _) = c.patch(&format!("{path}/scale?fieldManager=hpa"), "merge", &json!({"spec": {"replicas": 5}})).await;
    let (_, scaled) = c.get(&path).await;
    assert_eq!(owned(&scaled, "hpa", "scale"), json!({"f:spec": {"f:replicas": {}}}), "{scaled}");
    assert_eq!(owned(&scaled, "maker", "")["f:spec"]["f:replicas"], Value::Null);

    for (metadata, code) in [(json!({"namespace": "elsewhere"}), 400), (json!({"labels": {"a b": ""}}), 422)] {
        assert_eq!(c.patch(&format!("{path}/scale"), "merge", &json!({"metadata": metadata})).await.0, code);
    }

    // A scale is applied like anything else.
    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"},
        "spec": {"replicas": 2}});
    let (code, conflict) = apply(&c, &format!("{path}/scale"), "fieldManager=me", &scale).await;
    assert_eq!((code, &conflict["reason"]), (409, &json!("Conflict")), "{conflict}");
    let (code, scale) = apply(&c, &format!("{path}/scale"), "fieldManager=me&force=true", &scale).await;
    assert_eq!((code, &scale["spec"]["replicas"]), (200, &json!(2)), "{scale}");
    assert_eq!(owned(&c.get(&path).await.1, "me", "scale"), json!({"f:spec": {"f:replicas": {}}}));

    // A client can clear `managedFields` explicitly, but omitting them changes nothing.
    let reset = json!({"metadata": {"managedFields": [{}]}});
    let (_, bare) = c.patch(&path, "merge", &reset).await;
    assert_eq!(bare["metadata"]["managedFields"], Value::Null, "{bare}");
    let (_, again) = c.patch(&format!("{path}?fieldManager=x"), "merge", &json!({"spec": {"replicas": 7}})).await;
    let mut without = again.clone();
    without["metadata"].as_object_mut().expect("metadata").remove("managedFields");
    let (_, put) = c.put(&path, &without).await;
    assert_eq!(put["metadata"]["managedFields"], again["metadata"]["managedFields"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configurations_that_are_refused() {
    let h = Harness::start().await;
    let c = h.admin();
    let path = format!("{DEPLOYMENTS}/web");
    let check = async |query: &str, config: Value, expected: (u16, &str)| {
        let (code, status) = apply(&c, &path, query, &config).await;
        let message = status["message"].as_str().unwrap_or_default();
        assert_eq!((code, message), expected, "{config}");
    };
    let mine = "fieldManager=me";
    check(
        "",
        deployment("web"),
        (422, r#"PatchOptions.meta.k8s.io "" is invalid: fieldManager: Required value: is required for apply patch"#),
    )
    .await;
    check(mine, json!({"apiVersion": "v1", "kind": "Pod"}), (400, "invalid object type: /v1, Kind=Pod")).await;
    let mut unknown = deployment("web");
    unknown["spec"]["nope"] = 1.into();
    let words = "failed to create typed patch object (default/web; apps/v1, Kind=Deployment): .spec.nope: field not \
        declared in schema";
    unknown["metadata"]["namespace"] = "default".into();
    check(mine, unknown, (400, words)).await;
    let mut owners = deployment("web");
    owners["metadata"]["managedFields"] = json!([]);
    check(mine, owners, (400, "metadata.managedFields must be nil")).await;
    let words = "the name of the object (other) does not match the name on the URL (web)";
    check(mine, deployment("other"), (400, words)).await;
    assert_eq!(c.get(&path).await.0, 404, "nothing was made");
    let (code, _) = apply(&c, &format!("{path}/status"), mine, &deployment("web")).await;
    assert_eq!(code, 404, "a status does not make an object");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_applied_scale_has_preconditions_and_leaves_a_number() {
    let h = Harness::start().await;
    let c = h.admin();
    c.post(DEPLOYMENTS, &deployment("d")).await;
    for (metadata, spec, code) in [
        (json!({}), json!({"replicas": 3}), 200),
        (json!({"resourceVersion": "1"}), json!({}), 409),
        (json!({"uid": "x"}), json!({}), 409),
        (json!({"name": "other"}), json!({}), 400),
        (json!({}), json!({"replica": 1}), 400),
        (json!({}), json!({"replicas": -1}), 422),
        (json!({}), json!({}), 200),
    ] {
        let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": metadata, "spec": spec});
        assert_eq!(
            apply(&c, &format!("{DEPLOYMENTS}/d/scale"), "fieldManager=h&force=true", &scale).await.0,
            code,
            "{scale}"
        );
    }
    assert_eq!(c.get(&format!("{DEPLOYMENTS}/d")).await.1["spec"]["replicas"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_applied_configuration_goes_when_it_does_not_fit() {
    let h = Harness::start().await;
    let c = h.admin();
    let mut map = config_map("a", json!({}));
    map["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/last-applied-configuration": "{}"});
    c.post(MAPS, &map).await;
    map["metadata"]["annotations"] = json!({"a": "x".repeat(140_000)});
    let (_, applied) = apply(&c, &format!("{MAPS}/a"), "fieldManager=kubectl", &map).await;
    assert!(applied["metadata"]["annotations"] == map["metadata"]["annotations"], "{}", applied["message"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_scales_a_number_that_nobody_owns_does_not_come_to_own_it() {
    let h = Harness::start().await;
    let (c, path, mut manifest) = (h.admin(), format!("{DEPLOYMENTS}/d"), deployment("d"));
    assert_eq!(apply(&c, &path, "fieldManager=helm", &manifest).await.0, 201);
    assert_eq!(c.patch(&format!("{path}/scale"), "merge", &json!({"spec": {"replicas": 4}})).await.0, 200);
    assert!(owned(&c.get(&path).await.1, "helm", "").is_object(), "the others stay");
    manifest["spec"]["replicas"] = 2.into();
    assert_eq!(apply(&c, &path, "fieldManager=helm", &manifest).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scale_is_not_noted_as_what_was_last_applied() {
    let h = Harness::start().await;
    let (c, path, mut made) = (h.admin(), format!("{DEPLOYMENTS}/d"), deployment("d"));
    made["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/last-applied-configuration": made.to_string()});
    assert_eq!(c.post(DEPLOYMENTS, &made).await.0, 201);
    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": 3}});
    assert_eq!(apply(&c, &format!("{path}/scale"), "fieldManager=kubectl&force=true", &scale).await.0, 200);
    assert_eq!(c.get(&path).await.1["metadata"]["annotations"], made["metadata"]["annotations"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_scaled_to_zero_can_be_applied_again() {
    let h = Harness::start().await;
    let (c, path, mut config) = (h.admin(), format!("{DEPLOYMENTS}/d"), deployment("d"));
    config["spec"]["replicas"] = 2.into();
    assert_eq!(apply(&c, &path, "fieldManager=helm", &config).await.0, 201);
    for (replicas, code) in [(0, 200), (3, 409)] {
        assert_eq!(c.patch(&format!("{path}/scale"), "merge", &json!({"spec": {"replicas": replicas}})).await.0, 200);
        assert_eq!(apply(&c, &path, "fieldManager=helm", &config).await.0, code, "after {replicas}");
    }
}

/// Returns a CRD with two versions. The one that is not stored has an extra field with a default.
fn gadgets(map_type: &str) -> Value {
    let version = |name: &str, mut fields: Value| {
        fields["map"] =
            json!({"type": "object", "additionalProperties": {"type": "string"}, "x-kubernetes-map-type": map_type});
        fields["any"] = json!({"x-kubernetes-preserve-unknown-fields": true});
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}});
        json!({"name": name, "served": true, "storage": name == "v2", "schema": {"openAPIV3Schema": schema}})
    };
    let versions = [version("v1", json!({"extra": {"type": "string", "default": "d"}})), version("v2", json!({}))];
    json!({"metadata": {"name": "gadgets.a.io"},
        "spec": {"group": "a.io", "scope": "Cluster", "names": {"plural": "gadgets", "kind": "Gadget"}, "versions": versions}})
}

async fn apply_gadget(c: &Client, version: &str, query: &str, spec: Value) -> (u16, Value) {
    let config =
        json!({"apiVersion": format!("a.io/{version}"), "kind": "Gadget", "metadata": {"name": "g"}, "spec": spec});
    apply(c, &format!("/apis/a.io/{version}/gadgets/g"), query, &config).await
}

async fn with_gadgets() -> Harness {
    let h = Harness::start().await;
    assert_eq!(h.admin().post(DEFINITIONS, &gadgets("granular")).await.0, 201);
    until(&h.admin(), "/apis/a.io/v1/gadgets", 200).await;
    h
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_default_that_is_not_stored_is_no_change() {
    let h = with_gadgets().await;
    let (c, spec) = (h.admin(), json!({"map": {"a": "1"}}));
    let (_, first) = apply_gadget(&c, "v1", "fieldManager=a", spec.clone()).await;
    assert_eq!(apply_gadget(&c, "v1", "fieldManager=a", spec).await, (200, first));
    let (_, changed) = apply_gadget(&c, "v1", "fieldManager=a", json!({"map": {"a": "2"}})).await;
    assert_eq!(changed["metadata"]["generation"], 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owners_of_parts_follow_when_these_become_one_thing() {
    let h = with_gadgets().await;
    let c = h.admin();
    apply_gadget(&c, "v2", "fieldManager=a", json!({"map": {"a": "1"}, "any": {"x": 1}})).await;
    let (_, scalar) = apply_gadget(&c, "v2", "fieldManager=b&force=true", json!({"any": 5})).await;
    assert_eq!(owned(&scalar, "a", ""), json!({"f:spec": {"f:map": {"f:a": {}}}}));
    assert_eq!(c.patch(&format!("{DEFINITIONS}/gadgets.a.io"), "merge", &gadgets("atomic")).await.0, 200);
    let other = async || apply_gadget(&c, "v2", "fieldManager=c&dryRun=All", json!({"map": {"c": "1"}})).await;
    crate::harness::until("the map is a's", async || other().await.0 == 409).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_map_where_anything_goes_has_members_with_owners() {
    let h = with_gadgets().await;
    let c = h.admin();
    apply_gadget(&c, "v2", "fieldManager=a", json!({"any": "text"})).await;
    c.patch("/apis/a.io/v2/gadgets/g", "merge", &json!({"spec": {"any": {"x": 1}}})).await;
    assert_eq!(apply_gadget(&c, "v2", "fieldManager=b", json!({"any": {"x": 2}})).await.0, 409);
    let (code, kept) = apply_gadget(&c, "v2", "fieldManager=b", json!({"any": null})).await;
    assert_eq!((code, &kept["spec"]), (200, &json!({"any": {"x": 1}})));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_apply_to_a_subresource_does_not_own_what_it_cannot_change() {
    let h = Harness::start().await;
    let c = h.admin();
    assert_eq!(c.post(DEFINITIONS, &definition()).await.0, 201);
    until(&c, TABS, 200).await;
    let mut tab = json!({"apiVersion": "stable.example.com/v1", "kind": "CronTab", "spec": {"cron": "a"},
        "metadata": {"name": "a", "labels": {"a": "1"}}, "status": {"replicas": 1}});
    assert_eq!(apply(&c, &format!("{TABS}/a"), "fieldManager=user", &tab).await.0, 201);
    tab["metadata"]["labels"] = json!({"a": "2", "b": "2"});
    let (code, stored) = apply(&c, &format!("{TABS}/a/status"), "fieldManager=operator", &tab).await;
    assert_eq!((code, &stored["metadata"]["labels"]), (200, &json!({"a": "1"})), "{stored}");
    assert_eq!(owned(&stored, "operator", "status"), json!({"f:status": {"f:replicas": {}}}));

    let path = "/api/v1/namespaces/default/pods/a";
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    c.post("/api/v1/namespaces/default/serviceaccounts", &account).await;
    assert_eq!(apply(&c, path, "fieldManager=user", &pod("a")).await.0, 201);
    let ignored = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "labels": {"b": "2"}},
        "spec": {"hostname": "b"}, "status": {"message": "b"}});
    for subresource in ["resize", "ephemeralcontainers"] {
        let (code, stored) = apply(&c, &format!("{path}/{subresource}"), "fieldManager=other", &ignored).await;
        assert_eq!((code, owned(&stored, "other", subresource)), (200, Value::Null), "{stored}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_with_an_empty_list_clears_the_managers() {
    let h = Harness::start().await;
    let (c, path, mut object) = (h.admin(), format!("{MAPS}/a"), config_map("a", json!({"k": "1"})));
    assert_eq!(apply(&c, &path, "fieldManager=one", &object).await.0, 201);
    for (sent, is_kept) in [(Value::Null, true), (json!([]), false)] {
        object["metadata"]["managedFields"] = sent;
        let (code, stored) = c.put(&path, &object).await;
        assert_eq!((code, stored["metadata"].get("managedFields").is_some()), (200, is_kept), "{stored}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_apply_fails_if_managed_fields_exceed_the_size_limit() {
    let h = Harness::start().await;
    let (c, path) = (h.admin(), format!("{MAPS}/a"));
    let data = (0..4000).map(|n| (format!("{n:0200}"), "a")).collect();
    let (code, stored) = c.post(MAPS, &config_map("a", data)).await;
    assert_eq!((code, stored["metadata"].get("managedFields")), (201, None));
    let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
    assert_eq!(apply(&c, &path, "fieldManager=one", &config).await.0, 413);
    assert_eq!(c.patch(&path, "merge", &json!({"data": {"k": "1"}})).await.0, 200);
    assert_eq!(c.delete(&path, &json!({})).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_apply_leaves_rolling_updates_unless_a_user_set_their_parameters() {
    let h = Harness::start().await;
    let c = h.admin();
    for (kind, field, other_type, parameters) in [
        ("Deployment", "strategy", "Recreate", json!({"maxSurge": "25%"})),
        ("StatefulSet", "updateStrategy", "OnDelete", json!({"partition": 0})),
    ] {
        let all = format!("/apis/apps/v1/namespaces/default/{}s", kind.to_lowercase());
        let changed = if kind == "Deployment" { json!({"maxSurge": 3}) } else { json!({"partition": 3}) };
        for (name, expected) in [("applied", 200), ("nulled", 200), ("created", 200), ("shared", 422), ("patched", 422)]
        {
            let (path, mut object) = (format!("{all}/{name}"), deployment(name));
            object["kind"] = kind.into();
            let first = match name {
                "created" => c.post(&all, &object).await,
                _ => apply(&c, &path, "fieldManager=one", &object).await,
            };
            assert_eq!(first.0, 201, "{}", first.1);
            if name == "shared" {
                let part =
                    json!({"apiVersion": "apps/v1", "kind": kind, "spec": {field: {"rollingUpdate": parameters}}});
                assert_eq!(apply(&c, &path, "fieldManager=two", &part).await.0, 200);
            } else if name == "patched" {
                assert_eq!(c.patch(&path, "merge", &json!({"spec": {field: {"rollingUpdate": changed}}})).await.0, 200);
            }
            object["spec"][field] = json!({"type": other_type});
            if name == "nulled" {
                object["spec"][field]["rollingUpdate"] = Value::Null;
            }
            let (code, got) = apply(&c, &path, "fieldManager=one&force=true", &object).await;
            assert_eq!(code, expected, "{kind} {name}: {got}");
            assert!(code != 200 || !got.to_string().contains("rollingUpdate"), "{got}");
        }
    }
}
