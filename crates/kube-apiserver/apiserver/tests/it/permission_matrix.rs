//! Checks every built-in role, every system group and a node against every verb of every resource.

use std::collections::BTreeMap;

use apiserver_model::authz::Attributes;
use apiserver_model::user::User;
use http::Method;
use serde_json::{Value, json};

use crate::harness::Harness;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const VERBS: [&str; 8] = ["get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"];

/// A namespace that has no roles of its own, and a name that no role mentions.
const ELSEWHERE: (&str, &str) = ("elsewhere", "x");
/// What kubeadm's roles name, and what the node `n` owns.
const NAMED: [(&str, &str); 4] = [
    ("kube-system", "kubeadm-certs"),
    ("kube-system", "kubeadm-config"),
    ("kube-public", "cluster-info"),
    ("kube-node-lease", "n"),
];

/// Every verb on every row and each of its subresources, always in the same order.
fn questions((namespace, name): (&str, &str)) -> Vec<Attributes> {
    let mut all = Vec::new();
    for row in api::resources::all() {
        let namespace = if row.namespaced() { namespace } else { "" };
        for subresource in row.subresources.iter().map(|sub| sub.name()).chain([""]) {
            all.extend(VERBS.map(|verb| {
                let is_of_one = matches!(verb, "get" | "update" | "patch" | "delete") || !subresource.is_empty();
                let asked =
                    Attributes::resource(verb, &row.group, &row.plural, namespace, if is_of_one { name } else { "" });
                Attributes { version: row.version.to_string(), subresource: subresource.to_owned(), ..asked }
            }));
        }
    }
    all
}

fn user(name: &str, group: &str) -> User {
    User { name: name.to_owned(), groups: vec![group.to_owned(), "system:authenticated".to_owned()], ..User::default() }
}

/// Evaluates a role as the RBAC documentation describes, without using the server's code.
fn says(role: &Value, asked: &Attributes) -> bool {
    let resource = format!("{}/{}", asked.resource, asked.subresource);
    let has = |list: &Value, word: &str| {
        list.as_array().is_some_and(|list| list.iter().any(|entry| entry == word || entry == "*"))
    };
    role["rules"].as_array().into_iter().flatten().any(|rule| {
        has(&rule["verbs"], &asked.verb)
            && has(&rule["apiGroups"], &asked.group)
            && (has(&rule["resources"], resource.trim_end_matches('/'))
                || has(&rule["resources"], &format!("*/{}", asked.subresource)))
            && rule["resourceNames"].as_array().is_none_or(|names| names.contains(&json!(asked.name)))
    })
}

#[tokio::test]
async fn each_role_grants_what_it_says_and_few_grant_what_is_dangerous() {
    let h = Harness::start().await;
    let (c, questions) = (h.admin(), questions(ELSEWHERE));
    crate::harness::until("roles are aggregated", async || {
        let admin = c.get(&format!("{RBAC}/clusterroles/admin")).await.1;
        says(&admin, &Attributes::resource("list", "", "pods", "", ""))
            && says(&admin, &Attributes::resource("create", "", "pods", "", ""))
    })
    .await;
    let roles: Vec<Value> =
        serde_json::from_value(c.get(&format!("{RBAC}/clusterroles")).await.1["items"].take()).expect("a list");
    let name = |role: &Value| role["metadata"]["name"].as_str().expect("a name").to_owned();
    for role in roles.iter().map(name) {
        let (to, who) =
            (json!({"kind": "ClusterRole", "name": role}), json!([{"kind": "User", "name": format!("as {role}")}]));
        let binding = json!({"metadata": {"name": format!("as:{role}")}, "roleRef": to, "subjects": who});
        assert_eq!(c.post(&format!("{RBAC}/clusterrolebindings"), &binding).await.0, 201);
    }
    h.api.caches.wait_until_fresh().await.expect("the store");
    let may = |role: &Value, asked: &Attributes| {
        h.api.authorizer.decide(&User { name: format!("as {}", name(role)), ..User::default() }, asked).allowed
    };
    assert!(roles.len() > 70 && questions.len() > 800);
    for (role, asked) in roles.iter().flat_map(|role| questions.iter().map(move |asked| (role, asked))) {
        assert_eq!(may(role, asked), says(role, asked), "{} {asked:?}", name(role));
    }
    let who = |verb, group, resource, subresource: &str| {
        let asked = Attributes {
            subresource: subresource.to_owned(),
            ..Attributes::resource(verb, group, resource, "elsewhere", "x")
        };
        Vec::from_iter(roles.iter().filter(|role| may(role, &asked)).map(name)).join(" ").replace("system:", "")
    };
    assert_eq!(who("create", "rbac.authorization.k8s.io", "clusterrolebindings", ""), "cluster-admin");
    assert_eq!(who("create", "admissionregistration.k8s.io", "mutatingwebhookconfigurations", ""), "cluster-admin");
    assert_eq!(who("impersonate", "", "users", ""), "cluster-admin");
    assert_eq!(who("create", "", "pods", "exec"), "admin cluster-admin edit aggregate-to-edit");
    assert_eq!(who("create", "", "secrets", ""), "admin cluster-admin edit aggregate-to-edit kube-controller-manager");
    // Those two may get anything.
    assert_eq!(
        who("get", "", "nodes", "proxy"),
        "cluster-admin controller:generic-garbage-collector controller:namespace-controller kubelet-api-admin"
    );
}

#[tokio::test]
async fn each_role_of_a_namespace_grants_what_it_says_and_only_there() {
    let h = Harness::start().await;
    let (c, elsewhere) = (h.admin(), questions(ELSEWHERE));
    let roles = async || c.get(&format!("{RBAC}/roles")).await.1["items"].as_array().cloned().expect("a list");
    crate::harness::until("the roles are made", async || roles().await.len() >= 7).await;
    for role in roles().await {
        let [namespace, name] = ["namespace", "name"].map(|key| role["metadata"][key].as_str().expect("a name"));
        let holder = User { name: format!("as:{namespace}:{name}"), ..User::default() };
        let (to, who) = (json!({"kind": "Role", "name": name}), json!([{"kind": "User", "name": holder.name}]));
        let binding = json!({"metadata": {"name": holder.name}, "roleRef": to, "subjects": who});
        assert_eq!(c.post(&format!("{RBAC}/namespaces/{namespace}/rolebindings"), &binding).await.0, 201);
        h.api.caches.wait_until_fresh().await.expect("the store");
        let named = role["rules"].as_array().into_iter().flatten().filter_map(|rule| rule["resourceNames"][0].as_str());
        let there = Vec::from_iter(named.chain(["x"]).flat_map(|object| questions((namespace, object))));
        for asked in there.iter().chain(&elsewhere) {
            let expected = asked.namespace == namespace && says(&role, asked);
            assert_eq!(h.api.authorizer.decide(&holder, asked).allowed, expected, "{name} {asked:?}");
        }
    }
}

/// Returns a request that changes nothing: it is a dry run in a namespace that does not exist.
fn request(asked: &Attributes) -> (Method, String) {
    let root = if asked.group.is_empty() { "api".to_owned() } else { format!("apis/{}", asked.group) };
    let within = if asked.namespace.is_empty() { "" } else { "namespaces/elsewhere/" };
    let (method, query) = match &*asked.verb {
        "get" | "list" => (Method::GET, ""),
        "watch" => (Method::GET, "watch=true&resourceVersion=no"),
        "create" => (Method::POST, "dryRun=All"),
        "update" => (Method::PUT, "dryRun=All"),
        "patch" => (Method::PATCH, "dryRun=All"),
        _ => (Method::DELETE, "dryRun=All"),
    };
    let path = format!("/{root}/{}/{within}{}/{}/{}", asked.version, asked.resource, asked.name, asked.subresource);
    (method, format!("{}?{query}", path.trim_end_matches('/')))
}

#[tokio::test]
async fn requests_are_refused_as_the_authorizer_decides() {
    let h = Harness::start().await;
    let mut questions = questions(ELSEWHERE);
    // No URL names a collection of subresources.
    questions
        .retain(|asked| asked.subresource.is_empty() || !matches!(&*asked.verb, "list" | "watch" | "deletecollection"));
    let node = (h.user("system:node:n", Some("system:nodes")), user("system:node:n", "system:nodes"));
    for (c, who) in [node, (h.nobody(), User::anonymous())] {
        for asked in &questions {
            assert!(h.api.builtin.find(&asked.group, &asked.version, &asked.resource).is_some());
            let (method, path) = request(asked);
            let (code, status) = c.send(method, &path, "application/json", Vec::new()).await;
            let is_refused =
                code == 403 && status["message"].to_string().contains(&format!("cannot {} resource", asked.verb));
            assert_ne!(is_refused, h.api.authorizer.decide(&who, asked).allowed, "{} {path}: {status}", who.name);
        }
    }
}

async fn with_roles_of_kubeadm() -> Harness {
    let h = Harness::start().await;
    let c = h.admin();
    for text in include_str!("../../../../../deploy/kubeadm/rbac.yaml").split("\n---\n") {
        let object: Value = daemon::config::yaml(text).expect("YAML");
        let within = object["metadata"]["namespace"].as_str().map(|name| format!("namespaces/{name}/"));
        let kind = object["kind"].as_str().expect("a kind").to_lowercase();
        let path = format!("{RBAC}/{}{kind}s", within.unwrap_or_default());
        // The server creates its namespaces asynchronously.
        crate::harness::until(&path, async || c.post(&path, &object).await.0 == 201).await;
    }
    h.api.caches.wait_until_fresh().await.expect("the store");
    h
}

/// What is allowed `ELSEWHERE` as `resource:verbs`, and what only with one of `NAMED` as `resource@name:verbs`.
fn reach(may: impl Fn(&Attributes) -> bool) -> String {
    let mut reached = BTreeMap::<String, Vec<String>>::new();
    let mut note = |asked: &Attributes, at: &str| {
        let resource = format!("{}/{}", asked.resource, asked.subresource);
        reached.entry(format!("{}{at}", resource.trim_end_matches('/'))).or_default().push(asked.verb.clone());
    };
    let elsewhere = questions(ELSEWHERE);
    elsewhere.iter().filter(|&asked| may(asked)).for_each(|asked| note(asked, ""));
    for place in NAMED {
        for (asked, usual) in questions(place).iter().zip(&elsewhere) {
            if may(asked) && !may(usual) {
                note(asked, &format!("@{}", place.1));
            }
        }
    }
    Vec::from_iter(reached.iter().map(|(resource, verbs)| format!("{resource}:{}", verbs.join(",")))).join(" ")
}

/// The permissions of all authenticated users.
const REVIEWS: &str = "selfsubjectaccessreviews:create selfsubjectreviews:create selfsubjectrulesreviews:create";
const JOINING: &str = "certificatesigningrequests:get,list,watch,create configmaps@kubeadm-config:get nodes:get secrets@kubeadm-certs:get";
/// Admission limits a node's writes to its own objects. Events are in two API groups.
const NODE: &str = "certificatesigningrequests:get,list,watch,create configmaps@kubeadm-config:get \
    csidrivers:get,list,watch csinodes:create csinodes@n:get,update,patch,delete endpoints:get \
    events:create,update,patch,create,update,patch leases@n:get,create,update,patch,delete localsubjectaccessreviews:create \
    nodes:create,update,patch nodes/status:update,patch nodes@n:get pods:create,delete \
    pods/eviction:create pods/status:update,patch resourceslices:create runtimeclasses:get,list,watch \
    services:get,list,watch subjectaccessreviews:create tokenreviews:create";

#[tokio::test]
async fn groups_and_nodes_reach_what_they_should_and_nothing_else() {
    let h = with_roles_of_kubeadm().await;
    let may = |who: &User, asked: &Attributes| h.api.authorizer.decide(who, asked).allowed;
    let (nobody, anybody) = (User::anonymous(), user("somebody", "any"));
    assert_eq!(reach(|asked| may(&nobody, asked)), "configmaps@cluster-info:get");
    assert_eq!(reach(|asked| may(&anybody, asked)), REVIEWS);
    for (who, more) in [
        (user("somebody", "system:monitoring"), ""),
        (user("somebody", "system:serviceaccounts"), ""),
        (user("somebody", "system:bootstrappers"), ""),
        (user("somebody", "system:bootstrappers:kubeadm:default-node-token"), JOINING),
        (user("somebody", "coxswain:expired-nodes"), "certificatesigningrequests:get,create"),
        (user("somebody", "system:nodes"), "configmaps@kubeadm-config:get"),
        (user("system:node:n", "any"), ""),
        (user("system:node:n", "system:nodes"), NODE),
    ] {
        assert_eq!(reach(|asked| may(&who, asked) != may(&anybody, asked)), more, "{} {:?}", who.name, who.groups);
    }
    for group in ["system:masters", "kubeadm:cluster-admins"] {
        let who = user("somebody", group);
        assert_eq!(reach(|asked| !may(&who, asked)), "", "refused to {group}");
    }
}

/// An unreachable webhook that matches everything is not called for its own deletion.
#[tokio::test]
async fn a_webhook_locks_nobody_out_of_removing_it() {
    const HOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    let h = Harness::start().await;
    let rules = json!([{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}]);
    let hook = json!({"name": "all.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "clientConfig": {"url": "https://127.0.0.1:1"}, "rules": rules});
    let (c, namespace) = (h.admin(), json!({"metadata": {"generateName": "n-"}}));
    assert_eq!(c.post(HOOKS, &json!({"metadata": {"name": "all"}, "webhooks": [hook]})).await.0, 201);
    assert_eq!(c.post("/api/v1/namespaces", &namespace).await.0, 500);
    assert_eq!(c.delete(&format!("{HOOKS}/all"), &json!({})).await.0, 200);
    assert_eq!(c.post("/api/v1/namespaces", &namespace).await.0, 201);
}
