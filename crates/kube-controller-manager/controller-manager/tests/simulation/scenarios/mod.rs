//! Scenarios of user actions. Each seed runs one. All controllers run, but discovery lists only the scenario's kinds,
//! so that the faults hit the few controllers that have work.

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

use crate::convergence::Check;
use crate::kubelet::Nodes;
use crate::store::{Change, Store};
use crate::world::World;

const NAMESPACE: &str = "work";
const SHORT_LIVED: &str = "short-lived";
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

pub static SCENARIOS: [Scenario; 8] = [
    workloads::SCENARIO,
    volumes::SCENARIO,
    jobs::SCENARIO,
    nodes::SCENARIO,
    services::SCENARIO,
    accounts::SCENARIO,
    limits::SCENARIO,
    gated::SCENARIO,
];

type Act = fn(&Arc<World>, &Arc<Nodes>);
type Answer = Option<Result<Value, ApiError>>;

pub struct Scenario {
    pub name: &'static str,
    /// The short names of the controllers without which the scenario must fail.
    controllers: &'static str,
    /// The plural names of the served kinds.
    pub kinds: &'static str,
    /// The controller manager's flags.
    pub flags: &'static [&'static str],
    /// Sets the values that the controller manager would read from files.
    pub configure: fn(&mut Flags),
    begin: Act,
    /// Runs several times, up to 30 seconds apart.
    act: Act,
    /// Undoes anything that would keep the cluster from converging.
    end: Act,
    /// Answers requests for resources that are not stored.
    pub answers: fn(&World, &Parts, &[u8]) -> Answer,
    /// The checks in addition to the common ones, by plural name.
    pub expectations: &'static [(&'static str, Check)],
    /// See [`Store::review`].
    pub forbids: fn(&Store, &Change, &[Change]) -> Option<String>,
}

const EMPTY: Scenario = Scenario {
    name: "",
    controllers: "",
    kinds: "",
    flags: &[],
    configure: |_| {},
    begin: |_, _| {},
    act: |_, _| {},
    end: |_, _| {},
    answers: |_, _, _| None,
    expectations: &[],
    forbids: |_, _, _| None,
};

impl Scenario {
    pub fn of(seed: u64) -> &'static Self {
        &SCENARIOS[usize::try_from(seed).expect("a small seed") % SCENARIOS.len()]
    }

    pub fn has(&self, plural: &str) -> bool {
        self.kinds.split_whitespace().any(|kind| kind == plural)
    }

    pub fn features(&self) -> Features {
        let version = self.flags.iter().find_map(|flag| flag.strip_prefix("--emulated-version=")?.parse().ok());
        Features::of(version.unwrap_or_default())
    }

    pub fn covers(&self, controller: &str) -> bool {
        self.controllers.split_whitespace().any(|name| name == controller)
    }

    pub async fn play(&self, world: &Arc<World>, nodes: &Arc<Nodes>) {
        (self.begin)(world, nodes);
        for _ in 0..world.rng.within(3..9) {
            // The next action often comes before a delayed watch has delivered the previous one.
            sleep(world.rng.millis(100..world.rng.one([3_000, 30_000, 30_000]))).await;
            (self.act)(world, nodes);
        }
        sleep(world.rng.millis(0..120_000)).await;
        (self.end)(world, nodes);
        nodes.names().iter().for_each(|name| nodes.set_running(name, true));
    }
}

pub fn create_namespaces(world: &World) {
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
