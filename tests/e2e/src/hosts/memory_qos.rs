//! `MemoryQoS` on the emulated machine, with each cgroup driver.

use anyhow::ensure;

use super::emulator::NAME;
use super::machines::Hosts;
use crate::cluster::{PATIENCE, eventually};

const MIB: u64 = 1 << 20;

const ENABLE: &str = "mkdir /root/kubelet.d
cat >/root/kubelet.d/qos.conf <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {MemoryQoS: true}
memoryReservationPolicy: TieredReservation
memoryThrottlingFactor: 0.5
END
echo ARGS=--config-dir=/root/kubelet.d >>/etc/default/kubelet
systemctl restart kubelet";

const DISABLE: &str = "rm -r /root/kubelet.d; sed -i '$d' /etc/default/kubelet; systemctl restart kubelet";

const RESIZE: &str = r#"{"spec":{"containers":[{"name":"c","resources":{"requests":{"memory":"48Mi"}}}]}}"#;

/// Starts a pod, and returns the host's directory of its container's cgroup.
fn start(h: &Hosts, name: &str, resources: &str) -> anyhow::Result<String> {
    h.cluster.apply(&format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{nodeName: {NAME}, terminationGracePeriodSeconds: 1,
          containers: [{{name: c, image: 'busybox:1.36', command: [sleep, infinity], resources: {{{resources}}}}}]}}}}"
    ))?;
    h.cluster.await_json(&format!("pod {name}"), "{.status.phase}", "Running")?;
    let id = h.cluster.k(&format!("get pod {name} -o jsonpath={{.status.containerStatuses[0].containerID}}"))?;
    let find = format!("find /sys/fs/cgroup/kubepods* -type d -name '*{}*' | grep .", id.replace("containerd://", ""));
    Ok(h.awaits(NAME, &find)?.trim().to_owned())
}

/// Waits until `memory.min`, `memory.low` and `memory.high` of a cgroup, in MiB, satisfy `is_right`.
fn await_values(h: &Hosts, dir: &str, is_right: impl Fn([Option<u64>; 3]) -> bool) -> anyhow::Result<()> {
    eventually(3 * PATIENCE, || {
        let text = h.sh(NAME, &format!("cd {dir}; cat memory.min memory.low memory.high"))?;
        let mut values = text.lines().map(|line| line.parse::<u64>().ok().map(|bytes| bytes / MIB));
        ensure!(is_right([(); 3].map(|()| values.next().flatten())), "{dir} has {text:?}");
        Ok(())
    })
}

fn check(h: &Hosts) -> anyhow::Result<()> {
    let has = |dir: &str, min, low, high| await_values(h, dir, |found| found == [Some(min), Some(low), high]);
    let burstable = start(h, "burstable", "requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 64Mi}")?;
    let [pod, class, kubepods] = ["..", "../..", "../../.."].map(|up| format!("{burstable}/{up}"));
    has(&burstable, 0, 0, None)?;

    // The directories are named after container IDs, so a restarted container would fail each later check.
    h.sh(NAME, ENABLE)?;
    has(&burstable, 0, 32, Some(48))?;
    let guaranteed = start(h, "guaranteed", "limits: {cpu: 100m, memory: 64Mi}")?;
    h.sh(NAME, "systemctl daemon-reload")?;
    has(&pod, 0, 32, None)?;
    has(&guaranteed, 64, 0, None)?;
    has(&format!("{guaranteed}/.."), 64, 0, None)?;
    // The cluster's own pods request memory too.
    await_values(h, &class, |[min, low, _]| min == Some(0) && low >= Some(32))?;
    await_values(h, &kubepods, |[min, low, _]| low >= Some(32) && min >= low.map(|low| low + 64))?;

    h.cluster.k(&format!("patch pod burstable --subresource=resize -p {RESIZE}"))?;
    has(&burstable, 0, 48, Some(56))?;
    has(&pod, 0, 48, None)?;

    h.sh(NAME, DISABLE)?;
    [&burstable, &pod, &guaranteed, &class, &kubepods].iter().try_for_each(|dir| has(dir, 0, 0, None))?;
    h.awaits(NAME, "test ! -e /var/lib/kubelet/memory_qos_applied")?;
    h.cluster.k("delete pod burstable guaranteed").map(drop)
}

pub fn memory_qos_follows_the_configuration_with_cgroupfs(h: &Hosts) -> anyhow::Result<()> {
    check(h)
}

pub fn memory_qos_follows_the_configuration_with_systemd(h: &Hosts) -> anyhow::Result<()> {
    h.sh(NAME, "test -d /sys/fs/cgroup/kubepods.slice")?;
    check(h)
}
