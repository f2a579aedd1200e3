//! `--egress-selector-config-file`, with the real daemon and one mock proxy for each transport.

use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use daemon::tls::{ClientAuth, ReloadingCert};
use parking_lot::Mutex;
use prost::Message;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixListener};

use crate::grpc::{self, Call};
use crate::harness::{Harness, config_map, pod, until};
use crate::mock_server::{MockServer, file};

/// Connection state of a mock proxy.
#[derive(Default)]
struct Proxy {
    dialed: Mutex<Vec<String>>,
    blocked: Mutex<Vec<String>>,
    closed: Mutex<usize>,
}

#[derive(Message)]
struct Packet {
    #[prost(int32, tag = 1)]
    kind: i32,
    #[prost(message, tag = 2)]
    dial: Option<Dial>,
    #[prost(message, tag = 3)]
    dialed: Option<Dialed>,
    #[prost(message, tag = 4)]
    data: Option<Data>,
    #[prost(message, tag = 5)]
    close: Option<i64>,
    #[prost(message, tag = 6)]
    closed: Option<()>,
}

/// The address and the dial ID.
#[derive(Message)]
struct Dial(#[prost(string, tag = 2)] String, #[prost(int64, tag = 3)] i64);

/// The error, the connection ID and the dial ID.
#[derive(Message)]
struct Dialed(#[prost(string, tag = 1)] String, #[prost(int64, tag = 2)] i64, #[prost(int64, tag = 3)] i64);

#[derive(Message)]
struct Data(#[prost(int64, tag = 1)] i64, #[prost(bytes, tag = 3)] Vec<u8>);

impl Proxy {
    async fn dial(&self, address: &str) -> Option<TcpStream> {
        self.dialed.lock().push(address.to_owned());
        if self.blocked.lock().iter().any(|url| url.ends_with(address)) {
            return None;
        }
        let stream = TcpStream::connect(address).await.ok()?;
        stream.set_nodelay(true).ok().map(|()| stream)
    }

    fn has_dialed(&self, url: &str) -> bool {
        self.dialed.lock().iter().any(|address| url.ends_with(address))
    }

    async fn http_connect(self: Arc<Self>, mut client: apiserver_model::egress::Stream) -> std::io::Result<()> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(client.read_u8().await?.into());
        }
        let address = head.strip_prefix("CONNECT ").and_then(|rest| rest.split(' ').next()).expect(&head);
        let Some(mut backend) = self.dial(address).await else {
            return client.write_all(b"HTTP/1.1 503 Service Unavailable\r\n\r\n").await;
        };
        // Go's server adds this header, which has no meaning in a tunnel.
        client.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n").await?;
        tokio::io::copy_bidirectional(&mut client, &mut backend).await.map(drop)
    }

    async fn konnectivity(self: Arc<Self>, mut call: Call) {
        const ID: i64 = 7;
        assert_eq!(call.path, "/ProxyService/Proxy");
        let Some(Packet { kind: 0, dial: Some(Dial(address, random)), .. }) = call.receive().await else { return };
        let backend = self.dial(&address).await;
        let error = if backend.is_some() { "" } else { "No agent available" };
        call.send(&Packet { kind: 1, dialed: Some(Dialed(error.into(), ID, random)), ..Packet::default() });
        let (Some(mut backend), mut buffer) = (backend, vec![0; 4096]) else { return };
        loop {
            tokio::select! {
                packet = call.receive() => match packet {
                    Some(Packet { kind: 4, data: Some(Data(ID, data)), .. }) => drop(backend.write_all(&data).await),
                    Some(Packet { kind: 2, close: Some(ID), .. }) => break,
                    _ => return,
                },
                Ok(length @ 1..) = backend.read(&mut buffer) => {
                    call.send(&Packet { kind: 4, data: Some(Data(ID, buffer[..length].to_vec())), ..Packet::default() });
                }
            }
        }
        *self.closed.lock() += 1;
        call.send(&Packet { kind: 3, closed: Some(()), ..Packet::default() });
    }

    // Each `serve_` function returns the `connection` of an egress selection.
    fn serve_grpc(self: Arc<Self>, socket: &Path) -> Value {
        grpc::serve(socket, Arc::new(move |call| Box::pin(self.clone().konnectivity(call))));
        json!({"proxyProtocol": "GRPC", "transport": {"uds": {"udsName": socket}}})
    }

    fn serve_unix(self: Arc<Self>, socket: &Path) -> Value {
        let listener = UnixListener::bind(socket).expect("a socket");
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(self.clone().http_connect(Box::new(stream)));
            }
        });
        json!({"proxyProtocol": "HTTPConnect", "transport": {"uds": {"udsName": socket}}})
    }

    async fn serve_tls(self: Arc<Self>, dir: &Path) -> Value {
        let [ca, cert, key] = ["ca.crt", "proxy.crt", "proxy.key"].map(|name| dir.join(name));
        let own = ReloadingCert::load(&dir.join("apiserver.crt"), &dir.join("apiserver.key")).expect("a pair");
        let clients = daemon::tls::trust::ClientTrust::load(&ca).expect("a CA");
        let config = daemon::tls::server_config(own, ClientAuth::Requested(&clients), &[]).expect("a configuration");
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("an address"));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = acceptor.accept(stream).await else { continue };
                assert!(stream.get_ref().1.peer_certificates().is_some());
                assert_eq!(stream.get_ref().1.server_name(), Some("api.default.svc"));
                tokio::spawn(self.clone().http_connect(Box::new(stream)));
            }
        });
        let tls = json!({"caBundle": ca, "clientCert": cert, "clientKey": key, "tlsServerName": "api.default.svc"});
        json!({"proxyProtocol": "HTTPConnect", "transport": {"tcp": {"url": url, "tlsConfig": tls}}})
    }
}

fn port(url: &str) -> u16 {
    url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port")
}

#[tokio::test]
async fn each_network_is_reached_only_through_its_proxy() {
    let mut h = Harness::start().await;
    let (dir, [cluster, control, etcd]) = (h.dir.path().to_owned(), <[Arc<Proxy>; 3]>::default());
    let selections = json!([
        {"name": "cluster", "connection": cluster.clone().serve_grpc(&dir.join("cluster.sock"))},
        {"name": "controlplane", "connection": control.clone().serve_tls(&dir).await},
        {"name": "etcd", "connection": etcd.clone().serve_unix(&dir.join("etcd.sock"))},
    ]);
    let head = "\u{feff}apiVersion: apiserver.k8s.io/v1beta1\r\nkind: EgressSelectorConfiguration\r\n";
    let egress = file(&h.dir, "egress.yaml", &format!("{head}egressSelections: {selections}\r\n"));
    let status = json!({"status": {"authenticated": true, "user": {"username": "ann"}, "allowed": true}});
    let fixed = async |answer: Value| MockServer::start(move |_, _, _| answer.clone()).await;
    let (authn, authz) = (fixed(status.clone()).await, fixed(status).await);
    let (audit, collector, down) = (fixed(Value::Null).await, fixed(Value::Null).await, fixed(Value::Null).await);
    let kubelet = fixed("x".repeat(300_000).into()).await;
    let issuer = MockServer::start(|url, _, _| json!({"issuer": url, "jwks_uri": url, "keys": []})).await;
    let jwt = json!({
        "issuer": {"url": issuer.url, "audiences": ["k"], "certificateAuthority": issuer.ca, "egressSelectorType": "cluster"},
        "claimMappings": {"username": {"claim": "sub", "prefix": ""}},
    });
    let config = |kind: &str, fields: String| {
        file(&h.dir, kind, &format!("{{apiVersion: apiserver.config.k8s.io/v1, kind: {kind}, {fields}}}"))
    };
    let tracing = format!("endpoint: '127.0.0.1:{}', samplingRatePerMillion: 1000000", port(&collector.url));
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, users: [ann]}]}";
    etcd.blocked.lock().push(down.url.clone());
    let flags = [
        format!("--egress-selector-config-file={egress}"),
        format!("--etcd-servers={}", down.url.replace("https", "http")),
        format!("--kubelet-certificate-authority={}", file(&h.dir, "kubelet-ca.crt", &kubelet.ca)),
        format!("--authentication-config={}", config("AuthenticationConfiguration", format!("jwt: [{jwt}]"))),
        format!("--tracing-config-file={}", config("TracingConfiguration", tracing)),
        format!("--authentication-token-webhook-config-file={}", authn.kubeconfig),
        format!("--authorization-webhook-config-file={}", authz.kubeconfig),
        format!("--audit-webhook-config-file={}", audit.kubeconfig),
        format!("--audit-policy-file={}", file(&h.dir, "policy.yaml", policy)),
        "--audit-webhook-mode=blocking-strict".to_owned(),
        "--authorization-mode=RBAC,Webhook".to_owned(),
    ];
    let mut daemon = h.run_program(&flags.each_ref().map(String::as_str), &dir.join("log")).await;
    assert!(etcd.has_dialed(&h.store_url) && etcd.has_dialed(&down.url), "ready with one member unreachable");

    assert_eq!(h.bearer("opaque").get("/api/v1/secrets").await.0, 200);
    assert_eq!([&authn, &authz, &audit].map(|server| control.has_dialed(&server.url)), [true; 3]);
    let parts = [json!({"alg": "ES256"}), json!({"iss": issuer.url}), json!("signature")];
    let token = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    assert_eq!(h.bearer(&token).get("/api").await.0, 401);
    assert!(cluster.has_dialed(&issuer.url));
    check_kubelet(&h, &cluster, &kubelet).await;
    check_admission(&h, &cluster, &control).await;
    h.assert_metrics(&[
        "apiserver_egress_dialer_dial_start_total{protocol=\"http_connect\",transport=\"tcp\"}",
        "apiserver_egress_dialer_dial_failure_count{protocol=\"grpc\",stage=\"proxy\",transport=\"uds\"}",
        "apiserver_authentication_jwt_authenticator_jwks_fetch_last_timestamp_seconds{",
        "apiserver_authentication_jwt_authenticator_jwks_fetch_last_key_set_info{",
    ])
    .await;
    daemon.terminate();
    until("the spans are sent through the proxy", async || control.has_dialed(&collector.url)).await;
}

async fn check_kubelet(h: &Harness, cluster: &Proxy, kubelet: &MockServer) {
    const LOG: &str = "/api/v1/namespaces/default/pods/p/log";
    let status = json!({
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port(&kubelet.url)}},
    });
    let (admin, mut pod) = (h.admin(), pod("p"));
    pod["spec"]["nodeName"] = "n".into();
    assert_eq!(admin.post("/api/v1/nodes", &json!({"metadata": {"name": "n"}, "status": status})).await.0, 201);
    assert_eq!(admin.post("/api/v1/namespaces/default/pods", &pod).await.0, 201);
    assert_eq!(admin.get(LOG).await.1.as_str().map(str::len), Some(300_000));
    until("the tunnel is closed", async || *cluster.closed.lock() == 1).await;
    cluster.blocked.lock().push(kubelet.url.clone());
    let (_, error) = admin.get(LOG).await;
    assert!(error.to_string().contains("egress proxy: No agent available"), "{error}");
    assert_eq!(kubelet.asked.lock().len(), 1, "there is no fallback to a direct connection");
}

async fn check_admission(h: &Harness, cluster: &Proxy, control: &Proxy) {
    let (admin, webhook) = (h.admin(), MockServer::admission_webhook().await);
    let service = json!({"metadata": {"name": "s"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    assert_eq!(admin.post("/api/v1/namespaces/default/services", &service).await.0, 201);
    let behind_service = format!("localhost:{}", port(&webhook.url));
    cluster.blocked.lock().push(behind_service.clone());
    let (ca, map) = (BASE64_STANDARD.encode(&webhook.ca), config_map("m", json!({})));
    let create = async || admin.post("/api/v1/namespaces/default/configmaps?dryRun=All", &map).await.0;
    h.validate_config_maps("url", json!({"url": webhook.url, "caBundle": ca})).await;
    until("the URL is called", async || create().await == 201 && control.has_dialed(&webhook.url)).await;
    let service = json!({"namespace": "default", "name": "s", "port": port(&webhook.url)});
    h.validate_config_maps("service", json!({"service": service, "caBundle": ca})).await;
    until("the Service is called", async || create().await == 500 && cluster.has_dialed(&behind_service)).await;
    assert!(!control.has_dialed(&behind_service) && !cluster.has_dialed(&webhook.url));
}
