//! The admission plugins that are off by default, with the packaged configuration.

use serde_json::{Value, json};

use crate::harness::{Harness, pod};
use crate::mock_server::{MockServer, file};

const PODS: &str = "/api/v1/namespaces/default/pods";

#[tokio::test]
async fn they_refuse_only_where_they_are_on() {
    let dir = tempfile::tempdir().expect("a directory");
    let settings = include_str!("../../../../../deploy/kubeadm/admission.yaml")
        .replace("qps: 100, burst: 1000", "qps: 1, burst: 2");
    let plain = Harness::start().await;
    let strict = plain
        .beside(&[
            "--allow-privileged",
            "--enable-admission-plugins=AlwaysPullImages,DenyServiceExternalIPs,EventRateLimit",
            &format!("--admission-control-config-file={}", file(&dir, "admission.yaml", &settings)),
        ])
        .await;
    strict.wait_ready().await;
    for (h, name, policy, refused) in [(&plain, "a", "Never", None), (&strict, "b", "Always", Some(403))] {
        let (c, mut lax) = (h.admin(), pod(name));
        lax["spec"]["containers"][0]["imagePullPolicy"] = "Never".into();
        assert_eq!(c.post(PODS, &lax).await.1["spec"]["containers"][0]["imagePullPolicy"], policy);
        (lax["metadata"]["name"], lax["spec"]["hostPID"]) = (format!("{name}-host").into(), true.into());
        assert_eq!(c.post(PODS, &lax).await.0, refused.unwrap_or(201));
        let service =
            json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}], "externalIPs": ["192.0.2.1"]}});
        assert_eq!(c.post("/api/v1/namespaces/default/services", &service).await.0, refused.unwrap_or(201));
    }
    let (c, label) = (strict.admin(), json!({"metadata": {"labels": {"a": "b"}}}));
    assert_eq!(c.patch(&format!("{PODS}/a"), "merge", &label).await.0, 200, "what is there may stay");
    assert_eq!(c.patch("/api/v1/namespaces/default/services/a", "merge", &label).await.0, 200);
    let image =
        json!({"spec": {"containers": [{"name": pod("a")["spec"]["containers"][0]["name"], "image": "private"}]}});
    assert_eq!(c.patch(&format!("{PODS}/a"), "strategic-merge", &image).await.0, 422);

    c.post("/api/v1/namespaces/kube-system/serviceaccounts", &json!({"metadata": {"name": "default"}})).await;
    let mut exempt = pod("exempt");
    exempt["spec"]["hostPID"] = true.into();
    exempt["spec"]["containers"][0]["securityContext"] = json!({"privileged": true});
    assert_eq!(c.post("/api/v1/namespaces/kube-system/pods", &exempt).await.0, 201);
    let (status, ended) = ("/api/v1/namespaces/kube-system/pods/exempt/status", json!({"status": {"phase": "Failed"}}));
    assert_eq!(plain.admin().patch(status, "merge", &ended).await.0, 200, "without --allow-privileged");

    let event = json!({"metadata": {"generateName": "e-"}, "involvedObject": {"namespace": "default"}});
    let codes = futures::future::join_all((0..30).map(|_| c.post("/api/v1/namespaces/default/events", &event))).await;
    let count = |code| codes.iter().filter(|(answer, _)| *answer == code).count();
    assert!(count(201) >= 2 && count(429) > 0 && count(201) + count(429) == 30, "{codes:?}");
}

/// The expected responses are those of upstream v1.34, with the same flags and image policy.
#[tokio::test]
async fn responses_match_upstream() {
    let backend = MockServer::start(|_, _, review| {
        let spec = review["spec"].to_string();
        json!({"status": {"allowed": !spec.contains("denied"), "reason": spec}})
    })
    .await;
    file(&backend.dir, "images.yaml", &format!("\u{feff}imagePolicy:\r\n  kubeConfigFile: {}\r\n", backend.kubeconfig));
    let config = file(&backend.dir, "admission.yaml", include_str!("optional_plugins/admission.yaml"));
    let h = Harness::with_flags(&[
        "--enable-admission-plugins=ExtendedResourceToleration,ImagePolicyWebhook,LimitPodHardAntiAffinityTopology",
        "--enable-admission-plugins=NamespaceAutoProvision,NamespaceExists,OwnerReferencesPermissionEnforcement",
        "--enable-admission-plugins=PodNodeSelector,PodTolerationRestriction",
        "--disable-admission-plugins=ServiceAccount,DefaultTolerationSeconds,NamespaceLifecycle",
        "--runtime-config=resource.k8s.io/v1beta2=true",
        &format!("--admission-control-config-file={config}"),
    ])
    .await;
    let mut differences = Vec::new();
    for line in include_str!("optional_plugins/cases.jsonl").lines() {
        let case: Value = serde_json::from_str(line).expect("JSON");
        let c = case["user"].as_str().map_or_else(|| h.admin(), |name| h.user(name, None));
        let (path, body) = (case["path"].as_str().expect("a path"), &case["body"]);
        let (code, response) =
            if case["patch"] == true { c.patch(path, "merge", body).await } else { c.post(path, body).await };
        let field = |name: &'static str| Some((name, response.get(name).or(response["spec"].get(name))?.clone()));
        let mut found =
            Value::from_iter(["reason", "message", "nodeSelector", "tolerations"].into_iter().filter_map(field));
        found["code"] = code.into();
        differences.extend((found != case["expected"]).then(|| format!("{line}\n  got {found}")));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let reviews = backend.asked.lock().iter().map(Value::to_string).collect::<Vec<_>>();
    assert_eq!(std::collections::BTreeSet::from_iter(&reviews).len(), reviews.len(), "responses are cached");
}

#[tokio::test]
async fn default_allow_decides_when_the_image_policy_backend_fails() {
    let (plain, backend) = (Harness::start().await, MockServer::start(|_, _, _| json!("broken")).await);
    let enable = "--enable-admission-plugins=ImagePolicyWebhook,PodNodeSelector,PodTolerationRestriction";
    let flag = |text: &str| format!("--admission-control-config-file={}", file(&backend.dir, "admission.yaml", text));
    for (allow, code) in [(false, 403), (true, 201)] {
        let unversioned = format!("imagePolicy: {{kubeConfigFile: {}, defaultAllow: {allow}}}", backend.kubeconfig);
        let h = plain.beside(&[enable, &flag(&unversioned)]).await;
        h.wait_ready().await;
        assert_eq!(h.admin().post(PODS, &pod("a")).await.0, code);
    }
    let tolerations = include_str!("optional_plugins/admission.yaml").replace("Exists", "Maybe");
    for (config, expected) in [
        ("podNodeSelectorPluginConfig:", "requires a backend"),
        ("podNodeSelectorPluginConfig: {a: b}", "a: invalid selector"),
        ("imagePolicy: {kubeConfigFile: a, denyTTL: 9999}", "denyTTL must be between"),
        (&*tolerations, "default[0].operator"),
    ] {
        let error = plain.startup_error(&[enable, &flag(config)]).await;
        assert!(error.contains(expected), "{error}");
    }
}
