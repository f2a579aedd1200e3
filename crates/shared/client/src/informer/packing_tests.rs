//! Tests an informer that prunes and packs its objects.

use std::time::Duration;

use std::convert::Infallible;

use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};

use super::*;

fn object(n: u32, version: u32) -> Value {
    json!({"metadata": {"namespace": "ns", "name": n.to_string(), "resourceVersion": version.to_string()},
        "data": {"kept": format!("{n:500}"), "pruned": ""}, "immutable": true})
}

/// Lists 1,000 objects, then updates number 100, deletes number 101, and cuts off the deletion of number 102.
fn server() -> Api<ConfigMap> {
    let list = json!({"metadata": {"resourceVersion": "1"}, "items": Vec::from_iter((0..1000).map(|n| object(n, 1)))});
    let events = [("MODIFIED", 100), ("DELETED", 101), ("DELETED", 102)];
    let mut events = events.map(|(kind, n)| format!(r#"{{"type":"{kind}","object":{}}}"#, object(n, n))).join("\n");
    events.pop();
    let mut bodies = [list.to_string(), events].into_iter();
    let service = tower::service_fn(move |_: http::Request<kube::client::Body>| {
        let body = bodies.next();
        async {
            let Some(body) = body else { return std::future::pending().await };
            Ok::<_, Infallible>(http::Response::new(kube::client::Body::from(body.into_bytes())))
        }
    });
    Api::all(kube::Client::new(service, "default"))
}

#[tokio::test(start_paused = true)]
async fn packed_objects_are_decoded_only_while_in_use() {
    let (sender, updates) = std::sync::mpsc::channel();
    let informer = Informer::builder(server(), watcher::Config::default())
        .keep_fields(Fields::Except(&[("data", Fields::Except(&[("pruned", Fields::None)]))]))
        .trim(|object| object.immutable = None)
        .compressed()
        .on_change(move |change| {
            if let Change::Updated { old, new } = change {
                sender.send([old, new].map(|object| json!(object))).expect("the test is running");
            }
        })
        .start(CancellationToken::new());
    tokio::time::sleep(Duration::from_secs(1)).await;
    let expected = |n, version| {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": object(n, version)["metadata"],
            "data": {"kept": format!("{n:500}")}})
    };
    assert_eq!(Vec::from_iter(updates.try_iter()), [[expected(100, 1), expected(100, 100)]]);
    assert_eq!((informer.list().len(), informer.get(&Key::new("ns", "101"))), (999, None));

    let get = |name| informer.get(&Key::new("ns", name)).expect("listed");
    let [used, unused] = ["102", "103"].map(|name| Arc::downgrade(&get(name)));
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_secs(4)).await;
        get("102");
    }
    assert_eq!((used.strong_count(), unused.strong_count()), (1, 0));
    assert_eq!(json!(get("103")), expected(103, 1));
}
