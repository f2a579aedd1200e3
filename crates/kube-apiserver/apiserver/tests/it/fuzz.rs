//! Sends malformed requests of every kind. The server must answer each with a client error and keep serving.
//! `COXSWAIN_REQUESTS` sets the number of requests, and `COXSWAIN_SEED` selects them.

use http::Method;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::custom_resources::{DEFINITIONS, definition};
use crate::harness::{Client, Harness, config_map, deployment, pod};

const REQUESTS: u64 = 1_500;
const PODS: &str = "/api/v1/namespaces/default/pods";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// Common mistakes, and deliberately harmful input.
const PIECES: [&str; 22] = [
    "null",
    "{}",
    "[]",
    "\"\"",
    "-1",
    "1e999",
    "99999999999999999999999",
    "0.5",
    "true",
    "\u{0}",
    "\\ud800",
    "\"",
    "{",
    "}",
    "[",
    "]",
    ",",
    ":",
    "*a",
    "&a",
    "---\n",
    "\u{feff}",
];

/// Sends a request, and checks that it succeeds or fails with a client error.
async fn ask(c: &Client, what: &str, method: Method, path: &str, content_type: &str, body: Vec<u8>) {
    let shown = String::from_utf8_lossy(&body[..body.len().min(600)]).into_owned();
    let (code, answer) = c.send(method, path, content_type, body).await;
    // The request is valid by chance, is malformed, or names a missing object or permission.
    assert!(matches!(code, 200 | 201 | 400 | 422 | 403 | 404 | 409), "{what} {path}: {code} {answer}\n{shown}");
    let told = code < 300 || (answer["kind"] == "Status" && answer["code"] == code);
    assert!(told, "{what} {path}: {code} {answer}\n{shown}");
}

fn mutated(rng: &mut StdRng, mut bytes: Vec<u8>) -> Vec<u8> {
    for _ in 0..rng.random_range(1..4) {
        let at = rng.random_range(0..=bytes.len());
        let end = (at + rng.random_range(0..12)).min(bytes.len());
        match rng.random_range(0..5) {
            0 => bytes.truncate(at),
            1 => drop(bytes.drain(at..end)),
            2 => drop(bytes.splice(at..end, PIECES[rng.random_range(0..PIECES.len())].bytes())),
            3 if end > at => bytes[at] = rng.random(),
            _ => {
                let copied = bytes[at..end].to_vec();
                drop(bytes.splice(at..at, copied));
            }
        }
    }
    bytes
}

/// Returns a random part of a value, or the value itself.
fn somewhere<'a>(rng: &mut StdRng, value: &'a mut Value) -> &'a mut Value {
    let deeper = rng.random_ratio(9, 10) && *value != json!({}) && *value != json!([]);
    let part = match (deeper, value) {
        (true, Value::Object(members)) => members.values_mut().choose(rng),
        (true, Value::Array(items)) => items.iter_mut().choose(rng),
        (_, value) => return value,
    };
    somewhere(rng, part.expect("it is not empty"))
}

/// Replaces a part by another part, an odd value or corrupted text. The result is still JSON, so it gets past the
/// parser.
fn reshaped(rng: &mut StdRng, mut value: Value) -> Value {
    let other = somewhere(rng, &mut value).clone();
    let part = somewhere(rng, &mut value);
    *part = match (rng.random_range(0..3), part.as_str()) {
        (0, _) => other,
        (1, Some(text)) => broken(rng, text).into(),
        _ => serde_json::from_str(PIECES[rng.random_range(0..PIECES.len())]).unwrap_or_else(|_| json!([part, part])),
    };
    value
}

fn broken(rng: &mut StdRng, text: &str) -> String {
    String::from_utf8_lossy(&mutated(rng, text.into())).into_owned()
}

/// An object as a protobuf envelope.
async fn message(c: &Client, path: &str, object: &Value) -> Vec<u8> {
    c.post(path, object).await;
    let (code, _, bytes) = crate::encodings::raw(c, &format!("{path}/{}", api::meta::name(object)), PROTOBUF).await;
    assert_eq!(code, 200);
    bytes
}

/// Returns valid requests to corrupt: method, path, media type and body.
async fn subjects(c: &Client) -> Vec<(Method, String, &'static str, Vec<u8>)> {
    c.post(DEPLOYMENTS, &deployment("patched")).await;
    let strategic = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": ["a"]}, "spec": {
        "strategy": {"$retainKeys": ["type"], "type": "Recreate"},
        "template": {"spec": {"$setElementOrder/containers": [{"name": "n"}],
            "containers": [{"name": "n", "image": "i"}, {"name": "o", "$patch": "delete"}]}}}});
    let operations = json!([{"op": "test", "path": "/kind", "value": "Deployment"},
        {"op": "copy", "from": "/spec/selector/matchLabels", "path": "/metadata/annotations"}]);
    let yaml =
        b"apiVersion: v1\nkind: ConfigMap\nmetadata:\n  generateName: y-\n  labels: {a: b}\ndata:\n  a: |\n    b\n";
    let text = |value: Value| value.to_string().into_bytes();
    let post = |path, media_type, body| (Method::POST, format!("{path}?dryRun=All"), media_type, body);
    let patch =
        |media_type, query, body| (Method::PATCH, format!("{DEPLOYMENTS}/patched{query}"), media_type, text(body));
    vec![
        post(PODS, JSON, text(pod("fuzzed"))),
        post(DEPLOYMENTS, JSON, text(deployment("fuzzed"))),
        post(DEFINITIONS, JSON, text(definition())),
        post(MAPS, YAML, yaml.into()),
        (Method::PUT, format!("{PODS}/a?dryRun=All"), PROTOBUF, message(c, PODS, &pod("a")).await),
        post(DEFINITIONS, PROTOBUF, message(c, DEFINITIONS, &definition()).await),
        patch("application/merge-patch+json", "", deployment("patched")),
        patch("application/strategic-merge-patch+json", "", strategic),
        patch(
            "application/merge-patch+json",
            "/status",
            json!({"status": {"replicas": 1, "conditions": [{"type": "a"}]}}),
        ),
        patch(
            "application/apply-patch+yaml",
            "/scale?fieldManager=f",
            json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "patched"}, "spec": {"replicas": 1}}),
        ),
        (
            Method::POST,
            format!("{PODS}/a/eviction?dryRun=All"),
            JSON,
            text(json!({"metadata": {"name": "a"}, "deleteOptions": {"gracePeriodSeconds": 1}})),
        ),
        patch("application/json-patch+json", "", operations),
        patch("application/apply-patch+yaml", "?fieldManager=f&force=true", deployment("patched")),
        (
            Method::DELETE,
            format!("{MAPS}/none"),
            JSON,
            text(json!({"preconditions": {"uid": "a"}, "gracePeriodSeconds": 1})),
        ),
    ]
}

fn chance_and_requests() -> (StdRng, u64) {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse().ok());
    (StdRng::seed_from_u64(number("COXSWAIN_SEED").unwrap_or(1)), number("COXSWAIN_REQUESTS").unwrap_or(REQUESTS))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_body_hurts() {
    let (h, (mut rng, requests)) = (Harness::start().await, chance_and_requests());
    let c = h.admin();
    let subjects = subjects(&c).await;
    for _ in 0..requests {
        let (method, path, content_type, body) = &subjects[rng.random_range(0..subjects.len())];
        let body = match serde_json::from_slice(body) {
            Ok(value) if rng.random() => reshaped(&mut rng, value).to_string().into_bytes(),
            _ => mutated(&mut rng, body.clone()),
        };
        ask(&c, content_type, method.clone(), path, content_type, body).await;
    }
    assert_eq!(c.get("/readyz").await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_selector_or_expression_hurts() {
    let (h, (mut rng, requests)) = (Harness::start().await, chance_and_requests());
    let c = h.admin();
    let rules = [
        "[1, 2, self].map(x, x * 1000).exists(y, y % 7 == 0) ? {'a': 1}.?b.orValue(2) > 1 : self / 1 < 99",
        "'%d é %s'.format([self, 'abc'.substring(1, 2)]).split(' ', 3)[0].matches('^[a-z0-9]{1,20}$')",
        "quantity('10Gi').add(self).isInteger() && duration('10h') > duration('1s') && cidr('10.0.0.0/8').containsIP('::1')",
    ];
    for (_, rule) in (0..requests / 3).zip(rules.iter().cycle()) {
        for (name, selector) in
            [("label", "a in (b,c),!d,e.io/f!=g,h>1"), ("field", r"metadata.name!=a\,b,metadata.namespace==c")]
        {
            let selector: String = form_urlencoded::byte_serialize(&mutated(&mut rng, selector.into())).collect();
            ask(&c, name, Method::GET, &format!("{MAPS}?{name}Selector={selector}"), JSON, Vec::new()).await;
        }
        // A rule is compiled, estimated and evaluated on the default.
        let (mut ruled, rule) = (definition(), broken(&mut rng, rule));
        ruled["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["n"] =
            json!({"type": "integer", "default": 1, "x-kubernetes-validations": [{"rule": rule}]});
        ask(&c, &rule, Method::POST, &format!("{DEFINITIONS}?dryRun=All"), JSON, ruled.to_string().into_bytes()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_meant_to_hurt() {
    const DEEP: usize = 200_000;
    let h = Harness::start().await;
    let c = h.admin();
    c.post(MAPS, &config_map("patched", json!({}))).await;
    let deep = |open: &str, close: &str| {
        format!(
            r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"a"}},"data":{}{}}}"#,
            open.repeat(DEEP),
            close.repeat(DEEP)
        )
    };
    let aliases = (1..12).fold("a0: &a0 [x,x,x,x,x,x,x,x,x]\n".to_owned(), |text, n| {
        let before = format!("*a{}", n - 1);
        format!("{text}a{n}: &a{n} [{}]\n", [before.as_str(); 9].join(","))
    });
    let bomb = format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: a}}\n{aliases}");
    let message = message(&c, PODS, &pod("a")).await;
    let cases: [(&str, &str, Vec<u8>); 9] = [
        ("a key twice", JSON, br#"{"metadata":{"name":"a","name":"b"}}"#.into()),
        ("a key twice", YAML, "metadata: {name: a, name: b}".into()),
        ("a huge number", JSON, format!(r#"{{"metadata":{{"name":"a","generation":{}}}}}"#, "9".repeat(DEEP)).into()),
        ("deep lists", JSON, deep("[", "]").into_bytes()),
        ("deep objects", JSON, deep(r#"{"a":"#, "}").into_bytes()),
        ("deep YAML", YAML, deep("[", "]").into_bytes()),
        ("aliases of aliases", YAML, bomb.into_bytes()),
        ("half a message", PROTOBUF, message[..message.len() / 2].to_vec()),
        ("a message that is longer than it is", PROTOBUF, [&b"k8s\0\x12"[..], &[0xff; 9], b"\x01"].concat()),
    ];
    for (what, content_type, body) in cases {
        let (code, answer) = c.send(Method::POST, &format!("{MAPS}?fieldValidation=Strict"), content_type, body).await;
        assert!(code == 400 && answer["kind"] == "Status", "{what}: {code} {answer}");
    }
    let hollow = json!({"metadata": {"name": "b"}, "spec": {"containers": vec![json!({}); DEEP]}});
    assert_eq!(c.post(PODS, &hollow).await.0, 400, "it is refused before it is given defaults");
    for selector in ["a%3D%3D%3Db", "a%20in%20(", "%2C%2C", "!%21a", "a%3Eb", "%00", "a%20notin%20(b%2C"] {
        for kind in ["labelSelector", "fieldSelector"] {
            ask(&c, kind, Method::GET, &format!("{MAPS}?{kind}={selector}"), JSON, Vec::new()).await;
        }
    }
    for expression in
        ["(".repeat(10_000), "1+".repeat(5_000) + "1", "[[1]].map(x, x.map(y, y))".to_owned(), "a\u{0}".to_owned()]
    {
        let policy = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
            "metadata": {"name": "a"}, "spec": {"validations": [{"expression": expression}], "matchConstraints": {
            "resourceRules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}]}}});
        let path = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies?dryRun=All";
        ask(&c, "an expression", Method::POST, path, JSON, policy.to_string().into_bytes()).await;
    }
    assert_eq!(c.get("/readyz").await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_faults_below_a_long_key_have_a_short_answer() {
    let h = Harness::start().await;
    let c = h.admin();
    let mut config = pod("a");
    let env: Value = (0..1000).map(|n| json!({"name": format!("e{n}"), "x": 1})).collect();
    config["spec"]["containers"] = json!([{"name": "c".repeat(100_000), "env": env}]);
    let applied = crate::lenient_requests::apply(&c, &format!("{PODS}/a"), &config).await;
    config["spec"]["containers"] = vec![json!({}); 10_000].into();
    c.post("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "default"}})).await;
    for ((code, answer), expected) in [(applied, 400), (c.post(PODS, &config).await, 422)] {
        assert_eq!((code, answer.to_string().len() < 200_000), (expected, true));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_name_no_metric() {
    let h = Harness::start().await;
    let c = h.admin();
    h.nobody().get(&format!("{PODS}/a/INVENTED")).await;
    h.nobody().send("INVENTED".parse().expect("a method"), "/", JSON, Vec::new()).await;
    let metrics = String::from_utf8(crate::encodings::raw(&c, "/metrics", "*/*").await.2).expect("text");
    assert!(metrics.contains(r#"verb="other""#) && !metrics.contains("INVENTED"), "{metrics}");
}
