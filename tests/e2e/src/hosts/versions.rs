//! Moves clusters of two hosts between Kubernetes 1.36 and 1.37. Each case can run alone.

use anyhow::{Context, ensure};

use super::founding::{CONFIGURATION, DEPLOY, INIT, SERVES, join, well};
use super::inventory::Inventory;
use super::load;
use super::machines::Hosts;
use crate::cluster::contains;

/// The commit of release 0.2.0.
const OLD_RELEASE: &str = "5fa2c5be";
const CP: &str = "cp-1";
const WORKER: &str = "node-1";
const STORED: &str = "kubectl -n kube-system get configmap kubeadm-config -o yaml";
const BUNDLE: &str = r#"kubectl create -f - <<END
apiVersion: certificates.k8s.io/v1
kind: ClusterTrustBundle
metadata: {name: ours}
spec:
  trustBundle: |
$(sed 's/^/    /' /etc/kubernetes/pki/ca.crt)
END"#;
const WEBHOOK: &str = "kubectl create -f - <<END
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: reviews}, webhooks: [
  {name: reviews.example.com, admissionReviewVersions: [v1], sideEffects: None, failurePolicy: Ignore,
   clientConfig: {service: {namespace: default, name: absent}}, objectSelector: {matchLabels: {no: object}},
   rules: [{operations: [CREATE], apiGroups: [authentication.k8s.io], apiVersions: [v1], resources: [tokenreviews]}]}]}
END";

/// Checks the stored version, the metrics API, each Node's version, and the arguments of all daemons.
fn is_at(h: &Hosts, version: &str) -> anyhow::Result<()> {
    contains(&h.awaits(CP, STORED)?, &[&format!("kubernetesVersion: v{version}.0")])?;
    let metrics = "kubectl get --raw /apis/metrics.k8s.io/v1/nodes";
    h.awaits(CP, if version == "1.36" { "! kubectl get apiservice v1.metrics.k8s.io" } else { metrics })?;
    for host in h.running() {
        h.awaits(CP, &format!("kubectl get node {host} | grep -F v{version}.0+coxswain"))?;
        let flags = h.sh(host, "pgrep -a ^kube | grep -o -e '--emulated-version=[^ ]*' || true")?;
        let daemons = if host == WORKER { 2 } else { 5 };
        let expected = if version == "1.36" { 0 } else { daemons };
        ensure!(flags == format!("--emulated-version={version}\n").repeat(expected), "{host} has {flags}");
    }
    Ok(())
}

fn containers(h: &Hosts) -> anyhow::Result<Vec<String>> {
    h.awaits(CP, SERVES)?;
    h.running()
        .into_iter()
        .map(|host| h.sh(host, "pgrep -x 'web|sleep|pause' -P $(pgrep -d, containerd-shim) || true"))
        .collect()
}

/// Creates a cluster of two hosts from the package of an earlier release.
fn create_from(h: &Hosts, package: &str, configuration: &str) -> anyhow::Result<()> {
    h.clear()?;
    std::fs::copy(package, h.shared().join("coxswain_0_any.deb"))?;
    std::fs::write(h.shared().join("kubeadm.yaml"), configuration)?;
    h.package("1")?;
    for host in [CP, WORKER] {
        h.boot(host)?;
        h.install(host, "0")?;
        if host == CP { h.sh(host, INIT).map(drop) } else { join(h, host, CP) }?;
    }
    h.sh(CP, DEPLOY).map(drop)
}

pub fn versions_of_an_upgraded_cluster_change_only_on_request(h: &Hosts) -> anyhow::Result<()> {
    let releases = std::env::var("COXSWAIN_RELEASE").context("run hack/test hosts")?;
    let old = releases.split(':').find(|path| path.contains(OLD_RELEASE));
    create_from(h, old.context("COXSWAIN_RELEASE lacks the last release")?, CONFIGURATION)?;
    let (inventory, before) = (Inventory::create(h)?, containers(h)?);
    ensure!(!before.concat().is_empty(), "no containers were found");
    let step = |version: &str, work: &dyn Fn() -> anyhow::Result<()>| {
        load::during(&h.kubeconfig(CP), work)?;
        is_at(h, version)?;
        inventory.verify(h)?;
        ensure!(containers(h)? == before, "a container was restarted");
        Ok(())
    };
    step("1.36", &|| upgrade_packages(h))?;
    step("1.37", &|| move_forward(h))?;
    well(h)?;
    step("1.36", &|| move_back(h))?;
    well(h)?;
    step("1.36", &|| [WORKER, CP].iter().try_for_each(|host| h.sh(host, "kubeadm upgrade rollback").map(drop)))?;
    h.awaits(CP, "test $(kubectl get nodes | grep -c 'Ready.*+coxswain$') = 2").map(drop)
}

/// The first release with 1.37 had no Rust types for that version's fields, and hashed them in another form.
pub fn fields_of_1_37_cause_no_rollout_in_an_upgrade(h: &Hosts) -> anyhow::Result<()> {
    const SPEC: &str = "{volumes: [{name: v, emptyDir: {mode: 0750}}], containers: [{name: c, image: 'busybox:1.36',
        command: [sh, -c, 'stat -c %a /v; exec sleep infinity'], volumeMounts: [{name: v, mountPath: /v}]}]}";
    const IDENTITIES: &str = "kubectl get pods,replicasets,controllerrevisions -l mode \
        -o custom-columns=:metadata.name,:metadata.uid,:status.containerStatuses[*].containerID";
    let gate = "apiServer: {extraArgs: [{name: feature-gates, value: EmptyDirVolumeMode=true}]}\n";
    let configuration = CONFIGURATION.replace("failSwapOn", "featureGates: {EmptyDirVolumeMode: true}\nfailSwapOn");
    let package = std::env::var("COXSWAIN_FIRST_WITH_1_37").context("run hack/test hosts")?;
    create_from(h, &package, &(configuration + gate))?;
    for kind in ["Deployment", "StatefulSet", "DaemonSet"] {
        let (name, labels) = (kind.to_lowercase(), format!("{{mode: {kind}}}"));
        let spec = format!(
            "{{selector: {{matchLabels: {labels}}}, template: {{metadata: {{labels: {labels}}}, spec: {SPEC}}}}}"
        );
        let object = format!("{{apiVersion: apps/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {spec}}}");
        h.sh(CP, &format!("kubectl create -f - <<END\n---\n{object}\nEND"))?;
    }
    let pod =
        format!("{{apiVersion: v1, kind: Pod, metadata: {{name: static, labels: {{mode: static}}}}, spec: {SPEC}}}");
    h.sh(
        WORKER,
        &format!("mkdir -p /etc/kubernetes/manifests; cat >/etc/kubernetes/manifests/static.yaml <<END\n{pod}\nEND"),
    )?;
    let have_mode = |count: u8| h.awaits(CP, &format!("test $(kubectl logs -l mode | grep -c 750) = {count}"));
    have_mode(4)?;
    h.sh(CP, "kubectl wait --for=condition=Ready pods -l mode")?;
    let inventory = Inventory::create(h)?;
    let state = || anyhow::Ok((containers(h)?, h.awaits(CP, IDENTITIES)?));
    let before = state()?;
    let step = |work: &dyn Fn() -> anyhow::Result<()>| {
        load::during(&h.kubeconfig(CP), work)?;
        is_at(h, "1.37")?;
        // A scaled workload shows that the controllers are running again.
        for (replicas, pods) in [(2, 6), (1, 4)] {
            h.sh(CP, &format!("kubectl scale deployment/deployment statefulset/statefulset --replicas={replicas}"))?;
            have_mode(pods)?;
        }
        inventory.verify(h)?;
        let after = state()?;
        ensure!(after == before, "a pod or revision was replaced:\n{before:?}\n{after:?}");
        Ok(())
    };
    step(&|| {
        [CP, WORKER]
            .iter()
            .try_for_each(|host| h.install(host, "1").and_then(|()| h.sh(host, "kubeadm upgrade apply").map(drop)))
    })?;
    step(&|| [WORKER, CP].iter().try_for_each(|host| h.sh(host, "kubeadm upgrade rollback").map(drop)))
}

fn upgrade_packages(h: &Hosts) -> anyhow::Result<()> {
    for host in [CP, WORKER] {
        h.install(host, "1")?;
        contains(&h.refused(CP, "kubeadm upgrade apply v1.37 --yes")?, &["until all nodes run this release", host])?;
        h.sh(host, "kubeadm upgrade apply")?;
    }
    Ok(())
}

fn move_forward(h: &Hosts) -> anyhow::Result<()> {
    h.sh(CP, WEBHOOK)?;
    let risk = "ValidatingWebhookConfiguration reviews";
    contains(&h.awaits(CP, "kubeadm upgrade plan v1.37")?, &[risk, "run: kubeadm upgrade apply v1.37"])?;
    contains(&h.refused(CP, "kubeadm upgrade apply v1.37")?, &[risk, "[y/N]", "was not changed"])?;
    contains(&h.sh(CP, "kubeadm upgrade apply v1.37 --dry-run")?, &["would move from Kubernetes 1.36 to 1.37"])?;
    contains(&h.refused(WORKER, "kubeadm upgrade apply v1.37 --yes")?, &["on a control-plane node first"])?;
    is_at(h, "1.36")?;
    let said =
        h.sh(CP, "echo y | kubeadm upgrade apply v1.37; kubectl delete validatingwebhookconfiguration reviews")?;
    contains(&said, &["run `kubeadm upgrade node` on node-1"])?;
    contains(&h.refused(CP, "kubeadm doctor --no-pods")?, &["the cluster is at 1.37, but not node-1"])?;
    contains(&h.refused(WORKER, "kubeadm doctor")?, &["but this node runs 1.36"])?;
    h.sh(WORKER, "kubeadm upgrade node").map(drop)
}

fn move_back(h: &Hosts) -> anyhow::Result<()> {
    for host in [CP, WORKER] {
        let refusal = h.refused(host, "kubeadm upgrade rollback --skip-phases preflight")?;
        contains(&refusal, &["does not support Kubernetes 1.37"])?;
    }
    h.sh(CP, BUNDLE)?;
    contains(&h.refused(CP, "kubeadm upgrade apply v1.36 --yes")?, &["would lose", "ClusterTrustBundle ours"])?;
    is_at(h, "1.37")?;
    let said = h.sh(CP, "kubectl delete clustertrustbundle ours; kubeadm upgrade apply v1.36 --yes")?;
    contains(&said, &["with its API server at 1.37", "on node-1, and then here again"])?;
    [WORKER, CP].iter().try_for_each(|host| h.sh(host, "kubeadm upgrade node").map(drop))
}

pub fn versions_of_a_fleet_change_from_one_place(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), format!("{CONFIGURATION}kubernetesVersion: v1.36.2\n"))?;
    std::fs::write(h.shared().join("other.yaml"), format!("{CONFIGURATION}certificateValidityPeriod: 100h\n"))?;
    [CP, "cp-2"].into_iter().try_for_each(|host| h.provision(host))?;
    h.sh(CP, &format!("{INIT}; kubeadm fleet init"))?;
    join(h, "cp-2", CP)?;
    h.sh(CP, &format!("kubectl taint nodes --all node-role.kubernetes.io/control-plane-; {DEPLOY}"))?;
    is_at(h, "1.36")?;
    let before = containers(h)?;
    let move_to = |version: &str| {
        let command = format!("kubeadm fleet apply --kubernetes-version v{version}");
        h.awaits(CP, &format!("{command} --dry-run"))?;
        contains(&h.sh(CP, &format!("{command} --yes"))?, &[&format!("The cluster runs Kubernetes {version}")])?;
        is_at(h, version)
    };
    move_to("1.37")?;
    let outdated = h.refused(CP, "kubeadm upgrade apply --config /mnt/shared/kubeadm.yaml")?;
    contains(&outdated, &["has kubernetesVersion 1.36, but the cluster is at 1.37"])?;
    h.sh(
        CP,
        "kubeadm upgrade apply --config /mnt/shared/other.yaml; kubeadm certs renew all; kubeadm backup /root/b.tar",
    )?;
    is_at(h, "1.37")?;
    move_to("1.36")?;
    // The previous release last ran at 1.37.
    h.sh(CP, "kubeadm upgrade rollback")?;
    is_at(h, "1.36")?;
    ensure!(containers(h)? == before, "a container was restarted");
    well(h)?;

    h.power_off("cp-2")?;
    h.sh(CP, "kubeadm reset --force --skip-phases remove-etcd-member; kubeadm restore /root/b.tar")?;
    is_at(h, "1.37")
}
