//! The FlowSchemas and PriorityLevelConfigurations that every cluster has, as upstream's.

use serde_json::{Value, json};

pub const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";
/// An administrator can set this annotation to `false` to keep a suggested object from being reset.
pub const AUTOUPDATE: &str = "apf.kubernetes.io/autoupdate-spec";
/// The mandatory objects, whose specs cannot be changed.
pub const MANDATORY: &[&str] = &["exempt", "catch-all"];

pub fn levels() -> Vec<Value> {
    let limited = |name: &str, shares: i32, lends: i32, response: Value| {
        let limited = json!({"nominalConcurrencyShares": shares, "lendablePercent": lends, "limitResponse": response});
        object("PriorityLevelConfiguration", name, json!({"type": "Limited", "limited": limited}))
    };
    let queue = |queues: i32, hand_size: i32| json!({"type": "Queue", "queuing": {"queues": queues, "handSize": hand_size, "queueLengthLimit": 50}});
    let exempt = json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}});
    vec![
        object("PriorityLevelConfiguration", "exempt", exempt),
        limited("catch-all", 5, 0, json!({"type": "Reject"})),
        limited("system", 30, 33, queue(64, 6)),
        limited("node-high", 40, 25, queue(64, 6)),
        limited("leader-election", 10, 0, queue(16, 4)),
        limited("workload-high", 40, 50, queue(128, 6)),
        limited("workload-low", 100, 90, queue(128, 6)),
        limited("global-default", 20, 50, queue(128, 6)),
    ]
}

pub fn schemas() -> Vec<Value> {
    let everybody = || groups(&["system:unauthenticated", "system:authenticated"]);
    let leases = || resource_rule(&["get", "create", "update"], "coordination.k8s.io", &["leases"], false);
    let accounts = || json!([account("*")]);
    let node_rules = json!([
        resource_rule(&["*"], "", &["nodes", "nodes/status"], true),
        resource_rule(&["*"], "coordination.k8s.io", &["leases"], false)
    ]);
    let manager = user_subjects(&["system:kube-controller-manager"]);
    let leaders =
        json!([user_subject("system:kube-controller-manager"), user_subject("system:kube-scheduler"), account("*")]);
    let probes = json!([{"subjects": everybody(), "nonResourceRules":
        [{"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}]}]);
    vec![
        schema("exempt", "exempt", 1, "", match_all(groups(&["system:masters"]))),
        schema("catch-all", "catch-all", 10_000, "ByUser", match_all(everybody())),
        schema("probes", "exempt", 2, "", probes),
        schema("system-leader-election", "leader-election", 100, "ByUser", rule_set(leaders, json!([leases()]))),
        schema("system-node-high", "node-high", 400, "ByUser", rule_set(groups(&["system:nodes"]), node_rules)),
        schema("system-nodes", "system", 500, "ByUser", match_all(groups(&["system:nodes"]))),
        schema("kube-controller-manager", "workload-high", 800, "ByNamespace", match_all(manager)),
        schema(
            "kube-scheduler",
            "workload-high",
            800,
            "ByNamespace",
            match_all(user_subjects(&["system:kube-scheduler"])),
        ),
        schema("kube-system-service-accounts", "workload-high", 900, "ByNamespace", match_all(accounts())),
        schema("service-accounts", "workload-low", 9000, "ByUser", match_all(groups(&["system:serviceaccounts"]))),
        schema("global-default", "global-default", 9900, "ByUser", match_all(everybody())),
    ]
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    let metadata = json!({"name": name, "annotations": {AUTOUPDATE: "true"}});
    json!({"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec})
}

fn schema(name: &str, level: &str, precedence: i32, by: &str, rules: Value) -> Value {
    let mut spec = json!({
        "priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence, "rules": rules,
    });
    if !by.is_empty() {
        spec["distinguisherMethod"] = json!({"type": by});
    }
    object("FlowSchema", name, spec)
}

fn user_subject(name: &str) -> Value {
    json!({"kind": "User", "user": {"name": name}})
}

fn user_subjects(names: &[&str]) -> Value {
    names.iter().map(|name| user_subject(name)).collect()
}

fn groups(names: &[&str]) -> Value {
    names.iter().map(|name| json!({"kind": "Group", "group": {"name": name}})).collect()
}

fn account(name: &str) -> Value {
    json!({"kind": "ServiceAccount", "serviceAccount": {"name": name, "namespace": "kube-system"}})
}

fn resource_rule(verbs: &[&str], group: &str, resources: &[&str], cluster: bool) -> Value {
    let mut rule = json!({"verbs": verbs, "apiGroups": [group], "resources": resources, "namespaces": ["*"]});
    if cluster {
        rule["clusterScope"] = true.into();
    }
    rule
}

/// Returns the rules that match all requests of these subjects.
fn match_all(subjects: Value) -> Value {
    let resources = resource_rule(&["*"], "*", &["*"], true);
    json!([{"subjects": subjects, "resourceRules": [resources],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]}])
}

fn rule_set(subjects: Value, resources: Value) -> Value {
    json!([{"subjects": subjects, "resourceRules": resources}])
}
