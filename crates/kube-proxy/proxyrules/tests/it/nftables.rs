//! The nftables mode's transactions are proportional to the change, and add up to the table that a full sync writes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use proxyrules::{Config, Family, Mode, Model, ObservedChains, ServiceKey, SyncCommands};
use serde_json::json;

use crate::fixture::{NODE, config, model, service, slice, with_ingress};
use crate::nft_table::NftTable;

fn nftables() -> Config {
    Config { mode: Mode::Nftables, ..config() }
}

fn at(name: &str, hosts: impl IntoIterator<Item = u64>) -> EndpointSlice {
    let hosts = hosts.into_iter().map(|host| (format!("10.180.0.{host}"), if host % 3 == 0 { NODE } else { "b" }));
    let hosts: Vec<_> = hosts.collect();
    slice("ns", name, &hosts.iter().map(|(ip, node)| (ip.as_str(), *node, json!({}))).collect::<Vec<_>>())
}

fn synced(services: &[Service], slices: &[EndpointSlice]) -> (Model, NftTable) {
    let mut model = model(nftables(), services, slices);
    let table = NftTable::of(&model.full_sync(&ObservedChains::default()));
    (model, table)
}

#[test]
fn an_endpoint_less_moves_one_other_at_most() {
    let services = [service("ns", "a", "172.30.0.1", json!({})), service("ns", "b", "172.30.0.2", json!({}))];
    let (mut model, _) = synced(&services, &[at("a", 1..=9), at("b", 1..=9)]);
    assert_eq!(model.sync(), SyncCommands::default(), "nothing changed");
    model.apply_slice(&at("a", 2..=9));
    let SyncCommands { prepare, restore, .. } = model.sync();
    insta::assert_snapshot!([prepare.expect("the first of 8 endpoints"), restore.expect("a change")].join("# then\n"));
}

#[test]
fn a_contested_address_goes_to_its_owner_and_then_to_the_next() {
    let external = json!({"externalIPs": ["172.30.0.2"]});
    let services = [service("ns", "a", "172.30.0.1", external), service("ns", "b", "172.30.0.2", json!({}))];
    let (mut model, mut table) = synced(&services, &[at("a", [1]), at("b", [2])]);
    let endpoint = |table: &NftTable| table.maps["tcp-service-ips"]["172.30.0.2 . 80 . 0"].clone();
    assert_eq!(endpoint(&table), "10.180.0.2 . 80");
    model.delete_service(&ServiceKey::new("ns", "b"));
    table.write(&model.sync());
    assert_eq!(endpoint(&table), "10.180.0.1 . 80");
}

#[test]
fn a_full_sync_writes_over_our_table_and_replaces_anothers() {
    let (_, mut table) = synced(&[service("ns", "a", "172.30.0.1", json!({}))], &[at("a", [1])]);
    let (mut restarted, empty) = synced(&[], &[]);
    let mut over = |listing: &str| restarted.full_sync(&ObservedChains::parse_nftables(listing, Family::V4));
    let deletes = |sync: &SyncCommands| sync.restore.as_ref().is_some_and(|text| text.contains("delete table"));
    let sync = over(&table.listing());
    table.write(&sync);
    assert!(!deletes(&sync));
    assert_eq!(table, empty);
    assert!(deletes(&over("table ip kube-proxy {\n\tchain services {\n\t}\n}\n")));
}

#[test]
fn incremental_equals_full() {
    let mut seed = 1u64;
    let mut random = move |below: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % below
    };
    let (mut services, mut slices) = (BTreeMap::new(), BTreeMap::new());
    let (mut model, mut table) = synced(&[], &[]);
    for step in 0..150 {
        for _ in 0..=random(3) {
            let number = random(4);
            let name = format!("s{number}");
            match random(5) {
                0 => {
                    services.remove(&number);
                    model.delete_service(&ServiceKey::new("ns", name));
                }
                1 | 2 => {
                    services.insert(number, any_service(number, &mut random));
                    model.apply_service(&services[&number]);
                }
                _ => {
                    slices.insert(number, at(&name, (1..6).filter(|_| random(2) == 0)));
                    model.apply_slice(&slices[&number]);
                }
            }
        }
        table.write(&model.sync());
        let (_, full) = synced(&Vec::from_iter(services.values().cloned()), &Vec::from_iter(slices.values().cloned()));
        assert_eq!(in_order(table.clone()), in_order(full), "step {step}");
    }
}

/// Any combination of features, on few external addresses, so that Services contend for them.
fn any_service(number: u64, random: &mut impl FnMut(u64) -> u64) -> Service {
    let mut either = |a: &str, b: &str| if random(2) == 0 { a } else { b }.to_owned();
    let spec = json!({
        "type": "LoadBalancer",
        "externalIPs": [either("1.2.3.4", "1.2.3.5")],
        "externalTrafficPolicy": either("Cluster", "Local"),
        "internalTrafficPolicy": either("Cluster", "Local"),
        "sessionAffinity": either("None", "ClientIP"),
        "loadBalancerSourceRanges": [either("", "203.0.113.0/24")],
        "ports": [{"name": "p80", "port": 80, "nodePort": 3000 + number}],
    });
    let service = service("ns", &format!("s{number}"), &format!("172.30.0.{number}"), spec);
    with_ingress(service, &either("1.2.3.5", "1.2.3.6"))
}

/// Normalizes the assignment of endpoints to slots, which depends on earlier syncs and has no meaning.
fn in_order(mut table: NftTable) -> NftTable {
    for (_, map) in table.maps.iter_mut().filter(|(name, _)| name.starts_with("tcp-")) {
        let destination = |key: &String| key.rsplit_once(' ').map(|(destination, _)| destination.to_owned());
        let mut sorted: Vec<_> = map.iter().map(|(key, endpoint)| (destination(key), endpoint.clone())).collect();
        sorted.sort();
        map.values_mut().zip(sorted).for_each(|(value, (_, endpoint))| *value = endpoint);
    }
    table
}
