//! The kubelet's handling of CSI errors and of local block devices.

use anyhow::ensure;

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
    for script in ["test -d /v/lost+found && echo kept >/v/file", "grep kept /v/file"] {
        mount(c, "device", script)?;
        c.await_json("pod device", "{.status.phase}", "Succeeded")?;
        c.k("delete pod device")?;
    }
    c.k("delete pvc/device pv/device").map(drop)
}
