//! Faults of a node, which together take twenty minutes: `hack/test faults`.

use std::time::Duration;

use anyhow::ensure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::client;
use super::survival::task_pid;
use crate::cluster::{Background, Cluster, PATIENCE, contains, eventually};

const READY: &str = r#"{.status.conditions[?(@.type=="Ready")].status}"#;

fn on_second_node(c: &Cluster, name: &str) -> anyhow::Result<()> {
    c.apply(&client(name).replace("spec:\n", "spec:\n  nodeName: node-2\n"))?;
    c.k(&format!("wait pod/{name} --for=condition=Ready --timeout=60s")).map(drop)
}

fn containers(c: &Cluster, of: &str) -> anyhow::Result<Vec<String>> {
    let ids = c.k(&format!("get {of} -o=jsonpath={{..containerStatuses[0].containerID}}"))?;
    Ok(ids.split(' ').map(|id| id.trim_start_matches("containerd://").to_owned()).collect())
}

pub fn fifty_pods_outlive_their_kubelet_and_their_runtime(c: &Cluster) -> anyhow::Result<()> {
    c.k("create deployment fifty --image=busybox:1.36 --replicas=0 -- sleep infinity")?;
    let patch =
        r#"{"spec":{"replicas":50,"template":{"spec":{"nodeName":"node-2","terminationGracePeriodSeconds":0}}}}"#;
    c.k(&format!("patch deployment fifty -p {patch}"))?;
    c.k("wait deployment/fifty --for=jsonpath={.status.readyReplicas}=50 --timeout=180s")?;
    for (nth, daemon) in ["node-2.kubelet", "node-2.containerd"].into_iter().enumerate() {
        let before = containers(c, "pods -l=app=fifty")?;
        let pid = task_pid(c, "node-2", &before[nth])?;
        c.kill(daemon)?;
        // One ends while nobody looks.
        kill(Pid::from_raw(pid), Signal::SIGKILL)?;
        c.xtask_up(&[])?;
        eventually(PATIENCE, || {
            let now = containers(c, "pods -l=app=fifty")?;
            let new: Vec<usize> = (0..50).filter(|at| now.get(*at) != before.get(*at)).collect();
            ensure!(new == [nth], "without {daemon} these have other containers: {new:?}");
            Ok(())
        })?;
        c.await_json("deployment fifty", "{.status.readyReplicas}", "50")?;
    }
    c.k("delete deployment fifty --cascade=foreground --timeout=180s").map(drop)
}

pub fn a_runtime_that_hangs_makes_its_node_not_ready(c: &Cluster) -> anyhow::Result<()> {
    on_second_node(c, "patient")?;
    let (before, runtime) = (containers(c, "pod patient")?, Pid::from_raw(c.pid("node-2.containerd")?));
    kill(runtime, Signal::SIGSTOP)?;
    let said = eventually(2 * PATIENCE, || {
        contains(&c.k("describe node node-2")?, &["container runtime is down", "NodeNotReady"])
    });
    kill(runtime, Signal::SIGCONT)?;
    said?;
    c.await_json("node node-2", READY, "True")?;
    c.await_json("pod patient", READY, "True")?;
    ensure!(containers(c, "pod patient")? == before, "the container was replaced");
    c.k("delete pod patient").map(drop)
}

pub fn a_node_goes_on_without_its_api_server(c: &Cluster) -> anyhow::Result<()> {
    let away = std::env::var("COXSWAIN_AWAY").ok().and_then(|seconds| seconds.parse().ok()).unwrap_or(600);
    ["steady", "crashing"].into_iter().try_for_each(|name| on_second_node(c, name))?;
    let volumes =
        "volumes: [{name: v, projected: {sources: [{serviceAccountToken: {path: t, expirationSeconds: 600}}]}}]";
    let holder = client("holder").replace("spec:\n", &format!("spec:\n  nodeName: node-2\n  {volumes}\n"));
    c.apply(&(holder + "    volumeMounts: [{name: v, mountPath: /v}]"))?;
    let token = eventually(PATIENCE, || c.k("exec holder -- cat /v/t"))?;
    let steady = containers(c, "pod steady")?;
    let crashing = task_pid(c, "node-2", &containers(c, "pod crashing")?[0])?;
    c.kill("kube-apiserver")?;
    kill(Pid::from_raw(crashing), Signal::SIGKILL)?;
    // The time itself is the fault.
    std::thread::sleep(Duration::from_secs(away));
    let back = std::process::Command::new("date").args(["-u", "+%FT%TZ"]).output()?.stdout;
    c.xtask_up(&[])?;
    c.await_json("pod crashing", &format!("{{..restartCount}} {READY}"), "1 True")?;
    let started = c.k("get pod crashing -o=jsonpath={..state.running.startedAt}")?;
    ensure!(started.as_bytes() < back.trim_ascii(), "it was started only at {started}, with the API server");
    c.await_json("events --field-selector=involvedObject.name=crashing,reason=Started", "{..count}", "2")?;
    c.await_json("node node-2", READY, "True")?;
    ensure!(containers(c, "pod steady")? == steady, "the container was replaced");
    on_second_node(c, "later")?;
    // A token is renewed after four fifths of its life; the kubelet tries that again at least every two minutes.
    eventually(3 * PATIENCE, || {
        ensure!(away < 480 || c.k("exec holder -- cat /v/t")? != token, "the token is still the same");
        Ok(())
    })?;
    c.k("delete pod steady crashing later holder").map(drop)
}

pub fn a_corrupt_image_is_refused_until_it_is_whole(c: &Cluster) -> anyhow::Result<()> {
    let blobs = std::fs::read_dir(c.dir().join("images/oci/blobs/sha256"))?.flatten().map(|blob| blob.path());
    let layers = blobs.map(|path| Ok((std::fs::read(&path)?, path))).collect::<std::io::Result<Vec<_>>>()?;
    let layers: Vec<_> = layers.into_iter().filter(|(bytes, _)| !bytes.starts_with(b"{")).collect();
    layers.iter().try_for_each(|(bytes, path)| std::fs::write(path, Vec::from_iter(bytes.iter().map(|byte| !byte))))?;
    c.k("run corrupt --image=coxswain/web:v1")?;
    let said =
        eventually(PATIENCE, || contains(&c.k("describe pod corrupt")?, &["ErrImagePull", "unexpected commit digest"]));
    layers.iter().try_for_each(|(bytes, path)| std::fs::write(path, bytes))?;
    said?;
    c.await_json("pod corrupt", READY, "True")?;
    c.k("delete pod corrupt --now").map(drop)
}

pub fn a_pod_that_fills_the_disk_is_evicted(c: &Cluster) -> anyhow::Result<()> {
    c.sh_in("node-2", "mount -t tmpfs -o size=32m tmpfs /var/lib/kubelet")?;
    // The bystander has more than all of that, but on the images' disk.
    let seen = fillers_are_evicted(c, &["/v/all"]);
    c.sh_in("node-2", "umount --lazy /var/lib/kubelet")?;
    c.xtask_up(&[])?;
    seen
}

/// As on most hosts, one file system has the kubelet's files, the logs and the runtime's. It is a tmpfs, which gets
/// fuller than ext4 does.
pub fn a_node_gets_over_a_disk_that_its_runtime_shares_being_full(c: &Cluster) -> anyhow::Result<()> {
    const PARTS: &str = "var/lib/kubelet var/log/pods var/lib/containerd";
    let sh = |script: &str| c.sh_in("node-2", script);
    let stop = || ["node-2.kubelet", "node-2.containerd"].into_iter().try_for_each(|daemon| c.stop(daemon));
    stop()?;
    sh("mkdir disk; mount -t tmpfs -o size=300m disk disk")?;
    sh(&format!("for part in {PARTS}; do mkdir -p disk/$part; mount --bind disk/$part $part; done"))?;
    c.xtask_up(&[])?;
    let seen = fillers_are_evicted(c, &["/v/all", "/all"]);
    c.stop("node-2.containerd")?;
    sh(&format!("umount --lazy {PARTS} disk; rmdir disk"))?;
    c.xtask_up(&[])?;
    seen
}

/// One pod after the other fills the disk with such a file, in a volume or in its container. Leaves the node without a kubelet.
fn fillers_are_evicted(c: &Cluster, files: &[&str]) -> anyhow::Result<()> {
    const PRESSED: &str = r#"{.status.conditions[?(@.type=="DiskPressure")].status}"#;
    let rest = "\n  nodefs.inodesFree: 0%\n  imagefs.available: 0%\n  imagefs.inodesFree: 0%\n";
    let (old, new) = (format!("nodefs.available: 0%{rest}"), format!("nodefs.available: 10%{rest}"));
    let mut kubelet = super::pressure::restarted(c, &old, &format!("{new}evictionPressureTransitionPeriod: 15s\n"))?;
    let seen = files.iter().try_for_each(|file| {
        on_second_node(c, "modest")?;
        c.k("exec modest -- dd if=/dev/zero of=/layer bs=1M count=40")?;
        // By then the runtime has measured that.
        let fills = format!("[sh, -c, 'sleep 11; cat /dev/zero >{file}; sleep infinity']");
        let more = "spec:\n  nodeName: node-2\n  volumes: [{name: v, emptyDir: {}}]\n";
        let filler = client("filler").replace("[sleep, infinity]", &fills).replace("spec:\n", more);
        c.apply(&(filler + "    volumeMounts: [{name: v, mountPath: /v}]"))?;
        c.await_json("node node-2", PRESSED, "True")?;
        c.await_json("pod filler", "{.status.reason}", "Evicted")?;
        contains(&c.k("events --for=pod/filler")?, &["The node was low on resource: ephemeral-storage."])?;
        c.await_json("node node-2", PRESSED, "False")?;
        c.await_json("pod modest", "{.status.phase} {..restartCount}", "Running 0")?;
        c.k("delete pod modest filler").map(drop)
    });
    kubelet.kill()?;
    kubelet.wait()?;
    seen
}

pub fn pods_end_by_their_priority_before_a_shutdown(c: &Cluster) -> anyhow::Result<()> {
    let mut logind = std::process::Command::new(super::clients::PYTHON);
    logind.arg("-B").arg(c.root().join("tests/e2e/src/cases/logind.py")).arg(c.dir().join("bus"));
    let logind = Background::start(logind)?;
    logind.await_text("listening")?;
    let pid = logind.text().split_whitespace().next_back().unwrap_or_default().parse()?;
    let periods = "shutdownGracePeriod: 20s\nshutdownGracePeriodCriticalPods: 10s\nfailSwapOn:";
    let mut kubelet = super::pressure::restarted(c, "failSwapOn:", periods)?;
    let seen = (|| {
        logind.await_text("locked shutdown kubelet")?;
        let slow = |name| client(name).replace("Seconds: 0", "Seconds: 3\n  nodeName: node-2");
        let driver = super::devices::plugin(c, "volumes")?;
        c.apply(super::devices::DISKS)?;
        let volume =
            "    volumeMounts: [{name: v, mountPath: /v}]\n  volumes: [{name: v, csi: {driver: disk.example.com}}]";
        c.apply(&(slow("common") + volume))?;
        c.apply(&slow("critical").replace("spec:\n", "spec:\n  priorityClassName: system-node-critical\n"))?;
        c.k("wait pod/common pod/critical --for=condition=Ready --timeout=60s")?;
        // The critical pod may be the driver, which is slow to take the other's volume back.
        let hang = c.dir().join("nodes/node-2/hang.NodeUnpublishVolume");
        std::fs::write(&hang, "")?;
        kill(Pid::from_raw(pid), Signal::SIGUSR1)?;
        driver.await_text("NodeUnpublishVolume")?;
        c.await_json("pod common", "{.status.phase}", "Failed")?;
        let told = c.k("exec critical -- sleep 1").and_then(|_| c.k("events --for=pod/critical"));
        std::fs::remove_file(hang)?;
        ensure!(!told?.contains("Killing"), "the volume was not waited for");
        logind.await_text("down\n")?;
        let ends = c.k("get pod common critical -o=jsonpath={..terminated.finishedAt}")?;
        ensure!(ends.split_once(' ').is_some_and(|(common, critical)| common < critical), "they ended at {ends}");
        c.await_json("pod common critical", "{.items[*].status.reason}", "Terminated Terminated")?;
        contains(&c.k("describe node node-2")?, &["node is shutting down"])?;
        c.apply(&slow("late"))?;
        c.await_json("pod late", "{.status.reason}", "NodeShutdown")?;
        c.k("delete pod/common pod/critical pod/late csidriver/disk.example.com secret/disk")?;
        driver.stop()
    })();
    kubelet.kill()?;
    kubelet.wait()?;
    c.xtask_up(&[])?;
    seen
}

pub fn a_pod_waits_for_the_network_and_can_be_deleted_meanwhile(c: &Cluster) -> anyhow::Result<()> {
    c.stop("node-1.kube-podnet")?;
    std::fs::remove_file(c.dir().join("nodes/node-1/cni/net.d/10-coxswain.conflist"))?;
    let seen = (|| {
        c.await_json("node node-1", READY, "False")?;
        for name in ["waits", "leaves"] {
            c.apply(&client(name).replace("Seconds: 0", "Seconds: 1\n  nodeName: node-1"))?;
            eventually(PATIENCE, || contains(&c.k(&format!("events --for=pod/{name}"))?, &["NetworkNotReady"]))?;
        }
        c.k("delete pod leaves --timeout=60s")
    })();
    c.xtask_up(&[])?;
    seen?;
    c.await_json("pod waits", READY, "True")?;
    c.k("delete pod waits").map(drop)
}

/// All processes, mounts and namespaces go, and the directories stay.
pub fn pods_come_back_after_a_reboot(c: &Cluster) -> anyhow::Result<()> {
    let keeps = "[sh, -c, 'echo begun >>/v/log; sleep infinity']\n    volumeMounts: [{name: v, mountPath: /v}]";
    c.apply(
        &client("keeper")
            .replace("[sleep, infinity]", keeps)
            .replace("spec:\n", "spec:\n  volumes: [{name: v, emptyDir: {}}]\n"),
    )?;
    c.apply(&client("once").replace("spec:\n", "spec:\n  restartPolicy: Never\n"))?;
    c.k("wait pod/keeper pod/once --for=condition=Ready --timeout=60s")?;
    c.down()?;
    c.xtask_up(&[])?;
    c.await_json("pod keeper", &format!("{{..restartCount}} {READY}"), "1 True")?;
    contains(
        &c.k("exec keeper -- cat /v/log /var/run/secrets/kubernetes.io/serviceaccount/namespace")?,
        &["begun\nbegun\ndefault"],
    )?;
    c.await_json("pod once", "{.status.phase}", "Failed")?;
    c.k("delete pod keeper once").map(drop)
}
