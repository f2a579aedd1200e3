//! What a node does about memory and processors.

use std::fs;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};

use super::client;
use crate::cluster::{Cluster, PATIENCE, contains, eventually};

const KUBELET: &str = "node-2.kubelet";

pub fn a_node_that_runs_out_ends_pods(c: &Cluster) -> anyhow::Result<()> {
    // What other cases left there is not to end for this.
    c.k("drain node-2 --ignore-daemonsets --delete-emptydir-data --force --timeout=60s")?;
    let pinned = client("greedy").replace("spec:\n", "spec:\n  nodeName: node-2\n");
    c.apply(&pinned)?;
    c.k("wait pod/greedy --for=condition=Ready --timeout=60s")?;
    // More than any host has free.
    under(c, "  memory.available: 100Mi", "  memory.available: 99.9%", || {
        eventually(PATIENCE, || {
            let status = c.k("get pod greedy -o=jsonpath={.status}")?;
            contains(&status, &["Evicted", "The node was low on resource: memory.", "DisruptionTarget", "\"Failed\""])
        })?;
        c.await_json("node node-2", r#"{.status.conditions[?(@.type=="MemoryPressure")].status}"#, "True")?;
        c.apply(&pinned.replace("greedy", "late"))?;
        c.await_json("pod late", "{.status.message}", "Pod was rejected: The node had condition: [MemoryPressure]. ")
    })?;
    c.await_json("node node-2", r#"{.status.conditions[?(@.type=="MemoryPressure")].status}"#, "False")?;
    c.k("uncordon node-2")?;
    c.k("delete pod greedy late").map(drop)
}

pub fn a_container_beyond_its_memory_is_killed(c: &Cluster) -> anyhow::Result<()> {
    let hungry = "[sh, -c, 'exec tail /dev/zero']\n    resources: {limits: {memory: 16Mi}}\n  restartPolicy: Never";
    c.apply(&client("hungry").replace("[sleep, infinity]", &hungry.replace("exec", "sleep 1; exec")))?;
    c.await_json(
        "pod hungry",
        "{.status.phase} {..terminated.reason} {..terminated.exitCode}",
        "Failed OOMKilled 137",
    )?;
    c.k("delete pod hungry").map(drop)
}

pub fn a_guaranteed_container_has_a_processor_to_itself(c: &Cluster) -> anyhow::Result<()> {
    let pinned = |name: &str, resources: &str| {
        client(name).replace("spec:\n", "spec:\n  nodeName: node-2\n") + &format!("    resources: {resources}\n")
    };
    let allowed = |pod: &str| {
        let line = c.k(&format!("exec {pod} -- grep Cpus_allowed: /proc/1/status"))?;
        let mask = line.rsplit(['\t', ',']).next().unwrap_or_default();
        u32::from_str_radix(mask.trim(), 16).with_context(|| line.clone())
    };
    c.apply(&pinned("sharer", "{}"))?;
    c.k("wait pod/sharer --for=condition=Ready --timeout=60s")?;
    under(c, "failSwapOn:", "cpuManagerPolicy: static\nreservedSystemCPUs: '0'\nfailSwapOn:", || {
        c.apply(&pinned("loner", "{limits: {cpu: 1, memory: 32Mi}}").replace("cpu: 1,", "cpu: '1',"))?;
        c.k("wait pod/loner --for=condition=Ready --timeout=60s")?;
        let (own, shared) = (allowed("loner")?, allowed("sharer")?);
        ensure!(own.count_ones() == 1 && own != 1 && own & shared == 0, "{own:b} and {shared:b}");
        c.k("delete pod loner")?;
        eventually(PATIENCE, || (allowed("sharer")? & own != 0).then_some(()).context("it is not given back"))
    })?;
    c.k("delete pod sharer").map(drop)
}

/// Looks at something while the second node's kubelet has another line in its configuration.
pub fn under(c: &Cluster, line: &str, other: &str, look: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let mut kubelet = restarted(c, line, other)?;
    let seen = look();
    kubelet.kill()?;
    kubelet.wait()?;
    c.xtask_up(&[])?;
    seen
}

/// The node's kubelet again, with another line in its configuration.
pub fn restarted(c: &Cluster, line: &str, other: &str) -> anyhow::Result<Child> {
    restarted_with(c, line, other, &[])
}

pub fn restarted_with(c: &Cluster, line: &str, other: &str, flags: &[String]) -> anyhow::Result<Child> {
    let pid = c.pid(KUBELET)?;
    let args = fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
    let args: Vec<&str> = args.split_terminator('\0').collect();
    let path = c.dir().join("nodes/node-2/kubelet.yaml");
    let config = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    ensure!(config.contains(line), "{config}");
    let changed = path.with_file_name("pressed.yaml");
    fs::write(&changed, config.replace(line, other))?;
    let (old, new) = (path.display().to_string(), changed.display().to_string());
    c.stop(KUBELET)?;
    let log = fs::File::create(path.with_file_name("pressed.log"))?;
    let mut command = Command::new(args[0]);
    command.args(args[1..].iter().map(|arg| arg.replace(&old, &new))).args(flags);
    // Never the host's.
    command.env("DBUS_SYSTEM_BUS_ADDRESS", format!("unix:path={}/bus", c.dir().display()));
    c.spawn_in("node-2", command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))
}
