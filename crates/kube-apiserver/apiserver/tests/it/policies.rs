//! Admission policies in CEL.

use serde_json::{Value, json};

use crate::custom_resources::{DEFINITIONS, definition, until};
use crate::harness::{Client, Harness, config_map, deployment};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

pub fn about(group: &str, resource: &str) -> Value {
    json!({"resourceRules": [{"operations": ["CREATE", "UPDATE"], "apiGroups": [group], "apiVersions": ["v1"],
        "resources": [resource]}]})
}

pub async fn make(client: &Client, kind: &str, plural: &str, name: &str, spec: Value) -> Value {
    let object = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name},
        "spec": spec});
    let (code, made) = client.post(&format!("{GROUP}/{plural}"), &object).await;
    assert_eq!(code, 201, "{made}");
    made
}

pub async fn validate(client: &Client, name: &str, spec: Value) -> Value {
    make(client, "ValidatingAdmissionPolicy", "validatingadmissionpolicies", name, spec).await
}

pub async fn bind(client: &Client, policy: &str, name: &str, mut spec: Value) {
    spec["policyName"] = policy.into();
    make(client, "ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings", name, spec).await;
}

fn replicas(name: &str, count: i64) -> Value {
    let mut deployment = deployment(name);
    deployment["spec"]["replicas"] = count.into();
    deployment
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_holds_where_it_is_bound() {
    let h = Harness::start().await;
    let c = h.admin();
    let policy = json!({
        "matchConstraints": about("apps", "deployments"),
        "matchConditions": [{"name": "not-free", "expression": "object.metadata.name != 'free'"}],
        "variables": [{"name": "count", "expression": "object.spec.replicas"}],
        "validations": [{"expression": "variables.count > 1",
            "messageExpression": "'wants replicas > 1, got ' + string(variables.count)"}],
    });
    let made = validate(&c, "p", policy).await;
    assert_eq!(made["status"], json!({"observedGeneration": 1, "typeChecking": {}}));
    assert_eq!(c.post(DEPLOYMENTS, &replicas("unbound", 1)).await.0, 201);
    bind(&c, "p", "b", json!({"validationActions": ["Deny"]})).await;
    let (code, refused) = c.post(DEPLOYMENTS, &replicas("a", 1)).await;
    let words = "deployments.apps \"a\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' denied request: wants \
                 replicas > 1, got 1";
    assert_eq!((code, refused["message"].as_str(), &refused["reason"]), (422, Some(words), &json!("Invalid")));
    assert_eq!(c.post(DEPLOYMENTS, &replicas("a", 2)).await.0, 201);
    assert_eq!(c.post(DEPLOYMENTS, &replicas("free", 1)).await.0, 201);
    let patch = json!({"spec": {"replicas": 0}});
    assert_eq!(c.patch(&format!("{DEPLOYMENTS}/a"), "merge", &patch).await.0, 422);

    let warn = json!([{"op": "replace", "path": "/spec/validationActions", "value": ["Warn"]}]);
    let binding = format!("{GROUP}/validatingadmissionpolicybindings/b");
    assert_eq!(c.patch(&binding, "json", &warn).await.0, 200);
    let headers = [("content-type", "application/json")];
    let body = replicas("b", 1).to_string().into_bytes();
    let (code, headers, _) = c.exchange(http::Method::POST, DEPLOYMENTS, &headers, body).await;
    let warning = headers.get("warning").and_then(|value| value.to_str().ok()).unwrap_or_default();
    assert!(code == 201 && warning.contains("Validation failed for ValidatingAdmissionPolicy 'p'"), "{warning}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_has_parameters() {
    let h = Harness::start().await;
    let c = h.admin();
    let policy = json!({
        "matchConstraints": about("", "secrets"),
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "validations": [{"expression": "object.metadata.name.startsWith(params.data.prefix)", "reason": "Forbidden"}],
    });
    validate(&c, "p", policy).await;
    let reference = json!({"name": "limits", "parameterNotFoundAction": "Deny"});
    bind(&c, "p", "b", json!({"validationActions": ["Deny"], "paramRef": reference})).await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = |name: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
    let (code, refused) = c.post(secrets, &secret("a-x")).await;
    let message = refused["message"].as_str().unwrap_or_default();
    assert!(code == 422 && message.contains("failed to configure binding: no params found"), "{refused}");
    assert_eq!(c.post(MAPS, &config_map("limits", json!({"prefix": "a-"}))).await.0, 201);
    assert_eq!(c.post(secrets, &secret("a-x")).await.0, 201);
    assert_eq!(c.post(secrets, &secret("b-x")).await.0, 403);

    // A user who may write policies but not read Secrets cannot read them through a policy.
    let rules = json!([{"verbs": ["*"], "apiGroups": ["admissionregistration.k8s.io"], "resources": ["*"]}]);
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "author"},
        "rules": rules});
    assert_eq!(c.post("/apis/rbac.authorization.k8s.io/v1/clusterroles", &role).await.0, 201);
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": "author"}, "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole",
        "name": "author"}, "subjects": [{"kind": "User", "name": "jane"}]});
    assert_eq!(c.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await.0, 201);
    let policy = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
        "metadata": {"name": "peek"}, "spec": {"matchConstraints": about("", "pods"),
            "paramKind": {"apiVersion": "v1", "kind": "Secret"}, "validations": [{"expression": "false"}]}});
    let (code, refused) = h.user("jane", None).post(&format!("{GROUP}/validatingadmissionpolicies"), &policy).await;
    let message = refused["message"].as_str().unwrap_or_default();
    assert!(code == 422 && message.contains(r#"must have "get" permission on all objects"#), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_has_no_answer_is_refused_or_ignored() {
    let h = Harness::start().await;
    let c = h.admin();
    let policy = json!({
        "matchConstraints": about("", "configmaps"),
        "validations": [{"expression": "object.data.must == 'be'"}],
    });
    validate(&c, "p", policy).await;
    bind(&c, "p", "b", json!({"validationActions": ["Deny"]})).await;
    let (code, refused) = c.post(MAPS, &config_map("a", json!({"x": "y"}))).await;
    let message = refused["message"].as_str().unwrap_or_default();
    assert!(code == 422 && message.ends_with("resulted in error: no such key: must"), "{refused}");
    let path = format!("{GROUP}/validatingadmissionpolicies/p");
    let (code, changed) = c.patch(&path, "merge", &json!({"spec": {"failurePolicy": "Ignore"}})).await;
    assert_eq!((code, &changed["status"]["observedGeneration"]), (200, &json!(2)));
    assert_eq!(c.post(MAPS, &config_map("a", json!({"x": "y"}))).await.0, 201);
    assert_eq!(c.post(MAPS, &config_map("b", json!({"must": "not"}))).await.0, 422);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rights_of_the_writer_count() {
    let h = Harness::start().await;
    let c = h.admin();
    let policy = json!({
        "matchConstraints": about("", "configmaps"),
        "validations": [{"expression": "authorizer.group('').resource('nodes').check('delete').allowed()",
            "reason": "Forbidden"}],
    });
    validate(&c, "p", policy).await;
    bind(&c, "p", "b", json!({"validationActions": ["Deny"]})).await;
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "jane"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"},
        "subjects": [{"kind": "User", "name": "jane"}]});
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    assert_eq!(c.post(bindings, &role).await.0, 201);
    let (code, refused) = h.user("jane", None).post(MAPS, &config_map("a", json!({}))).await;
    let message = refused["message"].as_str().unwrap_or_default();
    assert!(code == 403 && message.contains("failed expression: authorizer"), "{refused}");
    assert_eq!(c.post(MAPS, &config_map("a", json!({}))).await.0, 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_change_objects() {
    let h = Harness::start().await;
    let c = h.admin();
    let configuration = r#"Object{metadata: Object.metadata{annotations: {"mutated-by": "admission-policy"}}}"#;
    let patch = r#"[JSONPatch{op: "add", path: "/metadata/annotations/" + jsonpatch.escapeKey("a/b"),
        value: string(object.spec.replicas)}]"#;
    let policy = json!({
        "matchConstraints": about("apps", "deployments"), "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": configuration}},
            {"patchType": "JSONPatch", "jsonPatch": {"expression": patch}}],
    });
    make(&c, "MutatingAdmissionPolicy", "mutatingadmissionpolicies", "p", policy).await;
    let bindings = "mutatingadmissionpolicybindings";
    make(&c, "MutatingAdmissionPolicyBinding", bindings, "b", json!({"policyName": "p"})).await;
    // Not run in the first round, so not in the second.
    let early = json!({"matchConstraints": about("apps", "deployments"), "reinvocationPolicy": "IfNeeded",
        "matchConditions": [{"name": "c", "expression": "has(object.metadata.annotations)"}],
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": patch.replace("a/b", "early")}}]});
    make(&c, "MutatingAdmissionPolicy", "mutatingadmissionpolicies", "early", early).await;
    make(&c, "MutatingAdmissionPolicyBinding", bindings, "early", json!({"policyName": "early"})).await;
    let (code, made) = c.post(DEPLOYMENTS, &replicas("a", 2)).await;
    let annotations = json!({"mutated-by": "admission-policy", "a/b": "2"});
    assert_eq!((code, &made["metadata"]["annotations"]), (201, &annotations), "{made}");

    let all = json!([{"op": "add", "path": "/spec/matchConstraints/resourceRules/0/operations", "value": ["*"]},
        {"op": "add", "path": "/spec/matchConditions", "value": [{"name": "c", "expression": "object.spec.replicas > 0"}]}]);
    assert_eq!(c.patch(&format!("{GROUP}/mutatingadmissionpolicies/p"), "json", &all).await.0, 200);
    assert_eq!(c.delete(&format!("{DEPLOYMENTS}/a"), &json!({})).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_is_told_what_cannot_be() {
    let h = Harness::start().await;
    let c = h.admin();
    assert_eq!(c.post(DEFINITIONS, &definition()).await.0, 201);
    until(&c, "/apis/stable.example.com/v1", 200).await;
    let tabs = json!({"resourceRules": [{"operations": ["CREATE"], "apiGroups": ["stable.example.com"],
        "apiVersions": ["v1"], "resources": ["crontabs"]}]});
    for (name, matched, kind) in [
        ("deployments", about("apps", "deployments"), "apps/v1, Kind=Deployment"),
        ("tabs", tabs, "stable.example.com/v1, Kind=CronTab"),
    ] {
        let with = |validation: Value| json!({"matchConstraints": matched, "validations": [validation]});
        let made = validate(&c, name, with(json!({"expression": "object.spec.replicas > 1"}))).await;
        assert_eq!(made["status"], json!({"observedGeneration": 1, "typeChecking": {}}));
        let wrong = json!({"expression": "object.spec.replicas > '1'",
            "messageExpression": "'wants replicas > 1, got ' + object.spec.replicas"});
        let path = format!("{GROUP}/validatingadmissionpolicies/{name}");
        let (code, changed) = c.patch(&path, "merge", &json!({"spec": with(wrong)})).await;
        let told = |field: &str, of: &str| {
            let warning = format!("{kind}: ERROR: found no matching overload for {of}\n");
            json!({"fieldRef": format!("spec.validations[0].{field}"), "warning": warning})
        };
        let warnings = [
            told("expression", "'_>_' applied to '(int, string)'"),
            told("messageExpression", "'_+_' applied to '(string, int)'"),
        ];
        let expected = json!({"observedGeneration": 2, "typeChecking": {"expressionWarnings": warnings}});
        assert_eq!((code, &changed["status"]), (200, &expected));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_names_only_variables_defined_before() {
    let h = Harness::start().await;
    let policy = json!({"metadata": {"name": "p"}, "spec": {"matchConstraints": about("", "pods"),
        "variables": [{"name": "a", "expression": "variables.b"}, {"name": "b", "expression": "1"}],
        "validations": [{"expression": "variables.b == 1"}]}});
    let (code, refused) = h.admin().post(&format!("{GROUP}/validatingadmissionpolicies"), &policy).await;
    assert!(
        code == 422 && refused["message"].as_str().is_some_and(|said| said.contains("undefined field 'b'")),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_mutation_can_be_ignored_but_not_an_unknown_field() {
    let h = Harness::start().await;
    let c = h.admin();
    let mutations = ["object.none", "object.data.path"].map(|path| {
        let patch = format!("[JSONPatch{{op: 'add', path: {path}, value: 'v'}}]");
        json!({"patchType": "JSONPatch", "jsonPatch": {"expression": patch}})
    });
    let policy = json!({"matchConstraints": about("", "configmaps"), "reinvocationPolicy": "Never",
        "failurePolicy": "Ignore", "mutations": mutations});
    make(&c, "MutatingAdmissionPolicy", "mutatingadmissionpolicies", "p", policy).await;
    make(&c, "MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings", "b", json!({"policyName": "p"}))
        .await;
    assert_eq!(c.post(MAPS, &config_map("a", json!({"path": "/data/k"}))).await.1["data"]["k"], "v");
    let (code, refused) = c.post(MAPS, &config_map("b", json!({"path": "/k"}))).await;
    let words = r#"Internal error occurred: strict decoding error: unknown field "k""#;
    assert_eq!((code, refused["message"].as_str()), (500, Some(words)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_audit_annotation_without_a_value_is_a_failure() {
    let h = Harness::start().await;
    let c = h.admin();
    let annotation = json!({"key": "k", "valueExpression": "string(object.data.k)"});
    validate(&c, "p", json!({"matchConstraints": about("", "configmaps"), "auditAnnotations": [annotation]})).await;
    bind(&c, "p", "b", json!({"validationActions": ["Deny"]})).await;
    assert_eq!(c.post(MAPS, &config_map("a", json!({"k": "v"}))).await.0, 201);
    assert_eq!(c.post(MAPS, &config_map("b", json!({}))).await.0, 422);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_holds_when_its_version_is_no_longer_served() {
    let h = Harness::start().await;
    let (c, beta) = (h.admin(), crate::custom_resources::TABS.replace("/v1/", "/v1beta1/"));
    let mut retired = definition();
    retired["spec"]["versions"][1]["served"] = false.into();
    assert_eq!(c.post(DEFINITIONS, &retired).await.0, 201);
    until(&c, &beta, 200).await;
    let rule = json!({"expression": "object.metadata.name == 'good'"});
    validate(&c, "p", json!({"matchConstraints": about("stable.example.com", "crontabs"), "validations": [rule]}))
        .await;
    bind(&c, "p", "b", json!({"validationActions": ["Deny"]})).await;
    for (name, code) in [("good", 201), ("bad", 422)] {
        let tab = json!({"apiVersion": "stable.example.com/v1beta1", "kind": "CronTab", "metadata": {"name": name}});
        assert_eq!(c.post(&beta, &tab).await.0, code);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_guard_webhooks_and_a_binding_needs_its_rights_in_advance() {
    let h = Harness::start().await;
    let c = h.admin();
    let never = json!({"matchConstraints": about("admissionregistration.k8s.io", "*"), "validations": [{"expression": "false"}]});
    validate(&c, "never", never.clone()).await;
    bind(&c, "never", "never", json!({"validationActions": ["Deny"]})).await;
    assert_eq!(
        c.post(&format!("{GROUP}/mutatingwebhookconfigurations"), &json!({"metadata": {"name": "a"}})).await.0,
        422
    );
    validate(&c, "another", never).await;

    let rbac = |plural| format!("/apis/rbac.authorization.k8s.io/v1/{plural}");
    let rule = json!({"apiGroups": ["admissionregistration.k8s.io"], "resources": ["*"], "verbs": ["*"]});
    c.post(&rbac("clusterroles"), &json!({"metadata": {"name": "r"}, "rules": [rule]})).await;
    c.post(&rbac("clusterrolebindings"), &crate::access::binding("ClusterRoleBinding", "r", "r", "jane")).await;
    let (jane, bindings) = (h.user("jane", None), format!("{GROUP}/validatingadmissionpolicybindings"));
    until(&jane, &bindings, 200).await;
    let early = json!({"metadata": {"name": "a"}, "spec": {"policyName": "later", "validationActions": ["Deny"],
        "paramRef": {"namespace": "b", "name": "s", "parameterNotFoundAction": "Deny"}}});
    assert_eq!((jane.post(&bindings, &early).await.0, c.post(&bindings, &early).await.0), (422, 201));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_policy_refuses_where_it_would_only_warn() {
    let h = Harness::start().await;
    let c = h.admin();
    let unknown =
        json!({"paramKind": {"apiVersion": "a.io/v1", "kind": "None"}, "validations": [{"expression": "true"}]});
    let annotation = json!({"auditAnnotations": [{"key": "k", "valueExpression": "string(object.none)"}]});
    for (resource, mut policy, words) in [
        ("secrets", unknown, "failed to find resource referenced by paramKind: 'a.io/v1, Kind=None'"),
        ("configmaps", annotation, "no such key: none"),
    ] {
        policy["matchConstraints"] = about("", resource);
        validate(&c, resource, policy).await;
        bind(&c, resource, resource, json!({"validationActions": ["Warn"]})).await;
        let path = format!("/api/v1/namespaces/default/{resource}");
        let (code, refused) = c.post(&path, &json!({"metadata": {"name": "a"}})).await;
        assert!(code == 422 && refused.to_string().contains(words), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_that_a_policy_asks_about_has_not_authenticated() {
    let h = Harness::start().await;
    let c = h.admin();
    let may_discover = "authorizer.serviceAccount('default', 'a').path('/apis').check('get').allowed()";
    let rules = json!([{"expression": may_discover}]);
    validate(&c, "p", json!({"matchConstraints": about("", "configmaps"), "validations": rules})).await;
    bind(&c, "p", "b", json!({"validationActions": ["Deny"]})).await;
    assert_eq!(c.post(MAPS, &config_map("a", json!({}))).await.0, 422);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_resource_version_is_checked_between_mutating_and_validating_admission() {
    let h = Harness::start().await;
    let (c, kubelet) = (h.admin(), h.user("system:node:a", Some("system:nodes")));
    let (_, mut node) = c.post("/api/v1/nodes", &json!({"metadata": {"name": "a"}})).await;
    validate(&c, "p", json!({"matchConstraints": about("", "nodes"), "validations": [{"expression": "false"}]})).await;
    bind(&c, "p", "b", json!({"validationActions": ["Deny"]})).await;
    for version in ["1", "999999999"] {
        node["metadata"]["resourceVersion"] = version.into();
        for (taints, code) in
            [(json!([{"key": "a", "effect": "NoSchedule"}]), 403), (node["spec"]["taints"].clone(), 409)]
        {
            node["spec"]["taints"] = taints;
            assert_eq!(kubelet.put("/api/v1/nodes/a", &node).await.0, code, "{node}");
            assert_eq!(kubelet.patch("/api/v1/nodes/a", "merge", &node).await.0, code, "{node}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_create_with_a_resource_version_is_rejected_after_validation_and_admission() {
    let h = Harness::start().await;
    let c = h.admin();
    let validations = json!([{"expression": "object.metadata.name != 'denied'", "reason": "Forbidden"}]);
    validate(&c, "p", json!({"matchConstraints": about("", "configmaps"), "validations": validations})).await;
    bind(&c, "p", "b", json!({"validationActions": ["Deny"]})).await;
    for (name, code) in [("denied", 403), ("In_valid", 422), ("allowed", 400)] {
        let object = json!({"metadata": {"name": name, "resourceVersion": "7"}});
        assert_eq!(c.post(MAPS, &object).await.0, code, "{name}");
    }
    assert_eq!(c.get(&format!("{MAPS}/allowed")).await.0, 404);
}
