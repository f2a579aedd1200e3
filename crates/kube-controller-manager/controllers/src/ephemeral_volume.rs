//! Generic ephemeral volumes: creates a PVC for each, owned by its pod.

use std::sync::Arc;
use std::time::Duration;

use api::volumes::claim_of;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::meta::{Meta, controller_reference};
use crate::metrics::{EPHEMERAL_CLAIMS, EPHEMERAL_ERRORS};
use crate::plan::{Op, Plan, reference, warning};
use crate::pods;

/// The retry interval while a PVC of another owner has the name. Its deletion does not requeue the pod.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

pub fn plan(pod: &Pod, claim: impl Fn(&str) -> Option<Arc<PersistentVolumeClaim>>) -> Plan {
    let mut plan = Plan::default();
    if pod.deleting() {
        return plan;
    }
    for volume in pods::volumes(pod).filter(|volume| volume.ephemeral.is_some()) {
        let Some(name) = claim_of(pod, volume) else { continue };
        let failed =
            |why| warning(&reference(pod), "FailedBinding", format!("ephemeral volume {}: {why}", volume.name));
        match claim(&name) {
            None => {
                let op = Op::create(&new_claim(pod, volume, name.clone()))
                    .tolerate_exists()
                    .record_attempt(EPHEMERAL_CLAIMS.of(1), EPHEMERAL_ERRORS.of(1));
                plan.push(op.on_failure(failed(format!("create PVC {name}: {{error}}"))));
            }
            Some(found) if found.controlled_by(pod.uid()) => {}
            Some(_) => {
                let (at, pod) = (pod.namespace(), pod.name());
                plan.events
                    .push(failed(format!("PVC {at}/{name} was not created for pod {at}/{pod} (pod is not owner)")));
                plan.requeue(RETRY_INTERVAL);
            }
        }
    }
    plan
}

fn new_claim(pod: &Pod, volume: &Volume, name: String) -> PersistentVolumeClaim {
    let template = volume.ephemeral.as_ref().and_then(|source| source.volume_claim_template.clone());
    let template = template.unwrap_or_default();
    let given = template.metadata.unwrap_or_default();
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: pod.metadata.namespace.clone(),
            labels: given.labels,
            annotations: given.annotations,
            owner_references: Some(vec![controller_reference(pod)]),
            ..ObjectMeta::default()
        },
        spec: Some(template.spec),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{event_lines, line, object};

    #[test]
    fn each_ephemeral_volume_gets_a_pvc() {
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let pod: Pod =
            object(json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": {"containers": [],
            "volumes": [{"name": "v", "ephemeral": {"volumeClaimTemplate": template}}, {"name": "w"}]}}));
        let new_claim = plan(&pod, |_| None);
        assert_eq!(new_claim.ops.iter().map(line).collect::<Vec<_>>(), ["create persistentvolumeclaims/p-v"]);
        let of = |uid: &str| -> Arc<PersistentVolumeClaim> {
            let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": true});
            Arc::new(object(json!({"metadata": {"name": "p-v", "ownerReferences": [owner]}})))
        };
        assert!(plan(&pod, |_| Some(of("u"))).is_empty());
        let strange = plan(&pod, |_| Some(of("other")));
        assert_eq!(
            event_lines(&strange),
            ["FailedBinding: ephemeral volume v: PVC ns/p-v was not created for pod ns/p (pod is not owner)"]
        );
    }
}
