//! The procedures of docs/recovery.md. Each file is a story that can run alone.

pub mod backup;
pub mod later;
pub mod leases;
pub mod quorum;
pub mod quota;
pub mod reset;
pub mod restore;

use anyhow::ensure;

use super::founding::{CONFIGURATION, DEPLOY, INIT, SERVES, join};
use super::machines::Hosts;
use crate::cluster::contains;

const POD: &str = "kubectl get pods -l app=kept -o jsonpath='{..uid} {..containerID} {..restartCount}'";

/// Starts over with the package on `cp-1` and the `others`.
fn install(h: &Hosts, others: &[&'static str]) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    ["cp-1"].iter().chain(others).copied().try_for_each(|host| h.provision(host))
}

/// Creates a cluster on `cp-1` and the `others`, with a Secret and a pod on a worker. Returns the pod's identity.
fn create(h: &Hosts, init_flags: &str, others: &[&'static str]) -> anyhow::Result<String> {
    install(h, others)?;
    h.sh("cp-1", &format!("{INIT} {init_flags}"))?;
    others.iter().try_for_each(|host| join(h, host, "cp-1"))?;
    h.sh("cp-1", &format!("kubectl create secret generic kept --from-literal=word=sesame; {DEPLOY}"))?;
    h.sh("cp-1", POD)
}

/// Checks through `host` that the Secret is intact, that the pod has kept running, and that a new pod starts.
fn check_survived(h: &Hosts, host: &str, pod: &str) -> anyhow::Result<()> {
    contains(&h.awaits(host, "kubectl get secret kept -o yaml")?, &["c2VzYW1l"])?;
    h.awaits(
        host,
        "kubectl create deployment new --image=coxswain/web:v1 --dry-run=client -o yaml | kubectl apply -f -",
    )?;
    h.sh(host, "kubectl rollout status deployment/new --timeout=240s; kubectl delete deployment new")?;
    h.awaits(host, SERVES)?;
    let now = h.sh(host, POD)?;
    ensure!(now == pod, "the pod was restarted: {pod} became {now}");
    Ok(())
}
