//! What happens to a cluster of three control planes and two workers over the years.

use std::time::Duration;

use anyhow::{Context, ensure};

use super::founding::{CONFIGURATION, DEPLOY, INIT, SERVES, UNITS, join, well};
use super::inventory::Inventory;
use super::machines::{Hosts, NAMES, address};
use super::{load, walk};
use crate::cluster::contains;

const ETCDCTL: &str = "etcdctl --endpoints https://127.0.0.1:2379 --cacert /etc/kubernetes/pki/etcd/ca.crt \
    --cert /etc/kubernetes/pki/etcd/healthcheck-client.crt --key /etc/kubernetes/pki/etcd/healthcheck-client.key";
const LIFE_SECONDS: u32 = 60;
/// The API takes writes again so soon after the store's leader is lost.
const FAILOVER: Duration = Duration::from_secs(3);

/// Every part of the cluster does its work.
fn works(h: &Hosts, at: &str) -> anyhow::Result<()> {
    well(h)?;
    h.awaits(at, "kubectl rollout restart deployment/kept")?;
    h.awaits(
        at,
        &format!("kubectl rollout status deployment/kept --timeout=20s; {SERVES}; kubectl top nodes | grep node-2"),
    )
    .map(drop)
}

pub fn the_watchdog_replaces_a_daemon_that_is_frozen(h: &Hosts) -> anyhow::Result<()> {
    let restarts = "systemctl show -P NRestarts kube-proxy";
    let before = h.sh("node-2", restarts)?;
    h.sh("node-2", "systemctl kill --signal=STOP kube-proxy")?;
    h.awaits("node-2", &format!("test $({restarts}) -gt {}; systemctl is-active kube-proxy", before.trim()))?;
    well(h)
}

/// For how long the other host takes no write. A second client talks to the one that is lost, and must find another by itself.
fn outage(h: &Hosts, lost: &str, other: &str) -> anyhow::Result<Duration> {
    let cut = || {
        h.power_off(lost)?;
        h.awaits(other, "for i in $(seq 20); do kubectl create configmap after-$RANDOM$RANDOM; done").map(drop)
    };
    let mut longest = Duration::ZERO;
    load::unharmed(&h.kubeconfig(lost), || {
        longest = load::during(&h.kubeconfig(other), cut)?.longest;
        Ok(())
    })?;
    Ok(longest)
}

pub fn the_leader_loses_power_and_joins_again_empty(h: &Hosts) -> anyhow::Result<()> {
    let leads = |host: &&str| h.sh(host, "curl -s 127.0.0.1:2381/metrics | grep -x 'etcd_server_is_leader 1'").is_ok();
    let leader = NAMES[..3].iter().copied().find(leads).context("nobody leads")?;
    let other = if leader == "cp-2" { "cp-3" } else { "cp-2" };
    let pause = outage(h, leader, other)?;
    contains(&h.refused(other, "kubeadm doctor")?, &["FAIL  Store", "FAIL  APIServers"])?;
    h.awaits(
        other,
        "test $(kubectl get endpointslice -n kube-system kube-dns -o jsonpath='{..addresses[*]}' | wc -w) = 2",
    )?;
    walk::through(h, other)?;
    // Without its vote there would never be a quorum again.
    contains(&h.refused(other, "kubeadm reset --force")?, &["nothing was changed", "would have no quorum"])?;
    h.power_off(other)?;
    h.boot(other)?;
    h.awaits(other, "kubectl get --raw /readyz")?;
    h.wipe(leader)?;
    h.provision(leader)?;
    load::unharmed(&h.kubeconfig(other), || join(h, leader, other))?;
    ensure!(h.sh(leader, &format!("{ETCDCTL} member list | grep -c 'started.*false'"))?.trim() == "3");
    ensure!(pause <= FAILOVER, "{other} took no write for {pause:.1?}");
    works(h, leader)
}

pub fn a_release_that_does_not_start_is_rolled_back(h: &Hosts) -> anyhow::Result<()> {
    let before = h.sh("cp-2", "readlink /opt/coxswain/current")?;
    let broken = format!("{CONFIGURATION}apiServer: {{extraArgs: [{{name: no-such-flag, value: x}}]}}");
    std::fs::write(h.shared().join("broken.yaml"), broken)?;
    load::unharmed(&h.kubeconfig("cp-2"), || {
        let said = h.refused("cp-2", "kubeadm upgrade apply --config /mnt/shared/broken.yaml")?;
        contains(&said, &["--no-such-flag", &format!("rolled back to {}", before.trim())])
    })?;
    contains(&h.sh("cp-2", "kubeadm upgrade plan; ls /var/lib/kubeadm/snapshots")?, &["up to date", "upgrade-"])
}

pub fn all_are_restarted_under_load(h: &Hosts) -> anyhow::Result<()> {
    let each = format!("for unit in {UNITS}; do systemctl restart $unit; done");
    load::unnoticed(h, || NAMES.into_iter().try_for_each(|host| h.sh(host, &each).map(drop)))?;
    well(h)
}

/// The new release's certificates are short-lived, for the cases that follow.
pub fn all_are_upgraded_under_load(h: &Hosts) -> anyhow::Result<()> {
    h.package("2")?;
    std::fs::write(
        h.shared().join("short.yaml"),
        format!("{CONFIGURATION}certificateValidityPeriod: {LIFE_SECONDS}s"),
    )?;
    NAMES.into_iter().try_for_each(|host| h.install(host, "2"))?;
    load::unnoticed(h, || {
        h.sh("cp-1", "kubeadm upgrade apply --config /mnt/shared/short.yaml")?;
        NAMES[1..].iter().try_for_each(|host| h.sh(host, "kubeadm upgrade node").map(drop))
    })?;
    runs(h, "2")
}

fn runs(h: &Hosts, version: &str) -> anyhow::Result<()> {
    let programs =
        format!("for pid in $(pgrep ^kube[-la]); do readlink /proc/$pid/exe | grep ^/opt/coxswain/{version}-; done");
    NAMES.into_iter().try_for_each(|host| h.sh(host, &programs).map(drop))?;
    works(h, "cp-1")
}

fn past_their_end(h: &Hosts) -> anyhow::Result<()> {
    h.sh("cp-1", &format!("sleep {}", LIFE_SECONDS + 5)).map(drop)
}

pub fn certificates_outlive_themselves(h: &Hosts) -> anyhow::Result<()> {
    let processes = || NAMES.map(|host| h.sh(host, "pgrep '^kube(-|let)'").ok());
    let before = processes();
    load::unharmed(&h.kubeconfig("cp-1"), || {
        NAMES.into_iter().try_for_each(|host| h.sh(host, "kubeadm certs renew all").map(drop))?;
        past_their_end(h)
    })?;
    for host in NAMES {
        let all: serde_json::Value = serde_json::from_str(&h.sh(host, "kubeadm certs check-expiration -o json")?)?;
        let is_short = |one: &serde_json::Value| matches!(one["residualTime"].as_i64(), Some(1..7200));
        ensure!(all["certificates"].as_array().is_some_and(|leaves| leaves.iter().all(is_short)), "{host}: {all}");
    }
    works(h, "cp-3")?;
    ensure!(processes() == before, "a daemon was restarted");
    contains(&h.sh("cp-1", "kubectl get events --field-selector involvedObject.name=node-2")?, &["CertificatesUpdated"])
}

/// One whose key cannot be read is not renewed; one whose key is gone is made anew.
pub fn a_certificate_that_cannot_be_renewed_is_an_event(h: &Hosts) -> anyhow::Result<()> {
    let pair = "/etc/kubernetes/pki/scheduler";
    let events = "kubectl get events --field-selector involvedObject.name=cp-2";
    // Each time, for a renewal that is under way brings a key.
    h.awaits(
        "cp-2",
        &format!(
            "rm -rf {pair}.key; mkdir {pair}.key; {events} | grep 'Warning.*CertificateExpiring.*scheduler expires'"
        ),
    )?;
    h.sh("cp-2", &format!("rmdir {pair}.key"))?;
    h.awaits("cp-2", &format!("test -e {pair}.key; kubeadm doctor")).map(drop)
}

pub fn hosts_that_were_off_for_too_long_come_back(h: &Hosts) -> anyhow::Result<()> {
    NAMES.into_iter().try_for_each(|host| h.power_off(host))?;
    // Time itself is what is waited for.
    std::thread::sleep(Duration::from_secs((LIFE_SECONDS + 2).into()));
    NAMES.into_iter().rev().try_for_each(|host| h.boot(host))?;
    works(h, "cp-2")?;
    contains(&h.sh("cp-2", "kubectl get csr")?, &["coxswain:expired-node:node-1", "coxswain:expired-node:node-2"])
}

pub fn all_are_rolled_back_under_load(h: &Hosts) -> anyhow::Result<()> {
    // On one host a first attempt ends halfway.
    let newer = h.sh("node-2", "echo ARGS=--no-such-flag >/etc/default/kube-proxy; readlink /opt/coxswain/current")?;
    contains(&h.refused("node-2", "kubeadm upgrade rollback")?, &["run this command again"])?;
    h.sh("node-2", "rm /etc/default/kube-proxy; systemctl start kube-proxy")?;
    load::unharmed(&h.kubeconfig("cp-2"), || {
        NAMES.into_iter().try_for_each(|host| h.sh(host, "kubeadm upgrade rollback; kubeadm certs renew all").map(drop))
    })?;
    ensure!(h.sh("node-2", "readlink /opt/coxswain/previous")? == newer);
    let kept = h.sh("cp-2", "kubectl -n kube-system get configmap kubeadm-config -o yaml")?;
    ensure!(
        !kept.contains(&format!("Period: {LIFE_SECONDS}s")),
        "hosts that join would get what was rolled back: {kept}"
    );
    runs(h, "1")
}

pub fn the_authority_is_replaced_under_load(h: &Hosts) -> anyhow::Result<()> {
    h.sh("cp-1", "kubeadm kubeconfig user --client-name old > /root/old.conf")?;
    let old = "kubectl --kubeconfig /root/old.conf --certificate-authority /etc/kubernetes/pki/ca.crt auth whoami";
    contains(&h.refused("cp-1", "kubeadm certs rotate-ca sign")?, &["in this order"])?;
    load::unharmed(&h.kubeconfig("cp-3"), || {
        h.sh("cp-1", "kubeadm certs rotate-ca trust")?;
        h.sh("cp-2", "kubeadm certs rotate-ca sign")?;
        h.sh("cp-1", old)?;
        h.sh("cp-3", "kubeadm certs rotate-ca finish").map(drop)
    })?;
    contains(&h.refused("cp-1", old)?, &["Unauthorized"])?;
    h.awaits(
        "cp-1",
        "kubectl get configmap kube-root-ca.crt -o jsonpath='{.data.ca\\.crt}' | cmp - /etc/kubernetes/pki/ca.crt",
    )?;
    works(h, "cp-1")
}

pub fn a_backup_brings_the_cluster_back(h: &Hosts) -> anyhow::Result<()> {
    h.sh(
        "cp-1",
        "kubeadm backup /mnt/shared/backup.tar; kubectl delete secret kept; kubectl create configmap too-late",
    )?;
    let seen = h.sh("cp-1", "kubectl get configmap too-late -o jsonpath={.metadata.resourceVersion}")?;
    contains(
        &h.refused("cp-2", "kubeadm restore /mnt/shared/backup.tar")?,
        &["`kubeadm reset` on every control-plane node"],
    )?;
    load::unharmed(&h.kubeconfig("cp-1"), || h.sh("cp-3", "kubeadm reset --force").map(drop))?;
    h.power_off("cp-3")?;
    // It was the last to apply the addons.
    let public = h.sh("cp-1", "kubectl get configmap -n kube-public cluster-info -o jsonpath={.data.kubeconfig}")?;
    ensure!(NAMES[..2].iter().any(|host| public.contains(&format!("//{}:", address(host)))), "{public}");
    contains(&h.awaits("cp-1", "kubeadm doctor")?, &["2 members", "2 ready"])?;
    for host in ["cp-1", "cp-2"] {
        h.power_off(host)?;
        h.wipe(host)?;
    }
    h.provision("cp-1")?;
    h.sh("cp-1", "kubeadm restore /mnt/shared/backup.tar; kubeadm remove-node cp-2; kubeadm remove-node cp-3")?;
    let watch = format!("kubectl get --raw '/api/v1/configmaps?watch=1&timeoutSeconds=5&resourceVersion={seen}'");
    contains(&h.sh("cp-1", &format!("{watch} || true"))?, &["too old resource version"])?;
    contains(&h.sh("cp-1", "kubectl get secret kept -o yaml; ! kubectl get configmap too-late")?, &["c2VzYW1l"])?;
    works(h, "cp-1")
}

/// Runs on a new cluster for each package in `COXSWAIN_RELEASE`, a colon-separated list.
pub fn the_last_release_is_upgraded_and_back(h: &Hosts) -> anyhow::Result<()> {
    let releases = std::env::var("COXSWAIN_RELEASE").context("run hack/test hosts")?;
    releases
        .split(':')
        .try_for_each(|release| upgrade_and_roll_back(h, release).with_context(|| format!("from {release}")))
}

fn upgrade_and_roll_back(h: &Hosts, release: &str) -> anyhow::Result<()> {
    h.clear()?;
    std::fs::copy(release, h.shared().join("coxswain_0_any.deb"))?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.package("1")?;
    for host in NAMES {
        h.boot(host)?;
        h.install(host, "0")?;
        if host == "cp-1" { h.sh(host, INIT).map(drop) } else { join(h, host, "cp-1") }?;
    }
    h.sh("cp-1", DEPLOY)?;
    let inventory = Inventory::create(h)?;
    NAMES.into_iter().try_for_each(|host| h.install(host, "1"))?;
    super::lease_store::check_move_is_refused(h)?;
    for (command, version) in [("kubeadm upgrade apply", "1"), ("kubeadm upgrade rollback", "0")] {
        let pods = || h.sh("cp-1", "kubectl get pods -l app=kept -o jsonpath={..containerID}");
        h.awaits("cp-1", "test $(kubectl get pods -l app=kept -o name | wc -l) = 1")?;
        let before = pods()?;
        load::unharmed(&h.kubeconfig("cp-1"), || NAMES.into_iter().try_for_each(|host| h.sh(host, command).map(drop)))?;
        ensure!(pods()? == before, "a container was restarted");
        runs(h, version)?;
        inventory.verify(h)?;
        contains(&h.sh("cp-1", "kubectl -n kube-system get cm kubeadm-config -o yaml")?, &["podSubnet: 10.244."])?;
        h.refused("cp-1", "kubectl get clusterrole system:aggregated-metrics-reader")?;
    }
    Ok(())
}
