//! `--emulated-version`, and the fields behind feature gates.

use serde_json::{Value, json};

use crate::harness::{Harness, deployment, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const MODE_GATE: &str = "--feature-gates=EmptyDirVolumeMode=true";

#[tokio::test]
async fn the_version_selects_discovery_and_the_reported_version() {
    let old = Harness::start().await;
    let new = old.beside(&["--emulated-version=1.37", "--feature-gates=DRADeviceTaintRules=false"]).await;
    new.wait_ready().await;
    for (server, minor, served) in [(&old, "36", 404), (&new, "37", 200)] {
        let (_, version) = server.admin().get("/version").await;
        assert_eq!([&version["minor"], &version["emulationMinor"]], [minor; 2]);
        assert_eq!(version["gitVersion"], format!("v1.{minor}.0+coxswain"));
        for (path, expected) in [
            ("certificates.k8s.io/v1/clustertrustbundles", served),
            ("certificates.k8s.io/v1/podcertificaterequests", served),
            ("storagemigration.k8s.io/v1/storageversionmigrations", served),
            ("certificates.k8s.io/v1beta1/clustertrustbundles", 404),
            ("resource.k8s.io/v1/devicetaintrules", 404),
        ] {
            assert_eq!(server.admin().get(&format!("/apis/{path}")).await.0, expected, "1.{minor} {path}");
        }
    }
}

fn volumes(mode: i64) -> Value {
    json!([{"name": "v", "emptyDir": {"mode": mode}}])
}

#[tokio::test]
async fn a_newer_pod_field_survives_every_write_and_is_validated() {
    let off = Harness::start().await;
    let on = off.beside(&[MODE_GATE]).await;
    on.wait_ready().await;
    let (admin, path) = (on.admin(), format!("{PODS}/a"));
    let mode = |pod: &Value| pod["spec"]["volumes"][0]["emptyDir"]["mode"].clone();
    // LimitRanger edits the typed pod.
    let limits = json!({"limits": [{"type": "Container", "default": {"cpu": "1"}}]});
    let range = json!({"metadata": {"name": "a"}, "spec": limits});
    assert_eq!(admin.post("/api/v1/namespaces/default/limitranges", &range).await.0, 201);
    let mut sent = pod("a");
    sent["spec"]["serviceAccountName"] = "a".into();
    admin.post("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "a"}})).await;

    sent["spec"]["volumes"] = volumes(0o2000);
    let (code, error) = admin.post(PODS, &sent).await;
    assert_eq!((code, &error["details"]["causes"][0]["field"]), (422, &json!("spec.volumes[0].emptyDir.mode")));
    sent["spec"]["volumes"] = volumes(0o700);
    let (code, dropped) = off.admin().post(&format!("{PODS}?dryRun=All&fieldValidation=Strict"), &sent).await;
    assert_eq!((code, mode(&dropped)), (201, Value::Null));
    let (_, created) = admin.post(PODS, &sent).await;
    assert_eq!(
        (mode(&created), &created["spec"]["containers"][0]["resources"]["limits"]["cpu"]),
        (json!(0o700), &json!("1"))
    );

    let changed = json!({"spec": {"volumes": volumes(0o777)}, "status": {"message": "m"}});
    assert_eq!(admin.patch(&path, "strategic-merge", &changed).await.0, 422);
    let debugger = json!({"spec": {"ephemeralContainers": [{"name": "d", "image": "i"}]}});
    let image = |name| json!({"spec": {"containers": [{"name": "c", "image": name}]}});
    for (server, subresource, patch) in [
        (&on, "/status", changed.clone()),
        (&on, "", json!({"metadata": {"labels": {"a": "b"}}})),
        (&on, "", image("a")),
        (&on, "/ephemeralcontainers", debugger),
        // A server whose gate is off keeps the stored value.
        (&off, "", image("b")),
        (&off, "", changed),
    ] {
        let (code, pod) = server.admin().patch(&format!("{path}{subresource}"), "strategic-merge", &patch).await;
        assert_eq!((code, mode(&pod)), (200, json!(0o700)), "{subresource} {patch}: {pod}");
    }
    let binding = json!({"metadata": {"name": "a"}, "target": {"name": "n"}});
    assert_eq!(admin.post(&format!("{path}/binding"), &binding).await.0, 201);
    assert_eq!(mode(&admin.get(&path).await.1), 0o700);
}

#[tokio::test]
async fn a_newer_template_field_is_a_part_of_the_spec() {
    let server = Harness::with_flags(&[MODE_GATE]).await;
    let (admin, path) = (server.admin(), format!("{DEPLOYMENTS}/a"));
    let mut sent = deployment("a");
    sent["spec"]["template"]["spec"]["volumes"] = volumes(0o700);
    admin.post(DEPLOYMENTS, &sent).await;
    let changed = json!({"spec": {"template": {"spec": {"volumes": volumes(0o750)}}}});
    for (subresource, patch, generation, mode) in [
        ("/scale", json!({"spec": {"replicas": 2}}), 2, 0o700),
        ("/status", changed.clone(), 2, 0o700),
        ("", changed, 3, 0o750),
    ] {
        assert_eq!(admin.patch(&format!("{path}{subresource}"), "merge", &patch).await.0, 200);
        let (_, stored) = admin.get(&path).await;
        assert_eq!(stored["spec"]["template"]["spec"]["volumes"], volumes(mode));
        assert_eq!(stored["metadata"]["generation"], generation);
    }
}
