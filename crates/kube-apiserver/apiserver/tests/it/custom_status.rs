//! A status write of a custom resource skips its spec, and must have the result of its dry run, which does not.

use serde_json::{Value, json};

use crate::custom_resources::{DEFINITIONS, TABS, definition, tab, until, until_that};
use crate::harness::{Client, Harness};

/// Defines CronTabs with these fields in their schema, and creates one.
async fn created(more_schema: Value, object: &Value) -> (Harness, Client) {
    let (h, mut crd) = (Harness::start().await, definition());
    json_patch::merge(&mut crd["spec"]["versions"][1]["schema"]["openAPIV3Schema"], &more_schema);
    let c = h.admin();
    assert_eq!(c.post(DEFINITIONS, &crd).await.0, 201);
    until(&c, TABS, 200).await;
    assert_eq!(c.post(TABS, object).await.0, 201);
    (h, c)
}

/// Sends a change as a patch or an update, and returns the status code.
async fn compare(c: &Client, is_patch: bool, change: &Value) -> u16 {
    let (_, mut whole) = c.get(&format!("{TABS}/a")).await;
    let is_cached = |_, list: &Value| list["items"][0]["metadata"] == whole["metadata"];
    until_that(c, &format!("{TABS}?resourceVersion=0"), is_cached).await;
    json_patch::merge(&mut whole, change);
    let mut results = Vec::new();
    for query in ["dryRun=All", ""] {
        let path = format!("{TABS}/a/status?fieldManager=operator&{query}");
        let (code, mut got) = if is_patch { c.patch(&path, "merge", change).await } else { c.put(&path, &whole).await };
        got["metadata"]["resourceVersion"].take();
        // The entries are ordered by their time, and a second may pass between the two requests.
        if let Some(managers) = got["metadata"]["managedFields"].as_array_mut() {
            managers.iter_mut().for_each(|manager| manager["time"] = Value::Null);
            managers.sort_by_key(Value::to_string);
        }
        results.push((code, got));
    }
    assert_eq!(results[1], results[0], "{change}");
    results[0].0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_spec_and_its_managers_are_kept() {
    let (_h, c) = created(json!({}), &tab("a", json!({"cron": "*", "ports": [{"name": "http", "port": 80}]}))).await;
    for is_patch in [true, false] {
        for (change, expected) in [
            (json!({"status": {"replicas": 1}}), 200),
            (json!({"status": {"replicas": 1}}), 200),
            (json!({"metadata": {"labels": {"a": "b"}}, "status": {"selector": "a=b", "unknown": 1}}), 200),
            (json!({"spec": {"cron": "not valid"}, "status": {"replicas": 2}}), 200),
            (json!({"status": {"replicas": "a"}}), 422),
            (json!({"metadata": {"resourceVersion": "1"}, "status": {"replicas": 3}}), 409),
            (json!({"status": null}), 200),
        ] {
            assert_eq!(compare(&c, is_patch, &change).await, expected, "{change}");
        }
    }
    assert_eq!(c.get(&format!("{TABS}/a")).await.1["spec"]["ports"][0]["port"], 80);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_that_reads_the_spec_is_enforced() {
    let rule = "!has(self.status) || !has(self.spec.cron) || self.status.replicas <= self.spec.replicas";
    let (_h, c) = created(json!({"x-kubernetes-validations": [{"rule": rule}]}), &tab("a", json!({"cron": "*"}))).await;
    for (replicas, expected) in [(1, 200), (2, 422)] {
        assert_eq!(compare(&c, true, &json!({"status": {"replicas": replicas}})).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_without_a_spec_gets_none() {
    let object = json!({"apiVersion": "stable.example.com/v1", "kind": "CronTab", "metadata": {"name": "a"}});
    let (_h, c) = created(json!({}), &object).await;
    assert_eq!(compare(&c, true, &json!({"status": {"replicas": 1}})).await, 200);
    assert_eq!(c.get(&format!("{TABS}/a")).await.1.get("spec"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_size_limit_counts_the_spec() {
    let open = json!({"x-kubernetes-preserve-unknown-fields": true});
    let many = json!({"cron": "*", "items": vec![json!({}); 60_000]});
    let (_h, c) = created(json!({"properties": {"spec": open, "status": open}}), &tab("a", many.clone())).await;
    assert_eq!(compare(&c, true, &json!({"status": many})).await, 400);
}
