//! Devices, and the volumes of drivers. The second node has the plugins; this test is in the place of their controllers.

use std::process::Command;

use anyhow::ensure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::survival::task_pid;
use crate::cluster::{Background, Cluster, PATIENCE, contains, eventually};

pub const ONE_DEVICE: &str = "apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu}
spec:
  extendedResourceName: example.com/large
  selectors: [{cel: {expression: \"device.attributes['gpu.example.com'].model == 'large'\"}}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: gpus}
spec:
  driver: gpu.example.com
  nodeName: node-2
  pool: {name: node-2, generation: 1, resourceSliceCount: 1}
  devices:
  - {name: gpu-0, attributes: {model: {string: large}}}
  - {name: gpu-1, attributes: {model: {string: small}}}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: gpu}
spec: {spec: {devices: {requests: [{name: one, exactly: {deviceClassName: gpu}}]}}}
";

pub const DISKS: &str = "apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: disk.example.com}
spec: {podInfoOnMount: true, volumeLifecycleModes: [Persistent, Ephemeral], tokenRequests: [{audience: vault}]}
---
apiVersion: v1
kind: Secret
metadata: {name: disk}
stringData: {key: sesame}
";

fn disk(name: &str, mode: &str) -> String {
    let source = "driver: disk.example.com, fsType: ext4, nodeStageSecretRef: {namespace: default, name: disk}";
    let both = format!("accessModes: [ReadWriteOnce], volumeMode: {mode}");
    format!(
        "apiVersion: v1
kind: PersistentVolume
metadata: {{name: {name}}}
spec: {{capacity: {{storage: 1Gi}}, {both}, csi: {{volumeHandle: {name}, {source}}}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec: {{storageClassName: '', volumeName: {name}, {both}, resources: {{requests: {{storage: 1Gi}}}}}}
"
    )
}

/// `uses` goes into its container, `more` into its spec.
pub fn pod(name: &str, uses: &str, more: &str) -> String {
    let containers = "containers: [{name: shell, image: 'busybox:1.36', command: [sleep, infinity], USES}]";
    let containers = containers.replace("USES", uses);
    format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{terminationGracePeriodSeconds: 0, {containers}, {more}}}}}"
    )
}

pub fn plugin(c: &Cluster, kind: &str) -> anyhow::Result<Background> {
    let mut command = Command::new(super::clients::PYTHON);
    command.arg("-B").arg(c.root().join("tests/e2e/src/cases/plugins.py"));
    command.arg(c.dir().join("nodes/node-2")).arg(c.root().join("proto/plugins")).arg(kind);
    let plugin = c.background_in("node-2", command)?;
    plugin.await_text("Registered")?;
    Ok(plugin)
}

pub fn runs(c: &Cluster, pod: &str) -> anyhow::Result<()> {
    c.await_json(&format!("pod {pod}"), "{.status.phase}", "Running")
}

fn restart_kubelet(c: &Cluster) -> anyhow::Result<()> {
    c.kill("node-2.kubelet")?;
    c.xtask_up(&[]).map(drop)
}

pub fn a_device_plugin_gives_each_device_to_one_pod(c: &Cluster) -> anyhow::Result<()> {
    let amounts = "{.status.capacity.example\\.com/dongle} {.status.allocatable.example\\.com/dongle}";
    let uses = "resources: {limits: {example.com/dongle: 1}}";
    let dongles = plugin(c, "devices")?;
    c.await_json("node node-2", amounts, "3 2")?;
    c.apply(&pod("one", uses, ""))?;
    runs(c, "one")?;
    contains(&c.kubectl(&["exec", "one", "--", "sh", "-c", "head -c1 /dev/dongle >/dev/null && env"])?, &["DONGLE=b"])?;
    contains(&dongles.text(), &[r#"PreStartContainer {"devicesIds": ["b"]}"#])?;

    restart_kubelet(c)?;
    c.apply(&pod("two", uses, ""))?;
    runs(c, "two")?;
    contains(&c.k("exec two -- env")?, &["DONGLE=a"])?;
    c.apply(&pod("three", uses, "nodeName: node-2"))?;
    eventually(PATIENCE, || contains(&c.k("describe pod three")?, &["Requested: 1, Available: 0"]))?;
    c.k("delete pod one")?;
    runs(c, "three")?;
    contains(&c.k("exec three -- env")?, &["DONGLE=b"])?;
    c.await_json("pod three", "{..resourceID} {..health}", "b Healthy")?;
    drop(dongles);
    c.await_json("pod three", "{..health}", "Unknown")?;
    c.await_json("node node-2", amounts, "3 0")?;
    c.k("delete pod two three").map(drop)
}

pub fn a_device_goes_from_one_pod_to_the_next(c: &Cluster) -> anyhow::Result<()> {
    let claims = "resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]";
    let uses = "resources: {claims: [{name: gpu}]}";
    c.apply(ONE_DEVICE)?;
    c.apply(&pod("first", uses, claims))?;
    c.await_json("pod first", "{.spec.nodeName}", "node-2")?;
    c.await_json("resourceclaims", "{.items[*].status.allocation.devices.results[*].device}", "gpu-0")?;
    eventually(PATIENCE, || contains(&c.k("describe pod first")?, &["DRA driver gpu.example.com is not registered"]))?;
    let driver = plugin(c, "claims")?;
    // A kubelet that started 30 s ago may just have deleted the slice. A real driver publishes it again too.
    c.apply(ONE_DEVICE)?;
    runs(c, "first")?;
    has_the_device(c, "first")?;
    c.apply(&pod("second", uses, claims))?;
    eventually(PATIENCE, || contains(&c.k("get pod second -o=yaml")?, &["2 cannot allocate all claims"]))?;

    c.k("delete pod first")?;
    driver.await_text("NodeUnprepareResources")?;
    c.await_json("pod second", "{.spec.nodeName}", "node-2")?;
    c.await_json("resourceclaims", "{.items[*].status.reservedFor[*].name}", "second")?;

    let taint = r#"[{"op":"add","path":"/spec/devices/0/taints","value":[{"key":"hot","effect":"NoExecute"}]}]"#;
    c.k(&format!("patch resourceslice gpus --type=json -p {taint}"))?;
    c.await_json("pods --field-selector=metadata.name=second", "{.items[*].metadata.name}", "")?;
    c.await_json("resourceclaims", "{.items[*].metadata.name}", "")?;
    c.k("delete resourceslice/gpus deviceclass/gpu --ignore-not-found")?;
    driver.stop()
}

fn has_the_device(c: &Cluster, pod: &str) -> anyhow::Result<()> {
    // Before 1.7 containerd does not know CDI.
    if c.k("get node node-2 -o=jsonpath={.status.nodeInfo.containerRuntimeVersion}")?.contains("://1.6") {
        println!("SKIPPED: the check of CDI devices, because node-2 runs containerd 1.6");
        return Ok(());
    }
    contains(&c.k(&format!("exec {pod} -- env"))?, &["GPU=gpu-0"])
}

pub fn a_class_serves_an_extended_resource(c: &Cluster) -> anyhow::Result<()> {
    let (driver, used) = (plugin(c, "claims")?, "{.status.used.*}");
    c.k("create quota gpus --hard=requests.example.com/large=1")?;
    c.await_json("quota gpus", used, "0")?;
    c.apply(&pod("counting", "resources: {limits: {example.com/large: 1}}", ""))?;
    eventually(PATIENCE, || contains(&c.k("get pod counting -o=yaml")?, &["Insufficient example.com/large"]))?;
    c.apply(ONE_DEVICE)?;
    runs(c, "counting")?;
    has_the_device(c, "counting")?;
    c.await_json("resourceclaims", "{.items[*].spec.devices.requests[*].name}", "container-0-request-0")?;

    c.k("delete pod counting")?;
    driver.await_text("NodeUnprepareResources")?;
    c.await_json("resourceclaims", "{.items[*].metadata.name}", "")?;
    c.await_json("quota gpus", used, "0")?;
    let two = "{apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: two},
        spec: {devices: {requests: [{name: r, exactly: {deviceClassName: gpu, count: 2}}]}}}";
    let refused = c.apply(&format!("---\n{two}")).err().map(|error| format!("{error:#}")).unwrap_or_default();
    contains(&refused, &["exceeded quota: gpus, requested: requests.example.com/large=2"])?;
    c.k("delete quota/gpus resourceslice/gpus deviceclass/gpu")?;
    driver.stop()
}

pub fn set_status(c: &Cluster, of: &str, status: &str) -> anyhow::Result<()> {
    c.k(&format!("patch {of} --subresource=status --type=merge -p {{\"status\":{status}}}")).map(drop)
}

/// As the driver's controller would.
pub fn attach(c: &Cluster) -> anyhow::Result<()> {
    c.await_json("volumeattachments", "{.items[*].spec.nodeName}", "node-2")?;
    ensure!(c.k("get node node-2 -o=jsonpath={.status.volumesAttached}")?.is_empty(), "before it is attached");
    set_status(c, c.k("get volumeattachments -o=name")?.trim(), r#"{"attached":true,"attachmentMetadata":{"lun":"4"}}"#)
}

pub fn is_detached(c: &Cluster) -> anyhow::Result<()> {
    c.await_json("volumeattachments", "{.items[*].metadata.name}", "")?;
    ensure!(!c.k("get node node-2 -o=yaml")?.contains("kubernetes.io/csi/"), "detached while the node listed it");
    Ok(())
}

pub fn a_volume_is_attached_for_as_long_as_it_is_used(c: &Cluster) -> anyhow::Result<()> {
    let driver = plugin(c, "volumes")?;
    c.await_json("csinode node-2", "{.spec.drivers[0].nodeID} {.spec.drivers[0].allocatable.count}", "machine-2 5")?;
    c.apply(DISKS)?;
    c.apply(&disk("d1", "Filesystem"))?;
    let more = "nodeSelector: {disk.example.com/rack: r7}, securityContext: {runAsUser: 7, fsGroup: 8}, \
                volumes: [{name: v, persistentVolumeClaim: {claimName: d1}}]";
    c.apply(&pod("writer", "volumeMounts: [{name: v, mountPath: /v}]", more))?;
    attach(c)?;
    runs(c, "writer")?;
    let published = c.sh_in("node-2", "cat /var/lib/kubelet/pods/*/volumes/kubernetes.io~csi/d1/vol_data.json")?;
    contains(&published, &[r#""specVolID":"d1""#, r#""driverName":"disk.example.com""#, r#""Persistent""#])?;
    c.k("exec writer -- mkdir /v/part /v/part/written")?;
    contains(&driver.text(), &[r#""lun": "4""#, r#""key": "sesame""#, r#"pod.name": "writer""#, r#"{\"vault\":{"#])?;
    c.apply(&pod("reader", "volumeMounts: [{name: v, mountPath: /v, subPath: part}]", more))?;
    runs(c, "reader")?;
    contains(&c.k("exec reader -- ls /v")?, &["written"])?;
    let full = r#"kubelet_volume_stats_used_bytes{namespace="default",persistentvolumeclaim="d1"} 300"#;
    contains(&c.k("get --raw /api/v1/nodes/node-2/proxy/metrics")?, &[full, "kubelet_running_pods "])?;
    grows(c, &driver)?;

    restart_kubelet(c)?;
    c.k("delete pod writer")?;
    driver.await_text("NodeUnpublishVolume")?;
    ensure!(!driver.text().contains("NodeUnstageVolume"), "unstaged under a pod");
    driver.stop()?;
    c.await_json("csinode node-2", "{.spec.drivers[*].name}", "")?;
    c.k("delete pod reader --grace-period=1 --wait=false")?;
    c.await_json("pod reader", "{.status.phase}", "Failed")?;
    ensure!(c.k("get node node-2 -o=jsonpath={.status.volumesInUse}")?.contains("^d1"), "given up while it is mounted");
    let driver = plugin(c, "volumes")?;
    driver.await_text("NodeUnstageVolume")?;
    is_detached(c)?;
    ensure!(c.dir().join("nodes/node-2/disks/d1/part/written").exists(), "the data have gone with the pods");
    other_kinds(c)?;
    c.k("delete pvc/d1 pv/d1 pvc/d2 pv/d2 csidriver/disk.example.com secret/disk")?;
    driver.stop()
}

fn grows(c: &Cluster, driver: &Background) -> anyhow::Result<()> {
    c.k(r#"patch pv d1 -p {"spec":{"capacity":{"storage":"2Gi"}}}"#)?;
    set_status(c, "pvc d1", r#"{"allocatedResourceStatuses":{"storage":"NodeResizePending"}}"#)?;
    // The driver takes its time over that, and a container that ends meanwhile does not wait for it.
    let hang = c.dir().join("nodes/node-2/hang.NodeExpandVolume");
    std::fs::write(&hang, "")?;
    c.k("annotate pod writer look=now")?;
    driver.await_text("NodeExpandVolume")?;
    let id = c.k("get pod writer -o=jsonpath={..containerID}")?;
    kill(Pid::from_raw(task_pid(c, "node-2", id.trim_start_matches("containerd://"))?), Signal::SIGKILL)?;
    c.await_json("pod writer", "{..restartCount} {..ready}", "1 true")?;
    std::fs::remove_file(hang)?;
    c.await_json("pvc d1", "{.status.capacity.storage}{.status.allocatedResourceStatuses}", "2Gi")
}

/// A block device, and a volume that lives with its pod.
fn other_kinds(c: &Cluster) -> anyhow::Result<()> {
    c.apply(&disk("d2", "Block"))?;
    let uses = "volumeDevices: [{name: raw, devicePath: /dev/raw}], volumeMounts: [{name: own, mountPath: /own}]";
    let volumes = "[{name: raw, persistentVolumeClaim: {claimName: d2}}, {name: own, csi: {driver: disk.example.com}}]";
    c.apply(&pod("both", uses, &format!("nodeName: node-2, volumes: {volumes}")))?;
    attach(c)?;
    runs(c, "both")?;
    c.kubectl(&["exec", "both", "--", "sh", "-c", "test -b /dev/raw && touch /own/file"])?;
    c.k("delete pod both")?;
    is_detached(c)
}

/// The kernel stays the same, as at a soft reboot.
pub fn volumes_and_devices_come_back_after_a_reboot(c: &Cluster) -> anyhow::Result<()> {
    let drivers = (plugin(c, "volumes")?, plugin(c, "claims")?);
    let local = c.dir().join("local");
    std::fs::create_dir(&local)?;
    let affinity =
        "{required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}";
    let near = disk("near", "Filesystem");
    let (before, after) =
        (near.split("csi: ").next().unwrap_or_default(), near.split("---").last().unwrap_or_default());
    c.apply(&format!("{before}local: {{path: {}}}, nodeAffinity: {affinity}}}\n---{after}", local.display()))?;
    c.apply(&[DISKS, ONE_DEVICE, &disk("far", "Filesystem")].join("---\n"))?;
    let uses = "volumeMounts: [{name: far, mountPath: /far, mountPropagation: HostToContainer}, {name: near, mountPath: /near}], resources: {claims: [{name: g}]}";
    let more = "resourceClaims: [{name: g, resourceClaimTemplateName: gpu}], volumes: [\
                {name: far, persistentVolumeClaim: {claimName: far}}, {name: near, persistentVolumeClaim: {claimName: near}}]";
    c.apply(&pod("keeper", uses, more))?;
    attach(c)?;
    runs(c, "keeper")?;
    c.k("exec keeper -- touch /far/kept /near/kept")?;
    let has_all = |restarts: u32| {
        c.await_json("pod keeper", "{..restartCount} {..ready}", &format!("{restarts} true"))?;
        c.k("exec keeper -- ls /far/kept /near/kept")
    };
    drop(drivers);
    c.down()?;
    c.xtask_up(&[])?;
    let drivers = (plugin(c, "volumes")?, plugin(c, "claims")?);
    has_all(1)?;
    drivers.1.await_text("NodePrepareResources")?;
    // Nor does a new container find an empty directory where the volume's was.
    std::fs::rename(&local, local.with_extension("moved"))?;
    let id = c.k("get pod keeper -o=jsonpath={.status.containerStatuses[0].containerID}")?;
    kill(Pid::from_raw(task_pid(c, "node-2", id.trim_start_matches("containerd://"))?), Signal::SIGKILL)?;
    has_all(2)?;
    // Nor where a mount was: it waits for the driver.
    std::fs::rename(local.with_extension("moved"), &local)?;
    drivers.0.stop()?;
    let uid = c.k("get pod keeper -o=jsonpath={.metadata.uid}")?;
    for volume in ["csi/far/mount", "local-volume/near"] {
        c.sh_in("node-2", &format!("umount /var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~{volume}"))?;
    }
    c.k("set image pod/keeper shell=docker.io/library/busybox:1.36")?;
    c.await_json("pod keeper", "{..restartCount} {..ready}", "2 false")?;
    eventually(PATIENCE, || contains(&c.k("describe pod keeper")?, &["FailedMount"]))?;
    let drivers = (plugin(c, "volumes")?, drivers.1);
    has_all(3)?;
    c.k("delete pod keeper")?;
    is_detached(c)?;
    ensure!(local.join("kept").exists(), "the data have gone with the pod");
    c.k("delete pvc/near pv/near pvc/far pv/far csidriver/disk.example.com secret/disk deviceclass/gpu resourceslice/gpus resourceclaimtemplate/gpu")?;
    drivers.0.stop().and(drivers.1.stop())
}

pub fn a_pod_follows_its_driver_and_outlives_its_runtime_class(c: &Cluster) -> anyhow::Result<()> {
    let driver = plugin(c, "volumes")?;
    let class = "{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: brief}, handler: runc}";
    c.apply(&class.replace("runc", "typo"))?;
    c.apply(&disk("early", "Filesystem"))?;
    let uses = "volumeMounts: [{name: v, mountPath: /v, readOnly: true, recursiveReadOnly: IfPossible}]";
    let more =
        "nodeName: node-2, runtimeClassName: brief, volumes: [{name: v, persistentVolumeClaim: {claimName: early}}]";
    eventually(PATIENCE, || c.apply(&pod("early", uses, more)))?;
    c.await_json("node node-2", "{.status.volumesInUse[*]}", "kubernetes.io/csi/disk.example.com^early")?;
    c.apply(&DISKS.replace("podInfoOnMount: true", "attachRequired: false"))?;
    eventually(PATIENCE, || contains(&c.k("describe pod early")?, &["FailedCreatePodSandBox", "typo"]))?;
    c.k("delete runtimeclass brief")?;
    c.apply(class)?;
    runs(c, "early")?;
    let is_possible = c.k("get node node-2 -o=jsonpath={..recursiveReadOnlyMounts}")?.contains("true");
    let mode = if is_possible { "Enabled" } else { "Disabled" };
    c.await_json("pod early", "{.status.containerStatuses[0].volumeMounts[0].recursiveReadOnly}", mode)?;
    c.k(r#"patch csidriver disk.example.com -p {"spec":{"requiresRepublish":true}}"#)?;
    c.k("annotate pod early look=now")?;
    eventually(PATIENCE, || {
        ensure!(driver.text().matches("NodePublishVolume").count() > 1, "it was not published again");
        Ok(())
    })?;
    c.k("delete runtimeclass brief")?;
    let id = c.k("get pod early -o=jsonpath={..containerID}")?;
    kill(Pid::from_raw(task_pid(c, "node-2", id.trim_start_matches("containerd://"))?), Signal::SIGKILL)?;
    c.await_json("pod early", "{..restartCount} {..ready}", "1 true")?;
    c.k("delete pod early")?;
    eventually(PATIENCE, || {
        let left = c.k("get volumeattachments -o=jsonpath={.items[*].metadata.name}")?;
        ensure!(left.is_empty(), "{left} is still there");
        Ok(())
    })?;
    c.k("delete pvc/early pv/early csidriver/disk.example.com secret/disk")?;
    driver.stop()
}
