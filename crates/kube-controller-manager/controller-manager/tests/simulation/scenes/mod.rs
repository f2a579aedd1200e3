//! What people do to a cluster. A seed plays one scene: all controllers run, but only the scene's kinds can be discovered, so
//! the faults fall on the few that have work.

mod accounts;
mod gated;
mod jobs;
mod limits;
mod nodes;
mod services;
mod volumes;
mod workloads;

use std::sync::Arc;

use api::ApiError;
use controller_manager::flags::Flags;
use features::Features;
use http::request::Parts;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::goals::Check;
use crate::kubelet::Nodes;
use crate::store::{Change, Store};
use crate::world::World;

const NAMESPACE: &str = "work";
const SHORT_LIVED: &str = "short-lived";
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

pub static SCENES: [Scene; 8] = [
    workloads::SCENE,
    volumes::SCENE,
    jobs::SCENE,
    nodes::SCENE,
    services::SCENE,
    accounts::SCENE,
    limits::SCENE,
    gated::SCENE,
];

type Act = fn(&Arc<World>, &Arc<Nodes>);
type Answer = Option<Result<Value, ApiError>>;

pub struct Scene {
    pub name: &'static str,
    /// Those without which it must fail, by their short names.
    controllers: &'static str,
    /// Plurals.
    pub kinds: &'static str,
    /// Of the controller manager.
    pub flags: &'static [&'static str],
    /// Gives it what it would read from files.
    pub equip: fn(&mut Flags),
    begin: Act,
    /// A few times, with up to half a minute between.
    act: Act,
    /// Takes back what would keep the cluster from coming to rest.
    end: Act,
    /// To requests for what is not stored.
    pub answers: fn(&World, &Parts, &[u8]) -> Answer,
    /// Beside those of every scene, by plural.
    pub goals: &'static [(&'static str, Check)],
    /// See [`Store::review`].
    pub forbids: fn(&Store, &Change, &[Change]) -> Option<String>,
}

const EMPTY: Scene = Scene {
    name: "",
    controllers: "",
    kinds: "",
    flags: &[],
    equip: |_| {},
    begin: |_, _| {},
    act: |_, _| {},
    end: |_, _| {},
    answers: |_, _, _| None,
    goals: &[],
    forbids: |_, _, _| None,
};

impl Scene {
    pub fn of(seed: u64) -> &'static Self {
        &SCENES[usize::try_from(seed).expect("a small seed") % SCENES.len()]
    }

    pub fn has(&self, plural: &str) -> bool {
        self.kinds.split_whitespace().any(|kind| kind == plural)
    }

    pub fn features(&self) -> Features {
        let version = self.flags.iter().find_map(|flag| flag.strip_prefix("--emulated-version=")?.parse().ok());
        Features::of(version.unwrap_or_default())
    }

    pub fn is_about(&self, controller: &str) -> bool {
        self.controllers.split_whitespace().any(|name| name == controller)
    }

    pub async fn play(&self, world: &Arc<World>, nodes: &Arc<Nodes>) {
        (self.begin)(world, nodes);
        for _ in 0..world.dice.within(3..9) {
            // Often sooner than a late watch tells of the last.
            sleep(world.dice.millis(100..world.dice.one([3_000, 30_000, 30_000]))).await;
            (self.act)(world, nodes);
        }
        sleep(world.dice.millis(0..120_000)).await;
        (self.end)(world, nodes);
        nodes.names().iter().for_each(|name| nodes.set_running(name, true));
    }
}

pub fn found(world: &World) {
    for name in ["kube-public", "kube-system", "kube-node-lease", NAMESPACE, SHORT_LIVED] {
        world.make("namespaces", "", json!({"metadata": {"name": name}, "spec": {"finalizers": ["kubernetes"]}}));
    }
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

/// A Deployment, ReplicaSet or StatefulSet.
fn replicated(name: &str, replicas: u64) -> Value {
    json!({"metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template(name, "Always"),
    }})
}
