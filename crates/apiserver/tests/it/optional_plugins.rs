//! What is off unless it is asked for, with the settings that the package brings.

use serde_json::json;

use crate::harness::{Harness, pod};
use crate::outsider::file;

const PODS: &str = "/api/v1/namespaces/default/pods";

#[tokio::test]
async fn they_refuse_only_where_they_are_on() {
    let dir = tempfile::tempdir().expect("a directory");
    let settings =
        include_str!("../../../../deploy/kubeadm/admission.yaml").replace("qps: 100, burst: 1000", "qps: 1, burst: 2");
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
