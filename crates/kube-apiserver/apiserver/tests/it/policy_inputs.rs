//! Admission policies, webhooks and authorizers decide on the same input as upstream's.

use http::Method;
use serde_json::{Value, json};

use crate::access::binding;
use crate::custom_resources::{DEFINITIONS, TABS, definition, tab, until};
use crate::harness::{Client, Harness, config_map, deployment, pod};
use crate::mock_server::{MockServer, file};
use crate::policies::{about, bind, make, validate};

const CORE: &str = "/api/v1/namespaces/default";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";

async fn create(c: &Client, path: &str, object: &Value) -> Value {
    let (code, made) = c.post(path, object).await;
    assert_eq!(code, 201, "{made}");
    made
}

async fn enforce(c: &Client, name: &str, policy: Value) {
    validate(c, name, policy).await;
    bind(c, name, name, json!({"validationActions": ["Deny"]})).await;
}

async fn mutate(c: &Client, name: &str, constraints: Value, patch: &str) {
    let policy = json!({"matchConstraints": constraints, "reinvocationPolicy": "IfNeeded",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": patch}}]});
    make(c, "MutatingAdmissionPolicy", "mutatingadmissionpolicies", name, policy).await;
    make(c, "MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings", name, json!({"policyName": name}))
        .await;
}

/// Grants rules to a user, and waits until the binding is in effect.
async fn grant(h: &Harness, user: &str, mut rules: Vec<Value>) {
    rules.push(json!({"verbs": ["list"], "apiGroups": [""], "resources": ["limitranges"]}));
    create(&h.admin(), &format!("{RBAC}/clusterroles"), &json!({"metadata": {"name": user}, "rules": rules})).await;
    create(&h.admin(), &format!("{RBAC}/clusterrolebindings"), &binding("ClusterRoleBinding", user, user, user)).await;
    until(&h.user(user, None), "/api/v1/limitranges", 200).await;
}

/// Registers a validating webhook that allows everything, and returns it.
async fn observe(c: &Client, operations: &[&str], resources: &[&str]) -> MockServer {
    let hook = MockServer::admission_webhook().await;
    let ca = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, &hook.ca);
    let webhook = json!({
        "name": "observe.example.com", "clientConfig": {"url": hook.url, "caBundle": ca},
        "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "rules": [{"operations": operations, "apiGroups": ["*"], "apiVersions": ["*"], "resources": resources}],
    });
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    create(c, path, &json!({"metadata": {"name": "observe"}, "webhooks": [webhook]})).await;
    hook
}

/// Returns the last body that a webhook received.
fn last(hook: &MockServer) -> Value {
    hook.asked.lock().pop().expect("the webhook was called")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collection_delete_has_no_name() {
    let (h, none) = (Harness::start().await, json!({}));
    let c = h.admin();
    create(&c, MAPS, &config_map("keep", json!({}))).await;
    // The exclusion does not apply, because it also matches the request's name.
    let rule = json!({"operations": ["DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
    let mut excluded = rule.clone();
    excluded["resourceNames"] = json!(["keep"]);
    let constraints = json!({"resourceRules": [rule], "excludeResourceRules": [excluded]});
    enforce(&c, "p", json!({"matchConstraints": constraints, "validations": [{"expression": "has(request.name)"}]}))
        .await;
    for query in ["", "?fieldSelector=metadata.name%3Dkeep"] {
        assert_eq!(c.delete(&format!("{MAPS}{query}"), &none).await.0, 422, "{query}");
    }
    assert_eq!(c.delete(&format!("{MAPS}/keep"), &none).await.0, 200);

    let (hook, pods) = (observe(&c, &["DELETE"], &["pods"]).await, format!("{CORE}/pods"));
    create(&c, &pods, &pod("a")).await;
    assert_eq!(c.delete(&pods, &json!({"orphanDependents": false})).await.0, 200);
    let request = &last(&hook)["request"];
    assert_eq!((request.get("name"), &request["oldObject"]["metadata"]["name"]), (None, &json!("a")));
    let options = json!({"apiVersion": "meta.k8s.io/v1", "kind": "DeleteOptions", "orphanDependents": false});
    assert_eq!(request["options"], options);

    // Built-in plugins still protect what they protected.
    assert_eq!(c.delete("/apis/scheduling.k8s.io/v1/priorityclasses", &none).await.0, 200);
    assert_eq!(c.get("/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical").await.0, 200);
    assert_eq!(c.delete("/api/v1/namespaces", &none).await.0, 405);
    grant(&h, "system:node:a", vec![json!({"verbs": ["*"], "apiGroups": [""], "resources": ["nodes"]})]).await;
    create(&c, "/api/v1/nodes", &json!({"metadata": {"name": "a"}})).await;
    let kubelet = h.user("system:node:a", Some("system:nodes"));
    assert_eq!(kubelet.delete("/api/v1/nodes", &none).await.0, 403);
    assert_eq!(kubelet.delete("/api/v1/nodes/a", &none).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_see_and_rerun_as_upstream() {
    let h = Harness::start().await;
    let c = h.admin();
    let policy = json!({"matchConstraints": about("", "secrets"),
        "matchConditions": [{"name": "c", "expression": "namespaceObject == null"}],
        "validations": [{"expression": "namespaceObject.metadata.name != 'default'", "reason": "Forbidden"}]});
    enforce(&c, "namespace", policy).await;
    assert_eq!(c.post(&format!("{CORE}/secrets"), &json!({"metadata": {"name": "s"}})).await.0, 403);

    let append = "[JSONPatch{op: 'add', path: '/data/runs', value: object.data.runs + 'x'}]";
    mutate(&c, "append", about("", "configmaps"), append).await;
    assert_eq!(create(&c, MAPS, &config_map("a", json!({"runs": ""}))).await["data"]["runs"], "xx");

    create(&c, DEFINITIONS, &definition()).await;
    until(&c, TABS, 200).await;
    let null = "[JSONPatch{op: 'add', path: '/spec/ports', value: null}]";
    mutate(&c, "null", about("stable.example.com", "crontabs"), null).await;
    let (code, refused) = c.post(TABS, &tab("t", json!({"cron": "x"}))).await;
    assert_eq!((code, &refused["details"]["causes"][0]["field"]), (422, &json!("spec.ports")), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_that_are_not_stored_have_managed_fields_in_admission() {
    let h = Harness::start().await;
    let (c, deployments) = (h.admin(), "/apis/apps/v1/namespaces/default/deployments");
    create(&c, &format!("{CORE}/pods"), &pod("a")).await;
    create(&c, &format!("{deployments}?fieldManager=first"), &deployment("d")).await;
    let resources = ["pods/*", "serviceaccounts/token", "subjectaccessreviews", "deployments/scale"];
    let hook = observe(&c, &["CREATE", "UPDATE"], &resources).await;
    let review = json!({"spec": {"user": "u", "nonResourceAttributes": {"verb": "get", "path": "/"}}});
    for (path, object, field) in [
        (REVIEWS.to_owned(), review, "f:spec"),
        (format!("{CORE}/serviceaccounts/default/token"), json!({"spec": {}}), "f:spec"),
        (format!("{CORE}/pods/a/binding"), json!({"metadata": {"name": "a"}, "target": {"name": "n"}}), "f:target"),
        (
            format!("{CORE}/pods/a/eviction"),
            json!({"metadata": {"name": "a"}, "deleteOptions": {"gracePeriodSeconds": 1}}),
            "f:deleteOptions",
        ),
    ] {
        create(&c, &format!("{path}?fieldManager=m"), &object).await;
        let owner = &last(&hook)["request"]["object"]["metadata"]["managedFields"][0];
        assert!(owner["manager"] == "m" && owner["fieldsV1"][field].is_object(), "{path}: {owner}");
    }
    let scale = format!("{deployments}/d/scale?fieldManager=second");
    assert_eq!(c.patch(&scale, "merge", &json!({"spec": {"replicas": 3}})).await.0, 200);
    let request = &last(&hook)["request"];
    for (which, manager) in [("oldObject", "first"), ("object", "second")] {
        let owner = &request[which]["metadata"]["managedFields"][0];
        let found = json!([owner["manager"], owner["apiVersion"], owner["fieldsV1"]]);
        assert_eq!(found, json!([manager, "autoscaling/v1", {"f:spec": {"f:replicas": {}}}]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authorizers_see_versions_selectors_and_wildcards() {
    let hook = MockServer::start(|_, _, review| match review["spec"]["resourceAttributes"]["resource"].as_str() {
        Some("broken") => json!("nonsense"),
        _ => json!({"status": {"allowed": false}}),
    })
    .await;
    let webhook = json!({
        "timeout": "10s", "subjectAccessReviewVersion": "v1", "failurePolicy": "NoOpinion",
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": hook.kubeconfig},
    });
    let config = json!({"apiVersion": "apiserver.config.k8s.io/v1beta1", "kind": "AuthorizationConfiguration",
        "authorizers": [{"type": "RBAC", "name": "rbac"}, {"type": "Webhook", "name": "hook", "webhook": webhook}]});
    let h = Harness::with_flags(&["--authorization-config", &file(&hook.dir, "authz.yaml", &config.to_string())]).await;
    let (c, jane, authentication) = (h.admin(), h.user("jane", None), ["authentication.k8s.io"]);
    let rules = vec![
        json!({"verbs": ["create"], "apiGroups": [""], "resources": ["configmaps", "pods/exec"]}),
        json!({"verbs": ["impersonate-on:user-info:get"], "nonResourceURLs": ["/version"]}),
        json!({"verbs": ["impersonate:user-info"], "apiGroups": authentication, "resources": ["users", "groups"],
            "resourceNames": ["joe", "*"]}),
    ];
    grant(&h, "jane", rules).await;
    for (resource, allowed) in [("pods/exec", true), ("pods", false)] {
        let review = json!({"spec": {"user": "jane", "resourceAttributes": {"verb": "create", "resource": resource}}});
        assert_eq!(create(&c, REVIEWS, &review).await["status"]["allowed"], allowed, "{resource}");
    }
    assert_eq!(last(&hook)["spec"]["resourceAttributes"]["version"], "*");

    for (groups, code) in [("a b c d", 200), ("a b c", 403), ("a b c system:masters", 403)] {
        let mut headers = vec![("impersonate-user", "joe")];
        headers.extend(groups.split(' ').map(|group| ("impersonate-group", group)));
        assert_eq!(jane.exchange(Method::GET, "/version", &headers, Vec::new()).await.0, code, "{groups}");
    }
    assert_eq!(last(&hook)["spec"]["resourceAttributes"]["version"], "v1");

    let validations = [
        "authorizer.group('').resource('broken').check('get').errored()",
        "!authorizer.group('').resource('pods').fieldSelector('a=b').labelSelector('c').check('list').errored()",
    ]
    .map(|expression| json!({"expression": expression}));
    enforce(&c, "p", json!({"matchConstraints": about("", "configmaps"), "validations": validations})).await;
    create(&jane, MAPS, &config_map("a", json!({}))).await;
    let asked = &last(&hook)["spec"]["resourceAttributes"];
    let keys = ["fieldSelector", "labelSelector"].map(|selector| &asked[selector]["requirements"][0]["key"]);
    assert_eq!(json!([asked["version"], keys]), json!(["*", ["a", "c"]]));
}
