//! From the package to a cluster, and back.

use anyhow::{Context, ensure};

use super::machines::{Hosts, address};
use crate::cluster::contains;

/// Leases that five unoptimized hosts on two processors can keep, and a disk that is not theirs to judge.
pub const CONFIGURATION: &str = "apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
failSwapOn: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi, nodefs.available: 0%, imagefs.available: 0%}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
scheduler:
  extraArgs: [{name: leader-elect-lease-duration, value: 8s}, {name: leader-elect-renew-deadline, value: 7s}]
controllerManager:
  extraArgs: [{name: leader-elect-lease-duration, value: 8s}, {name: leader-elect-renew-deadline, value: 7s}]
";
pub const INIT: &str = "kubeadm init --config /mnt/shared/kubeadm.yaml";
pub const UNITS: &str = "$(basename -s .env /opt/coxswain/current/*.env)";
/// Pod, Service, DNS, the kubelet's certificate and the stream to it, all in one.
pub const SERVES: &str = "kubectl exec deployment/kept -- timeout 5 wget -q -O - http://kept.default:8080";

pub const DEPLOY: &str =
    "kubectl create deployment kept --image=coxswain/web:v1 --port=8080 && kubectl expose deployment kept
    kubectl rollout status deployment/kept --timeout=90s";

pub fn two_hosts_become_a_cluster(h: &Hosts) -> anyhow::Result<()> {
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.package("1")?;
    ["cp-1", "node-1"].into_iter().try_for_each(|host| h.provision(host))?;
    contains(
        &h.sh("cp-1", &format!("{INIT} --dry-run; test ! -e /etc/kubernetes"))?,
        &["[etcd] would configure this node as the first"],
    )?;
    let refused = h.refused("cp-1", &format!("{INIT} --apiserver-advertise-address 172.31.0.99"))?;
    contains(&refused, &["FAIL  Address", "fix: set --apiserver-advertise-address"])?;
    // As if it had been interrupted.
    h.sh("cp-1", &format!("{INIT} --skip-phases addon,kubelet-start,mark-control-plane"))?;
    let join = h.sh("cp-1", INIT)?.lines().last().context("it prints how to join")?.to_owned();
    contains(
        &h.refused("cp-1", &format!("{INIT} --service-cidr 10.100.0.0/16"))?,
        &["set up with a different configuration"],
    )?;
    // The second time as on a host without ca-certificates.
    h.sh("node-1", &format!("{join} && SSL_CERT_FILE=/dev/null SSL_CERT_DIR=/nowhere {join} --node-name node-1"))?;
    contains(&h.sh("cp-1", INIT)?, &["kubeadm changed nothing"])?;
    h.sh("node-1", "test ! -e /etc/kubernetes/pki/ca.key -a ! -e /etc/kubernetes/admin.conf")?;
    let running = h.sh("node-1", "/proc/$(systemctl show -P MainPID kubelet)/exe --version | cut -d + -f 2")?;
    contains(&h.sh("cp-1", "kubectl get node node-1")?, &["v1.37.0+coxswain.", running.trim()])?;
    contains(&h.sh("cp-1", "kubectl get --raw /version")?, &["v1.37.0+coxswain"])?;
    h.sh("cp-1", DEPLOY)?;
    // Each word twice: the check of a sector of the store's log may cut one in two.
    h.sh(
        "cp-1",
        "kubectl create secret generic kept --from-literal={word,again}=sesame
        kubectl create configmap kept --from-literal={word,again}=in-the-open
        grep -rq in-the-open /var/lib/kube-store
        if grep -rl c2VzYW1l /var/lib/kube-store /var/log/kubernetes; then exit 1; fi
        grep -q '\"resource\":\"secrets\".*\"username\":\"kubernetes-admin\"' /var/log/kubernetes/audit.log",
    )?;
    h.awaits("cp-1", &format!("{SERVES}; kubectl top nodes | grep node-1"))?;
    contains(&h.sh("cp-1", "kubectl get node node-1 -o yaml")?, &["NetworkUnavailable"])?;
    let as_podnet = "kubectl --kubeconfig /etc/kubernetes/kube-podnet.conf patch node cp-1 --subresource status -p {}";
    contains(&h.refused("node-1", as_podnet)?, &["forbidden"])?;
    let scrape = |who: &str| {
        let server = "--server https://127.0.0.1:10259 --insecure-skip-tls-verify";
        format!("kubectl --kubeconfig /etc/kubernetes/{who}.conf {server} get --raw /metrics/resources")
    };
    contains(&h.sh("cp-1", &scrape("admin"))?, &["kube_pod_resource_request"])?;
    contains(&h.refused("cp-1", &scrape("kubelet"))?, &["Forbidden"])?;
    let anybody = |path: &str| h.sh("node-1", &format!("curl -sk https://{}:6443{path}", address("cp-1")));
    ensure!(anybody("/readyz")? == "ok");
    contains(&anybody("/version")?, &["Unauthorized"])
}

pub fn two_hosts_get_over_the_end_of_any_daemon(h: &Hosts) -> anyhow::Result<()> {
    let said = h.sh("cp-1", &format!("for unit in {UNITS}; do systemd-analyze verify --man=no $unit.service; done"))?;
    ensure!(said.is_empty(), "{said}");
    contains(&h.refused("cp-1", "systemctl is-enabled kube-dashboard")?, &["disabled"])?;
    let sign_in = r#"systemctl start kube-dashboard
        printf '{"token": "%s"}' $(kubectl create token default) | curl -sS -d @- 127.0.0.1:8090/dashboard/session
        systemctl stop kube-dashboard"#;
    contains(&h.sh("cp-1", sign_in)?, &[r#""authenticated":true"#])?;
    // A restart returns when the daemon has said that it is ready.
    let ended = format!(
        "for unit in {UNITS}; do
            systemctl restart $unit
            systemctl kill --signal=KILL $unit
            until [ $(systemctl show -P NRestarts $unit) != 0 ] && systemctl -q is-active $unit; do sleep 0.1; done
        done"
    );
    h.sh("cp-1", &ended)?;
    h.sh("node-1", &ended)?;
    // Readiness is published even while the main loop of kube-certs cannot finish.
    h.sh("cp-1", "cd /etc/kubernetes; mv cluster.json /root; mkdir cluster.json")?;
    for (verb, ready) in [("stop", false), ("start", true)] {
        h.sh("cp-1", &format!("systemctl {verb} kube-dns"))?;
        let said = "kubectl -n kube-system get endpointslice kube-dns -o jsonpath={..ready}";
        h.awaits("cp-1", &format!("test $({said}) = {ready}"))?;
    }
    h.sh("cp-1", "rmdir /etc/kubernetes/cluster.json; mv /root/cluster.json /etc/kubernetes")?;
    h.sh("node-1", "echo ARGS=--no-such-flag >/etc/default/kube-proxy; systemctl restart --no-block kube-proxy")?;
    h.awaits("node-1", "systemctl is-failed kube-proxy")?;
    h.sh("node-1", "rm /etc/default/kube-proxy; systemctl start kube-proxy")?;
    h.awaits("cp-1", &format!("{SERVES}; test $(kubectl get pods -l app=kept -o jsonpath='{{..restartCount}}') = 0"))
        .map(drop)
}

pub fn two_hosts_are_told_what_is_wrong(h: &Hosts) -> anyhow::Result<()> {
    well(h)?;
    let older = "echo 0.9 >/usr/lib/coxswain/version; kubeadm upgrade plan; kubeadm upgrade apply --dry-run";
    contains(&h.sh("cp-1", older)?, &["The installed package is older", "this is a downgrade from 1-"])?;
    h.sh("cp-1", "echo 1 >/usr/lib/coxswain/version")?;
    h.sh("node-1", "systemctl stop kube-proxy; iptables -t nat -F; chmod 644 /etc/kubernetes/kubelet.conf")?;
    contains(
        &h.refused("node-1", "kubeadm doctor")?,
        &["kube-proxy is inactive", "`systemctl restart kube-proxy`", "failed: Daemons, Listening, FileModes, Rules"],
    )?;
    contains(&h.refused("cp-1", "kubeadm doctor --no-pods")?, &["kube-proxy does not listen on node-1"])?;
    h.sh("node-1", "systemctl start kube-proxy; chmod 600 /etc/kubernetes/kubelet.conf; kubeadm certs renew all")?;
    contains(
        &h.sh("node-1", "curl -s 127.0.0.1:10245/metrics")?,
        &["coxswain_certificate_expiration_timestamp_seconds{name=\"kubelet.conf\"}"],
    )?;
    for (host, key) in [("node-1", "kubelet.key"), ("cp-1", "metrics.key")] {
        h.sh(host, &format!("rm /etc/kubernetes/pki/{key}"))?;
        h.awaits(host, &format!("test -s /etc/kubernetes/pki/{key}; kubeadm doctor"))?;
    }
    let wall =
        "nft 'add table inet wall; add chain inet wall through { type filter hook forward priority 0; policy drop; }'";
    h.sh("node-1", &format!("mv /usr/sbin/runc /root; iptables -I FORWARD -j DROP; {wall}"))?;
    let words = ["containerd cannot find runc", "inet wall through drops all", "FORWARD of iptables drops all"];
    contains(&h.refused("node-1", "kubeadm doctor")?, &words)?;
    h.sh("node-1", "mv /root/runc /usr/sbin; iptables -D FORWARD -j DROP; nft delete table inet wall")?;
    h.sh("cp-1", "systemctl stop kube-certs; echo junk >/etc/kubernetes/cluster.json")?;
    contains(&h.refused("cp-1", "kubeadm doctor")?, &["cluster.json is corrupt"])?;
    h.sh("cp-1", "systemctl start kube-certs")?;
    h.awaits("cp-1", "kubeadm doctor")?;
    h.sh("cp-1", "cp /etc/kubernetes/encryption.yaml /root")?;
    for (damage, said) in [
        ("s/^kind: .*/kind: Other/", "has not loaded"),
        ("s/secret: .*/secret: c2Vj/", "has a missing or invalid key"),
        ("/keys:/q", "has a missing or invalid key"),
        ("d", "is not a valid EncryptionConfiguration"),
    ] {
        h.sh("cp-1", &format!("sed -i '{damage}' /etc/kubernetes/encryption.yaml"))?;
        for command in ["kubeadm doctor", "kubeadm backup /root/useless.tar"] {
            contains(&h.refused("cp-1", command)?, &[said])?;
        }
    }
    h.sh("cp-1", "cp /root/encryption.yaml /etc/kubernetes")?;
    dry_runs_change_no_certificate(h)?;
    well(h)
}

fn dry_runs_change_no_certificate(h: &Hosts) -> anyhow::Result<()> {
    let sums = || h.sh("cp-1", "sha256sum /etc/kubernetes/pki/*.crt");
    let before = sums()?;
    let said = h.awaits("cp-1", "kubeadm certs renew all --dry-run; kubeadm certs rotate-ca trust --dry-run")?;
    contains(&said, &["would renew kubelet.conf", "would generate a new CA"])?;
    contains(&h.refused("cp-1", "kubeadm certs rotate-ca sign --dry-run")?, &["in this order"])?;
    ensure!(sums()? == before, "a certificate was written");
    Ok(())
}

pub fn well(h: &Hosts) -> anyhow::Result<()> {
    h.running().into_iter().try_for_each(|host| h.awaits(host, "kubeadm doctor").map(drop))
}

/// By what a control plane prints.
pub fn join(h: &Hosts, host: &str, by: &str) -> anyhow::Result<()> {
    let key = "--certificate-key $(kubeadm init phase upload-certs --upload-certs | tail -n 1)";
    let command = h.sh(
        by,
        &format!("kubeadm token create --print-join-command {}", if host.starts_with("cp") { key } else { "" }),
    )?;
    h.sh(host, &command).map(drop)
}

pub fn more_control_planes_join(h: &Hosts) -> anyhow::Result<()> {
    ["cp-2", "cp-3", "node-2"].into_iter().try_for_each(|host| h.provision(host))?;
    let command = h.sh("cp-1", "kubeadm token create --print-join-command")?;
    let refused = |more: &str| h.refused("cp-2", &format!("{} {more}", command.trim()));
    contains(&refused("--node-name node-1")?, &["already exists in the cluster"])?;
    contains(
        &h.refused("cp-2", &command.replace("sha256:", "sha256:0"))?,
        &["does not match --discovery-token-ca-cert-hash"],
    )?;
    h.sh("cp-1", "kubeadm init phase upload-certs --upload-certs")?;
    contains(&refused("--control-plane --certificate-key 00")?, &["encrypted with a different key"])?;
    super::load::unharmed(&h.kubeconfig("cp-1"), || {
        ["cp-2", "cp-3", "node-2"].into_iter().try_for_each(|host| join(h, host, "cp-1"))
    })?;
    well(h)?;
    h.awaits("node-1", &format!("grep {} /etc/kubernetes/kubelet.conf", address("cp-3")))?;
    for service in ["default kubernetes", "kube-system kube-dns"] {
        h.awaits(
            "cp-2",
            &format!("test $(kubectl get endpointslice -n {service} -o jsonpath='{{..addresses[*]}}' | wc -w) = 3"),
        )?;
    }
    h.sh("cp-2", "systemctl stop kube-dns")?;
    h.awaits(
        "cp-1",
        "test \"$(kubectl -n kube-system get endpointslice kube-dns -o jsonpath={..ready})\" = 'true false true'",
    )?;
    super::walk::through(h, "cp-3")?;
    h.sh("cp-2", "systemctl start kube-dns").map(drop)
}

pub fn two_hosts_are_reset(h: &Hosts) -> anyhow::Result<()> {
    contains(&h.refused("node-1", "kubeadm reset")?, &["aborted"])?;
    contains(&h.refused("cp-1", "kubeadm reset phase cleanup-node -f")?, &["data of a store member"])?;
    contains(&h.refused("node-1", "dpkg --remove coxswain")?, &["kubeadm reset"])?;
    h.sh("node-1", "mkdir -p /srv/data '/var/lib/kubelet/a volume'; touch /srv/data/kept; mount --bind /srv/data '/var/lib/kubelet/a volume'")?;
    h.sh("cp-1", "systemctl stop kube-store; rm -r /var/lib/kube-store; systemctl start --no-block kube-store")?;
    h.awaits("cp-1", "test $(systemctl show -P NRestarts kube-store) != 0")
        .context("a store without its data founds no cluster")?;
    for host in ["node-1", "cp-1"] {
        let said = h.sh(host, "kubeadm reset --force; kubeadm reset --dry-run; dpkg --remove coxswain")?;
        ensure!(host == "cp-1" || !said.contains("warning:"), "{said}");
        let left = h.sh(
            host,
            "pgrep -l 'kube|pause|web' || true; iptables-save | grep KUBE || true; ip -br link | grep cni0 || true
            ls -d /etc/kubernetes /var/lib/kubelet /var/lib/kube-store /opt/coxswain 2>/dev/null || true",
        )?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    h.sh("node-1", "test -e /srv/data/kept").map(drop)
}
