//! A namespace of about 900 objects, which an upgrade and a rollback must leave unchanged.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use host_setup::rest::each;
use serde_json::{Value, json};

use super::Hosts;

const HOST: &str = "cp-1";
const KUBECTL: &str = "kubectl -n inventory";
const KINDS: &str = "configmaps,secrets,widgets,services,serviceaccounts,roles,rolebindings,resourcequotas,pdb,pvc,\
    deployments,replicasets,statefulsets,daemonsets,controllerrevisions,jobs,pods";
/// No controller writes these kinds, so even their resourceVersions must stay.
const INERT: [&str; 5] = ["ConfigMap", "Secret", "Widget", "Role", "RoleBinding"];

/// Scheduling gates keep most pods pending, so that they load the control plane but need no containers.
const WORKLOADS: &str = "
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: inventory}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {kind: Widget, plural: widgets}
    versions:
    - {name: v1, served: true, storage: true,
       schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: pending}
  spec:
    replicas: 300
    selector: {matchLabels: {app: pending}}
    template:
      metadata: {labels: {app: pending}}
      spec: &gated {schedulingGates: [{name: example.com/hold}], containers: [{name: c, image: 'busybox:1.36'}]}
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: claims}
  spec:
    replicas: 5
    podManagementPolicy: Parallel
    selector: {matchLabels: {app: claims}}
    template: {metadata: {labels: {app: claims}}, spec: *gated}
    volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: '', accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: job}
  spec: {parallelism: 5, template: {spec: {<<: *gated, restartPolicy: Never}}}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: files}
  spec:
    selector: {matchLabels: {app: files}}
    template:
      metadata: {labels: {app: files}}
      spec:
        tolerations: [{operator: Exists}]
        volumes: [{name: data, emptyDir: {}}]
        containers:
        - name: c
          image: busybox:1.36
          command: [sh, -c, 'cat /proc/sys/kernel/random/uuid >>/data/starts; exec sleep infinity']
          volumeMounts: [{name: data, mountPath: /data}]
";
/// The DaemonSet adds one for each host.
const PENDING_PODS: usize = 310;

/// Objects by kind and name, and the contents of the running pods' volumes.
pub struct Inventory(BTreeMap<String, Value>);

impl Inventory {
    /// Creates the objects, waits for their pods, and records them.
    pub fn create(h: &Hosts) -> anyhow::Result<Self> {
        std::fs::write(h.shared().join("workloads.yaml"), WORKLOADS)?;
        std::fs::write(h.shared().join("data.json"), data().to_string())?;
        h.sh(
            HOST,
            &format!(
                "{KUBECTL} apply -f /mnt/shared/workloads.yaml
                kubectl wait --for=condition=Established crd/widgets.example.com
                {KUBECTL} apply --server-side -f /mnt/shared/data.json
                {KUBECTL} create role reader --verb=get --resource=pods
                {KUBECTL} create rolebinding reader --role=reader --serviceaccount=inventory:default
                {KUBECTL} create pdb pending --selector=app=pending --min-available=1
                {KUBECTL} rollout status daemonset/files --timeout=120s"
            ),
        )?;
        let pods = PENDING_PODS + h.running().len();
        h.awaits(HOST, &format!("test $({KUBECTL} get pods -o name | wc -l) = {pods}"))?;
        h.sh(HOST, &format!("{KUBECTL} create quota pods --hard=pods=1000"))?;
        Self::read(h)
    }

    /// Fails if an object was lost, changed or added.
    pub fn verify(&self, h: &Hosts) -> anyhow::Result<()> {
        let (before, after) = (&self.0, Self::read(h)?.0);
        let changed: BTreeSet<&String> =
            before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key)).collect();
        let show =
            |key: &&String| format!("{key}\n  was {}\n  is  {}\n", json!(before.get(*key)), json!(after.get(*key)));
        let examples: String = changed.iter().take(5).map(show).collect();
        ensure!(changed.is_empty(), "{} objects differ, among them:\n{examples}", changed.len());
        println!("  {} objects are unchanged", before.len() - 1);
        Ok(())
    }

    fn read(h: &Hosts) -> anyhow::Result<Self> {
        h.awaits(HOST, &format!("{KUBECTL} get {KINDS} -o json --show-managed-fields >/root/inventory.json"))?;
        let list: Value = serde_json::from_str(&h.sh(HOST, "cat /root/inventory.json")?)?;
        let entry = |object: &Value| (format!("{} {}", object["kind"], object["metadata"]["name"]), stable(object));
        let files = format!(
            "for pod in $({KUBECTL} get pods -l app=files -o name); do {KUBECTL} exec $pod -- cat /data/starts; done"
        );
        let volumes = ("volumes".to_owned(), h.awaits(HOST, &files)?.into());
        Ok(Self(each(&list["items"]).map(entry).chain([volumes]).collect()))
    }
}

/// Returns the object without the parts that change with its status.
fn stable(object: &Value) -> Value {
    let mut object = object.clone();
    if !INERT.iter().any(|kind| object["kind"] == *kind) {
        object["status"].take();
        object["metadata"]["resourceVersion"].take();
        if let Some(managers) = object["metadata"]["managedFields"].as_array_mut() {
            managers.retain(|manager| manager["subresource"] != "status");
        }
    }
    object
}

fn data() -> Value {
    let text = |index: usize| {
        format!("{index}: \"naïve\" <日本語> \\ \u{1}\r\n").repeat(if index == 0 { 10_000 } else { index })
    };
    let config_maps = (0..200)
        .map(|index| json!({"kind": "ConfigMap", "data": {"text": text(index)}, "binaryData": {"bytes": "AP/+gA=="}}));
    let secrets = (0..200).map(|index| json!({"kind": "Secret", "stringData": {"text": text(index)}}));
    let services = (0..50)
        .map(|_| json!({"kind": "Service", "spec": {"type": "NodePort", "selector": {"app": "files"}, "ports": [{"port": 80}]}}));
    let widgets =
        (0..100).map(|index| json!({"kind": "Widget", "spec": {"numbers": [i64::MAX - index, 0.25], "empty": {}}}));
    let named = |(index, mut object): (usize, Value)| {
        object["apiVersion"] = if object["kind"] == "Widget" { "example.com/v1" } else { "v1" }.into();
        object["metadata"] = json!({"name": format!("item-{index}")});
        object
    };
    let items: Value = config_maps.chain(secrets).chain(services).chain(widgets).enumerate().map(named).collect();
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}
