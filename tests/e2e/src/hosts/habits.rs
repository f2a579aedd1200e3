//! As scripts do it that were written for upstream's kubeadm: an external etcd, single phases, discovery by file.

use super::founding::{CONFIGURATION, DEPLOY, INIT, SERVES};
use super::machines::{Hosts, address};
use crate::cluster::contains;

const TOKEN: &str = "abcdef.0123456789abcdef";

/// Debian's, with certificates that kubeadm makes one by one.
const ETCD: &str = "for name in etcd-ca etcd-server apiserver-etcd-client; do kubeadm init phase certs $name; done
cd /etc/kubernetes/pki; test ! -e ca.crt; tar -cf /mnt/shared/etcd.tar etcd/ca.crt apiserver-etcd-client.*
systemd-run --property Type=notify etcd --data-dir /srv/etcd --{listen,advertise}-client-urls=$url --client-cert-auth \
    --trusted-ca-file $PWD/etcd/ca.crt --cert-file $PWD/etcd/server.crt --key-file $PWD/etcd/server.key";

fn configuration(url: &str, key: &str) -> String {
    format!(
        "{CONFIGURATION}kubernetesVersion: v1.36.1
podnet: {{disabled: true}}
apiServer: {{extraEnvs: [{{name: GREETING, value: good day}}]}}
etcd:
  external:
    endpoints: [{url:?}]
    caFile: /etc/kubernetes/pki/etcd/ca.crt
    certFile: /etc/kubernetes/pki/apiserver-etcd-client.crt
    keyFile: /etc/kubernetes/pki/apiserver-etcd-client.key
---
{{apiVersion: kubeadm.k8s.io/v1beta3, kind: InitConfiguration, certificateKey: {key}, bootstrapTokens: [{{token: {TOKEN}, ttl: 0s}}]}}
---
{{apiVersion: kubeproxy.config.k8s.io/v1alpha1, kind: KubeProxyConfiguration, mode: nftables}}
"
    )
}

pub fn habits_found_a_cluster_on_an_external_etcd(h: &Hosts) -> anyhow::Result<()> {
    let (url, key) = (format!("https://{}:2379", address("node-2")), "ab".repeat(32));
    h.clear()?;
    h.package("1")?;
    ["cp-1", "cp-2", "node-1", "node-2"].into_iter().try_for_each(|host| h.provision(host))?;
    std::fs::write(h.shared().join("kubeadm.yaml"), configuration(&url, &key))?;
    h.sh("node-2", &format!("url={url}; {ETCD}"))?;
    contains(&h.refused("cp-1", INIT)?, &["phase preflight", "etcd/ca.crt"])?;
    let said = h.sh("cp-1", &format!(
        "mkdir -p /etc/kubernetes/pki; tar -xf /mnt/shared/etcd.tar -C /etc/kubernetes/pki; kubeadm config images pull
        {INIT} phase certs all; {INIT} phase kubeconfig all
        {INIT} --skip-phases certs,kubeconfig,addon/coredns --upload-certs --skip-token-print --skip-certificate-key-print
        kubectl -n kube-public get configmap cluster-info -o jsonpath='{{.data.kubeconfig}}' >/mnt/shared/discovery.conf
        test ! -e /var/lib/kube-store; grep -qz 'GREETING=good day' /proc/$(pgrep kube-apiserver)/environ"
    ))?;
    anyhow::ensure!(!said.contains(TOKEN) && !said.contains(&key), "{said}");
    let join = format!("kubeadm join --discovery-file /mnt/shared/discovery.conf --tls-bootstrap-token {TOKEN}");
    h.sh("cp-2", &format!("{join} --control-plane --certificate-key {key}"))?;
    h.sh("node-1", &format!("{join} phase preflight; test ! -e /etc/kubernetes; umask 0; {join}"))?;
    contains(&h.sh("node-1", "stat -c %a /etc/kubernetes/manifests")?, &["755"])?;
    h.awaits("node-1", "nft list table ip kube-proxy")?;
    contains(&h.sh("cp-2", "kubeadm token list")?, &[TOKEN, "<forever>", "authentication,signing"])?;
    contains(&h.refused("cp-2", "kubectl -n kube-system get service kube-dns")?, &["NotFound"])?;
    let user = "kubeadm kubeconfig user --client-name ann --org a --org b >/root/ann; kubectl --kubeconfig /root/ann auth whoami";
    contains(&h.sh("cp-2", user)?, &["ann", "[a b system:authenticated]"])
}

pub fn habits_switch_addons_and_restore(h: &Hosts) -> anyhow::Result<()> {
    let all = "--config /root/all.yaml";
    let told =
        h.sh("cp-1", &format!("sed 's/^podnet.*/podnet: {{disabled: false}}\\ndns: {{disabled: false}}/' /mnt/shared/kubeadm.yaml >/root/all.yaml; kubeadm upgrade diff {all}"))?;
    contains(&told, &["kube-podnet.env", "+ --cluster-cidr"])?;
    h.sh("cp-1", &format!("kubeadm upgrade apply v1.36.1 -y {all}; systemctl is-enabled kube-dns"))?;
    h.sh("cp-2", "kubeadm reset -f")?;
    h.sh("node-1", "kubeadm upgrade node")?;
    h.sh("cp-1", DEPLOY)?;
    h.awaits("cp-1", &format!("{SERVES}; kubeadm doctor"))?;
    h.sh("cp-1", "kubeadm backup /root/backup.tar; kubeadm reset -f")?;
    contains(&h.refused("cp-1", "kubeadm restore /root/backup.tar")?, &["cluster uses external etcd"])?;
    h.sh("cp-1", "mkdir -p /etc/kubernetes/pki; tar -xf /mnt/shared/etcd.tar -C /etc/kubernetes/pki")?;
    contains(&h.refused("cp-1", INIT)?, &["external etcd already contains a cluster"])?;
    h.sh("cp-1", "kubeadm restore /var/lib/kubeadm/snapshots/keys-*.tar --skip-phases etcd")?;
    h.awaits("cp-1", SERVES).map(drop)
}

pub fn built_ins_yield_to_add_ons_across_upgrades(h: &Hosts) -> anyhow::Result<()> {
    const REPLACEMENTS: [&str; 3] = [
        include_str!("../../../local/replacements/templates/dns.yaml"),
        include_str!("../../../local/replacements/templates/metrics.yaml"),
        include_str!("../../../local/replacements/templates/storage.yaml"),
    ];
    const IS_REPLACED: &str = "kubectl get apiservice v1beta1.metrics.k8s.io | grep other-metrics
        test -z \"$(kubectl get apiservice v1.metrics.k8s.io --ignore-not-found)\"
        test -z \"$(kubectl -n kube-system get endpointslice kube-dns --ignore-not-found)\"
        test \"$(kubectl get storageclass | grep -o '.* (default)')\" = 'other (default)'";
    let disabled = "dns: {disabled: true}\nmetrics: {disabled: true}\npodnet: {disabled: true}";
    h.clear()?;
    h.package("1")?;
    h.provision("cp-1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    std::fs::write(h.shared().join("disabled.yaml"), format!("{CONFIGURATION}{disabled}"))?;
    std::fs::write(h.shared().join("add-ons.yaml"), REPLACEMENTS.join("---\n"))?;
    h.sh("cp-1", &format!("{INIT}; kubectl apply -f /mnt/shared/add-ons.yaml"))?;
    contains(&h.sh("cp-1", "kubectl -n kube-system get cm kubeadm-config -o yaml")?, &["podSubnet: 10.244.0.0/16\n"])?;
    h.sh("cp-1", "kubectl taint node cp-1 node-role.kubernetes.io/control-plane-")?;
    h.awaits("cp-1", "kubectl -n kube-system run other-dns --image=coxswain/web:v1")?;
    h.awaits("cp-1", IS_REPLACED)?;
    // Earlier releases stored JSON.
    let old = r#"{"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration"}"#;
    let patch = format!(r#"{{"data": {{"KubeProxyConfiguration": {old:?}}}}}"#);
    h.sh("cp-1", &format!("kubectl -n kube-system patch cm kubeadm-config -p '{patch}'"))?;
    h.sh("cp-1", &format!("kubeadm upgrade apply; {IS_REPLACED}"))?;
    contains(&h.sh("cp-1", "kubectl -n kube-system get cm kubeadm-config -o yaml")?, &["kind: KubeProxyConf"])?;

    h.sh("cp-1", "kubectl delete -f /mnt/shared/add-ons.yaml; kubeadm init phase addon")?;
    h.awaits("cp-1", "kubectl top nodes; kubectl -n kube-system get endpointslice kube-dns")?;
    contains(&h.sh("cp-1", "kubectl get storageclass")?, &["local (default)"])?;

    // Like Helm, `kubectl create` fails if one of the objects exists.
    h.sh(
        "cp-1",
        "kubeadm upgrade apply --config /mnt/shared/disabled.yaml; kubectl create -f /mnt/shared/add-ons.yaml",
    )?;
    h.awaits("cp-1", IS_REPLACED)?;
    for leftover in ["ls /etc/cni/net.d/10-coxswain.conflist", "ip link show cni0", "systemctl is-active kube-metrics"]
    {
        h.refused("cp-1", leftover)?;
    }
    h.sh("cp-1", &format!("kubeadm upgrade rollback; {IS_REPLACED}"))?;
    // The stand-ins serve nothing, which `kubeadm doctor` would report.
    h.sh("cp-1", "kubectl delete -f /mnt/shared/add-ons.yaml; kubeadm init phase addon")?;
    h.awaits("cp-1", "kubeadm doctor").map(drop)
}
