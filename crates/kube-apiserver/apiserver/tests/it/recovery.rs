//! Caches and watches after a restart of the API server or the store.

use std::time::Duration;

use apiserver_storage::listers::Listers as _;
use etcd_client::{GetOptions, Txn, TxnOp, WatchOptions};
use serde_json::{Value, json};

use crate::harness::{Harness, until};
use crate::separate_stores::{Restartable, etcd};
use crate::watches::Events;

const COMPACTION_KEY: &str = "compact_rev_key";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

fn labelled(name: &str, value: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"on": value}}})
}

fn revision((code, object): (u16, Value)) -> i64 {
    assert!(code < 300, "{object}");
    api::meta::resource_version(&object).parse().expect("a revision")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_server_resumes_watches_back_to_the_last_compaction() {
    let old = Harness::start().await;
    for path in [MAPS, LEASES] {
        let c = old.admin();
        let compacted = revision(c.post(path, &labelled("a", "yes")).await);
        let from = revision(c.post(path, &labelled("b", "yes")).await);
        old.api.caches.wait_until_fresh().await.expect("the store");
        etcd(&old.store_url).await.compact(from, None).await.expect("compacted");
        c.patch(&format!("{path}/a"), "merge", &labelled("a", "no")).await;
        c.patch(&format!("{path}/b"), "merge", &json!({"metadata": {"labels": {"x": "y"}}})).await;
        c.delete(&format!("{path}/b"), &json!({})).await;
        c.post(path, &labelled("c", "yes")).await;

        let new = old.beside(&[]).await;
        new.wait_ready().await;
        let (c, watch) = (new.admin(), format!("{path}?watch=1&labelSelector=on%3Dyes&resourceVersion"));
        assert_eq!(Events::open(&c, &format!("{watch}={compacted}")).await.text().await, "ERROR ");
        let mut events = Events::open(&c, &format!("{watch}={from}")).await;
        c.post(path, &labelled("d", "yes")).await;
        for expected in ["DELETED a", "MODIFIED b", "DELETED b", "ADDED c", "ADDED d"] {
            assert_eq!(events.text().await, expected, "{path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caches_load_every_page_and_survive_a_store_restart_without_a_relist() {
    let (mut first, mut store) = tokio::join!(Box::pin(Harness::start()), Box::pin(Restartable::started()));
    let put = |n: usize| {
        let map = format!(r#"{{"kind":"ConfigMap","apiVersion":"v1","metadata":{{"name":"{n}","namespace":"many"}}}}"#);
        TxnOp::put(format!("/registry/configmaps/many/{n}"), map, None)
    };
    let mut client = etcd(&store.url).await;
    for start in (0..2100).step_by(100) {
        client.txn(Txn::new().and_then(Vec::from_iter((start..start + 100).map(put)))).await.expect("written");
    }
    first.forget("--etcd-servers");
    let h = first.beside(&[&format!("--etcd-servers={}", store.url)]).await;
    h.wait_ready().await;
    assert_eq!(h.api.cached("configmaps").in_namespace("many").len(), 2100);

    let (c, mut watches) = (h.admin(), Vec::new());
    for path in [MAPS, LEASES] {
        watches.push((path, Events::open(&c, &format!("{path}?watch=1")).await));
    }
    store.restart().await;
    for (path, mut events) in watches {
        until("it is written", async || matches!(c.post(path, &labelled("a", "yes")).await.0, 201 | 409)).await;
        assert_eq!(events.text().await, "ADDED a", "a relist would end the watch of {path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_server_finishes_an_interrupted_compaction() {
    let old = Harness::start().await;
    let claimed = revision(old.admin().post(MAPS, &labelled("a", "yes")).await);
    let mut store = etcd(&old.store_url).await;
    store.put(COMPACTION_KEY, claimed.to_string(), None).await.expect("written");

    let _new = old.beside(&["--etcd-compaction-interval=1h"]).await;
    let mut has = async |revision| store.get("a", Some(GetOptions::new().with_revision(revision))).await.is_ok();
    until("it is compacted", async || !has(claimed - 1).await).await;
    assert!(has(claimed).await, "newer history must be kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_server_compacts_in_its_first_interval() {
    let old = Harness::start().await;
    let mut store = etcd(&old.store_url).await;
    let written = store.put(COMPACTION_KEY, "not a revision", None).await.expect("written");
    let before = written.header().expect("a header").revision();
    let from = Some(WatchOptions::new().with_start_revision(before + 1));
    let mut claims = store.watch(COMPACTION_KEY, from).await.expect("a watch");

    let new = old.beside(&["--etcd-compaction-interval=3s"]).await;
    new.wait_ready().await;
    let after = revision(new.admin().post(MAPS, &labelled("a", "yes")).await);
    let first_claim = async {
        loop {
            let response = claims.message().await.expect("a response").expect("an open watch");
            if let Some(kv) = response.events().first().and_then(etcd_client::Event::kv) {
                return kv.value_str().expect("text").parse::<i64>().expect("a revision");
            }
        }
    };
    let target = tokio::time::timeout(Duration::from_secs(30), first_claim).await.expect("a claim");
    assert!((before..after).contains(&target), "{target} is not from the server's start, {before}..{after}");
}
