//! `--etcd-servers-overrides`, with real stores.

use apiserver_storage::listers::Listers as _;
use etcd_client::{GetOptions, KeyValue};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::harness::{self, Client, Harness, Process, config_map, until};
use crate::lease_move::{self, GUARD};
use crate::mock_server::file;
use crate::watches::Events;

const EVENTS: &str = "/api/v1/namespaces/default/events";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A store that keeps its URL when it is killed and started again.
pub struct Restartable {
    pub url: String,
    address: watch::Sender<String>,
    process: Option<Process>,
    dir: TempDir,
}

impl Restartable {
    pub async fn stopped() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let (address, target) = watch::channel(String::new());
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let target = target.borrow().clone();
                tokio::spawn(async move {
                    let mut store = TcpStream::connect(target).await?;
                    client.set_nodelay(true).and(store.set_nodelay(true))?;
                    tokio::io::copy_bidirectional(&mut client, &mut store).await
                });
            }
        });
        Self { url, address, process: None, dir: tempfile::tempdir().expect("a directory") }
    }

    pub async fn started() -> Self {
        let mut store = Self::stopped().await;
        store.restart().await;
        store
    }

    pub async fn restart(&mut self) {
        self.process = None;
        let (process, url) = harness::store(self.dir.path());
        self.process = Some(process);
        until("the store responds", async || etcd(&url).await.get("a", None).await.is_ok()).await;
        self.address.send_replace(url.trim_start_matches("http://").to_owned());
    }

    fn holds(&self, resource: &str) -> String {
        format!("--etcd-servers-overrides={resource}#{}", self.url)
    }

    fn holds_leases(&self) -> String {
        self.holds("coordination.k8s.io/leases")
    }
}

pub async fn etcd(url: &str) -> etcd_client::Client {
    etcd_client::Client::connect([url], None).await.expect("a client")
}

async fn keys(url: &str, prefix: &str) -> Vec<KeyValue> {
    let options = Some(GetOptions::new().with_prefix());
    etcd(url).await.get(format!("/registry/{prefix}"), options).await.expect("a response").take_kvs()
}

fn event(name: &str) -> Value {
    json!({"metadata": {"name": name}, "involvedObject": {"kind": "Pod", "namespace": "default", "name": "p"}})
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

async fn count(client: &Client, path: &str) -> Option<usize> {
    client.get(path).await.1["items"].as_array().map(Vec::len)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_separate_store_is_encrypted_compacted_and_read_consistently() {
    let store = Restartable::started().await;
    let key = json!({"aescbc": {"keys": [{"name": "k", "secret": "MDEyMzQ1Njc4OWFiY2RlZg=="}]}});
    let encryption = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["events"], "providers": [key]}],
    });
    let encryption = format!("--encryption-provider-config={}", file(&store.dir, "keys.yaml", &encryption.to_string()));
    let (events, leases) = (store.holds("/events"), store.holds_leases());
    let first = Harness::with_flags(&[&events, &leases, &encryption]).await;
    let second = first.beside(&[&events, &leases, &encryption, "--advertise-address=10.77.0.2"]).await;
    second.wait_ready().await;
    let (writer, reader) = (first.admin(), second.admin());
    for (path, object, prefix) in [(EVENTS, event("a"), "events/default/"), (LEASES, named("a"), "leases/default/")] {
        until("it has loaded", async || count(&reader, path).await == Some(0)).await;
        let mut watch = Events::open(&reader, &format!("{path}?watch=1")).await;
        assert_eq!(writer.post(path, &object).await.0, 201);
        assert_eq!(count(&reader, path).await, Some(1));
        assert_eq!(watch.text().await, "ADDED a");
        assert_eq!((keys(&store.url, prefix).await.len(), keys(&first.store_url, prefix).await.len()), (1, 0));
        // A resourceVersion of another store must not leave the watch silent.
        let mut foreign = Events::open(&reader, &format!("{path}?watch=1&resourceVersion=999999")).await;
        assert_eq!(foreign.text().await, "ERROR ");
    }
    let stored = keys(&store.url, "events/default/").await.remove(0);
    assert!(stored.lease() != 0 && stored.value().starts_with(b"k8s:enc:aescbc:"));
    assert_eq!(writer.get("/readyz/etcd-override-readiness-0").await.0, 200);
    assert_eq!(writer.get("/healthz/etcd-override-0").await.0, 200);
    first.assert_metrics(&[r#"apiserver_storage_size_bytes{storage_cluster_id="etcd-1"}"#]).await;

    let _compactor = first.beside(&[&events, &leases, &encryption, "--etcd-compaction-interval=100ms"]).await;
    let old = || Some(GetOptions::new().with_revision(stored.mod_revision()));
    until("it is compacted", async || etcd(&store.url).await.get("a", old()).await.is_err()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_events_store_may_be_down_or_lose_its_data() {
    let mut store = Restartable::stopped().await;
    let h = Harness::with_flags(&[&store.holds("/events")]).await;
    let c = h.admin();
    until("the outage is noticed", async || c.get(EVENTS).await.0 == 503).await;
    assert_eq!(c.post(EVENTS, &event("a")).await.0, 503);
    assert_eq!(c.delete(EVENTS, &json!({})).await.0, 503, "the namespace controller must retry");
    assert_eq!([c.get("/livez").await.0, c.get("/readyz").await.0, c.get("/healthz").await.0], [200; 3]);
    assert_eq!([c.post(MAPS, &config_map("a", json!({}))).await.0, c.post(LEASES, &named("a")).await.0], [201; 2]);
    h.assert_metrics(&[r#"apiserver_storage_override_up{storage_cluster_id="etcd-1"} 0"#]).await;

    for _ in 0..2 {
        store.process = None;
        store.dir = tempfile::tempdir().expect("a directory");
        store.restart().await;
        until("the empty store is served", async || count(&c, EVENTS).await == Some(0)).await;
        assert_eq!(c.post(EVENTS, &event("a")).await.0, 201);
        assert_eq!(count(&c, EVENTS).await, Some(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_events_store_is_noticed_although_its_revision_is_higher() {
    let (mut store, replacement) = tokio::join!(Restartable::started(), Restartable::started());
    let h = Harness::with_flags(&[&store.holds("/events")]).await;
    let (c, mut other_writer) = (h.admin(), etcd(&replacement.url).await);
    assert_eq!(c.post(EVENTS, &event("a")).await.0, 201);
    until("the Event is cached", async || count(&c, EVENTS).await == Some(1)).await;
    for _ in 0..20 {
        other_writer.put("/registry/padding", "", None).await.expect("written");
    }
    store.address.send_replace(replacement.address.borrow().clone());
    store.process = None;
    until("the lost Event is gone", async || count(&c, EVENTS).await == Some(0)).await;
    assert_eq!(c.post(EVENTS, &event("a")).await.0, 201);
    assert_eq!(count(&c, EVENTS).await, Some(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstream_servers_that_filled_the_lease_store_are_not_locked_out() {
    let store = Restartable::started().await;
    let lease = json!({"kind": "Lease", "apiVersion": "coordination.k8s.io/v1", "metadata": {"name": "a"}});
    etcd(&store.url).await.put("/registry/leases/default/a", lease.to_string(), None).await.expect("written");
    let h = Harness::with_flags(&[&store.holds_leases()]).await;
    assert_eq!((count(&h.admin(), LEASES).await, lease_move::stored(&h.store_url, GUARD).await), (Some(1), None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_whose_flag_would_hide_leases_does_not_start() {
    let (store, other) = tokio::join!(Restartable::started(), Restartable::started());
    let h = Harness::with_flags(&[&store.holds_leases()]).await;
    assert!(lease_move::stored(&h.store_url, GUARD).await.is_some(), "older servers would ignore the marker");
    etcd(&h.store_url).await.put("/existing/leases/default/a", "{}", None).await.expect("written");
    let elsewhere = other.holds_leases();
    for (flags, expected) in [
        (vec![], "were moved"),
        (vec![&*elsewhere], "does not hold"),
        (vec![&*elsewhere, "--etcd-prefix=/existing"], "would hide"),
    ] {
        let error = h.startup_error(&flags).await;
        assert!(error.contains(expected), "{flags:?}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_copy_of_the_lease_store_is_used_at_a_time() {
    let (store, copy) = tokio::join!(Restartable::started(), Restartable::started());
    let mut first = Harness::with_flags(&[&store.holds_leases()]).await;
    assert_eq!(first.admin().post(LEASES, &named("a")).await.0, 201);
    let mirror = async || {
        for kv in keys(&store.url, "").await {
            etcd(&copy.url).await.put(kv.key(), kv.value(), None).await.expect("written");
        }
    };
    mirror().await;
    // While the copy is current, nothing tells it from the original.
    let (on_original, on_copy) = (store.holds_leases(), copy.holds_leases());
    let second = first.beside(&[&on_copy, "--advertise-address=10.77.0.2"]).await;
    until("the copy is served", async || {
        mirror().await;
        second.admin().get(LEASES).await.0 == 200
    })
    .await;
    let is_refused = async || second.admin().get(LEASES).await.1["message"].to_string().contains("different copy");
    until("the copy is refused", is_refused).await;
    assert_eq!(second.admin().post(LEASES, &named("b")).await.0, 503);
    let error = first.startup_error(&[&on_copy]).await;
    assert!(error.contains("different copy"), "{error}");
    let mut third = first.beside(&[&on_original, "--advertise-address=10.77.0.3"]).await;
    third.wait_ready().await;
    assert_eq!(third.admin().post(LEASES, &named("b")).await.0, 201);

    // A restored copy may replace the original once nothing uses that.
    tokio::join!(first.drain(), third.drain());
    until("the copy is served", async || second.admin().get(&format!("{LEASES}/a")).await.0 == 200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_marker_fences_leases_until_it_is_removed() {
    const MARKER: &str = "/registry/leases-location";
    let h = Harness::start().await;
    let (c, mut store) = (h.admin(), etcd(&h.store_url).await);
    let mut watch = Events::open(&c, &format!("{LEASES}?watch=1")).await;
    store.put(MARKER, "moved x", None).await.expect("written");
    assert_eq!(c.post(LEASES, &named("a")).await.0, 503);
    assert_eq!(watch.text().await, "ERROR ");
    assert_eq!([c.get(LEASES).await.0, c.get("/readyz").await.0, c.get(MAPS).await.0], [503, 500, 200]);
    store.delete(MARKER, None).await.expect("deleted");
    h.wait_ready().await;
    assert_eq!(c.post(LEASES, &named("a")).await.0, 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_create_cannot_enter_a_namespace_that_was_emptied() {
    use apiserver_model::egress::Dialer;
    use apiserver_storage::cache::{Caches, ResourceStore};
    use apiserver_storage::store::{Config, Precondition, Written};

    const NAMESPACE: &str = "/api/v1/namespaces/n";
    let store = Restartable::started().await;
    let h = Harness::with_flags(&[&store.holds_leases()]).await;
    let (_, namespace) = h.admin().post("/api/v1/namespaces", &named("n")).await;
    let admitted_at = api::meta::resource_version(&namespace).parse().expect("a revision");
    let leases = h.api.caches.resource(h.api.kind("coordination.k8s.io", "v1", "leases"));
    let create = async |leases: &ResourceStore, name: &str| {
        let lease = json!({"kind": "Lease", "apiVersion": "coordination.k8s.io/v1", "metadata": {"name": name}});
        let over = Precondition { at: 0, guard: Some(("/registry/namespaces/n", admitted_at)) };
        leases.put(&leases.key("n", name), over, lease.to_string().as_bytes(), None).await
    };
    assert_eq!(h.admin().patch(NAMESPACE, "merge", &json!({"metadata": {"labels": {"a": "b"}}})).await.0, 200);
    assert!(matches!(create(&leases, "kept").await, Ok(Written::At(_))));

    // A server whose cache still shows the namespace as active, and that cannot learn otherwise.
    let config = Config { servers: vec![store.url.clone()], ..h.api.config.store.clone() };
    let separate = h.api.store.connect_separate(&config, Dialer::default()).await.expect("a client");
    let (stale, _) = Caches::new(h.api.builtin.stored_kinds().collect(), h.api.store.clone(), Some(separate), None);
    let stale_leases = stale.resource(h.api.kind("coordination.k8s.io", "v1", "leases"));
    tokio::select! {
        () = stale.clone().run_feeds(h.api.store.clone()) => panic!("the feeds stopped"),
        ((), started) = futures::future::join(stale.wait_loaded(), stale_leases.wait_until_loaded()) => started.expect("served"),
    }
    assert!(matches!(create(&stale_leases, "also-kept").await, Ok(Written::At(_))));

    assert_eq!(h.admin().delete(NAMESPACE, &json!({})).await.0, 200);
    for _ in 0..2 {
        assert_eq!(count(&h.admin(), &LEASES.replace("default", "n")).await, Some(2));
    }
    assert_eq!(keys(&store.url, "leases-namespace-fence").await[0].version(), 1);
    assert!(matches!(create(&leases, "late").await, Ok(Written::Conflict(None))));
    assert!(!matches!(create(&stale_leases, "late").await, Ok(Written::At(_))));
    assert_eq!(keys(&store.url, "leases/n/").await.len(), 2);
    assert_eq!(h.admin().post(LEASES, &named("a")).await.0, 201, "other namespaces stay open");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_that_earlier_versions_ignored_still_start() {
    let first = Harness::start().await;
    // The last one lacks --etcd-cafile.
    for (n, value) in ["", ",/events#,/events#ftp://a:1,/events#a#b", "/events#https://127.0.0.1:1"].iter().enumerate()
    {
        let h = first.beside(&[&format!("--etcd-servers-overrides={value}")]).await;
        h.wait_ready().await;
        assert_eq!(h.admin().post(EVENTS, &event(&format!("e{n}"))).await.0, 201, "{value}");
        assert_eq!(keys(&first.store_url, &format!("events/default/e{n}")).await.len(), 1, "{value}");
    }
}
