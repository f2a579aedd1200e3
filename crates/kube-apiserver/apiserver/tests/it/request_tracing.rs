//! `--tracing-config-file`, with the real daemon and a mock OTLP collector.

use std::sync::Arc;

use base64::Engine as _;
use data_encoding::HEXLOWER;
use http::Method;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use serde_json::json;

use crate::grpc::{self, Call};
use crate::harness::{Client, Harness, Process, config_map};
use crate::mock_server::{MockServer, file};

const CREATE: &str = "POST /api/v1/namespaces/{:namespace}/configmaps";

fn attribute(all: &[KeyValue], key: &str) -> Option<Value> {
    all.iter().find(|pair| pair.key == key)?.value.clone()?.value
}

async fn collect(spans: Arc<Mutex<Vec<Span>>>, mut call: Call) {
    let request: ExportTraceServiceRequest = call.receive().await.expect("a request");
    for batch in request.resource_spans {
        let service = attribute(&batch.resource.expect("a resource").attributes, "service.name");
        assert_eq!(service, Some(Value::StringValue("apiserver".into())));
        spans.lock().extend(batch.scope_spans.into_iter().flat_map(|scope| scope.spans));
    }
    call.send(&());
}

async fn start(h: &mut Harness, rate: u32) -> Process {
    let config = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "TracingConfiguration",
        "endpoint": format!("unix://{}/otlp.sock", h.dir.path().display()), "samplingRatePerMillion": rate,
    });
    let (config, log) = (file(&h.dir, "tracing.json", &config.to_string()), h.dir.path().join("log"));
    h.run_program(&["--tracing-config-file", &config], &log).await
}

fn traceparent(trace: &[u8], span: &[u8]) -> String {
    format!("00-{}-{}-01", HEXLOWER.encode(trace), HEXLOWER.encode(span))
}

/// Creates a ConfigMap in a sampled trace whose IDs consist of the byte `id`.
async fn create(client: Client, id: u8) -> u16 {
    let parent = traceparent(&[id; 16], &[id; 8]);
    let headers = [("traceparent", &*parent), ("audit-id", "a1"), ("content-type", "application/json")];
    let body = config_map("m", json!({})).to_string().into_bytes();
    client.exchange(Method::POST, "/api/v1/namespaces/default/configmaps", &headers, body).await.0
}

#[tokio::test]
async fn requests_are_sampled_by_rate_or_by_a_privileged_caller() {
    let (mut h, webhook) = (Harness::start().await, MockServer::admission_webhook().await);
    let ca = base64::prelude::BASE64_STANDARD.encode(&webhook.ca);
    h.validate_config_maps("traced", json!({"url": webhook.url, "caBundle": ca})).await;
    let collected = Arc::<Mutex<Vec<Span>>>::default();
    let sink = collected.clone();
    grpc::serve(&h.dir.path().join("otlp.sock"), Arc::new(move |call| Box::pin(collect(sink.clone(), call))));

    let mut daemon = start(&mut h, 0).await;
    assert_eq!(create(h.admin(), 1).await, 201);
    assert_eq!((create(h.user("ann", None), 2).await, create(h.bearer("invalid"), 3).await), (403, 401));
    daemon.terminate().wait().await;
    let spans = std::mem::take(&mut *collected.lock());
    assert!(spans.iter().all(|span| span.trace_id == [1; 16]), "{spans:?}");
    let child = |parent: &[u8], name: &str| {
        spans.iter().find(|span| span.parent_span_id == parent && span.name == name).expect(name)
    };
    let request = child(&[1; 8], CREATE);
    assert_eq!(attribute(&request.attributes, "audit-id"), Some(Value::StringValue("a1".into())));
    assert_eq!(attribute(&request.attributes, "http.response.status_code"), Some(Value::IntValue(201)));
    for name in ["priorityandfairness", "authorization", "etcdserverpb.KV/Txn"] {
        assert!(child(&request.span_id, name).end_time_unix_nano <= request.end_time_unix_nano, "{name}");
    }
    let post = child(&child(&request.span_id, "Call validating webhook").span_id, "HTTP POST");
    assert_eq!(webhook.last_headers.lock()["traceparent"], traceparent(&[1; 16], &post.span_id));

    let mut daemon = start(&mut h, 1_000_000).await;
    assert_eq!((create(h.user("ann", None), 2).await, create(h.bearer("invalid"), 3).await), (403, 401));
    daemon.terminate().wait().await;
    let spans = collected.lock();
    for id in [[2; 16], [3; 16]] {
        let linked = spans.iter().find(|span| span.links.iter().any(|link| link.trace_id == id)).expect("a link");
        assert!(linked.name == CREATE && linked.trace_id != id && linked.parent_span_id.is_empty(), "{linked:?}");
    }
}
