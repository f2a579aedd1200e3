//! Watches: what is sent, from where they resume, when they end.

use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use futures::AsyncBufReadExt as _;
use futures::io::Lines;
use futures::{AsyncBufRead, StreamExt as _};
use http::Request;
use serde_json::{Value, json};

use crate::harness::{Client, Harness, config_map, pod, until};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const WAIT: Duration = Duration::from_secs(10);

pub struct Events(Lines<std::pin::Pin<Box<dyn AsyncBufRead + Send>>>);

impl Events {
    pub async fn open(client: &Client, path: &str) -> Self {
        let request = Request::get(path).body(Vec::new()).expect("a request");
        let stream = client.0.request_stream(request).await.expect("a stream");
        let stream: std::pin::Pin<Box<dyn AsyncBufRead + Send>> = Box::pin(stream);
        Self(stream.lines())
    }

    async fn next(&mut self) -> Option<Value> {
        let line = tokio::time::timeout(WAIT, self.0.next()).await.expect("an event in time")?;
        Some(serde_json::from_str(&line.expect("a line")).expect("JSON"))
    }

    /// `ADDED a`
    pub async fn text(&mut self) -> String {
        let event = self.next().await.expect("an event");
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        format!("{} {}", text(&event["type"]), text(&event["object"]["metadata"]["name"]))
    }
}

fn labelled(name: &str, value: &str) -> Value {
    let mut map = config_map(name, json!({}));
    map["metadata"]["labels"] = json!({"on": value});
    map
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_come_in_order_and_resume() {
    let h = Harness::start().await;
    let c = h.admin();
    let (_, first) = c.post(MAPS, &config_map("a", json!({}))).await;
    let from = first["metadata"]["resourceVersion"].as_str().expect("a version").to_owned();
    // Without a version the present state comes first.
    let mut all = Events::open(&c, &format!("{MAPS}?watch=1")).await;
    assert_eq!(all.text().await, "ADDED a");
    c.post(MAPS, &config_map("b", json!({}))).await;
    c.patch(&format!("{MAPS}/b"), "merge", &json!({"data": {"x": "y"}})).await;
    c.delete(&format!("{MAPS}/a"), &json!({})).await;
    for expected in ["ADDED b", "MODIFIED b", "DELETED a"] {
        assert_eq!(all.text().await, expected);
    }
    // From a version, exactly what followed.
    let mut later = Events::open(&c, &format!("{MAPS}?watch=1&resourceVersion={from}")).await;
    let mut last = 0;
    for expected in ["ADDED", "MODIFIED", "DELETED"] {
        let event = later.next().await.expect("an event");
        let version = event["object"]["metadata"]["resourceVersion"].as_str().and_then(|v| v.parse::<u64>().ok());
        assert_eq!(event["type"], expected);
        assert!(version.is_some_and(|v| v > last), "{event}");
        last = version.unwrap_or_default();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_selector_sees_objects_come_and_go() {
    let h = Harness::start().await;
    let c = h.admin();
    let mut events = Events::open(&c, &format!("{MAPS}?watch=1&labelSelector=on%3Dyes")).await;
    c.post(MAPS, &labelled("a", "no")).await;
    for value in ["yes", "yes2", "yes"] {
        c.patch(&format!("{MAPS}/a"), "merge", &json!({"metadata": {"labels": {"on": value}}})).await;
    }
    c.patch(&format!("{MAPS}/a"), "merge", &json!({"data": {"k": "v"}})).await;
    c.delete(&format!("{MAPS}/a"), &json!({})).await;
    for expected in ["ADDED a", "DELETED a", "ADDED a", "MODIFIED a", "DELETED a"] {
        assert_eq!(events.text().await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bookmarks_initial_events_timeouts_and_old_versions() {
    let h = Harness::start().await;
    let c = h.admin();
    c.post(MAPS, &config_map("a", json!({}))).await;
    let initial = "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut events = Events::open(&c, &format!("{MAPS}?{initial}&timeoutSeconds=1")).await;
    assert_eq!(events.text().await, "ADDED a");
    let bookmark = events.next().await.expect("a bookmark");
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert_eq!(bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    // A watch ends with a bookmark.
    while let Some(event) = events.next().await {
        assert_eq!(event["type"], "BOOKMARK");
    }

    assert_eq!(c.get(&format!("{MAPS}?watch=1&sendInitialEvents=true")).await.0, 422);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_that_is_no_longer_kept_is_gone() {
    let h = Harness::start().await;
    let c = h.admin();
    let (_, first) = c.post(MAPS, &config_map("a", json!({}))).await;
    let from = first["metadata"]["resourceVersion"].as_str().expect("a version").to_owned();
    // More than the cache keeps, by count and by size.
    for i in 0..110 {
        let text = char::from(b'a' + i % 26).to_string().repeat(100_000);
        assert_eq!(c.put(&format!("{MAPS}/a"), &config_map("a", json!({"k": text}))).await.0, 200);
    }
    let mut old = Events::open(&c, &format!("{MAPS}?watch=1&resourceVersion={from}")).await;
    let error = old.next().await.expect("an error event");
    let object = &error["object"];
    assert_eq!((&error["type"], &object["code"], &object["reason"]), (&json!("ERROR"), &json!(410), &json!("Expired")));
    assert_eq!(old.next().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_at_a_compacted_version_is_gone() {
    let h = Harness::start().await;
    let c = h.admin();
    let (_, first) = c.post(MAPS, &config_map("a", json!({}))).await;
    let old = first["metadata"]["resourceVersion"].as_str().expect("a version").to_owned();
    let (_, second) = c.put(&format!("{MAPS}/a"), &config_map("a", json!({"k": "v"}))).await;
    let new = second["metadata"]["resourceVersion"].as_str().and_then(|v| v.parse().ok()).expect("a version");
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    store.compact(new, None).await.expect("compacted");
    let (code, gone) = c.get(&format!("{MAPS}?resourceVersion={old}&resourceVersionMatch=Exact")).await;
    assert_eq!(
        (code, &gone["reason"], &gone["message"]),
        (410, &json!("Expired"), &json!("The resourceVersion for the provided list is too old."))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_page_says_how_to_go_on() {
    let h = Harness::start().await;
    let c = h.admin();
    for name in ["a", "b", "c"] {
        c.post(MAPS, &config_map(name, json!({}))).await;
    }
    let (_, first) = c.get(&format!("{MAPS}?limit=1")).await;
    let token = first["metadata"]["continue"].as_str().expect("more").to_owned();
    // The bookmark advances although its own resource has not changed.
    let (_, later) = c.post("/api/v1/namespaces", &json!({"metadata": {"name": "later"}})).await;
    let newest = later["metadata"]["resourceVersion"].as_str().and_then(|v| v.parse().ok()).expect("a version");
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    store.compact(newest, None).await.expect("compacted");
    let (code, gone) = c.get(&format!("{MAPS}?limit=1&continue={token}")).await;
    assert_eq!((code, &gone["reason"]), (410, &json!("Expired")));
    let again = gone["metadata"]["continue"].as_str().expect("a token to go on with").to_owned();
    let (code, rest) = c.get(&format!("{MAPS}?continue={again}")).await;
    let names: Vec<_> = rest["items"].as_array().into_iter().flatten().map(|i| i["metadata"]["name"].clone()).collect();
    assert_eq!((code, names), (200, vec![json!("b"), json!("c")]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_must_relist_only_if_it_is_ahead_of_the_store() {
    let h = Harness::start().await;
    let c = h.admin();
    for options in ["", "&allowWatchBookmarks=true&timeoutSeconds=1"] {
        let answer = crate::encodings::raw(&c, &format!("{MAPS}?watch=1&resourceVersion=99999{options}"), "*/*").await;
        let event: Value = serde_json::from_slice(&answer.2).expect("one event");
        assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(410)));
    }
    // The caches do not see a write outside their prefix.
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    let ahead = store.put("/elsewhere", "", None).await.expect("written").header().expect("a header").revision();
    let mut watch = Events::open(&c, &format!("{MAPS}?watch=1&resourceVersion={ahead}")).await;
    c.post(MAPS, &config_map("a", json!({}))).await;
    assert_eq!(watch.text().await, "ADDED a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_of_the_future_is_waited_for() {
    let h = Harness::start().await;
    let token = BASE64_URL_SAFE_NO_PAD.encode(r#"{"v":"meta.k8s.io/v1","rv":99999999,"start":"a"}"#);
    let (code, late) = h.admin().get(&format!("{MAPS}?continue={token}")).await;
    assert_eq!((code, &late["details"]["causes"][0]["reason"]), (504, &json!("ResourceVersionTooLarge")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_lags_has_the_next_page_from_the_store() {
    let h = Harness::start().await;
    for name in ["a", "b"] {
        h.admin().post(MAPS, &config_map(name, json!({}))).await;
    }
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    // The caches do not see a write outside their prefix unless a request waits for them, which the server itself does
    // periodically.
    until("a page comes before its revision", async || {
        let ahead = store.put("/elsewhere", "", None).await.expect("written").header().expect("a header").revision();
        let token = json!({"v": "meta.k8s.io/v1", "rv": ahead, "start": "a\0"}).to_string();
        let (code, page) = h.admin().get(&format!("{MAPS}?continue={}", BASE64_URL_SAFE_NO_PAD.encode(token))).await;
        assert_eq!((code, &page["items"][0]["metadata"]["name"]), (200, &json!("b")));
        h.api.caches.revision() < ahead.unsigned_abs()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_shows_no_more_than_it_was_authorized_for() {
    const WATCHED: &str = "/api/v1/watch/namespaces/default";
    let h = Harness::start().await;
    let c = h.admin();
    for name in ["another", "mine"] {
        c.post(MAPS, &config_map(name, json!({}))).await;
    }
    for selector in ["metadata.name=another", "metadata.namespace=default", "metadata.name!=mine"] {
        let (code, body) = c.get(&format!("{WATCHED}/configmaps/mine?timeoutSeconds=1&fieldSelector={selector}")).await;
        assert_eq!(code, 400, "{selector}: {body}");
    }
    for selector in ["", ",", "metadata.name=mine"] {
        let path = format!("{WATCHED}/configmaps/mine?timeoutSeconds={}&fieldSelector={selector}", i64::MAX);
        assert_eq!(Events::open(&c, &path).await.text().await, "ADDED mine", "{selector}");
    }
    assert_eq!(Events::open(&c, WATCHED).await.text().await, "ADDED default");
    assert_eq!(c.post(&format!("{WATCHED}/services/kubernetes/proxy/"), &json!({})).await.0, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_that_does_not_read_is_let_go() {
    let h = Harness::with_flags(&["--request-timeout=8s"]).await;
    let (c, watcher) = (h.admin(), h.admin());
    let is_watched = |metrics: &Value| {
        let mut lines = metrics.as_str().unwrap_or_default().lines();
        lines.any(|line| line.contains("longrunning_requests{") && line.contains("configmaps") && line.ends_with(" 1"))
    };
    let _unread = Events::open(&watcher, &format!("{MAPS}?watch=1")).await;
    assert!(is_watched(&c.get("/metrics").await.1));
    // More than the socket buffers hold.
    for n in 0..16 {
        c.post(MAPS, &config_map(&format!("m{n}"), json!({"k": "v".repeat(1_000_000)}))).await;
    }
    crate::custom_resources::until_that(&c, "/metrics", |_, metrics| !is_watched(metrics)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_brief_watch_says_when_it_has_caught_up() {
    let h = Harness::start().await;
    let c = h.admin();
    let first = c.post(MAPS, &config_map("a", json!({}))).await.1;
    c.post(MAPS, &config_map("b", json!({}))).await;
    c.get(MAPS).await;
    let from = api::meta::resource_version(&first);
    let brief = format!("{MAPS}?watch=1&allowWatchBookmarks=true&timeoutSeconds=2&resourceVersion={from}");
    let mut events = Events::open(&c, &brief).await;
    assert_eq!(events.text().await, "ADDED b");
    for when in ["at once", "at its end"] {
        assert_eq!(events.next().await.expect(when)["type"], "BOOKMARK");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_that_goes_at_once_is_marked_first() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let h = Harness::start().await;
    let c = h.admin();
    c.post(PODS, &pod("a")).await;
    let mut events = Events::open(&c, &format!("{PODS}?watch=1")).await;
    assert_eq!(events.text().await, "ADDED a");
    assert_eq!(c.delete(&format!("{PODS}/a"), &json!({"gracePeriodSeconds": 0})).await.0, 200);
    for expected in ["MODIFIED", "DELETED"] {
        let event = events.next().await.expect("an event");
        assert_eq!(event["type"], expected);
        assert!(event["object"]["metadata"]["deletionTimestamp"].is_string(), "{event}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_streaming_list_of_tables_defines_its_columns_once() {
    const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let h = Harness::start().await;
    let c = h.admin();
    let open = async || {
        let query = "watch=1&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan";
        let request = Request::get(format!("{MAPS}?{query}")).header("accept", TABLE).body(Vec::new());
        let stream = c.0.request_stream(request.expect("a request")).await.expect("a stream");
        let stream: std::pin::Pin<Box<dyn AsyncBufRead + Send>> = Box::pin(stream);
        Events(stream.lines())
    };
    let first = open().await.next().await.expect("a bookmark");
    assert_eq!(first["object"]["columnDefinitions"][0]["name"], "Name");
    for name in ["a", "b"] {
        c.post(MAPS, &config_map(name, json!({}))).await;
    }
    let mut events = open().await;
    for name in ["a", "b"] {
        let path = format!("{MAPS}/{name}");
        let (.., mut expected) = c.exchange(http::Method::GET, &path, &[("accept", TABLE)], Vec::new()).await;
        let table = events.next().await.expect("an event")["object"].take();
        // The age can differ.
        expected["rows"][0]["cells"][2] = table["rows"][0]["cells"][2].clone();
        if name == "b" {
            expected["columnDefinitions"] = Value::Null;
        }
        assert_eq!(table, expected);
    }
    let end = events.next().await.expect("a bookmark")["object"].take();
    assert_eq!((&end["columnDefinitions"], &end["rows"][0]["cells"]), (&Value::Null, &json!(["", 0, "<unknown>"])));
    assert_eq!(end["rows"][0]["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
}
