//! The kubelet with the real systemd and logind: graceful node shutdown, and the systemd cgroup driver.

use super::founding::{CONFIGURATION, INIT};
use super::machines::Hosts;
use crate::cluster::{PATIENCE, contains, eventually};

/// The container needs longer to stop than logind waits by default.
const POD: &str = r#"apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  nodeName: cp-1
  volumes: [{name: v, hostPath: {path: /mnt/shared}}]
  containers:
  - name: c
    image: busybox:1.36
    command: [sh, -c, 'trap "sleep 7; echo flushed >>/v/NAME; exit" TERM; echo started >>/v/NAME; sleep 1000 & wait']
    lifecycle: {preStop: {exec: {command: [sh, -c, 'echo hook >>/v/NAME']}}}
    volumeMounts: [{name: v, mountPath: /v}]
"#;

pub fn logind_delays_a_shutdown_until_pods_have_stopped(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    h.provision("cp-1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    for name in ["regular", "static"] {
        std::fs::write(h.shared().join(format!("{name}.yaml")), POD.replace("NAME", name))?;
    }
    // The node works without logind, and finds it when it appears.
    h.sh(
        "cp-1",
        &format!("rm -rf /usr/lib/systemd/logind.conf.d; {INIT}; cp /mnt/shared/static.yaml /etc/kubernetes/manifests"),
    )?;
    h.awaits("cp-1", "cd /mnt/shared; kubectl apply -f regular.yaml; test -s regular -a -s static")?;
    h.sh("cp-1", "test $(journalctl -u kubelet | grep -c 'graceful node shutdown is unavailable') = 1")?;
    h.sh("cp-1", "systemctl start dbus systemd-logind")?;
    h.awaits("cp-1", "systemd-inhibit --list | grep kubelet; journalctl -u kubelet | grep 'raised logind'")?;
    contains(&h.sh("cp-1", "cat /etc/systemd/logind.conf.d/99-kubelet.conf")?, &["InhibitDelayMaxSec=60"])?;

    h.sh("cp-1", "systemctl poweroff")?;
    eventually(2 * PATIENCE, || {
        anyhow::ensure!(h.sh("cp-1", "true").is_err(), "the host is still running");
        Ok(())
    })?;
    for name in ["regular", "static"] {
        contains(&std::fs::read_to_string(h.shared().join(name))?, &["started\nhook\nflushed\n"])?;
    }
    h.power_off("cp-1")?;
    h.boot("cp-1")?;
    h.awaits(
        "cp-1",
        "test $(grep -c started /mnt/shared/static) = 2; kubectl get pod static-cp-1 | grep '1/1 *Running'",
    )?;
    contains(&h.sh("cp-1", "kubectl get pod regular -o yaml")?, &["imminent node shutdown"])
}

pub fn logind_with_a_capped_delay_leaves_time_for_critical_pods(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    h.provision("cp-1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    let stubborn = POD.replace("NAME", "stubborn").replace("sleep 7", "sleep 99");
    let stubborn = stubborn.replace("  nodeName:", "  terminationGracePeriodSeconds: 99\n  nodeName:");
    let critical = POD.replace("NAME", "critical");
    let critical = critical.replace("  nodeName:", "  priorityClassName: system-node-critical\n  nodeName:");
    std::fs::write(h.shared().join("capped.yaml"), format!("{stubborn}---\n{critical}"))?;
    // As on Ubuntu Server, whose file sorts after the kubelet's.
    h.sh(
        "cp-1",
        &format!(
            "mkdir -p /usr/lib/systemd/logind.conf.d; cd /usr/lib/systemd/logind.conf.d
            printf '[Login]\\nInhibitDelayMaxSec=30\\n' >unattended-upgrades-logind-maxdelay.conf
            systemctl start dbus systemd-logind; {INIT}"
        ),
    )?;
    h.awaits("cp-1", "cd /mnt/shared; kubectl apply -f capped.yaml; test -s stubborn -a -s critical")?;
    h.awaits("cp-1", "journalctl -u kubelet | grep 'InhibitDelayMaxSec is still 30'")?;
    h.sh("cp-1", "systemctl poweroff")?;
    eventually(2 * PATIENCE, || {
        anyhow::ensure!(h.sh("cp-1", "true").is_err(), "the host is still running");
        Ok(())
    })?;
    contains(&std::fs::read_to_string(h.shared().join("critical"))?, &["started\nhook\nflushed\n"])
}

const SYSTEMD_DRIVER: &str = r#"cat >>/etc/containerd/config.toml <<END
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  options = { SystemdCgroup = true }
END
systemctl restart containerd"#;

pub fn slices_are_managed_over_dbus(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    h.provision("cp-1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.sh("cp-1", SYSTEMD_DRIVER)?;
    contains(&h.refused("cp-1", INIT)?, &["requires D-Bus"])?;
    h.sh("cp-1", &format!("systemctl start dbus; {INIT}"))?;
    let pod = POD.replace("NAME", "limited") + "    resources: {limits: {cpu: 200m}}\n";
    h.awaits("cp-1", &format!("kubectl apply -f - <<'END'\n{pod}END\ntest -s /mnt/shared/limited"))?;
    let quota = "systemctl show 'kubepods-burstable-pod*.slice' --property CPUQuotaPerSecUSec";
    contains(&h.sh("cp-1", quota)?, &["=200ms"])?;
    let resize = "spec: {containers: [{name: c, resources: {limits: {cpu: 300m}}}]}";
    h.sh("cp-1", &format!("kubectl patch pod limited --subresource resize -p '{resize}'"))?;
    h.awaits("cp-1", &format!("{quota} | grep =300ms"))?;
    h.sh("cp-1", "kubectl delete pod limited --now")?;
    h.awaits("cp-1", &format!("test -z \"$({quota})\"")).map(drop)
}
