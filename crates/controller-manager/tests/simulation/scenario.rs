//! What people do to a cluster: they make workloads, change and scale them, delete pods, and lose nodes.

use std::sync::Arc;

use api::meta;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::kubelet::Nodes;
use crate::rules::{Patch, of};
use crate::world::World;

pub const NAMESPACE: &str = "work";
pub const SHORT_LIVED: &str = "short-lived";

type Make = fn(&World) -> (&'static str, &'static str, Value);

const WORKLOADS: &[Make] = &[deployment, stateful_set, daemon_set, job, indexed_job, replica_set];

pub fn found(world: &World) {
    let mut api = world.api.lock();
    for name in ["default", "kube-system", "kube-node-lease", NAMESPACE, SHORT_LIVED] {
        let namespace = json!({"metadata": {"name": name}, "spec": {"finalizers": ["kubernetes"]}});
        api.create(of("", "namespaces"), "", namespace).expect("a valid namespace");
    }
    let service = json!({"metadata": {"name": "web"}, "spec": {"clusterIP": "None", "selector": {"app": "web"},
        "ports": [{"port": 80}]}});
    api.create(of("", "services"), NAMESPACE, service).expect("a valid service");
}

/// A few minutes of work.
pub async fn play(world: &Arc<World>, nodes: &Arc<Nodes>) {
    let mut made: Vec<(usize, String)> = Vec::new();
    for _ in 0..world.dice.within(2..5) {
        let (group, plural, mut object) = world.dice.pick(WORKLOADS).expect("there are some")(world);
        // The pods of a DaemonSet cannot share what one node has.
        if made.is_empty() && plural != "daemonsets" && world.dice.percent(40) {
            crate::devices::claim(world, &mut object);
        }
        let kind = of(group, plural);
        let mut api = world.api.lock();
        if let Ok(object) = api.create(kind, NAMESPACE, object.clone()) {
            made.push((kind, meta::name(&object).to_owned()));
        }
        let _ = api.create(kind, SHORT_LIVED, object);
    }
    for _ in 0..world.dice.within(3..9) {
        sleep(world.dice.millis(100..30_000)).await;
        match world.dice.within(0..10) {
            0..3 => scale(world, &made),
            3..5 => change(world, &made),
            5 => delete_pod(world),
            6 => delete_workload(world, &mut made),
            7 => delete_namespace(world),
            _ => lose_node(world, nodes),
        }
    }
}

fn patch(world: &World, (kind, name): &(usize, String), patch: Value) {
    // Some fields of some kinds cannot be changed.
    let _ = world.api.lock().patch(*kind, (NAMESPACE, name), "", &Patch::Merge(patch));
}

fn scale(world: &World, made: &[(usize, String)]) {
    let Some(one) = world.dice.pick(made) else { return };
    world.count("workloads scaled");
    patch(world, one, json!({"spec": {"replicas": world.dice.within(0..6)}}));
}

fn change(world: &World, made: &[(usize, String)]) {
    let Some(one) = world.dice.pick(made) else { return };
    world.count("templates changed");
    let version = world.dice.roll().to_string();
    patch(world, one, json!({"spec": {"template": {"metadata": {"annotations": {"version": version}}}}}));
}

fn delete_pod(world: &World) {
    let api = &mut *world.api.lock();
    let pods = of("", "pods");
    let all: Vec<Arc<Value>> = api.store.list(pods).cloned().collect();
    if let Some(pod) = world.dice.pick(&all) {
        world.count("pods deleted");
        api.delete(pods, (meta::namespace(pod), meta::name(pod)), &Value::Null).expect("the pod is there");
    }
}

fn delete_workload(world: &World, made: &mut Vec<(usize, String)>) {
    let Some((kind, name)) = world.dice.pick(made).cloned() else { return };
    let policy = *world.dice.pick(&["Background", "Foreground", "Orphan"]).expect("there are some");
    world.count("workloads deleted");
    let options = json!({"propagationPolicy": policy});
    world.api.lock().delete(kind, (NAMESPACE, &name), &options).expect("the workload is there");
    made.retain(|(other, called)| (*other, called) != (kind, &name));
}

fn delete_namespace(world: &World) {
    let api = &mut *world.api.lock();
    if api.delete(of("", "namespaces"), ("", SHORT_LIVED), &Value::Null).is_ok() {
        world.count("namespaces deleted");
    }
}

fn lose_node(world: &Arc<World>, nodes: &Arc<Nodes>) {
    let names = nodes.names();
    let Some(name) = world.dice.pick(&names).cloned() else { return };
    world.count("nodes lost");
    nodes.set_running(&name, false);
    let (world, nodes) = (world.clone(), nodes.clone());
    tokio::spawn(async move {
        sleep(world.dice.millis(5_000..240_000)).await;
        nodes.set_running(&name, true);
    });
}

/// The end of all that people and nodes do.
pub async fn end(world: &World, nodes: &Nodes) {
    sleep(world.dice.millis(0..120_000)).await;
    nodes.names().iter().for_each(|name| nodes.set_running(name, true));
}

fn template(app: &str, restart: &str) -> Value {
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {
            "restartPolicy": restart,
            "containers": [{"name": "main", "image": "main", "resources": {"requests": {"cpu": "100m"}}}],
        },
    })
}

fn deployment(world: &World) -> (&'static str, &'static str, Value) {
    let strategy = if world.dice.percent(25) { "Recreate" } else { "RollingUpdate" };
    let object = json!({"metadata": {"name": "web"}, "spec": {
        "replicas": world.dice.within(1..5), "strategy": {"type": strategy},
        "minReadySeconds": world.dice.within(0..3),
        "selector": {"matchLabels": {"app": "web"}}, "template": template("web", "Always"),
    }});
    ("apps", "deployments", object)
}

fn replica_set(world: &World) -> (&'static str, &'static str, Value) {
    let object = json!({"metadata": {"name": "set"}, "spec": {
        "replicas": world.dice.within(1..5),
        "selector": {"matchLabels": {"app": "set"}}, "template": template("set", "Always"),
    }});
    ("apps", "replicasets", object)
}

fn stateful_set(world: &World) -> (&'static str, &'static str, Value) {
    let policy = if world.dice.percent(40) { "Parallel" } else { "OrderedReady" };
    let object = json!({"metadata": {"name": "db"}, "spec": {
        "replicas": world.dice.within(1..4), "serviceName": "db", "podManagementPolicy": policy,
        "selector": {"matchLabels": {"app": "db"}}, "template": template("db", "Always"),
    }});
    ("apps", "statefulsets", object)
}

fn daemon_set(_: &World) -> (&'static str, &'static str, Value) {
    let object = json!({"metadata": {"name": "agent"}, "spec": {
        "selector": {"matchLabels": {"app": "agent"}}, "template": template("agent", "Always"),
    }});
    ("apps", "daemonsets", object)
}

fn job(world: &World) -> (&'static str, &'static str, Value) {
    let completions = world.dice.within(1..6);
    let object = json!({"metadata": {"name": "work"}, "spec": {
        "completions": completions, "parallelism": world.dice.within(1..4), "backoffLimit": 20,
        "template": template("work", "Never"),
    }});
    ("batch", "jobs", object)
}

fn indexed_job(world: &World) -> (&'static str, &'static str, Value) {
    let (_, _, mut object) = job(world);
    object["metadata"]["name"] = "shards".into();
    object["spec"]["completionMode"] = "Indexed".into();
    ("batch", "jobs", object)
}
