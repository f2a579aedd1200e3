//! Helpers that the tests of several controllers share.

use std::sync::mpsc::{Receiver, channel};

use client::Recorder;
use client::kube::Client;
use client::kube::client::Body;
use daemon::health::Health;
use serde_json::Value;

use crate::executor::Executor;
use crate::work::{Metrics, WorkQueue};

/// Returns an executor whose API server gives one response to everything, and the methods and paths of its requests.
pub fn executor(code: u16, answer: Value) -> (Executor, Receiver<String>) {
    let (tell, asked) = channel::<String>();
    let service = tower::service_fn(move |request: http::Request<Body>| {
        tell.send(format!("{} {}", request.method(), request.uri().path())).expect("the test listens");
        std::future::ready(http::Response::builder().status(code).body(Body::from(answer.to_string().into_bytes())))
    });
    let client = Client::new(service, "default");
    (Executor::new(client.clone(), client.clone(), Recorder::new(client, "test", None)), asked)
}

pub fn work() -> WorkQueue {
    WorkQueue::new("test", &Metrics::register(Health::new().metrics()))
}
