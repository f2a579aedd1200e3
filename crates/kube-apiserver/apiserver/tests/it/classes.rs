//! StorageClasses, IngressClasses, DeviceClasses and PriorityClasses: their defaults and their effects.

use serde_json::{Value, json};

use crate::harness::{Client, Harness, pod};

const STORAGE: &str = "/apis/storage.k8s.io/v1/storageclasses";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";

async fn make(c: &Client, path: &str, object: Value) -> Value {
    let (code, made) = c.post(path, &object).await;
    assert_eq!(code, 201, "{made}");
    made
}

fn storage_class(name: &str, default: bool) -> Value {
    let annotations = json!({"storageclass.kubernetes.io/is-default-class": default.to_string()});
    json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "example.com/p",
        "metadata": {"name": name, "annotations": annotations}, "allowVolumeExpansion": default})
}

pub fn claim(name: &str, class: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
        "accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": {"requests": {"storage": "1Gi"}}}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_names_no_class_gets_the_default() {
    let h = Harness::start().await;
    let c = h.admin();
    let class = |made: &Value| made["spec"]["storageClassName"].clone();
    assert_eq!(class(&make(&c, CLAIMS, claim("before", Value::Null)).await), Value::Null);
    make(&c, STORAGE, storage_class("slow", false)).await;
    make(&c, STORAGE, storage_class("fast", true)).await;
    let made = make(&c, CLAIMS, claim("a", Value::Null)).await;
    assert_eq!(
        (class(&made), &made["metadata"]["finalizers"]),
        (json!("fast"), &json!(["kubernetes.io/pvc-protection"]))
    );
    // An empty class name is kept.
    assert_eq!(class(&make(&c, CLAIMS, claim("b", json!(""))).await), "");

    let group = "/apis/networking.k8s.io/v1";
    let ingress = |name: &str| {
        let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name},
            "spec": {"defaultBackend": backend}})
    };
    let annotations = json!({"ingressclass.kubernetes.io/is-default-class": "true"});
    let class = json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": {"name": "web", "annotations": annotations}, "spec": {"controller": "example.com/c"}});
    make(&c, &format!("{group}/ingressclasses"), class).await;
    let made = make(&c, &format!("{group}/namespaces/default/ingresses"), ingress("a")).await;
    assert_eq!(made["spec"]["ingressClassName"], "web");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_grows_if_its_class_lets_it() {
    let h = Harness::start().await;
    let c = h.admin();
    for (name, grows) in [("fixed", false), ("growing", true)] {
        make(&c, STORAGE, storage_class(name, grows)).await;
        make(&c, CLAIMS, claim(name, json!(name))).await;
        let path = format!("{CLAIMS}/{name}");
        assert_eq!(c.patch(&format!("{path}/status"), "merge", &json!({"status": {"phase": "Bound"}})).await.0, 200);
        let more = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
        let (code, answer) = c.patch(&path, "merge", &more).await;
        let message = answer["message"].as_str().unwrap_or_default();
        let refused = "persistentvolumeclaims \"fixed\" is forbidden: only dynamically provisioned pvc can be resized and \
                       the storageclass that provisions the pvc must support resize";
        assert_eq!((code, message), if grows { (200, "") } else { (403, refused) }, "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_access_to_devices_is_for_labelled_namespaces() {
    const ROOT: &str = "/apis/resource.k8s.io/v1/namespaces/default";
    let h = Harness::start().await;
    let c = h.admin();
    let object = |kind: &str, name: &str, spec: Value| {
        json!({"apiVersion": "resource.k8s.io/v1", "kind": kind,
            "metadata": {"name": name}, "spec": spec})
    };
    let request = |admin: bool| json!({"name": "r", "exactly": {"deviceClassName": "c", "adminAccess": admin}});
    let spec = |admin: bool| json!({"devices": {"requests": [request(admin)]}});
    let (claims, templates) = (format!("{ROOT}/resourceclaims"), format!("{ROOT}/resourceclaimtemplates"));
    make(&c, &claims, object("ResourceClaim", "plain", spec(false))).await;
    let result = json!({"request": "r", "driver": "a.io", "pool": "p", "device": "d", "adminAccess": true});
    let status = json!({"status": {"allocation": {"devices": {"results": [result]}}}});
    for (label, expected) in [("false", [422; 3]), ("true", [201, 201, 200])] {
        let labelled = json!({"metadata": {"labels": {"resource.kubernetes.io/admin-access": label}}});
        assert_eq!(c.patch("/api/v1/namespaces/default", "merge", &labelled).await.0, 200);
        let codes = [
            c.post(&claims, &object("ResourceClaim", "a", spec(true))).await.0,
            c.post(&templates, &object("ResourceClaimTemplate", "a", json!({"spec": spec(true)}))).await.0,
            c.patch(&format!("{claims}/plain/status"), "merge", &status).await.0,
        ];
        assert_eq!(codes, expected, "{label}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_that_is_replaced_keeps_its_priority() {
    const ROOT: &str = "/api/v1/namespaces/default";
    let h = Harness::start().await;
    let c = h.admin();
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "a"}});
    make(&c, &format!("{ROOT}/serviceaccounts"), account).await;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {"serviceAccountName": "a", "containers": [{"name": "c", "image": "i"}]}});
    let mut pod = make(&c, &format!("{ROOT}/pods"), pod).await;
    (pod["spec"]["priority"], pod["spec"]["preemptionPolicy"]) = (Value::Null, Value::Null);
    let (code, put) = c.put(&format!("{ROOT}/pods/p"), &pod).await;
    assert_eq!((code, &put["spec"]["priority"]), (200, &json!(0)), "{put}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plugins_can_be_turned_off() {
    let h = Harness::with_flags(&["--disable-admission-plugins=ServiceAccount,DefaultStorageClass"]).await;
    let c = h.admin();
    make(&c, STORAGE, storage_class("fast", true)).await;
    assert_eq!(make(&c, CLAIMS, claim("a", Value::Null)).await["spec"].get("storageClassName"), None);
    let spec = &make(&c, "/api/v1/namespaces/default/pods", pod("a")).await["spec"];
    assert_eq!((spec.get("serviceAccountName"), &spec["priority"]), (None, &json!(0)));
}
