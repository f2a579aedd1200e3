//! A status write on an abridged object has the result of its dry run, which uses the whole object.

use api::{ApiError, meta};
use apiserver_storage::listers::Listers as _;
use serde_json::{Value, json};

use super::fixture::{Fixture, request};
use super::{POD, PODS, code, pod};

/// Sends a status write as a dry run and for real, and compares the objects, errors and warnings.
async fn compare(cluster: &Fixture, method: &str, path: &str, manager: &str, body: &str) -> Result<Value, ApiError> {
    let format = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let path = format!("{path}/status?fieldValidation=Strict&fieldManager={manager}");
    let dry = request(method, &format!("{path}&dryRun=All"), format, body.as_bytes()).await;
    let mut real = request(method, &path, format, body.as_bytes()).await;
    real.now = dry.now;
    let mut expected = cluster.serve(&dry).await;
    let got = cluster.serve(&real).await;
    if let (Ok(expected), Ok(got)) = (&mut expected, &got) {
        meta::copy_field(&mut expected["metadata"], &got["metadata"], "resourceVersion");
    }
    assert_eq!(got.as_ref().map_err(ToString::to_string), expected.as_ref().map_err(ToString::to_string), "{body}");
    assert_eq!(real.warnings(), dry.warnings());
    got
}

#[tokio::test]
async fn a_workload_keeps_its_spec_and_field_managers() -> Result<(), ApiError> {
    for plural in ["deployments", "replicasets"] {
        let (cluster, all) = (Fixture::new(&[], &[]), format!("/apis/apps/v1/namespaces/default/{plural}"));
        let (path, spec) =
            (format!("{all}/a"), json!({"selector": {"matchLabels": {"app": "a"}}, "template": pod(json!({}))}));
        cluster
            .send("POST", &format!("{all}?fieldManager=a"), &json!({"metadata": {"name": "a"}, "spec": spec}))
            .await?;
        let mut stored =
            cluster.send("PATCH", &format!("{path}?fieldManager=b"), &json!({"spec": {"replicas": 2}})).await?;
        for (change, expected) in [
            (json!({"status": {"replicas": 1}}), 200),
            (json!({}), 200),
            (json!({"spec": {"replicas": 3}, "status": {"replicas": 2}}), 200),
            (json!({"metadata": {"labels": {"a": "b"}, "managedFields": []}}), 200),
            (json!({"spec": {"unknown": 1}}), 400),
            (json!({"status": {"replicas": "a"}}), 400),
            (json!({"status": {"replicas": -1}}), 422),
            (json!({"metadata": {"resourceVersion": "1"}}), 409),
        ] {
            let mut sent = stored.clone();
            json_patch::merge(&mut sent, &change);
            let result = compare(&cluster, "PUT", &path, "c", &sent.to_string()).await;
            assert_eq!(
                (result.as_ref().map_or_else(ApiError::code, |_| 200), *cluster.was_abridged.lock()),
                (expected, true),
                "{change}"
            );
            stored = result.unwrap_or(stored);
        }
        for broken in [format!("{stored}]"), stored.to_string().replacen('{', r#"{"spec":{},"#, 1)] {
            assert_eq!(code(compare(&cluster, "PUT", &path, "c", &broken).await), 400);
        }
        // With more than ten managers, the two that own the spec are merged.
        for manager in ('d'..='n').map(String::from) {
            let patch = json!({"metadata": {"annotations": {&manager: ""}}}).to_string();
            compare(&cluster, "PATCH", &path, &manager, &patch).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_pod_status_is_validated_against_the_spec() -> Result<(), ApiError> {
    let cluster = Fixture::new(&[], &[]);
    let mut sent = pod(json!({}));
    sent["spec"]["containers"][0]["restartPolicy"] = "Never".into();
    cluster.send("POST", PODS, &sent).await?;
    let container =
        |name: &str, field: &str, value: Value| json!({"containerStatuses": [{"name": name, field: value}]});
    let (ended, running) = (json!({"terminated": {"exitCode": 1}}), json!({"running": {}}));
    for (status, is_valid) in [
        (container("app", "allocatedResourcesStatus", json!([{"name": "memory"}])), true),
        (container("app", "allocatedResourcesStatus", json!([{"name": "cpu"}])), false),
        (container("proxy", "state", ended.clone()), true),
        (container("proxy", "state", running.clone()), true),
        (container("app", "state", ended), true),
        (container("app", "state", running), false),
        (json!({"nominatedNodeName": "m"}), false),
        (json!({"resourceClaimStatuses": [{"name": "a"}]}), false),
        (json!({"phase": 1}), false),
    ] {
        let result = compare(&cluster, "PATCH", POD, "a", &json!({"status": status}).to_string()).await;
        assert_eq!((result.is_ok(), *cluster.was_abridged.lock()), (is_valid, true), "{status}");
    }
    cluster.caches().resource(cluster.kind("", "v1", "pods")).pause_cache();
    cluster.send("PATCH", POD, &json!({"spec": {"activeDeadlineSeconds": 5}})).await?;
    compare(&cluster, "PATCH", POD, "a", r#"{"status":{"message":"a"}}"#).await.map(drop)
}

#[tokio::test]
async fn a_policy_for_the_status_sees_the_whole_spec() -> Result<(), ApiError> {
    let version = "admissionregistration.k8s.io/v1";
    let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["pods/status"]});
    let policy = json!({"apiVersion": version, "kind": "ValidatingAdmissionPolicy", "metadata": {"name": "a"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "!has(object.spec.volumes)"}]}});
    let binding = json!({"apiVersion": version, "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": "a"},
        "spec": {"policyName": "a", "validationActions": ["Deny"]}});
    let cluster = Fixture::new(&[policy, binding], &[]);
    cluster.send("POST", PODS, &pod(json!({}))).await?;
    assert_eq!(code(compare(&cluster, "PATCH", POD, "a", r#"{"status":{"message":"a"}}"#).await), 422);
    Ok(())
}

#[tokio::test]
async fn a_crd_is_decoded_once_and_its_status_write_skips_the_schemas() -> Result<(), ApiError> {
    let (cluster, all) = (Fixture::new(&[], &[]), "/apis/apiextensions.k8s.io/v1/customresourcedefinitions");
    let schema = |one: Value| {
        let number = json!({"type": "number", "minimum": one, "maximum": 1.5, "default": one, "enum": [one]});
        json!({"openAPIV3Schema": {"type": "object", "properties": {"n": number}}})
    };
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema(json!(1.0))});
    let spec =
        json!({"group": "a.io", "scope": "Cluster", "names": {"plural": "xs", "kind": "X"}, "versions": [version]});
    let created = cluster.send("POST", all, &json!({"metadata": {"name": "xs.a.io"}, "spec": spec})).await?;
    assert_eq!(created["spec"]["versions"][0]["schema"], schema(json!(1)));
    assert_eq!(cluster.conversions.lock()[..3], [1, 0, 1]);

    let (path, mut sent) = (format!("{all}/xs.a.io"), created.clone());
    sent["status"]["acceptedNames"] = created["spec"]["names"].clone();
    for (method, body) in [("PUT", sent), ("PATCH", json!({"status": {"storedVersions": null}}))] {
        let updated = compare(&cluster, method, &path, "a", &body.to_string()).await?;
        assert!(*cluster.was_abridged.lock() && updated["spec"] == created["spec"], "{method}");
        assert_eq!(updated["status"]["storedVersions"], json!(["v1"]));
    }
    Ok(())
}
