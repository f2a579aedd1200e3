//! Faults of the cluster itself.

use crate::cluster::object::Object as _;
use serde_json::json;

use super::{NOW, yaml};

#[test]
fn a_scan_names_the_fault() {
    super::run(include_str!("faults.yaml"), true);
}

#[test]
fn only_the_faults_of_the_cluster_are_returned() {
    let (templates, mut failures) = (yaml(include_str!("templates.yaml")), String::new());
    for (name, case) in yaml(include_str!("faults.yaml")).as_object().expect("cases") {
        let cluster = super::cluster(&templates, case);
        let faults = crate::faults::cluster_faults(&cluster, NOW).expect("readable");
        let found = faults.iter().map(|fault| format!("{} {}", fault.check, fault.object));
        if !found.eq(case.items("/faults").map(|it| it.text(""))) || faults.iter().any(|it| it.fix.is_none()) {
            failures += &format!("--- {name}\n{faults:#?}\n");
        }
        let costly = ["pods/log", "pods/proxy", "nodes/proxy", "timeline", "discovery", "customresourcedefinitions"];
        assert!(cluster.read.borrow().iter().all(|it| !costly.contains(&&**it)), "{name}: {:?}", cluster.read);
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn a_failed_read_is_not_an_all_clear() {
    let templates = yaml(include_str!("templates.yaml"));
    let faults = |node: &str| {
        let cluster = super::cluster(&templates, &json!({"broken": "apiservices", "objects": [{node: {}}]}));
        crate::faults::cluster_faults(&cluster, NOW).map(|faults| faults.len())
    };
    assert_eq!(faults("Node/n1"), Err("failed to read apiservices: cannot decrypt".to_owned()));
    assert_eq!(faults("DownNode/n1"), Ok(1));
}
