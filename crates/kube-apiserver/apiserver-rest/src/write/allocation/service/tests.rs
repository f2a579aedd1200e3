//! The node ports and fields that Services are given.

use serde_json::json;

use super::*;

#[test]
fn defaults_depend_on_the_service_type() {
    let check = |spec: Value, expected: Value| {
        let mut service = json!({"spec": spec});
        apply_defaults(&mut service, None, &["IPv4"]).expect("it may be");
        assert_eq!(service["spec"], expected);
    };
    let settled = json!({"type": "ClusterIP", "clusterIP": "10.0.0.5", "clusterIPs": ["10.0.0.5"],
        "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack"});
    check(json!({"type": "ClusterIP", "clusterIP": "10.0.0.5", "clusterIPs": ["10.0.0.5"]}), settled);
    check(json!({"type": "ExternalName", "internalTrafficPolicy": "Cluster"}), json!({"type": "ExternalName"}));
}

#[test]
fn a_service_holds_each_number_once() {
    let service = json!({"spec": {"clusterIPs": ["10.0.0.1"], "healthCheckNodePort": 30007, "ports": [
        {"nodePort": 30000, "protocol": "TCP"}, {"nodePort": 30000, "protocol": "UDP"}, {"port": 1},
    ]}});
    assert_eq!(
        (cluster_ips::addresses_of(&service), ports_of(&service)),
        (vec![IpAddr::from([10, 0, 0, 1])], vec![30000, 30007])
    );
}

#[test]
fn the_health_check_gets_its_own_node_port() {
    let mut pool = Allocator::new(30000, 30001);
    let mut check = |policy: &str, given: u32, had: &[u32], expected: Result<u32, &str>| {
        let mut spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": policy, "healthCheckNodePort": given});
        let found = allocate_health_check(
            &mut pool,
            &mut spec,
            Some(&json!({"healthCheckNodePort": had.first()})),
            &mut Vec::new(),
        );
        let number = spec["healthCheckNodePort"].as_u64().and_then(|n| u32::try_from(n).ok()).unwrap_or(0);
        assert_eq!(
            found.map(|()| number).map_err(|why| why.replace("failed to allocate ", "")),
            expected.map_err(str::to_owned)
        );
    };
    check("Cluster", 0, &[], Ok(0));
    check("Local", 30001, &[], Ok(30001));
    check("Local", 30001, &[30001], Ok(30001));
    check("Local", 30001, &[30000], Ok(30001));
    check("Local", 30001, &[], Err("requested HealthCheck NodePort 30001: provided port is already allocated"));
    check("Local", 0, &[], Ok(30000));
    check("Local", 0, &[], Err("a HealthCheck NodePort 0: range is full"));
    let outside = "provided port is not in the valid range. The range of valid ports is 30000-30001";
    check("Local", 9, &[], Err(&format!("requested HealthCheck NodePort 9: {outside}")));
}

#[test]
fn a_negative_node_port_is_refused_however_many_share_it() {
    let mut ports = vec![json!({"port": 80}); 20_000];
    ports.push(json!({"port": 80, "nodePort": -1}));
    let (mut service, mut errors) = (json!({"spec": {"type": "NodePort", "ports": ports}}), ErrorList::new());
    allocate_ports(&mut Allocator::new(30000, 30001), &mut service, None, &mut Vec::new(), &mut errors);
    assert!(errors.to_string().contains("Invalid value: -1: provided port is not in the valid range"));
}
