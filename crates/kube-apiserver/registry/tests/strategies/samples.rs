//! A plain object of every kind. The tests of the API server use them, too.

use serde_json::{Value, json};

pub type Sample = (&'static str, &'static str, Value);

/// One plain object per kind, as a person would write it.
pub fn samples() -> Vec<Sample> {
    [core(), workloads(), access(), others(), admission()].concat()
}

fn template() -> Value {
    json!({"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

fn selector() -> Value {
    json!({"matchLabels": {"app": "a"}})
}

fn claim() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})
}

fn core() -> Vec<Sample> {
    vec![
        ("", "Namespace", json!({})),
        ("", "Pod", json!({"spec": template()["spec"]})),
        ("", "Node", json!({"spec": {"podCIDR": "10.244.0.0/24"}, "status": {"capacity": {"cpu": 2, "pods": 110}}})),
        ("", "Service", json!({"spec": {"selector": {"app": "a"}, "ports": [{"port": 80}]}})),
        ("", "Endpoints", json!({"subsets": [{"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": 80}]}]})),
        ("", "ConfigMap", json!({"data": {"a.conf": "x"}})),
        ("", "Secret", json!({"stringData": {"password": "x"}})),
        ("", "ServiceAccount", json!({"secrets": [{"name": "s"}]})),
        ("", "Event", json!({"involvedObject": {"namespace": "default"}, "reason": "Started"})),
        ("", "ReplicationController", json!({"spec": {"template": template()}})),
        (
            "",
            "PersistentVolume",
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/x"}}}),
        ),
        ("", "PersistentVolumeClaim", json!({"spec": claim()})),
        (
            "",
            "LimitRange",
            json!({"spec": {"limits": [{"type": "Container", "max": {"cpu": "2"}, "min": {"cpu": 1}}]}}),
        ),
        ("", "ResourceQuota", json!({"spec": {"hard": {"pods": "10", "requests.cpu": 4}}})),
        ("", "PodTemplate", json!({"template": template()})),
    ]
}

fn workloads() -> Vec<Sample> {
    let once = || json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i:1"}]}});
    vec![
        ("apps", "Deployment", json!({"spec": {"selector": selector(), "template": template()}})),
        ("apps", "ReplicaSet", json!({"spec": {"selector": selector(), "template": template()}})),
        ("apps", "DaemonSet", json!({"spec": {"selector": selector(), "template": template()}})),
        (
            "apps",
            "StatefulSet",
            json!({"spec": {"selector": selector(), "template": template(), "serviceName": "s",
                "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim()}]}}),
        ),
        ("apps", "ControllerRevision", json!({"revision": 1, "data": {"a": 1}})),
        ("batch", "Job", json!({"spec": {"template": once()}})),
        (
            "batch",
            "CronJob",
            json!({"spec": {"schedule": "*/5 * * * *", "jobTemplate": {"spec": {"template": once()}}}}),
        ),
    ]
}

fn access() -> Vec<Sample> {
    let role_ref = || json!({"kind": "ClusterRole", "name": "view"});
    let subjects = || json!([{"kind": "User", "name": "jane"}]);
    let rules = || json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]);
    vec![
        ("rbac.authorization.k8s.io", "Role", json!({"rules": rules()})),
        ("rbac.authorization.k8s.io", "RoleBinding", json!({"roleRef": role_ref(), "subjects": subjects()})),
        ("rbac.authorization.k8s.io", "ClusterRole", json!({"rules": rules()})),
        ("rbac.authorization.k8s.io", "ClusterRoleBinding", json!({"roleRef": role_ref(), "subjects": subjects()})),
    ]
}

fn others() -> Vec<Sample> {
    vec![
        (
            "discovery.k8s.io",
            "EndpointSlice",
            json!({"addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}], "ports": [{"port": 80}]}),
        ),
        ("coordination.k8s.io", "Lease", json!({"spec": {"holderIdentity": "a", "leaseDurationSeconds": 40}})),
        (
            "events.k8s.io",
            "Event",
            json!({"regarding": {"namespace": "default"}, "reason": "Started", "action": "Start", "type": "Normal",
                "eventTime": "2026-01-02T03:04:05.000000Z", "reportingController": "kubelet",
                "reportingInstance": "node-1"}),
        ),
        ("certificates.k8s.io", "CertificateSigningRequest", request()),
        ("policy", "PodDisruptionBudget", json!({"spec": {"minAvailable": "50%", "selector": selector()}})),
        ("scheduling.k8s.io", "PodGroup", json!({"spec": {"schedulingPolicy": {"gang": {"minCount": 2}}}})),
        (
            "scheduling.k8s.io",
            "Workload",
            json!({"spec": {"podGroupTemplates": [{"name": "a", "schedulingPolicy": {"basic": {}}}]}}),
        ),
        ("scheduling.k8s.io", "PriorityClass", json!({"value": 1000})),
        (
            "networking.k8s.io",
            "NetworkPolicy",
            json!({"spec": {"podSelector": {}, "egress": [{"ports": [{"port": 53}]}], "ingress": [{"from": [
                {"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}}, {"podSelector": selector()}]}]}}),
        ),
        (
            "networking.k8s.io",
            "Ingress",
            json!({"spec": {"rules": [{"host": "*.example.com", "http": {"paths": [{"path": "/", "pathType": "Prefix",
                "backend": {"service": {"name": "web", "port": {"number": 80}}}}]}}]}}),
        ),
        (
            "networking.k8s.io",
            "IPAddress",
            json!({"spec": {"parentRef": {"resource": "services", "namespace": "default", "name": "web"}}}),
        ),
        ("networking.k8s.io", "ServiceCIDR", json!({"spec": {"cidrs": ["10.0.0.0/24"]}})),
        ("networking.k8s.io", "IngressClass", json!({"spec": {"controller": "example.com/ingress"}})),
        ("storage.k8s.io", "StorageClass", json!({"provisioner": "example.com/disk"})),
        ("storage.k8s.io", "CSIDriver", json!({"spec": {"tokenRequests": [{"audience": "a"}]}})),
        ("storage.k8s.io", "CSIStorageCapacity", json!({"storageClassName": "fast", "capacity": "1Gi"})),
        (
            "storage.k8s.io",
            "VolumeAttachment",
            json!({"spec": {"attacher": "disk.example.com", "nodeName": "n", "source": {"persistentVolumeName": "v"}}}),
        ),
        (
            "storage.k8s.io",
            "VolumeAttributesClass",
            json!({"driverName": "disk.example.com", "parameters": {"a": "b"}}),
        ),
        (
            "resource.k8s.io",
            "DeviceClass",
            json!({"spec": {"selectors": [{"cel": {"expression": "device.driver == 'gpu.example.com'"}}]}}),
        ),
        ("resource.k8s.io", "ResourceClaim", json!({"spec": device_claim()})),
        ("resource.k8s.io", "ResourceClaimTemplate", json!({"spec": {"spec": device_claim()}})),
        ("resource.k8s.io", "ResourceSlice", json!({"spec": device_slice()})),
        ("storage.k8s.io", "CSINode", json!({"spec": {"drivers": [{"name": "disk.example.com", "nodeID": "n"}]}})),
        (
            "autoscaling",
            "HorizontalPodAutoscaler",
            json!({"spec": {"maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
                "behavior": {}}}),
        ),
        ("node.k8s.io", "RuntimeClass", json!({"handler": "runc"})),
        (
            "flowcontrol.apiserver.k8s.io",
            "FlowSchema",
            json!({"spec": {"priorityLevelConfiguration": {"name": "exempt"}, "rules": [{
                "subjects": [{"kind": "User", "user": {"name": "ann"}}],
                "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz"]}]}]}}),
        ),
        (
            "flowcontrol.apiserver.k8s.io",
            "PriorityLevelConfiguration",
            json!({"spec": {"type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": {}}}}}),
        ),
        (
            "apiextensions.k8s.io",
            "CustomResourceDefinition",
            json!({"spec": {"group": "example.com", "scope": "Cluster", "names": {"plural": "as", "kind": "A"},
                "versions": [{"name": "v1", "served": true, "storage": true,
                    "schema": {"openAPIV3Schema": {"type": "object"}}}]}}),
        ),
        ("apiregistration.k8s.io", "APIService", remote()),
    ]
}

/// Returns a valid name. Only these kinds derive meaning from theirs.
pub fn name(kind: &str) -> &'static str {
    match kind {
        "IPAddress" => "10.0.0.1",
        "CustomResourceDefinition" => "as.example.com",
        "APIService" => "v1.example.com",
        _ => "sample",
    }
}

pub fn device_claim() -> Value {
    json!({"devices": {
        "requests": [
            {"name": "gpu", "exactly": {"deviceClassName": "gpu.example.com", "tolerations": [{"key": "a"}]}},
            {"name": "nic", "firstAvailable": [{"name": "fast", "deviceClassName": "nic.example.com", "count": 2},
                {"name": "slow", "deviceClassName": "nic.example.com", "allocationMode": "All"}]}],
        "constraints": [{"requests": ["gpu", "nic/fast"], "matchAttribute": "example.com/numa"}],
        "config": [{"requests": ["nic"], "opaque": {"driver": "nic.example.com", "parameters": {"mtu": 9000}}}]}})
}

pub fn device_slice() -> Value {
    json!({"driver": "gpu.example.com", "nodeName": "n", "pool": {"name": "n", "generation": 1, "resourceSliceCount": 1},
        "devices": [{"name": "gpu-0", "attributes": {"model": {"string": "a"}, "driver": {"version": "1.2.3-rc.1+b"}},
            "capacity": {"memory": {"value": "80Gi"}}, "taints": [{"key": "a", "effect": "NoSchedule"}]}]})
}

pub fn request() -> Value {
    use base64::Engine as _;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let signed = rcgen::CertificateParams::default().serialize_request(&key).expect("a request");
    let pem = signed.pem().expect("PEM");
    let encoded = base64::engine::general_purpose::STANDARD.encode(pem);
    json!({"spec": {"request": encoded, "signerName": "example.com/signer", "usages": ["client auth"]}})
}

pub fn remote() -> Value {
    json!({"metadata": {"name": "v1.example.com"}, "spec": {"group": "example.com", "version": "v1",
        "groupPriorityMinimum": 1000, "versionPriority": 15, "service": {"namespace": "n", "name": "s"}}})
}

const ADMISSION: &str = "admissionregistration.k8s.io";

fn rule() -> Value {
    json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]})
}

pub fn hook() -> Value {
    json!({"name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "rules": [rule()],
        "clientConfig": {"service": {"namespace": "n", "name": "s"}}})
}

pub fn hooks(hooks: Value) -> Value {
    json!({"metadata": {"name": "x"}, "webhooks": hooks})
}

pub fn policy() -> Value {
    json!({"metadata": {"name": "x"}, "spec": {"matchConstraints": {"resourceRules": [rule()]},
        "variables": [{"name": "replicas", "expression": "object.spec.replicas"}],
        "validations": [{"expression": "variables.replicas > 1", "messageExpression": "'got ' + string(variables.replicas)"}]}})
}

pub fn mutation() -> Value {
    let expression = r#"Object{metadata: Object.metadata{annotations: {"a": "b"}}}"#;
    json!({"metadata": {"name": "x"}, "spec": {"matchConstraints": {"resourceRules": [rule()]},
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}]}})
}

pub fn binding() -> Value {
    json!({"metadata": {"name": "x"}, "spec": {"policyName": "p", "matchResources": {}, "validationActions": ["Deny"],
        "paramRef": {"name": "a", "parameterNotFoundAction": "Deny"}}})
}

fn admission() -> Vec<Sample> {
    vec![
        (ADMISSION, "MutatingWebhookConfiguration", hooks(json!([hook()]))),
        (ADMISSION, "ValidatingWebhookConfiguration", hooks(json!([hook()]))),
        (ADMISSION, "ValidatingAdmissionPolicy", policy()),
        (ADMISSION, "ValidatingAdmissionPolicyBinding", binding()),
        (ADMISSION, "MutatingAdmissionPolicy", mutation()),
        (ADMISSION, "MutatingAdmissionPolicyBinding", json!({"spec": {"policyName": "p", "matchResources": {}}})),
    ]
}
