//! NUMA alignment, swap and huge pages on the emulated machine. Its two NUMA nodes each have two CPUs and 1.5 GiB.

use anyhow::{Context as _, ensure};

use super::emulator::NAME;
use super::machines::Hosts;
use crate::cluster::contains;

const ENABLE: &str = "grep -x 0-1 /sys/devices/system/node/online
fallocate -l 256M /swap; chmod 600 /swap; mkswap /swap; swapon /swap
sysctl vm.nr_hugepages=4
mkdir /root/kubelet.d
cat >/root/kubelet.d/numa.conf <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
topologyManagerPolicy: single-numa-node
cpuManagerPolicy: static
reservedSystemCPUs: '0'
memoryManagerPolicy: Static
reservedMemory: [{numaNode: 0, limits: {memory: 100Mi}}]
failSwapOn: false
memorySwap: {swapBehavior: LimitedSwap}
enableSystemLogQuery: true
END
echo ARGS=--config-dir=/root/kubelet.d >>/etc/default/kubelet
systemctl restart kubelet";

const DISABLE: &str = "sysctl vm.nr_hugepages=0; swapoff /swap; rm -r /swap /root/kubelet.d
sed -i '$d' /etc/default/kubelet
systemctl restart kubelet";

const KUBELET: &str = "kubectl get --raw /api/v1/nodes/node-1/proxy";

/// Creates a pod and waits for its phase, followed by its reason.
fn start(h: &Hosts, name: &str, resources: &str, outcome: &str) -> anyhow::Result<()> {
    h.cluster.apply(&format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{nodeName: {NAME},
          terminationGracePeriodSeconds: 1,
          containers: [{{name: c, image: 'busybox:1.36', command: [sleep, infinity], resources: {{{resources}}}}}]}}}}"
    ))?;
    h.cluster.await_json(&format!("pod {name}"), "{.status.phase}{.status.reason}", outcome)
}

fn cgroup(h: &Hosts, pod: &str, files: &str) -> anyhow::Result<String> {
    let text = h.awaits(NAME, &format!("kubectl exec {pod} -- sh -c 'cd /sys/fs/cgroup; cat {files}'"))?;
    Ok(text.trim().replace('\n', " "))
}

pub fn pods_are_aligned_to_numa_nodes_and_use_swap(h: &Hosts) -> anyhow::Result<()> {
    h.sh(NAME, ENABLE)?;
    check_alignment(h)?;
    check_swap(h)?;
    check_huge_pages(h)?;
    contains(&h.sh(NAME, &format!("{KUBELET}/logs/'?query=kubelet&boot=0&pattern=started'"))?, &["kubelet started"])?;
    h.sh(NAME, DISABLE)?;
    h.cluster.await_json("node node-1", "{.status.nodeInfo.swap}", "")
}

fn check_alignment(h: &Hosts) -> anyhow::Result<()> {
    let is_placed = |pod: &str, expected: &str| {
        let found = cgroup(h, pod, "cpuset.cpus.effective cpuset.mems.effective memory.swap.max")?;
        ensure!(found == expected, "{pod} has CPUs, memory nodes and swap {found}, expected {expected}");
        Ok(())
    };
    start(h, "too-wide", "limits: {cpu: 100m, memory: 1800Mi}", "FailedTopologyAffinityError")?;
    // CPU 0 is reserved, so only the second node has two. Memory follows the CPUs.
    start(h, "two-cpus", "limits: {cpu: '2', memory: 64Mi}", "Running")?;
    is_placed("two-cpus", "2-3 1 0")?;
    h.cluster.k("delete pod two-cpus")?;
    // After a restart the first node's memory is still taken. The CPU follows the memory.
    start(h, "first", "limits: {cpu: 500m, memory: 900Mi}", "Running")?;
    h.sh(NAME, "systemctl restart kubelet")?;
    start(h, "second", "limits: {cpu: '1', memory: 900Mi}", "Running")?;
    is_placed("second", "2 1 0")?;
    is_placed("first", "0-1,3 0 0")?;
    h.cluster.k("delete pod too-wide first second").map(drop)
}

fn check_swap(h: &Hosts) -> anyhow::Result<()> {
    let meminfo = h.sh(NAME, "cat /proc/meminfo")?;
    let bytes = |field: &str| {
        let kib = meminfo.split_whitespace().skip_while(|word| *word != field).nth(1).context("no such field")?;
        anyhow::Ok(kib.parse::<u64>()? << 10)
    };
    let (memory, swap) = (bytes("MemTotal:")?, bytes("SwapTotal:")?);
    h.cluster.await_json("node node-1", "{.status.nodeInfo.swap.capacity}", &swap.to_string())?;
    start(h, "burstable", "requests: {memory: 512Mi}", "Running")?;
    let limit: u64 = cgroup(h, "burstable", "memory.swap.max")?.parse()?;
    ensure!(limit.abs_diff((512 << 20) * swap / memory) <= 4096, "the swap limit is {limit}");
    h.sh(NAME, "kubectl exec burstable -- dd if=/dev/urandom of=/dev/shm/data bs=1M count=8")?;
    let uid = h.cluster.k("get pod burstable -o jsonpath={.metadata.uid}")?;
    // The first rounds may reclaim only page cache, or the sandbox's memory.
    let reclaim = "echo 8M >memory.reclaim || true; grep -vx 0 memory.swap.current";
    let reported = format!("{KUBELET}/metrics/resource | grep '^container_swap_usage_bytes.*burstable.*}} [1-9]'");
    h.awaits(NAME, &format!("cd /sys/fs/cgroup/kubepods/burstable/pod{uid}; {reclaim}; {reported}"))?;
    contains(&h.sh(NAME, &format!("{KUBELET}/stats/summary"))?, &["swapUsageBytes"])?;
    h.cluster.k("delete pod burstable").map(drop)
}

fn check_huge_pages(h: &Hosts) -> anyhow::Result<()> {
    start(h, "huge", "limits: {memory: 64Mi, hugepages-2Mi: 4Mi}", "Running")?;
    let uid = h.cluster.k("get pod huge -o jsonpath={.metadata.uid}")?;
    let limits = h.sh(NAME, &format!("cat /sys/fs/cgroup/kubepods/burstable/pod{uid}/hugetlb.2MB.{{max,rsvd.max}}"))?;
    ensure!(limits == "4194304\n4194304\n", "the pod's huge page limits are {limits}");
    h.cluster.k("delete pod huge").map(drop)
}
