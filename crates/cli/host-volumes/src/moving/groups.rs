//! Finds the PVCs that must be on one node, because a pod uses them together or will do so.

use std::collections::BTreeSet;

use api::meta;
use host_setup::rest::{Api, each};
use serde_json::Value;

use super::pods;
use crate::objects;

/// The API path and resource of each kind of object that has a pod, and the pod's place in it.
const WORKLOAD_KINDS: [(&str, &str, &str); 4] = [
    ("api/v1", "pods", ""),
    ("apis/apps/v1", "deployments", "/spec/template"),
    ("apis/apps/v1", "statefulsets", "/spec/template"),
    ("apis/batch/v1", "cronjobs", "/spec/jobTemplate/spec/template"),
];

/// Returns a PVC and those that pods use together with it, directly or through others. Stopped workloads count too.
pub fn pvcs_sharing_pods(api: &Api, key: &str) -> anyhow::Result<BTreeSet<String>> {
    let (namespace, mut sets) = (key.split('/').next().unwrap_or_default(), Vec::new());
    let claims = api.list_paged(&format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims"));
    let existing = claims.map(|claim| Ok(meta::name(&claim?).to_owned())).collect::<anyhow::Result<Vec<_>>>()?;
    for (prefix, resource, place) in WORKLOAD_KINDS {
        for object in api.list_paged(&format!("/{prefix}/namespaces/{namespace}/{resource}")) {
            let object = object?;
            if !pods::is_finished(&object) {
                sets.extend(pvc_names_per_pod(&object, place, &existing).into_iter().filter(|set| set.len() > 1));
            }
        }
    }
    let mut group = BTreeSet::from([key.to_owned()]);
    let key = |name: &String| format!("{namespace}/{name}");
    while let Some(index) = sets.iter().position(|set| set.iter().any(|name| group.contains(&key(name)))) {
        group.extend(sets.swap_remove(index).iter().map(key));
    }
    Ok(group)
}

/// Returns the PVC names of each pod of an object. A StatefulSet has a pod for every ordinal among the `existing` PVCs.
fn pvc_names_per_pod(object: &Value, place: &str, existing: &[String]) -> Vec<Vec<String>> {
    let named = Vec::from_iter(object.pointer(place).into_iter().flat_map(objects::claim_names).map(str::to_owned));
    let templates = each(&object["spec"]["volumeClaimTemplates"]);
    let prefixes = Vec::from_iter(templates.map(|it| format!("{}-{}-", meta::name(it), meta::name(object))));
    let ordinal = |name: &String| prefixes.iter().find_map(|it| name.strip_prefix(it)?.parse::<u32>().ok());
    let of_replica = |n: u32| prefixes.iter().map(|it| format!("{it}{n}")).chain(named.clone()).collect();
    let replicas = BTreeSet::from_iter(existing.iter().filter_map(ordinal)).into_iter().map(of_replica);
    replicas.chain([named.clone()]).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_pvcs_of_a_stopped_replica_belong_together() {
        let templates = ["data", "wal"].map(|name| json!({"metadata": {"name": name}}));
        let pod = json!({"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "shared"}}, {"emptyDir": {}}]}});
        let set = json!({"metadata": {"name": "db"},
            "spec": {"replicas": 0, "volumeClaimTemplates": templates, "template": pod}});
        let existing = ["data-db-3", "wal-db-3", "data-db-backup-0"].map(str::to_owned);
        let expected = [&["data-db-3", "wal-db-3", "shared"][..], &["shared"]];
        assert_eq!(pvc_names_per_pod(&set, "/spec/template", &existing), expected);
        assert_eq!(pvc_names_per_pod(&pod, "", &existing), [["shared"]]);
    }
}
