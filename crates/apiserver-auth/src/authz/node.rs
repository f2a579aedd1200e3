//! What a kubelet may do beside what roles give it: upstream's node authorizer. It reads what the pods on its node refer to,
//! and writes its own objects; that these are its own is for the admission plugin NodeRestriction to see, which knows them.

use std::sync::Arc;

use apiserver_model::authz::Attributes;
use apiserver_storage::cache::{Cache, Caches, Entry, Selection};
use k8s_openapi::api::rbac::v1::PolicyRule;
use serde_json::Value;

use super::{bootstrap, rules};

const ROLE: &str = "system:node";
const LEASES: &str = "kube-node-lease";
const MIRROR: &str = "kubernetes.io/config.mirror";

pub struct Nodes {
    pods: Arc<Cache>,
    volumes: Arc<Cache>,
    attachments: Arc<Cache>,
    slices: Arc<Cache>,
    /// Where a pod's node is in the fields of its entries.
    node_field: usize,
    /// What all nodes may do alike.
    rules: Vec<PolicyRule>,
}

impl Nodes {
    /// `None` when the table lacks one of the kinds.
    pub fn new(caches: &Caches) -> Option<Self> {
        let pods = caches.get("pods")?.clone();
        let node_field = pods.kind.row.selectable.iter().position(|(name, _)| name == "spec.nodeName")?;
        let role =
            bootstrap::policy().cluster_roles.into_iter().find(|role| role.metadata.name.as_deref() == Some(ROLE))?;
        Some(Self {
            volumes: caches.get("persistentvolumes")?.clone(),
            attachments: caches.get("volumeattachments")?.clone(),
            slices: caches.get("resourceslices")?.clone(),
            rules: role.rules.unwrap_or_default(),
            pods,
            node_field,
        })
    }

    /// Whether a node may; if not, why, in upstream's words. Roles may allow it still.
    pub fn decide(&self, node: &str, asked: &Attributes) -> Result<(), String> {
        let verb = &*asked.verb;
        let reads = matches!(verb, "get" | "list" | "watch");
        match (&*asked.group, &*asked.resource, &*asked.subresource) {
            _ if !asked.is_resource => {}
            ("", "secrets" | "configmaps", sub) => {
                demand(reads, "can only read resources of this type")?;
                demand(sub.is_empty(), "cannot read subresource")?;
                demand(!asked.namespace.is_empty(), "can only read namespaced object of this type")?;
                return self.related(node, asked);
            }
            ("", "persistentvolumeclaims", "status") => {
                demand(matches!(verb, "update" | "patch"), "can only get/update/patch this type")?;
                return self.related(node, asked);
            }
            ("", "persistentvolumeclaims" | "persistentvolumes", sub)
            | ("resource.k8s.io", "resourceclaims", sub)
            | ("storage.k8s.io", "volumeattachments", sub) => {
                demand(verb == "get", "can only get individual resources of this type")?;
                demand(sub.is_empty(), "cannot get subresource")?;
                return self.related(node, asked);
            }
            ("", "serviceaccounts", "") if verb == "get" => return self.related(node, asked),
            ("", "serviceaccounts", sub) => {
                let one = verb == "create" && !asked.name.is_empty();
                demand(one, "can only create tokens for individual service accounts")?;
                demand(sub == "token", "can only create token subresource of serviceaccount")?;
                return self.related(node, asked);
            }
            ("coordination.k8s.io", "leases", _) => {
                demand(writes_one(verb), "can only get, create, update, patch, or delete a node lease")?;
                demand(
                    asked.namespace == LEASES,
                    &format!("can only access leases in the {LEASES:?} system namespace"),
                )?;
                let own = verb == "create" || asked.name == node;
                return demand(own, "can only access node lease with the same name as the requesting node");
            }
            ("storage.k8s.io", "csinodes", sub) => {
                demand(writes_one(verb), "can only get, create, update, patch, or delete a CSINode")?;
                demand(sub.is_empty(), "cannot authorize CSINode subresources")?;
                let own = verb == "create" || asked.name == node;
                return demand(own, "can only access CSINode with the same name as the requesting node");
            }
            ("resource.k8s.io", "resourceslices", sub) => {
                demand(sub.is_empty(), "cannot authorize ResourceSlice subresources")?;
                return self.slices(node, asked);
            }
            ("", "nodes", sub) => return of_node(node, asked, sub),
            ("", "pods", sub) => return self.of_pods(node, asked, sub),
            _ => {}
        }
        demand(self.rules.iter().any(|rule| rules::allows(rule, asked)), "")
    }

    fn slices(&self, node: &str, asked: &Attributes) -> Result<(), String> {
        match &*asked.verb {
            "create" => Ok(()),
            "get" | "update" | "patch" | "delete" => self.related(node, asked),
            "watch" | "list" | "deletecollection" => demand(
                asked.selects("spec.nodeName", node),
                "can only list/watch/deletecollection resourceslices with nodeName field selector",
            ),
            _ => Err(
                "only the following verbs are allowed for a ResourceSlice: get, watch, list, create, update, patch, \
                      delete, deletecollection"
                    .to_owned(),
            ),
        }
    }

    fn of_pods(&self, node: &str, asked: &Attributes, subresource: &str) -> Result<(), String> {
        match (subresource, &*asked.verb) {
            ("", "get") => self.related(node, asked),
            ("", "list" | "watch") if asked.selects("spec.nodeName", node) => Ok(()),
            ("", "list" | "watch") if !asked.name.is_empty() => self.related(node, asked),
            ("", "list" | "watch") => Err("can only list/watch pods with spec.nodeName field selector".to_owned()),
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => Ok(()),
            _ => Err(String::new()),
        }
    }

    fn related(&self, node: &str, asked: &Attributes) -> Result<(), String> {
        demand(!asked.name.is_empty(), "No Object name found")?;
        let (namespace, name) = (&*asked.namespace, &*asked.name);
        let on_node = |cache: &Cache| cache.get(name).is_some_and(|entry| entry.value()["spec"]["nodeName"] == node);
        let found = match &*asked.resource {
            "pods" => self.pods.get(&format!("{namespace}/{name}")).is_some_and(|pod| self.runs_on(&pod, node)),
            // A missing PV must be denied: on a 404, kubelets up to release 25aef262 delete the volume's directory.
            "persistentvolumes" => self
                .volumes
                .get(name)
                .map(|volume| volume.value())
                .is_some_and(|volume| is_made_by(node, &volume) || self.is_mounted(node, &volume)),
            "volumeattachments" => on_node(&self.attachments),
            "resourceslices" => on_node(&self.slices),
            "secrets" => self.is_used(node, namespace, "secrets", name) || self.opens_volume(node, namespace, name),
            resource => self.is_used(node, namespace, resource, name),
        };
        demand(found, &format!("no relationship found between node '{node}' and this object"))
    }

    fn runs_on(&self, pod: &Entry, node: &str) -> bool {
        &*pod.fields[self.node_field] == node
    }

    /// Whether a pod on the node refers to the object. Only those are decoded that have its name somewhere.
    fn is_used(&self, node: &str, namespace: &str, resource: &str, name: &str) -> bool {
        // That would select the pods of all.
        if namespace.is_empty() {
            return false;
        }
        let pods =
            self.pods.list(&Selection::within(namespace).having(self.node_field, node), None, 0).items.into_iter();
        // The claims of ephemeral volumes are named after the pod and the volume.
        let claims = resource == "persistentvolumeclaims";
        pods.filter(|pod| claims || pod.mentions(name)).any(|pod| refers(&pod.value(), resource, name))
    }

    fn is_mounted(&self, node: &str, volume: &Value) -> bool {
        let claim = &volume["spec"]["claimRef"];
        let text = |field: &str| claim[field].as_str().unwrap_or_default();
        !text("name").is_empty() && self.is_used(node, text("namespace"), "persistentvolumeclaims", text("name"))
    }

    /// Whether a volume that is mounted on the node is opened with the Secret.
    fn opens_volume(&self, node: &str, namespace: &str, name: &str) -> bool {
        let volumes = self.volumes.all().into_iter();
        let named = volumes.filter(|volume| volume.mentions(name));
        named.map(|volume| volume.value()).any(|volume| {
            let own = volume["spec"]["claimRef"]["namespace"].as_str().unwrap_or_default();
            let source = volume["spec"].as_object().into_iter().flatten().filter(|(field, _)| *field != "claimRef");
            source.into_iter().any(|(_, source)| opened_with(source, own, namespace, name))
                && self.is_mounted(node, &volume)
        })
    }
}

fn is_made_by(node: &str, volume: &Value) -> bool {
    api::meta::annotation(volume, "pv.kubernetes.io/provisioned-by") == Some("coxswain.io/local")
        && volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchFields"][0]["values"][0] == node
}

/// A source names Secrets in members like `secretRef` and `nodePublishSecretRef`, in its claim's namespace if in no other.
fn opened_with(source: &Value, own: &str, namespace: &str, name: &str) -> bool {
    // Those of a driver's controller are not for nodes.
    let fields = ["secretRef", "nodePublishSecretRef", "nodeStageSecretRef", "nodeExpandSecretRef"];
    fields.iter().map(|field| &source[field]).any(|secret| {
        secret["name"] == name && secret["namespace"].as_str().filter(|n| !n.is_empty()).unwrap_or(own) == namespace
    }) || source["secretName"] == name && source["secretNamespace"].as_str().unwrap_or(own) == namespace
}

fn writes_one(verb: &str) -> bool {
    matches!(verb, "get" | "create" | "update" | "patch" | "delete")
}

fn demand(holds: bool, why: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why.to_owned()) }
}

fn of_node(node: &str, asked: &Attributes, subresource: &str) -> Result<(), String> {
    match (subresource, &*asked.verb) {
        ("", "create" | "update" | "patch") | ("status", "update" | "patch") => Ok(()),
        ("", "get" | "list" | "watch") => match &*asked.name {
            "" => Err(format!("node '{node}' cannot read all nodes, only its own Node object")),
            name => demand(name == node, &format!("node '{node}' cannot read '{name}', only its own Node object")),
        },
        _ => Err(String::new()),
    }
}

fn list<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value[field].as_array().into_iter().flatten()
}

/// Whether a pod refers to an object of its namespace. What a kubelet runs on its own gives it no rights.
fn refers(pod: &Value, resource: &str, name: &str) -> bool {
    if !pod["metadata"]["annotations"][MIRROR].is_null() {
        return false;
    }
    let spec = &pod["spec"];
    let volumes = || list(spec, "volumes");
    match resource {
        "serviceaccounts" => spec["serviceAccountName"] == name,
        "secrets" => {
            list(spec, "imagePullSecrets").any(|secret| secret["name"] == name)
                || environment(spec, "secretRef", "secretKeyRef", name)
                || volumes().any(|volume| mounts_secret(volume, name))
        }
        "configmaps" => {
            environment(spec, "configMapRef", "configMapKeyRef", name)
                || volumes().any(|volume| {
                    volume["configMap"]["name"] == name
                        || list(&volume["projected"], "sources").any(|source| source["configMap"]["name"] == name)
                })
        }
        "persistentvolumeclaims" => volumes().any(|volume| {
            let own = || format!("{}-{}", text(&pod["metadata"], "name"), text(volume, "name"));
            volume["persistentVolumeClaim"]["claimName"] == name || !volume["ephemeral"].is_null() && own() == name
        }),
        "resourceclaims" => {
            list(spec, "resourceClaims").any(|claim| claim["resourceClaimName"] == name)
                || list(&pod["status"], "resourceClaimStatuses").any(|claim| claim["resourceClaimName"] == name)
                || pod["status"]["extendedResourceClaimStatus"]["resourceClaimName"] == name
        }
        _ => false,
    }
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

fn environment(spec: &Value, whole: &str, key: &str, name: &str) -> bool {
    let containers =
        ["containers", "initContainers", "ephemeralContainers"].into_iter().flat_map(|field| list(spec, field));
    containers.into_iter().any(|container| {
        list(container, "envFrom").any(|source| source[whole]["name"] == name)
            || list(container, "env").any(|variable| variable["valueFrom"][key]["name"] == name)
    })
}

fn mounts_secret(volume: &Value, name: &str) -> bool {
    list(&volume["projected"], "sources").any(|source| source["secret"]["name"] == name)
        || volume.as_object().into_iter().flatten().any(|(_, source)| opened_with(source, "", "", name))
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use apiserver_model::object::{self, EventType};
    use serde_json::json;

    use super::*;

    fn cache(plural: &str, group: &str, objects: &[Value]) -> Arc<Cache> {
        let kind = Catalog::builtin().find(group, "v1", plural).expect("built in").clone();
        let entry = |object: &Value| {
            let key = kind.key(text(&object["metadata"], "namespace"), text(&object["metadata"], "name"));
            let decoded = Entry::decode(&kind, EventType::Added, &key, &object::encode(object), 1);
            Arc::new(decoded.expect("an object").0)
        };
        let cache = Cache::new(kind.clone());
        cache.install(Vec::from_iter(objects.iter().map(entry)), 1);
        Arc::new(cache)
    }

    fn nodes() -> Nodes {
        let pod = |name: &str, node: &str, annotations: Value| {
            json!({"metadata": {"name": name, "namespace": "a", "annotations": annotations}, "spec": {
                "nodeName": node, "serviceAccountName": format!("{name}-account"),
                "imagePullSecrets": [{"name": format!("{name}-pull")}],
                "containers": [{"envFrom": [{"secretRef": {"name": format!("{name}-all")}}],
                    "env": [{"name": "a", "valueFrom": {"configMapKeyRef": {"name": format!("{name}-map")}}}]}],
                "volumes": [{"name": "s", "secret": {"secretName": format!("{name}-mounted")}},
                    {"name": "e", "ephemeral": {}},
                    {"name": "p", "projected": {"sources": [{"configMap": {"name": format!("{name}-part")}}]}},
                    {"name": "c", "persistentVolumeClaim": {"claimName": format!("{name}-claim")}}]}})
        };
        let volume = json!({"metadata": {"name": "disk"}, "spec": {
            "claimRef": {"namespace": "a", "name": "own-claim"},
            "csi": {"controllerPublishSecretRef": {"namespace": "keys", "name": "master-key"},
                "nodePublishSecretRef": {"namespace": "keys", "name": "disk-key"}}}});
        let foreign =
            json!({"metadata": {"name": "foreign"}, "spec": {"claimRef": {"namespace": "a", "name": "other-claim"}}});
        let mirror = json!({MIRROR: "x"});
        let pods = [pod("own", "n", Value::Null), pod("other", "m", Value::Null), pod("static", "n", mirror)];
        let pods = cache("pods", "", &pods);
        let node_field = pods.kind.row.selectable.iter().position(|(name, _)| name == "spec.nodeName");
        Nodes {
            pods,
            volumes: cache("persistentvolumes", "", &[volume, foreign]),
            attachments: cache("volumeattachments", "storage.k8s.io", &[]),
            slices: cache("resourceslices", "resource.k8s.io", &[]),
            node_field: node_field.expect("a field"),
            rules: Vec::new(),
        }
    }

    #[test]
    fn a_node_reads_what_its_pods_refer_to() {
        let nodes = nodes();
        let check = |allowed: bool, verb: &str, resource: &str, namespace: &str, name: &str| {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let subresource = subresource.to_owned();
            let asked = Attributes { subresource, ..Attributes::resource(verb, "", resource, namespace, name) };
            let decided = nodes.decide("n", &asked);
            assert_eq!(decided.is_ok(), allowed, "{verb} {resource} {namespace}/{name}: {decided:?}");
        };
        for (resource, names) in [
            ("secrets", &["pull", "all", "mounted"][..]),
            ("configmaps", &["map", "part"]),
            ("persistentvolumeclaims", &["claim", "e"]),
        ] {
            for name in names {
                check(true, "get", resource, "a", &format!("own-{name}"));
                check(false, "get", resource, "", &format!("own-{name}"));
                check(false, "get", resource, "b", &format!("own-{name}"));
                check(false, "get", resource, "a", &format!("other-{name}"));
                check(false, "get", resource, "a", &format!("static-{name}"));
            }
        }
        check(true, "watch", "secrets", "a", "own-all");
        check(false, "update", "secrets", "a", "own-all");
        check(false, "list", "secrets", "a", "");
        check(true, "get", "persistentvolumes", "", "disk");
        check(false, "get", "persistentvolumes", "", "gone");
        check(false, "get", "persistentvolumes", "", "foreign");
        check(true, "get", "secrets", "keys", "disk-key");
        check(false, "get", "secrets", "keys", "master-key");
        check(false, "get", "secrets", "a", "disk-key");
        check(true, "create", "serviceaccounts/token", "a", "own-account");
        check(false, "create", "serviceaccounts/token", "a", "other-account");
        check(true, "get", "serviceaccounts", "a", "own-account");
        check(false, "get", "serviceaccounts", "a", "other-account");
        check(true, "get", "pods", "a", "own");
        check(false, "get", "pods", "a", "other");
        check(true, "get", "nodes", "", "n");
        check(false, "get", "nodes", "", "m");
        check(false, "list", "nodes", "", "");
    }

    #[test]
    fn pods_are_listed_by_their_node() {
        let nodes = nodes();
        let mut asked = Attributes::resource("list", "", "pods", "", "");
        let words = "can only list/watch pods with spec.nodeName field selector";
        assert_eq!(nodes.decide("n", &asked), Err(words.to_owned()));
        asked.fields = vec![("spec.nodeName".to_owned(), "n".to_owned())];
        assert_eq!((nodes.decide("n", &asked), nodes.decide("m", &asked).is_ok()), (Ok(()), false));
    }
}
