//! The Node authorizer, which gives kubelets permissions in addition to RBAC. A kubelet may read the objects that its
//! pods refer to, and write its own objects. The NodeRestriction admission plugin, which sees the objects, checks that
//! they are its own.

mod indexes;
mod references;

use std::sync::Arc;

use apiserver_model::authz::Attributes;
use apiserver_model::object::text;
use apiserver_storage::cache::{Cache, Caches, Entry};
use k8s_openapi::api::rbac::v1::PolicyRule;
use parking_lot::Mutex;
use serde_json::Value;

use self::indexes::{PodReferences, VolumesByClaim};
use self::references::{PVCS, volume_secrets};
use super::{bootstrap, rules};

const ROLE: &str = "system:node";
const LEASES: &str = "kube-node-lease";

pub struct Nodes {
    pods: Arc<Cache>,
    volumes: Arc<Cache>,
    attachments: Arc<Cache>,
    slices: Arc<Cache>,
    /// `None` while PodCertificateRequests are not served.
    certificate_requests: Option<Arc<Cache>>,
    references: PodReferences,
    volumes_by_claim: Mutex<VolumesByClaim>,
    /// The index of `spec.nodeName` in the selectable fields of a pod.
    node_field: usize,
    /// The rules that apply to all nodes.
    rules: Vec<PolicyRule>,
}

impl Nodes {
    /// Returns `None` if one of the kinds that it reads has no watch cache.
    pub fn new(caches: &Caches) -> Option<Self> {
        let pods = caches.get("pods")?.clone();
        let node_field = pods.kind.row.selectable.iter().position(|(name, _)| name == "spec.nodeName")?;
        let role = bootstrap::policy(pods.kind.features)
            .cluster_roles
            .into_iter()
            .find(|role| role.metadata.name.as_deref() == Some(ROLE))?;
        Some(Self {
            volumes: caches.get("persistentvolumes")?.clone(),
            attachments: caches.get("volumeattachments")?.clone(),
            slices: caches.get("resourceslices")?.clone(),
            certificate_requests: caches.get("podcertificaterequests").cloned(),
            references: PodReferences::default(),
            volumes_by_claim: Mutex::default(),
            rules: role.rules.unwrap_or_default(),
            pods,
            node_field,
        })
    }

    /// Returns upstream's reason if the node is not allowed. RBAC may still allow the request.
    pub fn decide(&self, node: &str, attrs: &Attributes) -> Result<(), String> {
        let verb = &*attrs.verb;
        let reads = matches!(verb, "get" | "list" | "watch");
        match (&*attrs.group, &*attrs.resource, &*attrs.subresource) {
            _ if !attrs.is_resource => {}
            ("", "secrets" | "configmaps", sub) => {
                require(reads, "can only read resources of this type")?;
                require(sub.is_empty(), "cannot read subresource")?;
                require(!attrs.namespace.is_empty(), "can only read namespaced object of this type")?;
                return self.authorize_related(node, attrs);
            }
            ("", "persistentvolumeclaims", "status") => {
                require(matches!(verb, "update" | "patch"), "can only get/update/patch this type")?;
                return self.authorize_related(node, attrs);
            }
            ("", "persistentvolumeclaims" | "persistentvolumes", sub)
            | ("resource.k8s.io", "resourceclaims", sub)
            | ("storage.k8s.io", "volumeattachments", sub) => {
                require(verb == "get", "can only get individual resources of this type")?;
                require(sub.is_empty(), "cannot get subresource")?;
                return self.authorize_related(node, attrs);
            }
            ("", "serviceaccounts", "") if verb == "get" => return self.authorize_related(node, attrs),
            ("", "serviceaccounts", sub) => {
                let one = verb == "create" && !attrs.name.is_empty();
                require(one, "can only create tokens for individual service accounts")?;
                require(sub == "token", "can only create token subresource of serviceaccount")?;
                return self.authorize_related(node, attrs);
            }
            ("coordination.k8s.io", "leases", _) => {
                require(is_single_object_write(verb), "can only get, create, update, patch, or delete a node lease")?;
                require(
                    attrs.namespace == LEASES,
                    &format!("can only access leases in the {LEASES:?} system namespace"),
                )?;
                let own = verb == "create" || attrs.name == node;
                return require(own, "can only access node lease with the same name as the requesting node");
            }
            ("storage.k8s.io", "csinodes", sub) => {
                require(is_single_object_write(verb), "can only get, create, update, patch, or delete a CSINode")?;
                require(sub.is_empty(), "cannot authorize CSINode subresources")?;
                let own = verb == "create" || attrs.name == node;
                return require(own, "can only access CSINode with the same name as the requesting node");
            }
            ("resource.k8s.io", "resourceslices", sub) => {
                require(sub.is_empty(), "cannot authorize ResourceSlice subresources")?;
                return self.authorize_slices(node, attrs);
            }
            ("certificates.k8s.io", "podcertificaterequests", sub) => {
                require(self.certificate_requests.is_some(), "")?;
                require(sub.is_empty(), "nodes may not access the status subresource of PodCertificateRequests")?;
                return self.authorize_certificate_requests(node, attrs);
            }
            ("", "nodes", sub) => return authorize_node(node, attrs, sub),
            ("", "pods", sub) => return self.authorize_pods(node, attrs, sub),
            _ => {}
        }
        require(self.rules.iter().any(|rule| rules::allows(rule, attrs)), "")
    }

    fn authorize_slices(&self, node: &str, attrs: &Attributes) -> Result<(), String> {
        match &*attrs.verb {
            "create" => Ok(()),
            "get" | "update" | "patch" | "delete" => self.authorize_related(node, attrs),
            "watch" | "list" | "deletecollection" => require(
                attrs.requires_field("spec.nodeName", node),
                "can only list/watch/deletecollection resourceslices with nodeName field selector",
            ),
            _ => Err(
                "only the following verbs are allowed for a ResourceSlice: get, watch, list, create, update, patch, \
                      delete, deletecollection"
                    .to_owned(),
            ),
        }
    }

    fn authorize_certificate_requests(&self, node: &str, attrs: &Attributes) -> Result<(), String> {
        match &*attrs.verb {
            "create" => Ok(()),
            "get" => self.authorize_related(node, attrs),
            "list" | "watch" => require(
                attrs.requires_field("spec.nodeName", node),
                "can only list/watch podcertificaterequests with nodeName field selector",
            ),
            verb => Err(format!("nodes may not {verb} podcertificaterequests")),
        }
    }

    fn authorize_pods(&self, node: &str, attrs: &Attributes, subresource: &str) -> Result<(), String> {
        match (subresource, &*attrs.verb) {
            ("", "get") => self.authorize_related(node, attrs),
            ("", "list" | "watch") if attrs.requires_field("spec.nodeName", node) => Ok(()),
            ("", "list" | "watch") if !attrs.name.is_empty() => self.authorize_related(node, attrs),
            ("", "list" | "watch") => Err("can only list/watch pods with spec.nodeName field selector".to_owned()),
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => Ok(()),
            _ => Err(String::new()),
        }
    }

    fn authorize_related(&self, node: &str, attrs: &Attributes) -> Result<(), String> {
        require(!attrs.name.is_empty(), "No Object name found")?;
        let (namespace, name) = (&*attrs.namespace, &*attrs.name);
        let on_node = |cache: &Cache| cache.get(name).is_some_and(|entry| entry.value()["spec"]["nodeName"] == node);
        let found = match &*attrs.resource {
            "pods" => self.pods.get(&format!("{namespace}/{name}")).is_some_and(|pod| self.runs_on(&pod, node)),
            // A missing PV must be denied: on a 404, kubelets up to release 0.1.1 delete the volume's directory.
            "persistentvolumes" => self
                .volumes
                .get(name)
                .map(|volume| volume.value())
                .is_some_and(|volume| is_provisioned_by(node, &volume) || self.is_mounted(node, &volume)),
            "volumeattachments" => on_node(&self.attachments),
            "resourceslices" => on_node(&self.slices),
            "podcertificaterequests" => (self.certificate_requests.as_ref())
                .and_then(|cache| cache.get(&format!("{namespace}/{name}")))
                .is_some_and(|request| request.value()["spec"]["nodeName"] == node),
            "secrets" => self.is_used(node, namespace, "secrets", name) || self.is_volume_secret(node, namespace, name),
            resource => self.is_used(node, namespace, resource, name),
        };
        require(found, &format!("no relationship found between node '{node}' and this object"))
    }

    fn runs_on(&self, pod: &Entry, node: &str) -> bool {
        &*pod.fields[self.node_field] == node
    }

    /// Whether a pod on the node refers to the object.
    fn is_used(&self, node: &str, namespace: &str, resource: &str, name: &str) -> bool {
        // An empty namespace would select the pods of all namespaces.
        if namespace.is_empty() {
            return false;
        }
        self.references
            .any_pod_matches(&self.pods, node, namespace, |_, pod| pod.names(resource).any(|used| used == name))
    }

    fn is_mounted(&self, node: &str, volume: &Value) -> bool {
        let claim = &volume["spec"]["claimRef"];
        let text = |field: &str| claim[field].as_str().unwrap_or_default();
        !text("name").is_empty() && self.is_used(node, text("namespace"), "persistentvolumeclaims", text("name"))
    }

    /// Returns whether a PV of a pod on the node refers to the Secret.
    fn is_volume_secret(&self, node: &str, namespace: &str, name: &str) -> bool {
        let mut claims = Vec::new();
        self.references.any_pod_matches(&self.pods, node, "", |key, pod| {
            let (namespace, _) = key.split_once('/').unwrap_or_default();
            claims.extend(pod.names(PVCS).map(|claim| format!("{namespace}/{claim}")));
            false
        });
        if claims.is_empty() {
            return false;
        }
        let volumes = self.volumes_by_claim.lock().candidates(&self.volumes, &claims);
        volumes.iter().filter(|volume| volume.body_contains(name)).map(|volume| volume.value()).any(|volume| {
            let mut secrets = volume_secrets(&volume["spec"], text(&volume["spec"]["claimRef"]["namespace"]));
            secrets.any(|secret| secret.0 == namespace && secret.1 == name) && self.is_mounted(node, &volume)
        })
    }
}

fn is_provisioned_by(node: &str, volume: &Value) -> bool {
    let provisioner = api::meta::annotation(volume, "pv.kubernetes.io/provisioned-by");
    matches!(provisioner, Some("coxswain.io/local" | "coxswain.io/local-limited"))
        && volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchFields"][0]["values"][0] == node
}

fn is_single_object_write(verb: &str) -> bool {
    matches!(verb, "get" | "create" | "update" | "patch" | "delete")
}

fn require(holds: bool, why: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why.to_owned()) }
}

fn authorize_node(node: &str, attrs: &Attributes, subresource: &str) -> Result<(), String> {
    match (subresource, &*attrs.verb) {
        ("", "create" | "update" | "patch") | ("status", "update" | "patch") => Ok(()),
        ("", "get" | "list" | "watch") => match &*attrs.name {
            "" => Err(format!("node '{node}' cannot read all nodes, only its own Node object")),
            name => require(name == node, &format!("node '{node}' cannot read '{name}', only its own Node object")),
        },
        _ => Err(String::new()),
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use apiserver_model::object::{self, EventType};
    use serde_json::json;

    use super::references::MIRROR;
    use super::*;

    fn cache(plural: &str, group: &str, objects: &[Value]) -> Arc<Cache> {
        let kind = Catalog::builtin().find(group, "v1", plural).expect("built in").clone();
        let cache = Cache::new(kind);
        install(&cache, objects);
        Arc::new(cache)
    }

    fn install(cache: &Cache, objects: &[Value]) {
        let (kind, revision) = (&cache.kind, cache.revision() + 1);
        let entry = |object: &Value| {
            let key = kind.key(text(&object["metadata"]["namespace"]), text(&object["metadata"]["name"]));
            let decoded = Entry::decode(kind, EventType::Added, &key, &object::encode(object), revision);
            Arc::new(decoded.expect("an object").0)
        };
        cache.replace_contents(Vec::from_iter(objects.iter().map(entry)), revision);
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
            certificate_requests: None,
            node_field: node_field.expect("a field"),
            references: PodReferences::default(),
            volumes_by_claim: Mutex::default(),
            rules: Vec::new(),
        }
    }

    #[test]
    fn a_node_reads_what_its_pods_refer_to() {
        let nodes = nodes();
        let check = |allowed: bool, verb: &str, resource: &str, namespace: &str, name: &str| {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let subresource = subresource.to_owned();
            let attrs = Attributes { subresource, ..Attributes::resource(verb, "", resource, namespace, name) };
            let decided = nodes.decide("n", &attrs);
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
    fn access_follows_changes_of_pods_and_volumes() {
        let nodes = nodes();
        let reads = |namespace, name| nodes.decide("n", &Attributes::resource("get", "", "secrets", namespace, name));
        assert!(reads("a", "own-pull").is_ok() && reads("keys", "disk-key").is_ok());
        for (claim, allowed) in [("other-claim", false), ("own-e", true)] {
            let mut volume = nodes.volumes.get("disk").expect("a PV").value();
            volume["spec"]["claimRef"]["name"] = claim.into();
            install(&nodes.volumes, &[volume]);
            assert_eq!(reads("keys", "disk-key").is_ok(), allowed, "{claim}");
        }
        for (node, secret, allowed) in [("n", "new", true), ("m", "new", false), ("n", "x/snew", false)] {
            let spec = json!({"nodeName": node, "imagePullSecrets": [{"name": secret}]});
            install(&nodes.pods, &[json!({"metadata": {"name": "own", "namespace": "a"}, "spec": spec})]);
            assert_eq!(reads("a", "new").is_ok(), allowed, "{secret} on {node}");
            assert!(reads("a", "own-pull").is_err() && reads("keys", "disk-key").is_err());
        }
    }

    #[test]
    fn pods_are_listed_by_their_node() {
        let nodes = nodes();
        let mut attrs = Attributes::resource("list", "", "pods", "", "");
        let words = "can only list/watch pods with spec.nodeName field selector";
        assert_eq!(nodes.decide("n", &attrs), Err(words.to_owned()));
        attrs.fields = vec![("spec.nodeName".to_owned(), "n".to_owned())];
        assert_eq!((nodes.decide("n", &attrs), nodes.decide("m", &attrs).is_ok()), (Ok(()), false));
    }
}
