//! PodGroups exist only if their feature gate is on.

use serde_json::{Value, json};

use crate::harness::{Harness, deployment, pod};

pub const SWITCHED_ON: [&str; 2] =
    ["--feature-gates=GenericWorkload=true", "--runtime-config=scheduling.k8s.io/v1alpha2=true"];
const GROUPS: &str = "/apis/scheduling.k8s.io/v1alpha2/namespaces/default/podgroups";
const PODS: &str = "/api/v1/namespaces/default/pods";

fn member(name: &str, group: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["schedulingGroup"] = json!({"podGroupName": group});
    pod
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switched_off_nothing_is_served_or_kept() {
    let h = Harness::start().await;
    let c = h.admin();
    assert_eq!(c.get(GROUPS).await.0, 404);
    let (code, made) = c.post(PODS, &member("p", "g")).await;
    assert_eq!((code, made["spec"].get("schedulingGroup")), (201, None), "{made}");
    let mut wanted = deployment("d");
    wanted["spec"]["template"]["spec"]["schedulingGroup"] = json!({"podGroupName": "g"});
    let (_, made) = c.post("/apis/apps/v1/namespaces/default/deployments", &wanted).await;
    let (_, again) = c.put("/apis/apps/v1/namespaces/default/deployments/d", &wanted).await;
    assert_eq!(made["spec"]["template"]["spec"].get("schedulingGroup"), None);
    assert_eq!((&again["spec"], &again["metadata"]["generation"]), (&made["spec"], &json!(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switched_on_they_are_checked_and_held() {
    let h = Harness::with_flags(&SWITCHED_ON).await;
    let c = h.admin();
    let group = |policy: Value| json!({"metadata": {"name": "g"}, "spec": {"schedulingPolicy": policy}});
    for (policy, field) in [
        (json!({}), "spec.schedulingPolicy"),
        (json!({"basic": {}, "gang": {"minCount": 1}}), "spec.schedulingPolicy"),
        (json!({"gang": {"minCount": -1}}), "spec.schedulingPolicy.gang.minCount"),
    ] {
        let (code, error) = c.post(GROUPS, &group(policy)).await;
        assert_eq!((code, &error["details"]["causes"][0]["field"]), (422, &json!(field)), "{error}");
    }
    let (_, made) = c.post(GROUPS, &group(json!({"gang": {"minCount": 2}}))).await;
    assert_eq!(made["metadata"]["finalizers"], json!(["scheduling.k8s.io/podgroup-protection"]));
    assert_eq!(c.put(&format!("{GROUPS}/g"), &group(json!({"gang": {"minCount": 3}}))).await.0, 422);
    assert_eq!(c.post(PODS, &member("p", "g")).await.1["spec"]["schedulingGroup"]["podGroupName"], "g");
    assert_eq!(c.post(PODS, &member("q", "No Name")).await.0, 422);
    a_group_needs_its_template(&h).await;
}

async fn a_group_needs_its_template(h: &Harness) {
    let (c, policy) = (h.admin(), json!({"basic": {}}));
    let templates = json!([{"name": "worker", "schedulingPolicy": policy}]);
    let workload = json!({"metadata": {"name": "w"}, "spec": {"podGroupTemplates": templates}});
    assert_eq!(c.post(&GROUPS.replace("podgroups", "workloads"), &workload).await.0, 201);
    for (name, template, expected) in [
        ("other", "worker", Some(r#"Workload "other" not found"#)),
        ("w", "driver", Some(r#"PodGroupTemplate "driver" not found in Workload "w""#)),
        ("w", "worker", None),
    ] {
        let reference = json!({"workload": {"workloadName": name, "podGroupTemplateName": template}});
        let spec = json!({"schedulingPolicy": policy, "podGroupTemplateRef": reference});
        let (code, answer) = c.post(GROUPS, &json!({"metadata": {"name": "made"}, "spec": spec})).await;
        let why = answer["message"].as_str().and_then(|message| message.split_once("forbidden: ")).map(|(_, why)| why);
        assert_eq!((code, why), (if expected.is_some() { 403 } else { 201 }, expected));
    }
}
