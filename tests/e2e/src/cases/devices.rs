//! Devices, and volumes that are attached: the control plane's part, with this test in the place of the drivers.

use anyhow::ensure;

use crate::cluster::{Cluster, PATIENCE, contains, eventually};

const ONE_DEVICE: &str = "apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu}
spec: {selectors: [{cel: {expression: \"device.attributes['gpu.example.com'].model == 'large'\"}}]}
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

const ONE_DISK: &str = "apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], csi: {driver: disk.example.com, volumeHandle: d1}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: disk}
spec: {storageClassName: '', volumeName: disk, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

fn pod(name: &str, more: &str) -> String {
    let containers = "containers: [{name: shell, image: 'busybox:1.36', command: [sleep, infinity]}]";
    format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{terminationGracePeriodSeconds: 0, {containers}, {more}}}}}"
    )
}

pub fn a_device_goes_from_one_pod_to_the_next(c: &Cluster) -> anyhow::Result<()> {
    let claims = "resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]";
    c.apply(ONE_DEVICE)?;
    c.apply(&pod("first", claims))?;
    c.await_json("pod first", "{.spec.nodeName}", "node-2")?;
    c.await_json("resourceclaims", "{.items[*].status.allocation.devices.results[*].device}", "gpu-0")?;
    c.apply(&pod("second", claims))?;
    eventually(PATIENCE, || contains(&c.k("get pod second -o=yaml")?, &["2 cannot allocate all claims"]))?;

    c.k("delete pod first")?;
    c.await_json("pod second", "{.spec.nodeName}", "node-2")?;
    c.await_json("resourceclaims", "{.items[*].status.reservedFor[*].name}", "second")?;

    let taint = r#"[{"op":"add","path":"/spec/devices/0/taints","value":[{"key":"hot","effect":"NoExecute"}]}]"#;
    c.k(&format!("patch resourceslice gpus --type=json -p {taint}"))?;
    c.await_json("pods --field-selector=metadata.name=second", "{.items[*].metadata.name}", "")?;
    c.await_json("resourceclaims", "{.items[*].metadata.name}", "")?;
    c.k("delete resourceslice/gpus deviceclass/gpu").map(drop)
}

pub fn a_volume_is_attached_for_as_long_as_it_is_used(c: &Cluster) -> anyhow::Result<()> {
    let (managed, name) =
        ("volumes.kubernetes.io/controller-managed-attach-detach", "kubernetes.io/csi/disk.example.com^d1");
    let status = |of: &str, status: &str| {
        c.k(&format!("patch {of} --subresource=status --type=merge -p {{\"status\":{status}}}"))
    };
    c.k(&format!("annotate node node-1 {managed}=true"))?;
    c.apply(ONE_DISK)?;
    c.apply(&pod("writer", "nodeName: node-1, volumes: [{name: v, persistentVolumeClaim: {claimName: disk}}]"))?;
    c.await_json("volumeattachments", "{.items[*].spec.nodeName}", "node-1")?;
    ensure!(c.k("get node node-1 -o=jsonpath={.status.volumesAttached}")?.is_empty(), "before it is attached");
    status(c.k("get volumeattachments -o=name")?.trim(), r#"{"attached":true}"#)?;
    c.await_json("node node-1", "{.status.volumesAttached[*].name}", name)?;

    c.k("delete pod writer")?;
    c.await_json("volumeattachments", "{.items[*].metadata.name}", "")?;
    ensure!(!c.k("get node node-1 -o=yaml")?.contains(name), "detached while the node listed it");
    c.k(&format!("annotate node node-1 {managed}-"))?;
    c.k("delete pvc/disk pv/disk").map(drop)
}
