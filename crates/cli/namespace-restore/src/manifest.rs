//! The rules of each kind: which saved objects are created again, and what is removed from them.

use api::meta;
use host_setup::rest::{each, has_condition};
use inspect::history::manifest::{prepare, remove};
use serde_json::{Value, json};

use crate::object::{NAMESPACE, PVC, SECRET, text, type_of};
use crate::request::Options;

const DEPLOYMENT_REVISION: &str = "deployment.kubernetes.io/revision";
/// Annotations of a PVC with these prefixes describe its former binding.
const BINDING_PREFIXES: [&str; 4] =
    ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/storage-p", "local.coxswain.io/"];
const ENDPOINT_SLICE_CONTROLLERS: [&str; 2] =
    ["endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io"];

/// Whether the cluster creates this object by itself. `has_selector` tells whether a Service of some name has one.
pub fn is_generated(object: &Value, has_selector: impl Fn(&str) -> bool) -> bool {
    let controller = meta::controller(object).map(type_of);
    match type_of(object) {
        ("" | "events.k8s.io", "Event")
        | ("coordination.k8s.io", _)
        | ("certificates.k8s.io", "PodCertificateRequest")
        | ("storage.k8s.io", "CSIStorageCapacity") => true,
        ("", "Pod") => controller.is_some(),
        ("", "ConfigMap") if meta::name(object) == "kube-root-ca.crt" => true,
        ("", "ServiceAccount") if is_plain_default_account(object) => true,
        ("", "Endpoints") => has_selector(meta::name(object)),
        ("discovery.k8s.io", "EndpointSlice") => meta::label(object, "endpointslice.kubernetes.io/managed-by")
            .is_some_and(|manager| ENDPOINT_SLICE_CONTROLLERS.contains(&manager)),
        _ => matches!(controller, Some(("", "Pod") | ("batch", "CronJob"))),
    }
}

/// Whether this is the ServiceAccount `default` as its controller creates it.
pub fn is_plain_default_account(object: &Value) -> bool {
    let settings = ["/imagePullSecrets", "/automountServiceAccountToken", "/metadata/labels", "/metadata/annotations"];
    type_of(object) == ("", "ServiceAccount")
        && meta::name(object) == "default"
        && settings.iter().all(|pointer| object.pointer(pointer).is_none())
}

/// Returns why an object must not be created again.
pub fn reason_to_skip(object: &Value) -> Option<&'static str> {
    let spec = &object["spec"];
    match type_of(object) {
        // A PVC that is being deleted stays, with its data, for as long as a pod uses it.
        PVC => None,
        _ if meta::is_deleting(object) => Some("it was being deleted"),
        ("batch", "Job") if has_condition(object, "Complete") || has_condition(object, "Failed") => {
            Some("it has finished")
        }
        ("", "Pod") if matches!(text(&object["status"]["phase"]), "Succeeded" | "Failed") => Some("it has finished"),
        ("", "Pod") if matches!(text(&spec["restartPolicy"]), "Never" | "OnFailure") => Some("it may have finished"),
        ("snapshot.storage.k8s.io", "VolumeSnapshot") if spec["source"]["persistentVolumeClaimName"].is_string() => {
            Some("it would take a new snapshot under the old name")
        }
        _ => None,
    }
}

/// Whether this is an earlier revision of a workload, which is of no use without it.
pub fn is_revision(object: &Value) -> bool {
    matches!(type_of(object), ("apps", "ReplicaSet" | "ControllerRevision"))
        && meta::controller(object).is_some_and(|owner| type_of(owner).0 == "apps")
}

/// Returns the object to create, without owner references, and a note if it differs in a way that matters.
pub fn from_saved(saved: &Value, options: &Options) -> (Value, Option<&'static str>) {
    let (mut object, mut note) = (prepare(saved.clone(), None, false), None);
    let set_by_server = ["creationTimestamp", "generation", "managedFields", "resourceVersion", "selfLink", "uid"];
    remove(&mut object, "/metadata", &set_by_server);
    object["metadata"]["namespace"] = options.target().into();
    match type_of(saved) {
        NAMESPACE => {
            remove(&mut object, "/metadata", &["namespace"]);
            remove(&mut object, "/metadata/labels", &["kubernetes.io/metadata.name"]);
            object["metadata"]["name"] = options.target().into();
        }
        PVC => {
            if let Some(all) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
                all.retain(|key, _| {
                    key == local_volumes::backups::ENABLED_ANNOTATION
                        || !BINDING_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
                });
            }
            if let Some(name) = options.pvc.as_ref().and(options.new_name.as_deref()) {
                object["metadata"]["name"] = name.into();
            }
        }
        // The old token names the old UID of its ServiceAccount. The token controller fills in a new one.
        SECRET if saved["type"] == "kubernetes.io/service-account-token" => {
            remove(&mut object, "/data", &["ca.crt", "namespace", "token"]);
            remove(&mut object, "/metadata/annotations", &["kubernetes.io/service-account.uid"]);
            note = Some("gets a new token");
        }
        ("batch", "Job") if saved["spec"]["suspend"] != true => {
            object["spec"]["suspend"] = true.into();
            note = Some("suspended, because it may have finished; set spec.suspend to false to run it");
        }
        // The Deployment scales its current ReplicaSet up, and `rollout undo` needs the others.
        ("apps", "ReplicaSet") if is_revision(saved) => {
            object["spec"]["replicas"] = 0.into();
            if let Some(revision) = meta::annotation(saved, DEPLOYMENT_REVISION) {
                object["metadata"]["annotations"][DEPLOYMENT_REVISION] = revision.into();
            }
        }
        ("rbac.authorization.k8s.io", "RoleBinding") => {
            let subjects = object.get_mut("subjects").and_then(Value::as_array_mut).into_iter().flatten();
            subjects.for_each(|subject| move_subject(subject, &options.namespace, options.target()));
        }
        _ => {}
    }
    // A custom resource without a status subresource keeps its status as an ordinary field.
    if !type_of(saved).0.contains('.') {
        remove(&mut object, "", &["status"]);
    }
    (object, note)
}

/// Makes a subject that names ServiceAccounts of one namespace name those of another.
fn move_subject(subject: &mut Value, from: &str, to: &str) {
    let name = text(&subject["name"]);
    let (field, value) = match text(&subject["kind"]) {
        "ServiceAccount" if subject["namespace"] == from => ("namespace", to.to_owned()),
        "Group" if name == format!("system:serviceaccounts:{from}") => ("name", format!("system:serviceaccounts:{to}")),
        "User" if let Some(account) = name.strip_prefix(&format!("system:serviceaccount:{from}:")) => {
            ("name", format!("system:serviceaccount:{to}:{account}"))
        }
        _ => return,
    };
    subject[field] = value.into();
}

/// Binds a PVC to a volume of some StorageClass or, without one, lets it get a new and empty volume.
pub fn set_volume(claim: &mut Value, volume: Option<(&str, &str)>) {
    remove(claim, "/spec", &["volumeName", "dataSource", "dataSourceRef"]);
    if let Some((name, class)) = volume {
        (claim["spec"]["volumeName"], claim["spec"]["storageClassName"]) = (json!(name), json!(class));
    }
}

/// Returns a Service's cluster IPs and node ports.
pub fn allocations(service: &Value) -> impl Iterator<Item = String> {
    let spec = &service["spec"];
    let ports = each(&spec["ports"]).map(|port| &port["nodePort"]).chain([&spec["healthCheckNodePort"]]);
    let addresses = each(&spec["clusterIPs"]).filter_map(Value::as_str).filter(|address| *address != "None");
    addresses.map(str::to_owned).chain(ports.filter_map(Value::as_u64).map(|port| port.to_string()))
}

/// Removes the cluster IPs and node ports that are taken from a Service, so that it gets new ones. Returns a note if
/// there were any.
pub fn release_allocations(service: &mut Value, is_taken: impl Fn(&str) -> bool) -> Option<String> {
    let taken = Vec::from_iter(allocations(service).filter(|it| is_taken(it)));
    if each(&service["spec"]["clusterIPs"]).any(|address| taken.iter().any(|it| address == it)) {
        remove(service, "/spec", &["clusterIP", "clusterIPs"]);
    }
    let release = |parent: &mut Value, field| {
        if taken.contains(&parent[field].to_string()) {
            remove(parent, "", &[field]);
        }
    };
    let spec = service.get_mut("spec")?;
    release(spec, "healthCheckNodePort");
    spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten().for_each(|it| release(it, "nodePort"));
    (!taken.is_empty()).then(|| format!("gets a new cluster IP or node port in place of {}", taken.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(version: &str, kind: &str, mut fields: Value) -> Value {
        (fields["apiVersion"], fields["kind"]) = (version.into(), kind.into());
        fields
    }

    #[test]
    fn what_controllers_create_or_has_finished_is_left_out() {
        let owned = |version, kind| json!({"metadata": {"ownerReferences": [{"apiVersion": version, "kind": kind, "controller": true}]}});
        let named = |name| json!({"metadata": {"name": name}});
        let slice = |manager| json!({"metadata": {"labels": {"endpointslice.kubernetes.io/managed-by": manager}}});
        let deleting = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        for (version, kind, fields, is_restored) in [
            ("v1", "Pod", owned("apps/v1", "ReplicaSet"), false),
            ("v1", "Pod", json!({"spec": {"restartPolicy": "Always"}}), true),
            ("v1", "Pod", json!({"spec": {"restartPolicy": "Always"}, "status": {"phase": "Failed"}}), false),
            ("v1", "Pod", json!({"spec": {"restartPolicy": "Never"}, "status": {"phase": "Running"}}), false),
            ("batch/v1", "Job", owned("batch/v1", "CronJob"), false),
            ("batch/v1", "Job", json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}}), false),
            ("batch/v1", "Job", json!({}), true),
            ("v1", "PersistentVolumeClaim", owned("v1", "Pod"), false),
            ("v1", "PersistentVolumeClaim", deleting.clone(), true),
            ("v1", "Secret", deleting, false),
            ("v1", "ConfigMap", named("kube-root-ca.crt"), false),
            ("v1", "ServiceAccount", named("default"), false),
            ("v1", "ServiceAccount", json!({"metadata": {"name": "default"}, "imagePullSecrets": [{}]}), true),
            ("v1", "Endpoints", named("selecting"), false),
            ("v1", "Endpoints", named("external"), true),
            ("discovery.k8s.io/v1", "EndpointSlice", slice(ENDPOINT_SLICE_CONTROLLERS[0]), false),
            ("discovery.k8s.io/v1", "EndpointSlice", slice("staff"), true),
            ("coordination.k8s.io/v1", "Lease", json!({}), false),
            ("example.com/v1", "Event", json!({}), true),
        ] {
            let object = object(version, kind, fields);
            let is_left_out = is_generated(&object, |name| name == "selecting") || reason_to_skip(&object).is_some();
            assert_eq!(!is_left_out, is_restored, "{object}");
        }
    }

    #[test]
    fn manifests_are_fit_for_the_new_namespace() {
        let options = Options { namespace: "a".into(), new_name: Some("b".into()), ..Options::default() };
        let subjects = |own: &str| {
            json!([{"kind": "ServiceAccount", "namespace": own}, {"kind": "ServiceAccount", "namespace": "other"},
                {"kind": "User", "name": format!("system:serviceaccount:{own}:x")}, {"kind": "User", "name": "a"},
                {"kind": "Group", "name": format!("system:serviceaccounts:{own}")}])
        };
        let token = json!({"type": "kubernetes.io/service-account-token", "data": {"token": "t"}});
        let bound = json!({"metadata": {"annotations": {api::volumes::SELECTED_NODE: "n", api::volumes::BOUND: "yes", "own": "1"}}});
        for (version, kind, fields, pointer, expected) in [
            ("v1", "Namespace", json!({"metadata": {"name": "a", "uid": "u"}}), "/metadata", json!({"name": "b"})),
            ("v1", "ConfigMap", json!({"metadata": {"ownerReferences": [{}]}}), "/metadata", json!({"namespace": "b"})),
            ("v1", "Secret", token, "/data", json!({})),
            ("v1", "PersistentVolumeClaim", bound, "/metadata/annotations", json!({"own": "1"})),
            ("batch/v1", "Job", json!({"spec": {"selector": {}}}), "/spec", json!({"suspend": true})),
            (
                "rbac.authorization.k8s.io/v1",
                "RoleBinding",
                json!({"subjects": subjects("a")}),
                "/subjects",
                subjects("b"),
            ),
        ] {
            assert_eq!(from_saved(&object(version, kind, fields), &options).0.pointer(pointer), Some(&expected));
        }
    }

    #[test]
    fn a_service_keeps_what_is_not_taken() {
        let service = |address: &str, ports: Value| json!({"spec": {"clusterIP": address, "clusterIPs": [address], "ports": ports}});
        let both = json!([{"nodePort": 30001}, {"nodePort": 30002}]);
        for (address, taken, expected) in [
            ("10.96.0.5", "10.96.0.6", service("10.96.0.5", both.clone())),
            ("10.96.0.5", "10.96.0.5", json!({"spec": {"ports": both}})),
            ("10.96.0.5", "30002", service("10.96.0.5", json!([{"nodePort": 30001}, {}]))),
            ("None", "None", service("None", both.clone())),
        ] {
            let (mut found, before) = (service(address, both.clone()), service(address, both.clone()));
            let note = release_allocations(&mut found, |it| it == taken);
            assert_eq!((note.is_some(), found), (expected != before, expected));
        }
    }
}
