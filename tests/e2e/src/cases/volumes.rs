//! The kubelet's handling of CSI errors, SELinux labels and local block devices.

use anyhow::{Context as _, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;

use super::emulation::at_version;
use super::termination::pod;
use crate::cluster::{Cluster, PATIENCE, contains, eventually};

/// Returns a PV with the given source, and its PVC.
fn volume(name: &str, source: &str) -> String {
    format!(
        "---
apiVersion: v1
kind: PersistentVolume
metadata: {{name: {name}}}
spec: {{capacity: {{storage: 1Mi}}, accessModes: [ReadWriteOnce], {source}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec: {{storageClassName: '', volumeName: {name}, accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}
"
    )
}

/// Creates a pod that mounts the PVC of the same name at `/v`.
fn mount(c: &Cluster, name: &str, script: &str) -> anyhow::Result<()> {
    c.await_json(&format!("pvc {name}"), "{.status.phase}", "Bound")?;
    let spec = format!(
        "securityContext: {{runAsUser: 7, fsGroup: 8}}, volumes: [{{name: v, persistentVolumeClaim: {{claimName: {name}}}}}]"
    );
    c.apply(&pod(name, script, "volumeMounts: [{name: v, mountPath: /v}]", &spec)).map(drop)
}

pub fn staging_errors_do_not_block_deletion(c: &Cluster) -> anyhow::Result<()> {
    let driver = super::devices::plugin(c, "volumes")?;
    let [stage, unstage] = ["Stage", "Unstage"].map(|call| c.dir().join(format!("nodes/node-2/fail.Node{call}Volume")));
    let rules = "apiVersion: storage.k8s.io/v1\nkind: CSIDriver\nmetadata: {name: disk.example.com}\nspec: {attachRequired: false}\n";
    c.apply(&(rules.to_owned() + &volume("staged", "csi: {driver: disk.example.com, volumeHandle: staged}")))?;
    std::fs::write(&stage, "")?;
    mount(c, "staged", "true")?;
    driver.await_text("NodeStageVolume")?;
    c.k("delete pod staged --timeout=30s")?;
    ensure!(!driver.text().contains("NodeUn"), "a volume that was never staged was released: {}", driver.text());

    std::fs::rename(stage, &unstage)?;
    mount(c, "staged", "trap exit TERM; sleep 800 & wait")?;
    eventually(PATIENCE, || contains(&c.k("exec staged -- ps")?, &[" sleep 800\n"]))?;
    c.k("delete pod staged --timeout=30s")?;
    driver.await_text("NodeUnstageVolume")?;
    driver.stop()?;
    std::fs::remove_file(unstage)?;
    let driver = super::devices::plugin(c, "volumes")?;
    eventually(PATIENCE, || c.sh_in("node-2", "! grep disks/staged /proc/self/mountinfo"))?;
    driver.await_text("NodeUnstageVolume")?;
    c.k("delete pvc/staged pv/staged csidriver/disk.example.com")?;
    driver.stop()
}

pub fn a_local_device_is_formatted_only_once(c: &Cluster) -> anyhow::Result<()> {
    let image = c.dir().join("nodes/node-2/disk.img");
    std::fs::File::create(&image)?.set_len(16 << 20)?;
    let device = c.sh_in("node-2", &format!("losetup --find --show {}", image.display()))?;
    // While it is open, detaching only marks the device. It then goes away even if the case fails.
    let _open = std::fs::File::open(device.trim())?;
    c.sh_in("node-2", &format!("losetup --detach {device}"))?;
    let node = "{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-2]}]}";
    c.apply(&volume(
        "device",
        &format!("local: {{path: {}}}, nodeAffinity: {{required: {{nodeSelectorTerms: [{node}]}}}}", device.trim()),
    ))?;
    c.await_json("pvc device", "{.status.phase}", "Bound")?;
    // The device keeps its size, because growing a mounted ext4 needs CAP_SYS_RESOURCE.
    let expand = |size: &str| {
        c.k(&format!(r#"patch pv device -p {{"spec":{{"capacity":{{"storage":"{size}"}}}}}}"#))?;
        let pending = r#"{"status":{"allocatedResourceStatuses":{"storage":"NodeResizePending"}}}"#;
        c.k(&format!("patch pvc device --subresource=status -p {pending}"))
    };
    let has_size = |size| c.await_json("pvc device", "{.status.capacity.storage}{..allocatedResourceStatuses.*}", size);
    expand("2Mi")?;
    mount(c, "device", "test -d /v/lost+found && echo kept >/v/file")?;
    c.await_json("pod device", "{.status.phase}", "Succeeded")?;
    c.k("delete pod device")?;
    has_size("2Mi")?;
    mount(c, "device", "trap exit TERM; sleep 800 & wait")?;
    eventually(PATIENCE, || c.k("exec device -- grep kept /v/file"))?;
    expand("3Mi")?;
    c.k("annotate pod device expand=now")?;
    has_size("3Mi")?;
    c.k("delete pod device")?;
    c.k("delete pvc/device pv/device").map(drop)
}

/// The files from which the kubelet detects SELinux. Nothing enforces the labels.
const SELINUX_POLICY: &str = "mkdir -p /selinux /etc/selinux/test/contexts; touch /selinux/enforce
echo SELINUXTYPE=test >/etc/selinux/config; echo 'file = u:r:file_t:s0' >/etc/selinux/test/contexts/lxc_contexts";

/// Returns the mount paths that the runtime was asked to relabel in a pod's only container.
fn relabelled(c: &Cluster, pod: &str) -> anyhow::Result<String> {
    let id = c.k(&format!("get pod {pod} -o jsonpath={{.status.containerStatuses[0].containerID}}"))?;
    let info = c.sh_in("node-2", &format!("ctr -n k8s.io containers info {}", id.replace("containerd://", "")))?;
    let info: Value = serde_json::from_str(&info)?;
    let encoded =
        info["Extensions"]["io.cri-containerd.container.metadata"]["value"].as_str().context("no metadata")?;
    let metadata: Value = serde_json::from_slice(&BASE64_STANDARD.decode(encoded)?)?;
    let mounts = metadata["Metadata"]["Config"]["mounts"].as_array().context("no mounts")?;
    let chosen = mounts.iter().filter(|mount| mount["selinux_relabel"] == true);
    let mut paths = Vec::from_iter(chosen.filter_map(|mount| mount["container_path"].as_str()));
    paths.sort_unstable();
    Ok(paths.join(" "))
}

pub fn selinux_mounts_outlive_a_change_of_version(c: &Cluster) -> anyhow::Result<()> {
    let driver = super::devices::plugin(c, "volumes")?;
    c.sh_in("node-2", SELINUX_POLICY)?;
    let rules = "apiVersion: storage.k8s.io/v1\nkind: CSIDriver\nmetadata: {name: disk.example.com}
spec: {attachRequired: false, seLinuxMount: true}\n";
    let disk = |name| {
        volume(name, &format!("mountOptions: [{name}], csi: {{driver: disk.example.com, volumeHandle: {name}}}"))
    };
    c.apply(&[rules, &disk("old"), &disk("new"), &disk("opted-out")].concat())?;
    c.await_json("pvc old new opted-out", "{.items[*].status.phase}", "Bound Bound Bound")?;
    let create = |name: &str, claim: &str, context: &str| {
        let spec = format!(
            "securityContext: {{{context}}}, volumes: [{{name: v, persistentVolumeClaim: {{claimName: {claim}}}}}]"
        );
        c.apply(&pod(name, "trap exit TERM; sleep 800 & wait", "volumeMounts: [{name: v, mountPath: /v}]", &spec))
    };
    let (own, other) = ("seLinuxOptions: {level: s1}", "seLinuxOptions: {level: s2}");
    let runs = |name, claim, context| create(name, claim, context).and_then(|_| super::devices::runs(c, name));
    let conflicts = |name, claim| {
        create(name, claim, other)?;
        eventually(PATIENCE, || contains(&c.k(&format!("describe pod {name}"))?, &["conflicting SELinux labels"]))?;
        c.k(&format!("delete pod {name} --now")).map(drop)
    };
    let recursive = format!("{own}, seLinuxChangePolicy: Recursive");
    at_version(c, "1.36", || runs("old-1", "old", own))?;
    at_version(c, "1.37", || {
        runs("old-2", "old", own)?;
        runs("new-1", "new", own)?;
        runs("opted-out", "opted-out", &recursive)?;
        conflicts("other-1", "old")
    })?;
    at_version(c, "1.36", || runs("new-2", "new", own).and_then(|()| conflicts("other-2", "new")))?;
    let calls = driver.text();
    let published =
        |flags| calls.lines().filter(|call| call.starts_with("NodePublish") && call.contains(flags)).count();
    let flags = [r#"["old"]"#, r#"["new", "context=\"u:r:file_t:s1\""]"#, r#"["opted-out"]"#];
    ensure!(flags.map(published) == [2, 2, 1] && !calls.contains("NodeUn"), "{calls}");
    c.k("delete pod old-1 old-2 new-1 new-2 opted-out --now")?;
    c.k("delete pvc,pv old new opted-out")?;
    c.k("delete csidriver/disk.example.com")?;
    c.sh_in("node-2", "rm -r /selinux /etc/selinux")?;
    driver.stop()
}

pub fn selinux_labels_reach_the_driver_or_the_runtime(c: &Cluster) -> anyhow::Result<()> {
    at_version(c, "1.36", || only_read_write_once_pod_gets_a_context(c))
}

fn only_read_write_once_pod_gets_a_context(c: &Cluster) -> anyhow::Result<()> {
    let driver = super::devices::plugin(c, "volumes")?;
    c.sh_in("node-2", SELINUX_POLICY)?;
    let rules = "apiVersion: storage.k8s.io/v1\nkind: CSIDriver\nmetadata: {name: disk.example.com}
spec: {attachRequired: false, seLinuxMount: true}\n";
    let disk = |name| {
        volume(name, &format!("mountOptions: [{name}], csi: {{driver: disk.example.com, volumeHandle: {name}}}"))
    };
    c.apply(&[rules, &disk("rwo"), &disk("rwop").replace("ReadWriteOnce", "ReadWriteOncePod")].concat())?;
    c.await_json("pvc rwo rwop", "{.items[*].status.phase}", "Bound Bound")?;
    let start = |level: &str| {
        let mounts = ["rwo", "rwop", "host", "empty"].map(|name| format!("{{name: {name}, mountPath: /{name}}}"));
        let spec = format!(
            "securityContext: {{seLinuxOptions: {{level: {level}}}}}, automountServiceAccountToken: false, volumes: [
            {{name: rwo, persistentVolumeClaim: {{claimName: rwo}}}}, {{name: host, hostPath: {{path: /mnt}}}},
            {{name: rwop, persistentVolumeClaim: {{claimName: rwop}}}}, {{name: empty, emptyDir: {{}}}}]"
        );
        c.apply(&pod(
            level,
            "trap exit TERM; sleep 800 & wait",
            &format!("volumeMounts: [{}]", mounts.join(",")),
            &spec,
        ))
    };
    let is_mounted = |level: &str| {
        c.await_json(&format!("pod {level}"), "{.status.phase}", "Running")?;
        let (calls, flags) = (driver.text(), format!(r#"["rwop", "context=\"u:r:file_t:{level}\""]"#));
        let has_flags = |call: &&str| calls.lines().any(|line| line.starts_with(call) && line.contains(&flags));
        ensure!(["NodeStage", "NodePublish"].iter().all(has_flags) && !calls.contains(r#"["rwo", "#), "{calls}");
        Ok(())
    };
    let is_blocked = |message| eventually(PATIENCE, || contains(&c.k("describe pod s2")?, &[message, "Pending"]));
    start("s1")?;
    is_mounted("s1")?;
    let paths = relabelled(c, "s1")?;
    ensure!(paths == "/dev/termination-log /empty /etc/hosts", "relabelled: {paths}");

    let failure = c.dir().join("nodes/node-2/fail.NodeUnstageVolume");
    std::fs::write(&failure, "")?;
    start("s2")?;
    is_blocked("conflicting SELinux labels of volume rwop")?;
    c.k("delete pod s1 --now")?;
    is_blocked("still staged with a different SELinux context")?;
    std::fs::remove_file(failure)?;
    is_mounted("s2")?;
    let counters = [
        r#"selinux_volume_context_mismatch_errors_total{access_mode="RWOP","#,
        r#"selinux_volume_context_mismatch_warnings_total{access_mode="RWO","#,
        r#"selinux_volumes_admitted_total{access_mode="RWOP",volume_plugin="kubernetes.io/csi/disk.example.com"} 2"#,
    ];
    contains(&c.k("get --raw /api/v1/nodes/node-2/proxy/metrics")?, &counters)?;
    c.k("delete pod/s2 pvc/rwo pvc/rwop pv/rwo pv/rwop csidriver/disk.example.com --now")?;
    c.sh_in("node-2", "rm -r /selinux /etc/selinux")?;
    driver.stop()
}
