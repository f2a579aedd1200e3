//! The preconditions of `kubeadm upgrade rollback`, against the packages of earlier releases.

use anyhow::Context;

use super::founding::{CONFIGURATION, INIT};
use super::machines::Hosts;
use crate::cluster::contains;

const HOST: &str = "cp-1";
const STORED: &str = "kubectl -n kube-system get configmap kubeadm-config -o yaml";
const LOCAL_VOLUME: &str = "kubectl apply -f - <<END
{apiVersion: v1, kind: List, items: [
  {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
   spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}},
  {apiVersion: v1, kind: Pod, metadata: {name: holder}, spec: {tolerations: [{operator: Exists}],
   volumes: [{name: data, persistentVolumeClaim: {claimName: data}}], containers: [{name: c, image: 'coxswain/web:v1'}]}}]}
END
kubectl wait --for=condition=Ready pod/holder --timeout=90s";

/// Runs on a new cluster for each package in `COXSWAIN_RELEASE`, a colon-separated list.
pub fn rollback_checks_its_preconditions(h: &Hosts) -> anyhow::Result<()> {
    let releases = std::env::var("COXSWAIN_RELEASE").context("run hack/test hosts")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.package("1")?;
    releases.split(':').try_for_each(|release| roll_back_to(h, release).with_context(|| format!("to {release}")))
}

fn roll_back_to(h: &Hosts, release: &str) -> anyhow::Result<()> {
    h.clear()?;
    std::fs::copy(release, h.shared().join("coxswain_0_any.deb"))?;
    h.boot(HOST)?;
    h.install(HOST, "0")?;
    let version = h.sh(HOST, &format!("{INIT} >/dev/null; kubeadm --version | cut -d ' ' -f 2"))?;
    h.install(HOST, "1")?;
    h.sh(HOST, "kubeadm upgrade apply")?;

    // As if another control-plane node had been given this setting.
    let add = r"sed 's/^\( *\)clusterName: .*/&\n\1monitoring: true/'";
    h.sh(HOST, &format!("{STORED} | {add} | kubectl replace -f -"))?;
    contains(&h.refused(HOST, "kubeadm upgrade rollback")?, &["unknown field `monitoring`"])?;
    h.sh(HOST, "kubeadm upgrade rollback --dry-run --skip-phases preflight")?;
    h.sh(HOST, &format!("{STORED} | sed '/monitoring: true/d' | kubectl replace -f -"))?;

    if version.trim().ends_with("+coxswain") {
        h.sh(HOST, LOCAL_VOLUME)?;
        contains(&h.refused(HOST, "kubeadm upgrade rollback")?, &["pod default/holder", "drain the node"])?;
        h.sh(HOST, "kubectl delete pod holder --now")?;
    }
    h.sh(HOST, "kubeadm upgrade rollback")?;
    h.awaits(HOST, "kubectl get node cp-1 | grep 'Ready.*+coxswain$'").map(drop)
}
