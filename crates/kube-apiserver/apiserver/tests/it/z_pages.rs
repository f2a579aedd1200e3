//! `/statusz` and `/flagz`.

use http::Method;
use serde_json::json;

use crate::harness::Harness;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitoring_sees_what_runs_and_its_flags() {
    let h = Harness::with_flags(&["--event-ttl=90m"]).await;
    let monitor = h.user("m", Some("system:monitoring"));
    let get =
        async |path: &str, accept: &str| monitor.exchange(Method::GET, path, &[("accept", accept)], Vec::new()).await.2;
    let object = |kind: &str| format!("application/json;g=config.k8s.io;v=v1beta1;as={kind}");
    let status = get("/statusz", &object("Statusz")).await;
    assert_eq!((&status["apiVersion"], &status["emulationVersion"]), (&json!("config.k8s.io/v1beta1"), &json!("1.36")));
    let flags = &get("/flagz", &object("Flagz")).await["flags"];
    let shown = ["event-ttl", "authorization-mode", "etcd-cafile"].map(|name| flags[name].as_str());
    assert_eq!(shown, ["90m", "[Node,RBAC]", ""].map(Some));
    for (path, line) in [("/statusz", "\nUp: 0 hr "), ("/flagz", "\nevent-ttl=90m\n")] {
        assert!(get(path, "*/*").await.as_str().is_some_and(|text| text.contains(line)), "{path}");
        assert_eq!(get(path, "application/json").await["code"], 406);
        assert_eq!(h.user("jane", None).get(path).await.0, 403);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_says_that_it_is_there_and_that_its_range_serves() {
    let h = Harness::start().await;
    let c = h.admin();
    let leases = "/apis/coordination.k8s.io/v1/leases?labelSelector=apiserver.kubernetes.io/identity=kube-apiserver";
    crate::custom_resources::until_that(&c, leases, |_, list| list["items"][0]["spec"]["leaseDurationSeconds"] == 3600)
        .await;
    let (_, range) = c.get("/apis/networking.k8s.io/v1/servicecidrs/kubernetes").await;
    assert_eq!(range["status"]["conditions"][0]["status"], "True", "{range}");
}
