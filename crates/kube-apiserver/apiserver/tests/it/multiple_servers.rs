//! Two API servers on one store.

use http::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{Harness, until};

const SERVICES: &str = "/api/v1/namespaces/default/services";

async fn endpoints(h: &Harness) -> Value {
    h.admin().get("/api/v1/namespaces/default/endpoints/kubernetes").await.1["subsets"][0]["addresses"].take()
}

#[tokio::test]
async fn all_servers_are_endpoints_and_no_node_port_is_given_twice() {
    const PORTS: &str = "--service-node-port-range=30000-30003";
    let a = Harness::with_flags(&[PORTS]).await;
    let mut b = a.beside(&[PORTS, "--advertise-address=10.77.0.2"]).await;
    b.wait_ready().await;
    assert_eq!(endpoints(&a).await, json!([{"ip": "10.77.0.1"}, {"ip": "10.77.0.2"}]));

    let service = json!({"metadata": {"generateName": "s-"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
    let clients = [a.admin(), b.admin()];
    let made = futures::future::join_all(clients.iter().cycle().take(6).map(|c| c.post(SERVICES, &service))).await;
    let mut ports: Vec<u64> =
        made.iter().filter_map(|(_, made)| made["spec"]["ports"][0]["nodePort"].as_u64()).collect();
    ports.sort_unstable();
    assert_eq!(ports, [30_000, 30_001, 30_002, 30_003], "{made:?}");

    let name = made.iter().find_map(|(_, made)| made["metadata"]["name"].as_str()).expect("one was made");
    assert_eq!(clients[1].delete(&format!("{SERVICES}/{name}"), &json!({})).await.0, 200);
    b.drain().await;
    until("who stops is no endpoint", async || endpoints(&a).await == json!([{"ip": "10.77.0.1"}])).await;
    assert_eq!(clients[0].post(SERVICES, &service).await.0, 201, "what the other has given back is free");
    the_namespace_of_leases_comes_back(&a).await;
}

#[tokio::test]
async fn resources_that_only_a_peer_serves_are_proxied() {
    const GROUPS: &str = "/apis/scheduling.k8s.io/v1alpha2/namespaces/default/podgroups";
    let mut h = Harness::start().await;
    let dir = h.dir.path().to_owned();
    let ca = |flag| format!("--{flag}={}/ca.crt", dir.display());
    let (peer_ca, proxy_ca) = (ca("peer-ca-file"), ca("requestheader-client-ca-file"));
    let flags = [
        &*peer_ca,
        &*proxy_ca,
        "--peer-advertise-ip=127.0.0.1",
        "--peer-advertise-port=",
        "--requestheader-allowed-names=front-proxy-client",
        "--requestheader-username-headers=X-Remote-User",
        "--requestheader-group-headers=X-Remote-Group",
    ];
    let peer = h.run_program(&[&flags[..], &crate::groups::SWITCHED_ON].concat(), &dir.join("peer.log")).await;
    let _local = h.run_program(&flags, &dir.join("local.log")).await;
    let c = h.admin();
    until("the peer is discovered", async || c.get(GROUPS).await.0 == 200).await;
    let group = json!({"metadata": {"name": "g"}, "spec": {"schedulingPolicy": {"basic": {}}}});
    let (code, created) = c.post(GROUPS, &group).await;
    assert_eq!(code, 201, "{created}");
    assert_eq!(h.user("ann", None).get(GROUPS).await.0, 403);
    assert_eq!(c.get("/apis/scheduling.k8s.io/v1alpha2/others").await.0, 404);
    assert_eq!(c.exchange(Method::GET, GROUPS, &[("x-kubernetes-peer-proxied", "true")], Vec::new()).await.0, 404);
    for (version, kind, is_listed) in [
        ("v2", "APIGroupDiscoveryList", true),
        ("v2;profile=nopeer", "APIGroupDiscoveryList", false),
        ("v2beta1", "APIGroupDiscoveryList", true),
        ("v3", "APIGroupList", false),
    ] {
        let accept = format!("application/json;g=apidiscovery.k8s.io;as=APIGroupDiscoveryList;v={version},*/*");
        let (_, _, list) = c.exchange(Method::GET, "/apis", &[("accept", &accept)], Vec::new()).await;
        assert_eq!((&list["kind"], list.to_string().contains("podgroups")), (&json!(kind), is_listed), "{version}");
    }
    drop(peer);
    assert_eq!(c.get(GROUPS).await.0, 503);
    h.assert_metrics(&[r#"apiserver_rerouted_request_total{code="201",group="scheduling.k8s.io""#]).await;
    let error = h.startup_error(&[flags[2], "--feature-gates=UnknownVersionInteroperabilityProxy=false"]).await;
    assert!(error.contains("--peer-* flags require"), "{error}");
}

#[tokio::test]
async fn renewing_an_announcement_does_not_write() {
    let h = Harness::start().await;
    let announce = async |value| {
        h.api.store.put_with_ttl("/server", value, std::time::Duration::from_secs(60)).await.expect("announced");
        h.api.store.get("/server").await.expect("readable").0.expect("present").revision
    };
    let first = announce("a").await;
    assert_eq!(announce("a").await, first);
    assert!(announce("b").await > first);
}

async fn the_namespace_of_leases_comes_back(h: &Harness) {
    const PATH: &str = "/api/v1/namespaces/kube-node-lease";
    let c = h.admin();
    let (_, mut namespace) = c.delete(PATH, &json!({})).await;
    namespace["spec"] = json!({});
    assert_eq!(c.put(&format!("{PATH}/finalize"), &namespace).await.0, 200);
    until("it is made again", async || c.get(PATH).await.1["status"]["phase"] == "Active").await;
}

#[tokio::test]
async fn one_server_gives_no_node_port_twice_either() {
    let h = Harness::with_flags(&["--service-node-port-range=30000-30003"]).await;
    let (c, service) = (h.admin(), |spec: Value| json!({"metadata": {"generateName": "s-"}, "spec": spec}));
    let any = service(json!({"type": "NodePort", "ports": [{"port": 80}]}));
    let made = futures::future::join_all((0..8).map(|_| c.post(SERVICES, &any))).await;
    let mut ports = Vec::from_iter(made.iter().filter_map(|(_, made)| made["spec"]["ports"][0]["nodePort"].as_u64()));
    ports.sort_unstable();
    assert_eq!(ports, [30_000, 30_001, 30_002, 30_003], "{made:?}");
    let named =
        service(json!({"type": "ExternalName", "externalName": "a.b", "ports": [{"port": 80, "nodePort": 30_000}]}));
    assert_eq!(c.post(SERVICES, &named).await.0, 422);
}

#[tokio::test]
async fn node_ports_are_shared_with_upstream_through_its_bitmap() {
    const KEY: &str = "/registry/ranges/servicenodeports";
    let h = Harness::with_flags(&["--service-node-port-range=30000-30003"]).await;
    let (c, path) = (h.admin(), format!("{SERVICES}/a"));
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    // Upstream has allocated 30000 and 30001, and has not yet written their Service.
    store.put(KEY, r#"{"range":"30000-30003","data":"Aw=="}"#, None).await.expect("written");
    let mut bitmap = async || {
        let found = store.get(KEY, None).await.expect("read");
        serde_json::from_slice::<Value>(found.kvs()[0].value()).expect("JSON")["data"].take()
    };
    let service = |port: u16| json!({"metadata": {"name": "a"}, "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]}});
    assert_eq!(c.post(SERVICES, &service(30_001)).await.0, 422);
    assert_eq!(c.post(&format!("{SERVICES}?dryRun=All"), &service(30_003)).await.0, 201);
    assert_eq!(c.post(SERVICES, &service(30_002)).await.0, 201);
    assert_eq!(c.post(SERVICES, &service(30_003)).await.0, 409);
    assert_eq!(bitmap().await, "Bw==", "0b0111: a dry run and a failed write keep no port");
    assert_eq!(c.put(&path, &service(30_003)).await.0, 200);
    assert_eq!(bitmap().await, "Cw==", "0b1011");
    assert_eq!(c.delete(&path, &json!({})).await.0, 200);
    assert_eq!(bitmap().await, "Aw==", "0b0011");
}

/// The store's watch event for the binding reaches the second server late.
#[tokio::test]
async fn a_right_that_one_server_has_taken_away_is_gone_at_the_other() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    let (mut a, listener) = (Harness::start().await, TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    let flag = format!("--etcd-servers=http://{}", listener.local_addr().expect("an address"));
    let store = a.store_url.trim_start_matches("http://").to_owned();
    tokio::spawn(async move {
        while let Ok((server, _)) = listener.accept().await {
            tokio::spawn(late(server, store.clone()));
        }
    });
    a.forget("--etcd-servers");
    let b = a.beside(&[&flag, "--advertise-address=10.77.0.2"]).await;
    b.wait_ready().await;
    let (role, subject) =
        (json!({"kind": "ClusterRole", "name": "cluster-admin"}), json!({"kind": "User", "name": "ann"}));
    let mut binding = json!({"metadata": {"name": "revoked"}, "roleRef": role, "subjects": [subject, {"kind": "User", "name": "system:anonymous"}]});
    let (ann, nobody) = (b.user("ann", None), b.nobody());
    for (who, method, path) in [
        (&ann, Method::POST, MAPS.to_owned()),
        (&nobody, Method::POST, MAPS.to_owned()),
        (&ann, Method::GET, format!("{MAPS}?resourceVersion=0&continue=x")),
        (&ann, Method::GET, "/api/v1/namespaces/default/pods/p/log?resourceVersion=0".to_owned()),
    ] {
        let code = async || who.exchange(method.clone(), &path, &[], Vec::new()).await.0;
        assert_eq!(a.admin().post(BINDINGS, &binding).await.0, 201);
        until("it is allowed", async || code().await != 403).await;
        assert_eq!(a.admin().delete(&format!("{BINDINGS}/revoked"), &json!({})).await.0, 200);
        assert_eq!(code().await, 403, "{path}");
    }
    let rule = json!({"apiGroups": [""], "resources": ["users", "groups"], "verbs": ["impersonate"]});
    let role = json!({"metadata": {"name": "actor"}, "rules": [rule]});
    assert_eq!(a.admin().post("/apis/rbac.authorization.k8s.io/v1/clusterroles", &role).await.0, 201);
    binding["roleRef"]["name"] = "actor".into();
    assert_eq!(a.admin().post(BINDINGS, &binding).await.0, 201);
    let as_another = [("impersonate-user", "x"), ("impersonate-group", "system:masters")];
    let code = async || nobody.exchange(Method::GET, MAPS, &as_another, Vec::new()).await.0;
    until("it is allowed", async || code().await == 200).await;
    assert_eq!(a.admin().delete(&format!("{BINDINGS}/revoked"), &json!({})).await.0, 200);
    assert_eq!(code().await, 403);
}

async fn late(server: TcpStream, store: String) -> std::io::Result<()> {
    let ((mut asked, mut server), (mut answered, mut store)) =
        (server.into_split(), TcpStream::connect(store).await?.into_split());
    tokio::spawn(async move { tokio::io::copy(&mut asked, &mut store).await });
    let mut said = vec![0; 1 << 16];
    while let count @ 1.. = answered.read(&mut said).await? {
        if String::from_utf8_lossy(&said[..count]).contains("/revoked") {
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        }
        server.write_all(&said[..count]).await?;
    }
    Ok(())
}
