//! Tests recorders against fake API servers.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Event;
use kube::client::Body;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::writer::{COMBINE_THRESHOLD, MAX_AGE, SHARED_WRITE_SLOTS, THROTTLE_ABOVE_COUNT};
use super::*;

/// Returns a recorder, and a channel with each request's method and whether its body contains one of `marks`.
fn recorder(marks: &'static [&str]) -> (Recorder, mpsc::UnboundedReceiver<(http::Method, bool)>) {
    let (tell, told) = mpsc::unbounded_channel();
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let tell = tell.clone();
        async move {
            let (method, body) = (request.method().clone(), request.into_body().collect_bytes().await?);
            let _ = tell.send((method, marks.iter().any(|mark| String::from_utf8_lossy(&body).contains(mark))));
            Ok::<_, kube::Error>(http::Response::new(kube::client::Body::from(b"{}".to_vec())))
        }
    });
    (Recorder::new(Client::new(service, "default"), "test", None), told)
}

#[tokio::test]
async fn one_with_an_action_has_a_time_and_then_a_series() {
    let (recorder, mut told) = recorder(&["eventTime", r#""series":{"count":2"#]);
    for method in [http::Method::POST, http::Method::PATCH] {
        let action = Action { action: "Binding", related: None };
        recorder.event_with_action(&ObjectReference::default(), Type::Normal, "Made", String::new(), Some(action));
        assert_eq!(told.recv().await, Some((method, true)));
    }
}

#[tokio::test(start_paused = true)]
async fn events_wait_for_a_server_but_not_for_ever() {
    let ((tell, mut told), back) = (mpsc::unbounded_channel(), Instant::now() + MAX_AGE + Duration::from_secs(10));
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let tell = tell.clone();
        async move {
            if Instant::now() < back {
                return Err(kube::Error::Service("refused".into()));
            }
            let body = request.into_body().collect_bytes().await?;
            let _ = tell.send(serde_json::from_slice::<Event>(&body).ok().and_then(|event| event.reason));
            Ok(http::Response::new(kube::client::Body::from(body.to_vec())))
        }
    });
    let recorder = Recorder::new(Client::new(service, "default"), "test", None);
    for reason in ["Old", "Recent"] {
        recorder.event(&ObjectReference::default(), Type::Normal, reason, "so");
        tokio::time::sleep(MAX_AGE / 2).await;
    }
    drop(recorder);
    assert_eq!((told.recv().await, told.recv().await), (Some(Some("Recent".into())), None));
}

#[tokio::test]
async fn many_that_differ_in_their_words_become_one() {
    let (recorder, mut told) = recorder(&["(combined from similar events): "]);
    for n in 1..=12 {
        recorder.event(&ObjectReference::default(), Type::Normal, "Made", n.to_string());
        let method = if n > COMBINE_THRESHOLD { http::Method::PATCH } else { http::Method::POST };
        assert_eq!(told.recv().await, Some((method, n >= COMBINE_THRESHOLD)), "{n}");
    }
}

#[tokio::test]
async fn one_that_keeps_coming_is_not_written_each_time() {
    let (recorder, mut told) = recorder(&["Last"]);
    for reason in ["Again"; 100].into_iter().chain(["Last"]) {
        recorder.event(&ObjectReference::default(), Type::Normal, reason, "so");
    }
    let mut writes = 0;
    while let Some((_, false)) = told.recv().await {
        writes += 1;
    }
    assert_eq!(writes, THROTTLE_ABOVE_COUNT);
}

#[tokio::test(start_paused = true)]
async fn a_blocked_namespace_keeps_its_order_and_does_not_delay_others() {
    let ((tell, mut told), start) = (mpsc::unbounded_channel(), Instant::now());
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let tell = tell.clone();
        async move {
            if request.uri().path().contains("/slow/") {
                tokio::time::sleep(Duration::from_secs(10)).await;
            }
            let event: Event = serde_json::from_slice(&request.into_body().collect_bytes().await?).expect("an Event");
            let _ = tell.send((event.reason.unwrap_or_default(), start.elapsed().as_secs()));
            Ok::<_, kube::Error>(http::Response::new(kube::client::Body::empty()))
        }
    });
    let recorder = Recorder::new(Client::new(service, "default"), "test", None);
    let record = |namespace: &str, reason: &str| {
        let about = ObjectReference { namespace: Some(namespace.into()), ..ObjectReference::default() };
        recorder.event(&about, Type::Normal, reason, "message");
    };
    record("slow", "A");
    record("slow", "B");
    record("healthy", "C");
    tokio::time::sleep(Duration::from_secs(30)).await;
    record("slow", "D");
    for (reason, seconds) in [("C", 0), ("A", 10), ("B", 20), ("D", 40)] {
        assert_eq!(told.recv().await, Some((reason.to_owned(), seconds)));
    }
}

#[derive(Default)]
struct Server {
    /// The count of each stored Event, by name.
    counts: BTreeMap<String, u64>,
    /// The time of each request.
    requests: Vec<Duration>,
}

/// Requests take 10 ms. `status` gets their number and time. With 500, the write takes effect.
fn storing(status: fn(usize, Duration) -> u16) -> (Recorder, Arc<Mutex<Server>>) {
    let (server, start) = (Arc::<Mutex<Server>>::default(), Instant::now());
    let shared = server.clone();
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let server = shared.clone();
        async move {
            let (head, body) = request.into_parts();
            let body: Value = serde_json::from_slice(&body.collect_bytes().await?).expect("JSON");
            sleep(Duration::from_millis(10)).await;
            let mut server = server.lock();
            let mut code = status(server.requests.len(), start.elapsed());
            server.requests.push(start.elapsed());
            let name = body["metadata"]["name"].as_str().or(head.uri.path().rsplit('/').next()).expect("a name");
            match (code, head.method == http::Method::POST, server.counts.contains_key(name)) {
                (200, true, true) => code = 409,
                (200, false, false) => code = 404,
                (200 | 500, ..) => server.counts.extend([(name.to_owned(), body["count"].as_u64().expect("a count"))]),
                _ => {}
            }
            let response = http::Response::builder().status(code).header("retry-after", "3");
            Ok::<_, kube::Error>(response.body(Body::empty()).expect("valid"))
        }
    });
    let writer = Writer::new(Client::new(service, "default"), EventSource::default());
    (Recorder::with_pending(writer, PendingEventCount::default()), server)
}

fn record(recorder: &Recorder, pod: usize) {
    let about = ObjectReference { name: Some(format!("pod-{pod:060}")), ..ObjectReference::default() };
    recorder.event(&about, Type::Normal, "Scheduled", "m".repeat(200));
}

#[tokio::test(start_paused = true)]
async fn a_burst_during_an_outage_is_written_concurrently_afterwards() {
    let (recorder, server) = storing(|_, time| if time.as_secs() < 30 { 503 } else { 200 });
    (0..20_000).for_each(|pod| record(&recorder, pod));
    sleep(Duration::from_secs(29)).await;
    assert!(server.lock().requests.len() < SHARED_WRITE_SLOTS + 10, "only one lane retries");
    // One at a time, they would take 200 s.
    sleep(Duration::from_secs(20)).await;
    assert_eq!(server.lock().counts.len(), 20_000);
}

#[tokio::test(start_paused = true)]
async fn retries_follow_retry_after_and_make_no_duplicates() {
    let (recorder, server) = storing(|nth, _| [429, 500, 200, 500, 200, 200][nth]);
    (0..3).for_each(|_| record(&recorder, 0));
    sleep(Duration::from_secs(60)).await;
    let server = server.lock();
    assert_eq!((Vec::from_iter(server.counts.values()), server.requests.len()), (vec![&3], 6));
    assert_eq!(server.requests[1].as_secs(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_rejected_event_is_dropped_and_an_expired_one_is_recreated() {
    let (recorder, server) = storing(|nth, _| if nth == 0 { 403 } else { 200 });
    for (requests, counts) in [(1, vec![]), (2, vec![1]), (4, vec![1])] {
        record(&recorder, 0);
        assert_eq!(recorder.shared.pending.flush().await, 0);
        let mut server = server.lock();
        assert_eq!(Vec::from_iter(std::mem::take(&mut server.counts).into_values()), counts);
        assert_eq!(server.requests.len(), requests);
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_only_while_events_are_being_written() {
    for ((recorder, server), left) in [(storing(|_, _| 200), 0), (storing(|_, _| 503), 100)] {
        let (pending, start) = (recorder.shared.pending.clone(), Instant::now());
        (0..100).for_each(|pod| record(&recorder, pod));
        drop(recorder);
        assert_eq!(pending.flush().await, left);
        assert_eq!(server.lock().counts.len(), 100 - left);
        assert!(start.elapsed() < Duration::from_secs(2));
    }
}
