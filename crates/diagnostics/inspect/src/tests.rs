use diagnosis::Verdict;
use futures::future::BoxFuture;
use kube::client::Body;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::discovery::resolve;
use crate::target::Target;
use crate::transport::{BoxError, Transport};
use crate::why::explain;

/// Serves discovery, and passes other paths to the function.
struct Server(fn(&str) -> (u16, Value));

impl Transport for Server {
    fn get<'a>(&'a self, path: &'a str, _: &'a str) -> BoxFuture<'a, Result<http::Response<Body>, BoxError>> {
        let resources = |plural: &str, kind: &str, short: &str| {
            json!({"resources": [{"name": format!("{plural}/status"), "kind": kind},
                {"name": plural, "kind": kind, "shortNames": [short], "namespaced": true}]})
        };
        let group = |name| json!({"name": name, "versions": [{"version": "v1"}, {"version": "v2"}], "preferredVersion": {"version": "v2"}});
        let (status, body) = match path {
            "/api/v1" => (200, resources("services", "Service", "svc")),
            "/apis" => (200, json!({"groups": [group("down.test"), group("example.test")]})),
            "/apis/example.test/v1" | "/apis/example.test/v2" => (200, resources("widgets", "Widget", "wd")),
            _ => self.0(path),
        };
        let response = http::Response::builder().status(status).header("date", "Thu, 01 Jan 2015 00:05:00 GMT");
        Box::pin(async move { Ok(response.body(Body::from(body.to_string().into_bytes()))?) })
    }
}

async fn diagnose(server: fn(&str) -> (u16, Value)) -> Result<diagnosis::Diagnosis, crate::transport::Error> {
    explain(&Server(server), "n", &"svc/web".parse()?, None, &[]).await
}

#[tokio::test]
async fn names_resolve_although_a_group_is_unavailable() {
    let server = Server(|_| (503, Value::Null));
    for (names, path) in [
        (&["svc", "Service", "services", "services.", "service.v1."][..], "/api/v1/namespaces/n/services/a%3Fb"),
        (
            &["wd", "WIDGET", "widgets.example", "widget.example.test"],
            "/apis/example.test/v2/namespaces/n/widgets/a%3Fb",
        ),
        (&["widgets.v1.example.test"], "/apis/example.test/v1/namespaces/n/widgets/a%3Fb"),
    ] {
        for name in names {
            assert_eq!(resolve(&server, name).await.expect(name).path("n", "a?b"), path);
        }
    }
    assert!(resolve(&server, "services.example.test").await.is_err());
    assert!(resolve(&server, "nothing").await.expect_err("unknown").to_string().contains("down.test/v1 failed"));
}

#[tokio::test]
async fn lists_continue_and_oversized_pages_shrink() {
    let report = diagnose(|path| match path.rsplit_once('&').map(|(_, limit)| limit) {
        None => (200, json!({"metadata": {"name": "web"}})),
        Some("limit=250") => (200, json!({"padding": "x".repeat(2 << 20)})),
        _ if path.contains("continue=a%2Bb") => (200, json!({"items": [{"endpoints": [{}]}]})),
        _ => (200, json!({"items": null, "metadata": {"continue": "a+b"}})),
    });
    assert_eq!(report.await.expect("a report").verdict, Verdict::Healthy);
}

#[tokio::test]
async fn only_an_unreadable_target_is_an_error() {
    assert_eq!(diagnose(|_| (403, Value::Null)).await.expect_err("forbidden").code(), 403);
    let report =
        diagnose(|path| (if path.ends_with("/web") { 200 } else { 403 }, json!({"metadata": {}, "message": "no"})));
    let report = report.await.expect("a report");
    assert_eq!((report.verdict, &*report.unchecked[0].reason), (Verdict::Unknown, "no"));
}

#[test]
fn aggregated_discovery_gives_each_watchable_type_once() {
    let resource = |plural, verbs: &[&str]| json!({"resource": plural, "responseKind": {"kind": "K"}, "scope": "Cluster", "verbs": verbs});
    let [new, old] = ["new", "old"].map(|plural| resource(plural, &["list", "watch"]));
    let versions = json!([{"version": "v2", "resources": [new, resource("metrics", &["list"])]}, {"version": "v1", "resources": [new, old]}]);
    let found = crate::discovery::watchable_resources(
        &json!({"items": [{"metadata": {"name": "a.test"}, "versions": versions}]}),
    );
    let paths = Vec::from_iter(found.expect("aggregated").iter().map(|it| it.path("n", "")));
    assert_eq!(paths, ["/apis/a.test/v2/new", "/apis/a.test/v1/old"]);
    assert!(crate::discovery::watchable_resources(&json!({"groups": []})).is_none());
}

#[tokio::test]
async fn ages_use_the_server_clock() {
    let report =
        diagnose(|_| (200, json!({"metadata": {"deletionTimestamp": "2015-01-01T00:00:00Z", "finalizers": ["a"]}})));
    assert_eq!(report.await.expect("a report").findings[0].evidence, ["Deletion has been due for 5m"]);
}

#[test]
fn empty_paths_in_a_kubeconfig_are_absent() {
    let path = std::env::temp_dir().join(format!("coxswain-empty-paths-{}", std::process::id()));
    let file = json!({
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "clusters": [{"name": "a", "cluster": {"server": "https://a.test", "certificate-authority": ""}}],
        "users": [{"name": "a", "user": {"client-certificate": "", "client-key": "", "tokenFile": ""}}],
    });
    std::fs::write(&path, file.to_string()).expect("writable");
    let of_daemon = client::kubeconfig::read(&path);
    let of_command = crate::connect::ConnectArgs { kubeconfig: Some(path.clone()), ..Default::default() }.load();
    std::fs::remove_file(&path).expect("written above");
    for context in [of_daemon.expect("valid"), of_command.expect("valid")] {
        assert!(context.settings.ca.is_empty() && context.settings.user.is_anonymous());
    }
}

#[test]
fn random_arguments_round_trip_or_fail_and_print_safely() {
    let parts =
        ["svc/a", "pod/a", "/", "/b", ":80", ":", "0", "/udp", "[::1]", "10.0.0.1", "..", "é", "\x1b", "\u{9b}", "\n"];
    let (mut rng, mut accepted) = (rand::rngs::StdRng::seed_from_u64(1), 0);
    for _ in 0..3000 {
        let text = String::from_iter((0..rng.random_range(0..5)).map(|_| parts[rng.random_range(0..parts.len())]));
        if let Ok(destination) = text.parse::<diagnosis::Destination>() {
            assert_eq!(destination.to_string().parse(), Ok(destination));
            accepted += 1;
        }
        if let Ok(Target { resource, name }) = text.parse() {
            assert!(format!("{resource}/{name}") == text && name != ".." && !name.contains('/'));
        }
        let json = diagnosis::json_text(&json!(text));
        assert!(!(diagnosis::escape(&text) + json.trim_end()).contains(char::is_control), "{text:?}");
        assert_eq!(serde_json::from_str::<Value>(&json).expect("JSON"), text);
    }
    assert!(accepted > 20);
}

#[test]
fn only_the_pods_own_answer_says_whether_a_port_is_open() {
    use diagnosis::ConnectResult::{Accepted, Http, Refused};
    for (message, expected) in [
        ("error trying to reach service: dial tcp 10.0.0.1:80: connect: connection refused", Some(Refused)),
        ("error trying to reach service: dial tcp 10.0.0.1:80: Connection refused (os error 111)", Some(Refused)),
        ("error trying to reach service: dial unix /run/egress.sock: connect: connection refused", None),
        ("error trying to reach service: dial tcp 10.0.0.1:80: i/o timeout", None),
        ("error trying to reach service: tls: first record does not look like a TLS handshake", Some(Accepted)),
        ("the API server responded with 503 Service Unavailable", Some(Http(503))),
        ("pods \"tls\" is forbidden", None),
    ] {
        assert_eq!(crate::remote::classify_proxy_error(503, message, 80), expected, "{message}");
    }
}

#[tokio::test]
async fn a_deleted_target_has_an_undo_for_the_same_cluster() {
    let server = Server(|path| {
        let change =
            json!({"kind": "Service", "namespace": "n", "name": "web", "operation": "Deleted", "resourceVersion": "7"});
        (if path.contains("/timeline") { 200 } else { 404 }, json!({"changes": [change]}))
    });
    let args =
        crate::connect::ConnectArgs { kubeconfig: Some("/k".into()), context: Some("c".into()), namespace: None };
    let target = "svc/web".parse().expect("valid");
    let error = explain(&server, "n", &target, None, &args.absolute_path_flags()).await.expect_err("deleted");
    let undo = "--before 7 --kubeconfig=/k --context=c | kubectl apply -f - --kubeconfig=/k --context=c";
    assert!(error.code() == 404 && error.to_string().ends_with(undo), "{error}");
}

#[tokio::test]
async fn a_forbidden_namespace_is_not_missing() {
    assert!(crate::why::missing_namespace(&Server(|_| (404, Value::Null)), "n").await.is_some());
    assert!(crate::why::missing_namespace(&Server(|_| (403, Value::Null)), "n").await.is_none());
}

#[tokio::test]
async fn cluster_faults_request_each_list_once() {
    static PATHS: std::sync::Mutex<Vec<String>> = std::sync::Mutex::new(Vec::new());
    let server = Server(|path| {
        PATHS.lock().expect("no panic").push(path.to_owned());
        let ready = json!({"type": "Ready", "status": "False", "message": "runtime\u{1b} is down"});
        let node = json!({"metadata": {"name": "a"}, "status": {"conditions": [ready]}});
        (200, json!({"items": Vec::from_iter(path.starts_with("/api/v1/nodes?").then_some(node))}))
    });
    let faults = crate::why::cluster_faults(&server).await.expect("readable");
    let [fault] = &faults[..] else { panic!("{faults:?}") };
    assert_eq!((&*fault.check, &*fault.object), ("NodeNotReady", "node/a"));
    assert!(fault.summary.ends_with("runtime\\x1b is down"), "{fault:?}");
    let paths = PATHS.lock().expect("no panic").clone();
    assert_eq!(std::collections::BTreeSet::from_iter(&paths).len(), paths.len(), "{paths:?}");
    assert_eq!(crate::why::cluster_faults(&Server(|_| (403, Value::Null))).await.expect_err("forbidden").code(), 403);
}
