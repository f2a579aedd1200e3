//! Audit events, in the log file and at the webhook.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{Harness, config_map, pod, until};
use crate::mock_server::{MockServer, file};
use crate::policies::{about, bind, validate};
use crate::webhooks::Hooks;

const POLICY: &str = "apiVersion: audit.k8s.io/v1
kind: Policy
omitManagedFields: true
rules:
- {level: RequestResponse, resources: [{resources: [configmaps]}], omitStages: [RequestReceived]}
- {level: Metadata, resources: [{resources: [secrets]}]}
";

#[tokio::test]
async fn each_stage_is_written_at_its_level() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let hook = MockServer::start(|_, _, _| json!({})).await;
    let (policy, log) = (file(&hook.dir, "policy.yaml", POLICY), file(&hook.dir, "audit.log", ""));
    let flags =
        ["--audit-policy-file", &policy, "--audit-log-path", &log, "--audit-webhook-config-file", &hook.kubeconfig];
    let mut h = Harness::with_flags(&flags).await;
    let c = h.admin();
    let yaml = format!("# No JSON.\n{}", config_map("m", json!({"k": "v"})));
    c.send(Method::POST, MAPS, "application/YAML; charset=utf-8", yaml.into()).await;
    c.post("/api/v1/namespaces/default/secrets", &json!({"metadata": {"name": "s"}, "stringData": {"k": "sesame"}}))
        .await;
    c.exchange(Method::GET, MAPS, &[("accept", "application/vnd.kubernetes.protobuf")], Vec::new()).await;
    c.exchange(Method::GET, MAPS, &[("impersonate-user", "eve")], Vec::new()).await;
    h.bearer("sesame").get(MAPS).await;
    c.get(&format!("{MAPS}?timeout=soon")).await;
    c.exchange(Method::GET, MAPS, &[("accept", "application/json;as=Table;g=meta.k8s.io;v=v1")], Vec::new()).await;
    c.get(&format!("{MAPS}?watch=true&timeoutSeconds=1")).await;
    c.patch("/api/v1/namespaces/default/secrets/s", "merge", &json!({"data": {"x": "no base64!"}})).await;
    h.drain().await;

    let text = std::fs::read_to_string(&log).expect("the log");
    let events: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let fields = [
        "/stage",
        "/verb",
        "/user/username",
        "/impersonatedUser/username",
        "/objectRef/name",
        "/responseStatus/code",
        "/annotations/authorization.k8s.io~1decision",
    ];
    let line = |event: &Value| {
        Vec::from_iter(fields.iter().filter_map(|at| event.pointer(at)).map(Value::to_string))
            .join(" ")
            .replace('"', "")
    };
    let expected = [
        "ResponseComplete create admin m 201 allow",
        "RequestReceived create admin",
        "ResponseComplete create admin s 201 allow",
        "ResponseComplete list admin 200 allow",
        "ResponseComplete list admin eve 403 forbid",
        "ResponseStarted list 401",
        "ResponseStarted list 400",
        "ResponseComplete list admin 200 allow",
        "ResponseStarted watch admin 200 allow",
        "ResponseComplete watch admin 200 allow",
        "RequestReceived patch admin s",
        "ResponseComplete patch admin s 422 allow",
    ];
    assert_eq!(Vec::from_iter(events.iter().map(line)), expected);
    for data in [
        &events[0]["requestObject"]["data"],
        &events[0]["responseObject"]["data"],
        &events[3]["responseObject"]["items"][0]["data"],
    ] {
        assert_eq!(*data, json!({"k": "v"}));
    }
    assert!(!["sesame", "c2VzYW1l", "managedFields"].iter().any(|word| text.contains(word)), "{text}");
    assert_eq!(
        Vec::from_iter(hook.asked.lock().iter().map(|list| list["items"].clone())),
        [json!(events)],
        "sent at the end"
    );
}

#[tokio::test]
async fn admission_leaves_its_annotations() {
    let (dir, hooks) = (tempfile::tempdir().expect("a directory"), Hooks::start().await);
    let (policy, log) = (file(&dir, "policy.yaml", &POLICY.replace("configmaps", "pods")), file(&dir, "audit.log", ""));
    let h = Harness::with_flags(&["--audit-policy-file", &policy, "--audit-log-path", &log]).await;
    let (c, labels) = (h.admin(), json!({"metadata": {"labels": {"pod-security.kubernetes.io/audit": "restricted"}}}));
    c.patch("/api/v1/namespaces/default", "merge", &labels).await;
    let rules = [json!({"expression": "true"}), json!({"expression": "false", "message": "no"})];
    let annotations = [
        json!({"key": "who", "valueExpression": "string(object.metadata.name)"}),
        json!({"key": "none", "valueExpression": "null"}),
    ];
    validate(
        &c,
        "p",
        json!({"matchConstraints": about("", "pods"), "validations": rules, "auditAnnotations": annotations}),
    )
    .await;
    bind(&c, "p", "b", json!({"validationActions": ["Audit"]})).await;
    let hook = |(name, url): (&str, String)| {
        json!({"name": name, "clientConfig": {"url": url, "caBundle": hooks.ca}, "rules": about("", "pods")["resourceRules"],
            "sideEffects": "None", "admissionReviewVersions": ["v1"], "failurePolicy": "Ignore"})
    };
    let all = [
        ("a.b.io", hooks.url("/allow")),
        ("c.b.io", "https://127.0.0.1:1".to_owned()),
        ("d.b.io", hooks.url("/sidecar")),
    ]
    .map(hook);
    let configuration = json!({"metadata": {"name": "m"}, "webhooks": all});
    assert_eq!(
        c.post("/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations", &configuration).await.0,
        201
    );
    assert_eq!(c.post("/api/v1/namespaces/default/pods", &pod("web")).await.0, 201);

    let event: Value = serde_json::from_str(&std::fs::read_to_string(&log).expect("the log")).expect("one event");
    for (key, words) in [
        ("p/who", "web"),
        ("validation.policy.admission.k8s.io/validation_failure", r#""expressionIndex":1"#),
        ("pod-security.kubernetes.io/enforce-policy", "privileged:latest"),
        ("pod-security.kubernetes.io/audit-violations", r#"would violate PodSecurity "restricted:latest""#),
        ("a.b.io/seen", "yes"),
        ("mutation.webhook.admission.k8s.io/round_0_index_0", r#""mutated":false"#),
        ("failed-open.mutation.webhook.admission.k8s.io/round_0_index_1", "c.b.io"),
        ("mutation.webhook.admission.k8s.io/round_0_index_2", r#""mutated":true"#),
        ("patch.webhook.admission.k8s.io/round_0_index_2", "/spec/initContainers"),
    ] {
        assert!(
            event["annotations"][key].as_str().is_some_and(|said| said.contains(words)),
            "{key}: {:#}",
            event["annotations"]
        );
    }
    assert!(event["annotations"]["p/none"].is_null());
}

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

#[tokio::test]
async fn events_have_upstreams_fields() {
    const POLICY: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], rules: [
        {level: RequestResponse, resources: [{resources: [pods]}]}, {level: Metadata}]}";
    const CORE: &str = "/api/v1/namespaces/default";
    let dir = tempfile::tempdir().expect("a directory");
    let (policy, log) = (file(&dir, "policy.yaml", POLICY), file(&dir, "audit.log", ""));
    let h = Harness::with_flags(&["--audit-policy-file", &policy, "--audit-log-path", &log]).await;
    let c = h.admin();
    let event = || -> Value {
        let text = std::fs::read_to_string(&log).expect("the log");
        serde_json::from_str(text.lines().next_back().expect("an event")).expect("JSON")
    };

    let (_, made) = c.post(&format!("{CORE}/pods"), &pod("a")).await;
    assert_eq!(event()["requestObject"]["spec"]["restartPolicy"], "Always");
    let (_, conflict) = c.post(&format!("{CORE}/pods"), &pod("a")).await;
    assert_eq!(event()["responseObject"], conflict);
    let (_, map) = c.post(&format!("{CORE}/configmaps"), &config_map("m", json!({}))).await;
    for (path, object) in [("pods/a/status", &made), ("configmaps/m", &map)] {
        assert_eq!(c.put(&format!("{CORE}/{path}"), object).await.0, 200);
        for field in ["uid", "resourceVersion"] {
            assert_eq!(event()["objectRef"][field], object["metadata"][field], "{path}");
        }
    }
    let (_, invalid) = c.post(&format!("{CORE}/configmaps"), &config_map("In_valid", json!({}))).await;
    for field in ["message", "reason", "details"] {
        assert_eq!(event()["responseStatus"][field], invalid[field]);
    }
    assert_eq!(event().get("responseObject"), None);
    c.delete(&format!("{CORE}/configmaps/m"), &json!({})).await;
    let status = &event()["responseStatus"];
    assert_eq!((&status["status"], &status["details"]["uid"]), (&json!("Success"), &map["metadata"]["uid"]));
    c.get("/api/v1/componentstatuses").await;
    assert_eq!(event()["annotations"]["k8s.io/deprecated"], "true");

    let (_, account) = c.get(&format!("{CORE}/serviceaccounts/default")).await;
    let token = crate::access::legacy_token(&h, account["metadata"]["uid"].as_str().expect("a uid"));
    let secret = json!({"metadata": {"name": "t", "annotations": {"kubernetes.io/service-account.name": "default"}},
        "type": "kubernetes.io/service-account-token", "stringData": {"token": token}});
    assert_eq!(c.post(SECRETS, &secret).await.0, 201);
    assert_eq!(h.bearer(&token).get("/version").await.0, 200);
    let annotations = &event()["annotations"];
    assert_eq!(annotations["authentication.k8s.io/legacy-token"], "system:serviceaccount:default:default");
    assert_eq!(annotations["authentication.k8s.io/legacy-token-manual-secret"], "t");
}

#[tokio::test]
async fn a_blocking_webhook_has_the_events_before_the_client_has_its_answer() {
    let hook = MockServer::start(|_, _, _| json!({})).await;
    let policy = file(&hook.dir, "policy.yaml", POLICY);
    for mode in ["--audit-webhook-mode=blocking", "--audit-webhook-mode=blocking-strict"] {
        let flags = ["--audit-policy-file", &policy, "--audit-webhook-config-file", &hook.kubeconfig, mode];
        let h = Harness::with_flags(&flags).await;
        assert_eq!(h.admin().get(SECRETS).await.0, 200);
        let stages = Vec::from_iter(hook.asked.lock().drain(..).map(|list| list["items"][0]["stage"].clone()));
        assert_eq!(json!(stages), json!(["RequestReceived", "ResponseComplete"]), "{mode}");
    }
}

#[tokio::test]
async fn what_a_strict_backend_loses_is_not_done() {
    let h = Harness::start().await;
    let nowhere = pki::kubeconfig::render("c", "https://127.0.0.1:1", &h.ca.cert_pem, "u", &h.identity("api", None));
    let (policy, nowhere) = (file(&h.dir, "policy.yaml", POLICY), file(&h.dir, "nowhere.conf", &nowhere));
    for (backend, key, broken) in [("log", "path", "/dev/full"), ("webhook", "config-file", nowhere.as_str())] {
        // If the first request had created the Secret, the second would conflict with it.
        for (mode, code) in [("blocking-strict", 500), ("blocking", 201)] {
            let (to, mode) = (format!("--audit-{backend}-{key}={broken}"), format!("--audit-{backend}-mode={mode}"));
            let audited = h.beside(&["--audit-policy-file", &policy, &to, &mode]).await;
            audited.wait_ready().await;
            assert_eq!(audited.admin().post(SECRETS, &json!({"metadata": {"name": backend}})).await.0, code, "{mode}");
        }
    }
}

#[tokio::test]
async fn no_spelling_keeps_an_object_out_of_the_log() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let dir = tempfile::tempdir().expect("a directory");
    let (policy, log) = (file(&dir, "policy.yaml", POLICY), file(&dir, "audit.log", ""));
    let mut h = Harness::with_flags(&["--audit-policy-file", &policy, "--audit-log-path", &log]).await;
    let deep = format!(r#""z":{}{}"#, "[".repeat(200), "]".repeat(200));
    for (nth, trick) in [r#""z":1e999"#, &deep, r#""metadata":{"labels":{}}"#].into_iter().enumerate() {
        let body = format!(r#"{{"metadata":{{"name":"m{nth}"}},"data":{{"k":"v"}},{trick}}}"#);
        h.admin().send(Method::POST, MAPS, "application/json", body.into()).await;
    }
    let options = r#"{"z":1e999,"propagationPolicy":"Orphan"}"#;
    h.admin().send(Method::DELETE, &format!("{MAPS}/m0"), "application/json", options.into()).await;
    h.drain().await;

    let text = std::fs::read_to_string(&log).expect("the log");
    let events: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let made = Vec::from_iter(events.iter().filter(|event| event["responseStatus"]["code"] == 201));
    assert!(made.len() >= 2, "{text}");
    for event in made {
        assert_eq!(event["objectRef"]["name"], event["responseObject"]["metadata"]["name"]);
        assert_eq!(event["requestObject"]["data"], json!({"k": "v"}));
    }
    assert_eq!(events[3]["requestObject"]["raw"], options);
}

#[tokio::test]
async fn long_events_lose_their_objects_and_batches_keep_their_size_and_pace() {
    let hook = MockServer::start(|_, _, _| json!({})).await;
    let (policy, log) = (file(&hook.dir, "policy.yaml", POLICY), file(&hook.dir, "audit.log", ""));
    let files =
        ["--audit-policy-file", &policy, "--audit-log-path", &log, "--audit-webhook-config-file", &hook.kubeconfig];
    let limits = "--audit-webhook-truncate-enabled --audit-webhook-truncate-max-event-size=3000 \
        --audit-webhook-truncate-max-batch-size=3000 --audit-webhook-batch-throttle-qps=0.001 --audit-webhook-batch-throttle-burst=2";
    let mut h = Harness::with_flags(&Vec::from_iter(files.into_iter().chain(limits.split_whitespace()))).await;
    for (name, length) in [("a", 1), ("b", 5000), ("c", 1), ("d", 1)] {
        h.admin()
            .post(
                &format!("/api/v1/namespaces/default/configmaps?x={}", "x".repeat(length)),
                &config_map(name, json!({"k": "v".repeat(length)})),
            )
            .await;
    }
    until("a burst has come", async || hook.asked.lock().len() >= 2).await;
    assert_eq!(hook.asked.lock().len(), 2);
    h.drain().await;

    let is_whole =
        |event: &Value| event["requestObject"].is_object() && event["annotations"]["audit.k8s.io/truncated"].is_null();
    assert_eq!(
        Vec::from_iter(hook.asked.lock().iter().map(|list| is_whole(&list["items"][0]))),
        [true, false, true, true]
    );
    assert!(std::fs::read_to_string(&log).expect("the log").contains(&"v".repeat(5000)));
}

#[tokio::test]
async fn a_request_whose_time_ends_before_it_is_known_whose_it_is_leaves_an_event() {
    let (hook, silent) =
        (MockServer::start(|_, _, _| json!({})).await, std::net::TcpListener::bind("127.0.0.1:0").expect("a port"));
    let url = format!("https://{}", silent.local_addr().expect("an address"));
    let nowhere = std::fs::read_to_string(&hook.kubeconfig).expect("a kubeconfig").replace(&hook.url, &url);
    let [policy, log, nowhere] = [("policy.yaml", POLICY), ("audit.log", ""), ("nowhere.conf", &nowhere)]
        .map(|(name, text)| file(&hook.dir, name, text));
    let flags = [
        "--audit-policy-file",
        &policy,
        "--audit-log-path",
        &log,
        "--authentication-token-webhook-config-file",
        &nowhere,
    ];
    let h = Harness::with_flags(&flags).await;
    assert_eq!(h.bearer("sesame").get("/api/v1/secrets?timeout=100ms").await.0, 504);
    assert!(std::fs::read_to_string(&log).expect("the log").contains(r#""code":504"#));
}
