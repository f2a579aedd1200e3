//! How long a cluster is without its scheduler or its controllers when their leader ends: until the standby has done what was
//! asked for right after.

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{APPS, BOUND, Flags, MADE, NAMESPACE, Plane, pod, post, workload};

/// As kubeadm gives it.
const ELECTION: [&str; 4] = [
    "--leader-elect=true",
    "--leader-elect-lease-duration=2s",
    "--leader-elect-renew-deadline=1500ms",
    "--leader-elect-retry-period=500ms",
];
/// For a standby to start; nothing shows from outside that it has.
const STARTING: Duration = Duration::from_secs(3);

pub async fn measure(flags: &Flags, nodes: usize) -> Result<Value> {
    let mut line = json!({"unit": "ms"});
    for name in ["kube-scheduler", "kube-controller-manager"] {
        let plane = Plane::start(flags, nodes).await?;
        let mut leader = plane.daemon_with(name, &ELECTION)?;
        served(&plane, name, 0).await?;
        for (nth, (how, signal)) in (1..).zip([("stopped", Signal::SIGTERM), ("killed", Signal::SIGKILL)]) {
            let standby = plane.daemon_with(name, &ELECTION)?;
            sleep(STARTING).await;
            let ended = Instant::now();
            leader.end(signal)?;
            served(&plane, name, nth).await?;
            line[name][how] = json!(ended.elapsed().as_millis());
            leader = standby;
        }
    }
    Ok(line)
}

/// Asks for one more pod to be bound, or made, and waits for it.
async fn served(plane: &Plane<'_>, daemon: &str, nth: usize) -> Result<()> {
    let (path, object, watch) = match daemon {
        "kube-scheduler" => (format!("{NAMESPACE}/pods"), pod(nth), BOUND),
        _ => (format!("{APPS}/replicasets"), workload(nth, 1), MADE),
    };
    post(&plane.connections[0], &path, &object).await?;
    plane.count(watch, nth + 1).await
}
