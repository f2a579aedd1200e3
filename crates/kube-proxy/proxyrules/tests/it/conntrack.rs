//! Selection of the stale UDP flows to delete.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use proxyrules::{Model, ObservedChains, ServiceKey};
use serde_json::json;

use crate::fixture::{config, model, service, slice_of};

fn udp_service() -> Service {
    let ports =
        json!({"type": "NodePort", "ports": [{"name": "dns", "port": 53, "protocol": "UDP", "nodePort": 30053}]});
    service("ns1", "svc1", "172.30.0.10", ports)
}

fn endpoints(ips: &[&str]) -> EndpointSlice {
    let endpoints: Vec<_> = ips.iter().map(|ip| (*ip, "a", json!({}))).collect();
    slice_of("dns", "UDP", "ns1", "svc1", &endpoints)
}

fn synced(ips: &[&str]) -> Model {
    let mut model = model(config(), &[udp_service()], &[endpoints(ips)]);
    assert_eq!(model.full_sync(&ObservedChains::default()).stale_flows, []);
    model
}

/// Returns whether the change makes each entry, written as `destination>replier`, stale.
fn stale<const N: usize>(before: &[&str], after: &[&str], entries: [&str; N]) -> [bool; N] {
    let mut model = synced(before);
    model.apply_slice(&endpoints(after));
    let named = model.sync().stale_flows.into_iter().collect();
    let (filter, address) = (model.flow_filter(named), |text: &str| text.parse().expect("an address"));
    entries.map(|entry| entry.split_once('>').is_some_and(|(to, from)| filter.is_stale(address(to), address(from))))
}

#[test]
fn flows_to_removed_endpoints_are_deleted() {
    // The third is to an address that the Node does not list, the last to another Service.
    let entries = [
        "172.30.0.10:53>10.1.0.1:80",
        "192.168.0.2:30053>10.1.0.1:80",
        "192.168.7.7:30053>10.1.0.1:80",
        "172.30.0.99:53>10.1.0.1:80",
    ];
    assert_eq!(stale(&["10.1.0.1"], &["10.1.0.1", "10.1.0.2"], entries), [false; 4]);
    assert_eq!(stale(&["10.1.0.1", "10.1.0.2"], &["10.1.0.2"], entries), [true, true, true, false]);
    assert_eq!(stale(&["10.1.0.1"], &[], entries), [true, true, true, false]);
}

#[test]
fn a_first_endpoint_deletes_only_untranslated_flows() {
    let entries =
        ["172.30.0.10:53>172.30.0.10:53", "192.168.7.7:30053>192.168.7.7:30053", "172.30.0.10:53>10.1.0.2:80"];
    assert_eq!(stale(&[], &["10.1.0.2"], entries), [true, true, false]);
}

#[test]
fn a_restarted_proxy_finds_flows_that_went_stale_meanwhile() {
    let entries = [
        "172.30.0.10:53>10.1.0.7:80",
        "192.168.0.2:30053>10.1.0.7:80",
        "172.30.0.10:53>10.1.0.1:80",
        "192.168.0.3:30053>192.168.0.3:30053",
    ];
    assert_eq!(stale(&["10.1.0.1"], &["10.1.0.1"], entries), [true, true, false, false]);
    assert_eq!(stale(&[], &[], entries), [true, true, true, false]);
    let other_address = ["192.168.7.7:30053>10.1.0.7:80", "192.168.7.7:30054>10.1.0.7:80"];
    assert_eq!(stale(&["10.1.0.1"], &["10.1.0.1"], other_address), [true, false]);
}

#[test]
fn flows_survive_draining_but_not_a_port_change() {
    let (mut model, mut slice) = (synced(&["10.1.0.1"]), endpoints(&["10.1.0.1", "10.1.0.2"]));
    let draining = serde_json::from_value(json!({"ready": false, "terminating": true})).ok();
    slice.endpoints.as_mut().expect("two")[0].conditions = draining;
    model.apply_slice(&slice);
    assert_eq!(model.sync().stale_flows, []);
    slice.ports.as_mut().expect("one")[0].port = Some(81);
    model.apply_slice(&slice);
    assert_eq!(model.sync().stale_flows.len(), 4);
}

#[test]
fn a_full_sync_ends_the_flows_of_a_service_that_has_just_gone() {
    let mut model = synced(&["10.1.0.1"]);
    model.delete_service(&ServiceKey::new("ns1", "svc1"));
    let flows = model.full_sync(&ObservedChains::default()).stale_flows;
    assert_eq!(Vec::from_iter(flows.iter().map(|flow| flow.port)), [30053, 53]);
}
