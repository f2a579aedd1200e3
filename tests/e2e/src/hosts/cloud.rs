//! A simulated cloud: the network checks addresses as EC2 and Azure do, and the test plays the cloud controller.

use serde_json::json;

use super::founding::{CONFIGURATION, DEPLOY, INIT, join};
use super::machines::{Hosts, address};
use crate::cluster::contains;

const CHECK_ADDRESSES: &str = "nft 'add table ip cloud
    add chain ip cloud out { type filter hook postrouting priority 300; }
    add rule ip cloud out oifname eth0 ip saddr != 172.31.0.0/24 drop
    add rule ip cloud out oifname eth0 ip daddr != 172.31.0.0/24 drop'";
const CLIENT: &str =
    r#"kubectl run client --image=busybox:1.36 --overrides='{"spec": {"nodeName": "cp-1"}}' -- sleep infinity"#;
/// Both kubelets' certificates, DNS from both nodes, and a Service from another node's pod and host.
const WORKS: &str = "kubectl logs deployment/kept
    for pod in client deployment/kept; do kubectl exec $pod -- timeout 5 wget -q -O - http://kept.default:8080; done
    curl -sSf --max-time 5 $(kubectl get service kept -o jsonpath={.spec.clusterIP}):8080";

pub fn cloud_source_checks_pass_by_default(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    for host in ["cp-1", "node-1"] {
        h.provision(host)?;
        h.sh(host, &format!("{CHECK_ADDRESSES}; echo ARGS=--cloud-provider=external >/etc/default/kubelet"))?;
    }
    h.sh("cp-1", INIT)?;
    join(h, "node-1", "cp-1")?;
    h.sh(
        "cp-1",
        &format!("kubectl taint nodes --all node.cloudprovider.kubernetes.io/uninitialized-\n{DEPLOY}\n{CLIENT}"),
    )?;
    h.awaits("cp-1", WORKS).map(drop)
}

fn set_address(h: &Hosts, node: &str, kind: &str, ip: &str) -> anyhow::Result<()> {
    let patch =
        json!({"status": {"addresses": [{"type": "Hostname", "address": node}, {"type": kind, "address": ip}]}});
    h.sh("cp-1", &format!("kubectl patch node {node} --subresource status --type merge -p '{patch}'")).map(drop)
}

pub fn cloud_controllers_may_set_other_addresses(h: &Hosts) -> anyhow::Result<()> {
    for (node, ip) in [("cp-1", "172.31.0.111"), ("node-1", "172.31.0.114")] {
        h.sh(node, &format!("ip address add {ip}/24 dev eth0"))?;
        set_address(h, node, "InternalIP", ip)?;
    }
    let tunnels_to = |ip: &str| format!("bridge fdb show dev cox-vxlan4 | grep -w {ip}\n{WORKS}");
    h.awaits("cp-1", &tunnels_to("172.31.0.114"))?;
    set_address(h, "node-1", "ExternalIP", &address("node-1"))?;
    h.awaits("cp-1", &tunnels_to(&address("node-1"))).map(drop)
}

pub fn cloud_addresses_of_others_get_no_certificate(h: &Hosts) -> anyhow::Result<()> {
    let newer = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "newer"}});
    let expose = format!("kubectl expose deployment kept --name external --external-ip {}", address("node-1"));
    h.sh("cp-1", &format!("kubectl create -f - <<<'{newer}'; {expose}"))?;
    h.sh("node-1", "kubeadm certs renew all")?;
    for node in ["newer", "node-1"] {
        set_address(h, node, "InternalIP", "172.31.0.120")?;
    }
    h.awaits("node-1", "journalctl -u kube-certs | grep '172.31.0.120.*has not been signed'")?;
    contains(&h.sh("cp-1", "kubectl get csr")?, &["Pending"])?;
    set_address(h, "node-1", "InternalIP", &address("node-1"))?;
    h.sh("cp-1", "kubectl delete node/newer service/external").map(drop)
}

/// The stored configuration of earlier releases has no `podnet` section.
pub fn cloud_defaults_spare_an_existing_cluster(h: &Hosts) -> anyhow::Result<()> {
    h.sh(
        "cp-1",
        "kubectl -n kube-system get configmap kubeadm-config -o yaml | sed '/podnet:/,/mode:/d' | kubectl replace -f -
        kubeadm upgrade apply --yes --config /mnt/shared/kubeadm.yaml",
    )?;
    h.provision("node-2")?;
    join(h, "node-2", "cp-1")?;
    for host in ["cp-1", "node-2"] {
        h.awaits(host, "test $(ip route show proto 99 dev eth0 | wc -l) = 2")?;
    }
    Ok(())
}
