//! A deleted namespace comes back with one command, from its deleted volume or from a backup.

use anyhow::ensure;

use super::Hosts;
use crate::cluster::contains;

const HOST: &str = "cp-1";
const DEPLOY: &str = "kubectl create namespace shop
kubectl create secret generic login -n shop --from-literal=password=sesame
kubectl create -n shop -f - <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {name: db, image: 'coxswain/web:v1', envFrom: [{secretRef: {name: login}}], volumeMounts: [{name: data, mountPath: /data}]}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
END";
const IN_POD: &str = "kubectl exec -n shop db-0 -- sh -c";

pub fn two_hosts_restore_a_deleted_namespace(h: &Hosts) -> anyhow::Result<()> {
    h.sh(HOST, DEPLOY)?;
    h.awaits(HOST, &format!("{IN_POD} 'echo early >/data/rows'"))?;
    let backup = h.sh(
        HOST,
        &format!(
            "kubeadm scheduled-backups run
            {IN_POD} 'echo late >>/data/rows'
            kubectl create configmap newer -n shop
            kubectl delete namespace shop"
        ),
    )?;
    contains(&backup, &["[backup] copied", "shop/data-db-0: saved and verified"])?;
    let output = h.sh(HOST, "kubeadm restore-namespace shop --force")?;
    contains(&output, &["Using backup /var/lib/kubeadm/backups/", "configmap/newer created", "is complete"])?;
    contains(&h.awaits(HOST, &format!("{IN_POD} 'cat /data/rows; echo $password'"))?, &["early\nlate\nsesame"])?;
    let owner = h.sh(HOST, "kubectl get pvc data-db-0 -n shop -o 'jsonpath={..ownerReferences[*].uid}'")?;
    let uid = h.sh(HOST, "kubectl get statefulset db -n shop -o 'jsonpath={.metadata.uid}'")?;
    ensure!(owner == uid, "the PVC's owner is {owner:?} instead of {uid}");
    contains(&h.sh(HOST, "kubeadm restore-namespace shop")?, &["Nothing is missing"])?;
    // The volume is in use, so a copy of the namespace gets the data of its backup on the other host.
    contains(&h.sh(HOST, "kubeadm restore-namespace shop --as copy --force")?, &["backup pvc-", "is complete"])?;
    let rows = h.awaits(HOST, "kubectl exec -n copy db-0 -- cat /data/rows")?;
    ensure!(rows == "early\n", "the backup has the rows {rows:?}");
    h.sh(HOST, "kubectl delete namespace shop copy").map(drop)
}
