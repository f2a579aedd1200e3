//! The index follows the objects, and leaves nothing behind.

use dns::index::Index;
use hickory_proto::rr::RecordType;
use proptest::prelude::*;
use serde_json::json;

use crate::server::{service, slice, start, summary};

#[tokio::test]
async fn answers_follow_changes() {
    let server = start(Vec::new()).await;
    server.index.write().add_namespace("shop");
    let name = "db.shop.svc.cluster.local.";
    let check = async |expected: &str| assert_eq!(summary(&server.ask(name, RecordType::A).await), expected);
    server.slice("shop", "db", json!([{"addresses": ["10.244.0.6"]}]));
    check("NXDOMAIN:  | SOA").await;
    server.service("shop", "db", json!({"clusterIP": "None"}));
    check("NOERROR: A 10.244.0.6 | ").await;
    server.slice("shop", "db", json!([{"addresses": ["10.244.0.8"]}]));
    check("NOERROR: A 10.244.0.8 | ").await;
    assert_eq!(
        summary(&server.ask("6.0.244.10.in-addr.arpa.", RecordType::PTR).await),
        "REFUSED:  | ",
        "the old address has no name any more"
    );
    server.index.write().remove_slice(&slice("shop", "db", json!([])));
    check("NXDOMAIN:  | SOA").await;
    server.index.write().remove_service(&service("shop", "db", json!({})));
    server.index.write().remove_namespace("shop");
    let namespace = server.ask("shop.svc.cluster.local.", RecordType::A).await;
    assert_eq!(summary(&namespace), "NXDOMAIN:  | SOA");
}

#[tokio::test]
async fn only_a_changed_service_name_label_moves_a_slice() {
    let server = start(Vec::new()).await;
    server.service("shop", "db", json!({"clusterIP": "None"}));
    let old = slice("shop", "db", json!([{"addresses": ["10.244.0.6"]}]));
    for (label, answers) in [("team", 1), ("kubernetes.io/service-name", 0)] {
        let mut new = old.clone();
        new.metadata.labels.as_mut().expect("labels").insert(label.into(), "other".into());
        server.index.write().update_slice(&old, &new);
        assert_eq!(server.ask("db.shop.svc.cluster.local.", RecordType::A).await.answers.len(), answers);
    }
}

#[derive(Debug, Clone)]
enum Step {
    /// Service, whether headless, addresses of its endpoints.
    Set(u8, bool, Vec<u8>),
    Remove(u8),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let set = (0..4u8, any::<bool>(), prop::collection::vec(0..6u8, 0..4)).prop_map(|(s, h, e)| Step::Set(s, h, e));
    prop::collection::vec(prop_oneof![3 => set, 1 => (0..4u8).prop_map(Step::Remove)], 0..30)
}

proptest! {
    /// After any sequence of changes, removing all Services and slices leaves no name or address in the index.
    #[test]
    fn an_emptied_index_equals_a_new_one(steps in steps()) {
        let mut index = Index::default();
        let remove = |index: &mut Index, s: u8| {
            index.remove_service(&service("shop", &format!("s{s}"), json!({})));
            index.remove_slice(&slice("shop", &format!("s{s}"), json!([])));
        };
        for step in steps {
            match step {
                Step::Set(s, headless, ips) => {
                    let ip = if headless { "None".to_owned() } else { format!("10.244.0.{s}") };
                    let endpoints: Vec<_> = ips.iter().map(|i| json!({"addresses": [format!("10.244.0.{i}")]})).collect();
                    index.set_service(&service("shop", &format!("s{s}"), json!({"clusterIP": ip})));
                    index.set_slice(&slice("shop", &format!("s{s}"), json!(endpoints)));
                }
                Step::Remove(s) => remove(&mut index, s),
            }
        }
        (0..4).for_each(|s| remove(&mut index, s));
        prop_assert_eq!(index, Index::default());
    }
}
