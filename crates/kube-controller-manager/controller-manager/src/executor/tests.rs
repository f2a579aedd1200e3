use super::*;
use controllers::plan::{reference, warning};
use http::{Method, Response};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::json;
use std::convert::Infallible;
use std::sync::Arc;

type Log = Arc<Mutex<Vec<String>>>;

/// Uses a fake API server that fails pod creations with `code`, from number `fails_from` on, and accepts all else.
fn executor(fails_from: usize, code: u16) -> (Executor, Log) {
    let log = Log::default();
    let seen = log.clone();
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        let event = path.ends_with("/events");
        if !event {
            seen.lock().push(format!("{method} {path}"));
        }
        let count = seen.lock().len();
        let failing = !event && method == Method::POST && count >= fails_from;
        let (status, body) = if failing {
            (code, json!({"kind": "Status", "status": "Failure", "code": code, "reason": "X", "message": "no"}))
        } else {
            (200, json!({"metadata": {"name": format!("p{count}"), "uid": "u", "resourceVersion": "7"}}))
        };
        let response = Response::builder().status(status).body(Body::from(body.to_string().into_bytes()));
        async move { Ok::<_, Infallible>(response.expect("a valid response")) }
    });
    let client = Client::new(service, "default");
    (Executor::new(client.clone(), client.clone(), Recorder::new(client, "test", None)), log)
}

fn creates(count: usize) -> Plan {
    let mut pod = Pod::default();
    pod.metadata.generate_name = Some("p-".into());
    pod.metadata.namespace = Some("ns".into());
    let op = Op::create(&pod).on_failure(warning(&reference(&pod), "FailedCreate", "Error creating: {error}"));
    Plan { ops: vec![op; count], ..Plan::default() }
}

async fn check(fails_from: usize, wanted: usize, sent: usize, created: usize) {
    let (executor, log) = executor(fails_from, 403);
    let done = executor.execute(&creates(wanted)).await;
    assert_eq!((log.lock().len(), done.written.len()), (sent, created));
    let failure = done.error.as_ref().and_then(Error::failure);
    assert_eq!(failure.is_some(), created < wanted);
}

#[tokio::test]
async fn creates_start_slowly() {
    check(usize::MAX, 20, 20, 20).await;
    // The first one already fails: nothing else is tried.
    check(1, 20, 1, 0).await;
    // 1, then 2, then 4 of which the first two go through.
    check(6, 20, 7, 5).await;
}

#[tokio::test]
async fn a_failure_ends_the_plan() {
    let (executor, log) = executor(1, 403);
    let mut plan = creates(1);
    let target = Target { kind: controllers::Kind::of::<Pod>(), namespace: Some("ns".into()), name: "x".into() };
    plan.push(Op::patch(target, controllers::plan::PatchType::Merge, json!({})));
    assert!(executor.execute(&plan).await.error.is_some());
    assert_eq!(log.lock().len(), 1);
}

#[tokio::test]
async fn a_tolerated_conflict_does_not_stop_the_plan() {
    let sent_after = async |tolerate_conflict: fn(Op) -> Op| {
        let (executor, log) = executor(1, 409);
        let mut plan = creates(1);
        plan.ops = plan.ops.into_iter().map(tolerate_conflict).collect();
        let target = Target { kind: controllers::Kind::of::<Pod>(), namespace: Some("ns".into()), name: "x".into() };
        plan.push(Op::patch(target, controllers::plan::PatchType::Merge, json!({})));
        let done = executor.execute(&plan).await;
        assert!(matches!(done.error, Some(Error::Conflict { .. })), "it is planned again");
        log.lock().len()
    };
    assert_eq!(sent_after(Op::tolerate_conflict).await, 2);
    assert_eq!(sent_after(|op| op).await, 1);
}

#[tokio::test]
async fn a_create_can_tolerate_an_existing_object() {
    let (executor, _) = executor(1, 409);
    assert!(matches!(executor.execute(&creates(1)).await.error, Some(Error::Conflict { .. })));
}

#[test]
fn guards_check_the_live_object() {
    let target = Target { kind: controllers::Kind::of::<Pod>(), namespace: None, name: "p".into() };
    let alive = |uid: &str| Guard::Alive { target: target.clone(), uid: uid.to_owned() };
    let absent = |uid: &str| Guard::Absent { target: target.clone(), uid: uid.to_owned() };
    let there = json!({"metadata": {"uid": "u"}});
    let check = |guard: Guard, found: Option<&Value>, expected: bool| {
        assert_eq!(check_guard(&guard, found).is_ok(), expected, "{guard:?} {found:?}");
    };
    check(alive("u"), Some(&there), true);
    check(alive("old"), Some(&there), false);
    check(alive("u"), Some(&json!({"metadata": {"uid": "u", "deletionTimestamp": "2026-01-01T00:00:00Z"}})), false);
    check(alive("u"), None, false);
    check(absent(""), None, true);
    check(absent(""), Some(&there), false);
    check(absent("u"), Some(&there), false);
    check(absent("old"), Some(&there), true);
}

#[tokio::test]
async fn a_refused_independent_write_skips_only_its_object_and_dependents() {
    let (executor, log) = executor(1, 403);
    let target = |name: &str| Target { kind: controllers::Kind::of::<Pod>(), namespace: None, name: name.into() };
    let patch = |name| Op::patch(target(name), controllers::plan::PatchType::Merge, json!({}));
    let ops = vec![
        Op { target: target("a"), ..Op::create(&Pod::default()) },
        patch("a"),
        patch("b").depending_on([target("d")]),
        patch("c").depending_on([target("a")]),
    ];
    assert!(executor.execute(&Plan { ops, ..Plan::default() }.all_independent()).await.error.is_some());
    assert_eq!(*log.lock(), ["POST /api/v1/pods", "PATCH /api/v1/pods/b"]);
}

#[tokio::test(start_paused = true)]
async fn a_plan_ends_with_the_term() {
    let ((executor, log), term) = (executor(usize::MAX, 403), CancellationToken::new());
    let (executor, plan) = (
        executor.with_rate(Some(RateLimiter::new(1.0, 1))).while_leading(term.clone(), LeadershipDeadline::default()),
        creates(100),
    );
    let resign = async {
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        term.cancel();
    };
    let (done, ()) = tokio::join!(executor.execute(&plan), resign);
    assert!(matches!(done.error, Some(Error::NotLeader)));
    assert_eq!(log.lock().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn all_plans_together_have_a_bound_and_each_namespace_a_few_writes_of_its_own() {
    let sent = Arc::new(Mutex::new(0));
    let count = sent.clone();
    let silent = tower::service_fn(move |_: http::Request<Body>| {
        *count.lock() += 1;
        std::future::pending::<Result<Response<Body>, Infallible>>()
    });
    let (executor, plan) = (Executor { client: Client::new(silent, "default"), ..executor(0, 403).0 }, creates(1));
    let mut hanging =
        Box::pin(futures::future::join_all((0..2 * MAX_CONCURRENT_WRITES).map(|_| executor.execute(&plan))));
    assert!(tokio::time::timeout(REQUEST_TIMEOUT / 4, &mut hanging).await.is_err());
    assert_eq!(*sent.lock(), MAX_CONCURRENT_WRITES + EXTRA_WRITES_PER_NAMESPACE);
    let mut elsewhere = creates(1);
    elsewhere.ops[0].target.namespace = Some("other".into());
    let others = futures::future::join_all((0..MAX_CONCURRENT_WRITES).map(|_| executor.execute(&elsewhere)));
    assert!(tokio::time::timeout(REQUEST_TIMEOUT / 4, others).await.is_err());
    assert_eq!(*sent.lock(), MAX_CONCURRENT_WRITES + 2 * EXTRA_WRITES_PER_NAMESPACE);
}

#[tokio::test]
async fn only_a_404_that_names_the_object_says_that_it_is_gone() {
    let op = Op::update(&Pod::default());
    for (details, is_gone) in [(json!({"name": "a"}), true), (json!({}), false), (Value::Null, false)] {
        let status = json!({"status": "Failure", "code": 404, "message": "no", "details": details});
        let service = tower::service_fn(move |_: http::Request<Body>| {
            let response = Response::builder().status(404).body(Body::from(status.to_string().into_bytes()));
            async move { Ok::<_, Infallible>(response.expect("a valid response")) }
        });
        let executor = Executor { client: Client::new(service, "default"), ..executor(0, 403).0 };
        assert_eq!(executor.send(&op).await.is_ok(), is_gone, "{details}");
        assert_eq!(executor.read(&op.target).await.is_ok(), is_gone, "{details}");
    }
}

#[tokio::test]
async fn no_pod_is_created_if_its_pvc_is_rejected() {
    let (executor, log) = executor(2, 403);
    let claim = Op::create(&PersistentVolumeClaim::default());
    let ops = vec![claim.clone(), claim, Op::create(&Pod::default())];
    assert!(executor.execute(&Plan { ops, ..Plan::default() }).await.error.is_some());
    assert_eq!(*log.lock(), ["POST /api/v1/persistentvolumeclaims"; 2]);
}

#[tokio::test(start_paused = true)]
async fn an_existing_object_gets_no_creation_event() {
    let sent = Arc::new(Mutex::new(0));
    let count = sent.clone();
    let taken = tower::service_fn(move |_: http::Request<Body>| {
        *count.lock() += 1;
        let status = json!({"status": "Failure", "code": 409, "reason": "AlreadyExists", "message": "no"});
        let response = Response::builder().status(409).body(Body::from(status.to_string().into_bytes()));
        async move { Ok::<_, Infallible>(response.expect("a valid response")) }
    });
    let (client, pod) = (Client::new(taken, "default"), Pod::default());
    let executor = Executor::new(client.clone(), client.clone(), Recorder::new(client, "test", None));
    let op = Op::create(&pod).tolerate_exists().on_success(warning(&reference(&pod), "Made", "made"));
    assert!(executor.apply(&op).await.is_ok());
    tokio::time::sleep(REQUEST_TIMEOUT).await;
    assert_eq!(*sent.lock(), 1);
}

#[tokio::test]
async fn a_plan_may_go_on_after_a_denial_and_yet_end_with_a_conflict() {
    for (code, sent) in [(403, 2), (422, 2), (409, 1), (429, 1)] {
        let (executor, log) = executor(1, code);
        let ops = vec![Op::create(&PersistentVolumeClaim::default()).tolerate_denial(), Op::create(&Pod::default())];
        assert!(executor.execute(&Plan { ops, ..Plan::default() }).await.error.is_some());
        assert_eq!(log.lock().len(), sent, "{code}");
    }
}

#[test]
fn a_refusal_is_classified_by_code_and_causes_and_not_by_message() {
    let judged = |status: Value| {
        let status: kube::core::Status = serde_json::from_value(status).expect("a Status");
        let Err(error) = classify_rejection(&Op::create(&Pod::default()), String::new(), &status) else {
            panic!("it is refused")
        };
        (error.is_denial(), error.is_permanent())
    };
    assert_eq!(judged(json!({"code": 500})), (true, false));
    assert_eq!(judged(json!({"code": 429, "message": "failed calling webhook"})), (false, false));
    assert_eq!(judged(json!({"code": 403, "message": "because it is being terminated"})), (true, false));
    assert_eq!(judged(json!({"code": 403, "details": {"causes": [{"reason": "NamespaceTerminating"}]}})), (true, true));
    assert!(!Error::Timeout { what: String::new() }.is_denial());
}

#[tokio::test]
async fn a_failure_stops_only_its_own_sequence() {
    let ((executor, log), mut plan) = (executor(1, 403), creates(3));
    plan.push(Op { sequence: 1, ..Op::update(&Pod::default()) });
    assert!(executor.execute(&plan).await.error.is_some());
    assert_eq!(*log.lock(), ["POST /api/v1/namespaces/ns/pods", "PUT /api/v1/pods"]);
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_the_slowest_webhooks() {
    let slow = tower::service_fn(|_: http::Request<Body>| async {
        tokio::time::sleep(Duration::from_secs(60)).await;
        let pod = json!({"metadata": {"name": "p", "uid": "u", "resourceVersion": "7"}});
        Ok::<_, Infallible>(Response::new(Body::from(pod.to_string().into_bytes())))
    });
    let executor = Executor { client: Client::new(slow, "default"), ..executor(0, 403).0 };
    let done = executor.execute(&creates(1)).await;
    assert_eq!(done.written.len(), 1, "{:?}", done.error);
}
