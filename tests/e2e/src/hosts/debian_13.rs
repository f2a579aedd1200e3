//! Hosts with a minimal Debian 13 from `trixie.sh`, on this machine's kernel. The installer adds the prerequisites.

use std::process::Command;

use anyhow::{Context, ensure};

use super::founding::{CONFIGURATION, DEPLOY, SERVES, UNITS, well};
use super::machines::Hosts;
use crate::cluster::contains;

const HOSTS: [&str; 2] = ["cp-1", "node-1"];
const INSTALL: &str = "sh /mnt/shared/install.sh --images /mnt/shared/images /mnt/shared/coxswain-1-linux-*.tar.gz";
/// The only change to Debian's containerd configuration: hosts may lack the capability to lower OOM scores.
const RESTRICT_OOM_SCORES: &str = r#"mkdir /etc/systemd/system/containerd.service.d
cat >/etc/systemd/system/containerd.service.d/oom.conf <<'END'
[Service]
ExecStartPre=sed -i -e /restrict_oom/d -e '/v1.cri"]/a restrict_oom_score_adj = true' /etc/containerd/config.toml
END"#;
/// crun refuses hybrid cgroups, so it runs without their unified hierarchy.
const WRAP_CRUN: &str = r#"install /dev/stdin /usr/local/bin/crun <<'END'
#!/bin/sh
exec unshare -m --propagation slave sh -c 'mount -t tmpfs none /sys/fs/cgroup/unified; exec /usr/bin/crun "$@"' crun "$@"
END"#;
const CLIENT: &str = r#"kubectl run client --image=coxswain/web:v1 --overrides '{"spec": {"nodeName": "cp-1"}}'"#;
const FROM_CLIENT: &str = "kubectl exec client -- timeout 3 wget -q -O - http://kept.default:8080";
const DENY_ALL: &str = "kubectl apply -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: kept}}, policyTypes: [Ingress]}
END";

pub fn installer_serves_a_deployment_on_debian_13(h: &Hosts) -> anyhow::Result<()> {
    let root = std::env::var("COXSWAIN_TRIXIE").context("run hack/test hosts installer")?;
    h.clear()?;
    let mut package = Command::new(h.cluster.root().join("hack/package"));
    package.env("BUILT", "1").args(["--format", "tar", "--version", "1", "--out"]).arg(h.shared());
    ensure!(package.status()?.success(), "hack/package failed");
    std::fs::copy(h.cluster.root().join("deploy/install.sh"), h.shared().join("install.sh"))?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    for host in HOSTS {
        h.boot_from(host, &root)?;
        h.sh(host, &format!("systemctl start dbus systemd-logind\n{RESTRICT_OOM_SCORES}"))?;
    }

    // node-1 has a broken crun, which the package does not replace.
    h.sh("cp-1", WRAP_CRUN)?;
    h.sh("node-1", "ln -s /bin/false /usr/local/bin/crun")?;
    let output = h.sh("cp-1", &format!("{INSTALL} init --config /mnt/shared/kubeadm.yaml"))?;
    contains(&output, &["Installing prerequisites: containerd iptables iproute2 nftables", "will run with crun"])?;
    let (_, join) = output.rsplit_once("kubeadm ").context("it prints how to join")?;
    contains(&h.sh("node-1", &format!("{INSTALL} {join}"))?, &["will run with runc"])?;
    let versions = "systemctl show -p Version; iptables --version; nft --version; kubectl get nodes -o wide";
    let versions = h.sh("cp-1", versions)?;
    contains(&versions, &["Version=257", "Debian GNU/Linux 13", "containerd://1.7"])?;
    println!("{versions}");
    let warnings =
        h.sh("cp-1", &format!("for unit in {UNITS}; do systemd-analyze verify --man=no $unit.service; done"))?;
    ensure!(warnings.is_empty(), "{warnings}");
    let warnings = h.sh("cp-1", "journalctl --priority warning")?;
    ensure!(!warnings.contains("unset environment variable"), "{warnings}");

    h.sh("cp-1", &format!("{DEPLOY}\n{CLIENT}; systemctl start kube-backup"))?;
    let works = format!("{SERVES}; {FROM_CLIENT}; kubectl top pod client");
    h.awaits("cp-1", &works)?;
    h.sh("cp-1", "crun --root /run/containerd/runc/k8s.io list | grep running")?;
    h.awaits("node-1", "systemd-inhibit --list | grep kubelet")?;
    well(h)?;
    HOSTS.into_iter().try_for_each(|host| h.power_off(host).and_then(|()| h.boot(host)))?;
    h.awaits("cp-1", &works)?;
    well(h)?;
    h.sh("cp-1", DENY_ALL)?;
    let own_port = "kubectl exec client -- timeout 3 wget -q -O - 127.0.0.1:8080";
    h.awaits("cp-1", &format!("if {FROM_CLIENT}; then exit 1; fi; {own_port}"))?;

    for host in HOSTS.into_iter().rev() {
        h.sh(host, "kubeadm reset --force; /usr/local/lib/coxswain/install.sh --uninstall")?;
        let left = h.sh(host, "pgrep -l 'kube|pause|web' || true; iptables-save | grep KUBE || true")?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}
