//! The named health checks.

use crate::harness::{Harness, until};

/// The post-start hooks that upstream's e2e suite requires on every endpoint.
const HOOKS: &str = "apiservice-openapi-controller apiservice-registration-controller \
    apiservice-status-local-available-controller apiservice-status-remote-available-controller bootstrap-controller \
    crd-informer-synced generic-apiserver-start-informers kube-apiserver-autoregistration \
    scheduling/bootstrap-system-priority-classes start-apiextensions-controllers start-apiextensions-informers \
    start-apiserver-admission-initializer start-cluster-authentication-info-controller start-kube-aggregator-informers \
    start-service-ip-repair-controllers start-system-namespaces-controller storage-readiness";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_have_upstream_names_and_follow_the_startup() {
    let h = Harness::start().await;
    let c = h.admin();
    assert_eq!(c.get("/apis/apiregistration.k8s.io/v1/apiservices/v2.autoscaling").await.0, 200);
    for endpoint in ["healthz", "livez", "readyz"] {
        let (_, report) = c.get(&format!("/{endpoint}?verbose=1")).await;
        let hooks = HOOKS.split_whitespace().map(|hook| format!("poststarthook/{hook}"));
        for name in hooks.chain(["ping", "log", "etcd", "autoregister-completion"].map(str::to_owned)) {
            let passed = format!("[+]{name} ok");
            assert!(report.as_str().expect("text").lines().any(|line| line == passed), "{name}: {report}");
        }
    }

    assert_eq!(c.get("/livez/loopback-serving-certificate").await.0, 200);

    // A server with another primary IP family cannot get past the ServiceCIDR.
    for (grace, livez) in [("--livez-grace-period=0s", 500), ("--livez-grace-period=1h", 200)] {
        let stuck = h.beside(&["--service-cluster-ip-range=fd00::/112", "--advertise-address=fd77::1", grace]).await;
        let c = stuck.admin();
        until("its caches load", async || c.get("/readyz/poststarthook/storage-readiness").await.0 == 200).await;
        for (endpoint, code) in [("readyz", 500), ("healthz", 500), ("livez", livez)] {
            for name in ["poststarthook/start-kubernetes-service-cidr-controller", "autoregister-completion"] {
                assert_eq!(c.get(&format!("/{endpoint}/{name}")).await.0, code, "{endpoint} {name} {grace}");
            }
        }
    }
}
