//! Volumes that outlive their pods.

use anyhow::{Context as _, ensure};

use crate::cluster::{Cluster, PATIENCE, contains, eventually};

const LEDGER: &str = "apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ledger
spec:
  serviceName: ledger
  replicas: 2
  selector:
    matchLabels:
      app: ledger
  template:
    metadata:
      labels:
        app: ledger
    spec:
      terminationGracePeriodSeconds: 0
      securityContext:
        runAsUser: 1000
        fsGroup: 2000
      containers:
      - name: shell
        image: busybox:1.36
        command: [sleep, infinity]
        volumeMounts:
        - name: data
          mountPath: /data
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests:
          storage: 1Mi
";

pub fn a_stateful_set_keeps_its_data(c: &Cluster) -> anyhow::Result<()> {
    c.apply(LEDGER)?;
    c.k("rollout status statefulset ledger --timeout=60s")?;
    contains(&c.k("get pvc")?, &["data-ledger-0", "data-ledger-1", "Bound", "local"])?;
    c.kubectl(&["exec", "ledger-0", "--", "sh", "-c", "echo kept > /data/x"])?;
    let node = c.k("get pod ledger-0 -o=jsonpath={.spec.nodeName}")?;
    c.k("delete pod ledger-0")?;
    c.k("rollout status statefulset ledger --timeout=60s")?;
    ensure!(c.kubectl(&["exec", "ledger-0", "--", "cat", "/data/x"])? == "kept\n");
    ensure!(c.k("get pod ledger-0 -o=jsonpath={.spec.nodeName}")? == node, "a pod follows its volume");

    c.k("patch pvc data-ledger-0 -p {\"spec\":{\"resources\":{\"requests\":{\"storage\":\"2Mi\"}}}}")?;
    c.await_json("pvc data-ledger-0", "{.status.capacity.storage}", "2Mi")?;

    c.apply(&LEDGER.replace("1Mi", "3Mi"))?;
    c.await_json("pvc -l app=ledger", "{.items[*].status.capacity.storage}", "3Mi 3Mi")?;

    // A claim stays as long as it is used, and its volume goes with it.
    c.k("delete pvc data-ledger-0 --wait=false")?;
    contains(&c.k("get pvc data-ledger-0")?, &["Terminating"])?;
    let volume = c.k("get pvc data-ledger-0 -o=jsonpath={.spec.volumeName}")?;
    let data = c.dir().join("volumes").join(&volume);
    ensure!(data.join("x").exists(), "{}", data.display());
    c.k("delete statefulset ledger")?;
    c.k("wait --for=delete pvc/data-ledger-0 --timeout=60s")?;
    c.kubectl(&["wait", "--for=delete", &format!("pv/{volume}"), "--timeout=60s"])?;
    c.k("delete pvc data-ledger-1")?;
    eventually(PATIENCE, || {
        ensure!(!data.exists(), "{} is still there", data.display());
        Ok(())
    })
    .context("the data of a volume that is no more")?;
    let kept = c.dir().join("volumes/.deleted").join(&volume).join("data/x");
    ensure!(kept.exists(), "{} was not kept", kept.display());
    Ok(())
}

/// The second node may have a runtime that mounts images itself.
pub fn an_image_is_a_volume(c: &Cluster) -> anyhow::Result<()> {
    for node in ["node-1", "node-2"] {
        c.apply(&format!(
            "apiVersion: v1
kind: Pod
metadata: {{name: reader}}
spec:
  nodeName: {node}
  terminationGracePeriodSeconds: 0
  volumes: [{{name: files, image: {{reference: 'coxswain/web:v1', pullPolicy: IfNotPresent}}}}]
  containers:
  - name: shell
    image: busybox:1.36
    command: [sleep, infinity]
    volumeMounts: [{{name: files, mountPath: /files}}, {{name: files, mountPath: /programs, subPath: bin}}]
"
        ))?;
        c.k("wait pod/reader --for=condition=Ready --timeout=60s")?;
        let script = "exec 2>&1; touch /files/new; cmp /files/bin/busybox /programs/busybox && echo alike";
        contains(&c.kubectl(&["exec", "reader", "--", "sh", "-c", script])?, &["Read-only file system", "alike"])?;
        let mounts = c.sh_in(node, "cat /proc/self/mountinfo")?;
        ensure!(!mounts.lines().any(|line| line.contains("~image/files ") && line.contains("noexec")), "nothing runs");
        let dir = c
            .dir()
            .join("nodes")
            .join(node)
            .join("kubelet/pods")
            .join(c.k("get pod reader -o=jsonpath={.metadata.uid}")?);
        c.k("delete pod reader --now")?;
        eventually(PATIENCE, || (!dir.exists()).then_some(()).context("its directory is still there"))?;
    }
    Ok(())
}

pub fn a_volume_for_one_pod_is_not_shared(c: &Cluster) -> anyhow::Result<()> {
    c.apply(
        "apiVersion: v1
kind: PersistentVolume
metadata: {name: sole}
spec: {capacity: {storage: 1}, accessModes: [ReadWriteOncePod], hostPath: {path: /usr/share}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: sole}
spec: {storageClassName: '', volumeName: sole, accessModes: [ReadWriteOncePod], resources: {requests: {storage: 1}}}",
    )?;
    c.await_json("pvc sole", "{.status.phase}", "Bound")?;
    let more =
        "spec:\n  nodeName: node-1\n  volumes: [{name: v, persistentVolumeClaim: {claimName: sole, readOnly: true}}]\n";
    let user = |name| super::client(name).replace("spec:\n", more) + "    volumeMounts: [{name: v, mountPath: /v}]";
    c.apply(&user("holder"))?;
    c.await_json("pod holder", "{.status.phase}", "Running")?;
    c.apply(&user("heir"))?;
    eventually(PATIENCE, || contains(&c.k("describe pod heir")?, &["already in use by another pod", "Pending"]))?;
    c.k("delete pod holder")?;
    c.await_json("pod heir", "{.status.phase}", "Running")?;
    c.k("delete pod/heir pvc/sole pv/sole").map(drop)
}

pub fn a_pod_is_in_the_group_of_its_volume(c: &Cluster) -> anyhow::Result<()> {
    c.apply(
        "apiVersion: v1
kind: PersistentVolume
metadata: {name: grouped, annotations: {pv.beta.kubernetes.io/gid: '4242'}}
spec: {capacity: {storage: 1}, accessModes: [ReadOnlyMany], hostPath: {path: /usr/share}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: grouped}
spec: {storageClassName: '', volumeName: grouped, accessModes: [ReadOnlyMany], resources: {requests: {storage: 1}}}
---
apiVersion: v1
kind: Pod
metadata: {name: grouped}
spec:
  restartPolicy: Never
  containers: [{name: id, image: 'busybox:1.36', command: [cat, /proc/self/status], volumeMounts: [{name: v, mountPath: /v}]}]
  volumes: [{name: v, persistentVolumeClaim: {claimName: grouped, readOnly: true}}]",
    )?;
    c.await_json("pod grouped", "{.status.phase}", "Succeeded")?;
    let status = c.k("logs grouped")?;
    anyhow::ensure!(status.lines().any(|line| line.starts_with("Groups:") && line.contains("4242")), "{status}");
    c.k("delete pod/grouped pvc/grouped pv/grouped").map(drop)
}
