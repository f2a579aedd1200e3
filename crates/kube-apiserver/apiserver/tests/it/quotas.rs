//! Quotas hold under concurrent writes. The tests write the initial status in place of the controller.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use crate::harness::{Client, Harness, config_map, deployment, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";

async fn quota(c: &Client, name: &str, hard: Value, used: Value) {
    let quota =
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": name}, "spec": {"hard": hard}});
    assert_eq!(c.post(QUOTAS, &quota).await.0, 201);
    let status = json!({"status": {"hard": hard, "used": used}});
    let (code, quota) = c.patch(&format!("{QUOTAS}/{name}/status"), "merge", &status).await;
    assert_eq!(code, 200, "{quota}");
}

async fn used(c: &Client, name: &str) -> Value {
    c.get(&format!("{QUOTAS}/{name}")).await.1["status"]["used"].clone()
}

fn refused((code, status): (u16, Value), why: &str) {
    assert_eq!((code, status["message"].as_str()), (403, Some(why)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creations_at_the_same_time_do_not_exceed_a_quota() {
    const CLIENTS: usize = 24;
    const ROOM: usize = 10;
    let h = Harness::start().await;
    let c = h.admin();
    let (room, more) = (ROOM.to_string(), (ROOM + 5).to_string());
    quota(&c, "all", json!({"pods": more, "count/pods": more}), json!({"pods": "0", "count/pods": "0"})).await;
    quota(&c, "few", json!({"pods": room}), json!({"pods": "0"})).await;
    // Another client keeps changing the quotas.
    let done = AtomicBool::new(false);
    let other = async {
        let mut round = 0_u32;
        while !done.load(Ordering::Relaxed) {
            round += 1;
            let patch = json!({"metadata": {"annotations": {"round": round.to_string()}}});
            for name in ["all", "few"] {
                assert_eq!(c.patch(&format!("{QUOTAS}/{name}"), "merge", &patch).await.0, 200);
            }
        }
    };
    let creations = async {
        let clients: Vec<Client> = (0..CLIENTS).map(|_| h.admin()).collect();
        let each = clients.iter().enumerate().map(async |(i, c)| c.post(PODS, &pod(&format!("p{i}"))).await);
        let answers = futures::future::join_all(each).await;
        done.store(true, Ordering::Relaxed);
        answers
    };
    let (answers, ()) = tokio::join!(creations, other);
    let made = answers.iter().filter(|(code, _)| *code == 201).count();
    let why = format!("exceeded quota: few, requested: pods=1, used: pods={ROOM}, limited: pods={ROOM}");
    let full = answers.iter().filter(|(_, s)| s["message"].as_str().is_some_and(|m| m.ends_with(&why))).count();
    assert_eq!((made, full), (ROOM, CLIENTS - ROOM), "{answers:?}");
    assert_eq!(used(&c, "few").await, json!({"pods": room}));
    // Writes that another quota rejected are not charged to this one.
    assert_eq!(used(&c, "all").await, json!({"pods": room, "count/pods": room}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_object_counts() {
    let h = Harness::start().await;
    let c = h.admin();
    let hard = json!({"count/configmaps": "2", "count/deployments.apps": "1", "services.nodeports": "0"});
    let none = json!({"count/configmaps": "0", "count/deployments.apps": "0", "services.nodeports": "0"});
    quota(&c, "q", hard, none).await;

    let (dry, map) = (format!("{MAPS}?dryRun=All"), |name: &str| config_map(name, json!({})));
    assert_eq!(c.post(&dry, &map("a")).await.0, 201);
    assert_eq!(c.post(MAPS, &map("a")).await.0, 201);
    // A failed create uses no quota.
    assert_eq!(c.post(MAPS, &map("a")).await.0, 409);
    assert_eq!(used(&c, "q").await["count/configmaps"], "1");
    assert_eq!(c.post(MAPS, &map("b")).await.0, 201);
    let full = "configmaps \"c\" is forbidden: exceeded quota: q, requested: count/configmaps=1, used: \
                count/configmaps=2, limited: count/configmaps=2";
    refused(c.post(MAPS, &map("c")).await, full);
    refused(c.post(&dry, &map("c")).await, full);

    assert_eq!(c.post(DEPLOYMENTS, &deployment("a")).await.0, 201);
    let why = "deployments.apps \"b\" is forbidden: exceeded quota: q, requested: count/deployments.apps=1, used: \
               count/deployments.apps=1, limited: count/deployments.apps=1";
    refused(c.post(DEPLOYMENTS, &deployment("b")).await, why);

    // An update is charged for what it adds.
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]},
    });
    assert_eq!(c.post(SERVICES, &service).await.0, 201);
    let why = "services \"s\" is forbidden: exceeded quota: q, requested: services.nodeports=1, used: \
               services.nodeports=0, limited: services.nodeports=0";
    let node_port = json!({"spec": {"type": "NodePort"}});
    refused(c.patch(&format!("{SERVICES}/s"), "merge", &node_port).await, why);
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(c.patch(&format!("{SERVICES}/s"), "merge", &label).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_say_what_they_want_where_it_is_limited() {
    let h = Harness::start().await;
    let c = h.admin();
    quota(&c, "q", json!({"limits.cpu": "1", "requests.memory": "1Gi"}), json!({"limits.cpu": "0"})).await;
    let why = "pods \"p\" is forbidden: failed quota: q: must specify limits.cpu for: c; requests.memory for: c";
    refused(c.post(PODS, &pod("p")).await, why);
    let mut asking = pod("p");
    asking["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "600m", "memory": "1Mi"}});
    let why = "pods \"p\" is forbidden: status unknown for quota: q, resources: limits.cpu,requests.memory";
    refused(c.post(PODS, &asking).await, why);
    let counted = json!({"status": {"used": {"requests.memory": "0"}}});
    assert_eq!(c.patch(&format!("{QUOTAS}/q/status"), "merge", &counted).await.0, 200);
    assert_eq!(c.post(PODS, &asking).await.0, 201);
    assert_eq!(used(&c, "q").await, json!({"limits.cpu": "600m", "requests.memory": "1Mi"}));
}
