//! What a kubelet does by the clock, or once in a node's life; too slow for every run: `hack/test faults`.

use anyhow::ensure;

use super::client;
use super::pressure::under;
use crate::cluster::{Background, Cluster, PATIENCE, contains, eventually};

fn doing(name: &str, script: &str, volume: &str) -> String {
    let command = format!("[sh, -c, '{script}; sleep infinity']\n    volumeMounts: [{{name: v, mountPath: /v}}]");
    let more = format!("spec:\n  nodeName: node-2\n  volumes: [{{name: v, emptyDir: {{{volume}}}}}]\n");
    client(name).replace("[sleep, infinity]", &command).replace("spec:\n", &more)
}

pub fn a_pod_is_held_to_its_share_of_the_disk(c: &Cluster) -> anyhow::Result<()> {
    let limited = "    resources: {limits: {ephemeral-storage: 1Mi}}\n";
    let fill = |path: &str| format!("head -c 3000000 /dev/zero >>{path}");
    c.apply(&doing("volume", &fill("/v/all"), "sizeLimit: 1Mi"))?;
    c.apply(&(doing("words", &fill("/dev/termination-log"), "") + limited))?;
    c.apply(&(doing("within", "echo little >/v/all", "sizeLimit: 1Mi") + limited))?;
    c.await_json("pod volume words", "{.items[*].status.reason}", "Evicted Evicted")?;
    c.await_json("pod within", "{.status.phase}", "Running")?;
    // The runtime measures every ten seconds. When the later pod is found out, the layers of both instances are known.
    let twice = "head -c 700000 /dev/zero >/layer; sleep 12; mkdir /v/once && exit 1";
    c.apply(&(doing("again", twice, "") + limited))?;
    c.await_json("pod again", "{..restartCount}", "1")?;
    c.apply(&(doing("layer", &format!("sleep 3; {}", fill("/all")), "") + limited))?;
    c.await_json("pod layer", "{.status.reason}", "Evicted")?;
    ensure!(!c.k("events --for=pod/again")?.contains("Evicted"), "the layer of an instance that has ended was counted");
    c.k("delete pod volume words within again layer").map(drop)
}

/// The files of a container that has ended are in no container's account.
pub fn who_has_the_memory_goes_first_after_a_soft_threshold(c: &Cluster) -> anyhow::Result<()> {
    let fills = "[{name: i, image: 'busybox:1.36', command: [dd, if=/dev/zero, of=/v/all, bs=1M, count=64], \
                 volumeMounts: [{name: v, mountPath: /v}]}]";
    c.apply(&format!("{}  initContainers: {fills}\n", doing("hoarder", "true", "medium: Memory")))?;
    c.apply(&doing("bystander", "head -c 8000000 /dev/zero >/v/all", "medium: Memory"))?;
    c.k("wait pod/hoarder pod/bystander --for=condition=Ready --timeout=60s")?;
    let soft = "evictionSoft: {memory.available: 99.9%}\nevictionSoftGracePeriod: {memory.available: 5s}\n";
    under(c, "failSwapOn:", &format!("{soft}failSwapOn:"), || {
        let first = eventually(PATIENCE, || {
            let events = "get events --field-selector=reason=Evicted --sort-by=.metadata.resourceVersion";
            let evicted = c.k(&format!("{events} -o=jsonpath={{..involvedObject.name}}"))?;
            let ours = evicted.split(' ').find(|name| ["hoarder", "bystander"].contains(name));
            ours.map(str::to_owned).ok_or_else(|| anyhow::anyhow!("nobody is evicted"))
        })?;
        ensure!(first == "hoarder", "{first} went first");
        Ok(())
    })?;
    c.k("delete pod hoarder bystander")?;
    c.await_json("node node-2", r#"{.status.conditions[?(@.type=="MemoryPressure")].status}"#, "False")
}

pub fn logs_are_rotated_and_images_collected(c: &Cluster) -> anyhow::Result<()> {
    const IMAGES: &str = "get node node-2 -o=jsonpath={.status.images}";
    c.apply(
        &client("brief").replace("busybox:1.36", "coxswain/web:v2").replace("spec:\n", "spec:\n  nodeName: node-2\n"),
    )?;
    c.apply(&doing("talker", "while sleep 0.2; do seq 500; done", ""))?;
    // Its image is to stay, though no container is made of it yet.
    let waits = "  initContainers: [{name: i, image: 'busybox:1.36', command: [sleep, infinity]}]\n";
    c.apply(&(doing("later", "true", "").replace("busybox:1.36", "coxswain/web:v1") + waits))?;
    c.apply(&doing("puller", "true", "").replace("busybox:1.36", "coxswain/web:v1"))?;
    c.k("wait pod/brief pod/puller pod/talker --for=condition=Ready --timeout=60s")?;
    eventually(PATIENCE, || contains(&c.k(IMAGES)?, &["web:v1", "web:v2"]))?;
    let gone = c.k("get pod brief puller -o=jsonpath={.items[*].metadata.uid}")?;
    c.k("delete pod brief puller")?;
    eventually(PATIENCE, || {
        ensure!(
            !gone.split(' ').any(|uid| c.dir().join("nodes/node-2/kubelet/pods").join(uid).exists()),
            "their remains are still there"
        );
        Ok(())
    })?;
    let uid = c.k("get pod talker -o=jsonpath={.metadata.uid}")?;
    let logs = c.dir().join(format!("nodes/node-2/pod-logs/default_talker_{uid}/shell"));
    let tight = "imageGCHighThresholdPercent: 1\nimageGCLowThresholdPercent: 0\n\
                 containerLogMaxSize: 10Ki\ncontainerLogMaxFiles: 3\ncontainerLogMonitorInterval: 3s";
    under(c, "imageGCHighThresholdPercent: 100", tight, || {
        eventually(PATIENCE, || {
            let images = c.k(IMAGES)?;
            ensure!(!images.contains("web:v2"), "{images}");
            Ok(())
        })?;
        let mut packed = std::collections::BTreeSet::new();
        eventually(PATIENCE, || {
            let files = Vec::from_iter(std::fs::read_dir(&logs)?.flatten().map(|file| file.path()));
            packed.extend(files.iter().filter(|file| file.extension().is_some_and(|is| is == "gz")).cloned());
            ensure!(packed.len() > 2 && files.len() <= 3, "{files:?} after {packed:?}");
            Ok(())
        })?;
        contains(&c.k(IMAGES)?, &["busybox", "pause", "web:v1"])?;
        eventually(PATIENCE, || contains(&c.k("logs talker")?, &["499\n500\n"]))
    })?;
    c.k("delete pod talker later").map(drop)
}

pub fn a_deleted_node_comes_back_with_its_kubelet_and_another_range(c: &Cluster) -> anyhow::Result<()> {
    let run = |name: &str| {
        c.apply(&client(name).replace("spec:\n", "spec:\n  nodeName: node-2\n"))?;
        c.k(&format!("wait pod/{name} --for=condition=Ready --timeout=60s"))?;
        c.k(&format!("get pod {name} -o=jsonpath={{.status.podIP}}"))
    };
    run("before")?;
    let range = c.k("get node node-2 -o=jsonpath={.spec.podCIDR}")?;
    c.k("delete node node-2")?;
    eventually(PATIENCE, || contains(&c.log("node-2.kubelet")?, &["Node object was deleted"]))?;
    c.refused(&["get", "node", "node-2"])?;
    c.apply(&format!("apiVersion: v1\nkind: Node\nmetadata: {{name: heir}}\nspec: {{podCIDR: {range}}}\n"))?;
    c.stop("node-2.kubelet")?;
    c.xtask_up(&[])?;
    let address = run("after")?;
    eventually(PATIENCE, || {
        let both = c.k("get pod before after -o=jsonpath={..podIP}")?;
        ensure!(both.split(' ').count() == 2 && !both.contains(range.trim_end_matches("0/24")), "{both} and {range}");
        Ok(())
    })?;
    c.k("label node node-2 kubernetes.io/os-")?;
    c.await_json("node node-2", r"{.metadata.labels.kubernetes\.io/os}", "linux")?;
    c.apply(&client("neighbour").replace("spec:\n", "spec:\n  nodeName: node-1\n"))?;
    eventually(PATIENCE, || c.k(&format!("exec neighbour -- ping -c1 -W1 {address}")))?;
    c.k("delete node/heir pod/before pod/after pod/neighbour").map(drop)
}

/// By the slow relist alone, five containers in a row would take two minutes.
pub fn a_runtime_needs_nothing_but_cri(c: &Cluster) -> anyhow::Result<()> {
    let (real, only_cri) = (c.dir().join("nodes/node-2/containerd/containerd.sock"), c.dir().join("cri.sock"));
    let one = |n| format!("{{name: i{n}, image: 'busybox:1.36', command: [sleep, '0.5']}},");
    let pod = format!("{}  initContainers: [{}]\n", doing("patient", "true", ""), String::from_iter((0..5).map(one)));
    let is_old = c.k("get node node-2 -o=jsonpath={..containerRuntimeVersion}")?.contains("//1.6.");
    for offered in ["events", "nothing"] {
        let mut runtime = std::process::Command::new(super::clients::PYTHON);
        runtime.arg("-B").arg(c.root().join("tests/e2e/src/cases/only_cri.py")).args([&only_cri, &real]).arg(offered);
        let runtime = Background::start(runtime)?;
        runtime.await_text("listening")?;
        under(c, "/run/containerd/containerd.sock", &only_cri.to_string_lossy(), || {
            c.apply(&pod)?;
            c.await_json("pod patient", "{.status.phase}", "Running")?;
            let log = std::fs::read_to_string(c.dir().join("nodes/node-2/pressed.log"))?;
            ensure!(
                log.contains("subscribed to container runtime events") == (offered == "events" && !is_old),
                "{log}"
            );
            c.k("delete pod patient").map(drop)
        })?;
    }
    Ok(())
}

/// The threshold is a gigabyte below what the host has free; `fallocate` takes two at once.
pub fn what_an_ended_pod_wrote_goes_before_any_that_runs(c: &Cluster) -> anyhow::Result<()> {
    let disk = nix::sys::statvfs::statvfs(c.dir())?;
    let threshold =
        format!("imagefs.available: '{}'", (disk.blocks_available() * disk.fragment_size()).saturating_sub(1 << 30));
    under(c, "imagefs.available: 0%", &threshold, || {
        c.apply(&doing("spared", "true", ""))?;
        c.await_json("pod spared", "{.status.phase}", "Running")?;
        c.apply(&(doing("done", "fallocate -l 2G /big; exit", "") + "  restartPolicy: Never\n"))?;
        c.await_json("pod done", "{.status.phase}", "Succeeded")?;
        eventually(PATIENCE, || {
            let now = nix::sys::statvfs::statvfs(c.dir())?;
            let taken = disk.blocks_available().saturating_sub(now.blocks_available()) * now.fragment_size();
            ensure!(taken < 1 << 30, "{taken} bytes are still taken");
            Ok(())
        })
    })?;
    c.await_json("pod spared done", "{.items[*].status.phase} {..terminated.reason}", "Running Succeeded Completed")?;
    c.k("delete pod spared done").map(drop)
}

pub fn the_image_of_a_volume_is_not_asked_for_without_pause(c: &Cluster) -> anyhow::Result<()> {
    c.apply(&doing("wanting", "true", "").replace("emptyDir: {}", "image: {reference: 'nowhere:1'}"))?;
    eventually(PATIENCE, || contains(&c.k("describe pod wanting")?, &["ErrImagePull", "Back-off pulling image"]))?;
    c.await_json("pod wanting", "{..state.waiting.reason}", "ImagePullBackOff")?;
    c.k("delete pod wanting").map(drop)
}

pub fn a_driver_that_hangs_over_an_orphan_holds_up_nothing_else(c: &Cluster) -> anyhow::Result<()> {
    let driver = super::devices::plugin(c, "volumes")?;
    c.apply(super::devices::DISKS)?;
    for name in ["orphan-1", "orphan-2"] {
        c.apply(&doing(name, "true", "").replace("emptyDir: {}", "csi: {driver: disk.example.com}"))?;
    }
    c.k("wait pod/orphan-1 pod/orphan-2 --for=condition=Ready --timeout=60s")?;
    c.kill("node-2.kubelet")?;
    c.k("delete pod orphan-1 orphan-2 --force")?;
    let hang = c.dir().join("nodes/node-2/hang.NodeUnpublishVolume");
    std::fs::write(&hang, "")?;
    c.xtask_up(&[])?;
    let relists = || {
        let metrics = c.k("get --raw /api/v1/nodes/node-2/proxy/metrics")?;
        anyhow::Ok(
            metrics
                .lines()
                .find(|line| line.starts_with("kubelet_pleg_relist_duration_seconds_count"))
                .map(str::to_owned),
        )
    };
    let seen = (|| {
        eventually(2 * PATIENCE, || {
            ensure!(driver.text().matches("NodeUnpublishVolume").count() == 2, "not both volumes are being given back");
            Ok(())
        })?;
        let before = relists()?;
        eventually(PATIENCE, || {
            ensure!(relists()? != before, "the runtime is listed no more");
            Ok(())
        })
    })();
    std::fs::remove_file(hang)?;
    seen?;
    c.k("delete csidriver/disk.example.com secret/disk")?;
    driver.stop()
}

/// Mounts a file system whose server never says a word.
const SILENT: &str = "import ctypes, os, signal, sys
options = b'fd=%d,rootmode=40000,user_id=0,group_id=0' % os.open('/dev/fuse', os.O_RDWR)
print(ctypes.CDLL(None).mount(b'silent', sys.argv[1].encode(), b'fuse', 0, options), 'mounted', flush=True)
signal.pause()";

pub fn a_host_path_that_hangs_holds_up_nothing_else(c: &Cluster) -> anyhow::Result<()> {
    let share = c.dir().join("share");
    let volumes = format!(
        "hostPath: {{path: {}, type: DirectoryOrCreate}}}}, {{name: own, downwardAPI: {{items: [{{path: labels, fieldRef: {{fieldPath: metadata.labels}}}}]}}",
        share.display()
    );
    let pod = |name: &str| {
        doing(name, "true", "").replace("emptyDir: {}", &volumes).replace("/v}]", "/v}, {name: own, mountPath: /own}]")
    };
    let names = ["sharing-1", "sharing-2", "sharing-3"];
    names.iter().try_for_each(|name| c.apply(&pod(name)).map(drop))?;
    c.k(&format!("wait pod {} --for=condition=Ready --timeout=60s", names.join(" ")))?;
    let mut mount = std::process::Command::new(super::clients::PYTHON);
    mount.args(["-c", SILENT]).arg(&share);
    let server = c.background_in("node-2", mount)?;
    let follow = |word: &str| {
        c.k(&format!("label pod {} {word}=yes", names.join(" ")))?;
        let shows = |name: &&str| contains(&c.k(&format!("exec {name} -- cat /own/labels"))?, &[word]);
        eventually(PATIENCE, || names.iter().try_for_each(shows))
    };
    let seen = (|| {
        server.await_text("0 mounted")?;
        follow("first")?;
        c.kill("node-2.kubelet")?;
        c.xtask_up(&[])?;
        follow("second")?;
        c.apply(&pod("late"))?;
        eventually(PATIENCE, || contains(&c.k("describe pod late")?, &["FailedMount", "timed out accessing"]))?;
        c.k(&format!("delete pod late {}", names.join(" "))).map(drop)
    })();
    drop(server);
    c.sh_in("node-2", &format!("umount --lazy --no-canonicalize {}", share.display()))?;
    seen
}

/// A sidecar's file system, which its pod shares through an emptyDir, never answers.
pub fn a_mount_that_hangs_on_an_empty_dir_holds_up_nothing_else(c: &Cluster) -> anyhow::Result<()> {
    let mounts = "exec 3<>/dev/fuse; mount -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 silent /v";
    let more = "    securityContext: {privileged: true}
  - {name: other, image: 'busybox:1.36', command: [sh, -c, 'until [ -e /end ]; do sleep 0.2; done']}\n";
    let names = ["mounter-1", "mounter-2"];
    for name in names {
        let pod = doing(name, mounts, "sizeLimit: 1Mi").replace("/v}]", "/v, mountPropagation: Bidirectional}]");
        c.apply(&(pod + more))?;
        eventually(PATIENCE, || c.k(&format!("exec {name} -c other -- true")))?;
        eventually(PATIENCE, || c.k(&format!("exec {name} -- grep silent /proc/mounts")))?;
    }
    for name in names {
        // It may end before it has answered.
        let _ = c.k(&format!("exec {name} -c other -- touch /end"));
        c.await_json(&format!("pod {name}"), r#"{.status.containerStatuses[?(@.name=="other")].restartCount}"#, "1")?;
    }
    c.apply(&doing("filler", "head -c 3000000 /dev/zero >/v/all", "sizeLimit: 1Mi"))?;
    c.await_json("pod filler", "{.status.reason}", "Evicted")?;
    c.k("delete pod filler mounter-1 mounter-2").map(drop)
}

pub fn an_evicted_pod_frees_the_disk_without_its_driver(c: &Cluster) -> anyhow::Result<()> {
    let driver = super::devices::plugin(c, "volumes")?;
    c.apply(super::devices::DISKS)?;
    let volumes = "sizeLimit: 1Mi}}, {name: own, csi: {driver: disk.example.com";
    c.apply(&doing("hog", "true", volumes).replace("/v}]", "/v}, {name: own, mountPath: /own}]"))?;
    c.k("wait pod/hog --for=condition=Ready --timeout=60s")?;
    let own = c.dir().join("nodes/node-2/kubelet/pods").join(c.k("get pod hog -o=jsonpath={.metadata.uid}")?);
    driver.stop()?;
    c.k("exec hog -- dd if=/dev/zero of=/v/all bs=1M count=3")?;
    c.await_json("pod hog", "{.status.reason}", "Evicted")?;
    eventually(PATIENCE, || {
        ensure!(!own.join("volumes/kubernetes.io~empty-dir").exists(), "what it wrote is still there");
        Ok(())
    })?;
    let driver = super::devices::plugin(c, "volumes")?;
    c.k("delete pod/hog")?;
    c.k("delete csidriver/disk.example.com secret/disk")?;
    driver.stop()
}
