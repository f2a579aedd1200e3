//! ServiceCIDRs and the allocation of ClusterIPs.

use serde_json::{Value, json};

use crate::harness::Harness;

const SERVICES: &str = "/api/v1/namespaces/default/services";
const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";
const RANGES: &str = "/apis/networking.k8s.io/v1/servicecidrs";

fn service(name: &str, address: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"clusterIP": address, "ports": [{"port": 80}]}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_address_is_an_object() {
    let h = Harness::start().await;
    let c = h.admin();
    let (code, range) = c.get(&format!("{RANGES}/kubernetes")).await;
    assert_eq!(code, 200, "{range}");
    let (code, made) = c.post(SERVICES, &service("a", Value::Null)).await;
    assert_eq!(code, 201, "{made}");
    let address = made["spec"]["clusterIP"].as_str().expect("an address").to_owned();
    let (code, object) = c.get(&format!("{ADDRESSES}/{address}")).await;
    let parent = json!({"resource": "services", "namespace": "default", "name": "a"});
    assert_eq!((code, &object["spec"]["parentRef"]), (200, &parent), "{object}");

    // The address is allocated to another object.
    let other = json!({"apiVersion": "networking.k8s.io/v1", "kind": "IPAddress", "metadata": {"name": "10.96.0.77"},
        "spec": {"parentRef": {"group": "example.com", "resource": "routers", "name": "r"}}});
    let (code, made) = c.post(ADDRESSES, &other).await;
    assert_eq!(code, 201, "{made}");
    let (code, refused) = c.post(SERVICES, &service("b", "10.96.0.77".into())).await;
    let why = "failed to allocate IP 10.96.0.77: provided IP is already allocated";
    assert!(code == 422 && refused["message"].as_str().is_some_and(|m| m.contains(why)), "{refused}");

    // A rejected Service leaves no IPAddress behind.
    let wrong = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "c"},
        "spec": {"clusterIP": "10.96.0.78", "ports": [{"port": 0}]}});
    assert_eq!(c.post(SERVICES, &wrong).await.0, 422);
    let (code, made) = c.post(&format!("{SERVICES}?dryRun=All"), &service("d", "10.96.0.78".into())).await;
    assert_eq!(code, 201, "{made}");
    assert_eq!(c.get(&format!("{ADDRESSES}/10.96.0.78")).await.0, 404);

    assert_eq!(c.delete(&format!("{SERVICES}/a"), &json!({})).await.0, 200);
    assert_eq!(c.get(&format!("{ADDRESSES}/{address}")).await.0, 404);
    assert_eq!(c.get(&format!("{ADDRESSES}/10.96.0.77")).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_is_added_while_all_runs() {
    let h = Harness::start().await;
    let c = h.admin();
    let (code, refused) = c.post(SERVICES, &service("a", "10.200.0.9".into())).await;
    let why = "the provided network does not match the current range";
    assert!(code == 422 && refused["message"].as_str().is_some_and(|m| m.contains(why)), "{refused}");
    let range = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "more"},
        "spec": {"cidrs": ["10.200.0.0/28"]}});
    let (code, made) = c.post(RANGES, &range).await;
    assert_eq!(code, 201, "{made}");
    let (code, made) = c.post(SERVICES, &service("a", "10.200.0.9".into())).await;
    assert_eq!(code, 201, "{made}");
    // A ServiceCIDR that is not ready allocates no addresses.
    let unready = json!({"status": {"conditions": [{"type": "Ready", "status": "False", "reason": "Terminating",
        "message": "m", "lastTransitionTime": "2026-01-02T03:04:05Z"}]}});
    let (code, patched) = c.patch(&format!("{RANGES}/more/status"), "merge", &unready).await;
    assert_eq!(code, 200, "{patched}");
    assert_eq!(c.post(SERVICES, &service("b", "10.200.0.10".into())).await.0, 422);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_service_without_address_and_selector_has_both_families() {
    let h = Harness::start().await;
    let cases = [
        (json!({"clusterIP": "None"}), 201, json!(["IPv4", "IPv6"])),
        (json!({"clusterIP": "None", "selector": {"a": "b"}}), 201, json!(["IPv4"])),
        (json!({"clusterIP": "fd00::1"}), 422, json!(null)),
        (json!({"ipFamilies": ["IPv6"]}), 422, json!(null)),
        (json!({"type": "ExternalName", "externalName": "a.b", "clusterIP": "None"}), 422, json!(null)),
    ];
    for (mut spec, code, families) in cases {
        spec["ports"] = json!([{"port": 80}]);
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"generateName": "s"}, "spec": spec});
        let (got, made) = h.admin().post("/api/v1/namespaces/default/services", &service).await;
        assert_eq!((got, &made["spec"]["ipFamilies"]), (code, &families), "{made}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allocation_hides_no_fault_from_validation() {
    let h = Harness::start().await;
    let c = h.admin();
    for (name, address) in [("plain", ""), ("headless", "None")] {
        assert_eq!(c.post(SERVICES, &service(name, address.into())).await.0, 201);
    }
    let balanced = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": -1});
    for (name, spec, expected) in [
        ("plain", balanced, "must be between 1 and 65535"),
        ("plain", json!({"clusterIP": "127.0.0.1"}), "may not change once set"),
        ("plain", json!({"ports": [{"port": 80, "nodePort": 1}]}), "may not be used when `type` is 'ClusterIP'"),
        ("plain", json!({"type": "ExternalName", "externalName": "a", "internalTrafficPolicy": "a"}), "Unsupported"),
        ("headless", json!({"ipFamilies": ["IPv4"]}), "to release the secondary IP family"),
    ] {
        let (_, refused) = c.patch(&format!("{SERVICES}/{name}"), "merge", &json!({"spec": spec})).await;
        assert!(refused["message"].as_str().is_some_and(|said| said.contains(expected)), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_ports_stay_while_they_are_in_use() {
    let h = Harness::start().await;
    let c = h.admin();
    let ports = |number: u16| json!([{"name": "t", "port": number}, {"name": "u", "port": number, "protocol": "UDP"}]);
    let (_, made) = c
        .post(SERVICES, &json!({"metadata": {"name": "a"}, "spec": {"type": "LoadBalancer", "ports": ports(53)}}))
        .await;
    let (one, node_port) = (format!("{SERVICES}/a"), &made["spec"]["ports"][0]["nodePort"]);
    for spec in [json!({}), json!({"ports": ports(54)}), json!({"allocateLoadBalancerNodePorts": false})] {
        assert_eq!(
            c.patch(&one, "merge", &json!({"spec": spec})).await.1["spec"]["ports"][1]["nodePort"],
            *node_port,
            "{spec}"
        );
    }
    let reached = json!({"status": {"loadBalancer": {"ingress": [{"ip": "1.2.3.4"}]}}});
    assert_eq!(c.patch(&format!("{one}/status"), "merge", &reached).await.0, 200);
    let (_, inner) = c.patch(&one, "merge", &json!({"spec": {"type": "ClusterIP"}})).await;
    assert_eq!((&inner["status"]["loadBalancer"], inner["spec"]["ports"][0].get("nodePort")), (&json!({}), None));
    assert_eq!(c.patch(&format!("{one}/status"), "merge", &reached).await.0, 422);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_has_an_address_of_each_family_while_it_asks_for_both() {
    let h = Harness::with_flags(&["--service-cluster-ip-range=10.96.0.0/24,fd00::/112"]).await;
    let (c, one) = (h.admin(), format!("{SERVICES}/a"));
    let held = async || {
        let all = c.get(ADDRESSES).await.1["items"].as_array().cloned().unwrap_or_default();
        let own = all.into_iter().filter(|address| address["spec"]["parentRef"]["name"] != "kubernetes");
        own.map(|address| address["metadata"]["name"].clone()).collect::<Value>()
    };
    let change = async |policy: &str| c.patch(&one, "merge", &json!({"spec": {"ipFamilyPolicy": policy}})).await.1;
    assert_eq!(c.post(SERVICES, &service("a", "10.96.0.7".into())).await.0, 201);
    let both = change("RequireDualStack").await;
    assert_eq!(both["spec"]["ipFamilies"], json!(["IPv4", "IPv6"]), "{both}");
    assert!(both["spec"]["clusterIPs"][1].as_str().is_some_and(|second| second.starts_with("fd00::")), "{both}");
    assert_eq!(held().await, both["spec"]["clusterIPs"]);

    let mut clashing = service("b", "10.96.0.8".into());
    clashing["spec"]["clusterIPs"] = json!(["10.96.0.8", both["spec"]["clusterIPs"][1]]);
    clashing["spec"]["ipFamilyPolicy"] = "RequireDualStack".into();
    assert_eq!(c.post(SERVICES, &clashing).await.0, 422);
    assert_eq!(held().await, both["spec"]["clusterIPs"], "its first address is given back");

    assert_eq!(change("SingleStack").await["spec"]["clusterIPs"], json!(["10.96.0.7"]));
    assert_eq!(held().await, json!(["10.96.0.7"]));
    change("PreferDualStack").await;
    assert_eq!(c.delete(&one, &json!({})).await.0, 200);
    assert_eq!(held().await, json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_go_with_their_service() {
    let h = Harness::start().await;
    let (c, endpoints) = (h.admin(), "/api/v1/namespaces/default/endpoints");
    assert_eq!(c.post(SERVICES, &service("a", Value::Null)).await.0, 201);
    assert_eq!(c.post(endpoints, &json!({"metadata": {"name": "a"}})).await.0, 201);
    for (options, then) in [(json!({"dryRun": ["All"]}), 200), (json!({}), 404)] {
        assert_eq!(c.delete(&format!("{SERVICES}/a"), &options).await.0, 200);
        assert_eq!(c.get(&format!("{endpoints}/a")).await.0, then);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_restores_a_missing_ip_address() {
    let h = Harness::start().await;
    let (c, path) = (h.admin(), format!("{ADDRESSES}/10.96.0.77"));
    assert_eq!(c.post(SERVICES, &service("a", "10.96.0.77".into())).await.0, 201);
    assert_eq!(c.delete(&path, &json!({})).await.0, 200);
    let second = h.beside(&[]).await;
    second.wait_ready().await;
    let (_, restored) = c.get(&path).await;
    assert_eq!(restored["spec"]["parentRef"], json!({"resource": "services", "namespace": "default", "name": "a"}));
}
