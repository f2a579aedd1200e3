//! Tokens, access reviews, RBAC, escalation, impersonation and node authorization.

use serde_json::{Value, json};

use crate::harness::{Client, Harness, pod};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const ACCOUNT: &str = "/api/v1/namespaces/default/serviceaccounts/default";

pub fn binding(kind: &str, name: &str, role: &str, user: &str) -> Value {
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind, "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": user}],
    })
}

async fn token(c: &Client, bound: Value) -> (u16, Value) {
    let request =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"boundObjectRef": bound}});
    c.post(&format!("{ACCOUNT}/token"), &request).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_lives_as_long_as_what_it_is_bound_to() {
    let h = Harness::start().await;
    let c = h.admin();
    let (code, made) = c.post("/api/v1/namespaces/default/pods", &pod("p")).await;
    assert_eq!(code, 201, "{made}");
    let volume = &made["spec"]["volumes"][0];
    assert!(volume["name"].as_str().is_some_and(|n| n.starts_with("kube-api-access-")), "{volume}");
    let (code, made) = token(&c, json!({"kind": "Pod", "apiVersion": "v1", "name": "p"})).await;
    assert_eq!(code, 201, "{made}");
    let token_text = made["status"]["token"].as_str().expect("a token");
    let account = h.bearer(token_text);
    let (_, me) = account.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &json!({})).await;
    let user = &me["status"]["userInfo"];
    assert_eq!(user["username"], "system:serviceaccount:default:default");
    assert_eq!(user["extra"]["authentication.kubernetes.io/pod-name"], json!(["p"]));
    let review =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token_text}});
    let (_, review) = c.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await;
    assert_eq!(review["status"]["authenticated"], true);
    c.delete("/api/v1/namespaces/default/pods/p", &json!({})).await;
    assert_eq!(account.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &json!({})).await.0, 401);
    // The keys and the issuer are published, so that other services can verify tokens.
    assert_eq!(h.user("x", None).get("/openid/v1/jwks").await.0, 403);
    assert_eq!(c.get("/openid/v1/jwks").await.1["keys"][0]["kty"], "EC");
}

/// Returns a token like those that the controller manager creates.
pub fn legacy_token(h: &Harness, account_uid: &str) -> String {
    let claims = json!({
        "iss": "kubernetes/serviceaccount", "sub": "system:serviceaccount:default:default",
        "kubernetes.io/serviceaccount/namespace": "default",
        "kubernetes.io/serviceaccount/secret.name": "t",
        "kubernetes.io/serviceaccount/service-account.name": "default",
        "kubernetes.io/serviceaccount/service-account.uid": account_uid,
    });
    let key = jsonwebtoken::EncodingKey::from_ec_pem(&h.signing_key()).expect("an ECDSA key");
    let header = jsonwebtoken::Header::new(jsonwebtoken::Algorithm::ES256);
    jsonwebtoken::encode(&header, &claims, &key).expect("signed")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_in_a_secret_lives_as_long_as_the_secret() {
    const SECRETS: &str = "/api/v1/namespaces/default/secrets";
    let h = Harness::start().await;
    let c = h.admin();
    let (_, account) = c.get(ACCOUNT).await;
    let text = legacy_token(&h, account["metadata"]["uid"].as_str().expect("a uid"));
    let mut secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "t"},
        "type": "kubernetes.io/service-account-token", "stringData": {"token": text},
    });
    let (code, error) = c.post(SECRETS, &secret).await;
    let why = "metadata.annotations[kubernetes.io/service-account.name]: Required value";
    assert!(code == 422 && error["message"].as_str().is_some_and(|m| m.contains(why)), "{error}");
    let bearer = h.bearer(&text);
    let reviews = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    assert_eq!(bearer.post(reviews, &json!({})).await.0, 401, "no Secret carries it");
    secret["metadata"]["annotations"] = json!({"kubernetes.io/service-account.name": "default"});
    assert_eq!(c.post(SECRETS, &secret).await.0, 201);
    let (_, me) = bearer.post(reviews, &json!({})).await;
    let has_date = async |path: &str, pointer| {
        let (_, object) = c.get(path).await;
        object.pointer(pointer).and_then(|date| date.as_str()?.parse::<jiff::civil::Date>().ok()).is_some()
    };
    let (secret_path, label) = (format!("{SECRETS}/t"), "/metadata/labels/kubernetes.io~1legacy-token-last-used");
    crate::harness::until("the use is recorded", async || has_date(&secret_path, label).await).await;
    let tracking = "/api/v1/namespaces/kube-system/configmaps/kube-apiserver-legacy-service-account-token-tracking";
    crate::harness::until("tracking has begun", async || has_date(tracking, "/data/since").await).await;
    assert_eq!(me["status"]["userInfo"]["username"], "system:serviceaccount:default:default", "{me}");
    let is_warned =
        async || bearer.exchange(http::Method::GET, "/api", &[], Vec::new()).await.1.contains_key("warning");
    assert!(!is_warned().await);
    assert_eq!(c.patch(ACCOUNT, "merge", &json!({"secrets": [{"name": "t"}]})).await.0, 200);
    crate::harness::until("the token counts as auto-generated", is_warned).await;
    c.delete(&format!("{SECRETS}/t"), &json!({})).await;
    assert_eq!(bearer.post(reviews, &json!({})).await.0, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn roles_take_effect_at_once_and_are_not_exceeded() {
    let h = Harness::start().await;
    let (c, jane) = (h.admin(), h.user("jane", None));
    let pods = "/api/v1/namespaces/default/pods";
    assert_eq!(jane.get(pods).await.0, 403);
    assert_eq!(
        c.post(&format!("{RBAC}/clusterrolebindings"), &binding("ClusterRoleBinding", "jane", "view", "jane")).await.0,
        201
    );
    let waited = tokio::time::timeout(std::time::Duration::from_secs(5), async {
        while jane.get(pods).await.0 != 200 {
            tokio::task::yield_now().await;
        }
    });
    waited.await.expect("the binding is seen");
    assert_eq!(jane.get("/api/v1/namespaces/default/secrets").await.0, 403);

    // A namespace administrator may grant only the permissions that she has.
    let bindings = format!("{RBAC}/namespaces/default/rolebindings");
    c.post(&bindings, &binding("RoleBinding", "jane", "admin", "jane")).await;
    let mine = binding("RoleBinding", "joe", "edit", "joe");
    let waited = tokio::time::timeout(std::time::Duration::from_secs(5), async {
        while jane.post(&bindings, &mine).await.0 == 403 {
            tokio::task::yield_now().await;
        }
    });
    waited.await.expect("she may bind what she holds");
    let (code, status) = jane.post(&bindings, &binding("RoleBinding", "all", "cluster-admin", "jane")).await;
    let words = status["message"].as_str().unwrap_or_default();
    assert_eq!(code, 403);
    assert!(words.contains(r#"user "jane" (groups=["system:authenticated"]) is attempting to grant RBAC permissions not currently held:"#), "{words}");

    let ask = |user: &str| {
        json!({
            "apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
            "spec": {"user": user, "resourceAttributes": {"verb": "delete", "resource": "pods", "namespace": "default"}},
        })
    };
    let reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    assert_eq!(c.post(reviews, &ask("jane")).await.1["status"]["allowed"], true);
    assert_eq!(c.post(reviews, &ask("nobody")).await.1["status"]["allowed"], false);
    assert_eq!(jane.post(reviews, &ask("jane")).await.0, 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impersonation_is_authorized_part_by_part() {
    let h = Harness::start().await;
    let (c, jane) = (h.admin(), h.user("jane", None));
    let ask = |headers: Vec<(&'static str, &'static str)>| headers;
    let reviews = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let joe = ask(vec![("impersonate-user", "joe"), ("impersonate-group", "dev")]);
    let (code, _, who) = c.exchange(http::Method::POST, reviews, &joe, b"{}".to_vec()).await;
    assert_eq!((code, &who["status"]["userInfo"]["username"]), (201, &json!("joe")));
    assert_eq!(who["status"]["userInfo"]["groups"], json!(["dev", "system:authenticated"]));
    let (code, _, refused) = jane.exchange(http::Method::POST, reviews, &joe, b"{}".to_vec()).await;
    let words = "selfsubjectreviews.authentication.k8s.io is forbidden: User \"jane\" cannot impersonate-on:user-info:create \
                 resource \"selfsubjectreviews\" in API group \"authentication.k8s.io\" at the cluster scope";
    assert_eq!((code, &refused["message"]), (403, &json!(words)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_keeps_to_itself() {
    let h = Harness::start().await;
    let (c, n1) = (h.admin(), h.user("system:node:n1", Some("system:nodes")));
    let node = |name: &str| json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}});
    let (code, made) = n1.post("/api/v1/nodes", &node("n1")).await;
    assert_eq!((code, &made["spec"]["taints"][0]["key"]), (201, &json!("node.kubernetes.io/not-ready")));
    let (code, status) = n1.post("/api/v1/nodes", &node("n2")).await;
    let words = r#"nodes "n2" is forbidden: node "n1" is not allowed to modify node "n2""#;
    assert_eq!((code, &status["message"]), (403, &json!(words)));
    let (code, _) = n1.patch("/api/v1/nodes/n1/status", "merge", &json!({"status": {"phase": "Running"}})).await;
    assert_eq!(code, 200);
    c.post("/api/v1/namespaces/default/pods", &pod("p")).await;
    let (code, _) =
        n1.patch("/api/v1/namespaces/default/pods/p/status", "merge", &json!({"status": {"phase": "Running"}})).await;
    assert_eq!(code, 403);
    let lease = |name: &str| json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name}, "spec": {"holderIdentity": name}});
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    assert_eq!(n1.post(leases, &lease("n1")).await.0, 201);
    assert_eq!(n1.post(leases, &lease("n2")).await.0, 403);
    // A node may not obtain another identity in any of these ways.
    let refused = async |answer: (u16, Value), words: &str| {
        assert_eq!(answer.0, 403, "{words}");
        assert!(answer.1["message"].as_str().is_some_and(|message| message.contains(words)), "{}", answer.1);
    };
    let token = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    refused(n1.post(path, &token).await, "no relationship found between node 'n1' and this object").await;
    let mut own = pod("own");
    own["spec"]["nodeName"] = "n1".into();
    assert_eq!(c.post("/api/v1/namespaces/default/pods", &own).await.0, 201);
    // Reading the pod ensures that the caches have it.
    assert_eq!(c.get("/api/v1/namespaces/default/pods/own").await.0, 200);
    refused(n1.post(path, &token).await, "node requested token not bound to a pod").await;
    let role = json!({"metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}}});
    let words = "is not allowed to modify labels: node-role.kubernetes.io/control-plane";
    refused(n1.patch("/api/v1/nodes/n1", "merge", &role).await, words).await;
    let mut mirror = pod("mirror");
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    mirror["spec"]["nodeName"] = "n1".into();
    let words = "can only create pods with an owner reference set to itself";
    refused(n1.post("/api/v1/namespaces/default/pods", &mirror).await, words).await;
    let class = "/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical";
    refused(c.delete(class, &json!({})).await, "this is a system priority class and cannot be deleted").await;
}

/// A permission must not grant a similar one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verb_grants_no_other() {
    let h = Harness::start().await;
    let (c, joe) = (h.admin(), h.user("joe", None));
    let rules = json!([
        {"apiGroups": [""], "resources": ["pods/exec", "pods"], "verbs": ["get"]},
        {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["update"]},
    ]);
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "partial"}, "rules": rules});
    c.post(&format!("{RBAC}/clusterroles"), &role).await;
    c.post(&format!("{RBAC}/clusterrolebindings"), &binding("ClusterRoleBinding", "joe", "partial", "joe")).await;
    let waited = tokio::time::timeout(std::time::Duration::from_secs(5), async {
        while joe.get("/api/v1/namespaces/default/pods/p").await.0 == 403 {
            tokio::task::yield_now().await;
        }
    });
    waited.await.expect("the binding is seen");
    let check = |(code, status): (u16, Value), what: &str| {
        let message = status["message"].as_str().unwrap_or_default().to_owned();
        assert_eq!(code, 403, "{message}");
        assert!(message.contains(&format!("User \"joe\" cannot create resource \"{what}\"")), "{message}");
    };
    // A WebSocket is opened with GET.
    check(joe.get("/api/v1/namespaces/default/pods/p/exec?command=id&stdout=true").await, "pods/exec");
    // A PUT creates a missing object.
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "new"}});
    let path = "/apis/coordination.k8s.io/v1/namespaces/default/leases/new";
    check(joe.put(path, &lease).await, "leases");
    assert_eq!(c.put(path, &lease).await.0, 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_gains_rights_by_aggregation() {
    let h = Harness::start().await;
    let (c, joe, roles) = (h.admin(), h.user("joe", None), format!("{RBAC}/clusterroles"));
    let rule = json!({"apiGroups": ["*"], "resources": ["clusterroles"], "verbs": ["list", "patch"]});
    c.post(&roles, &json!({"metadata": {"name": "own"}, "rules": [rule]})).await;
    c.post(&format!("{RBAC}/clusterrolebindings"), &binding("ClusterRoleBinding", "joe", "own", "joe")).await;
    crate::custom_resources::until(&joe, &roles, 200).await;
    let gather = json!({"aggregationRule": {"clusterRoleSelectors": [{}]}});
    let label = json!({"metadata": {"labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}});
    let more = json!({"rules": [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}]});
    let unheld = "is attempting to grant RBAC permissions not currently held";
    for (role, patch, code, words) in [
        ("own", &gather, 403, "must have cluster-admin privileges to use the aggregationRule"),
        ("own", &more, 403, unheld),
        ("cluster-admin", &label, 403, unheld),
        ("own", &label, 200, ""),
    ] {
        let (found, said) = joe.patch(&format!("{roles}/{role}"), "merge", patch).await;
        assert!(found == code && said.to_string().contains(words), "{role} {patch}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reaches_no_further_than_its_pods() {
    let (h, at) = (Harness::start().await, |path: &str| format!("/api/v1/namespaces/default/{path}"));
    let (c, n1) = (h.admin(), h.user("system:node:n1", Some("system:nodes")));
    let mut own = pod("p");
    own["spec"]["nodeName"] = "n1".into();
    own["spec"]["resourceClaims"] = json!([{"name": "r", "resourceClaimTemplateName": "t"}]);
    own["spec"]["volumes"] =
        json!([{"name": "a", "csi": {"driver": "d"}}, {"name": "b", "persistentVolumeClaim": {"claimName": "c"}}]);
    let driver = json!({"metadata": {"name": "d"}, "spec": {"tokenRequests": [{"audience": "disks"}]}});
    c.post("/apis/storage.k8s.io/v1/csidrivers", &driver).await;
    c.post("/api/v1/nodes", &json!({"metadata": {"name": "n1"}})).await;
    c.post(&at("persistentvolumeclaims"), &crate::classes::claim("c", Value::Null)).await;
    c.post(&at("pods"), &own).await;
    let bound =
        json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": c.get(&at("pods/p")).await.1["metadata"]["uid"]});
    for (audiences, code) in
        [(json!([]), 201), (json!(["disks"]), 201), (json!(["vault"]), 403), (json!(["disks", "vault"]), 403)]
    {
        let token = json!({"spec": {"audiences": audiences, "boundObjectRef": bound}});
        assert_eq!(n1.post(&format!("{ACCOUNT}/token"), &token).await.0, code, "{audiences}");
    }
    let claim = at("persistentvolumeclaims/c/status");
    for (path, patch, code) in [
        ("/api/v1/nodes/n1", json!({"metadata": {"ownerReferences": [bound]}}), 403),
        (
            &at("pods/p/status"),
            json!({"status": {"resourceClaimStatuses": [{"name": "r", "resourceClaimName": "x"}]}}),
            403,
        ),
        (&claim, json!({"status": {"phase": "Lost"}}), 403),
        (&claim, json!({"status": {"capacity": {"storage": "2Gi"}}}), 200),
    ] {
        assert_eq!(n1.patch(path, "merge", &patch).await.0, code, "{patch}");
    }
    let mut unconditional = c.get(&claim).await.1;
    unconditional["metadata"]["resourceVersion"].take();
    assert_eq!(n1.put(&claim, &unconditional).await.0, 200);
    let slices = "/apis/resource.k8s.io/v1/resourceslices";
    for (node, codes) in [("n1", (201, 200)), ("n2", (403, 403))] {
        let spec = json!({"driver": "d.io", "nodeName": node, "pool": {"name": "p", "resourceSliceCount": 1}});
        let made = n1.post(slices, &json!({"metadata": {"name": node}, "spec": spec})).await.0;
        assert_eq!((made, n1.get(&format!("{slices}?fieldSelector=spec.nodeName%3D{node}")).await.0), codes);
    }
    let other = crate::certificates::request("r", "kubernetes.io/kubelet-serving", "system:nodes");
    let (_, refused) = n1.post("/apis/certificates.k8s.io/v1/certificatesigningrequests", &other).await;
    assert!(refused.to_string().contains("can only create a node CSR with CN=system:node:n1"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_keeps_its_pods_to_its_secrets() {
    let h = Harness::start().await;
    let (c, enforce) = (h.admin(), json!({"kubernetes.io/enforce-mountable-secrets": "true"}));
    c.patch(ACCOUNT, "merge", &json!({"metadata": {"annotations": enforce}, "secrets": [{"name": "own"}]})).await;
    for (secret, code) in [("own", 201), ("other", 403)] {
        let mut pod = pod(secret);
        pod["spec"]["containers"][0]["envFrom"] = json!([{"secretRef": {"name": secret}}]);
        assert_eq!(c.post("/api/v1/namespaces/default/pods", &pod).await.0, code);
    }
    let path = "/api/v1/namespaces/default/pods/own/ephemeralcontainers?dryRun=All";
    let debug = json!({"spec": {"ephemeralContainers": [{"name": "e", "image": "i"}]}});
    c.patch(ACCOUNT, "merge", &json!({"secrets": null})).await;
    // Waits for the cache.
    c.get(ACCOUNT.trim_end_matches("/default")).await;
    assert_eq!(c.patch(path, "merge", &debug).await.0, 200);
    c.delete(ACCOUNT, &json!({})).await;
    crate::harness::until("it is missed", async || c.patch(path, "merge", &debug).await.0 == 403).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_restricted_before_anything_is_dropped_or_validated() {
    let (h, pods) = (Harness::start().await, "/api/v1/namespaces/default/pods");
    let (c, n1) = (h.admin(), h.user("system:node:n1", Some("system:nodes")));
    let mut mirror = pod("mirror");
    mirror["spec"]["nodeName"] = "n1".into();
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    mirror["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "any", "controller": true}]);
    assert_eq!(n1.post(pods, &mirror).await.1["message"], r#"nodes "n1" not found"#);
    let source = json!({"configMap": {"namespace": "a", "name": "b", "kubeletConfigKey": "c"}});
    let node = json!({"metadata": {"name": "n1"}, "spec": {"configSource": source}});
    assert_eq!(n1.post("/api/v1/nodes", &node).await.0, 403);
    c.post(pods, &pod("other")).await;
    let invalid = json!({"status": {"podIP": "none"}});
    assert_eq!(n1.patch(&format!("{pods}/other/status"), "merge", &invalid).await.0, 403);
    let (_, refused) = n1.post(&format!("{pods}/other/eviction"), &json!({"metadata": {"name": "other"}})).await;
    assert!(refused.to_string().contains("node n1 can only evict pods"), "{refused}");
    assert_eq!(token(&c, json!({"apiVersion": "a.io/v1", "kind": "Pod", "name": "other"})).await.0, 400);

    let all = json!({"metadata": {"name": "all"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "Group", "name": "system:nodes"}]});
    c.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &all).await;
    let (claims, claim) = ("/api/v1/namespaces/default/persistentvolumeclaims", json!({"metadata": {"name": "c"}}));
    let is_refused = async || n1.post(claims, &claim).await.1.to_string().contains("may only update PVC status");
    crate::harness::until("its role does not help it", is_refused).await;
}

#[tokio::test]
async fn a_start_gives_built_in_subjects_no_other_role() {
    const NAME: &str = "system:public-info-viewer";
    const ADMINS: &str = "kubeadm:cluster-admins";
    let h = Harness::start().await;
    let (c, all) = (h.admin(), format!("{RBAC}/clusterrolebindings"));
    for name in [NAME, ADMINS] {
        assert_eq!(c.delete(&format!("{all}/{name}"), &json!({})).await.0, 200);
        assert_eq!(c.post(&all, &binding("ClusterRoleBinding", name, "view", "ann")).await.0, 201);
    }
    let lessened = c.get(&format!("{all}/{ADMINS}")).await.1;
    let next = h.beside(&[]).await;
    next.wait_ready().await;
    assert_eq!(next.admin().get(&format!("{all}/{NAME}")).await.1["roleRef"]["name"], NAME);
    assert_eq!(next.admin().get(&format!("{all}/{ADMINS}")).await.1, lessened);
}

#[tokio::test]
async fn a_missing_public_info_binding_inherits_the_restrictions_of_discovery() {
    let h = Harness::start().await;
    let [discovery, viewer] =
        ["discovery", "public-info-viewer"].map(|name| format!("{RBAC}/clusterrolebindings/system:{name}"));
    let subjects = json!([{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "ann"}]);
    let annotations = json!({"rbac.authorization.kubernetes.io/autoupdate": "false"});
    let patch = json!({"metadata": {"annotations": annotations}, "subjects": subjects});
    assert_eq!(h.admin().patch(&discovery, "merge", &patch).await.0, 200);
    assert_eq!(h.admin().delete(&viewer, &json!({})).await.0, 200);
    let next = h.beside(&[]).await;
    next.wait_ready().await;
    assert_eq!(next.admin().get(&viewer).await.1["subjects"], subjects);
}

#[tokio::test]
async fn a_start_does_not_restore_a_revoked_admin_conf() {
    let (h, path) = (Harness::start().await, format!("{RBAC}/clusterrolebindings/kubeadm:cluster-admins"));
    assert_eq!(h.admin().delete(&path, &json!({})).await.0, 200);
    let next = h.beside(&[]).await;
    next.wait_ready().await;
    assert_eq!(next.admin().get(&path).await.0, 404);
}

#[tokio::test]
async fn a_review_of_rules_names_each_missing_role_once() {
    let h = Harness::start().await;
    for (name, role) in [("a", "x"), ("b", "y"), ("c", "x")] {
        let bound = binding("ClusterRoleBinding", name, role, "ann");
        assert_eq!(h.admin().post(&format!("{RBAC}/clusterrolebindings"), &bound).await.0, 201);
    }
    let asked = json!({"spec": {"namespace": "default"}});
    let (_, review) = h.user("ann", None).post("/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", &asked).await;
    let [x, y] = ["x", "y"].map(|role| format!("clusterrole.rbac.authorization.k8s.io {role:?} not found"));
    assert_eq!(review["status"]["evaluationError"], format!("[{x}, {y}]"));
}
