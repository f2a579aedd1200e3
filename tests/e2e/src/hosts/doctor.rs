//! `kubeadm doctor` in outages that no check of a host's files and daemons shows.

use anyhow::{Context as _, ensure};

use super::founding::{CONFIGURATION, DEPLOY, INIT, well};
use super::machines::Hosts;
use crate::cluster::contains;

const DOCTOR: &str = "kubeadm doctor";
const NO_PODS: &str = "test -z \"$(kubectl get pods -A -l coxswain.io/doctor -o name)\"";
const GUARDS: &str = "apiVersion: v1
kind: Namespace
metadata: {name: guarded, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny, namespace: guarded}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}";
const WEBHOOK: &str = "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: slow}
webhooks:
- name: slow.coxswain.test
  clientConfig: {url: 'https://127.0.0.1:9999'}
  rules: [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}]
  admissionReviewVersions: [v1]
  sideEffects: None";
const DATABASE: &str = "apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{name: c, image: 'coxswain/web:v1', volumeMounts: [{name: v, mountPath: /v}]}]}
  volumeClaimTemplates: [{metadata: {name: v}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]";

fn apply(h: &Hosts, manifest: &str) -> anyhow::Result<()> {
    h.sh("cp-1", &format!("kubectl apply -f - <<'END'\n{manifest}\nEND")).map(drop)
}

/// Waits until one failing run on cp-1 prints a line for each of the patterns.
fn fails_with(h: &Hosts, patterns: &[&str]) -> anyhow::Result<String> {
    let greps = String::from_iter(patterns.iter().map(|pattern| format!("; grep -qE '{pattern}' /root/report")));
    let output =
        h.awaits("cp-1", &format!("if {DOCTOR} >/root/report; then exit 1; fi; grep -v ^ok /root/report{greps}"))?;
    println!("{output}");
    Ok(output)
}

pub fn two_hosts_are_tested_with_pods_that_leave_nothing(h: &Hosts) -> anyhow::Result<()> {
    let passed = [
        "ok    PodStart          a pod started on 2 of 2",
        "ok    PodStreams",
        "ok    PodDNS",
        "ok    PodService",
        "ok    PodNetwork",
    ];
    contains(&h.awaits("cp-1", &format!("{DOCTOR}; {NO_PODS}"))?, &passed)?;
    contains(&h.sh("node-1", DOCTOR)?, &["skip  PodStart", "--kubeconfig", "skip  Store "])?;
    h.awaits("node-1", "test -z \"$(ctr -n k8s.io containers list -q 'labels.\"coxswain.io/doctor\"')\"")?;

    h.sh("node-1", "iptables -I FORWARD -p tcp -j REJECT")?;
    let result = fails_with(h, &["^FAIL  PodNetwork .*node-1 .IPv4: rejected by a firewall"]);
    h.sh("node-1", "iptables -D FORWARD -p tcp -j REJECT")?;
    result.and_then(|_| h.sh("cp-1", NO_PODS)).map(drop)
}

pub fn doctor_skips_what_a_policy_forbids(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    ["cp-1", "node-1"].into_iter().try_for_each(|host| h.provision(host))?;
    h.sh("node-1", h.sh("cp-1", INIT)?.lines().last().context("it prints how to join")?)?;
    h.sh("cp-1", &format!("{DEPLOY}; cp $KUBECONFIG /mnt/shared/doctor.conf"))?;
    well(h)?;
    let from_worker = h.awaits("node-1", &format!("{DOCTOR} --kubeconfig /mnt/shared/doctor.conf"))?;
    contains(&from_worker, &["a pod on node-1 resolved", "a pod on node-1 reached pods on cp-1"])?;

    apply(h, GUARDS)?;
    let isolated =
        ["ok    PodStart", "skip  PodDNS            NetworkPolicy deny", "skip  PodNetwork        NetworkPolicy"];
    // Policies always allow a pod's own node, which on cp-1 serves DNS and the API.
    contains(&h.awaits("node-1", &format!("{DOCTOR} -n guarded --kubeconfig /mnt/shared/doctor.conf"))?, &isolated)?;
    h.sh("cp-1", "kubectl create quota none -n guarded --hard pods=0")?;
    let refused = h.awaits(
        "cp-1",
        &format!("{DOCTOR} -n guarded | grep ' Pod' | tee /root/report; grep -q 'exceeded quota' /root/report"),
    )?;
    ensure!(refused.lines().all(|line| line.starts_with("skip ")), "{refused}");
    contains(&h.sh("cp-1", &format!("{DOCTOR} --no-pods"))?, &["skip  PodStart          --no-pods"])?;
    h.sh("cp-1", "kubectl cordon node-1")?;
    contains(&h.awaits("cp-1", DOCTOR)?, &["warn  Cordons", "skip  PodNetwork"])?;
    h.sh("cp-1", &format!("kubectl uncordon node-1; {NO_PODS}")).map(drop)
}

pub fn doctor_finds_a_webhook_that_hangs(h: &Hosts) -> anyhow::Result<()> {
    contains(&h.refused("cp-1", &format!("{DOCTOR} -n missing"))?, &["namespace missing does not exist"])?;
    let rule = "INPUT -i lo -p tcp --dport 9999 -j DROP";
    h.sh("cp-1", &format!("iptables -I {rule}"))?;
    apply(h, WEBHOOK)?;
    fails_with(h, &["^FAIL  PodCreate .*slow.coxswain.test", "^skip  PodStart"])?;
    h.sh("cp-1", &format!("kubectl delete validatingwebhookconfiguration slow; iptables -D {rule}; {NO_PODS}"))?;
    well(h)
}

pub fn doctor_finds_a_firewall_between_pods_and_their_host(h: &Hosts) -> anyhow::Result<()> {
    let rule = "INPUT -s 10.244.0.0/16 -j DROP";
    h.sh("cp-1", &format!("iptables -I {rule}"))?;
    fails_with(h, &["^FAIL  PodDNS .*no answer", "^FAIL  PodService"])?;
    h.sh("cp-1", &format!("iptables -D {rule}"))?;
    well(h)
}

pub fn doctor_finds_a_cni_plugin_that_starts_no_pod(h: &Hosts) -> anyhow::Result<()> {
    let broken = "#!/bin/sh\\n[ $CNI_COMMAND = ADD ] || exec /root/host-local\\necho \\x27{\"code\": 11, \"msg\": \"no luck\"}\\x27; exit 1\\n";
    h.sh(
        "node-1",
        &format!("cd /usr/lib/cni; mv host-local /root; printf '{broken}' >host-local; chmod +x host-local"),
    )?;
    fails_with(h, &["^FAIL  PodStart .*node-1: FailedCreatePodSandBox.*no luck"])?;

    // The pods wait for the plugin, so the signal arrives while they exist.
    let start = format!("{DOCTOR} >/dev/null & while {NO_PODS}; do sleep 0.2; done");
    h.sh("cp-1", &format!("{start}; kill $!; wait $! || test $? = 143; {NO_PODS}"))?;
    h.sh("cp-1", &format!("{start}; kill -KILL $!"))?;
    h.sh("node-1", "mv /root/host-local /usr/lib/cni")?;
    h.awaits("cp-1", &format!("{DOCTOR}; {NO_PODS}")).map(drop)
}

pub fn doctor_finds_pods_that_share_an_ip(h: &Hosts) -> anyhow::Result<()> {
    // host-local gives out the address after the last one, unless a file reserves it.
    let ip = h.sh("cp-1", "kubectl get pods -l app=kept -o jsonpath={..podIP}")?;
    let forget = "rm $ip; echo -n ${ip%.*}.$((${ip##*.} - 1)) >last_reserved_ip.0";
    h.sh("node-1", &format!("ip={ip}; cd $(dirname /var/lib/cni/networks/*/$ip); {forget}"))?;
    h.sh(
        "cp-1",
        "kubectl run twin --image coxswain/web:v1; kubectl wait --for condition=Ready pod/twin --timeout 90s",
    )?;
    fails_with(h, &[&format!("^FAIL  Cluster .*{ip}")])?;
    h.sh("cp-1", "kubectl delete pod twin; kubectl delete pods -l app=kept")?;
    well(h)
}

pub fn doctor_finds_a_node_that_evicts_every_pod(h: &Hosts) -> anyhow::Result<()> {
    h.sh(
        "node-1",
        "echo 'ARGS=--eviction-hard=nodefs.available<99.9%' >/etc/default/kubelet; systemctl restart kubelet",
    )?;
    fails_with(h, &["^FAIL  Cluster .*node-1.*([Dd]isk)", "^FAIL  PodStart .*node-1.*DiskPressure"])?;
    contains(&h.refused("node-1", DOCTOR)?, &["node-1 has DiskPressure"])?;
    h.sh("node-1", "rm /etc/default/kubelet; systemctl restart kubelet; kubeadm config images import")?;
    well(h)
}

pub fn doctor_says_quorum_when_the_store_is_down(h: &Hosts) -> anyhow::Result<()> {
    h.sh("cp-1", "systemctl stop kube-store")?;
    let output = fails_with(h, &["^FAIL  Store +no quorum", "^FAIL  API ", "^skip  PodStart", "^skip  Node "])?;
    ensure!(!output.contains("remove-node"), "{output}");
    contains(&h.refused("node-1", DOCTOR)?, &["has no quorum"])?;
    h.sh("cp-1", "systemctl start kube-store")?;
    well(h)
}

pub fn doctor_finds_a_lost_worker_and_its_volume(h: &Hosts) -> anyhow::Result<()> {
    apply(h, DATABASE)?;
    h.sh("cp-1", "kubectl rollout status statefulset/db --timeout 120s")?;
    h.power_off("node-1")?;
    fails_with(h, &["^FAIL  Reach .*node-1 is unreachable", "^FAIL  PodStart .*node-1: its kubelet"])?;
    fails_with(h, &["^FAIL  Cluster .*node-1"])?;
    h.sh("cp-1", "kubeadm remove-node node-1; kubectl taint node cp-1 node-role.kubernetes.io/control-plane-")?;
    fails_with(h, &["^FAIL  Cluster .*(pvc-|v-db-0)"])?;
    h.sh("cp-1", "kubectl delete statefulset db; kubectl delete pvc v-db-0")?;
    well(h)
}
