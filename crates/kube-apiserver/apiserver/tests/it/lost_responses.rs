//! Writes that the store applies, but answers too late.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::Harness;

const MARK: &str = "example.com/unheard";
/// Longer than the server's deadline for store requests.
const DELAY: Duration = Duration::from_secs(11);

/// Relays a connection, but pauses after the first write that contains the mark.
async fn relay(mut server: TcpStream, store: String) -> std::io::Result<()> {
    let (mut store, mut asked, mut answered) = (TcpStream::connect(store).await?, vec![0; 1 << 16], vec![0; 1 << 16]);
    let mut delay = Some(DELAY);
    server.set_nodelay(true).and(store.set_nodelay(true))?;
    loop {
        tokio::select! {
            Ok(count @ 1..) = store.read(&mut answered) => server.write_all(&answered[..count]).await?,
            Ok(count @ 1..) = server.read(&mut asked) => {
                store.write_all(&asked[..count]).await?;
                if let Some(delay) = delay.take_if(|_| String::from_utf8_lossy(&asked[..count]).contains(MARK)) {
                    let _ = tokio::time::timeout(delay, tokio::io::copy(&mut server, &mut store)).await;
                }
            }
            else => return Ok(()),
        }
    }
}

/// A server whose connections to the store go through `relay`.
pub async fn behind<F>(relay: impl Fn(TcpStream, String) -> F + Send + 'static) -> Harness
where
    F: Future<Output = std::io::Result<()>> + Send + 'static,
{
    let (mut first, listener) = (Harness::start().await, TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    let flag = format!("--etcd-servers=http://{}", listener.local_addr().expect("an address"));
    let store = first.store_url.trim_start_matches("http://").to_owned();
    tokio::spawn(async move {
        while let Ok((server, _)) = listener.accept().await {
            tokio::spawn(relay(server, store.clone()));
        }
    });
    first.forget("--etcd-servers");
    let second = first.beside(&[&flag]).await;
    second.wait_ready().await;
    second
}

#[tokio::test]
async fn a_patch_is_not_applied_twice() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let (h, path) = (behind(relay).await, format!("{MAPS}/a"));
    h.admin().post(MAPS, &json!({"metadata": {"name": "a", "finalizers": ["example.com/first"]}})).await;
    h.admin().get(MAPS).await;
    let append = json!([{"op": "add", "path": "/metadata/finalizers/-", "value": MARK}]);
    assert_eq!(h.admin().patch(&path, "json", &append).await.0, 504);
    assert_eq!(h.admin().get(&path).await.1["metadata"]["finalizers"], json!(["example.com/first", MARK]));
}

#[tokio::test]
async fn a_service_keeps_its_address_and_its_port() {
    let h = behind(relay).await;
    let make = async |name: &str, address: &str, port: u16| {
        let spec = json!({"type": "NodePort", "clusterIP": address, "ports": [{"port": 80, "nodePort": port}]});
        let service = json!({"metadata": {"name": name, "labels": {MARK: ""}}, "spec": spec});
        h.admin().post("/api/v1/namespaces/default/services", &service).await.0
    };
    assert_eq!(make("a", "10.96.0.50", 30_050).await, 504);
    assert_eq!([make("b", "10.96.0.50", 30_051).await, make("c", "10.96.0.51", 30_050).await], [422; 2]);
}

/// The pool drops a connection 90 s after its last request. Dropping the client has the same effect here.
#[tokio::test]
async fn a_client_with_one_old_watch_notices_that_its_server_is_silent() {
    let (h, listener) = (Harness::start().await, TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    let (at, port, cut) = (listener.local_addr().expect("an address"), h.port(), daemon::CancellationToken::new());
    let silence = cut.clone();
    let relay = tokio::spawn(async move {
        let mut ends = (listener.accept().await?.0, TcpStream::connect(("127.0.0.1", port)).await?);
        silence.run_until_cancelled(tokio::io::copy_bidirectional(&mut ends.0, &mut ends.1)).await;
        Ok::<_, std::io::Error>(ends)
    });
    let mut config = client::kubeconfig::read(&h.kubeconfig()).expect("a kubeconfig");
    (config.server, config.files) = (format!("https://{at}").parse().expect("a URL"), Vec::new());
    let asked = http::Request::get("/api/v1/secrets?watch=true").body(client::kube::client::Body::empty());
    let client = client::connect::connect_with_config(config, "test").expect("a client");
    let watch = client.send(asked.expect("a request")).await.expect("an answer");
    drop(client);
    cut.cancel();
    let _open = relay.await;
    tokio::time::pause();
    let ended =
        tokio::time::timeout(Duration::from_secs(100), http_body_util::BodyExt::collect(watch.into_body())).await;
    assert!(ended.is_ok_and(|rest| rest.is_err()));
}
