//! Permissions that cover only a part of a request.

use serde_json::{Value, json};

use crate::access::binding;
use crate::harness::{Client, Harness};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const AGENT: &str = "system:serviceaccount:default:default";

/// Gives a user one rule everywhere. `resource` is `GROUP/RESOURCE`.
async fn grant(c: &Client, user: &str, verb: &str, resource: &str, names: &[&str]) {
    grant_by(c, ("ClusterRoleBinding", "clusterrolebindings"), user, verb, resource, names).await;
}

/// Like [`grant`], with a binding of this kind at this path.
async fn grant_by(c: &Client, (kind, path): (&str, &str), user: &str, verb: &str, resource: &str, names: &[&str]) {
    let (group, resource) = resource.split_once('/').expect("a group");
    let rule = json!({"verbs": [verb], "apiGroups": [group], "resources": [resource], "resourceNames": names});
    let role = json!({"metadata": {"generateName": "r-"}, "rules": [rule]});
    let (_, role) = c.post(&format!("{RBAC}/clusterroles"), &role).await;
    let name = role["metadata"]["name"].as_str().expect("a name");
    let bindings = format!("{RBAC}/{path}");
    assert_eq!(c.post(&bindings, &binding(kind, name, name, user)).await.0, 201);
    // A list waits for the caches, from which requests are authorized.
    assert_eq!(c.get(&bindings).await.0, 200);
}

/// `AGENT` on a new node.
async fn agent_on(h: &Harness, node: &str) -> Client {
    let c = h.admin();
    assert_eq!(c.post("/api/v1/nodes", &json!({"metadata": {"name": node}})).await.0, 201);
    let request = json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Node", "name": node}}});
    let (_, made) = c.post("/api/v1/namespaces/default/serviceaccounts/default/token", &request).await;
    h.bearer(made["status"]["token"].as_str().expect("a token"))
}

fn check((code, answer): (u16, Value), expected: u16, words: &str) {
    assert!(code == expected && answer["message"].as_str().unwrap_or_default().contains(words), "{code} {answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedulers_allocate_and_drivers_report() {
    const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
    let h = Harness::start().await;
    let (c, scheduler) = (h.admin(), h.user("system:kube-scheduler", None));
    let (near, far) = (agent_on(&h, "n1").await, agent_on(&h, "n2").await);
    grant(&c, AGENT, "patch", "resource.k8s.io/resourceclaims/status", &[]).await;
    grant(&c, AGENT, "associated-node:patch", "resource.k8s.io/resourceclaims/driver", &["a.io"]).await;
    let devices = json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "c", "count": 2}}]});
    check(c.post(CLAIMS, &json!({"metadata": {"name": "c"}, "spec": {"devices": devices}})).await, 201, "");
    let write = async |who: &Client, status: &Value| {
        who.patch(&format!("{CLAIMS}/c/status"), "merge", &json!({"status": status})).await
    };

    let results = ["a.io", "b.io"].map(|driver| json!({"request": "r", "driver": driver, "pool": "p", "device": "d"}));
    let terms = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]);
    let allocated =
        json!({"allocation": {"devices": {"results": results}, "nodeSelector": {"nodeSelectorTerms": terms}}});
    check(write(&near, &allocated).await, 422, r#"requires resource="resourceclaims/binding", verb="patch""#);
    check(write(&scheduler, &allocated).await, 200, "");
    let reserved = json!({"reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}]});
    check(write(&near, &reserved).await, 422, "resourceclaims/binding");

    let invalid = json!({"reservedFor": [{"resource": "pods", "name": "", "uid": ""}]});
    check(write(&near, &invalid).await, 422, "resourceclaims/binding");

    let report = |driver: &str| json!({"devices": [{"driver": driver, "pool": "p", "device": "d"}]});
    check(write(&far, &report("a.io")).await, 422, r#"verb="[arbitrary-node:patch]""#);
    check(write(&near, &report("b.io")).await, 422, r#"verb="[associated-node:patch arbitrary-node:patch]""#);
    check(write(&near, &report("a.io")).await, 200, "");
    check(write(&scheduler, &json!({"devices": null})).await, 422, "resourceclaims/driver");
    check(write(&scheduler, &json!({"devices": null, "allocation": null})).await, 200, "");
}

async fn get_as(c: &Client, user: &str, groups: &[&str], path: &str) -> (u16, Value) {
    let groups = groups.iter().map(|group| ("impersonate-group", *group));
    let headers: Vec<_> = groups.chain([("impersonate-user", user)]).collect();
    let (code, _, body) = c.exchange(http::Method::GET, path, &headers, Vec::new()).await;
    (code, body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_is_impersonated_for_some_requests() {
    const PODS: &str = "/api/v1/pods";
    let h = Harness::start().await;
    let (c, jane) = (h.admin(), h.user("jane", None));
    grant(&c, "joe", "list", "/*", &[]).await;
    grant(&c, "jane", "impersonate-on:user-info:list", "/pods", &[]).await;
    check(get_as(&jane, "joe", &[], PODS).await, 403, r#"cannot impersonate:user-info resource "users""#);
    grant(&c, "jane", "impersonate:user-info", "authentication.k8s.io/users", &["joe", "ann"]).await;
    check(get_as(&jane, "joe", &[], PODS).await, 200, "");
    check(get_as(&jane, "joe", &[], "/api/v1/secrets").await, 403, "cannot impersonate-on:user-info:list");
    check(get_as(&jane, "ann", &[], PODS).await, 403, r#"User "ann" cannot list"#);
    check(get_as(&jane, "joe", &["dev"], PODS).await, 403, r#"resource "groups""#);
    grant(&c, "jane", "impersonate:user-info", "authentication.k8s.io/groups", &[]).await;
    check(get_as(&jane, "joe", &["dev"], PODS).await, 200, "");
    check(get_as(&jane, "joe", &["system:masters"], PODS).await, 403, "system:masters group is not allowed");

    let old = h.user("old", None);
    grant(&c, "old", "impersonate", "/users", &["joe"]).await;
    check(get_as(&old, "joe", &[], "/api/v1/secrets").await, 200, "");
    check(get_as(&old, "joe", &["dev"], PODS).await, 403, r#"cannot impersonate resource "groups""#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_acts_as_its_own_node() {
    let h = Harness::start().await;
    let (c, near, far) = (h.admin(), agent_on(&h, "n1").await, agent_on(&h, "n2").await);
    grant(&c, AGENT, "impersonate:associated-node", "authentication.k8s.io/nodes", &[]).await;
    grant(&c, AGENT, "impersonate-on:associated-node:get", "/nodes", &[]).await;
    check(get_as(&near, "system:node:n1", &[], "/api/v1/nodes/n1").await, 200, "");
    check(get_as(&far, "system:node:n1", &[], "/api/v1/nodes/n1").await, 403, "impersonate-on:arbitrary-node:get");
    check(get_as(&near, "system:node:n1", &[], "/api/v1/services").await, 403, "impersonate-on:associated-node:list");
}

const IN_DEFAULT: (&str, &str) = ("RoleBinding", "namespaces/default/rolebindings");
const NOT_HELD: &str = "is attempting to grant RBAC permissions not currently held";

fn all_permissions(name: &str) -> Value {
    json!({"metadata": {"name": name}, "rules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bind_hands_out_one_role_in_one_namespace() {
    let h = Harness::start().await;
    let (c, jane, roles) = (h.admin(), h.user("jane", None), format!("{RBAC}/namespaces/default/roles"));
    let bind = async |who: &Client, path: &str, kind: &str, role: &str| {
        let binding = json!({"metadata": {"name": "b"}, "roleRef": {"kind": kind, "name": role}});
        who.post(&format!("{RBAC}/{path}"), &binding).await
    };
    check(c.post(&roles, &all_permissions("cluster-admin")).await, 201, "");
    grant(&c, "jane", "create", "rbac.authorization.k8s.io/*", &[]).await;
    check(bind(&jane, IN_DEFAULT.1, "ClusterRole", "cluster-admin").await, 403, NOT_HELD);
    for user in ["jane", "joe"] {
        grant_by(&c, IN_DEFAULT, user, "bind", "rbac.authorization.k8s.io/clusterroles", &["cluster-admin"]).await;
    }
    h.api.caches.wait_until_fresh().await.expect("the store");
    check(bind(&jane, IN_DEFAULT.1, "ClusterRole", "system:node").await, 403, NOT_HELD);
    check(bind(&jane, IN_DEFAULT.1, "Role", "cluster-admin").await, 403, NOT_HELD);
    check(bind(&jane, "namespaces/kube-system/rolebindings", "ClusterRole", "cluster-admin").await, 403, NOT_HELD);
    check(bind(&jane, "clusterrolebindings", "ClusterRole", "cluster-admin").await, 403, NOT_HELD);
    check(jane.post(&roles, &all_permissions("r")).await, 403, NOT_HELD);
    check(bind(&h.user("joe", None), IN_DEFAULT.1, "ClusterRole", "cluster-admin").await, 403, "cannot create");
    check(bind(&jane, IN_DEFAULT.1, "ClusterRole", "cluster-admin").await, 201, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn escalate_widens_roles_and_binds_none() {
    let h = Harness::start().await;
    let (c, jane, roles) = (h.admin(), h.user("jane", None), format!("{RBAC}/namespaces/default/roles"));
    for verb in ["create", "patch"] {
        grant(&c, "jane", verb, "rbac.authorization.k8s.io/*", &[]).await;
    }
    grant_by(&c, IN_DEFAULT, "jane", "escalate", "rbac.authorization.k8s.io/roles", &["r"]).await;
    // A request to create has no name that a rule could match.
    check(jane.post(&roles, &all_permissions("r")).await, 403, NOT_HELD);
    for (name, code, words) in [("r", 200, ""), ("other", 403, NOT_HELD)] {
        check(jane.post(&roles, &json!({"metadata": {"name": name}})).await, 201, "");
        check(jane.patch(&format!("{roles}/{name}"), "merge", &all_permissions(name)).await, code, words);
    }
    grant_by(&c, IN_DEFAULT, "jane", "escalate", "rbac.authorization.k8s.io/*", &[]).await;
    check(jane.post(&roles, &all_permissions("new")).await, 201, "");
    check(jane.put(&format!("{roles}/new"), &all_permissions("new")).await, 403, "cannot update");
    for beyond in ["namespaces/kube-system/roles", "clusterroles"] {
        check(jane.post(&format!("{RBAC}/{beyond}"), &all_permissions("new")).await, 403, NOT_HELD);
    }
    let own = binding(IN_DEFAULT.0, "b", "cluster-admin", "jane");
    check(jane.post(&format!("{RBAC}/{}", IN_DEFAULT.1), &own).await, 403, NOT_HELD);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_metrics_role_name_grants_the_built_in_role_until_an_add_on_takes_it() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    const OLD: &str = "system:aggregated-metrics-reader";
    let h = Harness::start().await;
    let role = |name: &str, resource: &str| {
        let rule = json!({"apiGroups": ["metrics.k8s.io"], "resources": [resource], "verbs": ["list"]});
        json!({"metadata": {"name": name}, "rules": [rule]})
    };
    let binding = json!({
        "metadata": {"name": "reader"}, "subjects": [{"kind": "User", "name": "jane"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": OLD},
    });
    for (path, object, is_allowed) in [
        ("namespaces/default/rolebindings", binding, false),
        ("clusterroles", role("coxswain:aggregated-metrics-reader", "pods"), true),
        ("clusterroles", role(OLD, "nodes"), false),
    ] {
        assert_eq!(h.admin().post(&format!("{RBAC}/{path}"), &object).await.0, 201);
        let (code, _) = h.user("jane", None).get("/apis/metrics.k8s.io/v1beta1/namespaces/default/pods").await;
        assert_eq!(code != 403, is_allowed, "{code} after {object}");
    }
}
