//! Measures the failover of the scheduler and the controller manager: the time from stopping the leader until the
//! standby has handled a new object. It uses the cluster of the row `deployments`.

use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{APPS_API_PATH, BOUND_PODS, CREATED_PODS, Flags, NAMESPACE, Plane, QUIET_PERIOD, post, workload};
use crate::api::connection::ApiRequest;
use crate::process::Process;

/// The fast failover setting of the manual.
const ELECTION: [&str; 4] = [
    "--leader-elect=true",
    "--leader-elect-lease-duration=2s",
    "--leader-elect-renew-deadline=1500ms",
    "--leader-elect-retry-period=500ms",
];
const DAEMONS: [&str; 2] = ["kube-scheduler", "kube-controller-manager"];
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const ROUNDS: usize = 3;

pub async fn measure(flags: &Flags, nodes: usize) -> Result<Value> {
    let plane = Plane::start(flags, nodes).await?;
    let mut leaders =
        [plane.start_daemon_with(DAEMONS[0], &ELECTION)?, plane.start_daemon_with(DAEMONS[1], &ELECTION)?];
    plane.deploy().await?;
    let (mut line, mut nth) = (json!({"unit": "ms", "pods": flags.deployments * flags.replicas}), flags.deployments);
    for (name, leader) in DAEMONS.into_iter().zip(&mut leaders) {
        for (how, signal) in [("stopped", Signal::SIGTERM), ("killed", Signal::SIGKILL)] {
            let mut times = Vec::new();
            for _ in 0..ROUNDS {
                let standby = plane.start_daemon_with(name, &ELECTION)?;
                wait_until_idle(flags, &standby).await?;
                times.push(time_takeover(&plane, name, (leader, signal), nth).await?.as_millis());
                (*leader, nth) = (standby, nth + 1);
            }
            line[name][how] = json!(times);
        }
    }
    Ok(line)
}

/// Waits until the standby has filled its caches, which shows from outside only as low CPU use.
async fn wait_until_idle(flags: &Flags, standby: &Process) -> Result<()> {
    let (begun, mut idle_polls) = (Instant::now(), 0);
    while idle_polls < 3 {
        ensure!(begun.elapsed().as_secs() < flags.seconds, "timed out waiting for the standby to become idle");
        let before = standby.usage()?.cpu;
        sleep(QUIET_PERIOD).await;
        idle_polls = if standby.usage()?.cpu - before < QUIET_PERIOD / 4 { idle_polls + 1 } else { 0 };
    }
    Ok(())
}

/// Stops the leader, creates a pod or a ReplicaSet, and waits until the standby has bound or created the pod.
async fn time_takeover(
    plane: &Plane<'_>,
    daemon: &str,
    (leader, signal): (&Process, Signal),
    nth: usize,
) -> Result<Duration> {
    let set = workload(nth, 1);
    let mut pod = set["spec"]["template"].clone();
    pod["metadata"]["name"] = set["metadata"]["name"].clone();
    let (path, object, watch) = match daemon {
        "kube-scheduler" => (format!("{NAMESPACE}/pods"), pod, BOUND_PODS),
        _ => (format!("{APPS_API_PATH}/replicasets"), set, CREATED_PODS),
    };
    let end = async {
        // Give the watch time to start.
        sleep(QUIET_PERIOD).await;
        let before = lease_holder(plane, daemon).await?;
        let ended = Instant::now();
        leader.signal(signal)?;
        // Wait for the Lease to change hands, or the old leader might do the work.
        while lease_holder(plane, daemon).await? == before {
            sleep(POLL_INTERVAL).await;
        }
        post(&plane.connections[0], &path, &object).await.map(|()| ended)
    };
    let watch = format!("{watch}&labelSelector=app%3Dweb-{nth}");
    Ok(tokio::try_join!(end, plane.wait_for_added(&watch, 1))?.0.elapsed())
}

async fn lease_holder(plane: &Plane<'_>, daemon: &str) -> Result<Value> {
    let lease = ApiRequest::get(format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{daemon}"));
    Ok(plane.connections[0].read(lease).await?["spec"]["holderIdentity"].take())
}
