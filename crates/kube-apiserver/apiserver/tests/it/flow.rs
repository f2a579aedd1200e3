//! API Priority and Fairness: the classification of requests, and its configuration objects.

use http::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::custom_resources::{until, until_that};
use crate::harness::{Harness, config_map};

const SCHEMAS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
const LEVELS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_classified_by_objects() {
    let h = Harness::start().await;
    let c = h.admin();
    let level = json!({"apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "PriorityLevelConfiguration",
        "metadata": {"name": "mine"}, "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 1,
            "limitResponse": {"type": "Reject"}}}});
    let (code, level) = c.post(LEVELS, &level).await;
    assert_eq!(code, 201, "{level}");
    let rule = json!({"subjects": [{"kind": "User", "user": {"name": "ann"}}],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]});
    let schema = json!({"apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "FlowSchema",
        "metadata": {"name": "mine"}, "spec": {"matchingPrecedence": 300, "rules": [rule],
            "priorityLevelConfiguration": {"name": "mine"}, "distinguisherMethod": {"type": "ByUser"}}});
    let (code, schema) = c.post(SCHEMAS, &schema).await;
    assert_eq!(code, 201, "{schema}");
    let path = format!("{SCHEMAS}/mine");
    let told = until_that(&c, &path, |_, s| s["status"]["conditions"][0]["status"] == "False");
    assert_eq!(told.await["status"]["conditions"][0]["reason"], "Found");

    let ann = h.user("ann", None);
    let (_, headers, _) = ann.exchange(Method::GET, "/version", &[], Vec::new()).await;
    let uid = |object: &Value| object["metadata"]["uid"].as_str().map(str::to_owned);
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    assert_eq!(header("x-kubernetes-pf-flowschema-uid"), uid(&schema));
    assert_eq!(header("x-kubernetes-pf-prioritylevel-uid"), uid(&level));

    // A FlowSchema whose level is missing is skipped.
    c.delete(&format!("{LEVELS}/mine"), &json!({})).await;
    until_that(&c, &path, |_, s| s["status"]["conditions"][0]["status"] == "True").await;
    let (_, headers, _) = ann.exchange(Method::GET, "/version", &[], Vec::new()).await;
    let (_, next) = c.get(&format!("{SCHEMAS}/global-default")).await;
    assert_eq!(headers["x-kubernetes-pf-flowschema-uid"].to_str().ok(), uid(&next).as_deref());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_must_be_there_comes_back() {
    let h = Harness::start().await;
    let c = h.admin();
    let path = format!("{SCHEMAS}/catch-all");
    let (code, before) = c.get(&path).await;
    assert_eq!((code, &before["spec"]["matchingPrecedence"]), (200, &json!(10_000)), "{before}");
    assert_eq!(c.patch(&path, "merge", &json!({"spec": {"matchingPrecedence": 5}})).await.0, 422);
    let suggested = format!("{SCHEMAS}/kube-scheduler");
    let annotations = json!({"apf.kubernetes.io/autoupdate-spec": "false"});
    c.patch(&path, "merge", &json!({"metadata": {"annotations": annotations}})).await;
    assert_eq!(c.delete(&suggested, &json!({})).await.0, 200);
    until(&c, &suggested, 200).await;
    until_that(&c, &path, |_, s| s["metadata"]["annotations"] == before["metadata"]["annotations"]).await;
    assert_eq!(c.delete(&path, &json!({})).await.0, 200);
    let uid = &before["metadata"]["uid"];
    until_that(&c, &path, |code, again| code == 200 && again["metadata"]["uid"] != *uid).await;
    let (code, refused) = c.post(LEVELS, &json!({"metadata": {"name": "x"}, "spec": {"type": "Limited"}})).await;
    let why = "spec.limited: Required value: must not be empty when type is Limited";
    assert!(code == 422 && refused["message"].as_str().is_some_and(|m| m.contains(why)), "{refused}");

    let own = json!({"status": {"conditions": [{"type": "Own", "status": "True"}]}});
    c.patch(&format!("{path}/status"), "merge", &own).await;
    let told = until_that(&c, &path, |_, s| s["status"]["conditions"][1]["type"] == "Dangling").await;
    assert_eq!(told["status"]["conditions"][0]["type"], "Own");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_that_is_not_read_has_its_seat_until_its_time_is_up() {
    assert!(stall("timeout=8s").await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn so_has_the_initial_state_of_a_watch() {
    // The response is aborted at about the same time, so it may or may not be complete.
    drop(stall("watch=1&timeoutSeconds=1").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_wait_for_a_hung_webhook_release_their_seats() {
    let h = Harness::start().await;
    let (c, ann) = (h.admin(), h.user("ann", None));
    let binding = crate::access::binding("ClusterRoleBinding", "ann", "cluster-admin", "ann");
    c.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("https://{}", listener.local_addr().expect("an address"));
    h.validate_config_maps("hung", json!({"url": url, "caBundle": h.ca_bundle()})).await;
    until(&ann, "/api/v1/namespaces/default", 200).await;

    let map = config_map("m", json!({}));
    let write = std::pin::pin!(ann.post("/api/v1/namespaces/default/configmaps", &map));
    let seats_are_free = async {
        let unanswered = listener.accept().await.expect("the webhook is called");
        while crate::metrics::sum(&c, "apiserver_flowcontrol_current_executing_seats", "").await > 0.0 {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        unanswered
    };
    tokio::select! {
        biased;
        (code, status) = write => panic!("the write kept its seat until it ended with {code}: {status}"),
        _unanswered = seats_are_free => {
            let calls = "apiserver_admission_webhook_admission_duration_seconds_count";
            assert_eq!(crate::metrics::sum(&c, calls, "").await, 0.0, "the call is still in progress");
        }
    }
}

/// Fills a level with responses that are not read, waits until it has a free seat again, and reads the first.
async fn stall(query: &str) -> kube::Result<bytes::Bytes> {
    let h = Harness::with_flags(&["--request-timeout=12s"]).await;
    let (c, maps) = (h.admin(), "/api/v1/namespaces/default/configmaps");
    for n in 0..24 {
        c.post(maps, &config_map(&format!("m{n}"), json!({"k": "v".repeat(1_000_000)}))).await;
    }
    let limited =
        json!({"nominalConcurrencyShares": 1, "borrowingLimitPercent": 0, "limitResponse": {"type": "Reject"}});
    c.post(LEVELS, &json!({"metadata": {"name": "few"}, "spec": {"type": "Limited", "limited": limited}})).await;
    let rule = json!({"subjects": [{"kind": "User", "user": {"name": "ann"}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}]});
    let spec = json!({"rules": [rule], "priorityLevelConfiguration": {"name": "few"}});
    c.post(SCHEMAS, &json!({"metadata": {"name": "few"}, "spec": spec})).await;
    let binding = crate::access::binding("ClusterRoleBinding", "ann", "cluster-admin", "ann");
    c.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await;
    until_that(&c, &format!("{SCHEMAS}/few"), |_, s| s["status"]["conditions"][0]["status"] == "False").await;

    let mut stalled = Vec::new();
    loop {
        let request = http::Request::get(format!("{maps}?{query}")).header("accept-encoding", "identity");
        let answer =
            h.user("ann", None).0.send(request.body(Vec::new().into()).expect("a request")).await.expect("a head");
        if answer.status() == 429 {
            break;
        }
        stalled.push(answer.into_body());
        assert!(stalled.len() < 50, "the level has three seats");
    }
    let (_, metrics) = c.get("/metrics").await;
    let seats = |line: &str| metrics.as_str().is_some_and(|all| all.contains(&format!("{line}}} {}\n", stalled.len())));
    assert!(seats(r#"nominal_limit_seats{priority_level="few""#), "{metrics}");
    assert_eq!(c.get("/debug/api_priority_and_fairness/dump_queues").await.0, 200);
    until(&h.user("ann", None), &format!("{maps}/none"), 404).await;
    stalled.remove(0).collect_bytes().await
}

/// A frame of HTTP/2 (RFC 9113, section 4.1).
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;

/// Sends a request over a connection whose streams have a window of one byte.
async fn ask_without_room(h: &Harness, path: &str, user: &str) -> TlsStream<TcpStream> {
    // A length as HPACK has it (RFC 7541, section 5.1), then the text.
    let text = |text: &str| {
        let (mut bytes, mut rest) = (vec![text.len().min(127) as u8], text.len().checked_sub(127));
        while let Some(number) = rest {
            rest = Some(number >> 7).filter(|more| *more > 0);
            bytes.push((number & 127) as u8 | if rest.is_some() { 128 } else { 0 });
        }
        [&bytes, text.as_bytes()].concat()
    };
    // GET and https are in the static table, and so are the names of path and authority.
    let head = [vec![0x82, 0x87, 4], text(path), vec![1], text("a"), vec![0], text("impersonate-user"), text(user)];
    let window_of_one = frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1]);
    let said = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), window_of_one, frame(HEADERS, 5, 1, &head.concat())];
    let mut connection = crate::streams::connect_as(h, &["h2"]).await;
    connection.write_all(&said.concat()).await.expect("written");
    connection
}

async fn until_frame(connection: &mut TlsStream<TcpStream>, kind: u8) {
    let read = async {
        let mut head = [0; 9];
        while head[3] != kind {
            connection.read_exact(&mut head).await.expect("a frame");
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            connection.read_exact(&mut payload).await.expect("all of it");
        }
    };
    tokio::time::timeout(crate::custom_resources::PATIENCE, read).await.expect("such a frame");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_not_read_is_taken_back_and_a_refusal_keeps_no_seat() {
    let h = Harness::start().await;
    let (c, maps) = (h.admin(), "/api/v1/namespaces/default/configmaps");
    c.post(maps, &config_map("m", json!({"k": "v".repeat(100_000)}))).await;
    let binding = crate::access::binding("ClusterRoleBinding", "ann", "cluster-admin", "ann");
    c.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await;
    until(&h.user("ann", None), &format!("{maps}/m"), 200).await;
    until_that(&c, &format!("{SCHEMAS}/global-default"), |_, s| s["status"]["conditions"][0]["status"] == "False")
        .await;
    let seats = async || crate::metrics::sum(&c, "apiserver_flowcontrol_current_executing_seats", "").await;
    // The error repeats the name, with six bytes for each of its bytes.
    for (user, name, held) in [("ann", "m".to_owned(), 1.0), ("eve", "%01".repeat(4000), 0.0)] {
        let mut connection = ask_without_room(&h, &format!("{maps}/{name}?timeout=6s"), user).await;
        until_frame(&mut connection, HEADERS).await;
        assert_eq!(seats().await, held, "{user}");
        until_frame(&mut connection, RESET).await;
    }
}
