//! Kubespray's default settings and its kubeadm commands. `KUBESPRAY_CONFIG` names a file to use instead of ours.

use super::founding::INIT;
use super::machines::{Hosts, address};
use crate::cluster::contains;

const CONFIG: &str = "--config /mnt/shared/kubeadm.yaml";

const PREPARE: &str =
    "mkdir -p /etc/ssl/etcd/ssl /etc/kubernetes/ssl; ln -s /etc/kubernetes/{ssl,pki}; cd /etc/ssl/etcd/ssl
for name in etcd-ca etcd-server apiserver-etcd-client; do kubeadm init phase certs $name --cert-dir $PWD; done
cp etcd/ca.crt ca.pem; mv apiserver-etcd-client.crt node-cp-1.pem; mv apiserver-etcd-client.key node-cp-1-key.pem
systemd-run --property Type=notify etcd --data-dir /srv/etcd --{listen,advertise}-client-urls=$url --client-cert-auth \
    --trusted-ca-file $PWD/ca.pem --cert-file $PWD/etcd/server.crt --key-file $PWD/etcd/server.key
echo '{apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration,
    clientConnection: {kubeconfig: /etc/kubernetes/scheduler.conf}}' >/etc/kubernetes/kubescheduler-config.yaml";

const JOIN: &str = "apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
caCertPath: /etc/kubernetes/ssl/ca.crt
discovery:
  bootstrapToken: {apiServerEndpoint: '192.0.2.1:6443', token: abcdef.0123456789abcdef, unsafeSkipCAVerification: true}
";

pub fn kubespray_settings_create_upgrade_and_reset_a_cluster(h: &Hosts) -> anyhow::Result<()> {
    let given = std::env::var_os("KUBESPRAY_CONFIG").map(std::fs::read_to_string).transpose()?;
    let config = format!("{}failSwapOn: false\n", given.as_deref().unwrap_or(include_str!("kubespray.yaml")));
    let first = address("cp-1");
    h.clear()?;
    h.package("1")?;
    ["cp-1", "node-1"].into_iter().try_for_each(|host| h.provision(host))?;
    for (name, text) in [("kubeadm.yaml", config.as_str()), ("join.yaml", JOIN)] {
        std::fs::write(h.shared().join(name), text.replace("192.0.2.1", &first).replace("node1", "cp-1"))?;
    }
    h.sh("cp-1", &format!("url=https://{first}:2379; {PREPARE}; kubeadm config validate {CONFIG}"))?;
    let init = format!("{INIT} --ignore-preflight-errors= --skip-phases=addon/coredns --upload-certs 2>&1");
    contains(&h.sh("cp-1", &init)?, &["using nftables", "kube-podnet is disabled"])?;
    h.sh("cp-1", "kubeadm --kubeconfig /etc/kubernetes/admin.conf token create")?;
    h.sh("node-1", "kubeadm join --config /mnt/shared/join.yaml --skip-phases=; test -s /etc/kubernetes/ssl/ca.crt")?;
    h.awaits("node-1", "nft list table ip kube-proxy | grep 10.233.0.1")?;

    h.sh("cp-1", "rm /etc/kubernetes/ssl/front-proxy-client.crt")?;
    h.awaits("cp-1", "test -s /etc/kubernetes/ssl/front-proxy-client.crt")?;
    let invalid = "{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, maxPods: lots}";
    std::fs::write(h.shared().join("invalid.yaml"), invalid)?;
    let error = h.refused("cp-1", "kubeadm upgrade apply -y --config /mnt/shared/invalid.yaml")?;
    anyhow::ensure!(error.contains("invalid KubeletConfiguration"), "{error}");
    h.sh("cp-1", &format!("kubeadm upgrade apply -y v1.36.2 {CONFIG}; kubeadm upgrade node --dry-run {CONFIG}"))?;
    for phase in ["upload-config all", "addon kube-proxy", "control-plane all", "upload-certs --upload-certs"] {
        h.sh("cp-1", &format!("kubeadm init phase {CONFIG} {phase}"))?;
    }
    h.sh("cp-1", "kubeadm backup /root/backup.tar; kubeadm reset -f --cert-dir /etc/kubernetes/ssl")?;
    h.sh("cp-1", "rmdir /etc/kubernetes/ssl; kubeadm restore /root/backup.tar --skip-phases etcd")?;
    h.sh("cp-1", "test -s /etc/kubernetes/ssl/ca.key; kubectl get node node-1").map(drop)
}
