//! Disabling default APIs with `--runtime-config`.

use crate::harness::{Harness, deployment};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_api_without_objects_can_be_disabled() {
    let h = Harness::start().await;
    assert_eq!(h.admin().post(DEPLOYMENTS, &deployment("a")).await.0, 201);
    let error = h.startup_error(&["--runtime-config=apps/v1=false"]).await;
    assert!(error.contains("disables deployments.apps, but 1 still exist"), "{error}");

    let other = h.beside(&["--runtime-config=batch/v1=false,autoscaling/v2=false,apps/v1/daemonsets=false"]).await;
    other.wait_ready().await;
    for (path, code) in [
        (DEPLOYMENTS, 200),
        ("/apis/autoscaling/v1/horizontalpodautoscalers", 200),
        ("/apis/autoscaling/v2/horizontalpodautoscalers", 404),
        ("/apis/apps/v1/daemonsets", 404),
        ("/apis/batch", 404),
        ("/apis/batch/v1/jobs", 404),
        ("/openapi/v3/apis/batch/v1", 404),
    ] {
        assert_eq!(other.admin().get(path).await.0, code, "{path}");
    }
}
