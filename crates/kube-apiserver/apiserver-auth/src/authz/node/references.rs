//! Finds the objects that pods and volumes refer to.

use apiserver_model::object::{items, text};
use apiserver_storage::cache::Entry;
use serde_json::Value;
use skim::{Fields, Skim};

pub const MIRROR: &str = "kubernetes.io/config.mirror";
pub const PVCS: &str = "persistentvolumeclaims";
const RESOURCES: [(&str, char); 5] =
    [("serviceaccounts", 'a'), ("secrets", 's'), ("configmaps", 'c'), (PVCS, 'v'), ("resourceclaims", 'r')];

const CONTAINER: Fields =
    Fields::Only(&[("env", Fields::Only(&[("valueFrom", Fields::All)])), ("envFrom", Fields::All)]);
/// The node of a pod, and all fields that [`References::of`] reads.
const POD_FIELDS: Fields = Fields::Only(&[
    ("metadata", Fields::Only(&[("name", Fields::All), ("annotations", Fields::Only(&[(MIRROR, Fields::All)]))])),
    (
        "spec",
        Fields::Only(&[
            ("nodeName", Fields::All),
            ("serviceAccountName", Fields::All),
            ("imagePullSecrets", Fields::All),
            ("containers", CONTAINER),
            ("initContainers", CONTAINER),
            ("ephemeralContainers", CONTAINER),
            ("volumes", Fields::All),
            ("resourceClaims", Fields::All),
        ]),
    ),
    ("status", Fields::Only(&[("resourceClaimStatuses", Fields::All), ("extendedResourceClaimStatus", Fields::All)])),
]);

/// Decodes only the [`POD_FIELDS`] fields of a pod. After a restart, every pod in the cluster is read.
pub fn decode(pod: &Entry) -> Value {
    let mut json = Vec::new();
    let pruned = skim::prune(&mut Skim::new(&pod.body), POD_FIELDS, &mut json).ok();
    pruned.and_then(|()| serde_json::from_slice(&json).ok()).unwrap_or_else(|| pod.value())
}

/// The objects in a pod's namespace that it refers to. Each is a resource's letter and a name, separated by slashes.
pub struct References(Box<str>);

impl References {
    /// A mirror pod has no references, because a kubelet can create one.
    pub fn of(pod: &Value) -> Self {
        let mut all = Vec::new();
        if pod["metadata"]["annotations"][MIRROR].is_null() {
            // No object has a slash in its name.
            visit(pod, |resource, name| {
                let name = name.as_str().filter(|name| !name.is_empty() && !name.contains('/'));
                all.extend(resource_letter(resource).zip(name).map(|(letter, name)| format!("{letter}{name}")));
            });
        }
        all.sort_unstable();
        all.dedup();
        Self(all.join("/").into())
    }

    pub fn names(&self, resource: &str) -> impl Iterator<Item = &str> {
        let letter = resource_letter(resource);
        self.0.split('/').filter_map(move |reference| reference.strip_prefix(letter?))
    }
}

fn resource_letter(resource: &str) -> Option<char> {
    RESOURCES.into_iter().find(|(name, _)| *name == resource).map(|(_, letter)| letter)
}

/// Calls `add` with the resource and the value of every field that can name an object. [`POD_FIELDS`] must list each.
fn visit(pod: &Value, mut add: impl FnMut(&str, &Value)) {
    let (spec, status) = (&pod["spec"], &pod["status"]);
    add("serviceaccounts", &spec["serviceAccountName"]);
    items(&spec["imagePullSecrets"]).for_each(|secret| add("secrets", &secret["name"]));
    for container in ["containers", "initContainers", "ephemeralContainers"].into_iter().flat_map(|it| items(&spec[it]))
    {
        for source in items(&container["envFrom"]) {
            add("secrets", &source["secretRef"]["name"]);
            add("configmaps", &source["configMapRef"]["name"]);
        }
        for variable in items(&container["env"]) {
            add("secrets", &variable["valueFrom"]["secretKeyRef"]["name"]);
            add("configmaps", &variable["valueFrom"]["configMapKeyRef"]["name"]);
        }
    }
    for volume in items(&spec["volumes"]) {
        add("configmaps", &volume["configMap"]["name"]);
        add(PVCS, &volume["persistentVolumeClaim"]["claimName"]);
        if !volume["ephemeral"].is_null() {
            add(PVCS, &format!("{}-{}", text(&pod["metadata"]["name"]), text(&volume["name"])).into());
        }
        for source in items(&volume["projected"]["sources"]) {
            add("secrets", &source["secret"]["name"]);
            add("configmaps", &source["configMap"]["name"]);
        }
        volume_secrets(volume, "").filter(|(namespace, _)| namespace.is_empty()).for_each(|(_, it)| add("secrets", it));
    }
    let claims = items(&spec["resourceClaims"]).chain(items(&status["resourceClaimStatuses"]));
    for claim in claims.chain([&status["extendedResourceClaimStatus"]]) {
        add("resourceclaims", &claim["resourceClaimName"]);
    }
}

/// Returns the namespaces and names of the Secrets in a pod's volume or a PV's spec. Unset names are null.
pub fn volume_secrets<'a>(volume: &'a Value, default_namespace: &'a str) -> impl Iterator<Item = (&'a str, &'a Value)> {
    // Nodes must not read the Secrets of a CSI controller.
    const FIELDS: [&str; 4] = ["secretRef", "nodePublishSecretRef", "nodeStageSecretRef", "nodeExpandSecretRef"];
    volume.as_object().into_iter().flatten().flat_map(move |(_, source)| {
        let references = FIELDS.map(|field| {
            let namespace = source[field]["namespace"].as_str().filter(|namespace| !namespace.is_empty());
            (namespace.unwrap_or(default_namespace), &source[field]["name"])
        });
        let namespace = source["secretNamespace"].as_str().unwrap_or(default_namespace);
        references.into_iter().chain([(namespace, &source["secretName"])])
    })
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use apiserver_model::object::{self, EventType};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_partly_decoded_pod_has_all_references() {
        let container = |name: &str| {
            let source = json!({"secretKeyRef": {"name": name}});
            json!([{"env": [{"value": "v"}, {"valueFrom": source}], "envFrom": [{"configMapRef": {"name": name}}]}])
        };
        let claim = |name: &str| json!({"resourceClaimName": name});
        let pod = json!({
            "metadata": {"name": "p", "annotations": {"a": "b"}},
            "spec": {
                "serviceAccountName": "1", "imagePullSecrets": [{"name": "2"}], "containers": container("3"),
                "initContainers": container("4"), "ephemeralContainers": container("5"), "resourceClaims": [claim("6")],
                "volumes": [{"name": "7", "ephemeral": {}}],
            },
            "status": {"resourceClaimStatuses": [claim("8")], "extendedResourceClaimStatus": claim("9")},
        });
        let kind = Catalog::builtin().find("", "v1", "pods").expect("built in").clone();
        let (entry, _) = Entry::decode(&kind, EventType::Added, "a/p", &object::encode(&pod), 1).expect("JSON");
        assert_eq!(&*References::of(&decode(&entry)).0, "a1/c3/c4/c5/r6/r8/r9/s2/s3/s4/s5/vp-7");
    }
}
