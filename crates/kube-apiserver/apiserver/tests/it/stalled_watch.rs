//! A store that answers requests while its watch is stalled.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use apiserver_storage::listers::Listers as _;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{config_map, until};
use crate::lost_responses::behind;
use crate::separate_stores::etcd;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// A watch stalls at the event of an object with this name, until the test resumes it.
const MARK: &str = "unheard-of";

/// Relays an HTTP/2 connection. `keep` gets the header and payload of each frame from the store, and may edit the payload.
async fn filter_frames(
    server: TcpStream,
    store: String,
    mut keep: impl FnMut([u8; 9], &mut [u8]) -> bool,
) -> std::io::Result<()> {
    let ((mut asked, mut server), (mut answered, mut store)) =
        (server.into_split(), TcpStream::connect(store).await?.into_split());
    tokio::spawn(async move { tokio::io::copy(&mut asked, &mut store).await });
    let mut head = [0; 9];
    loop {
        answered.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        answered.read_exact(&mut payload).await?;
        if keep(head, &mut payload) {
            server.write_all(&[&head[..], &payload].concat()).await?;
        }
    }
}

/// Silences each watch that mentions the mark. Unlike a single response, a watch has sent data before.
async fn relay(server: TcpStream, store: String, is_heard: Arc<AtomicBool>) -> std::io::Result<()> {
    const DATA: u8 = 0;
    let (mut talking, mut silenced) = (HashSet::new(), HashSet::new());
    filter_frames(server, store, |[_, _, _, kind, _, stream @ ..], payload| {
        let tells = kind == DATA && !talking.insert(stream) && String::from_utf8_lossy(payload).contains(MARK);
        silenced.extend((tells && !is_heard.load(Ordering::SeqCst)).then_some(stream));
        kind != DATA || !silenced.contains(&stream)
    })
    .await
}

#[tokio::test]
async fn reads_go_to_the_store_and_another_watch_is_opened() {
    let is_heard = Arc::new(AtomicBool::new(false));
    let switch = is_heard.clone();
    let h = behind(move |server, store| relay(server, store, switch.clone())).await;
    let (c, cached) = (h.admin(), || h.api.cached("configmaps").get(&format!("default/{MARK}")));
    assert_eq!(c.post(MAPS, &config_map(MARK, json!({}))).await.0, 201);
    assert_eq!(c.get(&format!("{MAPS}/{MARK}")).await.1["metadata"]["name"], MARK);
    assert_eq!(c.get(&format!("{MAPS}/none")).await.0, 404);
    assert_eq!(c.get(MAPS).await.1["items"][0]["metadata"]["name"], MARK);
    assert!(cached().is_none());
    is_heard.store(true, Ordering::SeqCst);
    until("the cache has it", async || cached().is_some()).await;
}

#[tokio::test]
async fn nothing_is_made_in_a_namespace_that_has_gone_unheard() {
    let is_heard = Arc::new(AtomicBool::new(true));
    let switch = is_heard.clone();
    let h = behind(move |server, store| relay(server, store, switch.clone())).await;
    assert_eq!(h.admin().post("/api/v1/namespaces", &json!({"metadata": {"name": MARK}})).await.0, 201);
    until("the cache has it", async || h.api.cached("namespaces").get(MARK).is_some()).await;
    is_heard.store(false, Ordering::SeqCst);
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    store.delete(format!("/registry/namespaces/{MARK}"), None).await.expect("deleted");
    let maps = format!("/api/v1/namespaces/{MARK}/configmaps");
    assert_eq!(h.admin().post(&maps, &config_map("a", json!({}))).await.0, 504);
}

#[tokio::test]
async fn metrics_do_not_wait_for_a_secret_that_has_gone_unheard() {
    let h = behind(|server, store| relay(server, store, Arc::default())).await;
    let secret = json!({"metadata": {"name": MARK}});
    assert_eq!(h.admin().post("/api/v1/namespaces/default/secrets", &secret).await.0, 201);
    assert_eq!(h.admin().get("/metrics").await.0, 200);
}

/// Drops the responses that name the store's version until `is_heard`. They then name one that reports watch progress.
async fn hide_version(server: TcpStream, store: String, is_heard: Arc<AtomicBool>) -> std::io::Result<()> {
    let version = etcd(&format!("http://{store}")).await.status().await.expect("a status").version().to_owned();
    filter_frames(server, store, |_, payload| {
        let Some(at) = payload.windows(version.len()).position(|bytes| bytes == version.as_bytes()) else {
            return true;
        };
        payload[at] = b'4';
        is_heard.load(Ordering::SeqCst)
    })
    .await
}

#[tokio::test]
async fn progress_markers_stop_once_the_version_of_the_store_is_known() {
    let is_heard = Arc::new(AtomicBool::new(false));
    let switch = is_heard.clone();
    let h = behind(move |server, store| hide_version(server, store, switch.clone())).await;
    let mut store = etcd(&h.store_url).await;
    let mut writes_marker = async || {
        store.put("outside the prefix", "", None).await.expect("written");
        h.api.caches.wait_until_fresh().await.expect("a consistent read");
        store.delete("/registry/progress", None).await.expect("deleted").deleted() > 0
    };
    until("a marker is written", async || writes_marker().await).await;
    is_heard.store(true, Ordering::SeqCst);
    // Another write can make a single marker unnecessary.
    let mut unmarked = 0;
    until("no markers are written", async || {
        unmarked = if writes_marker().await { 0 } else { unmarked + 1 };
        unmarked == 5
    })
    .await;
}
