//! The verbs on a `ResourceStore` and an admission chain, without a server.

mod abridged;
mod fixture;

use api::{ApiError, meta};
use apiserver_model::user::User;
use apiserver_storage::listers::Listers as _;
use serde_json::{Value, json};

use self::fixture::{Fixture, request};
use super::read::{self, Read};

const PODS: &str = "/api/v1/namespaces/default/pods";
const POD: &str = "/api/v1/namespaces/default/pods/a";
const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases/a";

/// Returns a pod like those of Helm charts, with a merge patch applied.
fn pod(patch: Value) -> Value {
    let container = |name: &str| {
        json!({"name": name, "image": "app:1", "resources": {"limits": {"memory": "1024Mi"}},
            "readinessProbe": {"httpGet": {"port": 80}}, "volumeMounts": [{"name": "config", "mountPath": "/config"}]})
    };
    let mut pod = json!({"metadata": {"name": "a", "labels": {"app": "a"}}, "spec": {
        "nodeName": "n", "initContainers": [{"name": "init", "image": "app:1"}],
        "containers": [container("app"), container("proxy")],
        "volumes": [{"name": "config", "configMap": {"name": "a"}}]}});
    json_patch::merge(&mut pod, &patch);
    pod
}

fn lease() -> Value {
    json!({"metadata": {"name": "a"}, "spec": {"holderIdentity": "a", "leaseDurationSeconds": 40}})
}

fn code(result: Result<Value, ApiError>) -> u16 {
    result.expect_err("it is rejected").code()
}

#[tokio::test]
async fn frequent_writes_decode_once_and_encode_once() -> Result<(), ApiError> {
    let cluster = Fixture::new(&[], &[]);
    let created = cluster.send("POST", PODS, &pod(json!({}))).await?;
    assert_eq!(*cluster.conversions.lock(), [1, 0, 1, 2]);
    assert_eq!(created["spec"]["volumes"][1]["name"], created["spec"]["containers"][1]["volumeMounts"][1]["name"]);

    let status = json!({"status": {"phase": "Running", "containerStatuses": [{"name": "app", "ready": true}]}});
    let patched = cluster.send("PATCH", &format!("{POD}/status"), &status).await?;
    assert_eq!(*cluster.conversions.lock(), [1, 1, 1, 3]);
    assert_eq!((&patched["spec"], &patched["status"]["phase"]), (&created["spec"], &json!("Running")));

    let event = json!({"metadata": {"name": "a"}, "involvedObject": {"namespace": "default"}, "reason": "Scheduled"});
    cluster.send("POST", "/api/v1/namespaces/default/events", &event).await?;
    assert_eq!(*cluster.conversions.lock(), [1, 0, 1, 1]);

    let mut lease = cluster.send("PUT", LEASE, &lease()).await?;
    lease["spec"]["renewTime"] = "2026-01-01T00:00:00.000001Z".into();
    let mut lease = cluster.send("PUT", LEASE, &lease).await?;
    assert_eq!(*cluster.conversions.lock(), [1, 1, 1, 1]);

    lease["spec"]["renewTime"] = "2026-01-01T00:00:10.000001Z".into();
    let node = cluster.kind("coordination.k8s.io", "v1", "leases").message.as_ref().expect("a protobuf message");
    let message = protobuf::encode(lease.to_string().as_bytes(), node).map_err(ApiError::internal)?;
    let body = protobuf::wrap_in_envelope("coordination.k8s.io/v1", "Lease", &message);
    let renewed = cluster.serve(&request("PUT", LEASE, protobuf::MEDIA_TYPE, &body).await).await?;
    assert_eq!((*cluster.conversions.lock(), &renewed["spec"]), ([1, 1, 1, 1], &lease["spec"]));
    Ok(())
}

#[tokio::test]
async fn the_edits_of_pod_plugins_are_kept() -> Result<(), ApiError> {
    let (named, default) = (json!({"name": "x"}), json!({"name": "default", "namespace": "default"}));
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": default, "imagePullSecrets": [named]});
    let range = json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": default,
        "spec": {"limits": [{"type": "Container", "defaultRequest": {"cpu": "1"}}]}});
    let priority = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": named,
        "value": 7, "globalDefault": true});
    let runtime = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": named, "handler": "x",
        "overhead": {"podFixed": {"cpu": "1"}}});
    for (object, spec, pointer, expected) in [
        (account, json!({}), "/spec/imagePullSecrets/0/name", "x"),
        (range, json!({}), "/spec/containers/0/resources/requests/cpu", "1"),
        (priority, json!({}), "/spec/priorityClassName", "x"),
        (runtime, json!({"runtimeClassName": "x"}), "/spec/overhead/cpu", "1"),
    ] {
        let created = Fixture::new(&[object], &[]).send("POST", PODS, &pod(json!({"spec": spec}))).await?;
        assert_eq!(created.pointer(pointer), Some(&json!(expected)));
    }
    let cluster = Fixture::new(&[], &["--enable-admission-plugins=AlwaysPullImages"]);
    let created = cluster.send("POST", PODS, &pod(json!({}))).await?;
    assert_eq!(created["spec"]["containers"][0]["imagePullPolicy"], "Always");
    Ok(())
}

#[tokio::test]
async fn validation_sees_the_edit_of_a_policy() {
    let version = "admissionregistration.k8s.io/v1";
    let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"], "resources": ["leases"]});
    let expression = "[JSONPatch{op: 'add', path: '/spec/leaseDurationSeconds', value: -1}]";
    let policy = json!({"apiVersion": version, "kind": "MutatingAdmissionPolicy", "metadata": {"name": "a"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]},
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}]}});
    let binding = json!({"apiVersion": version, "kind": "MutatingAdmissionPolicyBinding", "metadata": {"name": "a"},
        "spec": {"policyName": "a"}});
    let error = Fixture::new(&[policy, binding], &[]).send("PUT", LEASE, &lease()).await.expect_err("it is invalid");
    assert!(error.to_string().contains("must be greater than 0"), "{error}");
}

#[tokio::test]
async fn a_create_needs_a_namespace_a_valid_object_and_a_free_name() -> Result<(), ApiError> {
    let (cluster, valid) = (Fixture::new(&[], &[]), pod(json!({})));
    assert_eq!(code(cluster.send("POST", "/api/v1/namespaces/missing/pods", &valid).await), 404);
    for invalid in [json!({"spec": {"volumes": null}}), json!({"metadata": {"labels": {"a b": ""}}})] {
        assert_eq!(code(cluster.send("POST", PODS, &pod(invalid)).await), 422);
    }
    cluster.send("POST", &format!("{PODS}?dryRun=All"), &valid).await?;
    cluster.send("POST", PODS, &valid).await?;
    assert_eq!(code(cluster.send("POST", PODS, &valid).await), 409);
    Ok(())
}

#[tokio::test]
async fn a_generated_name_that_is_taken_is_replaced() -> Result<(), ApiError> {
    let spread = json!({"topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {},
        "matchLabelKeys": ["app"]});
    let pod = pod(json!({"spec": {"restartPolicy": "Never", "topologySpreadConstraints": [spread]}}));
    let job = json!({"spec": {"template": {"spec": pod["spec"]}}});
    for (path, plural, mut object) in [(PODS, "pods", pod), ("/apis/batch/v1/namespaces/default/jobs", "jobs", job)] {
        let cluster = Fixture::new(&[], &[]);
        *cluster.take_next_name.lock() = true;
        object["metadata"] = json!({"generateName": "a-", "labels": {"app": "a"}});
        cluster.send("POST", path, &object).await?;
        assert_eq!(cluster.cached(plural).len(), 2);
    }
    Ok(())
}

#[tokio::test]
async fn updates_are_decided_by_the_store_when_the_cache_is_stale() -> Result<(), ApiError> {
    let cluster = Fixture::new(&[], &[]);
    let first = cluster.send("PUT", LEASE, &lease()).await?;
    cluster.caches().resource(cluster.kind("coordination.k8s.io", "v1", "leases")).pause_cache();
    cluster.send("PATCH", LEASE, &json!({"spec": {"holderIdentity": "b"}})).await?;
    let mut newest = cluster.send("PATCH", LEASE, &json!({"spec": {"leaseTransitions": 1}})).await?;
    assert_eq!(newest["spec"]["holderIdentity"], "b");
    assert_eq!(code(cluster.send("PUT", LEASE, &first).await), 409);
    assert_eq!(cluster.send("PUT", LEASE, &newest).await?, newest);
    newest["spec"]["holderIdentity"] = "c".into();
    assert_eq!(cluster.send("PUT", LEASE, &newest).await?["spec"], newest["spec"]);
    Ok(())
}

#[tokio::test]
async fn a_put_or_apply_that_creates_needs_the_create_permission() -> Result<(), ApiError> {
    let body = br#"{"apiVersion":"coordination.k8s.io/v1","kind":"Lease","metadata":{"name":"a"}}"#;
    for (method, format) in [("PUT", "application/json"), ("PATCH", "application/apply-patch+yaml")] {
        let (cluster, path) = (Fixture::new(&[], &[]), format!("{LEASE}?fieldManager=test"));
        let mut anonymous = request(method, &path, format, body).await;
        anonymous.user = User::anonymous();
        assert_eq!(code(cluster.serve(&anonymous).await), 403);
        cluster.serve(&request(method, &path, format, body).await).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_deleted_pod_waits_for_its_grace_period_and_its_finalizers() -> Result<(), ApiError> {
    for finalizers in [json!(null), json!(["example.com/a"])] {
        let cluster = Fixture::new(&[], &[]);
        let sent = pod(json!({"metadata": {"finalizers": finalizers}, "spec": {"terminationGracePeriodSeconds": 70}}));
        let mut expected = cluster.send("POST", PODS, &sent).await?;
        assert_eq!(code(cluster.send("DELETE", POD, &json!({"preconditions": {"uid": "other"}})).await), 409);
        for (options, seconds) in [(json!({}), 70), (json!({}), 70), (json!({"gracePeriodSeconds": 0}), 0)] {
            let marked = cluster.send("DELETE", POD, &options).await?;
            json_patch::merge(
                &mut expected["metadata"],
                &json!({"deletionGracePeriodSeconds": seconds, "generation": 2}),
            );
            for field in ["deletionTimestamp", "resourceVersion"] {
                meta::copy_field(&mut expected["metadata"], &marked["metadata"], field);
            }
            assert_eq!((meta::is_deleting(&marked), &marked), (true, &expected));
        }
        if !finalizers.is_null() {
            cluster.send("PATCH", POD, &json!({"metadata": {"finalizers": null}})).await?;
        }
        assert_eq!(code(cluster.send("DELETE", POD, &json!({})).await), 404);
    }
    Ok(())
}

#[tokio::test]
async fn get_and_list_need_only_the_resource_store() -> Result<(), ApiError> {
    let cluster = Fixture::new(&[], &[]);
    let created = cluster.send("POST", PODS, &pod(json!({}))).await?;
    cluster.send("POST", PODS, &pod(json!({"metadata": {"name": "b", "labels": null}}))).await?;
    let kind = cluster.kind("", "v1", "pods");
    let resource = &cluster.caches().resource(kind);
    for (name, expected) in [("a", Some(created)), ("c", None)] {
        let request = &request("GET", &format!("{PODS}/{name}"), "application/json", b"").await;
        assert_eq!(
            read::find_object(&Read { resource, kind, request, features: kind.features })
                .await?
                .map(|entry| entry.value()),
            expected
        );
    }
    for (query, names, continues) in [("", "ab", false), ("limit=1", "a", true), ("labelSelector=!app", "b", false)] {
        let request = &request("GET", &format!("{PODS}?{query}"), "application/json", b"").await;
        let page =
            read::select_objects(&Read { resource, kind, request, features: kind.features }, &cluster, false).await?;
        let found: String = page.items.map(|entry| entry.name().to_owned()).collect();
        assert_eq!((&*found, page.next_after.is_some()), (names, continues), "{query}");
    }
    Ok(())
}

#[tokio::test]
async fn an_event_of_the_newer_group_keeps_its_own_rules_and_preconditions() -> Result<(), ApiError> {
    let (cluster, events) = (Fixture::new(&[], &[]), "/apis/events.k8s.io/v1/namespaces/default/events");
    let event = json!({"metadata": {"generateName": "a-"}, "eventTime": "2026-01-01T00:00:00.000000Z",
        "type": "Normal", "action": "a", "reason": "a", "reportingController": "a", "reportingInstance": "a"});
    *cluster.take_next_name.lock() = true;
    let created = cluster.send("POST", events, &event).await?;
    let path = format!("{events}/{}", meta::name(&created));
    assert_eq!(code(cluster.send("PATCH", &path, &json!({"reason": "b"})).await), 422);
    cluster.send("PATCH", &path, &json!({"metadata": {"labels": {"a": "b"}}})).await?;
    assert_eq!(code(cluster.send("PUT", &path, &created).await), 409);
    Ok(())
}
