//! The server's metrics, as the dashboards and alerts for upstream query them.

use http::{Method, Request};
use serde_json::json;

use crate::harness::{Client, Harness, config_map, until};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The sum of the series of that name which have all these labels, each as `name=value`.
pub async fn sum(c: &Client, name: &str, labels: &str) -> f64 {
    let text = String::from_utf8(crate::encodings::raw(c, "/metrics", "*/*").await.2).expect("text");
    let value = |line: &str| {
        let (series, value) = line.rsplit_once(' ')?;
        let (found, own) = series.split_once('{').unwrap_or((series, ""));
        let own = own.replace(['"', '}'], "");
        let fits = found == name && labels.split_whitespace().all(|label| own.split(',').any(|one| one == label));
        fits.then(|| value.parse::<f64>().expect("a number"))
    };
    text.lines().filter_map(value).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_counted_as_upstream_counts_them() {
    let h = Harness::start().await;
    let c = h.admin();
    assert_eq!(c.post(&format!("{MAPS}?dryRun=All"), &config_map("a", json!({}))).await.0, 201);
    assert_eq!(c.post("/api/v1/namespaces/none/configmaps", &config_map("a", json!({}))).await.0, 404);
    let applied = serde_json::to_vec(&config_map("a", json!({}))).expect("JSON");
    c.send(Method::PATCH, &format!("{MAPS}/a?fieldManager=m"), "application/apply-patch+yaml", applied).await;
    c.exchange(Method::GET, MAPS, &[("impersonate-user", "eve")], Vec::new()).await;
    h.user("jane", None).exchange(Method::GET, MAPS, &[("impersonate-user", "eve")], Vec::new()).await;
    c.get("/api/v1/endpoints").await;
    c.get("/api/v1/invented").await;
    let plugin = "apiserver_admission_controller_admission_duration_seconds_count";
    for (name, labels, expected) in [
        (
            "apiserver_request_total",
            "component=apiserver resource=configmaps verb=POST scope=resource dry_run=All",
            1.0,
        ),
        ("apiserver_request_total", "resource=configmaps verb=APPLY code=201 dry_run=", 1.0),
        ("apiserver_request_total", "resource=invented", 0.0),
        ("apiserver_request_sli_duration_seconds_count", "resource=configmaps verb=LIST scope=namespace", 2.0),
        ("apiserver_response_sizes_bucket", "resource=endpoints verb=LIST scope=cluster le=10000.0", 1.0),
        ("apiserver_requested_deprecated_apis", "", 1.0),
        ("apiserver_impersonation_attempts_total", "mode=user-info decision=allowed", 1.0),
        ("apiserver_impersonation_attempts_total", "mode= decision=denied", 1.0),
        ("apiserver_impersonation_authorization_attempts_total", "mode=legacy decision=denied", 1.0),
        ("apiserver_admission_step_admission_duration_seconds_count", "type=admit rejected=true", 1.0),
        (plugin, "name=NamespaceLifecycle operation=CREATE type=admit rejected=true", 1.0),
        ("apiserver_storage_objects", "resource=priorityclasses.scheduling.k8s.io", 2.0),
        ("kubernetes_build_info", "minor=36", 1.0),
    ] {
        assert_eq!(sum(&c, name, labels).await, expected, "{name} {labels}");
    }
    for name in ["apiserver_storage_size_bytes", "apiserver_client_certificate_expiration_seconds_sum"] {
        assert!(sum(&c, name, "").await > 0.0, "{name}");
    }
    for (name, labels) in [
        ("rest_client_requests_total", "host=loopback method=POST code=201"),
        ("apiserver_current_inflight_requests", "request_kind=readOnly"),
        ("apiserver_request_duration_seconds_bucket", "resource=configmaps verb=POST dry_run=All le=60.0"),
    ] {
        assert!(sum(&c, name, labels).await > 0.0, "{name}");
    }
    assert_eq!(h.user("m", Some("system:monitoring")).get("/metrics/slis").await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_is_counted_while_it_lasts() {
    let h = Harness::start().await;
    let (c, watcher) = (h.admin(), h.admin());
    let open =
        async || sum(&c, "apiserver_longrunning_requests", "verb=WATCH resource=configmaps scope=namespace").await;
    let asked = Request::get(format!("{MAPS}?watch=1")).body(Vec::new()).expect("a request");
    let stream = watcher.0.request_stream(asked).await.expect("a stream");
    assert_eq!(open().await, 1.0);
    drop(stream);
    until("the watch is not counted any more", async || open().await == 0.0).await;
}
