//! The Pod Security Standards that a namespace's labels select.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{Client, Harness, deployment, pod};

const NAMESPACES: &str = "/api/v1/namespaces";

fn namespace(labels: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "strict", "labels": labels}})
}

async fn warnings(c: &Client, method: Method, path: &str, body: &Value) -> (u16, Vec<String>) {
    let media = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let (code, headers, _) = c.exchange(method, path, &[("content-type", media)], body.to_string().into_bytes()).await;
    (code, headers.get_all("warning").iter().map(|w| w.to_str().expect("text").replace('\\', "")).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_meet_the_standard_of_their_namespace() {
    let dir = tempfile::tempdir().expect("a directory");
    let settings = include_str!("../../../../../deploy/kubeadm/admission.yaml")
        .replace("[kube-system]", "[kube-system], runtimeClasses: [vm]");
    let settings = crate::mock_server::file(&dir, "admission.yaml", &settings);
    let h = Harness::with_flags(&[&format!("--admission-control-config-file={settings}")]).await;
    let c = h.admin();
    let (code, refused) = c.post(NAMESPACES, &namespace(json!({"pod-security.kubernetes.io/enforce": "tight"}))).await;
    let why = "Namespace \"strict\" is invalid: metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \
               \"tight\": must be one of privileged, baseline, restricted";
    assert_eq!((code, refused["message"].as_str()), (422, Some(why)));

    let labels =
        json!({"pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/warn": "restricted"});
    assert_eq!(c.post(NAMESPACES, &namespace(labels)).await.0, 201);
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    assert_eq!(c.post(&format!("{NAMESPACES}/strict/serviceaccounts"), &account).await.0, 201);

    let pods = format!("{NAMESPACES}/strict/pods");
    let mut open = pod("open");
    open["spec"]["hostNetwork"] = true.into();
    let (code, refused) = c.post(&pods, &open).await;
    let why =
        "pods \"open\" is forbidden: violates PodSecurity \"baseline:latest\": host namespaces (hostNetwork=true)";
    assert_eq!((code, refused["message"].as_str()), (403, Some(why)));

    let would = "would violate PodSecurity \"restricted:latest\": allowPrivilegeEscalation != false (container \"c\" \
                 must set securityContext.allowPrivilegeEscalation=false)";
    let (code, told) = warnings(&c, Method::POST, &pods, &pod("plain")).await;
    assert!(code == 201 && told.iter().any(|w| w.contains(would)), "{told:?}");
    let deployments = "/apis/apps/v1/namespaces/strict/deployments";
    let (code, told) = warnings(&c, Method::POST, deployments, &deployment("web")).await;
    assert!(code == 201 && told.iter().any(|w| w.contains(would)), "{told:?}");

    c.post("/apis/node.k8s.io/v1/runtimeclasses", &json!({"metadata": {"name": "vm"}, "handler": "vm"})).await;
    open["spec"]["runtimeClassName"] = "vm".into();
    assert_eq!(c.post(&pods, &open).await.0, 201);

    // Existing pods are not removed.
    let stricter = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    let (code, told) = warnings(&c, Method::PATCH, &format!("{NAMESPACES}/strict"), &stricter).await;
    let existing =
        "existing pods in namespace \"strict\" violate the new PodSecurity enforce level \"restricted:latest\"";
    let named =
        "plain: allowPrivilegeEscalation != false, unrestricted capabilities, runAsNonRoot != true, seccompProfile";
    assert_eq!(code, 200);
    assert!([existing, named].iter().all(|text| told.iter().any(|w| w.contains(text))), "{told:?}");
    assert_eq!(c.post(&pods, &pod("late")).await.0, 403);
    assert!(!told.concat().contains("open"), "{told:?}");
    let (_, told) = warnings(&c, Method::PATCH, &format!("{NAMESPACES}/kube-system"), &stricter).await;
    assert!(told.concat().contains("the policy (enforce=restricted:latest) will be ignored"), "{told:?}");

    for (name, labels) in [
        ("evaluations", "decision=allow mode=enforce policy_level=baseline policy_version=latest"),
        ("evaluations", "decision=deny mode=warn resource=controller"),
        ("exemptions", "request_operation=create resource=pod"),
    ] {
        assert_eq!(crate::metrics::sum(&c, &format!("pod_security_{name}_total"), labels).await, 1.0, "{labels}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_latest_baseline_and_selinux_policies_follow_the_emulated_version() {
    let sysctls = json!({"sysctls": [{"name": "net.ipv4.tcp_notsent_lowat", "value": "1"}]});
    let contexts = [("tuned", sysctls), ("labeled", json!({"seLinuxChangePolicy": "MountOption"}))];
    for (version, expected) in [("1.36", [403, 422]), ("1.37", [201, 201])] {
        let h = Harness::with_flags(&[&format!("--emulated-version={version}")]).await;
        let c = h.admin();
        let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
        assert_eq!(c.post(NAMESPACES, &namespace(labels)).await.0, 201);
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        assert_eq!(c.post(&format!("{NAMESPACES}/strict/serviceaccounts"), &account).await.0, 201);
        for ((name, context), expected) in contexts.iter().zip(expected) {
            let mut object = pod(name);
            object["spec"]["securityContext"] = context.clone();
            let (code, answer) = c.post(&format!("{NAMESPACES}/strict/pods"), &object).await;
            assert_eq!(code, expected, "{version}: {answer}");
        }
    }
}
