//! In-tree EBS volumes, with the test driver registered as the EBS driver. The test acts as the CSI sidecars.

use super::devices::{attach, is_detached, plugin, pod, runs, set_status};
use crate::cluster::{Background, Cluster, PATIENCE, contains, eventually};

const DRIVER: &str = "ebs.csi.aws.com";
const MOUNT: &str = "volumeMounts: [{name: v, mountPath: /v}]";

const CLAIM: &str = "apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: ebs}
provisioner: kubernetes.io/aws-ebs
allowVolumeExpansion: true
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: ebs}
spec: {storageClassName: ebs, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

const VOLUME: &str = "apiVersion: v1
kind: PersistentVolume
metadata:
  name: ebs
  annotations: {pv.kubernetes.io/provisioned-by: kubernetes.io/aws-ebs}
  finalizers: [kubernetes.io/pv-controller]
spec:
  storageClassName: ebs
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Delete
  awsElasticBlockStore: {volumeID: 'aws://r7/vol-1', fsType: ext4}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: topology.kubernetes.io/zone, operator: In, values: [r7]}]}]}
";

pub fn in_tree_volumes_use_their_csi_driver(c: &Cluster) -> anyhow::Result<()> {
    let driver = plugin(c, "ebs")?;
    eventually(PATIENCE, || {
        contains(&c.k("get csinode node-2 -o=yaml")?, &[DRIVER, "migrated-plugins: kubernetes.io/aws-ebs,"])
    })?;
    c.apply(CLAIM)?;
    c.await_json("pvc ebs", r"{.metadata.annotations.volume\.kubernetes\.io/storage-provisioner}", DRIVER)?;
    c.apply(VOLUME)?;
    c.await_json("pvc ebs", "{.status.phase}", "Bound")?;
    c.apply(&pod("ebs", MOUNT, "volumes: [{name: v, persistentVolumeClaim: {claimName: ebs}}]"))?;
    attach(c)?;
    runs(c, "ebs")?;
    c.k("exec ebs -- touch /v/written")?;
    expand(c, &driver)?;

    // The PV and these inline volumes are the same disk. Five more exceed the driver's limit.
    let disk = |name: &str, id: u8| format!("{{name: {name}, awsElasticBlockStore: {{volumeID: vol-{id}}}}}");
    let more = Vec::from_iter((2..7).map(|id| disk(&format!("v{id}"), id))).join(",");
    c.apply(&pod(
        "ebs-more",
        "env: []",
        &format!("nodeSelector: {{kubernetes.io/hostname: node-2}}, volumes: [{more}]"),
    ))?;
    c.apply(&pod("ebs-far", "env: []", &format!("nodeName: node-1, volumes: [{}]", disk("v", 1))))?;
    eventually(PATIENCE, || {
        contains(
            &c.k("describe --show-events pod ebs-more ebs-far")?,
            &["exceed max volume count", "Multi-Attach error"],
        )
    })?;
    c.k("delete pod/ebs-more pod/ebs-far pod/ebs pvc/ebs")?;
    is_detached(c)?;
    let state = r"{.status.phase} {.metadata.annotations.pv\.kubernetes\.io/migrated-to}";
    c.await_json("pv ebs", state, &format!("Released {DRIVER}"))?;
    c.k("delete pv/ebs storageclass/ebs --timeout=30s")?;

    c.apply(&pod("ebs-inline", MOUNT, &format!("nodeName: node-2, volumes: [{}]", disk("v", 1))))?;
    attach(c)?;
    c.await_json("volumeattachments", "{.items[*].spec.source.inlineVolumeSpec.csi.volumeHandle}", "vol-1")?;
    runs(c, "ebs-inline")?;
    c.k("exec ebs-inline -- ls /v/written")?;
    c.k("delete pod ebs-inline")?;
    is_detached(c)?;
    driver.stop()
}

fn expand(c: &Cluster, driver: &Background) -> anyhow::Result<()> {
    c.kubectl(&["patch", "pvc/ebs", "-p", r#"{"spec":{"resources":{"requests":{"storage":"2Gi"}}}}"#])?;
    c.await_json("pvc ebs", r"{.metadata.annotations.volume\.kubernetes\.io/storage-resizer}", DRIVER)?;
    c.kubectl(&["patch", "pv/ebs", "-p", r#"{"spec":{"capacity":{"storage":"2Gi"}}}"#])?;
    set_status(c, "pvc ebs", r#"{"allocatedResourceStatuses":{"storage":"NodeResizePending"}}"#)?;
    c.k("annotate pod ebs expand=now")?;
    driver.await_text("NodeExpandVolume")?;
    c.await_json("pvc ebs", "{.status.capacity.storage}", "2Gi")
}
